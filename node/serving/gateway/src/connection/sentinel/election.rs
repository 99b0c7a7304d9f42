//! Chooses the master from the statuses that the nodes exchange in their pings.
//!
//! Every node adopts the newest term that it has heard of, so a replaced master does not return.
//! While that master is not ready or does not answer, a node votes for the gateway that has been
//! ready for the longest time. That gateway starts the next term once most of the nodes that it
//! reaches have voted for it. A master that knows that it is not ready names its successor itself.
//!
//! Unlike in Redis Sentinel, two masters are harmless. The votes only keep one node with a bad
//! connection from moving all clients.

use std::cmp::Reverse;

use quoris_cluster::MasterTerm;
use quoris_topology::NodeId;

use super::instances::Instance;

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
    others.filter(|it| it.may_be_master()).map(term).max()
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
