//! Periodic pings to every peer, and the gossip that they carry.
//!
//! Both the ping and its reply carry the sender's address, replication offset and, for a leader,
//! its term. A node that has moved or was suspended is therefore up to date within one ping
//! interval (a second by default). A stable cluster does not depend on any of this.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;

use bytes::Bytes;
use quoris_consensus::{GroupHandle, RaftId};
use quoris_topology::recovery::Fence;
use quoris_topology::{Address, JobId, NodeId, ShardId, Term};
use serde::{Deserialize, Serialize};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::copies::CopyCheck;
use super::digests::DigestReport;
use super::discovery::Discovery;
use super::memory::ProcessMemory;
use super::probe::QuorumLoss;
use super::removal::RemovalNotice;
use super::{Cluster, MigrationProgress, Timestamp};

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
    /// The newest engine version (the version of the replicated command semantics) that the sender
    /// supports.
    engine_version: u32,
    /// The known engine versions of the other members of the sender's shard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    shard_versions: Vec<(NodeId, u32)>,
    /// The sender's ACL version.
    users: u64,
    /// The sender's latest state digest.
    verified: Option<DigestReport>,
    /// In a reply: the recipient was removed from the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    removed: Option<RemovalNotice>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_drained: bool,
    /// The sender has Redis replicas (PSYNC).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_followed: bool,
    /// The progress of the migrations that the sender runs as source leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moves: Vec<(JobId, MigrationProgress)>,
    quorum_loss: QuorumLoss,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memory: Option<ProcessMemory>,
    /// The sender's fence, if the recipient was declared lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fence: Option<Fence>,
    /// The recoveries in the sender's topology, unless the sender is fenced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recoveries: Option<Vec<(u64, u64)>>,
    #[serde(default)]
    copy_check: CopyCheck,
}

/// Background task that pings every peer once per ping interval.
pub(super) async fn ping_loop(cluster: Rc<Cluster>) {
    let mut rounds = interval(cluster.timing().ping_interval());
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        cluster.record_liveness_changes();
        cluster.log_quorum_changes();
        cluster.unreachable.replace(cluster.unreachable_peers());
        for node in cluster.unlisted_members() {
            cluster.tasks.spawn(ping_unlisted(Rc::clone(&cluster), node));
        }
        for node in cluster.peer_ids() {
            let now = cluster.now();
            if cluster.health.borrow_mut().begin_ping(node, now) {
                cluster.tasks.spawn(ping(Rc::clone(&cluster), node));
            }
        }
    }
}

/// Pings a peer, waits for the reply and updates the failure detector.
pub(super) async fn ping(cluster: Rc<Cluster>, node: NodeId) {
    let result = cluster.exchange_ping(node.raft_id()).await;
    let now = cluster.now();
    cluster.on_ping_outcome(node.raft_id(), result.is_ok());
    match result {
        Ok(payload) => {
            let offset = cluster.apply_gossip(node, payload, true);
            cluster.health.borrow_mut().on_pong(node, offset, now);
        }
        Err(error) => {
            tracing::debug!(%node, %error, "ping failed");
            cluster.on_ping_failed(node, now);
        }
    }
}

/// Pings a group member that is not in the topology, only to keep track of its address.
async fn ping_unlisted(cluster: Rc<Cluster>, node: RaftId) {
    let is_answered = cluster.exchange_ping(node).await.is_ok();
    cluster.on_ping_outcome(node, is_answered);
}

impl Cluster {
    /// Sends a ping. The reply is `None` if this release cannot parse it.
    async fn exchange_ping(self: &Rc<Self>, node: RaftId) -> io::Result<Option<PingPayload>> {
        let (cluster_id, payload) =
            (self.cluster_id(), self.encode_ping(node, None, self.discovery_for(node)));
        let reply = self.peers().exchange_status(self.raft_id(), node, &cluster_id, payload);
        let reply = timeout(self.timing().rpc_timeout(), reply).await??;
        let payload: Option<PingPayload> = serde_json::from_slice(&reply).ok();
        if let Some(payload) = &payload {
            self.on_reply_addresses(node, &payload.address, &payload.discovery);
            self.on_copy_check(node, &payload.copy_check, true);
        }
        Ok(payload)
    }

