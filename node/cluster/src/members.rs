//! The leaders of both groups see that their members are those of the record.
//!
//! The topology says who is *meant* to be a member of what. Whoever leads a shard
//! compares that with the members that its group has, and so does whoever leads
//! the topology group, of which every node is to be one; each difference is mended
//! in the steps that [`GroupHandle::approach`] chooses. The topology's leader also
//! chooses who votes there, as nodes come, go and fail.
//!
//! A leader may know an old record only. It waits until it is in touch with the
//! topology group: to bring back a node that was removed would be no harm to the
//! data, but is not what anybody asked for. A node that was removed itself may
//! never be in touch again: if it leads, all it does is to let somebody else lead.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::{GroupHandle, RaftId, Wanted};
use quoris_topology::{Change, NodeId, revise_voters};
use tokio::time::{Instant, sleep};

use super::Cluster;

/// Between two looks at what does not announce itself: who has caught up, and who is silent.
const LOOK: Duration = Duration::from_millis(250);

/// Between two looks at who votes in the topology.
const ROUND: Duration = Duration::from_secs(1);

/// Looks after the shard's members for as long as the node runs.
pub(super) async fn keep_shard(cluster: Rc<Cluster>, group: GroupHandle) {
    keep(&cluster, &group, |cluster| {
        let topology = cluster.topology();
        let shard = topology.shard(cluster.formation().shard().id)?;
        let voters = shard.members.iter().map(NodeId::raft_id).collect();
        Some(Wanted { voters, absent: cluster.absent(), ..Wanted::default() })
    })
    .await;
}

/// Looks after the topology group for as long as the node runs.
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
            // Others that were removed before are no better.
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
                    tracing::info!("members of group {}: {step}", group.group());
                    has_moved = true;
                }
                Ok(None) => {}
                Err(error) => tracing::debug!("members of group {}: {error}", group.group()),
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

/// Chooses who votes in the topology group, and records the plan of a new cluster there, whenever
/// this node leads it.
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
            tracing::debug!("record in the topology: {error}");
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
    /// What the leader of the topology group has to record of its own accord.
    fn amendment(&self) -> Option<Change> {
        if !self.is_formed() {
            // Who leads before there is a record has founded the group.
            return Some(Change::form(self.formation().plan()));
        }
        let (topology, now) = (self.topology(), Instant::now());
        let health = self.health.borrow();
        let is_alive =
            |node| health.silent_for(node, now) < self.timing().voter_replacement_timeout();
        // To weigh all nodes takes a while where there are many.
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

    /// Nodes that have never answered this one. Somebody who was invited and has not come is one of
    /// them, and would only be called in vain many times a second.
    fn absent(&self) -> BTreeSet<RaftId> {
        let health = self.health.borrow();
        let absent = self.others().into_iter().filter(|node| !health.was_heard(*node));
        absent.map(|node| node.raft_id()).collect()
    }

    /// Whether the record that this node has is the one that counts, but for a moment.
    fn is_in_touch(&self) -> bool {
        let Some(group) = self.topology_group() else { return false };
        let is_recent = |heard: Instant| heard.elapsed() < self.timing().leader_contact_timeout();
        group.is_leader() || group.heard_leader().is_some_and(is_recent)
    }
}
