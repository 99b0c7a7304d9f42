//! Splits a large stream into chunks, for slot migration. The first byte of a chunk is its kind.
//! [`super`] defines nodes, IDs, times and producers.
//!
//! ```text
//! 0 nodes      node count │ node …
//! 1 metadata   last ID │ greatest deleted ID │ entries ever added │ group count │ group … │
//!              producers
//!     group      name │ last delivered ID │ entries read │ consumer count │ consumer …
//!     consumer   name │ seen time │ active time
//! 2 pending    group name │ consumer name │ count │ (raw ID │ delivery time │ delivery count) …
//! 3 released   group name │ count │ (raw ID │ delivery count) …
//! ```
//!
//! Any number of chunks of kind 0 come first, then one of kind 1, then any number of the others. A
//! *released* entry is a pending entry that `XNACK` has left without an owner.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Bound;

use super::load::{load_entries_read, load_id, load_next_node, load_producers};
use super::save::{save_id, save_node, save_producers};
use crate::keyspace::rdb::RdbError;
use crate::keyspace::rdb::input::Input;
use crate::keyspace::rdb::output::Output;
use crate::types::stream::{Consumer, Group, Producers, Stream, StreamId};

const NODES: u8 = 0;
const METADATA: u8 = 1;
const PENDING: u8 = 2;
const RELEASED: u8 = 3;

const PENDING_PER_CHUNK_MAX: usize = 256;

const BAD_CHUNK: RdbError = RdbError::Corrupt("stream chunk");

/// Where the next chunk of a stream starts.
#[derive(Clone, Debug, Default)]
pub(crate) enum StreamChunkCursor {
    #[default]
    Start,
    /// After the node with this ID.
    Nodes(StreamId),
    /// At the pending entries of this group and consumer, after this ID.
    Pending(Box<[u8]>, Box<[u8]>, Option<StreamId>),
    /// At the released entries of the groups after this one.
    Released(Option<Box<[u8]>>),
}

/// Appends the next chunk of about `byte_limit` bytes and returns its element count. After the last
/// chunk, `cursor` is reset to `Start`.
pub(crate) fn save_chunk(
    stream: &Stream,
    cursor: &mut StreamChunkCursor,
    byte_limit: usize,
    out: &mut Output<'_>,
) -> usize {
    let (count, next) = match core::mem::take(cursor) {
        StreamChunkCursor::Start => save_nodes(stream, None, byte_limit, out),
        StreamChunkCursor::Nodes(last) => save_nodes(stream, Some(last), byte_limit, out),
        StreamChunkCursor::Pending(group, consumer, last) => {
            save_pending(stream, (&group, &consumer, last), out)
        }
        StreamChunkCursor::Released(last) => save_released(stream, last.as_deref(), out),
    };
    *cursor = next;
    count
}

fn save_nodes(
    stream: &Stream,
    last: Option<StreamId>,
    byte_limit: usize,
    out: &mut Output<'_>,
) -> (usize, StreamChunkCursor) {
    let mut size = 0;
    let nodes = stream.nodes_after(last).take_while(|(_, node)| {
        let has_room = size < byte_limit;
        size += node.listpack_bytes() as usize;
        has_room
    });
    let nodes: Vec<_> = nodes.collect();
    let Some((last, _)) = nodes.last() else {
        save_metadata(stream, out);
        let first_pending = StreamChunkCursor::Pending(Box::default(), Box::default(), None);
        return (
            stream.group_count(),
            if stream.has_groups() { first_pending } else { StreamChunkCursor::Start },
        );
    };
    out.bytes.push(NODES);
    out.length(nodes.len() as u64);
    nodes.iter().for_each(|(master, node)| save_node(*master, node, out));
    let count = nodes.iter().map(|(_, node)| node.live_count() as usize).sum();
    (count, StreamChunkCursor::Nodes(*last))
}

fn save_metadata(stream: &Stream, out: &mut Output<'_>) {
    out.bytes.push(METADATA);
    save_id(stream.last_id(), out);
    save_id(stream.max_deleted_id(), out);
    out.length(stream.entries_added());
    out.length(stream.group_count() as u64);
    for (name, group) in stream.groups() {
        out.plain(name);
        save_id(group.last_id, out);
        out.length(group.entries_read.unwrap_or(-1) as u64);
        out.length(group.consumer_count() as u64);
        for consumer in group.consumers() {
            out.plain(consumer.name());
            out.bytes.extend_from_slice(&consumer.seen_at_ms.to_le_bytes());
            out.bytes.extend_from_slice(&consumer.active_at_ms.to_le_bytes());
        }
    }
    save_producers(stream.producers().unwrap_or(&Producers::default()), out);
}

