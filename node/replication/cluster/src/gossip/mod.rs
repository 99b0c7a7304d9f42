//! Periodic pings, and the gossip that they carry.
//!
//! Both the ping and its reply carry the sender's address, replication offset and, for a leader,
//! its term. A node pings only a few peers per round ([`schedule`]), but all of them when its
//! status changes or when it is the first to notice a failure. A node that has moved or was
//! suspended is therefore up to date within one ping interval (a second). A stable cluster does not
//! depend on any of this.

mod discovery;
mod schedule;
mod settings;
mod users;
mod version;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_bus::Peers;
use quoris_consensus::GroupHandle;
use quoris_env::next_tick;
use quoris_topology::recovery::Fence;
use quoris_topology::{Address, JobId, NodeId, ShardId, Term, Topology};
use quoris_types::{LogIndex, RaftId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::discovery::Discovery;
pub(crate) use self::discovery::contact_seeds;
use self::schedule::{Peer, PingLimits, PingSchedule, SMALL_CLUSTER_NODES};
pub use self::settings::SettingsStatus;
pub(crate) use self::version::VersionReport;
use crate::fitness::drain::Drain;
use crate::fitness::placement::{Placement, PlacementStatus};
use crate::local::versions::Versions;
use crate::membership::{Membership, RemovalNotice};
use crate::peers::addresses::Addresses;
use crate::peers::copies::{CopyCheck, CopyDetector};
use crate::peers::gateways::{GatewayStatus, Gateways};
use crate::peers::health::Timestamp;
use crate::peers::leaders::Leaders;
use crate::peers::monitor::PeerMonitor;
use crate::peers::own_address::OwnAddress;
use crate::replicas::digests::{DigestReport, Digests};
use crate::replicas::memory::{MemoryReport, MemoryReports};
use crate::replicas::migrations::{MigrationProgress, Migrations};
use crate::replicas::redis_replicas::RedisReplicas;
use crate::replicas::sync_pacing::{SyncPacing, SyncReport};
use crate::tasks::Tasks;
use crate::topology::groups::{Groups, QuorumLoss};
use crate::topology::view::ClusterView;

/// Free memory above this does not limit any change of the topology.
const AMPLE_MEMORY_BYTES: u64 = 256 << 20;

/// The sender's status, in a ping or its reply. Fields may be added; older releases ignore unknown
/// ones.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PingPayload {
    address: Address,
    discovery: Discovery,
    /// The sender's shard, or its former shard if it was removed.
    shard: Option<ShardId>,
    /// The sender's replication offset (its applied log index plus one); 0 if it has no data.
    applied: u64,
    /// The sender's term, if it is its shard's leader.
    leader_term: Option<Term>,
    /// The shard's voters, if the sender is its leader.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    voters: BTreeSet<RaftId>,
    /// The newest cluster version that the sender supports. Only informational.
    engine_version: u32,
    /// In a ping: the recipient must raise its data directory to this version, and report `versions`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    prepare_version: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    versions: Option<VersionReport>,
    /// The sender's ACL version.
    users: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    settings: Option<SettingsStatus>,
    /// The sender's latest state digest.
    verified: Option<DigestReport>,
    /// In a reply: the recipient was removed from the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    removed: Option<RemovalNotice>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_drained: bool,
    #[serde(default, skip_serializing_if = "PlacementStatus::is_default")]
    placement: PlacementStatus,
    /// The sender has Redis replicas (PSYNC).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_redis_replicas: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sync: Option<SyncReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    gateway: Option<GatewayStatus>,
    /// The progress of the migrations that the sender runs as source leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    migrations: Vec<(JobId, MigrationProgress)>,
    quorum_loss: QuorumLoss,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memory: Option<MemoryReport>,
    /// The sender's fence, if the recipient was declared lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fence: Option<Fence>,
    /// The recoveries in the sender's topology, unless the sender is fenced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recoveries: Option<Vec<(u64, u64)>>,
    copy_check: CopyCheck,
}

impl PingPayload {
    fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("all map keys are strings").into()
    }
}

/// The part of a [`PingPayload`] whose changes all peers must learn promptly.
#[derive(Debug, PartialEq, Eq)]
struct BroadcastStatus {
    address: Address,
    has_data: bool,
    leader_term: Option<Term>,
    voters: BTreeSet<RaftId>,
    quorum_loss: QuorumLoss,
    migrations: Vec<(JobId, MigrationProgress)>,
    /// The number of significant bits, so that only large changes count.
    free_memory_bits: Option<u32>,
}

