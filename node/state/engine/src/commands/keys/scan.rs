//! `KEYS`, `SCAN`, `RANDOMKEY` and `DBSIZE`.

use core::ops::ControlFlow;

use alloc::vec::Vec;

use quoris_resp::Writer;
use quoris_resp::glob::Case;
use quoris_types::Slot;

use crate::command::context::ReadCx;
use crate::command::options::{Keyword, cursor};
use crate::command::spec::{
    Categories, DataScope, Flags, Group, ShardMerge, Spec, Traits, integer, pattern, string,
};
use crate::command::{Args, Command, Run};
use crate::commands::scanning::{self, ScanOptions};
use crate::error::{Result, SYNTAX};
use crate::keyspace::Entry;
use crate::meter::Meter;

pub(super) const COMMANDS: &[Command] = &[KEYS, SCAN, RANDOMKEY, DBSIZE];

/// KEYS pattern
const KEYS: Command = Command {
    spec: Spec::new("keys", Group::Generic, "1.0.0", "Lists all keys that match a pattern.")
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .args(&[pattern("pattern")])
        .categories(Categories::DANGEROUS)
        .complexity("O(N) with N being the number of keys in the database.")
        .scope(DataScope::Database(ShardMerge::Concatenate)),
    run: Run::Read(keys),
};

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
const SCAN: Command = Command {
    spec: Spec::new("scan", Group::Generic, "2.8.0", "Iterates over the keys of the database.")
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
        .args(&[
            integer("cursor"),
            pattern("pattern").after("MATCH").optional(),
            integer("count").after("COUNT").optional(),
            string("type").after("TYPE").optional(),
        ])
        .complexity("O(1) for every call. O(N) for a complete iteration.")
        .traits(Traits::OBSERVER_POLL)
        .scope(DataScope::Database(ShardMerge::Cursor)),
    run: Run::Read(scan),
};

/// RANDOMKEY
const RANDOMKEY: Command = Command {
    spec: Spec::new("randomkey", Group::Generic, "1.0.0", "Returns a random key.")
        .tips(&["request_policy:all_shards", "response_policy:special", "nondeterministic_output"])
        .scope(DataScope::Database(ShardMerge::FirstNotNull)),
    run: Run::Read(randomkey),
};

/// DBSIZE
const DBSIZE: Command = Command {
    spec: Spec::new("dbsize", Group::Server, "1.0.0", "Counts the keys of the database.")
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
        .flags(Flags::FAST)
        .categories(Categories::KEYSPACE)
        .scope(DataScope::Database(ShardMerge::Sum)),
    run: Run::Read(dbsize),
};

/// Limits on random attempts and on keys examined, after which `RANDOMKEY` falls back to the first
/// unexpired key.
const RANDOM_ATTEMPTS_MAX: usize = 100;
const RANDOM_KEYS_EXAMINED_MAX: usize = 4096;

/// A pattern with a fixed `{tag}` before its first wildcard can only match keys of one slot,
/// unless a prefix rule overrides the tag.
pub(super) fn slot_of_pattern(cx: &ReadCx<'_>, pattern: &[u8]) -> Option<Slot> {
    if cx.keyspace().placement().has_prefixes() {
        return None;
    }
    let is_special = |byte: &u8| matches!(byte, b'*' | b'?' | b'[' | b'\\');
    let open = pattern.iter().position(|&byte| byte == b'{')?;
    let len = pattern[open + 1..].iter().position(|&byte| byte == b'}')?;
    let prefix = &pattern[..open + len + 2];
    (len > 0 && !prefix.iter().any(is_special)).then(|| Slot::of_key(prefix))
}

