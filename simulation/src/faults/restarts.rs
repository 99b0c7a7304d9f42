//! Restarts of nodes with `persistence none` and their full disks, which must not lose an
//! acknowledged write. Each is skipped unless the shard has caught up after the previous one.

use std::rc::Rc;

use quoris_commands::Server;

use super::disasters::majority_of;
use super::{Fault, pick_index, pick_nodes};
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

/// Fills the disks of `nodes`. An election can begin before they have noticed.
#[derive(Debug)]
struct FillDisks {
    nodes: Vec<usize>,
    /// The shard of the node with this index loses its leader at the same time.
    failover: Option<usize>,
}

pub fn fill_disks(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let member_count = spec.shards * spec.nodes_per_shard;
    let count = 1 + pick_index(rng, member_count);
    let failover = rng.percent(50).then(|| pick_index(rng, member_count));
    Rc::new(FillDisks { nodes: pick_nodes(rng, member_count, count), failover })
}

pub fn restart(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let victims = *rng.choose(&[Victims::Node, Victims::Leader, Victims::Quorum]);
    Rc::new(Restart(pick_index(rng, spec.shards * spec.nodes_per_shard), victims))
}

/// Whether no administrative command is running, and each shard has at least three members that all
/// run, vote, have their data and can write to their disks.
pub(super) fn is_redundant(harness: &Harness) -> bool {
    let Some(topology) = harness.nodes.topology() else { return false };
    let is_ready = |node: &Server| {
        let (state, view) = (node.shard.status().raft_state, &node.shard.cluster().view);
        let groups = &node.shard.cluster().groups;
        let size = topology.shard(view.shard_id()).map(|shard| shard.members.len());
        node.shard.try_group().is_some_and(|group| group.is_voter() && !group.is_resuming())
            && node.shard.has_valid_state()
            && groups.topology_group().is_some_and(|group| !group.is_out_of_space())
            && node.gateway.service.running_script().is_none()
            && !state.is_joint
            && size == Some(state.voters.len())
            && state.voters.len() >= 3
    };
    let members = harness.nodes.members();
    let ready_count = members
        .filter(|(index, node)| is_ready(node) && !harness.nodes.disk(*index).is_full())
        .count();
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

impl Fault for FillDisks {
    fn begin(&self, harness: &mut Harness) {
        if !is_redundant(harness) {
            return;
        }
        if let Some(node) = self.failover {
            Restart(node, Victims::Leader).begin(harness);
        }
        harness.log(&format!("filling the disks of nodes {:?}", self.nodes));
        self.nodes.iter().for_each(|node| harness.nodes.disk(*node).set_full(true));
    }

    fn end(&self, harness: &mut Harness) {
        self.nodes.iter().for_each(|node| harness.nodes.disk(*node).set_full(false));
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}
