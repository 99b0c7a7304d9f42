//! Follower catch-up checker: when a follower begins to serve reads, it has applied every entry that
//! a member of its shard had applied before the follower started.
//!
//! A follower cannot detect that its leader is deposed, so it is exempt if it may have reached such a
//! leader.
//!
//! Source: the bounded staleness guarantee of Terry, "Replicated Data Consistency Explained Through
//! Baseball", CACM 2013, with the follower's start as the bound.

use std::collections::BTreeMap;

use quoris_types::{LogIndex, Term};

use crate::nodes::{Nodes, shard_of};

/// The highest term and applied index that any member of a shard has had.
#[derive(Clone, Copy, Default)]
struct Progress {
    term: Term,
    applied: Option<LogIndex>,
}

/// The progress of each shard, by shard ID.
type Shards = BTreeMap<String, Progress>;

#[derive(Default)]
pub struct FollowerCatchUp {
    latest: Shards,
    /// For each node index, its number of starts and the progress at the last one. A shard is removed
    /// when the node has passed the check or is exempt.
    at_start: BTreeMap<usize, (u64, Shards)>,
}

impl FollowerCatchUp {
    /// Must be called after every simulation step.
    ///
    /// # Errors
    /// Returns an error with the follower, its applied index and the index that it had to reach.
    pub fn observe(&mut self, nodes: &Nodes) -> Result<(), String> {
        for (node_index, machine) in nodes.machines().iter().enumerate() {
            let (start_count, shards) = self.at_start.entry(node_index).or_default();
            if *start_count != machine.start_count.get() {
                (*start_count, *shards) = (machine.start_count.get(), self.latest.clone());
            }
        }
        let members = nodes.members().filter_map(|(node_index, node)| {
            let term = node.shard.try_group()?.term();
            let service = &node.gateway.service;
            let progress = Progress { term, applied: service.applied_index() };
            Some((node_index, shard_of(&node), progress, service.replica_state()))
        });
        let members: Vec<_> = members.collect();
        for (_, shard, progress, state) in &members {
            let latest = self.latest.entry(shard.clone()).or_default();
            latest.term = latest.term.max(progress.term);
            latest.applied = latest.applied.max(progress.applied);
            if state.is_elected {
                for (_, shards) in self.at_start.values_mut() {
                    shards.retain(|id, at_start| id != shard || at_start.term <= progress.term);
                }
            }
        }
        for (node_index, shard, Progress { applied, .. }, state) in members {
            let has_full_data = state.has_valid_state && state.is_voter && state.is_loaded;
            if has_full_data
                && !state.is_elected
                && let Some((_, shards)) = self.at_start.get_mut(&node_index)
                && let Some(Progress { applied: required, .. }) = shards.remove(&shard)
                && applied < required
            {
                return Err(format!(
                    "node{node_index} serves follower reads at {applied:?}, but its shard had \
                     applied {required:?} when it started"
                ));
            }
        }
        Ok(())
    }
}
