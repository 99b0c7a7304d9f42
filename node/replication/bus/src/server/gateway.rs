//! The gateway service of the cluster bus, through which peers reach this node's clients and
//! statistics.

use std::rc::Rc;

use bytes::Bytes;
use futures::stream::{LocalBoxStream, StreamExt as _};
use quoris_proto::gateway as wire;
use quoris_proto::gateway::gateway_server::Gateway as GatewayRpc;
use send_wrapper::SendWrapper;
use tokio::sync::watch;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::wait_until_true;

/// The outputs of one call, in order.
pub type OutputStream = LocalBoxStream<'static, Bytes>;

/// Handler for the calls of other gateways. Runs on the node thread.
pub trait GatewayHandler: 'static {
    /// The returned stream is dropped if the caller cancels the call.
    fn call(&self, body: wire::request::Body) -> OutputStream;
}

pub(super) struct GatewayService {
    pub(super) handler: SendWrapper<Rc<dyn GatewayHandler>>,
    pub(super) admin: SendWrapper<Rc<dyn super::Admin>>,
    /// Becomes true when the bus shuts down.
    pub(super) closed: watch::Receiver<bool>,
}

#[tonic::async_trait]
impl GatewayRpc for GatewayService {
    type CallStream = BoxStream<wire::Output>;

    async fn call(
        &self,
        request: Request<wire::Request>,
    ) -> Result<Response<BoxStream<wire::Output>>, Status> {
        let wire::Request { cluster_id, to, body } = request.into_inner();
        self.admin.check_recipient(&cluster_id, to)?;
        let body = body.ok_or_else(|| Status::unimplemented("unknown kind of call"))?;
        let outputs = self.handler.call(body).map(|data| wire::Output { data });
        let outputs = outputs.take_until(wait_until_true(self.closed.clone()));
        Ok(Response::new(Box::pin(SendWrapper::new(outputs.map(Ok)))))
    }
}
