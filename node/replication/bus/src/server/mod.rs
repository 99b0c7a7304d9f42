//! The server side of the cluster bus: the gRPC endpoint through which peers reach all groups of a
//! node.

mod accept;
mod admin;
mod admission;
mod auth;
mod forwarding;
mod gateway;
mod inbound;
mod migration;
mod pubsub;

use std::future::Future;
use std::io;
use std::rc::Rc;

use futures::StreamExt as _;
use quoris_env::Transport;
use quoris_proto::admin::admin_server::AdminServer;
use quoris_proto::forwarding::forwarding_server::ForwardingServer;
use quoris_proto::gateway::gateway_server::GatewayServer;
use quoris_proto::migration::migration_server::MigrationServer;
use quoris_proto::pubsub::pub_sub_server::PubSubServer;
use quoris_proto::raft::raft_server::{Raft, RaftServer};
use quoris_types::RaftId;
use send_wrapper::SendWrapper;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Response};
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tower::util::MapResponseLayer;

pub(crate) use self::admin::decode_propose_result;
pub use self::admin::{Admin, Announcement, ProposeError, TopologyCopy, TransferError};
pub(crate) use self::admission::Caller;
pub use self::admission::{Admission, UNAUTHENTICATED_MAX};
pub use self::forwarding::{ForwardingHandler, GatewayFrames, LeaderFrames};
pub use self::gateway::{GatewayHandler, OutputStream};
pub(crate) use self::inbound::{CallerId, InboundConnections};
pub use self::migration::{ChunkAckStream, MigrationChunkStream, MigrationHandler};
pub use self::pubsub::{InterestStream, PubSubHandler, PublishStream};
use crate::client::peers::{
    CONNECTION_WINDOW, FRAME_BYTES, MESSAGE_BYTES_MAX, Peers, STREAM_WINDOW,
};

/// Names the responding node, so that a caller notices when an address has been reused.
const RESPONDER_HEADER: &str = "quoris-node";

/// Provides the Raft service, whose messages the bus does not interpret.
pub trait RaftHandler {
    type Service: Raft;

    /// Creates the service. It must end its streams when `closed` becomes true, because the bus
    /// waits for them before it shuts down.
    fn into_service(self, closed: watch::Receiver<bool>) -> Self::Service;
}

/// The services of the cluster bus. Run them with [`Bus::serve`].
pub struct Bus<G> {
    /// The groups that peers can call. Groups may be added and removed while serving.
    pub groups: G,
    /// Handles the RPCs other than replication.
    pub admin: Rc<dyn Admin>,
    /// Receives Pub/Sub messages from other nodes. If `None`, such streams are rejected.
    pub pubsub: Option<Rc<dyn PubSubHandler>>,
    /// Receives slots that migrate to this node's shard. If `None`, such streams are rejected.
    pub migrations: Option<Rc<dyn MigrationHandler>>,
    /// Runs the commands that other nodes forward. If `None`, such streams are rejected.
    pub forwarding: Option<Rc<dyn ForwardingHandler>>,
    /// Answers the calls of other gateways. If `None`, they are rejected.
    pub gateway: Option<Rc<dyn GatewayHandler>>,
    /// Supplies the secrets, TLS settings and timeouts, which are the same in both directions.
    pub peers: Peers,
    /// Limits unauthenticated connections. Shared by all listeners of the node.
    pub admission: Admission,
}

