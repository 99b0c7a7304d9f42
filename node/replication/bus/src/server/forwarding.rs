//! The forwarding service of the cluster bus, which receives the commands of other nodes' clients.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use futures::stream::{LocalBoxStream, Stream, StreamExt as _};
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::forwarding_server::Forwarding;
use send_wrapper::SendWrapper;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use super::{Admin, until_error, wait_until_true};
use crate::fatal_requests::{FatalRequests, ForwardedId};

/// The frames that a gateway sends after the first. Ends when the connection closes.
pub type GatewayFrames = LocalBoxStream<'static, wire::GatewayFrame>;

/// The frames that a leader sends. Dropping them ends the stream in both directions.
pub type LeaderFrames = LocalBoxStream<'static, wire::LeaderFrame>;

/// Handler for the streams of gateways. Runs on the node thread.
pub trait ForwardingHandler: 'static {
    fn accept(&self, open: wire::Open, frames: GatewayFrames) -> LeaderFrames;
}

pub(super) struct ForwardingService {
    pub(super) handler: SendWrapper<Rc<dyn ForwardingHandler>>,
    pub(super) admin: SendWrapper<Rc<dyn Admin>>,
    pub(super) fatal_requests: Arc<FatalRequests>,
    /// Becomes true when the bus shuts down.
    pub(super) closed: watch::Receiver<bool>,
}

#[tonic::async_trait]
impl Forwarding for ForwardingService {
    type ForwardStream = Pin<Box<dyn Stream<Item = Result<wire::LeaderFrame, Status>> + Send>>;

    async fn report_fatal(
        &self,
        request: Request<wire::FatalRequest>,
    ) -> Result<Response<wire::ReportFatalReply>, Status> {
        let wire::FatalRequest { session, id } = request.into_inner();
        let wire::RequestId { client, number } = id.unwrap_or_default();
        self.fatal_requests.on_report(ForwardedId { session, client, number });
        Ok(Response::new(wire::ReportFatalReply {}))
    }

    async fn forward(
        &self,
        request: Request<Streaming<wire::GatewayFrame>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let mut inbound = request.into_inner();
        let open = inbound.message().await?.and_then(|first| first.open);
        let open = open.ok_or_else(|| Status::invalid_argument("the first frame has no `open`"))?;
        self.admin.check_recipient(&open.cluster_id, open.to)?;
        let frames = self.handler.accept(open, until_error(inbound).boxed_local());
        let frames = frames.take_until(wait_until_true(self.closed.clone()));
        Ok(Response::new(Box::pin(SendWrapper::new(frames.map(Ok)))))
    }
}
