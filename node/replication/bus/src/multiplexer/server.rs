//! The incoming shared connections of a process, whose calls are passed to their target nodes.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::{Stream, StreamExt as _};
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quoris_env::Transport;
use quoris_types::RaftId;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::service::Routes;
use tower::ServiceExt as _;

use super::{Multiplexer, Preface, SHARED_WINDOW, TARGET_HEADER, relay};
use crate::client::peers::{FRAME_BYTES, STREAM_WINDOW};
use crate::server::{Caller, set_responder};
use crate::tls::{BusStream, BusTls, Peeked};
use crate::{Secret, Timing};

/// Calls that are queued for one node. Further ones wait until their callers give up.
const QUEUED_CALLS_MAX: usize = 64;
/// The responder of a call whose target does not run in this process.
const NO_NODE: RaftId = 0;

/// The other end of a shared connection.
#[derive(Clone)]
struct Remote {
    source: IpAddr,
    secret: Secret,
    is_encrypted: bool,
}

struct Call {
    request: Request<Incoming>,
    source: IpAddr,
    response: oneshot::Sender<Response<Body>>,
}

/// A bus listener of a running node.
struct Endpoint {
    node: RaftId,
    tls: BusTls,
    calls: mpsc::Sender<Call>,
}

#[derive(Default)]
pub(super) struct Endpoints(Mutex<Vec<Endpoint>>);

impl Endpoints {
    fn running(&self) -> MutexGuard<'_, Vec<Endpoint>> {
        let mut endpoints = self.0.lock().expect("the mutex is not poisoned");
        endpoints.retain(|endpoint| !endpoint.calls.is_closed());
        endpoints
    }

    /// Returns the target of `request`, if it would accept a dedicated connection from `remote`.
    fn find(
        &self,
        request: &Request<Incoming>,
        remote: &Remote,
    ) -> Option<(RaftId, mpsc::Sender<Call>)> {
        let node = request.headers().get(TARGET_HEADER)?.to_str().ok()?.parse().ok()?;
        let is_target = |endpoint: &&Endpoint| {
            endpoint.node == node && endpoint.tls.accepts(&remote.secret, remote.is_encrypted)
        };
        Some((node, self.running().iter().find(is_target)?.calls.clone()))
    }

    /// Runs on an I/O thread. A request for `/` only asks whether its target is here.
    async fn dispatch(&self, request: Request<Incoming>, remote: &Remote) -> Response<Body> {
        let forward = async {
            let (node, calls) = self.find(&request, remote)?;
            if request.uri().path() == "/" {
                return Some((node, Response::default()));
            }
            let (response, receiver) = oneshot::channel();
            calls.send(Call { request, source: remote.source, response }).await.ok()?;
            Some((node, receiver.await.ok()?))
        };
        let not_running = || (NO_NODE, Status::unavailable("the node is not running").into_http());
        let (node, mut response) = forward.await.unwrap_or_else(not_running);
        set_responder(response.headers_mut(), node);
        response
    }
}

impl Multiplexer {
    /// Serves a connection whose `preface` has been verified with `secret`, until it is closed.
    pub(crate) fn accept<T: Transport>(
        &self,
        mut stream: Peeked<BusStream<T::Stream>>,
        preface: &Preface,
        (source, secret): (IpAddr, Secret),
        timing: Timing,
    ) {
        let Some(thread) = self.threads.get(&preface.class) else { return };
        let remote = Remote { source, secret, is_encrypted: stream.get_mut().is_encrypted() };
        let (endpoints, keepalive) = (Arc::clone(&self.endpoints), timing.inbound_keepalive());
        let service = service_fn(move |request| {
            let (endpoints, remote) = (Arc::clone(&endpoints), remote.clone());
            async move { Ok::<_, Infallible>(endpoints.dispatch(request, &remote).await) }
        });
        let serve = async move {
            T::move_to_current_runtime(stream.get_mut().get_mut())?;
            Preface::accept(&mut stream).await?;
            let connection = Builder::new(TokioExecutor::new())
                .timer(TokioTimer::new())
                .auto_date_header(false)
                .keep_alive_interval(keepalive.interval)
                .keep_alive_timeout(keepalive.timeout)
                .initial_stream_window_size(STREAM_WINDOW)
                .initial_connection_window_size(SHARED_WINDOW)
                .max_frame_size(FRAME_BYTES)
                // The peer is authenticated, and has streams for every pair of nodes.
                .max_concurrent_streams(None)
                .max_pending_accept_reset_streams(usize::MAX)
                .max_local_error_reset_streams(None)
                .serve_connection(TokioIo::new(stream), service);
            connection.await.map_err(io::Error::other)
        };
        thread.spawn(async {
            if let Err(error) = serve.await {
                tracing::debug!(%error, "shared bus connection failed");
            }
        });
    }

    /// Makes `node` reachable over shared connections, until the returned stream is dropped. Each
    /// item serves one call, and must run on the node's thread.
    pub(crate) fn register(
        &self,
        node: RaftId,
        tls: BusTls,
        routes: Routes,
    ) -> impl Stream<Item = impl Future<Output = ()> + use<>> + use<> {
        let (sender, mut calls) = mpsc::channel(QUEUED_CALLS_MAX);
        self.endpoints.running().push(Endpoint { node, tls, calls: sender });
        let calls = futures::stream::poll_fn(move |cx| calls.poll_recv(cx));
        calls.map(move |call| serve_call(call, routes.clone()))
    }
}

async fn serve_call(Call { mut request, source, mut response }: Call, routes: Routes) {
    // The call stands in for a connection, so that it can be closed on its own.
    let caller = Caller::new(source);
    request.extensions_mut().insert(Arc::clone(&caller));
    let respond = async {
        let result = tokio::select! {
            biased;
            () = response.closed() => return,
            Ok(result) = routes.oneshot(request) => result,
        };
        let (head, body) = result.into_parts();
        let (body, forward) = relay(body);
        if response.send(Response::from_parts(head, body)).is_ok() {
            forward.await;
        }
    };
    tokio::select! {
        biased;
        () = caller.close_signal.closed() => {}
        () = respond => {}
    }
}
