//! `BLESS`: protects keys from eviction. A "blessed" key is one that has the `NO-EVICT` flag.
//!
//! Source: <https://redis.io/docs/latest/commands/bless/>.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::scan::write_page;
use crate::command::context::{ReadCx, WriteCx};
use crate::command::effects::EventClass;
use crate::command::options::cursor;
use crate::command::spec::{
    Arg, Categories, DataScope, Flags, Group, KeyAccess, ShardMerge, Spec, integer, key, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{NO_SUCH_KEY, Result, SYNTAX};

pub(super) const COMMANDS: &[Command] = &[BLESS];

/// BLESS CLEAR | GET | SCAN | SET
const BLESS: Command = Command {
    spec: Spec::new("bless", Group::Generic, "8.12.0", "Protects keys from eviction.")
        .arity(-2)
        .complexity("Depends on subcommand."),
    run: Run::Container(&[CLEAR, GET, SCAN, SET]),
};

const NO_EVICT: Arg = token("no-evict", "NO-EVICT");

const SET_OR_CLEAR_ARGS: &[Arg] = &[key("key").access(KeyAccess::MODIFY), NO_EVICT];

const fn set_or_clear_spec(name: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Generic, "8.12.0", summary)
        .sub_args(SET_OR_CLEAR_ARGS)
        .categories(Categories::DANGEROUS)
}

/// BLESS CLEAR key NO-EVICT
const CLEAR: Command = Command {
    spec: set_or_clear_spec("clear", "Removes a key's protection from eviction.")
        .flags(Flags::FAST),
    run: Run::Write(Propagation::Deferred, |cx, args, reply| set_blessed(cx, &args, reply, false)),
};

/// BLESS GET key
const GET: Command = Command {
    spec: Spec::new("get", Group::Generic, "8.12.0", "Returns the protection flags of a key.")
        .sub_args(&[key("key").access(KeyAccess::PEEK)])
        .flags(Flags::FAST),
    run: Run::Read(get),
};

/// `BLESS SCAN cursor NO-EVICT [COUNT count]`
const SCAN: Command = Command {
    spec: Spec::new("scan", Group::Generic, "8.12.0", "Iterates over the protected keys.")
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
        .sub_args(&[integer("cursor"), NO_EVICT, integer("count").after("COUNT").optional()])
        .complexity(
            "O(1) for every call. O(N) for a complete iteration, where N is the number of keys.",
        )
        .scope(DataScope::Database(ShardMerge::Cursor)),
    run: Run::Read(scan),
};

/// BLESS SET key NO-EVICT
const SET: Command = Command {
    spec: set_or_clear_spec("set", "Protects a key from eviction.")
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .redis_difference(
            "If only protected keys remain, writes are rejected at `maxmemory`, whereas Redis \
         allows 25% more.",
        ),
    run: Run::Write(Propagation::Deferred, |cx, args, reply| set_blessed(cx, &args, reply, true)),
};

/// Number of keys that `BLESS SCAN` examines without a `COUNT` option.
const DEFAULT_SCAN_COUNT: usize = 1024;

fn set_blessed(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    reply: &mut Writer<'_>,
    is_blessed: bool,
) -> Result {
    args.options(3).require("no-evict")?;
    let key = cx.key(args, 2);
    cx.entry(&key).ok_or(NO_SUCH_KEY)?;
    let has_changed = cx.bless(&key, is_blessed);
    if has_changed {
        cx.record_change(&key, EventClass::Generic, if is_blessed { "bless" } else { "unbless" });
    }
    reply.integer(i64::from(has_changed));
    Ok(())
}

fn get(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let entry = cx.peek(&cx.key(&args, 2)).ok_or(NO_SUCH_KEY)?;
    reply.array(usize::from(entry.is_blessed()));
    if entry.is_blessed() {
        reply.bulk(b"NO-EVICT");
    }
    Ok(())
}

fn scan(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let start_cursor = cursor(args.get(2))?;
    let mut parser = args.options(3);
    parser.require("no-evict")?;
    let count = match parser.remaining() {
        0 => DEFAULT_SCAN_COUNT,
        2 if parser.accept("count") => parser.integer_in(1.., SYNTAX)?,
        _ => return Err(SYNTAX),
    };
    let count = super::scan::page_size(count, reply);
    let (mut keys, mut next_cursor) = (Vec::new(), 0);
    if cx.database().blessed_len() > 0 {
        next_cursor =
            cx.database().scan(start_cursor, count, cx.keyspace().hasher(), &mut |entry| {
                if entry.is_blessed() && cx.is_live(entry) {
                    keys.push(entry.key());
                }
            });
    }
    write_page(reply, next_cursor, &keys);
    Ok(())
}
