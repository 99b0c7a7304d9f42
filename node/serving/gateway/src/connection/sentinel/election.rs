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

/// A gateway that keeps failing must not move the clients each time, and `SENTINEL FAILOVER` must not
/// be undone at once.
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
    // The other nodes of a failed master's host are likely to fail next.
    let is_current = |it: &&Instance| current.is_some_and(|term| term.node == it.id);
    let failed = instances.iter().find(is_current).filter(|it| !it.may_be_master());
    let rank = |it: &Instance| match failed {
        Some(failed) if failed.host == it.host => (it.rank() == u32::MAX, true, it.rank()),
        _ => (it.rank() == u32::MAX, false, it.rank()),
    };
    others.filter(|it| it.may_be_master()).max_by_key(|it| (Reverse(rank(it)), term(it))).map(term)
}

/// Returns the next term if `local` is the master, and should yield to a better priority.
pub(super) fn yield_to_priority(
    instances: &[Instance],
    local: NodeId,
    term_start_ms: u64,
    now_ms: u64,
) -> Option<MasterTerm> {
    let rank = |node| instances.iter().find(|it| it.id == node).map(Instance::rank);
    newest_term(instances).filter(|term| term.node == local)?;
    let next = next_term(instances)?;
    let since_ms = next.ready_since_ms.0?.max(term_start_ms);
    let is_stable = now_ms.saturating_sub(since_ms) >= PRIORITY_DELAY_MS;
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

#[cfg(test)]
mod tests {
    use quoris_cluster::{GatewayStatus, PortPair};

    use super::*;

    /// Ready gateways with these hosts and priorities. The first is the master.
    fn gateways(nodes: &[(&str, u32)]) -> Vec<Instance> {
        let id = |index: usize| NodeId::new([index as u8 + 1; 20]);
        let status = GatewayStatus {
            standalone: PortPair { plain: 1, tls: 0 },
            replica: PortPair::default(),
            sentinel: PortPair::default(),
            ready_since_ms: Some(0),
            master: Some(MasterTerm { epoch: 1, ready_since_ms: Reverse(Some(0)), node: id(0) }),
            vote: None,
        };
        let instance = |(index, (host, priority)): (usize, &(&str, u32))| Instance {
            id: id(index),
            host: (*host).to_owned(),
            status,
            priority: *priority,
            is_reachable: true,
            is_standby: false,
        };
        nodes.iter().enumerate().map(instance).collect()
    }

    #[test]
    fn new_master_waits_before_it_yields_to_a_better_priority() {
        let (nodes, start_ms) = (gateways(&[("a", 100), ("b", 1)]), 10 * PRIORITY_DELAY_MS);
        let successor = |now_ms| yield_to_priority(&nodes, nodes[0].id, start_ms, now_ms);
        assert_eq!(successor(start_ms + PRIORITY_DELAY_MS - 1), None);
        assert_eq!(successor(start_ms + PRIORITY_DELAY_MS).map(|it| it.node), Some(nodes[1].id));
    }

    #[test]
    fn failed_master_is_replaced_on_another_host() {
        for (other_priority, is_master_ready, expected) in
            [(100, true, 1), (100, false, 2), (0, false, 1)]
        {
            let mut nodes = gateways(&[("a", 10), ("a", 10), ("b", other_priority)]);
            nodes[0].is_reachable = is_master_ready;
            assert_eq!(next_term(&nodes).map(|it| it.node), Some(nodes[expected].id));
        }
    }
}
