//! Restarts of nodes with `persistence none` that must not lose an acknowledged write. Each is
//! skipped unless the shard has caught up after the previous one.

use std::rc::Rc;

use quoris_commands::Server;

use super::disasters::majority_of;
use super::{Fault, pick_index};
use crate::harness::Harness;
use crate::nodes::shard_of;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Crashes members of the shard of the node with this index.
#[derive(Debug)]
struct Restart(usize, Victims);

#[derive(Clone, Copy, Debug)]
enum Victims {
    Node,
    Leader,
    /// A majority that spares a node with the complete log.
    Quorum,
}

pub fn restart(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let victims = *rng.choose(&[Victims::Node, Victims::Leader, Victims::Quorum]);
    Rc::new(Restart(pick_index(rng, spec.shards * spec.nodes_per_shard), victims))
}

/// Whether no administrative command is running, and each shard has at least three members that all
/// run, vote and have their data.
pub(super) fn is_redundant(harness: &Harness) -> bool {
    let Some(topology) = harness.nodes.topology() else { return false };
    let is_ready = |node: &Server| {
        let (state, view) = (node.shard.status().raft_state, &node.shard.cluster().view);
        let size = topology.shard(view.shard_id()).map(|shard| shard.members.len());
        node.shard.try_group().is_some_and(|group| group.is_voter() && !group.is_resuming())
            && node.shard.has_valid_state()
            && node.gateway.service.running_script().is_none()
            && !state.is_joint
            && size == Some(state.voters.len())
            && state.voters.len() >= 3
    };
    let ready_count = harness.nodes.members().filter(|(_, node)| is_ready(node)).count();
    harness.admin_tasks_done() && ready_count == topology.nodes().len()
}

impl Fault for Restart {
    fn begin(&self, harness: &mut Harness) {
        let member = harness.nodes.members().find(|(index, _)| *index == self.0);
        let Some(shard) = member.filter(|_| is_redundant(harness)).map(|(_, it)| shard_of(&it))
        else {
            return;
        };
        let victims = match self.1 {
            Victims::Node => vec![self.0],
            Victims::Leader => {
                let mut members = harness.nodes.members();
                let leader = members.find(|(_, it)| shard_of(it) == shard && it.shard.is_leader());
                leader.into_iter().map(|(index, _)| index).collect()
            }
            Victims::Quorum => majority_of(&harness.nodes, &shard),
        };
        harness.log(&format!("crashing nodes {victims:?}"));
        victims.into_iter().for_each(|node| harness.nodes.crash(&mut harness.sim, node));
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}
