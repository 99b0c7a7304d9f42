//! `XINFO`: information about streams, groups and consumers.

use quoris_resp::Writer;

use super::codec::{write_entry, write_id};
use super::{info_full, no_such_group};
use crate::command::context::ReadCx;
use crate::command::spec::{
    Group as CommandGroup, KeyAccess, Spec, block, integer, key, string, token,
};
use crate::command::{Args, Command, Run};
use crate::commands::help;
use crate::error::{CommandError, NO_SUCH_KEY, Result};
use crate::types::Stream;
use crate::types::stream::{Consumer, Group, Producers, StreamId};

pub(super) const COMMANDS: &[Command] = &[XINFO];

/// XINFO CONSUMERS | GROUPS | HELP | STREAM
const XINFO: Command = Command {
    spec: Spec::new("xinfo", CommandGroup::Stream, "5.0.0", "Describes streams and their groups.")
        .arity(-2)
        .complexity("Depends on subcommand."),
    run: Run::Container(&[CONSUMERS, GROUPS, HELP, STREAM]),
};

/// XINFO CONSUMERS key group
const CONSUMERS: Command = Command {
    spec: Spec::new(
        "consumers",
        CommandGroup::Stream,
        "5.0.0",
        "Describes the consumers of a group.",
    )
    .sub_args(&[key("key").access(KeyAccess::READ), string("group")])
    .tips(&["nondeterministic_output"]),
    run: Run::Read(consumers),
};

/// XINFO GROUPS key
const GROUPS: Command = Command {
    spec: Spec::new("groups", CommandGroup::Stream, "5.0.0", "Describes the groups of a stream.")
        .sub_args(&[key("key").access(KeyAccess::READ)]),
    run: Run::Read(groups),
};

/// XINFO HELP
const HELP: Command = Command {
    spec: help::spec(CommandGroup::Stream, "5.0.0"),
    run: Run::Read(|_, _, reply| help::write(reply, HELP_TEXT)),
};

/// `XINFO STREAM key [FULL [COUNT count]]`
const STREAM: Command = Command {
    spec: Spec::new("stream", CommandGroup::Stream, "5.0.0", "Describes a stream.").sub_args(&[
        key("key").access(KeyAccess::READ),
        block("full-block", &[token("full", "FULL"), integer("count").after("COUNT").optional()])
            .optional(),
    ]),
    run: Run::Read(stream),
};

const HELP_TEXT: &[&str] = &[
    "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
    "HELP",
    "    Print this help.",
];

/// Writes a map key.
pub(super) fn write_field_name(reply: &mut Writer<'_>, name: &str) {
    reply.bulk(name.as_bytes());
}

pub(super) fn write_integer_field(reply: &mut Writer<'_>, name: &str, value: i64) {
    write_field_name(reply, name);
    reply.integer(value);
}

pub(super) fn write_optional_integer_field(reply: &mut Writer<'_>, name: &str, count: Option<i64>) {
    write_field_name(reply, name);
    match count {
        Some(count) => reply.integer(count),
        None => reply.null(),
    }
}

pub(super) fn write_id_field(reply: &mut Writer<'_>, name: &str, id: StreamId) {
    write_field_name(reply, name);
    write_id(reply, id);
}

/// Writes a group's `entries-read` and `lag` fields.
pub(super) fn write_progress(reply: &mut Writer<'_>, stream: &Stream, group: &Group) {
    write_optional_integer_field(reply, "entries-read", group.entries_read);
    write_optional_integer_field(reply, "lag", stream.lag_of(group));
}

/// The latest time at which a consumer may have tried to read. A time that is too early would have
/// cleanup jobs delete a consumer that is alive.
pub(super) fn seen_at_ms(cx: &ReadCx<'_>, consumer: &Consumer) -> i64 {
    let seen_at_ms = consumer.seen_at_ms.max(consumer.polled_at_ms.get());
    cx.lookups.polls_known_since_ms.get().map_or(seen_at_ms, |ms| seen_at_ms.max(ms as i64))
}

