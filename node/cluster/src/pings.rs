//! A ping to every node once a second, and what goes with it.
//!
//! Both sides say where they are, how far their log is applied and, if they
//! lead, since which term. So whoever has moved or has been asleep is up to
//! date within a second, although nothing of this is needed for a cluster that
//! is at rest.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;

use bytes::Bytes;
use quoris_consensus::{GroupHandle, RaftId};
use quoris_topology::{Address, Change, JobId, Node, NodeId, ShardId, Term};
use serde::{Deserialize, Serialize};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::formation::remember_local_address;
use super::removal::Notice;
use super::reports::Report;
use super::{Cluster, Moment, Progress, versions};

/// What a node says about itself. Fields may be added; a release that does not
/// know one skips it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct News {
    /// Where it is now.
    address: Address,
    /// The shard that it is of, or was before it was removed.
    #[serde(default)]
    shard: Option<ShardId>,
    /// How far its shard's log is applied here; 0 for nothing.
    applied: u64,
    /// Since which term it leads its shard, if it does.
    leads: Option<Term>,
    /// Who votes in its shard, if it leads that.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    voters: BTreeSet<RaftId>,
    /// The newest revision of the engine's behaviour that it knows.
    #[serde(default = "oldest")]
    engine_version: u32,
    /// The same for the other members of its shard, as far as it knows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    shard_versions: Vec<(NodeId, u32)>,
    /// The number of the users that it has.
    #[serde(default)]
    users: u64,
    /// What it found when it last digested its state.
    verified: Option<Report>,
    /// To a node that was removed from the cluster: that it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    removed: Option<Notice>,
    /// It is to lead nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_drained: bool,
    /// Servers of another kind follow it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_followed: bool,
    /// How far the jobs are whose slots it sends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moves: Vec<(JobId, Progress)>,
}

fn oldest() -> u32 {
    versions::OLDEST
}

/// Pings for as long as the node runs.
pub(super) async fn ping_all(cluster: Rc<Cluster>) {
    let mut rounds = interval(cluster.timing().ping_interval());
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        cluster.note_silence();
        for node in cluster.others() {
            let now = cluster.now();
            if cluster.health.borrow_mut().ping(node, now) {
                cluster.tasks.spawn(ping(Rc::clone(&cluster), node));
            }
        }
    }
}

/// Asks a node whether it is there, and waits for the answer.
pub(super) async fn ping(cluster: Rc<Cluster>, node: NodeId) {
    let news = cluster.news(None);
    let cluster_id = cluster.cluster_id();
    let answer = cluster.peers().exchange(cluster.raft_id(), node.raft_id(), &cluster_id, news);
    let answer = timeout(cluster.timing().rpc_timeout(), answer).await;
    let now = cluster.now();
    match answer {
        Ok(Ok(bytes)) => {
            let offset = cluster.learn(node, &bytes, true);
            cluster.health.borrow_mut().pong(node, offset, now);
            cluster.is_found(node).await;
        }
        Ok(Err(error)) => {
            tracing::debug!("ping node {node}: {error}");
            cluster.falls_silent(node, now);
        }
        Err(_) => cluster.falls_silent(node, now),
    }
}

/// Has the topology record where this node is, whenever it says otherwise.
pub(super) async fn keep_address(cluster: Rc<Cluster>) {
    let mut changes = cluster.changes();
    loop {
        changes.borrow_and_update();
        let me = cluster.formation().me();
        let address = cluster.address();
        let is_wrong = || {
            let topology = cluster.topology();
            cluster.is_formed() && topology.node(me).is_some_and(|node| node.address() != address)
        };
        if is_wrong() {
            let change = Change::SetAddress { node: me, address: address.clone() };
            cluster.insist(&change, is_wrong).await;
        }
        if cluster.is_formed() && !is_wrong() {
            cluster.is_recorded();
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

impl Cluster {
    /// A peer has sent a ping; the answer is this node's own news.
    pub(super) fn asked(&self, from: RaftId, at: IpAddr, news: &[u8]) -> Bytes {
        self.peers().retry_now(from);
        if let Some(node) = self.node_id(from) {
            let offset = self.learn(node, news, false);
            self.health.borrow_mut().asked(node, offset, self.now());
            self.addresses.see(from, at);
        }
        if !self.topology().was_removed(from) {
            return self.news(None);
        }
        let news: Option<News> = serde_json::from_slice(news).ok();
        if let Some(News { address, .. }) = &news {
            self.addresses.hear_of_removed(from, address, at);
        }
        self.news(Some(self.notice_for(from, news.and_then(|news| news.shard))))
    }

    fn falls_silent(&self, node: NodeId, now: Moment) {
        self.health.borrow_mut().silence(node, now);
        self.forget_notice(node);
        self.addresses.look_elsewhere(node.raft_id());
    }

    /// A node has answered. If that was not where the record has it, the record is put right.
    async fn is_found(&self, node: NodeId) {
        let Some(host) = self.addresses.guessed_host(node.raft_id()) else { return };
        let address = self.topology().node(node).map(Node::address);
        let Some(address) = address.filter(|address| address.host != host) else { return };
        let change = Change::SetAddress { node, address: Address { host, ..address } };
        // If it fails, the next answer is another occasion.
        if let Err(error) = self.propose(&change).await {
            tracing::debug!("record where node {node} was found: {error}");
        }
    }

    /// The topology says where this node is.
    fn is_recorded(&self) {
        let local = self.options().address.to_address();
        let mut last = self.last_local.borrow_mut();
        if last.as_ref() == Some(&local) {
            return;
        }
        match remember_local_address(&*self.meta, &local) {
            Ok(()) => *last = Some(local),
            Err(error) => tracing::warn!("remember the address: {error}"),
        }
    }

    fn news(&self, removed: Option<Notice>) -> Bytes {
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
        };
        serde_json::to_vec(&news).expect("news has only strings for keys").into()
    }

    /// Takes in what a node says about itself, and in an answer about this one;
    /// returns how far it is. Nothing can be learnt from what this release does
    /// not understand.
    fn learn(&self, node: NodeId, news: &[u8], is_answer: bool) -> u64 {
        let Ok(news) = serde_json::from_slice(news) else { return 0 };
        let News {
            address,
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
        } = news;
        self.hear_users(node, users);
        self.hear_progress(moves);
        self.hear_drained(node, is_drained);
        if is_answer {
            self.take_notice(node, removed);
        }
        self.learn_version(node, engine_version);
        if address.check().is_ok() {
            self.addresses.hear(node.raft_id(), &address);
        }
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
