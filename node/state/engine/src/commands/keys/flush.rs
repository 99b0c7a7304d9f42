//! `FLUSHDB`, `FLUSHALL`, `SWAPDB` and the internal command that flushes a slot.

use alloc::vec::Vec;

use quoris_resp::Writer;

use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::options::{self, int32};
use crate::command::propagation::rewrite;
use crate::command::spec::{
    Arg, Categories, DataScope, Flags, Group, ShardMerge, Spec, Traits, integer, one_of, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{CommandError, DB_OUT_OF_RANGE, Result, SLOT_MIGRATING, SYNTAX};

pub(super) const COMMANDS: &[Command] = &[FLUSHDB, FLUSHALL, FLUSH_SLOT, SWAPDB];

/// The optional `ASYNC | SYNC` argument of the flush commands.
pub const MODE: Arg =
    one_of("flush-type", &[token("async", "ASYNC"), token("sync", "SYNC")]).optional();

const CATEGORIES: Categories = Categories::KEYSPACE.or(Categories::DANGEROUS);

/// `FLUSHDB [ASYNC | SYNC]`
const FLUSHDB: Command = Command {
    spec: Spec::new("flushdb", Group::Server, "1.0.0", "Removes all keys of the database.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .args(&[MODE])
        .categories(CATEGORIES)
        .traits(Traits::DROPS_INDEXES)
        .complexity("O(N) where N is the number of keys in the selected database")
        .scope(DataScope::Database(ShardMerge::AllSucceeded)),
    run: Run::Write(Propagation::BlindWrite, flushdb),
};

/// `FLUSHALL [ASYNC | SYNC]`
const FLUSHALL: Command = Command {
    spec: Spec::new("flushall", Group::Server, "1.0.0", "Removes all keys of all databases.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .args(&[MODE])
        .categories(CATEGORIES)
        .traits(Traits::DROPS_INDEXES)
        .complexity("O(N) where N is the total number of keys in all databases")
        .scope(DataScope::AllDatabases),
    run: Run::Write(Propagation::BlindWrite, flushall),
};

/// `QUORIS.FLUSHSLOT slot`
///
/// Proposed by the leader for `CLUSTER FLUSHSLOT`.
const FLUSH_SLOT: Command = Command {
    spec: Spec::new("quoris.flushslot", Group::Generic, "0.1.0", "Removes all keys of a slot.")
        .args(&[integer("slot")])
        .flags(Flags::INTERNAL.or(Flags::NOSCRIPT)),
    run: Run::Write(Propagation::Values, flush_slot),
};

/// SWAPDB index1 index2
const SWAPDB: Command = Command {
    spec: Spec::new("swapdb", Group::Server, "4.0.0", "Swaps two databases.")
        .args(&[integer("index1"), integer("index2")])
        .flags(Flags::FAST)
        .categories(CATEGORIES)
        .scope(DataScope::TwoDatabases),
    run: Run::Write(Propagation::Rewritten(rewrite::swapdb), swapdb),
};

const INVALID_FIRST_DB: CommandError = CommandError::fixed("ERR invalid first DB index");
const SWAP_DURING_MIGRATION: CommandError = CommandError::fixed(
    "ERR databases cannot be swapped while slots are migrating to or from this shard",
);
const SWAP_WITH_FEED: CommandError =
    CommandError::fixed("ERR a database that has a feed cannot be swapped; drop the feed first");
const INVALID_SECOND_DB: CommandError = CommandError::fixed("ERR invalid second DB index");

/// Rejects a flush while any slot is sealed, that is, frozen for the handover at the end of its
/// migration. Its keys may already have been sent to the target, so the client must wait until the
/// slot's owner is decided.
fn check_no_sealed_slots(cx: &mut WriteCx<'_>) -> Result {
    if cx.keyspace_mut().is_any_sealed() { Err(SLOT_MIGRATING) } else { Ok(()) }
}

fn flushdb(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    options::check_flush_mode(&args, 1, SYNTAX)?;
    check_no_sealed_slots(cx)?;
    let db = cx.db();
    cx.flush(db);
    cx.record_flush(Some(db));
    reply.ok();
    Ok(())
}

fn flushall(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    options::check_flush_mode(&args, 1, SYNTAX)?;
    check_no_sealed_slots(cx)?;
    (0..cx.keyspace_mut().used_database_count()).for_each(|db| cx.flush(db));
    cx.record_flush(None);
    reply.ok();
    Ok(())
}

fn flush_slot(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let slot = options::slot(args.get(1))?;
    if !cx.keyspace_mut().slots().serves(slot) {
        return Err(SLOT_MIGRATING);
    }
    for db in 0..cx.keyspace_mut().used_database_count() {
        let cx = &mut cx.in_database(db);
        let keys = cx.keyspace.database(db).slot_entries(slot).map(|entry| entry.key().to_vec());
        for bytes in keys.collect::<Vec<_>>() {
            let key = cx.keyspace.key(&bytes);
            if !cx.feeds.is_stream(db, key.bytes) && cx.remove(&key) {
                cx.record_change(&key, EventClass::Generic, "del");
            }
        }
    }
    reply.ok();
    Ok(())
}

fn swapdb(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let first = int32(args.get(1)).map_err(|_| INVALID_FIRST_DB)?;
    let second = int32(args.get(2)).map_err(|_| INVALID_SECOND_DB)?;
    let check_db = |value: i32| {
        let number = u16::try_from(value).ok().filter(|&n| n < cx.settings().databases);
        number.ok_or(DB_OUT_OF_RANGE)
    };
    let (first, second) = (check_db(first)?, check_db(second)?);
    cx.check_same_slots(first, second)?;
    if first != second {
        if cx.keyspace_mut().is_any_migrating() {
            return Err(SWAP_DURING_MIGRATION);
        }
        if cx.feeds.iter().any(|(feed, _)| [first, second].contains(&feed.db)) {
            return Err(SWAP_WITH_FEED);
        }
        cx.keyspace_mut().swap(first, second);
        cx.record_flush(Some(first));
        cx.record_flush(Some(second));
    }
    reply.ok();
    Ok(())
}
