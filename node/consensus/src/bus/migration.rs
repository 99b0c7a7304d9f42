//! The migration service of the cluster bus, which receives slots from a source shard.

use std::pin::Pin;
use std::rc::Rc;

use futures::stream::{LocalBoxStream, Stream, StreamExt as _};
use quoris_proto::migration as wire;
use quoris_proto::migration::migration_server::Migration as Serve;
use send_wrapper::SendWrapper;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use super::raft::wait_until_true;

/// The chunks that the source shard sends, in order. Ends when the connection closes.
pub type MigrationChunkStream = LocalBoxStream<'static, wire::Parcel>;

/// The target shard's acknowledgments.
pub type ChunkAckStream = LocalBoxStream<'static, wire::Receipt>;

/// Handler for incoming slot migrations, implemented by the server. Runs on the node thread.
pub trait MigrationHandler: 'static {
    /// Accepts a stream from the leader of a source shard, after its cluster and target node have
    /// been checked. The returned stream is sent back while the connection lasts.
    fn accept(&self, opening: wire::Opening, chunks: MigrationChunkStream) -> ChunkAckStream;
}

pub(super) struct Service {
    pub(super) handler: SendWrapper<Rc<dyn MigrationHandler>>,
    pub(super) admin: SendWrapper<Rc<dyn super::Admin>>,
    /// Becomes true when the bus shuts down.
    pub(super) closed: watch::Receiver<bool>,
}

type Outbound = Pin<Box<dyn Stream<Item = Result<wire::Receipt, Status>> + Send>>;

#[tonic::async_trait]
impl Serve for Service {
    type TransferStream = Outbound;

    async fn transfer(
        &self,
        request: Request<Streaming<wire::Parcel>>,
    ) -> Result<Response<Outbound>, Status> {
        let mut inbound = request.into_inner();
        let first = inbound.message().await?;
        let opening = self.check(first.and_then(|first| first.opening))?;
        // Any error ends the stream.
        let chunks = inbound.take_while(|chunk| std::future::ready(chunk.is_ok()));
        let chunks = chunks.filter_map(|chunk| std::future::ready(chunk.ok()));
        let chunks = chunks.take_until(wait_until_true(self.closed.clone()));
        let acks = self.handler.accept(opening, chunks.boxed_local());
        let acks = acks.take_until(wait_until_true(self.closed.clone()));
        Ok(Response::new(Box::pin(SendWrapper::new(acks.map(Ok)))))
    }
}

impl Service {
    fn check(&self, opening: Option<wire::Opening>) -> Result<wire::Opening, Status> {
        let Some(opening) = opening else {
            return Err(Status::invalid_argument("a migration stream must start with a header"));
        };
        if opening.cluster_id != self.admin.cluster_id() {
            return Err(Status::failed_precondition("this node is in another cluster"));
        }
        let me = self.admin.raft_id();
        if opening.to != me {
            return Err(Status::failed_precondition(format!("this is node {me:016x}")));
        }
        Ok(opening)
    }
}