impl From<PingPayload> for BroadcastStatus {
    fn from(payload: PingPayload) -> Self {
        let free_memory_bits = payload
            .memory
            .and_then(|memory| memory.process.free_bytes().min(AMPLE_MEMORY_BYTES).checked_ilog2());
        Self {
            address: payload.address,
            has_data: payload.applied > 0,
            leader_term: payload.leader_term,
            voters: payload.voters,
            quorum_loss: payload.quorum_loss,
            migrations: payload.migrations,
            free_memory_bits,
        }
    }
}

/// Background task that sends one round of pings per ping interval.
pub(crate) async fn ping_loop(gossip: Rc<Gossip>) {
    let (timing, mut previous_status) = (gossip.peers.timing(), None);
    loop {
        gossip.monitor.record_liveness_changes();
        gossip.monitor.log_quorum_changes();
        gossip.state.unreachable.replace(gossip.unreachable_peers());
        for node in gossip.unlisted_members() {
            gossip.tasks.spawn(ping_unlisted(Rc::clone(&gossip), node));
        }
        let status = gossip.ping_payload(gossip.view.raft_id(), None, Discovery::default());
        let status = Some(BroadcastStatus::from(status));
        // A removed node needs the current removal notice of every peer.
        if status != previous_status || gossip.membership.is_removed() {
            gossip.state.schedule.borrow_mut().set_all_due();
            previous_status = status;
        }
        for node in gossip.rotated(gossip.scheduled_peers(1)) {
            let silence = gossip.monitor.detector().unresponsive_for(node, Instant::now());
            if silence >= timing.disconnect_timeout() {
                gossip.peers.close_inbound(node.raft_id(), timing.disconnect_timeout());
            }
            gossip.spawn_ping(node);
        }
        next_tick(timing.ping_interval()).await;
    }
}

/// Pings a peer, waits for the reply and updates the failure detector.
pub(crate) async fn ping(gossip: Rc<Gossip>, node: NodeId) {
    let exchange = async {
        gossip.state.schedule.borrow_mut().record_ping(node);
        (Instant::now(), gossip.exchange_ping(node.raft_id(), None).await)
    };
    let (started_at, result) = if gossip.is_rate_limited(node) {
        let is_reachable = gossip.monitor.detector().is_reachable(node);
        gossip.state.limits.run(is_reachable, exchange).await
    } else {
        exchange.await
    };
    let now = gossip.monitor.now();
    gossip.on_ping_outcome(node.raft_id(), result.is_ok());
    gossip.peers.probe_pubsub(node.raft_id(), result.is_err());
    let is_reported = gossip.state.reported_unreachable.borrow_mut().remove(&node);
    match result {
        Ok(payload) => {
            if !gossip.peers.liveness().has_paused_since(started_at, |it| it == node.raft_id()) {
                gossip.state.limits.record_round_trip(started_at.elapsed());
            }
            let offset = gossip.apply_gossip(node, payload, true);
            gossip.monitor.detector_mut().on_pong(node, offset, now);
        }
        Err(error) => {
            tracing::debug!(%node, %error, "ping failed");
            let is_news = gossip.monitor.detector().is_reachable(node) && !is_reported;
            gossip.on_ping_failed(node, started_at, now);
            if is_news {
                gossip.state.unreachable.replace(gossip.unreachable_peers());
                gossip.ping_all();
            }
        }
    }
}

/// Pings a group member that is not in the topology, only to keep track of its address.
async fn ping_unlisted(gossip: Rc<Gossip>, node: RaftId) {
    let is_answered = gossip.exchange_ping(node, None).await.is_ok();
    gossip.on_ping_outcome(node, is_answered);
}

/// Sends and answers pings. It collects their contents from the other components, and passes what a
/// peer reports on to them.
pub struct Gossip {
    pub(crate) view: Rc<ClusterView>,
    pub(crate) groups: Rc<Groups>,
    pub(crate) membership: Rc<Membership>,
    pub(crate) monitor: Rc<PeerMonitor>,
    pub(crate) leaders: Rc<Leaders>,
    pub(crate) own_address: Rc<OwnAddress>,
    pub(crate) copies: Rc<CopyDetector>,
    pub(crate) digests: Rc<Digests>,
    pub(crate) drain: Rc<Drain>,
    pub(crate) placement: Rc<Placement>,
    pub(crate) memory: Rc<MemoryReports>,
    pub(crate) migrations: Rc<Migrations>,
    pub(crate) gateways: Rc<Gateways>,
    pub(crate) redis_replicas: Rc<RedisReplicas>,
    pub sync_pacing: Rc<SyncPacing>,
    pub(crate) versions: Rc<Versions>,
    pub(crate) tasks: Rc<Tasks>,
    pub(crate) peers: Peers,
    pub(crate) addresses: Addresses,
    pub(crate) state: GossipState,
}

