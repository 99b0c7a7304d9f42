//! The migration service of the cluster bus, which receives slots and the records of change feeds
//! from other shards.

use std::rc::Rc;

use futures::future::LocalBoxFuture;
use futures::stream::{LocalBoxStream, StreamExt as _};
use quoris_proto::migration as wire;
use quoris_proto::migration::migration_server::Migration as MigrationRpc;
use send_wrapper::SendWrapper;
use tokio::sync::watch;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::{until_error, wait_until_true};

/// The chunks that the source shard sends, in order. Ends when the connection closes.
pub type MigrationChunkStream = LocalBoxStream<'static, wire::MigrationChunk>;

/// The target shard's acknowledgments.
pub type ChunkAckStream = LocalBoxStream<'static, wire::ChunkAck>;

/// Handler for incoming slot migrations, implemented by the server. Runs on the node thread.
pub trait MigrationHandler: 'static {
    /// Accepts a stream from the leader of a source shard, after its cluster and target node have
    /// been checked. The returned stream is sent back while the connection lasts.
    fn accept(&self, header: wire::MigrationHeader, chunks: MigrationChunkStream)
    -> ChunkAckStream;

    /// Answers a request about the change feeds.
    fn feed(&self, action: wire::feed_request::Action) -> LocalBoxFuture<'static, wire::FeedReply>;
}

pub(super) struct MigrationService {
    pub(super) handler: SendWrapper<Rc<dyn MigrationHandler>>,
    pub(super) admin: SendWrapper<Rc<dyn super::Admin>>,
    /// Becomes true when the bus shuts down.
    pub(super) closed: watch::Receiver<bool>,
}

#[tonic::async_trait]
impl MigrationRpc for MigrationService {
    type TransferStream = BoxStream<wire::ChunkAck>;

    async fn transfer(
        &self,
        request: Request<Streaming<wire::MigrationChunk>>,
    ) -> Result<Response<BoxStream<wire::ChunkAck>>, Status> {
        let mut inbound = request.into_inner();
        let Some(header) = inbound.message().await?.and_then(|first| first.header) else {
            return Err(Status::invalid_argument("a migration stream must start with a header"));
        };
        self.admin.check_recipient(&header.cluster_id, header.to)?;
        let chunks = until_error(inbound).take_until(wait_until_true(self.closed.clone()));
        let acks = self.handler.accept(header, chunks.boxed_local());
        let acks = acks.take_until(wait_until_true(self.closed.clone()));
        Ok(Response::new(Box::pin(SendWrapper::new(acks.map(Ok)))))
    }

    async fn feed(
        &self,
        request: Request<wire::FeedRequest>,
    ) -> Result<Response<wire::FeedReply>, Status> {
        let wire::FeedRequest { cluster_id, to, action } = request.into_inner();
        self.admin.check_recipient(&cluster_id, to)?;
        let action = action.ok_or_else(|| Status::invalid_argument("the action is missing"))?;
        let reply = SendWrapper::new(self.handler.feed(action));
        Ok(Response::new(reply.await))
    }
}
