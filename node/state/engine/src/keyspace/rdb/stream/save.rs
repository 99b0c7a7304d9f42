//! Encodes RDB streams; see [`super`] for the format. A *released* entry is a pending entry that
//! `XNACK` has left without an owner.

use alloc::vec::Vec;

use super::ACTIVE_TIMES;
use crate::keyspace::rdb::kind;
use crate::keyspace::rdb::listpack::Listpack;
use crate::keyspace::rdb::output::{Dialect, Output, save_length_64};
use crate::keyspace::rdb::record::AUXILIARY;
use crate::types::Element;
use crate::types::stream::{
    Consumer, Group, Node, Pending, Producers, Stream, StreamId, listpack_element_count,
};

/// The least size of a pending entry: its ID twice, its delivery time and its delivery count.
const PENDING_ENTRY_BYTES: usize = 2 * 16 + 8 + 1;

/// Returns the oldest type that can represent the stream, given that active times can follow in an
/// auxiliary field.
pub(crate) fn type_of(stream: &Stream) -> u8 {
    if stream.groups().any(|(_, group)| group.released().len() > 0) {
        kind::STREAM_8_8
    } else if stream.producers().is_some() {
        kind::STREAM_8_6
    } else {
        kind::STREAM_7_0
    }
}

/// Returns whether any consumer's active time differs from its seen time.
pub(crate) fn has_active_times(stream: &Stream) -> bool {
    let has_own_active_time = |consumer: &Consumer| consumer.active_at_ms != consumer.seen_at_ms;
    stream.groups().any(|(_, group)| group.consumers().any(has_own_active_time))
}

/// Appends a stream with type byte `version`.
pub(crate) fn save(stream: &Stream, version: u8, out: &mut Output<'_>) {
    out.length(stream.node_count() as u64);
    stream.nodes().for_each(|(master, node)| save_node(master, node, out));
    save_metadata(stream, version, out);
}

pub(crate) fn save_node(master: StreamId, node: &Node, out: &mut Output<'_>) {
    if !out.admits(node.listpack_bytes() as usize) {
        return;
    }
    out.plain(&master.to_bytes());
    out.string_with(|bytes| {
        let start = bytes.len();
        write_node_listpack(master, node, bytes);
        let len = (bytes.len() - start) as u64;
        debug_assert_eq!(len, node.listpack_bytes(), "the tracked listpack size must be exact");
    });
}

/// Appends everything after the nodes: IDs, counters, groups and producers.
pub(crate) fn save_metadata(stream: &Stream, version: u8, out: &mut Output<'_>) {
    out.length(stream.len());
    for id in [stream.last_id(), stream.first_id(), stream.max_deleted_id()] {
        save_id(id, out);
    }
    out.length(stream.entries_added());
    let is_newest = out.dialect == Dialect::Newest;
    let appends_active_times = is_newest && version == kind::STREAM_7_0 && has_active_times(stream);
    if appends_active_times {
        save_length_64(stream.group_count() as u64, out.bytes);
    } else {
        out.length(stream.group_count() as u64);
    }
    for (name, group) in stream.groups() {
        out.plain(name);
        save_group(group, version, out);
    }
    if version >= kind::STREAM_8_6 {
        save_producers(stream.producers().unwrap_or(&Producers::default()), out);
    }
    if appends_active_times {
        let consumers = stream.groups().flat_map(|(_, group)| group.consumers());
        let times: Vec<u8> =
            consumers.flat_map(|consumer| consumer.active_at_ms.to_le_bytes()).collect();
        out.bytes.push(AUXILIARY);
        out.plain(ACTIVE_TIMES);
        out.plain(&times);
    }
}

pub(super) fn save_producers(producers: &Producers, out: &mut Output<'_>) {
    out.length(producers.duration_s());
    out.length(producers.iids_max() as u64);
    out.length(producers.iter().len() as u64);
    for (name, entries) in producers.iter() {
        out.plain(name);
        out.length(entries.len() as u64);
        for (name, id) in entries {
            out.plain(name);
            save_id(id, out);
        }
    }
    out.length(producers.added);
    out.length(producers.duplicates);
}

pub(super) fn save_id(id: StreamId, out: &mut Output<'_>) {
    out.length(id.ms);
    out.length(id.seq);
}

fn write_node_listpack(master: StreamId, node: &Node, out: &mut Vec<u8>) {
    let mut listpack = Listpack::new(out);
    let number = |value: u64| Element::Integer(value as i64);
    listpack.push(number(node.live_count()));
    listpack.push(number(node.deleted_count()));
    let fields = node.master_fields();
    listpack.push(number(fields.len() as u64));
    fields.for_each(|field| listpack.push(field));
    listpack.push(number(0));
    for entry in node.entries(master) {
        let (pairs, has_master_fields) = (entry.pairs(), entry.has_master_fields());
        listpack.push(number(entry.flags().into()));
        listpack.push(number(entry.id.ms.wrapping_sub(master.ms)));
        listpack.push(number(entry.id.seq.wrapping_sub(master.seq)));
        let elements = listpack_element_count(pairs.len(), has_master_fields);
        if !has_master_fields {
            listpack.push(number(pairs.len() as u64));
        }
        for (field, value) in pairs {
            if !has_master_fields {
                listpack.push(field);
            }
            listpack.push(value);
        }
        listpack.push(number(elements as u64));
    }
    listpack.finish();
}

fn save_group(group: &Group, version: u8, out: &mut Output<'_>) {
    if !out.admits(group.pending().len() * PENDING_ENTRY_BYTES) {
        return;
    }
    save_id(group.last_id, out);
    out.length(group.entries_read.unwrap_or(-1) as u64);
    // Only the newest format can hold pending entries without an owner.
    let writes_all = version == kind::STREAM_8_8 || group.released().len() == 0;
    let is_written = |pending: &Pending| writes_all || group.owner(pending).is_some();
    out.length(group.pending().values().filter(|pending| is_written(pending)).count() as u64);
    for (id, pending) in group.pending().iter().filter(|(_, pending)| is_written(pending)) {
        out.bytes.extend_from_slice(&id.to_bytes());
        out.bytes.extend_from_slice(&pending.delivered_at_ms.to_le_bytes());
        out.length(pending.deliveries);
    }
    out.length(group.consumer_count() as u64);
    group.consumers().for_each(|consumer| save_consumer(consumer, version, out));
    if version == kind::STREAM_8_8 {
        out.length(group.released().len() as u64);
        group.released().for_each(|id| out.bytes.extend_from_slice(&id.to_bytes()));
    }
}

fn save_consumer(consumer: &Consumer, version: u8, out: &mut Output<'_>) {
    out.plain(consumer.name());
    out.bytes.extend_from_slice(&consumer.seen_at_ms.to_le_bytes());
    if version >= kind::STREAM {
        out.bytes.extend_from_slice(&consumer.active_at_ms.to_le_bytes());
    }
    out.length(consumer.pending().len() as u64);
    consumer.pending().iter().for_each(|id| out.bytes.extend_from_slice(&id.to_bytes()));
}
