//! Accepts client connections and enforces `maxclients` and protected mode.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{AbortHandle, Abortable};
use quoris_config::{Config, TlsClientAuth};
use quoris_engine::CommandError;
use quoris_env::{SpawnBoxed as _, Transport};
use quoris_forwarding::gateway::Client;
use tokio::io::{AsyncWriteExt as _, DuplexStream};
use tokio::task::{JoinSet, yield_now};
use tokio::time::Instant;

use super::serve;
use super::spread::pass_on;
use crate::gateway::Gateway;
use crate::net::socket::{
    ListenerInfo, ListenerKind, RelayedPeer, Security, Socket, descriptor, keep_alive,
    local_address, port_of,
};
use crate::registry::node_error;
use crate::session::unauthenticated::{CloseHandle, UnauthenticatedGuard};
use crate::session::{Endpoint, Origin, Session};

/// Delay after a failed `accept`, for example when file descriptors are exhausted.
pub(super) const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The accept loop of one bound address.
pub(crate) struct Acceptor<T: Transport> {
    inner: T::Listener,
    pub(crate) info: ListenerInfo,
}

/// Properties of a connection that are known before its first command.
struct ConnectionInfo {
    endpoint: Endpoint,
    kind: ListenerKind,
    /// The common name in the client's TLS certificate.
    common_name: Option<Vec<u8>>,
    /// Issued for the TLS handshake, if there was one.
    guard: Option<UnauthenticatedGuard>,
}

/// Binds an address. Port 0 selects a free port.
pub(crate) async fn listen<T: Transport>(
    transport: &T,
    mut info: ListenerInfo,
) -> io::Result<Acceptor<T>> {
    let inner = transport.bind(info.address).await?;
    info.address.set_port(port_of(&inner).unwrap_or(info.address.port()));
    Ok(Acceptor { inner, info })
}

impl<T: Transport> Acceptor<T> {
    /// Accepts connections until dropped, which also aborts TLS handshakes in progress.
    pub(crate) async fn run(mut self, gateway: Rc<Gateway>) {
        let mut handshakes = JoinSet::new();
        loop {
            tokio::select! {
                accepted = T::accept(&mut self.inner) => match accepted {
                    Ok((stream, peer)) => {
                        if let Some(stream) = pass_on(&gateway, (stream, peer), self.info).await {
                            admit(&gateway, (stream, peer), self.info, &mut handshakes).await;
                        }
                    }
                    Err(error) => {
                        tracing::warn!(address = %self.info.address, %error, "failed to accept a client connection");
                        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    }
                },
                Some(_) = handshakes.join_next() => {}
            }
        }
    }
}

