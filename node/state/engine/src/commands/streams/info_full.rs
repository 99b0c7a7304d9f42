//! The reply of `XINFO STREAM … FULL`: entries, groups, consumers and pending entries.

use quoris_resp::Writer;

use super::codec::{write_entries, write_id};
use super::info::{
    seen_at_ms, write_field_name, write_id_field, write_integer_field, write_progress,
};
use crate::command::context::ReadCx;
use crate::types::Stream;
use crate::types::stream::{Consumer, Group, StreamId};

/// Writes entries and groups, with at most `count` items per list.
pub(super) fn write_full(cx: &ReadCx<'_>, reply: &mut Writer<'_>, stream: &Stream, count: usize) {
    write_field_name(reply, "entries");
    write_entries(reply, stream.range(StreamId::MIN, StreamId::MAX).take(count));
    write_field_name(reply, "groups");
    reply.array(stream.group_count());
    for (name, group) in stream.groups() {
        reply.map(8);
        write_field_name(reply, "name");
        reply.bulk(name);
        write_id_field(reply, "last-delivered-id", group.last_id);
        write_progress(reply, stream, group);
        write_integer_field(reply, "pel-count", group.pending().len() as i64);
        write_integer_field(reply, "nacked-count", group.released().len() as i64);
        write_group_pending(reply, group, count);
        write_field_name(reply, "consumers");
        reply.array(group.consumer_count());
        for consumer in group.consumers() {
            write_consumer(cx, reply, group, consumer, count);
        }
    }
}

fn write_group_pending(reply: &mut Writer<'_>, group: &Group, count: usize) {
    let pending = group.pending();
    write_field_name(reply, "pending");
    reply.array(pending.len().min(count));
    for (id, pending) in pending.iter().take(count) {
        reply.array(4);
        write_id(reply, *id);
        reply.bulk(group.owner(pending).map_or(b"", Consumer::name));
        reply.integer(pending.delivered_at_ms);
        reply.integer(pending.deliveries as i64);
    }
}

fn write_consumer(
    cx: &ReadCx<'_>,
    reply: &mut Writer<'_>,
    group: &Group,
    consumer: &Consumer,
    count: usize,
) {
    let pending = consumer.pending();
    reply.map(5);
    write_field_name(reply, "name");
    reply.bulk(consumer.name());
    write_integer_field(reply, "seen-time", seen_at_ms(cx, consumer));
    write_integer_field(reply, "active-time", consumer.active_at_ms);
    write_integer_field(reply, "pel-count", pending.len() as i64);
    write_field_name(reply, "pending");
    reply.array(pending.len().min(count));
    for id in pending.iter().take(count) {
        let pending = &group.pending()[id];
        reply.array(3);
        write_id(reply, *id);
        reply.integer(pending.delivered_at_ms);
        reply.integer(pending.deliveries as i64);
    }
}
