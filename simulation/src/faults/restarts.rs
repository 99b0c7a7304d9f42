//! Restarts of nodes with `persistence none` and their full disks. Except for [`InterruptResume`],
//! they must not lose an acknowledged write, and each is skipped unless the shard has caught up
//! after the previous one.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use quoris_commands::Server;
use quoris_consensus::Role;
use tokio::time::sleep;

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
    has_filled: Cell<bool>,
}

/// Fills the disks of the followers of one shard, and crashes the leader once only a node with a
/// full disk can win the election. The disks stay full until the shard has a leader again and the
/// nodes have the current topology, so that a failure of either cannot go unnoticed.
#[derive(Debug)]
struct FailoverWithFullFollowers {
    /// A member of the shard.
    member: usize,
    /// Whether the disk of `member` keeps its free space.
    spares_member: bool,
    full_nodes: RefCell<Vec<usize>>,
}

/// Crashes all nodes, and restarts only one shard, which may leave the topology group without a
/// quorum. Its resuming leader crashes as soon as the followers can elect a successor.
#[derive(Debug)]
struct InterruptResume {
    /// A member of the shard.
    member: usize,
    members: RefCell<Vec<usize>>,
}

pub fn interrupt_resume(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let member = pick_index(rng, spec.shards * spec.nodes_per_shard);
    Rc::new(InterruptResume { member, members: RefCell::default() })
}

pub fn fail_over_with_full_followers(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let member = pick_index(rng, spec.shards * spec.nodes_per_shard);
    let spares_member = rng.percent(50);
    Rc::new(FailoverWithFullFollowers { member, spares_member, full_nodes: RefCell::default() })
}

pub fn fill_disks(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let member_count = spec.shards * spec.nodes_per_shard;
    let count = 1 + pick_index(rng, member_count);
    let failover = rng.percent(50).then(|| pick_index(rng, member_count));
    Rc::new(FillDisks {
        nodes: pick_nodes(rng, member_count, count),
        failover,
        has_filled: Cell::default(),
    })
}

pub fn restart(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let victims = *rng.choose(&[Victims::Node, Victims::Leader, Victims::Quorum]);
    Rc::new(Restart(pick_index(rng, spec.shards * spec.nodes_per_shard), victims))
}

/// Whether no administrative command is running, and each shard has at least three members that all
/// run, vote, have their data and can write to their disks.
pub(super) fn is_redundant(harness: &Harness) -> bool {
    let has_space = |(index, node): (usize, Rc<Server>)| {
        let topology_group = node.shard.cluster().groups.topology_group();
        !harness.nodes.disk(index).is_full()
            && topology_group.is_some_and(|group| !group.is_out_of_space())
    };
    harness.admin_tasks_done()
        && harness.nodes.members().all(has_space)
        && has_all_replicas(harness)
}

