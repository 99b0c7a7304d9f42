//! Support for clients blocked in `XREAD` or `XREADGROUP`.
//!
//! The engine never blocks. With or without `BLOCK`, both commands reply with null if there is
//! nothing to read. The gateway runs the command first. If the reply is null and [`blocked_read`]
//! returns `Some`, it blocks the client until one of the keys is modified and then runs
//! [`BlockedStreamRead::retry_args`], for all keys as in Redis 7.2. Another null reply keeps the
//! client blocked.
//!
//! `$` means the stream's last ID at the time the client blocks, so the retried request contains
//! that ID instead. `>` is evaluated at each attempt and is left unchanged.

use alloc::vec::Vec;
use core::ops::Range;

use crate::apply::engine::Engine;
use crate::command::Args;
use crate::commands::streams::parse_stream_read;
use crate::keyspace::Collection as _;
use crate::types::Stream;
use crate::types::stream::StreamId;

/// A stream read that can block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedStreamRead {
    /// The timeout in milliseconds; 0 for none.
    pub block_ms: u64,
    /// Argument indexes of the keys.
    pub keys: Range<usize>,
    /// The request to retry: the client's arguments, with `$` and `+` replaced by concrete IDs.
    pub retry_args: Vec<Vec<u8>>,
    /// The consumer group, for `XREADGROUP`.
    pub group: Option<Vec<u8>>,
}

/// Returns whether the request is a well-formed `XREAD` or `XREADGROUP` with `BLOCK`.
pub fn has_block_option(args: &Args<'_>) -> bool {
    parse_stream_read(args).is_some_and(|request| request.block_ms.is_some())
}

/// Describes what the client blocks on, if the request is a well-formed `XREAD` or `XREADGROUP`
/// with `BLOCK`.
///
/// Must be called at the log position where the request found no data. `now_ms` is the Unix time in
/// milliseconds at which it ran.
pub fn blocked_read(
    engine: &Engine,
    db: u16,
    now_ms: u64,
    args: Args<'_>,
) -> Option<BlockedStreamRead> {
    let request = parse_stream_read(&args)?;
    let block_ms = request.block_ms?;
    let mut retry_args: Vec<Vec<u8>> = args.from(0).map(<[u8]>::to_vec).collect();
    for key_index in request.keys() {
        let id = &mut retry_args[request.id_index(key_index)];
        // `+` blocks only on an empty stream, where the next entry will be the last one.
        if id == b"$" || id == b"+" {
            let stream = live_stream(engine, db, now_ms, args.get(key_index));
            *id = stream.map_or(StreamId::MIN, Stream::last_id).with_text(<[u8]>::to_vec);
        }
    }
    let group = request.group.map(|(group, _)| group.to_vec());
    Some(BlockedStreamRead { block_ms, keys: request.keys(), retry_args, group })
}

/// Returns how many of a group's blocked consumers, up to `max_count`, would get a reply now. That
/// is at most one per new entry, or `max_count` if the group no longer exists.
pub fn servable_consumer_count(
    engine: &Engine,
    db: u16,
    key: &[u8],
    group: &[u8],
    max_count: usize,
) -> usize {
    let stream = live_stream(engine, db, 0, key);
    let found = stream.and_then(|stream| Some((stream, stream.group(group)?)));
    let Some((stream, group)) = found else { return max_count };
    let next = group.last_id.next();
    next.map_or(0, |next| stream.range(next, StreamId::MAX).take(max_count).count())
}

/// Whether the group may have a pending entry that was last delivered at or before `latest_ms`.
pub fn may_have_idle_entry(
    engine: &Engine,
    db: u16,
    key: &[u8],
    group: &[u8],
    latest_ms: i64,
) -> bool {
    live_stream(engine, db, 0, key).is_some_and(|it| it.may_have_claimable(group, latest_ms))
}

