//! Socket operations that work with any transport. The TCP-specific ones do nothing on simulated
//! streams.

use std::any::Any;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// A byte stream. The cost of dynamic dispatch is negligible next to the system call.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Socket for S {}

/// Returns the port of a real TCP listener.
pub(super) fn port_of(listener: &dyn Any) -> Option<u16> {
    let listener = listener.downcast_ref::<TcpListener>()?;
    listener.local_addr().ok().map(|address| address.port())
}

/// The address that a client connected to.
pub(super) fn local_address(stream: &dyn Any) -> Option<SocketAddr> {
    stream.downcast_ref::<TcpStream>()?.local_addr().ok()
}

/// Returns the file descriptor of a real TCP stream, otherwise -1.
pub(super) fn descriptor(stream: &dyn Any) -> i32 {
    stream.downcast_ref::<TcpStream>().map_or(-1, AsRawFd::as_raw_fd)
}

/// Enables TCP keepalive probes after `idle`.
pub(super) fn keep_alive(stream: &dyn Any, idle: Option<Duration>) {
    let Some(stream) = stream.downcast_ref::<TcpStream>() else { return };
    let Some(idle) = idle else { return };
    let interval = (idle / 3).max(Duration::from_secs(1));
    let probes = TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(3);
    // The connection still works without keepalive.
    let _ = SockRef::from(stream).set_tcp_keepalive(&probes);
}
