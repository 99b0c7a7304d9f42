//! Streams that carry pub/sub messages between nodes.

use std::collections::BTreeMap;
use std::io;

use futures::Stream;
use quoris_consensus::{InterestStream, RaftId};
use quoris_proto::pubsub::PublishBatch;

use super::Cluster;

impl Cluster {
    /// Maps each peer to whether it is in this node's shard.
    pub fn pubsub_peers(&self) -> BTreeMap<RaftId, bool> {
        let (topology, me) = (self.topology(), self.bootstrap_config.node_id());
        let own_shard = topology.node(me).map(|node| node.shard);
        let others = topology.nodes().filter(|node| node.id != me);
        others.map(|node| (node.id.raft_id(), Some(node.shard) == own_shard)).collect()
    }

    /// Opens a pub/sub stream to a peer, and returns the stream of that peer's subscriptions.
    ///
    /// # Errors
    /// Returns an error if the peer is unreachable or rejects the stream.
    pub async fn open_pubsub_stream(
        &self,
        peer: RaftId,
        batches: impl Stream<Item = PublishBatch> + Send + 'static,
    ) -> io::Result<InterestStream> {
        self.peers().open_pubsub_stream((self.raft_id(), peer), &self.cluster_id(), batches).await
    }
}
