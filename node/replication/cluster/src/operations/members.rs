//! Reconciles the Raft configuration of each group with the topology.
//!
//! The topology holds the *desired* membership. Each shard leader compares it with its group's
//! configuration, and so does the leader of the topology group, of which every node is a member.
//! The consensus layer chooses the steps that remove each difference. The topology group's leader
//! also chooses that group's voters as nodes join, leave and fail.
//!
//! A leader's topology may be stale, so it acts only while it is in contact with the topology
//! group. Re-adding a removed node would not endanger data, but would undo the operator's request.
//! A removed node may never regain contact; if it is a leader, it only transfers leadership to
//! another member.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::{DesiredMembership, GroupHandle};
use quoris_env::next_tick;
use quoris_topology::{Change, Epoch, NodeId, revise_voters};
use quoris_types::{RaftId, Term};
use tokio::time::Instant;

use crate::cluster::Cluster;

/// How often to poll for changes that trigger no notification: members that caught up or failed.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);

/// How often the topology voters are reviewed.
const VOTER_REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Background task that reconciles the shard group's membership.
pub(crate) async fn reconcile_shard_members(cluster: Rc<Cluster>, group: GroupHandle) {
    reconcile(&cluster, &group, |cluster| {
        let topology = cluster.view.topology();
        let shard = topology.shard(cluster.view.shard_id())?;
        Some(DesiredMembership {
            voters: cluster.without_lost(&shard.members),
            learners: cluster.without_lost(&shard.standbys),
            never_seen: cluster.monitor.never_seen_peers(),
        })
    })
    .await;
}

/// Background task that reconciles the topology group's membership.
pub(crate) async fn reconcile_topology_members(cluster: Rc<Cluster>) {
    let Some(group) = cluster.groups.topology_group() else { return };
    reconcile(&cluster, &group, |cluster| {
        let topology = cluster.view.topology();
        let voters = cluster.without_lost(topology.voters());
        let learners = &cluster.without_lost(topology.nodes().map(|node| &node.id)) - &voters;
        // The removal of a voter leaves an even number until its successor has been chosen.
        // Demoting it before then would lower the fault tolerance, to none in a group of three.
        let is_revised = topology.voters().len() % 2 == 1;
        (cluster.view.is_formed() && is_revised).then(|| DesiredMembership {
            voters,
            learners,
            never_seen: cluster.monitor.never_seen_peers(),
        })
    })
    .await;
}

/// While this node leads `group`, changes its configuration step by step until it matches
/// `desired`.
async fn reconcile(
    cluster: &Rc<Cluster>,
    group: &GroupHandle,
    desired: impl Fn(&Cluster) -> Option<DesiredMembership>,
) {
    let mut raft_state = group.watch();
    let mut topology_changes = cluster.view.changes();
    // The term in which this node last became leader, and when.
    let (mut leader_term, mut leader_since) = (Term(0), Instant::now());
    loop {
        topology_changes.borrow_and_update();
        let state = raft_state.borrow_and_update().clone();
        if state.is_ready_leader && leader_term != state.term {
            (leader_term, leader_since) = (state.term, Instant::now());
        }
        let desired = if cluster.membership.is_removed() {
            // Nodes that were removed earlier are not valid successors either.
            let me = cluster.view.local_id().raft_id();
            let topology = cluster.view.topology();
            Some(DesiredMembership::current_without(&state, |node| {
                node == me || topology.was_removed(node)
            }))
        } else {
            desired(cluster).filter(|_| cluster.has_topology_contact())
        };
        let desired = desired.filter(|_| state.is_ready_leader);
        let mut made_progress = false;
        if let Some(desired) = desired.filter(|desired| !desired.is_satisfied_by(&state)) {
            match group.reconcile_membership(&desired, leader_since).await {
                Ok(Some(step)) => {
                    tracing::info!(group = %group.group(), %step, "changed group membership");
                    made_progress = true;
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(group = %group.group(), %error, "failed to change group membership")
                }
            }
        }
        if made_progress {
            continue;
        }
        tokio::select! {
            changed = raft_state.changed() => if changed.is_err() { return },
            changed = topology_changes.changed() => if changed.is_err() { return },
            () = next_tick(RECONCILE_INTERVAL), if state.is_ready_leader => {}
        }
    }
}

/// Background task of the topology group's leader: *forms* a new cluster by committing its
/// bootstrap plan, and revises the topology voters.
pub(crate) async fn maintain_topology(cluster: Rc<Cluster>) {
    let Some(group) = cluster.groups.topology_group() else { return };
    let mut raft_state = group.watch();
    let mut topology_changes = cluster.view.changes();
    let mut backoff = cluster.peers.background_backoff();
    let mut checked_epoch = None;
    loop {
        topology_changes.borrow_and_update();
        let is_ready_leader = raft_state.borrow_and_update().is_ready_leader;
        let mut delay = VOTER_REVIEW_INTERVAL;
        if is_ready_leader
            && let Some(change) = cluster.next_maintenance_change(&mut checked_epoch)
            && let Err(error) = cluster.proposer.propose(&change).await
        {
            tracing::debug!(%error, "failed to update the topology");
            delay = backoff.next_delay();
        } else {
            backoff.reset();
        }
        tokio::select! {
            changed = raft_state.changed() => if changed.is_err() { return },
            changed = topology_changes.changed() => if changed.is_err() { return },
            () = next_tick(delay), if is_ready_leader => {}
        }
    }
}

impl Cluster {
    /// Returns the change that the topology group's leader should propose next, if any.
    /// `checked_epoch` is the epoch at which the voters were last found to be optimal.
    fn next_maintenance_change(&self, checked_epoch: &mut Option<Epoch>) -> Option<Change> {
        if !self.view.is_formed() {
            // A node that leads before the first entry is the one that bootstrapped the group.
            return Some(Change::form(self.view.bootstrap_config().plan()));
        }
        let (topology, now) = (self.view.topology(), Instant::now());
        let health = self.monitor.detector();
        let is_alive = |node| {
            health.unresponsive_for(node, now) < self.peers.timing().voter_replacement_timeout()
        };
        // Revising the voters is expensive in a large cluster, so skip it if nothing changed.
        let is_checked = *checked_epoch == Some(topology.epoch());
        if is_checked && topology.voters().iter().all(|voter| is_alive(*voter)) {
            return None;
        }
        let voters = revise_voters(topology.primary_nodes(), topology.voters(), is_alive);
        if voters != topology.voters() {
            return Some(Change::SetVoters { voters });
        }
        *checked_epoch = Some(topology.epoch());
        None
    }

    /// Returns the Raft IDs of those `nodes` that no recovery has declared lost. The topology lists
    /// lost nodes until the recovery is complete.
    fn without_lost<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> BTreeSet<RaftId> {
        nodes
            .into_iter()
            .map(NodeId::raft_id)
            .filter(|node| !self.membership.is_lost(*node))
            .collect()
    }

    /// Whether this node leads the topology group or has recently heard from its leader, so that
    /// the local topology is nearly current.
    fn has_topology_contact(&self) -> bool {
        let Some(group) = self.groups.topology_group() else { return false };
        group.is_leader() || group.has_leader_contact()
    }
}
