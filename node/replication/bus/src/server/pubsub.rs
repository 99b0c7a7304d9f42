//! The Pub/Sub service of the cluster bus, which receives messages published on other nodes.

use std::rc::Rc;

use futures::stream::{LocalBoxStream, StreamExt as _};
use quoris_proto::pubsub as wire;
use quoris_proto::pubsub::pub_sub_server::PubSub as PubSubRpc;
use quoris_types::RaftId;
use send_wrapper::SendWrapper;
use tokio::sync::watch;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::{until_error, wait_until_true};

/// The batches that a peer sends, in order. Ends when the connection closes.
pub type PublishStream = LocalBoxStream<'static, wire::PublishBatch>;

/// Changes to the channels and patterns that a node subscribes to, in order.
pub type InterestStream = LocalBoxStream<'static, wire::Interest>;

/// Handler for Pub/Sub streams from peers, implemented by the server. Runs on the node thread.
pub trait PubSubHandler: 'static {
    /// Accepts a stream from the node `from`. The returned stream is sent to that node while the
    /// connection lasts.
    fn accept(&self, from: RaftId, batches: PublishStream) -> InterestStream;
}

pub(super) struct PubSubService {
    pub(super) handler: SendWrapper<Rc<dyn PubSubHandler>>,
    pub(super) admin: SendWrapper<Rc<dyn super::Admin>>,
    /// Becomes true when the bus shuts down.
    pub(super) closed: watch::Receiver<bool>,
}

#[tonic::async_trait]
impl PubSubRpc for PubSubService {
    type RelayStream = BoxStream<wire::Interest>;

    async fn relay(
        &self,
        request: Request<Streaming<wire::PublishBatch>>,
    ) -> Result<Response<BoxStream<wire::Interest>>, Status> {
        let mut inbound = request.into_inner();
        let Some(hello) = inbound.message().await?.and_then(|first| first.hello) else {
            return Err(Status::invalid_argument(
                "a Pub/Sub stream must start with the sender's identity",
            ));
        };
        self.admin.check_recipient(&hello.cluster_id, hello.to)?;
        let batches = until_error(inbound).take_until(wait_until_true(self.closed.clone()));
        let interests = self.handler.accept(hello.from, batches.boxed_local());
        let interests = interests.take_until(wait_until_true(self.closed.clone()));
        Ok(Response::new(Box::pin(SendWrapper::new(interests.map(Ok)))))
    }
}
