//! A single connection attempt: TCP, TLS and the HTTP/2 preface, each with a timeout.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use futures::future::BoxFuture;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quoris_env::Transport;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::body::Body;

use super::names::name_and_port;
use super::peers::{CONNECTION_WINDOW, STREAM_WINDOW, TrafficClass};
use crate::liveness::KeepaliveTimer;
use crate::multiplexer::{Preface, SHARED_WINDOW};
use crate::timing::Timing;
use crate::tls::{BusStream, BusTls, CloseSignal, Credential};

/// Concurrent outgoing handshakes per traffic class. Classes do not share the limit, so that the
/// many pub/sub connections of a large cluster cannot delay replication.
const HANDSHAKES_MAX: usize = 8;

/// An open connection.
#[derive(Clone)]
pub(crate) struct Dialed {
    pub(crate) sender: SendRequest<Body>,
    pub(crate) close_signal: Arc<CloseSignal>,
    pub(crate) is_encrypted: bool,
}

/// A [`Dialer`] as a trait object, which hides its transport type.
pub(crate) trait Dial: Send + Sync {
    fn dial<'a>(
        &'a self,
        address: &'a str,
        class: TrafficClass,
        credential: Option<&'a Credential>,
        timer: KeepaliveTimer,
    ) -> BoxFuture<'a, io::Result<Dialed>>;

    /// Opens a shared connection. Returns `None` if the server does not accept `preface`.
    fn dial_shared<'a>(
        &'a self,
        address: &'a str,
        credential: &'a Credential,
        preface: Preface,
        timer: KeepaliveTimer,
    ) -> BoxFuture<'a, io::Result<Option<Dialed>>>;

    /// Opens a TCP connection and closes it again.
    fn probe<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>>;

    /// Looks up the addresses of `"host:port"`.
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>>;

    /// Returns a dialer whose handshakes do not wait for those of this one, which may be stalled.
    fn for_other_thread(&self) -> Arc<dyn Dial>;
}

pub(super) struct Dialer<T> {
    transport: T,
    tls: BusTls,
    timing: Timing,
    handshakes: [Semaphore; TrafficClass::COUNT],
}

impl<T: Transport> Dialer<T> {
    pub(super) fn new(transport: T, tls: BusTls, timing: Timing) -> Self {
        let handshakes = std::array::from_fn(|_| Semaphore::new(HANDSHAKES_MAX));
        Self { transport, tls, timing, handshakes }
    }

    async fn connect_tcp(&self, address: &str) -> io::Result<T::Stream> {
        // Name resolution can take much longer than a TCP handshake.
        let (is_hostname, timing) = (address.parse::<SocketAddr>().is_err(), self.timing);
        let limit = if is_hostname { timing.handshake_timeout() } else { timing.connect_timeout() };
        timeout(limit, self.transport.connect(address)).await?
    }

    /// Opens a TCP connection and performs the TLS handshake, if encryption is enabled.
    async fn connect(
        &self,
        address: &str,
        class: TrafficClass,
        credential: Option<&Credential>,
        timer: &KeepaliveTimer,
    ) -> io::Result<BusStream<T::Stream>> {
        let (timing, stream) = (self.timing, self.connect_tcp(address).await?);
        let permit = self.handshakes[class as usize].acquire().await.map_err(io::Error::other)?;
        let deadline = timer.deadline(timing.handshake_timeout());
        let mut handshake =
            pin!(async { deadline.run(self.tls.connect(stream, address, credential)).await? });
        // A frozen peer accepts TCP connections but never replies. Its handshake continues without
        // the permit, so that it does not keep this node from reaching healthy peers.
        let result_with_permit = timeout(timing.handshake_slot_timeout(), &mut handshake).await;
        drop(permit);
        match result_with_permit {
            Ok(result) => result,
            Err(_) => handshake.await,
        }
    }

    /// Starts HTTP/2 in a task of the current runtime. `window` is the connection's flow-control
    /// window in bytes.
    async fn start_http2(
        &self,
        stream: BusStream<T::Stream>,
        class: TrafficClass,
        window: u32,
        timer: KeepaliveTimer,
    ) -> io::Result<Dialed> {
        let keepalive = if class == TrafficClass::Control {
            self.timing.control_keepalive()
        } else {
            self.timing.keepalive()
        };
        // See `Peers::probe_pubsub`.
        let interval = Some(keepalive.interval).filter(|_| class != TrafficClass::PubSub);
        let (close_signal, is_encrypted) = (stream.close_signal(), stream.is_encrypted());
        // Forwarding paces itself, in bursts of almost a whole window. HTTP/2 renews a window only
        // once half of it has been used.
        let stream_window = STREAM_WINDOW * if class == TrafficClass::Forwarding { 2 } else { 1 };
        let http2 = Builder::new(TokioExecutor::new())
            .timer(timer)
            .keep_alive_interval(interval)
            .keep_alive_timeout(keepalive.timeout)
            .initial_stream_window_size(stream_window)
            .initial_connection_window_size(window)
            .handshake(TokioIo::new(stream));
        let (sender, connection) = http2.await.map_err(io::Error::other)?;
        quoris_env::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "bus connection failed");
            }
        });
        Ok(Dialed { sender, close_signal, is_encrypted })
    }
}

impl<T: Transport> Dial for Dialer<T> {
    fn dial<'a>(
        &'a self,
        address: &'a str,
        class: TrafficClass,
        credential: Option<&'a Credential>,
        timer: KeepaliveTimer,
    ) -> BoxFuture<'a, io::Result<Dialed>> {
        Box::pin(async move {
            let stream = self.connect(address, class, credential, &timer).await?;
            self.start_http2(stream, class, CONNECTION_WINDOW, timer).await
        })
    }

    fn dial_shared<'a>(
        &'a self,
        address: &'a str,
        credential: &'a Credential,
        preface: Preface,
        timer: KeepaliveTimer,
    ) -> BoxFuture<'a, io::Result<Option<Dialed>>> {
        Box::pin(async move {
            let mut stream = self.connect(address, preface.class, Some(credential), &timer).await?;
            let deadline = timer.deadline(self.timing.handshake_timeout());
            if !deadline.run(preface.send(&mut stream)).await? {
                return Ok(None);
            }
            self.start_http2(stream, preface.class, SHARED_WINDOW, timer).await.map(Some)
        })
    }

    fn probe<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { self.connect_tcp(address).await.map(drop) })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move {
            let Some((host, port)) = name_and_port(address) else {
                return Ok(address.parse().into_iter().collect());
            };
            let ips = self.transport.resolve(host).await?;
            Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
        })
    }

    fn for_other_thread(&self) -> Arc<dyn Dial> {
        Arc::new(Self::new(self.transport.for_other_thread(), self.tls.clone(), self.timing))
    }
}