fn consumers(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (key, name) = (cx.key(&args, 2), args.get(3));
    let stream = cx.get::<Stream>(&key)?.ok_or(NO_SUCH_KEY)?;
    let group = stream.group(name).ok_or_else(|| no_such_group(key.bytes, name))?;
    let now_ms = cx.now_ms() as i64;
    reply.array(group.consumer_count());
    for consumer in group.consumers() {
        reply.map(4);
        write_field_name(reply, "name");
        reply.bulk(consumer.name());
        write_integer_field(reply, "pending", consumer.pending().len() as i64);
        write_integer_field(reply, "idle", now_ms.saturating_sub(seen_at_ms(cx, consumer)).max(0));
        let inactive = match consumer.active_at_ms {
            // The consumer has never been active.
            -1 => -1,
            at_ms => now_ms.saturating_sub(at_ms),
        };
        write_integer_field(reply, "inactive", inactive);
    }
    Ok(())
}

fn groups(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let stream = cx.get::<Stream>(&cx.key(&args, 2))?.ok_or(NO_SUCH_KEY)?;
    reply.array(stream.group_count());
    for (name, group) in stream.groups() {
        reply.map(6);
        write_field_name(reply, "name");
        reply.bulk(name);
        write_integer_field(reply, "consumers", group.consumer_count() as i64);
        write_integer_field(reply, "pending", group.pending().len() as i64);
        write_id_field(reply, "last-delivered-id", group.last_id);
        write_progress(reply, stream, group);
    }
    Ok(())
}

/// Parses `FULL [COUNT count]`. Returns the limit per list (0 for unlimited), or `None` without
/// `FULL`.
fn parse_full_limit(args: &Args<'_>) -> Result<Option<usize>> {
    let mut parser = args.options(3);
    match (parser.accept("full"), parser.remaining()) {
        (false, 0) => Ok(None),
        (true, 0) => Ok(Some(10)),
        (true, 2) if parser.accept("count") => Ok(Some(parser.integer()?.try_into().unwrap_or(10))),
        _ => Err(CommandError::subcommand_syntax("XINFO", args.get(1))),
    }
}

fn stream(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let stream = cx.get::<Stream>(&cx.key(&args, 2))?.ok_or(NO_SUCH_KEY)?;
    let full_limit = parse_full_limit(&args)?;
    reply.map(if full_limit.is_some() { 15 } else { 16 });
    write_integer_field(reply, "length", stream.len() as i64);
    write_integer_field(reply, "radix-tree-keys", stream.node_count() as i64);
    // Streams are not stored in a radix tree. Report the node count of a minimal one.
    write_integer_field(reply, "radix-tree-nodes", stream.node_count() as i64 + 1);
    write_id_field(reply, "last-generated-id", stream.last_id());
    write_id_field(reply, "max-deleted-entry-id", stream.max_deleted_id());
    write_integer_field(reply, "entries-added", stream.entries_added() as i64);
    write_id_field(reply, "recorded-first-entry-id", stream.first_id());
    let no_producers = Producers::default();
    let producers = stream.producers().unwrap_or(&no_producers);
    let (producer_count, id_count) = producers.counts(cx.now_ms());
    write_integer_field(reply, "idmp-duration", producers.duration_s() as i64);
    write_integer_field(reply, "idmp-maxsize", producers.iids_max() as i64);
    write_integer_field(reply, "pids-tracked", producer_count as i64);
    write_integer_field(reply, "iids-tracked", id_count as i64);
    write_integer_field(reply, "iids-added", producers.added as i64);
    write_integer_field(reply, "iids-duplicates", producers.duplicates as i64);
    if let Some(count) = full_limit {
        let count = if count == 0 { usize::MAX } else { count };
        info_full::write_full(cx, reply, stream, count);
        return Ok(());
    }
    write_integer_field(reply, "groups", stream.group_count() as i64);
    let (start, end) = (StreamId::MIN, StreamId::MAX);
    let ends = [
        ("first-entry", stream.range(start, end).next()),
        ("last-entry", stream.range_backwards(start, end).next()),
    ];
    for (name, entry) in ends {
        write_field_name(reply, name);
        match entry {
            Some(entry) => write_entry(reply, &entry),
            None => reply.null(),
        }
    }
    Ok(())
}
