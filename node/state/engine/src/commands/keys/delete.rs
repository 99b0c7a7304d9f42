//! `DEL`, `UNLINK`, and the internal commands for expiration and eviction.

use quoris_resp::Writer;

use crate::command::context::{Keys, WriteCx};
use crate::command::effects::EventClass;
use crate::command::spec::{AcrossShards, Flags, Group, KeyAccess, KeyMerge, Spec, key};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::Result;
use crate::types::{Hash, Set};

pub(super) const COMMANDS: &[Command] = &[DEL, UNLINK, DELETE_EXPIRED, EVICT, EVICT_VOLATILE];

/// `DEL key [key …]`
const DEL: Command = Command {
    spec: Spec::new("del", Group::Generic, "1.0.0", "Deletes keys.")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .args(&[key("key").access(KeyAccess::REMOVE).multiple()])
        .complexity("O(N) where N is the number of keys that will be removed.")
        .across_shards(AcrossShards::Split(KeyMerge::Sum)),
    run: Run::Write(Propagation::BlindWrite, del),
};

/// `UNLINK key [key …]`
const UNLINK: Command = Command {
    spec: Spec::new("unlink", Group::Generic, "4.0.0", "Deletes keys, like DEL.")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .args(&[key("key").access(KeyAccess::REMOVE).multiple()])
        .flags(Flags::FAST)
        .across_shards(AcrossShards::Split(KeyMerge::Sum)),
    run: Run::Write(Propagation::BlindWrite, del),
};

/// Maximum number of hash fields or set members that one `quoris.expire` removes per key. This
/// bounds the time to apply a log entry. The leader proposes another command for the rest.
const EXPIRED_ELEMENTS_MAX: usize = 1000;

/// `QUORIS.EXPIRE key [key …]`
///
/// Proposed by the leader to delete expired keys, hash fields and set members. Anything whose TTL
/// was extended in the meantime is kept.
const DELETE_EXPIRED: Command = Command {
    spec: Spec::new("quoris.expire", Group::Generic, "0.1.0", "Removes keys that have expired.")
        .args(&[key("key").access(KeyAccess::REMOVE).multiple()])
        .flags(Flags::INTERNAL),
    run: Run::Write(Propagation::Values, delete_expired),
};

/// `QUORIS.EVICT key [key …]`
///
/// Proposed by the leader to evict keys. Keys protected with `BLESS` and keys in slots that the
/// shard does not currently serve are kept.
const EVICT: Command = Command {
    spec: Spec::new("quoris.evict", Group::Generic, "0.1.0", "Evicts keys.")
        .args(&[key("key").access(KeyAccess::REMOVE).multiple()])
        .flags(Flags::INTERNAL),
    run: Run::Write(Propagation::Values, |cx, args, reply| evict_keys(cx, args, reply, false)),
};

/// `QUORIS.EVICT-VOLATILE key [key …]`
///
/// Like [`EVICT`], but also keeps keys without a TTL. A write that was in flight when the leader
/// selected a key may have removed its TTL.
const EVICT_VOLATILE: Command = Command {
    spec: Spec::new("quoris.evict-volatile", Group::Generic, "0.1.0", "Evicts keys with a TTL.")
        .args(&[key("key").access(KeyAccess::REMOVE).multiple()])
        .flags(Flags::INTERNAL),
    run: Run::Write(Propagation::Values, |cx, args, reply| evict_keys(cx, args, reply, true)),
};

fn del(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (mut removed, mut keys) = (0, Keys::all(args));
    while let Some((_, key)) = keys.next(cx) {
        if cx.remove(&key) {
            cx.record_change(&key, EventClass::Generic, "del");
            removed += 1;
        }
    }
    reply.count(removed);
    Ok(())
}

fn delete_expired(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (mut removed, mut keys) = (0, Keys::all(args));
    while let Some((_, key)) = keys.next(cx) {
        if !cx.may_reclaim(&key) {
            continue;
        }
        let key_expired = cx.delete_if_expired(&key);
        let elements_expired = !key_expired
            && (cx.expire_elements::<Hash>(&key, core::iter::empty(), EXPIRED_ELEMENTS_MAX) > 0
                || cx.expire_elements::<Set>(&key, core::iter::empty(), EXPIRED_ELEMENTS_MAX) > 0);
        removed += usize::from(key_expired || elements_expired);
    }
    reply.count(removed);
    Ok(())
}

fn evict_keys(
    cx: &mut WriteCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
    volatile_only: bool,
) -> Result {
    let (mut removed, mut keys) = (0, Keys::all(args));
    while let Some((_, key)) = keys.next(cx) {
        if volatile_only && cx.entry(&key).is_some_and(|entry| entry.expire_at_ms().is_none()) {
            continue;
        }
        if cx.may_reclaim(&key) && !cx.is_blessed(&key) && cx.remove(&key) {
            cx.record_change(&key, EventClass::Evicted, "evicted");
            removed += 1;
        }
    }
    cx.count_evicted(removed as u64);
    reply.count(removed);
    Ok(())
}
