//! Streams that carry pub/sub messages between nodes.

use std::io;

use futures::Stream;
use quoris_bus::InterestStream;
use quoris_proto::pubsub::PublishBatch;
use quoris_types::RaftId;

use crate::cluster::Cluster;

impl Cluster {
    /// Opens a pub/sub stream to a peer, and returns the stream of that peer's subscriptions.
    ///
    /// # Errors
    /// Returns an error if the peer is unreachable or rejects the stream.
    pub async fn open_pubsub_stream(
        &self,
        peer: RaftId,
        batches: impl Stream<Item = PublishBatch> + Send + 'static,
    ) -> io::Result<InterestStream> {
        self.peers
            .open_pubsub_stream((self.view.raft_id(), peer), &self.view.cluster_id(), batches)
            .await
    }
}