    /// Handles an incoming ping and returns the encoded reply.
    pub(super) fn on_ping(self: &Rc<Self>, from: RaftId, source: IpAddr, payload: &[u8]) -> Bytes {
        let payload: Option<PingPayload> = serde_json::from_slice(payload).ok();
        if let Some(payload) = &payload {
            self.on_copy_check(from, &payload.copy_check, payload.discovery.is_for(self.raft_id()));
        }
        // This node may be one of its own seeds, or have a clone.
        if from == self.raft_id() {
            return Bytes::new();
        }
        if let Some(payload) = &payload {
            self.on_recoveries(from, payload);
        }
        let discovery = payload.as_ref().map_or_else(Discovery::default, |payload| {
            self.on_ping_addresses(from, source, &payload.address, &payload.discovery)
        });
        let shard = payload.as_ref().and_then(|payload| payload.shard);
        if let Some(node) = self.node_id(from) {
            let offset = self.apply_gossip(node, payload, false);
            self.health.borrow_mut().on_ping_received(node, offset, self.now());
        }
        let notice =
            self.topology().was_removed(from).then(|| self.removal_notice_for(from, shard));
        self.encode_ping(from, notice, discovery)
    }

    /// Handles the encoded reply of a node that was declared lost.
    pub(super) fn on_lost_node_reply(&self, from: RaftId, reply: &[u8]) {
        if let Ok(payload) = serde_json::from_slice(reply) {
            self.on_recoveries(from, &payload);
        }
    }

    /// Records a split, or else accepts a fence against this node. Unlike other gossip, it is
    /// accepted from unknown nodes, which may have joined after the recovery.
    fn on_recoveries(&self, from: RaftId, payload: &PingPayload) {
        let Some(recoveries) = payload.recoveries.as_ref().filter(|_| !self.is_fenced()) else {
            return;
        };
        let fence = payload.fence.as_ref().filter(|fence| fence.excludes(self.raft_id()));
        let has_diverged =
            self.topology().recoveries().iter().zip(recoveries).any(|(own, other)| own != other);
        match (self.is_lost(from), fence) {
            (true, Some(_)) => self.record_split(&payload.address),
            (true, None) | (false, Some(_)) if has_diverged => self.record_split(&payload.address),
            (false, Some(fence)) => self.learn_fence(fence),
            (_, None) => {}
        }
    }

    fn on_ping_failed(&self, node: NodeId, now: Timestamp) {
        self.health.borrow_mut().on_ping_failed(node, now);
        self.expire_removal_notice(node);
    }

    pub(super) fn encode_ping(
        &self,
        to: RaftId,
        removed: Option<RemovalNotice>,
        discovery: Discovery,
    ) -> Bytes {
        let shard = self.shard_group();
        let led_group = shard.filter(GroupHandle::is_leader);
        let leader_term = led_group.as_ref().map(|group| Term(group.term()));
        let voters =
            led_group.map(|group| group.watch().borrow().voters.clone()).unwrap_or_default();
        let (address, applied, verified) =
            (self.address(), self.advertised_offset(), self.own_digest());
        let engine_version = self.versions.newest();
        let (is_drained, moves) = (self.is_drained(), self.own_progress());
        let users = self.topology().user_version();
        let payload = PingPayload {
            address,
            discovery,
            shard: Some(self.bootstrap_config.shard().id),
            applied,
            leader_term,
            voters,
            engine_version,
            shard_versions: self.shard_versions(),
            users,
            verified,
            removed,
            is_drained,
            is_followed: self.redis_replicas.has_local.get(),
            moves,
            quorum_loss: self.quorum_loss(),
            memory: self.memory_reports.local.get(),
            fence: self.fence_for(to),
            recoveries: (!self.is_fenced()).then(|| self.topology().recoveries().to_vec()),
            copy_check: self.copy_check_for(to),
        };
        serde_json::to_vec(&payload).expect("all map keys are strings").into()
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
            engine_version,
            shard_versions,
            users,
            verified,
            removed,
            is_drained,
            is_followed,
            moves,
            quorum_loss,
            memory,
            fence,
            recoveries: _,
            copy_check: _,
        } = payload;
        if let Some(fence) = fence.filter(|fence| fence.excludes(self.raft_id())) {
            self.learn_fence(&fence);
        }
        if self.is_lost(node.raft_id()) {
            return 0;
        }
        self.health.borrow_mut().set_quorum_loss(node, quorum_loss, self.now());
        self.set_peer_user_version(node, users);
        self.merge_progress(moves);
        self.set_peer_drained(node, is_drained);
        if is_reply {
            self.on_removal_notice(node, removed);
        }
        self.learn_version(node, engine_version);
        let shard = self.topology().node(node).map(|node| node.shard);
        if let (Some(shard), Some(term)) = (shard, leader_term) {
            self.record_leader_hint(shard, node, term);
            self.shard_voters.borrow_mut().insert(shard, voters);
        }
        if let Some(memory) = memory {
            self.set_peer_memory(node.raft_id(), memory);
        }
        if shard == Some(self.bootstrap_config.shard().id) {
            self.learn_relayed_versions(shard_versions);
            self.on_peer_digest(node.raft_id(), verified);
            if is_followed {
                self.mark_redis_replicas_seen();
            }
        }
        applied
    }
}
