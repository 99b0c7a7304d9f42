//! Decides whether this node's replica can stand for the data that a client asks to copy.

use quoris_engine::{CommandError, Result};
use quoris_gateway::node_error;
use quoris_gateway::session::{Origin, Session};
use quoris_shard::Shard;

/// The data that a client expects in an RDB file or a replication stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyScope {
    /// On the cluster port: the keys of this node, as in Redis Cluster.
    Node,
    /// On the standalone port: all keys.
    Cluster,
}

impl CopyScope {
    pub fn of(session: &Session) -> Self {
        // Peers call only for their standalone clients.
        let is_standalone = session.is_standalone() || matches!(session.origin, Origin::Peer);
        if is_standalone { CopyScope::Cluster } else { CopyScope::Node }
    }

    /// Must be repeated after the snapshot is taken, because a shard may have been added meanwhile.
    ///
    /// # Errors
    /// Fails if the node is outside its cluster, or if other shards hold part of the data.
    pub fn check(self, shard: &Shard) -> Result {
        let cluster = shard.cluster();
        match cluster.membership.membership_error() {
            Some(text) => Err(CommandError::fixed(text)),
            None if self == CopyScope::Node || cluster.view.is_single_shard() => Ok(()),
            None => Err(node_error::PARTIAL_COPY),
        }
    }
}