/// Appends the next pending entries of one consumer.
fn save_pending(
    stream: &Stream,
    (first_group, first_consumer, last): (&[u8], &[u8], Option<StreamId>),
    out: &mut Output<'_>,
) -> (usize, StreamChunkCursor) {
    for (name, group) in stream.groups().skip_while(|(name, _)| *name < first_group) {
        let is_first_group = name == first_group;
        let is_before_cursor =
            |consumer: &&Consumer| is_first_group && consumer.name() < first_consumer;
        for consumer in group.consumers().skip_while(is_before_cursor) {
            let last = last.filter(|_| is_first_group && consumer.name() == first_consumer);
            let after = last.map_or(Bound::Unbounded, Bound::Excluded);
            let ids =
                consumer.pending().range((after, Bound::Unbounded)).take(PENDING_PER_CHUNK_MAX);
            let Some(last) = ids.clone().last() else { continue };
            out.bytes.push(PENDING);
            out.plain(name);
            out.plain(consumer.name());
            let count = ids.clone().count();
            out.length(count as u64);
            for id in ids {
                let pending = group.pending()[id];
                out.bytes.extend_from_slice(&id.to_bytes());
                out.bytes.extend_from_slice(&pending.delivered_at_ms.to_le_bytes());
                out.length(pending.deliveries);
            }
            return (
                count,
                StreamChunkCursor::Pending(name.into(), consumer.name().into(), Some(*last)),
            );
        }
    }
    save_released(stream, None, out)
}

/// Appends all released entries of one group. There are rarely many.
fn save_released(
    stream: &Stream,
    last: Option<&[u8]>,
    out: &mut Output<'_>,
) -> (usize, StreamChunkCursor) {
    let mut groups = stream.groups().skip_while(|(name, _)| last.is_some_and(|last| *name <= last));
    let found = groups.find(|(_, group)| group.released().len() > 0);
    out.bytes.push(RELEASED);
    let Some((name, group)) = found else {
        // An empty chunk ends the stream.
        out.plain(b"");
        out.length(0);
        return (0, StreamChunkCursor::Start);
    };
    out.plain(name);
    out.length(group.released().len() as u64);
    for id in group.released() {
        out.bytes.extend_from_slice(&id.to_bytes());
        out.length(group.pending()[&id].deliveries);
    }
    (group.released().len(), StreamChunkCursor::Released(Some(name.into())))
}

/// Reads a chunk into `stream`.
pub(crate) fn load_chunk(stream: &mut Stream, input: &mut Input<'_>) -> Result<(), RdbError> {
    match input.byte()? {
        NODES => (0..input.count()?).try_for_each(|_| load_next_node(stream, input)),
        METADATA => load_metadata(stream, input),
        PENDING => {
            let (name, consumer) = (input.string()?, input.string()?);
            let group = stream.group_mut(&name).ok_or(BAD_CHUNK)?;
            group.consumer(&consumer).ok_or(BAD_CHUNK)?;
            for _ in 0..input.count()? {
                let id = StreamId::from_bytes(input.array()?);
                let at_ms = i64::from_le_bytes(input.array()?);
                group.deliver(id, &consumer, at_ms, input.length()?);
            }
            Ok(())
        }
        RELEASED => {
            let (name, count) = (input.string()?, input.count()?);
            if count == 0 {
                return Ok(());
            }
            let group = stream.group_mut(&name).ok_or(BAD_CHUNK)?;
            for _ in 0..count {
                let id = StreamId::from_bytes(input.array()?);
                group.release(id, input.length()?);
            }
            Ok(())
        }
        _ => Err(BAD_CHUNK),
    }
}

fn load_metadata(stream: &mut Stream, input: &mut Input<'_>) -> Result<(), RdbError> {
    let (last_id, max_deleted_id) = (load_id(input)?, load_id(input)?);
    if last_id < stream.last_id() || stream.has_groups() {
        return Err(BAD_CHUNK);
    }
    stream.set_last_id(last_id);
    stream.set_max_deleted_id(max_deleted_id);
    stream.set_entries_added(input.length()?);
    for _ in 0..input.count()? {
        let (name, last_id) = (input.string()?, load_id(input)?);
        let entries_read = load_entries_read(input)?;
        let mut group = Group::new(last_id, entries_read);
        for _ in 0..input.count()? {
            let consumer = input.string()?;
            let seen_at_ms = i64::from_le_bytes(input.array()?);
            let is_new = group.add_consumer(&consumer, seen_at_ms);
            let added = group.consumer_mut(&consumer).filter(|_| is_new).ok_or(BAD_CHUNK)?;
            added.active_at_ms = i64::from_le_bytes(input.array()?);
        }
        if !stream.add_group(&name, group) {
            return Err(BAD_CHUNK);
        }
    }
    load_producers(input, stream)
}
