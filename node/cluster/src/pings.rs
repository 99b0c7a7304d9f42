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
use quoris_topology::{Address, JobId, NodeId, ShardId, Term};
use serde::{Deserialize, Serialize};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::discovery::Discovery;
use super::probe::QuorumLoss;
use super::removal::Notice;
use super::reports::Report;
use super::{Cluster, Moment, Progress, versions};

/// The sender's status, in a ping or its reply. Fields may be added; older releases ignore unknown
/// ones.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct News {
    address: Address,
    #[serde(default)]
    discovery: Discovery,
    /// The sender's shard, or its former shard if it was removed.
    #[serde(default)]
    shard: Option<ShardId>,
    /// The sender's replication offset; 0 if it has no data.
    applied: u64,
    /// The sender's term, if it is its shard's leader.
    leads: Option<Term>,
    /// The shard's voters, if the sender is its leader.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    voters: BTreeSet<RaftId>,
    /// The newest engine version that the sender supports.
    #[serde(default = "oldest")]
    engine_version: u32,
    /// The known engine versions of the other members of the sender's shard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    shard_versions: Vec<(NodeId, u32)>,
    /// The sender's ACL version.
    #[serde(default)]
    users: u64,
    /// The sender's latest state digest.
    verified: Option<Report>,
    /// In a reply: the recipient was removed from the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    removed: Option<Notice>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_drained: bool,
    /// The sender has Redis replicas (PSYNC).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_followed: bool,
    /// The progress of the migrations that the sender runs as source leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moves: Vec<(JobId, Progress)>,
    #[serde(default)]
    quorum_loss: QuorumLoss,
}

fn oldest() -> u32 {
    versions::OLDEST
}

/// Background task that pings every peer once per ping interval.
pub(super) async fn ping_all(cluster: Rc<Cluster>) {
    let mut rounds = interval(cluster.timing().ping_interval());
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        cluster.note_silence();
        cluster.unreachable.replace(cluster.unreachable_peers());
        for node in cluster.unlisted_members() {
            cluster.tasks.spawn(ping_unlisted(Rc::clone(&cluster), node));
        }
        for node in cluster.others() {
            let now = cluster.now();
            if cluster.health.borrow_mut().ping(node, now) {
                cluster.tasks.spawn(ping(Rc::clone(&cluster), node));
            }
        }
    }
}

/// Pings a peer, waits for the reply and updates the failure detector.
pub(super) async fn ping(cluster: Rc<Cluster>, node: NodeId) {
    let answer = cluster.exchange_news(node.raft_id()).await;
    let now = cluster.now();
    cluster.on_ping_outcome(node.raft_id(), answer.is_ok());
    match answer {
        Ok(news) => {
            let offset = cluster.learn(node, news, true);
            cluster.health.borrow_mut().pong(node, offset, now);
        }
        Err(error) => {
            tracing::debug!(%node, %error, "ping failed");
            cluster.falls_silent(node, now);
        }
    }
}

/// Pings a group member that is not in the topology, only to keep track of its address.
async fn ping_unlisted(cluster: Rc<Cluster>, node: RaftId) {
    let is_answered = cluster.exchange_news(node).await.is_ok();
    cluster.on_ping_outcome(node, is_answered);
}

impl Cluster {
    /// Sends a ping. The reply is `None` if this release cannot parse it.
    async fn exchange_news(self: &Rc<Self>, node: RaftId) -> io::Result<Option<News>> {
        let (cluster_id, news) = (self.cluster_id(), self.news(None, self.discovery_for(node)));
        let reply = self.peers().exchange(self.raft_id(), node, &cluster_id, news);
        let reply = timeout(self.timing().rpc_timeout(), reply).await??;
        let news: Option<News> = serde_json::from_slice(&reply).ok();
        if let Some(news) = &news {
            self.on_reply_addresses(node, &news.address, &news.discovery);
        }
        Ok(news)
    }

    /// Handles an incoming ping and returns the encoded reply.
    pub(super) fn asked(&self, from: RaftId, at: IpAddr, news: &[u8]) -> Bytes {
        let news: Option<News> = serde_json::from_slice(news).ok();
        let discovery = news.as_ref().map_or_else(Discovery::default, |news| {
            self.on_ping_addresses(from, at, &news.address, &news.discovery)
        });
        let shard = news.as_ref().and_then(|news| news.shard);
        if let Some(node) = self.node_id(from) {
            let offset = self.learn(node, news, false);
            self.health.borrow_mut().asked(node, offset, self.now());
        }
        let notice = self.topology().was_removed(from).then(|| self.notice_for(from, shard));
        self.news(notice, discovery)
    }

    fn falls_silent(&self, node: NodeId, now: Moment) {
        self.health.borrow_mut().silence(node, now);
        self.forget_notice(node);
    }

    pub(super) fn news(&self, removed: Option<Notice>, discovery: Discovery) -> Bytes {
        let shard = self.shard_group();
        let led = shard.filter(GroupHandle::is_leader);
        let leads = led.as_ref().map(|group| Term(group.term()));
        let voters = led.map(|group| group.watch().borrow().voters.clone()).unwrap_or_default();
        let (address, applied, verified) = (self.address(), self.shown_offset(), self.own_report());
        let engine_version = self.versions.newest();
        let (is_drained, moves) = (self.is_drained(), self.own_progress());
        let users = self.topology().user_version();
        let news = News {
            address,
            discovery,
            shard: Some(self.formation.shard().id),
            applied,
            leads,
            voters,
            engine_version,
            shard_versions: self.shard_versions(),
            users,
            verified,
            removed,
            is_drained,
            is_followed: self.followed.is_here.get(),
            moves,
            quorum_loss: self.quorum_loss(),
        };
        serde_json::to_vec(&news).expect("all map keys are strings").into()
    }

    /// Applies a peer's gossip and returns its replication offset. A payload that could not be
    /// parsed is ignored and yields 0. Removal notices are accepted only from replies.
    fn learn(&self, node: NodeId, news: Option<News>, is_answer: bool) -> u64 {
        let Some(news) = news else { return 0 };
        let News {
            address: _,
            discovery: _,
            shard: _,
            applied,
            leads,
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
        } = news;
        self.health.borrow_mut().set_quorum_loss(node, quorum_loss, self.now());
        self.hear_users(node, users);
        self.hear_progress(moves);
        self.hear_drained(node, is_drained);
        if is_answer {
            self.take_notice(node, removed);
        }
        self.learn_version(node, engine_version);
        let shard = self.topology().node(node).map(|node| node.shard);
        if let (Some(shard), Some(term)) = (shard, leads) {
            self.note_leader(shard, node, term);
            self.voters.borrow_mut().insert(shard, voters);
        }
        if shard == Some(self.formation.shard().id) {
            self.learn_relayed_versions(shard_versions);
            self.hear_report(node.raft_id(), verified);
            if is_followed {
                self.hear_followed();
            }
        }
        applied
    }
}
