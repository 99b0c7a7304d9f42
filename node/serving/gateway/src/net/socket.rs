//! Socket operations that work with any transport. The TCP-specific ones do nothing on simulated
//! streams.

use std::any::Any;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use quoris_config::Config;
use quoris_topology::NodeId;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// A byte stream. The cost of dynamic dispatch is negligible next to the system call.
pub trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Socket for S {}

/// Returns the port of a real TCP listener.
pub(crate) fn port_of(listener: &dyn Any) -> Option<u16> {
    let listener = listener.downcast_ref::<TcpListener>()?;
    listener.local_addr().ok().map(|address| address.port())
}

/// The address that a client connected to.
pub(crate) fn local_address(stream: &dyn Any) -> Option<SocketAddr> {
    stream.downcast_ref::<TcpStream>()?.local_addr().ok()
}

/// Returns the file descriptor of a real TCP stream, otherwise -1.
pub(crate) fn descriptor(stream: &dyn Any) -> i32 {
    stream.downcast_ref::<TcpStream>().map_or(-1, AsRawFd::as_raw_fd)
}

/// Enables TCP keepalive probes after `idle`.
pub(crate) fn keep_alive(stream: &dyn Any, idle: Option<Duration>) {
    let Some(stream) = stream.downcast_ref::<TcpStream>() else { return };
    let Some(idle) = idle else { return };
    let interval = (idle / 3).max(Duration::from_secs(1));
    let probes = TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(3);
    // The connection still works without keepalive.
    let _ = SockRef::from(stream).set_tcp_keepalive(&probes);
}

/// The client ports; 0 means disabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    /// `port`.
    pub plain: u16,
    /// `tls-port`.
    pub tls: u16,
    /// `standalone-port`.
    pub standalone: u16,
    /// `standalone-tls-port`.
    pub standalone_tls: u16,
    /// `sentinel-port`.
    pub sentinel: u16,
    /// `sentinel-tls-port`.
    pub sentinel_tls: u16,
    /// `sentinel-replica-port`.
    pub replica: u16,
    /// `sentinel-replica-tls-port`.
    pub replica_tls: u16,
}

/// The security levels of a connection, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Security {
    Plaintext,
    Tls,
    /// TLS with a verified client certificate.
    MutualTls,
}

/// A client whose connection another part of the process has accepted.
#[derive(Clone, Copy, Debug)]
pub struct RelayedPeer {
    pub address: SocketAddr,
    pub security: Security,
}

/// The kind of client that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    Cluster,
    Standalone,
    Sentinel,
}

/// The listener that has accepted a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListenerInfo {
    /// The address with the port that was actually bound.
    pub address: SocketAddr,
    pub kind: ListenerKind,
    pub is_encrypted: bool,
    /// It is `sentinel-replica-port` or its TLS port.
    pub reports_replica: bool,
    /// The node that owns the listener, if that is another one of the process.
    pub sibling: Option<NodeId>,
}

impl Ports {
    /// Returns the configured ports.
    pub fn from_config(config: &Config) -> Self {
        Ports {
            plain: config.port(),
            tls: config.tls_port(),
            standalone: config.standalone_port(),
            standalone_tls: config.standalone_tls_port(),
            sentinel: config.sentinel_port(),
            sentinel_tls: config.sentinel_tls_port(),
            replica: config.sentinel_replica_port(),
            replica_tls: config.sentinel_replica_tls_port(),
        }
    }

    pub(crate) fn has_sentinel(self) -> bool {
        self.sentinel != 0 || self.sentinel_tls != 0
    }

    /// Like [`Ports::main`], for the standalone port. 0 if that is disabled.
    pub fn main_standalone(self) -> u16 {
        let ports = [self.standalone, self.standalone_tls, self.replica, self.replica_tls];
        ports.into_iter().find(|port| *port != 0).unwrap_or(0)
    }

    /// Returns the plain port, or the TLS port if that is disabled.
    pub fn main(self) -> u16 {
        if self.plain == 0 { self.tls } else { self.plain }
    }
}

/// `host:port`, with brackets around an IPv6 address.
pub fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
