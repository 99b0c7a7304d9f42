//! The network abstraction: TCP in production, a simulated network in simulation. All code above it
//! is the same in both.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicUsize, Ordering};

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, lookup_host};

/// Opens and accepts connections.
pub trait Transport: Clone + Send + Sync + 'static {
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;
    type Listener: Send + 'static;

    /// Opens a connection to `address`, which is `"host:port"`.
    fn connect(&self, address: &str) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Looks up the addresses of a DNS name.
    fn resolve(&self, host: &str) -> impl Future<Output = io::Result<Vec<IpAddr>>> + Send {
        async move { Ok(lookup_host((host, 0)).await?.map(|address| address.ip()).collect()) }
    }

    /// Listens at `address`.
    fn bind(&self, address: SocketAddr) -> impl Future<Output = io::Result<Self::Listener>> + Send;

    /// Accepts the next connection and returns it with the peer's address.
    fn accept(
        listener: &mut Self::Listener,
    ) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;

    /// Returns the transport for a thread other than the node thread. A simulation needs it to tell
    /// which connections a stall affects.
    #[must_use]
    fn for_other_thread(&self) -> Self {
        self.clone()
    }

    /// Makes the calling thread's runtime wait for the stream's events, instead of the runtime that
    /// opened it. The default suits streams that are not tied to a runtime.
    ///
    /// # Errors
    /// Returns an error if the process is out of file descriptors.
    fn move_to_current_runtime(_stream: &mut Self::Stream) -> io::Result<()> {
        Ok(())
    }
}

/// Listen backlog. The kernel may cap it.
const BACKLOG: i32 = 1024;

/// TCP over tokio, with `TCP_NODELAY`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tcp;

/// See [`Tcp::reserve_descriptors_from`]. Global because the descriptor table belongs to the
/// process.
static FIRST_RESERVED_DESCRIPTOR: AtomicUsize = AtomicUsize::new(usize::MAX);

impl Tcp {
    /// Reserves the descriptor numbers from `first` up to the process's limit for files.
    ///
    /// The kernel always assigns the lowest free number, so a connection gets a reserved one only
    /// when all others are in use. Such a connection is closed at once, whatever its kind or
    /// direction.
    pub fn reserve_descriptors_from(first: usize) {
        FIRST_RESERVED_DESCRIPTOR.store(first, Ordering::Relaxed);
    }
}

/// Closes `stream` if it has a reserved descriptor.
fn check_descriptor(stream: TcpStream) -> io::Result<TcpStream> {
    if stream.as_raw_fd() as usize >= FIRST_RESERVED_DESCRIPTOR.load(Ordering::Relaxed) {
        return Err(io::Error::other("too many open connections; raise ulimit -n"));
    }
    Ok(stream)
}

impl Transport for Tcp {
    type Stream = TcpStream;
    type Listener = TcpListener;

    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let stream = check_descriptor(TcpStream::connect(address).await?)?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn bind(&self, address: SocketAddr) -> io::Result<TcpListener> {
        let domain = Domain::for_address(address);
        let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
        if domain == Domain::IPV6 {
            // Otherwise binding `::` would also claim the port on `0.0.0.0`, and one of the two
            // binds would fail.
            socket.set_only_v6(true)?;
        }
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        TcpListener::from_std(socket.into())
    }

    async fn accept(listener: &mut TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
        loop {
            let (stream, peer) = listener.accept().await?;
            if let Ok(stream) = check_descriptor(stream) {
                stream.set_nodelay(true)?;
                return Ok((stream, peer));
            }
        }
    }

    fn move_to_current_runtime(stream: &mut TcpStream) -> io::Result<()> {
        let duplicate = TcpStream::from_std(SockRef::from(&*stream).try_clone()?.into())?;
        *stream = check_descriptor(duplicate)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn ipv4_and_ipv6_can_bind_the_same_port() {
        let ipv4_listener =
            Tcp.bind((Ipv4Addr::UNSPECIFIED, 0).into()).await.expect("a port is free");
        let port = ipv4_listener.local_addr().expect("the listener is bound").port();
        // IPv6 may be unavailable on this machine, but the port must not be in use.
        match Tcp.bind((Ipv6Addr::UNSPECIFIED, port).into()).await {
            Ok(ipv6_listener) => {
                assert_eq!(ipv6_listener.local_addr().expect("the listener is bound").port(), port)
            }
            Err(error) => assert_ne!(error.kind(), io::ErrorKind::AddrInUse),
        }
    }
}
