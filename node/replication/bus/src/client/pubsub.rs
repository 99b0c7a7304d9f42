//! Client for the Pub/Sub service of the cluster bus, with one stream per peer.

use std::io;

use futures::stream::{self, Stream, StreamExt as _};
use quoris_proto::pubsub as wire;
use quoris_types::RaftId;
use tokio::sync::oneshot;

use super::admin::rpc_error;
use super::peers::Peers;
use crate::server::InterestStream;

impl Peers {
    /// Opens a Pub/Sub stream to `target` and sends `batches` on it. Returns the target's
    /// subscription updates, which end when the connection closes. Dropping them, or this future,
    /// also ends `batches`.
    ///
    /// # Errors
    /// Returns an error if `target` is unreachable or rejects the stream.
    pub async fn open_pubsub_stream(
        &self,
        (me, target): (RaftId, RaftId),
        cluster_id: &str,
        batches: impl Stream<Item = wire::PublishBatch> + Send + 'static,
    ) -> io::Result<InterestStream> {
        let cluster_id = cluster_id.to_owned();
        let hello = Some(wire::Hello { cluster_id, from: me, to: target });
        let first = wire::PublishBatch { hello, ..wire::PublishBatch::default() };
        // The connection's task owns the request body, and stays open for as long as that does.
        let (open_guard, dropped) = oneshot::channel::<()>();
        let outbound = stream::once(std::future::ready(first)).chain(batches).take_until(dropped);
        let response = self.pubsub_client(target)?.relay(outbound).await;
        let response = response.map_err(|status| rpc_error(&status))?;
        let interests = response.into_inner();
        Ok(interests.scan(open_guard, |_, item| std::future::ready(item.ok())).boxed_local())
    }
}