/// The state that [`Gossip`] owns.
#[derive(Default)]
pub(crate) struct GossipState {
    /// The peers that were unreachable when the current round of pings began.
    unreachable: RefCell<Vec<RaftId>>,
    /// The peers that another node has reported as unreachable since their last ping.
    reported_unreachable: RefCell<BTreeSet<NodeId>>,
    schedule: RefCell<PingSchedule>,
    limits: PingLimits,
    address_searches: RefCell<discovery::AddressSearches>,
    /// The ACL version that each peer last reported.
    peer_user_versions: RefCell<BTreeMap<NodeId, u64>>,
    /// The last report of each node, including this one.
    settings: RefCell<BTreeMap<NodeId, SettingsStatus>>,
}

impl Gossip {
    /// Sets or clears the drain flag, and notifies all peers if it changed.
    pub fn set_drained(self: &Rc<Self>, is_drained: bool) {
        if self.drain.set_local(is_drained) {
            self.ping_all();
        }
    }

    /// Records whether this node has Redis replicas, and notifies all peers of its first one.
    pub fn set_has_redis_replicas(self: &Rc<Self>, has_replicas: bool) {
        if self.redis_replicas.set_has_local(has_replicas) {
            self.ping_all();
        }
    }

    /// Records the status of this node's standalone port, and notifies all peers if it changed.
    pub fn set_gateway_status(self: &Rc<Self>, status: GatewayStatus) {
        if self.gateways.set_local(status) && self.groups.shard_group().is_some() {
            self.ping_all();
        }
    }

    /// Records the digest of this node's state at `index`, and sends it to the members of its shard.
    pub fn report_digest(self: &Rc<Self>, index: LogIndex, digest: u128) {
        self.digests.on_own_digest(index, digest);
        self.ping_shard();
    }

    /// Records that a full sync has advanced by `bytes`, and that `room_bytes` of further writes fit
    /// into this node's memory until it ends.
    pub fn report_sync_progress(self: &Rc<Self>, bytes: usize, room_bytes: u64) {
        if self.sync_pacing.on_progress(bytes, room_bytes, Instant::now()) {
            self.ping_shard();
        }
    }

    fn ping_shard(self: &Rc<Self>) {
        let (topology, shard) = (self.view.topology(), self.view.shard_id());
        let members = topology.nodes().filter(|node| node.shard == shard).map(|node| node.id);
        for node in members.filter(|node| *node != self.view.local_id()) {
            self.spawn_ping(node);
        }
    }

    fn ping_all(self: &Rc<Self>) {
        self.state.schedule.borrow_mut().set_all_due();
        for node in self.rotated(self.view.peer_ids()) {
            self.spawn_ping(node);
        }
    }

    /// Orders `nodes` by ID, starting after this node, so that not all nodes ping the same one first.
    fn rotated(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
        let (me, mut nodes) = (self.view.local_id(), Vec::from_iter(nodes));
        nodes.sort_unstable_by_key(|node| (*node < me, *node));
        nodes
    }

    /// Pings `node`, unless a ping to it is outstanding.
    fn spawn_ping(self: &Rc<Self>, node: NodeId) {
        if self.monitor.detector_mut().begin_ping(node, self.monitor.now()) {
            self.tasks.spawn(ping(Rc::clone(self), node));
        }
    }

    /// Whether pings to `node` are subject to [`PingLimits`].
    fn is_rate_limited(&self, node: NodeId) -> bool {
        let topology = self.view.topology();
        topology.nodes().nth(SMALL_CLUSTER_NODES).is_some()
            && topology.node(node).is_some_and(|node| node.shard != self.view.shard_id())
    }

    /// The peers of one round of pings, including the `extra` least recently pinged ones.
    pub(crate) fn scheduled_peers(&self, extra: usize) -> BTreeSet<NodeId> {
        let (topology, detector) = (self.view.topology(), self.monitor.detector());
        let (me, shard) = (self.view.local_id(), self.view.shard_id());
        let peers = topology.nodes().filter(|node| node.id != me).map(|node| Peer {
            id: node.id,
            is_in_shard: node.shard == shard,
            is_reachable: detector.is_reachable(node.id),
        });
        self.state.schedule.borrow().select(me, &peers.collect::<Vec<_>>(), extra)
    }

