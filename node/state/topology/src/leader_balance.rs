//! Balances shard leaders across machines.
//!
//! A leader does most of its shard's work. A machine that runs several nodes can accumulate
//! leaders: after it fails, other machines take over its shards and keep them when it returns.
//! [`next_leader_transfer`] picks one transfer at a time that improves the balance.
//!
//! Machines are identified by host address. A transfer is proposed only if the source machine has
//! at least two more leaders than the target. Each transfer therefore reduces the sum of squared
//! leader counts, which guarantees termination.

use alloc::collections::BTreeMap;

use crate::id::{NodeId, ShardId};
use crate::topology::{Shard, Topology};

/// Returns the shard whose leadership should be transferred next and its new leader, or `None` if
/// no transfer helps. `leader_of` gives the current leaders and `may_lead` the eligible nodes. The
/// result is deterministic, so all nodes with the same inputs agree.
pub fn next_leader_transfer(
    topology: &Topology,
    leader_of: impl Fn(&Shard) -> Option<NodeId>,
    may_lead: impl Fn(NodeId) -> bool,
) -> Option<(ShardId, NodeId)> {
    let host_of = |node: NodeId| topology.node(node).map(|node| node.host.as_str());
    let mut leader_counts: BTreeMap<&str, usize> = BTreeMap::new();
    for shard in topology.shards() {
        // Do nothing while a shard has no leader, because its election will change the counts.
        *leader_counts.entry(host_of(leader_of(shard)?)?).or_default() += 1;
    }
    let leader_count = |node: NodeId| {
        host_of(node).map_or(0, |host| leader_counts.get(host).copied().unwrap_or(0))
    };
    // The gain is the difference in leader count between the source and target machines.
    let mut best: Option<(usize, ShardId, NodeId)> = None;
    for shard in topology.shards() {
        let source_count = leader_count(leader_of(shard)?);
        for member in shard.members.iter().filter(|member| may_lead(**member)) {
            let gain = source_count.saturating_sub(leader_count(*member));
            if gain >= 2 && best.is_none_or(|(best_gain, ..)| gain > best_gain) {
                best = Some((gain, shard.id, *member));
            }
        }
    }
    best.map(|(_, shard, node)| (shard, node))
}
