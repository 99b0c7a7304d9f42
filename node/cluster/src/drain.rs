//! A node that gives up all leadership and takes none, so that its machine can be worked on.
//!
//! It is told so, and forgets it when it stops. The others hear of it with its pings, and hand nothing to
//! it. It still votes, and holds the data as ever.
//!
//! It is a wish and no rule. Where nobody else can be elected, because the others lack the newest entries,
//! a shard with the wrong leader is better than one without: so a node that is drained stands for election
//! after all when there has been no leader for a while, and gives that up as soon as somebody keeps up.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::{GroupHandle, RaftId};
use quoris_topology::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Cluster, pings};

/// Between two looks whether it leads something after all.
const LOOK: Duration = Duration::from_millis(250);

/// Who is drained.
#[derive(Debug, Default)]
pub(super) struct Drained {
    /// This node is.
    is_on: watch::Sender<bool>,
    /// Those that have said so.
    others: RefCell<BTreeSet<NodeId>>,
}

impl Cluster {
    /// Whether this node is to lead nothing.
    pub fn is_drained(&self) -> bool {
        *self.drained.is_on.borrow()
    }

    /// Has this node give up all leadership, or be like the others again.
    pub fn set_drained(self: &Rc<Self>, is_on: bool) {
        if self.drained.is_on.send_replace(is_on) == is_on {
            return;
        }
        for node in self.others() {
            self.tasks.spawn(pings::ping(Rc::clone(self), node));
        }
    }

    /// A node says whether it is drained.
    pub(super) fn hear_drained(&self, node: NodeId, is_on: bool) {
        let mut others = self.drained.others.borrow_mut();
        if is_on {
            others.insert(node);
        } else {
            others.remove(&node);
        }
    }

    /// Whether leadership may go to a node, as far as it has said.
    pub fn may_lead(&self, node: RaftId) -> bool {
        let others = self.drained.others.borrow();
        !others.iter().any(|drained| drained.raft_id() == node)
    }

    /// Gives up the leadership of both groups, if this node has it; to a node that is drained only if
    /// there is no other.
    pub async fn hand_over_all(&self) {
        for group in self.shard_group().into_iter().chain(self.topology_group()) {
            if !group.is_leader() || !group.has_other_voters() {
                continue;
            }
            let mut handed_over = group.hand_over(|node| self.may_lead(node)).await;
            if handed_over.is_err() && group.is_leader() {
                handed_over = group.hand_over(|_| true).await;
            }
            if let Err(error) = handed_over {
                tracing::warn!("hand over the leadership of group {}: {error}", group.group());
            }
        }
    }
}

/// Keeps the node out of office while it is drained, for as long as it runs.
pub(super) async fn keep_drained(cluster: Rc<Cluster>, group: GroupHandle) {
    let mut orders = cluster.drained.is_on.subscribe();
    let (mut led_at, mut is_back) = (Instant::now(), false);
    let leaderless_max = cluster.timing().leaderless_timeout();
    let mut has_reported = false;
    loop {
        let is_drained = *orders.borrow_and_update();
        // `group.leader()` is no evidence: a follower remembers a dead leader until an election.
        let evidence = if group.is_leader() { Some(Instant::now()) } else { group.heard_leader() };
        led_at = evidence.map_or(led_at, |at| at.max(led_at));
        let stands_back = is_drained && led_at.elapsed() < leaderless_max;
        if stands_back != is_back && !cluster.is_removed() {
            group.stand_back(stands_back);
            is_back = stands_back;
        }
        if !is_drained {
            // The sender is a part of the cluster.
            let _ = orders.changed().await;
            led_at = Instant::now();
            continue;
        }
        if group.is_leader()
            && group.has_other_voters()
            && let Err(error) = group.hand_over(|node| cluster.may_lead(node)).await
            && !std::mem::replace(&mut has_reported, true)
        {
            tracing::info!("drained, but leading group {}: {error}", group.group());
        }
        has_reported &= group.is_leader();
        sleep(LOOK).await;
    }
}