impl<G: RaftHandler> Bus<G> {
    /// Serves until `shutdown` completes, then ends the open streams.
    ///
    /// # Errors
    /// Returns an error if the server fails. A failed connection is only closed.
    pub async fn serve<T: Transport>(
        self,
        listener: T::Listener,
        shutdown: impl Future<Output = ()> + 'static,
    ) -> io::Result<()> {
        let (close, closed) = watch::channel(false);
        let authenticator = auth::Authenticator {
            tls: self.peers.tls().clone(),
            inbound: self.peers.inbound().clone(),
        };
        let connections = accept::connections::<T>(listener, self.peers.clone(), self.admission);
        let me = self.admin.raft_id();
        let add_responder_header = MapResponseLayer::new(move |mut response: Response<Body>| {
            set_responder(response.headers_mut(), me);
            response
        });
        let raft = RaftServer::new(self.groups.into_service(closed.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let admin = SendWrapper::new(self.admin);
        let migration = self.migrations.map(SendWrapper::new).map(|handler| {
            let service = migration::MigrationService {
                handler,
                admin: admin.clone(),
                closed: closed.clone(),
            };
            let server = MigrationServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX);
            InterceptedService::new(server, authenticator.clone())
        });
        let forwarding = self.forwarding.map(|handler| {
            let service = forwarding::ForwardingService {
                fatal_requests: self.peers.fatal_requests().clone(),
                handler: SendWrapper::new(handler),
                admin: admin.clone(),
                closed: closed.clone(),
            };
            let server =
                ForwardingServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX);
            InterceptedService::new(server, authenticator.clone())
        });
        let pubsub = self.pubsub.map(SendWrapper::new).map(|handler| {
            let service =
                pubsub::PubSubService { handler, admin: admin.clone(), closed: closed.clone() };
            let server = PubSubServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX);
            InterceptedService::new(server, authenticator.clone())
        });
        let gateway = self.gateway.map(SendWrapper::new).map(|handler| {
            let service =
                gateway::GatewayService { handler, admin: admin.clone(), closed: closed.clone() };
            let server = GatewayServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX);
            InterceptedService::new(server, authenticator.clone())
        });
        let admin = AdminServer::new(admin::AdminService(admin, self.peers.liveness().clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let shutdown_signal = SendWrapper::new(async move {
            shutdown.await;
            let _ = close.send(true);
        });
        let mut routes = Routes::builder();
        routes.add_service(InterceptedService::new(raft, authenticator.clone()));
        routes.add_service(InterceptedService::new(admin, authenticator));
        pubsub.map(|service| routes.add_service(service));
        migration.map(|service| routes.add_service(service));
        forwarding.map(|service| routes.add_service(service));
        gateway.map(|service| routes.add_service(service));
        let routes = routes.routes().prepare();

        // Dropping the set aborts the task.
        let mut shared_calls = JoinSet::new();
        if let Some(multiplexer) = self.peers.multiplexer() {
            let calls = multiplexer.register(me, self.peers.tls().clone(), routes.clone());
            let calls = calls.take_until(wait_until_true(closed));
            shared_calls.spawn(calls.for_each_concurrent(None, |call| call));
        }
        let keepalive = self.peers.timing().inbound_keepalive();
        Server::builder()
            .http2_keepalive_interval(Some(keepalive.interval))
            .http2_keepalive_timeout(Some(keepalive.timeout))
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME_BYTES)
            .layer(add_responder_header)
            .add_routes(routes)
            .serve_with_incoming_shutdown(connections, shutdown_signal)
            .await
            .map_err(io::Error::other)?;
        shared_calls.join_all().await;
        Ok(())
    }
}

pub(crate) fn set_responder(headers: &mut HeaderMap, node: RaftId) {
    headers.insert(RESPONDER_HEADER, node.into());
}

/// The node that sent a response, if its headers name one.
pub(crate) fn responder(headers: &HeaderMap) -> Option<RaftId> {
    headers.get(RESPONDER_HEADER)?.to_str().ok()?.parse().ok()
}

/// Completes when `flag` is true or its sender is dropped.
pub async fn wait_until_true(mut flag: watch::Receiver<bool>) {
    let _ = flag.wait_for(|is_true| *is_true).await;
}

/// Ends an inbound stream at its first error, which means that the connection is lost.
pub(crate) fn until_error<T>(stream: tonic::Streaming<T>) -> impl futures::Stream<Item = T> {
    stream.scan((), |(), item| std::future::ready(item.ok()))
}