/// Rejects an accepted connection, or starts its TLS handshake or its session.
pub(super) async fn admit(
    gateway: &Rc<Gateway>,
    (stream, peer): (impl Socket + 'static, SocketAddr),
    listener: ListenerInfo,
    handshakes: &mut JoinSet<()>,
) {
    let is_full = count_connection(gateway);
    if !is_full {
        open(gateway, (stream, peer), listener, handshakes);
    } else if listener.is_encrypted {
        // An error reply would need a TLS handshake first, which is too expensive at the limit.
        gateway.stats.connections_rejected.update(|count| count + 1);
        drop(stream);
    } else {
        reject(gateway, stream, node_error::MAX_CLIENTS);
    }
    if evict_unauthenticated(gateway) || is_full {
        // Let the closed connection release its descriptor, and let earlier ones authenticate
        // before they become the oldest.
        yield_now().await;
    }
}

fn open(
    gateway: &Rc<Gateway>,
    (stream, peer): (impl Socket + 'static, SocketAddr),
    listener: ListenerInfo,
    handshakes: &mut JoinSet<()>,
) {
    keep_alive(&stream, gateway.config.borrow().tcp_keepalive());
    let info = ConnectionInfo {
        endpoint: Endpoint {
            peer,
            local: local_address(&stream).unwrap_or(listener.address),
            descriptor: descriptor(&stream),
            is_encrypted: listener.is_encrypted,
            reports_replica: listener.reports_replica,
            accepted_by: listener.sibling,
        },
        kind: listener.kind,
        common_name: None,
        guard: None,
    };
    if !listener.is_encrypted {
        return start_session(gateway, stream, info);
    }
    let gateway = Rc::clone(gateway);
    let (abort, registration) = AbortHandle::new_pair();
    let mut guard =
        gateway.clients.unauthenticated.register(peer.ip(), CloseHandle::Handshake(abort));
    handshakes.spawn_boxed(async move {
        let charge = |bytes| gateway.clients.unauthenticated.charge(&guard, bytes);
        let handshake = Abortable::new(gateway.tls.handshake(stream, peer, charge), registration);
        let Ok(Some((common_name, stream))) = handshake.await else { return };
        // Other clients may have taken the last slots during the handshake.
        if gateway.clients.free_slots() == 0 {
            reject(&gateway, stream, node_error::MAX_CLIENTS);
        } else {
            guard.tls_received = Some(stream.received_bytes());
            start_session(
                &gateway,
                stream,
                ConnectionInfo { common_name, guard: Some(guard), ..info },
            );
        }
    });
}

impl Gateway {
    /// Admits a client of the admin port if it could also connect to a TCP port that serves data. Its
    /// password is checked like any other.
    ///
    /// # Errors
    /// A `DENIED` error that says how to connect.
    pub fn admit_relayed(&self, peer: RelayedPeer) -> Result<(), CommandError> {
        let required = self.required_security().ok_or(node_error::NO_TCP_PORT)?;
        if peer.security < required {
            return Err(match required {
                Security::MutualTls => node_error::CERTIFICATE_REQUIRED,
                Security::Tls | Security::Plaintext => node_error::TLS_REQUIRED,
            });
        }
        let is_denied = self.acl.protected_mode_denies(peer.address.ip());
        if is_denied { Err(node_error::PROTECTED) } else { Ok(()) }
    }

    /// The lowest security that a TCP port which serves data accepts, or `None` if there is none.
    pub fn required_security(&self) -> Option<Security> {
        let (config, ports) = (self.config.borrow(), self.ports.get());
        let has_plain = has_tcp_port(&config) && ports.plain != 0;
        if has_plain || ports.standalone != 0 || ports.replica != 0 {
            Some(Security::Plaintext)
        } else if [ports.tls, ports.standalone_tls, ports.replica_tls] == [0; 3] {
            None
        } else if config.tls_auth_clients() == TlsClientAuth::Required {
            Some(Security::MutualTls)
        } else {
            Some(Security::Tls)
        }
    }

    /// Serves an in-memory connection that another part of the process relays for `peer`.
    ///
    /// It behaves like a connection to a port of the given `kind`, whether or not that port is open.
    pub fn serve_in_memory(
        self: &Rc<Self>,
        stream: DuplexStream,
        peer: RelayedPeer,
        kind: ListenerKind,
    ) {
        match self.admit_relayed(peer) {
            Ok(()) => serve_local(self, stream, peer.address, -1, kind),
            Err(error) => reject(self, stream, error),
        }
    }
}

/// Whether the plain port accepts clients. As in Redis, `port 0` with a Unix socket means no TCP. The
/// free port then only identifies the node.
pub(super) fn has_tcp_port(config: &Config) -> bool {
    config.port() != 0 || config.unixsocket().is_none()
}

/// Serves a connection that does not use TCP.
pub(super) fn serve_local(
    gateway: &Rc<Gateway>,
    stream: impl Socket + 'static,
    peer: SocketAddr,
    descriptor: i32,
    kind: ListenerKind,
) {
    if count_connection(gateway) {
        return reject(gateway, stream, node_error::MAX_CLIENTS);
    }
    let local = SocketAddr::new(peer.ip(), gateway.ports.get().main());
    let endpoint = Endpoint { descriptor, ..Endpoint::without_socket(peer, local) };
    start_session(
        gateway,
        stream,
        ConnectionInfo { endpoint, kind, common_name: None, guard: None },
    );
    evict_unauthenticated(gateway);
}

/// Evicts unauthenticated connections that exceed the free slots. Returns whether there were any.
fn evict_unauthenticated(gateway: &Gateway) -> bool {
    let reserve = gateway.instruments.process().unauthenticated_reserve();
    gateway.clients.unauthenticated.evict_beyond(gateway.clients.free_slots() + reserve)
}

/// Counts a new connection. Returns `true` if `maxclients` has been reached.
fn count_connection(gateway: &Gateway) -> bool {
    gateway.stats.connections_received.add(1);
    let peers = gateway.cluster.view.topology().nodes().count().saturating_sub(1);
    gateway.clients.capacity.set(gateway.instruments.process().client_capacity(peers));
    gateway.clients.free_slots() == 0
}

/// Creates the session and task for a connection, after its TLS handshake if it has one.
fn start_session(gateway: &Rc<Gateway>, stream: impl Socket + 'static, info: ConnectionInfo) {
    let config = gateway.config.borrow();
    if gateway.acl.protected_mode_denies(info.endpoint.peer.ip()) {
        return reject(gateway, stream, node_error::PROTECTED);
    }
    if info.kind == ListenerKind::Sentinel && gateway.cluster.membership.is_removed() {
        // redis-py asks the next Sentinel after a closed connection, but not after an error reply.
        return gateway.stats.connections_rejected.update(|count| count + 1);
    }
    if info.kind == ListenerKind::Standalone
        && gateway.cluster.fitness.as_member().is_err()
        && let Err(error) = gateway.check_membership()
    {
        return reject(gateway, stream, error);
    }
    let now_ms = gateway.service.unix_ms(Instant::now());
    let id = gateway.clients.next_id();
    let origin = match info.kind {
        ListenerKind::Cluster => Origin::Cluster,
        ListenerKind::Standalone => Origin::Standalone(Box::new(Client::new(id).into())),
        // Clients that may need no password must not take all slots.
        ListenerKind::Sentinel
            if gateway.clients.sentinel_count() >= gateway.clients.limit() / 2 =>
        {
            return reject(gateway, stream, node_error::MAX_CLIENTS);
        }
        ListenerKind::Sentinel => Origin::Sentinel(Box::default()),
    };
    let session = Rc::new(Session::new(id, Box::new(stream), info.endpoint, origin, now_ms));
    gateway.acl.assign_default_user(&session);
    if info.kind == ListenerKind::Sentinel {
        session.auth.set_sentinel_access(config.sentinel_password().is_none());
    } else if let Some(name) = info.common_name.filter(|_| config.tls_auth_clients_user()) {
        gateway.acl.authenticate_by_certificate(&session, name);
    }
    gateway.clients.insert(&session);
    if !session.auth.is_authenticated() {
        let close_handle = CloseHandle::Session(Rc::downgrade(&session));
        session.auth.guard.replace(Some(match info.guard {
            Some(guard) => guard.transfer(&session),
            None => gateway.clients.unauthenticated.register(info.endpoint.peer.ip(), close_handle),
        }));
    }
    tokio::task::spawn_local(serve(Rc::clone(gateway), session));
}

fn reject(gateway: &Gateway, mut stream: impl Socket + 'static, reason: CommandError) {
    gateway.stats.connections_rejected.update(|count| count + 1);
    tokio::task::spawn_local(async move {
        // Best effort: the connection is closed either way.
        let _ = stream.write_all(format!("-{reason}\r\n").as_bytes()).await;
        let _ = stream.shutdown().await;
    });
}
