//! One outgoing HTTP/2 connection to a peer, and its reconnect policy.
//!
//! - A link has at most one connection attempt in progress. The attempt runs in its own task, so
//!   it survives the RPC that started it, and all RPCs on the link wait for the same attempt.
//! - Attempts are spaced by exponential backoff with jitter. The backoff is reset when the peer's
//!   address changes or a connection has outlived the longest delay. Merely connecting does not
//!   reset it, because a peer may accept connections and close them at once.
//! - [`Link::retry_now`] skips the current delay when there is evidence that the peer is back.
//! - The first pub/sub connection waits for the first control connection. Pings open those at a
//!   limited rate, so a starting cluster does not run all its handshakes at once.
//! - Every response names the node that sent it. A connection that reaches another node is
//!   discarded, so the next attempt resolves the address again.
//! - A link uses a [shared connection](crate::multiplexer) if both processes offer one.
//! - Every call carries the secret with which its connection was opened. When the node starts to
//!   present another secret, new calls use a new connection.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use hyper::body::Incoming;
use quoris_backoff::Backoff;
use quoris_types::RaftId;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};

use super::dial::Dialed;
use super::peers::{Peers, TrafficClass, origin};
use crate::liveness::Deadline;
use crate::multiplexer::{SharedConnection, TARGET_HEADER, relay};
use crate::server::{CallerId, responder};
use crate::tls::Credential;

/// The result of a connection attempt. The error is shared by all RPCs that waited for the attempt.
type ConnectResult = Result<Connection, Arc<io::Error>>;

#[derive(Clone)]
struct Connection {
    dialed: Dialed,
    /// Keeps a shared connection available to the other links of the process.
    shared: Option<Arc<SharedConnection>>,
    credential: Option<Arc<Credential>>,
    established_at: Instant,
}

impl Connection {
    fn has_presented_secret(&self, peers: &Peers) -> bool {
        let presented = peers.tls().presented();
        self.credential.as_ref().map(Arc::as_ptr) == presented.as_ref().map(Arc::as_ptr)
    }
}

/// The connection to one peer for one traffic class.
pub(super) struct Link {
    target: RaftId,
    class: TrafficClass,
    state: Mutex<State>,
    retry_now: Notify,
}

struct State {
    /// The address of `connection`, or of the latest attempt.
    address: String,
    connection: Option<Connection>,
    attempt: Option<Shared<BoxFuture<'static, ConnectResult>>>,
    backoff: Backoff,
    /// The earliest start of the next attempt.
    not_before: Option<Instant>,
    has_ever_connected: bool,
    /// When the latest probe started.
    probed_at: Option<Instant>,
}

impl State {
    fn reset_backoff(&mut self) {
        self.backoff.reset();
        self.not_before = None;
    }

    fn set_address(&mut self, address: &str) {
        if self.address != address {
            address.clone_into(&mut self.address);
            self.connection = None;
            self.reset_backoff();
        }
    }
}

impl Link {
    pub(super) fn new(target: RaftId, class: TrafficClass, backoff: Backoff) -> Self {
        let address = String::new();
        let state = State {
            address,
            connection: None,
            attempt: None,
            backoff,
            not_before: None,
            has_ever_connected: false,
            probed_at: None,
        };
        Self { target, class, state: Mutex::new(state), retry_now: Notify::new() }
    }

    /// Lets the next attempt start without delay. If it fails, the backoff continues where it was.
    pub(super) fn retry_now(&self) {
        self.state().not_before = None;
        self.retry_now.notify_waiters();
    }

    /// Sends an empty request on the open connection, unless it was opened or probed within
    /// `interval`, and closes the connection if there is no response of any kind by `deadline`.
    pub(super) fn probe(&self, interval: Duration, deadline: Deadline) {
        let mut state = self.state();
        let Some(Connection { mut dialed, established_at, .. }) = state.connection.clone() else {
            return;
        };
        if state.probed_at.unwrap_or(established_at).max(established_at).elapsed() < interval {
            return;
        }
        state.probed_at = Some(Instant::now());
        quoris_env::spawn(async move {
            let mut request = Request::new(Body::empty());
            *request.uri_mut() = origin();
            if deadline.run(dialed.sender.send_request(request)).await.is_err() {
                dialed.close_signal.close();
            }
        });
    }

    pub(super) fn has_ever_connected(&self) -> bool {
        self.state().has_ever_connected
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the mutex is not poisoned")
    }

