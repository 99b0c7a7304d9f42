//! `CLUSTER KEYSLOT`, `COUNTKEYSINSLOT`, `GETKEYSINSLOT` and `FLUSHSLOT`.

use quoris_cluster::Route;
use quoris_engine::commands::FLUSH_MODE;
use quoris_engine::options;
use quoris_engine::spec::{Categories, Flags, Traits, integer, string};
use quoris_engine::{Args, CommandError, Result, Slot, error};
use quoris_gateway::{Outcome, node_error};
use quoris_resp::Writer;

use super::{admin_spec, info_spec, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Scope};

const INVALID_SLOT: CommandError = CommandError::fixed("ERR Invalid slot");
const INVALID_SLOT_OR_COUNT: CommandError =
    CommandError::fixed("ERR Invalid slot or number of keys");

/// CLUSTER KEYSLOT key
pub(super) const KEYSLOT: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("keyslot", "3.0.0", "Returns the slot of a key.")
        .sub_args(&[string("key")])
        .tips(&[])
        .complexity("O(N) where N is the number of bytes in the key"),
    key_slot,
);

/// CLUSTER COUNTKEYSINSLOT slot
pub(super) const COUNTKEYSINSLOT: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("countkeysinslot", "3.0.0", "Returns the number of keys in a slot.")
        .sub_args(&[integer("slot")])
        .flags(Flags::STALE)
        .tips(&[])
        .traits(Traits::OBSERVES_DATA),
    count_keys_in_slot,
);

/// CLUSTER GETKEYSINSLOT slot count
pub(super) const GETKEYSINSLOT: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("getkeysinslot", "3.0.0", "Returns keys of a slot.")
        .sub_args(&[integer("slot"), integer("count")])
        .flags(Flags::STALE)
        .complexity("O(N) where N is the number of requested keys")
        .traits(Traits::OBSERVES_DATA),
    get_keys_in_slot,
);

/// `CLUSTER FLUSHSLOT slot [ASYNC | SYNC]`
pub(super) const FLUSHSLOT: NodeCommand = NodeCommand::new(
    Scope::Refused,
    admin_spec("flushslot", "9.0.0", "Removes all keys of a slot.")
        .sub_args(&[integer("slot"), FLUSH_MODE])
        .flags(Flags::ADMIN.or(Flags::NO_ASYNC_LOADING))
        .categories(Categories::KEYSPACE.or(Categories::WRITE))
        .complexity("O(N) where N is the number of keys in the slot")
        .redis_difference("Not allowed in transactions or scripts."),
    flush_slot,
);

fn key_slot(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    require_cluster(cx)?;
    reply.integer(Slot::of_key(&args[2]).number().into());
    Ok(Outcome::Done)
}

/// Rejects a read on a replica that is still applying the entries that it missed. A sole voter has
/// missed none.
fn require_loaded(cx: &NodeCx<'_>) -> Result {
    let shard = &cx.server.shard;
    let is_replicated = shard.try_group().is_some_and(|group| group.has_other_voters());
    if is_replicated && !shard.is_loaded() { Err(node_error::LOADING) } else { Ok(()) }
}

fn count_keys_in_slot(
    cx: &mut NodeCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
) -> Result<Outcome> {
    require_cluster(cx)?;
    let number = options::integer(&args[2])?;
    let slot = checked_slot(number).ok_or(INVALID_SLOT)?;
    require_loaded(cx)?;
    reply.count(cx.server.shard.keys()?.slot_key_count(Some(cx.session.options.db.get()), slot));
    Ok(Outcome::Done)
}

fn get_keys_in_slot(
    cx: &mut NodeCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
) -> Result<Outcome> {
    require_cluster(cx)?;
    let number = options::integer(&args[2])?;
    let count = options::integer(&args[3])?;
    let slot = checked_slot(number).filter(|_| count >= 0).ok_or(INVALID_SLOT_OR_COUNT)?;
    require_loaded(cx)?;
    let (keys, db) = (cx.server.shard.keys()?, cx.session.options.db.get());
    let limit = keys.slot_key_count(Some(db), slot).min(count as usize);
    reply.array(limit);
    keys.for_each_slot_key(db, slot, limit, |key| reply.bulk(key));
    Ok(Outcome::Done)
}

/// Proposes the deletion if this node leads the slot's shard.
fn flush_slot(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    require_cluster(cx)?;
    if args.len() > 4 {
        return Err(CommandError::subcommand_syntax("CLUSTER", &args[1]));
    }
    let slot = options::slot(&args[2])?;
    options::check_flush_mode(&args, 3, error::SYNTAX)?;
    let (is_leader, is_encrypted) = (cx.server.shard.is_leader(), cx.session.endpoint.is_encrypted);
    match cx.gateway.routing.routes().route_slot(slot, is_leader, false, is_encrypted) {
        Route::Local if is_leader => {
            let command = [b"quoris.flushslot".to_vec(), slot.number().to_string().into_bytes()];
            Ok(Outcome::Write(command.into()))
        }
        Route::Moved { host, port } => Err(node_error::moved(slot, &host, port)),
        Route::Down(reason) => Err(CommandError::text(reason)),
        Route::Local | Route::LeaderUnknown => Err(node_error::CLUSTER_DOWN),
    }
}

fn checked_slot(number: i64) -> Option<Slot> {
    u16::try_from(number).ok().and_then(Slot::new)
}
