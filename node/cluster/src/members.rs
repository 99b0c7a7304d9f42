//! Reconciles the Raft configuration of each group with the topology.
//!
//! The topology holds the *desired* membership. Each shard leader compares it with its group's
//! configuration, and so does the leader of the topology group, of which every node is a member.
//! The consensus layer chooses the steps that remove each difference. The topology group's leader
//! also chooses that group's voters as nodes join, leave and fail.
//!
//! A leader's topology may be stale, so it acts only while it is in contact with the topology
//! group. Re-adding a removed node would not endanger data, but would undo the operator's request.
//! A removed node may never regain contact; if it is a leader, it only hands over to another
//! member.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::{GroupHandle, RaftId, Wanted};
use quoris_topology::{Change, NodeId, revise_voters};
use tokio::time::{Instant, sleep};

use super::Cluster;

/// How often to poll for changes that trigger no notification: members that caught up or failed.
const LOOK: Duration = Duration::from_millis(250);

/// How often the topology voters are reviewed.
const ROUND: Duration = Duration::from_secs(1);

/// Background task that reconciles the shard group's membership.
pub(super) async fn keep_shard(cluster: Rc<Cluster>, group: GroupHandle) {
    keep(&cluster, &group, |cluster| {
        let topology = cluster.topology();
        let shard = topology.shard(cluster.formation().shard().id)?;
        let voters = shard.members.iter().map(NodeId::raft_id).collect();
        Some(Wanted { voters, absent: cluster.absent(), ..Wanted::default() })
    })
    .await;
}

/// Background task that reconciles the topology group's membership.
pub(super) async fn keep_topology(cluster: Rc<Cluster>) {
    let Some(group) = cluster.topology_group() else { return };
    keep(&cluster, &group, |cluster| {
        let topology = cluster.topology();
        let voters: BTreeSet<_> = topology.voters().iter().map(NodeId::raft_id).collect();
        let all = topology.nodes().map(|node| node.id.raft_id());
        let learners = all.filter(|node| !voters.contains(node)).collect();
        cluster.is_formed().then(|| Wanted { voters, learners, absent: cluster.absent() })
    })
    .await;
}

async fn keep(
    cluster: &Rc<Cluster>,
    group: &GroupHandle,
    wanted: impl Fn(&Cluster) -> Option<Wanted>,
) {
    let mut standing = group.watch();
    let mut topology = cluster.changes();
    let begun = Instant::now();
    let mut led = (0, begun);
    loop {
        topology.borrow_and_update();
        let now = standing.borrow_and_update().clone();
        if now.is_ready && led.0 != now.term {
            led = (now.term, Instant::now());
        }
        let wanted = if cluster.is_removed() {
            let silence = group.heard_leader().map_or(begun.elapsed(), |heard| heard.elapsed());
            // A removed node may be the only one with the complete log. It then leads until another
            // member has caught up.
            group.stand_back(now.is_ready || silence < cluster.timing().leaderless_timeout());
            // Nodes that were removed earlier are not valid successors either.
            let me = cluster.formation().me().raft_id();
            let topology = cluster.topology();
            Some(Wanted::without(&now, |node| node == me || topology.was_removed(node)))
        } else {
            wanted(cluster).filter(|_| cluster.is_in_touch())
        };
        let wanted = wanted.filter(|_| now.is_ready);
        let mut has_moved = false;
        if let Some(wanted) = wanted.filter(|wanted| !wanted.is_met(&now)) {
            match group.approach(&wanted, led.1).await {
                Ok(Some(step)) => {
                    tracing::info!(group = %group.group(), %step, "changed group membership");
                    has_moved = true;
                }
                Ok(None) => {}
                Err(error) => tracing::debug!(group = %group.group(), %error, "failed to change group membership"),
            }
        }
        if has_moved {
            continue;
        }
        tokio::select! {
            changed = standing.changed() => if changed.is_err() { return },
            changed = topology.changed() => if changed.is_err() { return },
            () = sleep(LOOK), if now.is_ready || cluster.is_removed() => {}
        }
    }
}

/// Background task of the topology group's leader: commits the plan of a new cluster and revises
/// the topology voters.
pub(super) async fn keep_record(cluster: Rc<Cluster>) {
    let Some(group) = cluster.topology_group() else { return };
    let mut standing = group.watch();
    let mut topology = cluster.changes();
    let mut backoff = cluster.background_backoff();
    loop {
        topology.borrow_and_update();
        let is_ready = standing.borrow_and_update().is_ready;
        let mut pause = ROUND;
        if is_ready
            && let Some(change) = cluster.amendment()
            && let Err(error) = cluster.propose(&change).await
        {
            tracing::debug!(%error, "failed to update the topology");
            pause = backoff.next_delay();
        } else {
            backoff.reset();
        }
        tokio::select! {
            changed = standing.changed() => if changed.is_err() { return },
            changed = topology.changed() => if changed.is_err() { return },
            () = sleep(pause), if is_ready => {}
        }
    }
}

impl Cluster {
    /// Returns the change that the topology group's leader should propose next, if any.
    fn amendment(&self) -> Option<Change> {
        if !self.is_formed() {
            // A node that leads before the first entry is the one that bootstrapped the group.
            return Some(Change::form(self.formation().plan()));
        }
        let (topology, now) = (self.topology(), Instant::now());
        let health = self.health.borrow();
        let is_alive =
            |node| health.silent_for(node, now) < self.timing().voter_replacement_timeout();
        // Revising the voters is expensive in a large cluster, so skip it if nothing changed.
        let is_weighed = self.weighed.get() == Some(topology.epoch());
        if is_weighed && topology.voters().iter().all(|voter| is_alive(*voter)) {
            return None;
        }
        let voters = revise_voters(topology.nodes(), topology.voters(), is_alive);
        if voters != topology.voters() {
            return Some(Change::SetVoters { voters });
        }
        self.weighed.set(Some(topology.epoch()));
        None
    }

    /// Returns the peers that this node has never seen, such as invited nodes that have not
    /// started. Replicating to them would only fail many times per second.
    fn absent(&self) -> BTreeSet<RaftId> {
        let health = self.health.borrow();
        let absent = self.others().into_iter().filter(|node| !health.was_heard(*node));
        absent.map(|node| node.raft_id()).collect()
    }

    /// Whether this node leads the topology group or has recently heard from its leader, so that
    /// the local topology is nearly current.
    fn is_in_touch(&self) -> bool {
        let Some(group) = self.topology_group() else { return false };
        let is_recent = |heard: Instant| heard.elapsed() < self.timing().leader_contact_timeout();
        group.is_leader() || group.heard_leader().is_some_and(is_recent)
    }
}
