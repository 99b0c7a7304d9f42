//! Follower catch-up checker: a follower that serves reads has applied every entry that
//! a member of its shard had applied before the follower started.
//!
//! Source: the bounded staleness guarantee of Terry, "Replicated Data Consistency Explained Through
//! Baseball", CACM 2013, with the follower's start as the bound.

use std::collections::BTreeMap;

use quoris_types::LogIndex;

use crate::nodes::{Nodes, shard_of};

/// The highest index that any member of a shard has applied, by shard ID.
type AppliedIndexes = BTreeMap<String, Option<LogIndex>>;

#[derive(Default)]
pub struct FollowerCatchUp {
    latest: AppliedIndexes,
    /// For each node index, its number of starts and the value of `latest` at the last one.
    at_start: BTreeMap<usize, (u64, AppliedIndexes)>,
}

impl FollowerCatchUp {
    /// Must be called after every simulation step.
    ///
    /// # Errors
    /// Returns an error with the follower, its applied index and the index that it had to reach.
    pub fn observe(&mut self, nodes: &Nodes) -> Result<(), String> {
        for (node_index, machine) in nodes.machines().iter().enumerate() {
            let (start_count, indexes) = self.at_start.entry(node_index).or_default();
            if *start_count != machine.start_count.get() {
                (*start_count, *indexes) = (machine.start_count.get(), self.latest.clone());
            }
        }
        for (node_index, node) in nodes.members() {
            let (shard, service) = (shard_of(&node), &node.gateway.service);
            let (state, applied) = (service.replica_state(), service.applied_index());
            let required = self.at_start[&node_index].1.get(&shard).copied().flatten();
            if state.has_valid_state
                && state.is_established
                && state.is_loaded
                && applied < required
            {
                return Err(format!(
                    "node{node_index} serves follower reads at {applied:?}, but its shard had \
                     applied {required:?} when it started"
                ));
            }
            let latest = self.latest.entry(shard).or_default();
            *latest = applied.max(*latest);
        }
        Ok(())
    }
}
