//! Tracks which peers respond, and logs when a peer or a quorum is lost or returns.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use quoris_bus::Timing;
use quoris_env::Clock;
use quoris_env::event_log::{Event, EventLog};
use quoris_topology::NodeId;
use quoris_topology::format::{Link, Liveness, MessageCount, PeerHealth};
use quoris_types::RaftId;
use tokio::time::Instant;

use crate::peers::addresses::event_node;
use crate::peers::health::{FailureDetector, Timestamp};
use crate::topology::groups::Groups;
use crate::topology::view::ClusterView;

/// The number of consecutive ping rounds in which a peer must be failed before that is logged. A
/// single ping can fail because this node was busy.
const FAILED_ROUNDS_MIN: u32 = 2;

#[derive(Clone, Copy, Debug)]
struct FailedPeer {
    /// The number of ping rounds in which the peer was found to have failed.
    rounds: u32,
    /// When the peer last responded, in Unix milliseconds; `None` if it has not since this node
    /// started.
    last_seen_ms: Option<u64>,
}

/// The liveness of the peers, as observed through pings.
pub struct PeerMonitor {
    view: Rc<ClusterView>,
    groups: Rc<Groups>,
    clock: Rc<dyn Clock>,
    event_log: Rc<dyn EventLog>,
    timing: Timing,
    health: RefCell<FailureDetector>,
    /// Failed peers, tracked for the event log.
    failed_peers: RefCell<BTreeMap<NodeId, FailedPeer>>,
    /// Whether the last ping round found this node leading its shard, and the topology group,
    /// without a quorum.
    was_quorum_lost: [Cell<bool>; 2],
}

impl PeerMonitor {
    pub(crate) fn new(
        view: Rc<ClusterView>,
        groups: Rc<Groups>,
        clock: Rc<dyn Clock>,
        event_log: Rc<dyn EventLog>,
        timing: Timing,
    ) -> Self {
        Self {
            view,
            groups,
            clock,
            event_log,
            timing,
            health: RefCell::default(),
            failed_peers: RefCell::default(),
            was_quorum_lost: Default::default(),
        }
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp { at: Instant::now(), unix_ms: self.clock.unix_ms() }
    }

    /// Returns the local failure detector's view of a node.
    pub fn health_of(&self, node: NodeId) -> PeerHealth {
        let now = self.now();
        if node == self.view.local_id() {
            return PeerHealth {
                is_connected: true,
                offset: self.groups.advertised_offset(),
                ..PeerHealth::default()
            };
        }
        self.health.borrow().health(node, now.at, self.timing.failure_timeout())
    }

    /// Returns the bus connections that carry pings, for `CLUSTER LINKS`.
    pub fn links(&self) -> Vec<Link> {
        self.health.borrow().links()
    }

    /// Returns the ping and pong counters, for `CLUSTER INFO`.
    pub fn message_counts(&self) -> [MessageCount; 2] {
        self.health.borrow().message_counts()
    }

    /// Whether `node` has answered on the bus since this node started.
    pub(crate) fn has_seen_peer(&self, node: NodeId) -> bool {
        self.health.borrow().was_ever_seen(node)
    }

    /// Returns the peers that are probably alive, but do not answer pings or lack a stream to this
    /// node. A silent peer counts as alive if another node reaches it, or if at least half of all
    /// nodes are silent.
    pub fn cut_off_from(&self, has_stream: impl Fn(RaftId) -> bool) -> Vec<RaftId> {
        let (peers, detector) = (self.view.awaited_peers(), self.detector());
        let silent_count = peers.iter().filter(|it| detector.is_unresponsive(**it)).count();
        let lacks_majority = 2 * silent_count > peers.len();
        let is_recent = |at: Instant| at.elapsed() < self.timing.ping_interval() * 2;
        let is_cut_off = |node: &&NodeId| {
            if detector.is_unresponsive(**node) {
                lacks_majority || detector.reached_indirectly_at(**node).is_some_and(is_recent)
            } else {
                detector.was_ever_seen(**node) && !has_stream(node.raft_id())
            }
        };
        peers.iter().filter(is_cut_off).map(NodeId::raft_id).collect()
    }

    /// Whether this node and the peers that answered its last ping are a quorum of its shard.
    pub fn reaches_shard_quorum(&self) -> bool {
        let Some(group) = self.groups.shard_group() else { return false };
        let (voters, detector) = (group.watch().borrow().voters.clone(), self.detector());
        let nodes = voters.iter().filter_map(|voter| self.view.node_id(*voter));
        let reached = nodes.filter(|it| *it == self.view.local_id() || detector.is_reachable(*it));
        reached.count() > voters.len() / 2
    }

    /// Returns the peers that this node has never seen, such as nodes that were added to the
    /// topology but have not started. Replicating to them would only fail many times per second.
    pub(crate) fn never_seen_peers(&self) -> BTreeSet<RaftId> {
        let health = self.health.borrow();
        let never_seen =
            self.view.peer_ids().into_iter().filter(|node| !health.was_ever_seen(*node));
        never_seen.map(|node| node.raft_id()).collect()
    }

    /// Logs when this node loses or regains the quorum of a group that it leads. Called once per
    /// ping round.
    pub(crate) fn log_quorum_changes(&self) {
        let groups = [self.groups.shard_group(), self.groups.topology_group()];
        for (group, was_lost) in groups.iter().flatten().zip(&self.was_quorum_lost) {
            let is_lost = group.is_leader() && !group.has_quorum();
            match (was_lost.replace(is_lost), is_lost) {
                (false, true) => {
                    tracing::warn!(group = %group.group(), "quorum lost: too few voters respond to this leader")
                }
                (true, false) if group.is_leader() => {
                    tracing::info!(group = %group.group(), "quorum restored")
                }
                _ => {}
            }
        }
    }

    /// Logs the peers that have failed or recovered. Called once per ping round.
    pub(crate) fn record_liveness_changes(&self) {
        let topology = self.view.topology();
        let now_ms = self.clock.unix_ms();
        let mut failed_peers = self.failed_peers.borrow_mut();
        failed_peers.retain(|node, _| topology.node(*node).is_some());
        for node in topology.nodes().filter(|node| node.id != self.view.local_id()) {
            let health = self.health_of(node.id);
            if health.liveness == Liveness::Failed {
                let silence = self.detector().unresponsive_for(node.id, Instant::now());
                let last_seen_ms = (health.pong_received_ms > 0)
                    .then(|| now_ms.saturating_sub(silence.as_millis() as u64));
                let failure =
                    failed_peers.entry(node.id).or_insert(FailedPeer { rounds: 0, last_seen_ms });
                failure.rounds += 1;
                if failure.rounds == FAILED_ROUNDS_MIN {
                    self.event_log.record(Event::NodeLost { node: event_node(node) });
                }
            } else if health.liveness == Liveness::Alive
                && let Some(failure) = failed_peers.remove(&node.id)
                && failure.rounds >= FAILED_ROUNDS_MIN
            {
                let silent_ms = failure.last_seen_ms.map(|seen_ms| now_ms.saturating_sub(seen_ms));
                self.event_log.record(Event::NodeFound { node: event_node(node), silent_ms });
            }
        }
    }

    pub(crate) fn detector(&self) -> Ref<'_, FailureDetector> {
        self.health.borrow()
    }

    pub(crate) fn detector_mut(&self) -> RefMut<'_, FailureDetector> {
        self.health.borrow_mut()
    }
}
