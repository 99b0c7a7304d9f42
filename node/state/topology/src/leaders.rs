//! Leader information that a node receives before the topology group commits it.
//!
//! A new leader proposes [`SetLeader`](crate::Change::SetLeader) to the topology group. Because
//! that would add a round trip to every failover, it also notifies every node directly. These hints
//! are kept here, outside the replicated state, and readers use whichever has the higher term.
//! Members of the shard itself learn the leader, and its loss, from their own Raft group.

use alloc::collections::BTreeMap;

use quoris_types::Term;

use crate::id::{NodeId, ShardId};
use crate::topology::{Shard, Topology};

/// The most recent leader hint for each shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaderHints {
    by_shard: BTreeMap<ShardId, Hint>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Hint {
    term: Term,
    leader: Option<NodeId>,
}

impl LeaderHints {
    /// Records a shard's leader. Returns `false` if a hint with a higher term exists.
    pub fn record_leader(&mut self, shard: ShardId, leader: NodeId, term: Term) -> bool {
        self.update(shard, Hint { term, leader: Some(leader) })
    }

    /// Records that a shard has no known leader in `term`, as its members can learn from their Raft
    /// group. Returns `false` if a hint with a higher term exists.
    pub fn record_no_leader(&mut self, shard: ShardId, term: Term) -> bool {
        self.update(shard, Hint { term, leader: None })
    }

    fn update(&mut self, shard: ShardId, hint: Hint) -> bool {
        let is_current =
            self.by_shard.get(&shard).is_none_or(|existing| existing.term <= hint.term);
        if is_current {
            self.by_shard.insert(shard, hint);
        }
        is_current
    }

    /// Returns the shard's leader according to the hint or the topology, whichever has the higher
    /// term. The hint wins a tie, because it can also report that the leader was lost.
    pub fn leader_of(&self, shard: &Shard) -> Option<NodeId> {
        let hint = self.by_shard.get(&shard.id).filter(|hint| hint.term >= shard.term);
        let leader = hint.map_or(shard.leader, |hint| hint.leader);
        leader.filter(|leader| shard.has_replica(*leader))
    }

    /// Drops the hints for shards that are no longer in the topology.
    pub fn retain_known(&mut self, topology: &Topology) {
        self.by_shard.retain(|shard, _| topology.shard(*shard).is_some());
    }
}