/// Like [`is_redundant`], but allows full disks and administrative commands.
fn has_all_replicas(harness: &Harness) -> bool {
    let Some(topology) = harness.nodes.topology() else { return false };
    let is_ready = |node: &Server| {
        let (state, view) = (node.shard.status().raft_state, &node.shard.cluster().view);
        let size = topology.shard(view.shard_id()).map(|shard| shard.members.len());
        node.shard.try_group().is_some_and(|group| group.is_voter() && !group.is_resuming())
            && node.shard.has_valid_state()
            && state.fault.is_none()
            && node.gateway.service.running_script().is_none()
            && !state.is_joint
            && size == Some(state.voters.len())
            && state.voters.len() >= 3
    };
    let ready_count = harness.nodes.members().filter(|(_, node)| is_ready(node)).count();
    ready_count == topology.nodes().len()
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

impl Fault for InterruptResume {
    fn begin(&self, harness: &mut Harness) {
        let members = replicas(harness, self.member).into_iter().map(|(index, _)| index);
        self.members.replace(members.collect());
        (0..harness.nodes.machines().len())
            .for_each(|it| harness.nodes.crash(&mut harness.sim, it));
        self.members.borrow().iter().for_each(|it| harness.nodes.restart(&mut harness.sim, *it));
    }

    fn after_step(&self, harness: &mut Harness) {
        let members = self.members.borrow().clone();
        let is_leader = |(index, role): &_| *role == Role::Leader && members.contains(index);
        let Some((leader, _)) = harness.nodes.resuming().find(is_leader) else { return };
        let replicas = replicas(harness, leader);
        if replicas.iter().all(|(_, it)| it.shard.try_group().is_some_and(|it| it.is_voter())) {
            harness.log(&format!("crashing the resuming leader node{leader}"));
            harness.nodes.crash(&mut harness.sim, leader);
            self.members.take();
        }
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
        self.has_filled.set(true);
        if let Some(node) = self.failover {
            Restart(node, Victims::Leader).begin(harness);
        }
        harness.log(&format!("filling the disks of nodes {:?}", self.nodes));
        self.nodes.iter().for_each(|node| harness.nodes.disk(*node).set_full(true));
    }

    fn end(&self, harness: &mut Harness) {
        if self.has_filled.get() {
            self.nodes.iter().for_each(|node| harness.nodes.disk(*node).set_full(false));
        }
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}

impl Fault for FailoverWithFullFollowers {
    fn begin(&self, harness: &mut Harness) {
        if !is_redundant(harness) {
            return;
        }
        let is_spared = |index| self.spares_member && index == self.member;
        let followers =
            replicas(harness, self.member).into_iter().filter(|(_, it)| !it.shard.is_leader());
        let nodes: Vec<_> =
            followers.map(|(index, _)| index).filter(|it| !is_spared(*it)).collect();
        harness.log(&format!("filling the disks of nodes {nodes:?}"));
        nodes.iter().for_each(|node| harness.nodes.disk(*node).set_full(true));
        self.full_nodes.replace(nodes);
        // On the topology leader, this command appends an entry, which the followers fail to write.
        for (node, _) in harness.nodes.members() {
            harness.send_to(node, &["CLUSTER", "HEALTH"]);
        }
    }

    fn after_step(&self, harness: &mut Harness) {
        if let Some(leader) = self.leader_to_crash(harness) {
            harness.log(&format!("crashing node {leader}"));
            harness.nodes.crash(&mut harness.sim, leader);
        }
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.restart_stopped(&mut harness.sim);
        for node in self.full_nodes.take() {
            let (machines, disk) = (harness.nodes.machines(), harness.nodes.disk(node).clone());
            let epoch = harness.nodes.topology().map(|topology| topology.epoch());
            let is_waiting = move || {
                let mut servers = machines.iter().filter_map(|machine| machine.running_server());
                machines[node].running_server().is_some_and(|follower| {
                    let cluster = follower.shard.cluster();
                    let is_current = Some(cluster.view.topology().epoch()) >= epoch;
                    let has_leader = servers.any(|it| is_leader_of(&it, &follower));
                    avoids_leadership(&follower) && !(has_leader && is_current)
                })
            };
            harness.spawn_admin_task(async move |_| {
                while is_waiting() {
                    sleep(Duration::from_millis(100)).await;
                }
                disk.set_full(false);
            });
        }
    }
}

impl FailoverWithFullFollowers {
    /// The leader, if all followers with the longest log avoid leadership.
    fn leader_to_crash(&self, harness: &Harness) -> Option<usize> {
        if self.full_nodes.borrow().is_empty() {
            return None;
        }
        let (leaders, followers): (Vec<_>, Vec<_>) =
            replicas(harness, self.member).into_iter().partition(|(_, it)| it.shard.is_leader());
        let last_index = |node: &Server| node.shard.status().last_index;
        let longest = followers.iter().map(|(_, it)| last_index(it)).max()?;
        let mut candidates = followers.iter().filter(|(_, it)| last_index(it) == longest);
        let is_due = candidates.all(|(_, it)| avoids_leadership(it)) && has_all_replicas(harness);
        leaders.first().map(|(index, _)| *index).filter(|_| is_due)
    }
}

/// The running members of the shard of the node with index `member`.
fn replicas(harness: &Harness, member: usize) -> Vec<(usize, Rc<Server>)> {
    let member = harness.nodes.members().find(|(index, _)| *index == member);
    let shard = member.map(|(_, it)| shard_of(&it));
    harness.nodes.members().filter(|(_, it)| Some(shard_of(it)) == shard).collect()
}

/// Whether the node has noticed its full disk, and still has its data.
fn avoids_leadership(node: &Server) -> bool {
    let Some(group) = node.shard.try_group() else { return false };
    group.is_disk_full() && !group.has_fault() && node.shard.has_valid_state()
}

fn is_leader_of(node: &Server, member: &Server) -> bool {
    node.shard.is_leader() && shard_of(node) == shard_of(member)
}
