//! The [`Transport`] implementation for the simulated network.
//!
//! turmoil does not retransmit, so a connection that loses a segment in a partition never delivers
//! more data in that direction. This models a connection that a firewall has forgotten. Such a
//! connection cannot acknowledge data either, so the opposite direction stops too when the partition
//! ends. Otherwise its traffic would hide the failure from every keepalive.

use std::future::{Future, poll_fn};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use quoris_env::Transport;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use turmoil::net::{TcpListener, TcpStream};

use crate::node_thread::NodeThread;

/// The highest latency of any run. A partition also drops the segments that are in flight.
pub const LATENCY_MAX: Duration = Duration::from_millis(20);

/// Under turmoil a refused connection fails instantly and leaks its port. Without this delay, a
/// retry loop would exhaust the ports while no simulated time passes.
const CONNECT_FAILURE_DELAY: Duration = Duration::from_millis(20);

/// One machine's TCP over turmoil.
#[derive(Clone, Debug, Default)]
pub struct SimulatedTcp {
    outages: Arc<Mutex<Vec<Outage>>>,
    /// If the resolver is down, the time after which a lookup fails.
    resolver_failure: Arc<Mutex<Option<Duration>>>,
    /// The thread that serves the connections.
    thread: NodeThread,
}

/// A period of simulated time in which the segments to `peer` are lost.
#[derive(Debug)]
struct Outage {
    peer: IpAddr,
    start: Duration,
    end: Option<Duration>,
}

impl SimulatedTcp {
    /// Returns a transport whose connections stop while `thread` is stalled.
    pub fn on_thread(&self, thread: NodeThread) -> Self {
        Self { thread, ..self.clone() }
    }

    /// Records that the network starts to drop this machine's segments to `peer`.
    pub fn on_partition(&self, peer: IpAddr, now: Duration) {
        self.outages().push(Outage { peer, start: now.saturating_sub(LATENCY_MAX), end: None });
    }

    pub fn on_repair(&self, peer: IpAddr, now: Duration) {
        for outage in self.outages().iter_mut().filter(|outage| outage.peer == peer) {
            outage.end.get_or_insert(now);
        }
    }

    /// Makes every lookup fail after `delay`; `None` restores the resolver.
    pub fn set_resolver_failure(&self, delay: Option<Duration>) {
        *self.resolver_failure.lock().expect("the mutex is not poisoned") = delay;
    }

    fn outages(&self) -> MutexGuard<'_, Vec<Outage>> {
        self.outages.lock().expect("the mutex is not poisoned")
    }

    fn wrap(&self, stream: TcpStream) -> io::Result<SimulatedStream> {
        let (peer, transport) = (stream.peer_addr()?.ip(), self.clone());
        Ok(SimulatedStream { stream, peer, transport, written_at: None })
    }
}

impl Transport for SimulatedTcp {
    type Stream = SimulatedStream;
    type Listener = SimulatedListener;

    fn connect(&self, address: &str) -> impl Future<Output = io::Result<Self::Stream>> + Send {
        let address = address.to_owned();
        async move {
            let stream = TcpStream::connect(address).await;
            if stream.is_err() {
                tokio::time::sleep(CONNECT_FAILURE_DELAY).await;
            }
            self.wrap(stream?)
        }
    }

    async fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let failure = *self.resolver_failure.lock().expect("the mutex is not poisoned");
        let Some(delay) = failure else { return Ok(vec![turmoil::lookup(host)]) };
        tokio::time::sleep(delay).await;
        Err(io::Error::other("the resolver is down"))
    }

    async fn bind(&self, address: SocketAddr) -> io::Result<Self::Listener> {
        Ok(SimulatedListener::new(TcpListener::bind(address).await?, self.clone()))
    }

    async fn accept(listener: &mut Self::Listener) -> io::Result<(Self::Stream, SocketAddr)> {
        let (stream, peer) = listener.backlog.recv().await.expect("the socket is open")?;
        Ok((listener.transport.wrap(stream)?, peer))
    }

    fn for_other_thread(&self) -> Self {
        self.on_thread(NodeThread::default())
    }

    fn move_to_current_runtime(stream: &mut Self::Stream) -> io::Result<()> {
        stream.transport = stream.transport.for_other_thread();
        Ok(())
    }
}

/// Completes handshakes while the node thread is stalled, as a kernel does. turmoil completes one
/// only in `accept`.
pub struct SimulatedListener {
    backlog: mpsc::UnboundedReceiver<io::Result<(TcpStream, SocketAddr)>>,
    /// Owns the socket. An aborted task would release the port too late for a restart.
    accept_loop: Arc<Mutex<Option<BoxFuture<'static, ()>>>>,
    transport: SimulatedTcp,
}

impl SimulatedListener {
    fn new(socket: TcpListener, transport: SimulatedTcp) -> Self {
        let (sender, backlog) = mpsc::unbounded_channel();
        let accept_loop = async move { while sender.send(socket.accept().await).is_ok() {} };
        let listener = Self {
            backlog,
            accept_loop: Arc::new(Mutex::new(Some(Box::pin(accept_loop)))),
            transport,
        };
        let shared = Arc::clone(&listener.accept_loop);
        tokio::spawn(poll_fn(move |cx| {
            let mut accept_loop = shared.lock().expect("the mutex is not poisoned");
            accept_loop.as_mut().map_or(Poll::Ready(()), |it| it.as_mut().poll(cx))
        }));
        listener
    }
}

impl Drop for SimulatedListener {
    fn drop(&mut self) {
        self.accept_loop.lock().expect("the mutex is not poisoned").take();
    }
}

pub struct SimulatedStream {
    stream: TcpStream,
    peer: IpAddr,
    transport: SimulatedTcp,
    /// The simulated time of the first write that was lost, or else of the latest write.
    written_at: Option<Duration>,
}

impl SimulatedStream {
    /// If a write was lost, returns whether its outage has ended.
    fn has_outage_ended(&self) -> Option<bool> {
        let at = self.written_at?;
        let is_cause = |outage: &&Outage| {
            outage.peer == self.peer && outage.start <= at && outage.end.is_none_or(|end| at < end)
        };
        Some(self.transport.outages().iter().find(is_cause)?.end.is_some())
    }
}

impl AsyncRead for SimulatedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.transport.thread.poll_running(cx));
        let start = buf.filled().len();
        loop {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
            if buf.filled().len() == start || self.has_outage_ended() != Some(true) {
                return Poll::Ready(Ok(()));
            }
            buf.set_filled(start);
        }
    }
}

impl AsyncWrite for SimulatedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.transport.thread.poll_running(cx));
        if self.has_outage_ended().is_none() {
            self.written_at = turmoil::sim_elapsed();
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
