//! Client for the forwarding service of the cluster bus.

use std::io;

use futures::stream::{self, StreamExt as _};
use quoris_proto::forwarding as wire;
use quoris_types::RaftId;
use send_wrapper::SendWrapper;
use tokio::sync::oneshot;

use super::admin::rpc_error;
use super::peers::{Peers, TrafficClass};
use crate::fatal_requests::ForwardedId;
use crate::server::{GatewayFrames, LeaderFrames};

impl Peers {
    pub(crate) async fn report_fatal(
        &self,
        gateway: RaftId,
        request: ForwardedId,
    ) -> io::Result<()> {
        let ForwardedId { session, client, number } = request;
        let report = wire::FatalRequest { session, id: Some(wire::RequestId { client, number }) };
        // A connection of another class would replace that of the node thread.
        let mut client = self.forwarding_client(gateway, TrafficClass::Control)?;
        client.report_fatal(report).await.map(drop).map_err(|status| rpc_error(&status))
    }

    /// Opens a forwarding stream to the node `open.to` and sends `frames` on it. Dropping the
    /// result, or this future, also ends `frames`.
    ///
    /// # Errors
    /// Returns an error if the node is unreachable or rejects the stream.
    pub async fn open_forwarding_stream(
        &self,
        open: wire::Open,
        frames: GatewayFrames,
    ) -> io::Result<LeaderFrames> {
        let mut client = self.forwarding_client(open.to, TrafficClass::Forwarding)?;
        let first = wire::GatewayFrame { open: Some(open), messages: Vec::new(), flow: None };
        // The connection's task owns the request body, and stays open for as long as that does.
        let (open_guard, dropped) = oneshot::channel::<()>();
        let outbound = stream::iter([first]).chain(SendWrapper::new(frames)).take_until(dropped);
        let response = client.forward(outbound).await.map_err(|status| rpc_error(&status))?;
        let inbound = response.into_inner();
        Ok(inbound.scan(open_guard, |_, frame| std::future::ready(frame.ok())).boxed_local())
    }
}