    /// Returns the open connection, or else the outcome of the current or next attempt.
    async fn connection(self: &Arc<Self>, peers: &Peers) -> ConnectResult {
        let address = peers.address(self.target)?;
        let attempt = {
            let mut state = self.state();
            if state.attempt.is_none() {
                state.set_address(&address);
            }
            if let Some(connection) = state.connection.clone() {
                let is_current = connection.has_presented_secret(peers);
                if is_current && !connection.dialed.sender.is_closed() {
                    return Ok(connection);
                }
                state.connection = None;
                if !is_current || connection.established_at.elapsed() >= state.backoff.max_delay() {
                    state.reset_backoff();
                }
            }
            let start = || {
                let task = quoris_env::spawn(Arc::clone(self).reconnect(peers.clone()));
                let result = task.map(|joined| joined.map_err(io::Error::other)?);
                result.boxed().shared()
            };
            state.attempt.get_or_insert_with(start).clone()
        };
        attempt.await
    }

    async fn reconnect(self: Arc<Self>, peers: Peers) -> ConnectResult {
        let result = self.dial_after_backoff(&peers).await;
        {
            let mut state = self.state();
            state.attempt = None;
            state.connection = result.as_ref().ok().cloned();
            state.has_ever_connected |= result.is_ok();
        }
        if result.is_ok() && self.class == TrafficClass::Control {
            peers.retry_now_for_classes(self.target, |class| class != TrafficClass::Control);
            // Whatever broke the previous connection may have broken that one too.
            peers.probe_pubsub(self.target, true);
        }
        Ok(result?)
    }

    async fn dial_after_backoff(&self, peers: &Peers) -> io::Result<Connection> {
        loop {
            let retry_now = self.retry_now.notified();
            let address = peers.address(self.target)?;
            if self.class == TrafficClass::PubSub && !peers.has_contacted(self.target) {
                timeout(peers.timing().handshake_timeout(), retry_now).await?;
                continue;
            }
            let wait_until = {
                let (mut state, now) = (self.state(), Instant::now());
                state.set_address(&address);
                let wait_until = state.not_before.filter(|at| *at > now);
                if wait_until.is_none() {
                    state.not_before = Some(now + state.backoff.next_delay());
                }
                wait_until
            };
            if let Some(deadline) = wait_until {
                let _ = timeout_at(deadline, retry_now).await;
                continue;
            }
            tokio::select! {
                biased;
                result = self.dial(&address, peers) => return result,
                () = self.wait_for_new_address(&address, peers) => {}
            }
        }
    }

    async fn dial(&self, address: &str, peers: &Peers) -> io::Result<Connection> {
        let credential = peers.tls().presented();
        let shared = match (peers.multiplexer().filter(|it| it.is_shared(self.class)), &credential)
        {
            (Some(multiplexer), Some(credential)) => {
                multiplexer.connect(peers, (self.target, address), self.class, credential).await?
            }
            _ => None,
        };
        let timer = peers.timer_for(self.target);
        let dialed = match &shared {
            Some(shared) => shared.dialed.clone(),
            None => peers.dialer().dial(address, self.class, credential.as_deref(), timer).await?,
        };
        Ok(Connection { dialed, shared, credential, established_at: Instant::now() })
    }

    /// Completes when the peer is reported back at an address other than `address`.
    async fn wait_for_new_address(&self, address: &str, peers: &Peers) {
        loop {
            self.retry_now.notified().await;
            if peers.address(self.target).is_ok_and(|current| current != address) {
                return;
            }
        }
    }

    /// Stops using `connection`, unless it has been replaced already. It closes with its last RPC.
    fn discard(&self, connection: &Connection) {
        let is_same =
            |current: &mut Connection| current.established_at == connection.established_at;
        self.state().connection.take_if(is_same);
    }
}

/// A [`Link`] as the transport of a tonic client.
#[derive(Clone)]
pub struct Channel {
    pub(super) link: Arc<Link>,
    pub(super) peers: Peers,
}

impl tower::Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = tower::BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Self { link, peers } = self.clone();
        Box::pin(async move {
            let connection = link.connection(&peers).await;
            let mut connection =
                connection.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
            if let Some(credential) = &connection.credential {
                credential.secret.add_to(request.headers_mut());
            }
            if link.class != TrafficClass::Control {
                CallerId { node: peers.local_id(), class: link.class as u8 }
                    .add_to(request.headers_mut());
            }
            if connection.shared.is_some() {
                request.headers_mut().insert(TARGET_HEADER, link.target.into());
                let (body, forward) = relay(std::mem::take(request.body_mut()));
                *request.body_mut() = body;
                quoris_env::spawn(forward);
            }
            let response = connection.dialed.sender.send_request(request).await?;
            if responder(response.headers()).is_some_and(|node| node != link.target) {
                link.discard(&connection);
            }
            Ok(response)
        })
    }
}