fn keys(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (pattern, meter) = (args.get(1), cx.start_meter(&args, reply));
    let (array, mut len) = (reply.open(), 0);
    let mut visit = |entry: &Entry| {
        if (pattern == b"*" || scanning::matches(pattern, entry.key(), Case::Sensitive, meter))
            && cx.is_live(entry)
        {
            reply.bulk(entry.key());
            len += 1;
        }
        ControlFlow::Continue(())
    };
    let hasher = cx.keyspace().hasher();
    let _ = match slot_of_pattern(cx, pattern) {
        Some(slot) => cx.database().walk_slot(slot, hasher, &mut visit),
        None => cx.database().walk(hasher, &mut visit),
    };
    reply.close_array(array, len);
    Ok(meter.check()?)
}

/// The `MATCH`, `TYPE` and `COUNT` options of a keyspace scan.
pub(super) struct ScanFilter<'a> {
    pub(super) scan: ScanOptions<'a>,
    type_name: Option<Keyword>,
}

impl<'a> ScanFilter<'a> {
    /// Parses the options after the cursor. Options that `SCAN` does not have are passed to
    /// `parse_extra`.
    pub(super) fn parse(
        args: &Args<'a>,
        mut parse_extra: impl FnMut(&[u8], &[u8]) -> Result,
    ) -> Result<ScanFilter<'a>> {
        let mut type_name = None;
        let scan = ScanOptions::parse(args.options(2), |option, parser| {
            match option {
                b"type" => type_name = Some(Keyword::new(parser.value()?)),
                _ => parse_extra(option, parser.value()?)?,
            }
            Ok(())
        })?;
        Ok(ScanFilter { scan, type_name })
    }

    pub(super) fn matches(&self, entry: &Entry, meter: &Meter) -> bool {
        let has_type = |name: &[u8]| *name == *Keyword::new(entry.value().type_name().as_bytes());
        self.scan.matches(entry.key(), meter) && self.type_name.as_deref().is_none_or(has_type)
    }
}

fn scan(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let start_cursor = cursor(args.get(1))?;
    let filter = ScanFilter::parse(&args, |_, _| Err(SYNTAX))?;
    let (mut keys, count) = (Vec::new(), page_size(filter.scan.count, reply));
    let meter = cx.start_meter(&args, reply);
    let next_cursor =
        cx.database().scan(start_cursor, count, cx.keyspace().hasher(), &mut |entry| {
            if filter.matches(entry, meter) && cx.is_live(entry) {
                keys.push(entry.key());
            }
        });
    meter.check()?;
    write_page(reply, next_cursor, &keys);
    Ok(())
}

/// Lowers the `COUNT` hint of a scan to the number of keys that fit into the working memory.
pub(super) fn page_size(count: usize, reply: &Writer<'_>) -> usize {
    count.min(reply.remaining() / (2 * size_of::<&[u8]>())).max(1)
}

/// Writes a scan reply: the next cursor and the keys.
pub(super) fn write_page(reply: &mut Writer<'_>, next_cursor: u64, keys: &[&[u8]]) {
    reply.array(2);
    reply.bulk(itoa::Buffer::new().format(next_cursor).as_bytes());
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
}

fn randomkey(cx: &ReadCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result {
    reply.bulk_or_null(random_entry(cx).map(Entry::key));
    Ok(())
}

/// Picks a random unexpired key. Expired keys may still be stored, so after too many misses this
/// returns the first unexpired key.
fn random_entry<'e>(cx: &ReadCx<'e>) -> Option<&'e Entry> {
    let (database, hasher) = (cx.database(), cx.keyspace().hasher());
    if database.is_empty() {
        return None;
    }
    let (mut attempts, mut examined) = (0, 0);
    while attempts < RANDOM_ATTEMPTS_MAX && examined < RANDOM_KEYS_EXAMINED_MAX {
        let mut random_below = |end| cx.random_below(end);
        let chosen = database.random_entry(hasher, &mut random_below, &mut |entry| {
            examined += 1;
            cx.is_live(entry)
        });
        if chosen.is_some() {
            return chosen;
        }
        attempts += 1;
    }
    let mut found = None;
    let _ = database.walk(hasher, &mut |entry| {
        if cx.is_live(entry) {
            found = Some(entry);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    });
    found
}

fn dbsize(cx: &ReadCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result {
    reply.count(cx.database().len());
    Ok(())
}