    /// Verifies another node's report that it cannot reach `nodes`.
    fn on_reported_unreachable(self: &Rc<Self>, nodes: &[RaftId]) {
        for node in nodes.iter().filter_map(|node| self.view.node_id(*node)) {
            if self.monitor.detector().is_reachable(node) {
                self.state.reported_unreachable.borrow_mut().insert(node);
                self.state.schedule.borrow_mut().set_due(node);
                self.spawn_ping(node);
            }
        }
    }

    /// Forgets the nodes that are not in `topology`.
    pub(crate) fn retain_peers(&self, topology: &Topology) {
        for node in self.view.peer_ids().into_iter().filter(|node| topology.node(*node).is_none()) {
            if self.addresses.is_reachable(node.raft_id()) == Some(false) {
                self.peers.close_inbound(node.raft_id(), Duration::ZERO);
            }
        }
        self.state.peer_user_versions.borrow_mut().retain(|node, _| topology.node(*node).is_some());
        self.state.settings.borrow_mut().retain(|node, _| topology.node(*node).is_some());
        self.gateways.retain_peers(|node| topology.node(node).is_some());
    }

    /// Sends a ping. The reply is `None` if this release cannot parse it.
    async fn exchange_ping(
        self: &Rc<Self>,
        node: RaftId,
        prepare_version: Option<u32>,
    ) -> io::Result<Option<PingPayload>> {
        let status = self.ping_payload(node, None, self.discovery_for(node));
        let payload = PingPayload { prepare_version, ..status }.encode();
        let cluster_id = self.view.cluster_id();
        let reply = self.peers.exchange_status(self.view.raft_id(), node, &cluster_id, payload);
        let reply =
            self.peers.deadline(self.peers.timing().rpc_timeout(), [node]).run(reply).await??;
        let payload: Option<PingPayload> = serde_json::from_slice(&reply).ok();
        if let Some(payload) = &payload {
            self.on_reply_addresses(node, &payload.address, &payload.discovery);
            self.copies.on_copy_check(node, &payload.copy_check, true);
        }
        Ok(payload)
    }

    /// Handles an incoming ping and returns the encoded reply.
    pub(crate) fn on_ping(self: &Rc<Self>, from: RaftId, source: IpAddr, payload: &[u8]) -> Bytes {
        let payload: Option<PingPayload> = serde_json::from_slice(payload).ok();
        if let Some(payload) = &payload {
            if let Some(node) = self.view.node_id(from)
                && self.copies.has_restarted(from, &payload.copy_check)
            {
                // The ping replaces the connections to the previous process.
                self.state.schedule.borrow_mut().set_due(node);
            }
            self.copies.on_copy_check(
                from,
                &payload.copy_check,
                payload.discovery.is_for(self.view.raft_id()),
            );
        }
        // This node may be one of its own seeds, or have a clone.
        if from == self.view.raft_id() {
            return Bytes::new();
        }
        if let Some(payload) = &payload {
            self.on_recoveries(from, payload);
            self.on_reported_unreachable(&payload.discovery.unreachable);
        }
        let discovery = payload.as_ref().map_or_else(Discovery::default, |payload| {
            self.on_ping_addresses(from, source, &payload.address, &payload.discovery)
        });
        let shard = payload.as_ref().and_then(|payload| payload.shard);
        let versions = payload
            .as_ref()
            .and_then(|payload| payload.prepare_version)
            .map(|version| self.on_prepare_version(version));
        if let Some(node) = self.view.node_id(from) {
            let offset = self.apply_gossip(node, payload, false);
            self.monitor.detector_mut().on_ping_received(node, offset, self.monitor.now());
        }
        let notice = self
            .view
            .topology()
            .was_removed(from)
            .then(|| self.membership.removal_notice_for(from, shard))
            .flatten();
        PingPayload { versions, ..self.ping_payload(from, notice, discovery) }.encode()
    }

    /// Handles the encoded reply of a node that was declared lost.
    pub(crate) fn on_lost_node_reply(&self, from: RaftId, reply: &[u8]) {
        if let Ok(payload) = serde_json::from_slice(reply) {
            self.on_recoveries(from, &payload);
        }
    }

    /// Records a split, or else accepts a fence against this node. Unlike other gossip, it is
    /// accepted from unknown nodes, which may have joined after the recovery.
    fn on_recoveries(&self, from: RaftId, payload: &PingPayload) {
        let Some(recoveries) = payload.recoveries.as_ref().filter(|_| !self.membership.is_fenced())
        else {
            return;
        };
        let fence = payload.fence.as_ref().filter(|fence| fence.excludes(self.view.raft_id()));
        let has_diverged = self
            .view
            .topology()
            .recoveries()
            .iter()
            .zip(recoveries)
            .any(|(own, other)| own != other);
        match (self.membership.is_lost(from), fence) {
            (true, Some(_)) => self.membership.record_split(&payload.address),
            (true, None) | (false, Some(_)) if has_diverged => {
                self.membership.record_split(&payload.address)
            }
            (false, Some(fence)) => self.membership.learn_fence(fence),
            (_, None) => {}
        }
    }

