//! `MSET`, `MSETNX` and `MSETEX`.

use core::ops::Range;

use quoris_resp::Writer;

use super::set::Options;
use crate::command::context::{Expiry, Keys, WriteCx};
use crate::command::effects::EventClass;
use crate::command::spec::{
    AcrossShards, FindKeys, Flags, Group, Inspection, KeyAccess, KeyMerge, KeySpec, Spec, block,
    integer, key, one_of, string, token,
};
use crate::command::{Args, Command, Run};
use crate::command::{Propagation, options};
use crate::commands::expiry_options::EXPIRATION_OR_KEEPTTL;
use crate::error::{CommandError, Result, SYNTAX};

pub(super) const COMMANDS: &[Command] = &[MSET, MSETNX, MSETEX];

/// `MSET key value [key value …]`
const MSET: Command = Command {
    spec: Spec::new(
        "mset",
        Group::String,
        "1.0.1",
        "Atomically sets the string values of several keys.",
    )
    .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
    .args(&[block("data", &[key("key").access(KeyAccess::OVERWRITE), string("value")]).multiple()])
    .flags(Flags::DENYOOM)
    .complexity("O(N) where N is the number of keys to set.")
    .across_shards(AcrossShards::ByArguments(mset_across_shards)),
    run: Run::Write(Propagation::BlindWrite, mset),
};

/// `MSETNX key value [key value …]`
const MSETNX: Command = Command {
    spec: Spec::new(
        "msetnx",
        Group::String,
        "1.0.1",
        "Atomically sets the string values of several keys, only if none of them exists.",
    )
    .args(&[block("data", &[key("key").access(KeyAccess::CREATE), string("value")]).multiple()])
    .flags(Flags::DENYOOM)
    .complexity("O(N) where N is the number of keys to set.")
    .across_shards(AcrossShards::ByArguments(msetnx_across_shards)),
    run: Run::Write(Propagation::Verbatim, msetnx),
};

/// `MSETEX numkeys key value [key value …] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
///
/// The semantics are those of Redis 8.4 and Valkey 9.1.
const MSETEX: Command = Command {
    spec: Spec::new(
        "msetex",
        Group::String,
        "8.4.0",
        "Atomically sets several keys with a shared TTL, optionally only if all or none of \
         them exist.",
    )
    .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
    .args(&[
        integer("numkeys"),
        block("data", &[key("key").access(KeyAccess::OVERWRITE), string("value")]).multiple(),
        one_of("condition", &[token("nx", "NX"), token("xx", "XX")]).optional(),
        EXPIRATION_OR_KEEPTTL,
    ])
    .keys([
        Some(KeySpec {
            find: FindKeys::Count { first: 1, step: 2 },
            ..KeySpec::single(1).access(KeyAccess::OVERWRITE)
        }),
        None,
        None,
    ])
    .flags(Flags::DENYOOM)
    .complexity("O(N) where N is the number of keys to set.")
    .across_shards(AcrossShards::ByArguments(msetex_across_shards)),
    run: Run::Write(Propagation::Values, msetex),
};

const INVALID_NUMKEYS: CommandError = CommandError::fixed("ERR invalid numkeys value");
const COUNT_MISMATCH: CommandError = CommandError::fixed("ERR wrong number of key-value pairs");

fn mset_across_shards(args: &Args<'_>, _: usize) -> Option<AcrossShards> {
    (args.len() % 2 == 1).then_some(AcrossShards::Split(KeyMerge::First))
}

fn msetnx_across_shards(args: &Args<'_>, _: usize) -> Option<AcrossShards> {
    (args.len() % 2 == 1).then_some(AcrossShards::Inspect(Inspection::SetIf { exists: false }))
}

fn msetex_across_shards(args: &Args<'_>, key_count: usize) -> Option<AcrossShards> {
    let has_option = |name| args.find_keyword(2 + 2 * key_count, name).is_some();
    let exists = has_option("xx");
    let condition = (exists || has_option("nx")).then_some(Inspection::SetIf { exists });
    condition.map(AcrossShards::Inspect).or(Some(AcrossShards::Split(KeyMerge::First)))
}

fn mset(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    check_pairs(&args, "mset")?;
    store_all(cx, &args, 1..args.len(), Expiry::Clear);
    reply.ok();
    Ok(())
}

fn msetnx(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    check_pairs(&args, "msetnx")?;
    let none_exist =
        (1..args.len()).step_by(2).all(|index| cx.entry(&cx.key(&args, index)).is_none());
    if none_exist {
        store_all(cx, &args, 1..args.len(), Expiry::Clear);
    }
    reply.integer(i64::from(none_exist));
    Ok(())
}

fn check_pairs(args: &Args<'_>, command_name: &str) -> Result {
    if args.len().is_multiple_of(2) { Err(CommandError::arity(command_name)) } else { Ok(()) }
}

fn msetex(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let count = options::bounded(args.get(1), 1..=i32::MAX as usize, INVALID_NUMKEYS)?;
    let pair_args = args.options(2).values(2 * count).map_err(|_| COUNT_MISMATCH)?;
    let options = Options::parse(&args, pair_args.end)?;
    if options.get || options.comparison.is_some() {
        return Err(SYNTAX);
    }
    let expiry = options.ttl.expiry(Expiry::Clear, cx.entry_time_ms(), "msetex")?;
    let mut keys = pair_args.clone().step_by(2);
    let should_set = options.must_exist.is_none_or(|must_exist| {
        keys.all(|index| cx.entry(&cx.key(&args, index)).is_some() == must_exist)
    });
    if should_set {
        store_all(cx, &args, pair_args, expiry);
    }
    reply.integer(i64::from(should_set));
    Ok(())
}

fn store_all(cx: &mut WriteCx<'_>, args: &Args<'_>, pair_args: Range<usize>, expiry: Expiry) {
    let mut keys = Keys::at(*args, pair_args.step_by(2));
    while let Some((index, key)) = keys.next(cx) {
        cx.replace_string(&key, args.get(index + 1), expiry);
        // Redis publishes these events in the opposite order to those of `SET`.
        if matches!(expiry, Expiry::At(_)) {
            cx.notify(EventClass::Generic, "expire", &key);
        }
        cx.record_change(&key, EventClass::String, "set");
    }
}
