//! Replies to the `CLUSTER …` subcommands that clients parse, in Redis 7.0's exact format.
//!
//! Every reply is a pure function of a [`View`]: the replicated topology plus the local node's ID,
//! its view of peer health and its endpoint preference. This crate does not encode RESP. Arrays and
//! maps are plain structures with fixed field names and order.
//!
//! Where Quoris has no equivalent of a Redis concept, it replies as a healthy Redis would.
//! `ping-sent` is 0 for a responsive peer. Migrating slots are not marked `[slot->-node]`, because
//! migration is atomic and clients never need `ASK` redirects.

mod info;
mod links;
mod nodes;
mod shards;
mod slots;
#[cfg(test)]
mod tests;

use alloc::string::String;

pub use info::{ClusterSummary, InfoInputs, MessageCount};
pub use links::{Direction, Link};
pub use nodes::ReplicasError;
pub use shards::{ShardEntry, ShardNode};
pub use slots::{SlotsEntry, SlotsNode};

use crate::id::NodeId;
use crate::leaders::LeaderHints;
use crate::node::{EndpointType, Node};
use crate::topology::{Shard, Topology};

/// A peer's state according to the local failure detector.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Liveness {
    #[default]
    Alive,
    /// The peer has recently stopped responding (`fail?`).
    Suspected,
    /// The peer has not responded for longer than `cluster-node-timeout` (`fail`).
    Failed,
}

/// The local node's view of a peer (or itself), from the cluster bus.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PeerHealth {
    pub liveness: Liveness,
    /// Whether a bus connection exists. Ignored for the local node.
    pub is_connected: bool,
    /// When the oldest unanswered ping was sent, in Unix milliseconds; 0 if
    /// none is outstanding.
    pub ping_sent_ms: u64,
    /// When the peer last responded, in Unix milliseconds; 0 if never.
    pub pong_received_ms: u64,
    /// The peer's applied log index; 0 if it has no data yet.
    pub offset: u64,
}

/// The topology as one node presents it to TLS or plaintext clients.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub topology: &'a Topology,
    /// Leader notifications that may be newer than the topology.
    pub hints: &'a LeaderHints,
    /// The local node.
    pub myself: NodeId,
    /// `cluster-preferred-endpoint-type`.
    pub preferred: EndpointType,
    /// Whether the client uses TLS, in which case TLS ports are reported.
    pub tls: bool,
    /// Looks up the local view of each node's health.
    pub health: &'a dyn Fn(NodeId) -> PeerHealth,
}

/// A value in a map reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Field {
    /// A bulk string.
    Text(String),
    /// An integer.
    Integer(u64),
}

impl<'a> View<'a> {
    fn health_of(&self, node: &Node) -> PeerHealth {
        (self.health)(node.id)
    }

    /// Returns the node to report as a shard's master. Clients require one, so while no leader is
    /// known this is the last recorded leader or the first member, which will redirect them.
    fn master_of(&self, shard: &Shard) -> Option<&'a Node> {
        let leader = self.hints.leader_of(shard).or_else(|| shard.nominal_leader());
        self.topology.node(leader?)
    }

    fn is_master(&self, node: &Node) -> bool {
        let shard = self.topology.shard(node.shard);
        shard.and_then(|shard| self.master_of(shard)).is_some_and(|master| master.id == node.id)
    }

    /// Distant standbys are not listed, because clients would read from another region.
    fn is_listed(&self, node: &Node) -> bool {
        !self.topology.is_distant(node, self.myself) || self.is_master(node)
    }

    /// Iterates over the listed nodes other than the master, in join order.
    fn replicas_of(&self, shard: &'a Shard) -> impl Iterator<Item = &'a Node> {
        let nodes = shard.replicas().filter_map(|replica| self.topology.node(replica));
        let master = self.master_of(shard).map(|master| master.id);
        nodes.filter(move |node| Some(node.id) != master && self.is_listed(node))
    }
}