    fn on_ping_failed(&self, node: NodeId, started_at: Instant, now: Timestamp) {
        let presumed_alive_at = started_at.checked_sub(self.peers.timing().ping_interval());
        self.monitor.detector_mut().on_ping_failed(
            node,
            presumed_alive_at.unwrap_or(started_at),
            now,
        );
        self.membership.expire_removal_notice(node);
    }

    fn ping_payload(
        &self,
        to: RaftId,
        removed: Option<RemovalNotice>,
        discovery: Discovery,
    ) -> PingPayload {
        let shard = self.groups.shard_group();
        let led_group = shard.filter(GroupHandle::is_leader);
        let leader_term = led_group.as_ref().map(GroupHandle::term);
        let voters =
            led_group.map(|group| group.watch().borrow().voters.clone()).unwrap_or_default();
        PingPayload {
            address: self.own_address.address(),
            discovery,
            shard: Some(self.view.shard_id()),
            applied: self.groups.advertised_offset(),
            leader_term,
            voters,
            engine_version: self.versions.supported(),
            prepare_version: None,
            versions: None,
            users: self.view.topology().user_version(),
            settings: Some(self.settings_status(self.view.local_id())).filter(|it| it.version > 0),
            verified: self.digests.own_digest(),
            removed,
            is_drained: self.drain.is_drained(),
            placement: self.placement.local_status(),
            has_redis_replicas: self.redis_replicas.has_local(),
            sync: self.sync_pacing.local_report(Instant::now()),
            gateway: self.gateways.local(),
            migrations: self.migrations.own_progress(),
            quorum_loss: self.groups.quorum_loss(),
            memory: self.memory.local_memory(),
            fence: self.membership.fence_for(to),
            recoveries: (!self.membership.is_fenced())
                .then(|| self.view.topology().recoveries().to_vec()),
            copy_check: self.copies.copy_check_for(to),
        }
    }

    /// Applies a peer's gossip and returns its replication offset. A payload that could not be
    /// parsed is ignored and yields 0. Removal notices are accepted only from replies.
    fn apply_gossip(&self, node: NodeId, payload: Option<PingPayload>, is_reply: bool) -> u64 {
        let Some(payload) = payload else { return 0 };
        let PingPayload {
            address: _,
            discovery: _,
            shard: _,
            applied,
            leader_term,
            voters,
            engine_version: _,
            prepare_version: _,
            versions: _,
            users,
            settings,
            verified,
            removed,
            is_drained,
            placement,
            has_redis_replicas,
            sync,
            gateway,
            migrations,
            quorum_loss,
            memory,
            fence,
            recoveries: _,
            copy_check: _,
        } = payload;
        if let Some(fence) = fence.filter(|fence| fence.excludes(self.view.raft_id())) {
            self.membership.learn_fence(&fence);
        }
        if self.membership.is_lost(node.raft_id()) {
            return 0;
        }
        self.monitor.detector_mut().set_quorum_loss(node, quorum_loss, self.monitor.now());
        self.state.peer_user_versions.borrow_mut().insert(node, users);
        self.set_settings_status(node, settings.unwrap_or_default());
        self.migrations.merge_progress(migrations);
        self.drain.set_peer_drained(node, is_drained);
        self.placement.set_peer(node.raft_id(), placement);
        self.gateways.set_peer(node, gateway);
        if is_reply {
            self.membership.on_removal_notice(node, removed);
        }
        let shard = self.view.topology().node(node).map(|node| node.shard);
        if let (Some(shard), Some(term)) = (shard, leader_term) {
            self.leaders.record_leader_hint(shard, node, term);
            self.leaders.record_voters(shard, voters);
        }
        if let Some(memory) = memory {
            self.memory.set_peer_memory(node.raft_id(), memory);
        }
        if shard == Some(self.view.shard_id()) {
            self.digests.update(node.raft_id(), verified);
            if let Some(report) = sync.filter(|_| !self.view.is_distant(node.raft_id())) {
                self.sync_pacing.on_report(Some(node.raft_id()), report, Instant::now());
            }
            if has_redis_replicas {
                self.redis_replicas.mark_redis_replicas_seen();
            }
        }
        applied
    }
}
