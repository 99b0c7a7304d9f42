//! Client for the gateway service of the cluster bus.

use std::io;

use futures::StreamExt as _;
use quoris_proto::gateway as wire;

use super::admin::rpc_error;
use super::peers::Peers;
use crate::server::{OutputStream, until_error};

impl Peers {
    /// Sends `request` to the node that it names. The outputs end when the connection closes.
    ///
    /// # Errors
    /// Returns an error if that node is unreachable or rejects the call.
    pub async fn call_gateway(&self, request: wire::Request) -> io::Result<OutputStream> {
        let response = self.gateway_client(request.to)?.call(request).await;
        let outputs = response.map_err(|status| rpc_error(&status))?.into_inner();
        Ok(until_error(outputs).map(|output| output.data).boxed_local())
    }
}
