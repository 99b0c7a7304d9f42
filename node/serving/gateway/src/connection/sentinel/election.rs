//! Chooses the master from the statuses that the nodes exchange in their pings.
//!
//! Every node adopts the newest term that it has heard of, so a replaced master does not return.
//! While that master is not ready or does not answer, a node votes for the gateway with the best
//! `replica-priority` that has been ready for the longest time. That gateway starts the next term once
//! most of the nodes that it reaches have voted for it. A master names its successor itself if it knows
//! that it is not ready, or if a gateway with a better priority has been ready for a while.
//!
//! Unlike in Redis Sentinel, two masters are harmless. The votes only keep one node with a bad
//! connection from moving all clients.

use std::cmp::Reverse;

use quoris_cluster::MasterTerm;
use quoris_topology::NodeId;

use super::instances::Instance;

/// A gateway that keeps failing must not move the clients each time.
const PRIORITY_DELAY_MS: u64 = 20_000;

pub(super) fn newest_term(instances: &[Instance]) -> Option<MasterTerm> {
    instances.iter().filter_map(|it| it.status.master).max()
}

/// Returns the term of the best successor, if another gateway is ready.
pub(super) fn next_term(instances: &[Instance]) -> Option<MasterTerm> {
    let current = newest_term(instances);
    let epoch = current.map_or(0, |term| term.epoch).saturating_add(1);
    let others = instances.iter().filter(|it| current.is_none_or(|term| term.node != it.id));
    let term = |it: &Instance| MasterTerm {
        epoch,
        ready_since_ms: Reverse(it.status.ready_since_ms),
        node: it.id,
    };
    others.filter(|it| it.may_be_master()).max_by_key(|it| (Reverse(it.rank()), term(it))).map(term)
}

/// Returns the next term if `local` is the master, and should yield to a better priority.
pub(super) fn yield_to_priority(
    instances: &[Instance],
    local: NodeId,
    now_ms: u64,
) -> Option<MasterTerm> {
    let rank = |node| instances.iter().find(|it| it.id == node).map(Instance::rank);
    newest_term(instances).filter(|term| term.node == local)?;
    let next = next_term(instances)?;
    let is_stable = now_ms.saturating_sub(next.ready_since_ms.0?) >= PRIORITY_DELAY_MS;
    (is_stable && rank(next.node) < rank(local)).then_some(next)
}

/// Returns the master and the vote of the node `local`. Without another gateway to confirm the
/// master's failure, it needs `reaches_quorum` to know that it is not the one that is cut off.
pub(super) fn decide(
    instances: &[Instance],
    local: NodeId,
    reaches_quorum: impl FnOnce() -> bool,
) -> (Option<MasterTerm>, Option<NodeId>) {
    let current = newest_term(instances);
    let is_master = |node| current.is_some_and(|term| term.node == node);
    let has_master = instances.iter().any(|it| is_master(it.id) && it.may_be_master());
    let Some(next) = next_term(instances).filter(|_| !has_master) else { return (current, None) };
    let peers = instances.iter().filter(|it| it.is_reachable && it.id != local);
    let (votes, others): (Vec<&Instance>, Vec<_>) =
        peers.partition(|it| it.status.master == current && it.status.vote == Some(local));
    let is_elected = next.node == local
        && votes.len() >= others.len()
        && (!votes.is_empty() || reaches_quorum());
    if is_elected || is_master(local) { (Some(next), None) } else { (current, Some(next.node)) }
}
