//! `XREAD`.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::codec::{self, write_entries};
use super::read_args::{ReadArgs, ReadKind};
use crate::command::context::ReadCx;
use crate::command::spec::{
    AcrossShards, BeginSearch, FindKeys, Flags, Group, KeyAccess, KeyMerge, KeySpec, KeywordOption,
    Spec, block, integer, key, string,
};
use crate::command::{Args, Command, Run};
use crate::commands::elements::{REPEAT_NOTE, RepeatGuard};
use crate::error::{CommandError, Result};
use crate::types::Stream;
use crate::types::stream::StreamId;

pub(super) const COMMANDS: &[Command] = &[XREAD];

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key …] id [id …]`
const XREAD: Command = Command {
    spec: Spec::new(
        "xread",
        Group::Stream,
        "5.0.0",
        "Returns the entries after the given IDs from one or more streams.",
    )
    .args(&[
        integer("count").after("COUNT").optional(),
        integer("milliseconds").after("BLOCK").optional(),
        block("streams", &[key("key").multiple(), string("id").multiple()]).after("STREAMS"),
    ])
    .keys([Some(streams_key_spec(1).access(KeyAccess::READ)), None, None])
    .redis_difference(REPEAT_NOTE)
    .complexity(
        "O(log(N)+M) for each stream, where N is the number of entries and M the number \
         returned",
    )
    .flags(Flags::BLOCKING.or(Flags::MOVABLE_KEYS))
    .across_shards(AcrossShards::ByArguments(xread_across_shards)),
    run: Run::Read(xread),
};

const NEW_ID_NEEDS_GROUP: CommandError = CommandError::fixed(
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
     <consumer> option.",
);

/// Returns the key spec for the first half of the arguments after `STREAMS`. That keyword cannot
/// appear before index `earliest`.
pub(super) const fn streams_key_spec(earliest: usize) -> KeySpec {
    let others = &[("COUNT", 1), ("BLOCK", 1), ("CLAIM", 1), ("GROUP", 2)];
    KeySpec {
        begin: BeginSearch::Keyword(KeywordOption {
            keyword: "STREAMS",
            from: 1,
            earliest,
            others,
        }),
        find: FindKeys::Range { last: -1, step: 1, limit: 2 },
        access: KeyAccess::DEFAULT,
    }
}

fn xread_across_shards(args: &Args<'_>, _: usize) -> Option<AcrossShards> {
    ReadArgs::parse(args, ReadKind::Plain).ok().map(|_| AcrossShards::Split(KeyMerge::Streams))
}

fn xread(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let request = ReadArgs::parse(&args, ReadKind::Plain)?;
    let mut ready = Vec::new();
    for index in request.keys() {
        let stream = cx.get::<Stream>(&cx.key(&args, index))?;
        let after_id = resolve_start_id(args.get(request.id_index(index)), stream)?;
        let Some(stream) = stream else { continue };
        if let Some(start) = after_id.next().filter(|_| stream.last_entry_id() > Some(after_id)) {
            ready.push((index, stream, start));
        }
    }
    if ready.is_empty() {
        reply.null_array();
        return Ok(());
    }
    let mut repeat_guard = RepeatGuard::new(reply, cx.settings());
    write_header(reply, ready.len());
    for (index, stream, start) in ready {
        write_key(reply, args.get(index));
        write_entries(reply, stream.range(start, StreamId::MAX).take(request.count));
        repeat_guard.check(reply, args.from(request.keys().start).take(request.keys().len()))?;
    }
    Ok(())
}

/// Resolves the ID after which to read. `$` is the stream's last ID, and `+` selects the last
/// entry.
pub(super) fn resolve_start_id(text: &[u8], stream: Option<&Stream>) -> Result<StreamId> {
    match text {
        b"$" => Ok(stream.map_or(StreamId::MIN, Stream::last_id)),
        b"+" => Ok(stream.map_or(StreamId::MIN, id_before_last_entry)),
        b">" => Err(NEW_ID_NEEDS_GROUP),
        _ => codec::parse_id(text, 0),
    }
}

/// Returns the ID just before the last entry, or the last ID if the stream is empty.
fn id_before_last_entry(stream: &Stream) -> StreamId {
    let last = stream.last_entry_id();
    last.map_or(stream.last_id(), |last| last.previous().unwrap_or(StreamId::MIN))
}

/// Writes the reply header: a map from keys to entries in RESP3, an array of pairs in RESP2.
fn write_header(reply: &mut Writer<'_>, stream_count: usize) {
    if reply.is_resp3() {
        reply.map(stream_count);
    } else {
        reply.array(stream_count);
    }
}

/// Starts the reply element for one stream.
pub(super) fn write_key(reply: &mut Writer<'_>, key: &[u8]) {
    if !reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(key);
}