fn live_stream<'e>(engine: &'e Engine, db: u16, now_ms: u64, key: &[u8]) -> Option<&'e Stream> {
    Stream::in_ref(engine.live_entry(db, key, now_ms)?.value())
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use super::*;
    use crate::apply::engine::{Seeds, Stamp};
    use crate::command::effects::Interests;
    use crate::settings::Settings;

    fn with_args<R>(line: &str, f: impl FnOnce(Args<'_>) -> R) -> R {
        let (mut spans, mut bytes) = (Vec::new(), Vec::new());
        quoris_resp::split_words(line.as_bytes(), &mut spans, &mut bytes)
            .expect("the line has balanced quotes");
        f(Args::new(&bytes, &spans))
    }

    fn engine_after(lines: &[&str]) -> Engine {
        let mut engine = Engine::new(Settings::default(), Seeds { hash: [1; 16] });
        let stamp = Stamp { now_ms: 1000, seed: 1, engine_version: crate::VERSION };
        let mut applying = engine.begin_entry(stamp, Interests::default());
        for line in lines {
            let mut payload = Vec::new();
            with_args(line, |args| quoris_resp::encode_command(&mut payload, args.from(0)));
            applying.run_payload(&payload).unwrap();
        }
        applying.finish();
        engine
    }

    fn join_args(args: &[Vec<u8>]) -> String {
        String::from_utf8(args.join(&b' ')).expect("the arguments are UTF-8")
    }

    #[test]
    fn dollar_resolves_to_current_last_id() {
        let engine = engine_after(&["XADD a 5-7 f v", "XADD b 9-0 f v", "PEXPIRE b 50", "SET s x"]);
        for (now_ms, line, expected) in [
            (1000, "XREAD BLOCK 0 STREAMS a $", "XREAD BLOCK 0 STREAMS a 5-7"),
            (
                1000,
                "xread block 70 streams a b c $ $ $",
                "xread block 70 streams a b c 5-7 9-0 0-0",
            ),
            (1050, "XREAD BLOCK 0 STREAMS b $", "XREAD BLOCK 0 STREAMS b 0-0"),
            (1000, "XREAD COUNT 2 BLOCK 5 STREAMS $ 3", "XREAD COUNT 2 BLOCK 5 STREAMS $ 3"),
            (1000, "XREAD BLOCK 0 STREAMS a c + +", "XREAD BLOCK 0 STREAMS a c 5-7 0-0"),
            (
                1000,
                "XREADGROUP GROUP $ c BLOCK 1 STREAMS a >",
                "XREADGROUP GROUP $ c BLOCK 1 STREAMS a >",
            ),
        ] {
            let found = with_args(line, |args| blocked_read(&engine, 0, now_ms, args));
            assert_eq!(found.map(|found| join_args(&found.retry_args)).as_deref(), Some(expected));
        }
    }

    #[test]
    fn only_valid_block_requests_block() {
        let engine = engine_after(&[]);
        for line in [
            "XREAD STREAMS a $",
            "XREAD BLOCK -1 STREAMS a $",
            "XREAD BLOCK x STREAMS a $",
            "XREAD BLOCK 1 STREAMS a",
            "XREADGROUP BLOCK 1 COUNT 1 STREAMS a >",
            "BLPOP a 0",
            "GET a",
        ] {
            assert_eq!(with_args(line, |args| blocked_read(&engine, 0, 0, args)), None, "{line}");
        }
    }

    #[test]
    fn servable_consumers_is_bounded_by_new_entries() {
        let engine = engine_after(&[
            "XADD s 1 f v",
            "XGROUP CREATE s all 0",
            "XGROUP CREATE s new $",
            "XADD s 2 f v",
            "SET string x",
        ]);
        for (key, group, max_count, expected) in [
            ("s", "all", 9, 2),
            ("s", "all", 1, 1),
            ("s", "new", 9, 1),
            ("s", "none", 9, 9),
            ("string", "all", 9, 9),
            ("missing", "all", 9, 9),
        ] {
            let count =
                servable_consumer_count(&engine, 0, key.as_bytes(), group.as_bytes(), max_count);
            assert_eq!(count, expected, "{key} {group} {max_count}");
        }
    }
}
