//! Detects nodes that run on a copy of a data directory.
//!
//! - A *clone* runs at the same time as the original. Before a node opens its bus, it pings its own
//!   recorded address and refuses to start if it answers. If both run nevertheless, their peers see
//!   pings with alternating *instance IDs*, which are drawn at every start, and report that.
//! - A directory that was *rolled back* lacks entries that the node had. Peers remember the last
//!   synced position that each node has reported, and send it back in their pings.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quoris_env::event_log::{Event, EventLog};
use quoris_types::{LogIndex, LogPosition, RaftId, Term};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::peers::addresses::event_node;
use crate::tasks::Tasks;
use crate::topology::groups::Groups;
use crate::topology::view::ClusterView;

/// A restart changes the instance once, and a delayed ping of the old process twice more.
const RETURNS_MIN: u32 = 4;

/// A clone is reported until its instances have not alternated for this long.
const REPORT_DURATION: Duration = Duration::from_secs(5);

/// The part of a ping or its reply that reveals copies. Positions are pairs of term and index.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyCheck {
    /// The sender's instance ID.
    instance: u64,
    /// A committed position that the sender has synced to its shard's log.
    synced: Option<(Term, LogIndex)>,
    /// The highest `synced` that the sender has received from the recipient.
    recipient_synced: Option<(Term, LogIndex)>,
}

#[derive(Default)]
struct PeerRecord {
    /// The latest instance ID, and the one before it.
    instances: [u64; 2],
    /// How often the previous instance has returned, and when it last did.
    returns: Option<(u32, Instant)>,
    synced: Option<(Term, LogIndex)>,
}

impl PeerRecord {
    /// Returns whether this message is the one that proves a clone.
    fn observe(&mut self, instance: u64, now: Instant) -> bool {
        let [latest, previous] = self.instances;
        if instance == latest {
            return false;
        }
        self.instances = [instance, latest];
        let count = self.returns.filter(|(_, at)| now - *at < REPORT_DURATION);
        let count = count.map_or(0, |(count, _)| count) + 1;
        self.returns = (instance == previous).then_some((count, now));
        instance == previous && count == RETURNS_MIN
    }

    fn is_cloned(&self, now: Instant) -> bool {
        self.returns.is_some_and(|(count, at)| count >= RETURNS_MIN && now - at < REPORT_DURATION)
    }
}

/// Detects clones and rollbacks from the [`CopyCheck`] of each ping.
pub(crate) struct CopyDetector {
    view: Rc<ClusterView>,
    groups: Rc<Groups>,
    event_log: Rc<dyn EventLog>,
    tasks: Rc<Tasks>,
    instance: u64,
    records: RefCell<BTreeMap<RaftId, PeerRecord>>,
}

impl CopyDetector {
    pub(crate) fn new(
        view: Rc<ClusterView>,
        groups: Rc<Groups>,
        event_log: Rc<dyn EventLog>,
        tasks: Rc<Tasks>,
        instance: u64,
    ) -> Self {
        Self { view, groups, event_log, tasks, instance, records: RefCell::default() }
    }

    /// The [`CopyCheck`] for a message to `node`.
    pub(crate) fn copy_check_for(&self, node: RaftId) -> CopyCheck {
        let synced = self.groups.shard_group().and_then(|group| group.durable_commit());
        CopyCheck {
            instance: self.instance,
            synced: synced.map(|position| (position.term, position.index)),
            recipient_synced: self.records.borrow().get(&node).and_then(|peer| peer.synced),
        }
    }

    /// Whether `check` comes from another process than the previous message of `node`.
    pub(crate) fn has_restarted(&self, node: RaftId, check: &CopyCheck) -> bool {
        self.records.borrow().get(&node).is_some_and(|peer| peer.instances[0] != check.instance)
    }

    /// Handles the [`CopyCheck`] from `node`, which may be another process with this node's ID.
    /// `is_for_me` is false if the sender expected a different node at this address.
    pub(crate) fn on_copy_check(&self, node: RaftId, check: &CopyCheck, is_for_me: bool) {
        if node == self.view.raft_id() {
            if check.instance != self.instance {
                self.report_clone(node);
            }
            return;
        }
        if self.view.node_id(node).is_none() {
            return;
        }
        let mut peers = self.records.borrow_mut();
        let peer = peers.entry(node).or_default();
        peer.synced = peer.synced.max(check.synced);
        if peer.observe(check.instance, Instant::now()) {
            self.report_clone(node);
        }
        let had = check.recipient_synced.map(|(term, index)| LogPosition { term, index });
        if let Some((had, group)) = had.filter(|_| is_for_me).zip(self.groups.shard_group())
            && group.durable_commit() < Some(had)
        {
            self.tasks.spawn(async move { group.check_for_rollback(had).await });
        }
    }

    /// The IDs of the peers that two processes are using.
    pub(crate) fn cloned_peers(&self) -> Vec<String> {
        let (peers, now) = (self.records.borrow(), Instant::now());
        let cloned = peers.iter().filter(|(_, peer)| peer.is_cloned(now));
        cloned.filter_map(|(node, _)| Some(self.view.node_id(*node)?.to_string())).collect()
    }

    fn report_clone(&self, node: RaftId) {
        if let Some(node) = self.view.topology().node_by_raft_id(node).map(event_node) {
            tracing::error!(node = node.id, "two processes run with the same node ID");
            self.event_log.record(Event::DuplicateNode { node });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_cloned_after(instances: &[u64]) -> bool {
        let (mut peer, now) = (PeerRecord::default(), Instant::now());
        instances.iter().for_each(|instance| _ = peer.observe(*instance, now));
        peer.is_cloned(now)
    }

    #[test]
    fn only_alternating_instances_are_a_clone() {
        assert!(!is_cloned_after(&[1, 1, 2, 2, 3, 4, 5, 6]), "restarts");
        assert!(!is_cloned_after(&[1, 2, 1, 2, 2, 2]), "a delayed ping");
        assert!(is_cloned_after(&[1, 2, 1, 2, 1, 2]));
    }
}
