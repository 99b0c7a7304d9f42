//! Accepts client connections and enforces `maxclients` and protected mode.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use futures::future::{AbortHandle, Abortable};
use quoris_consensus::Transport;
use quoris_engine::CommandError;
use tokio::io::{AsyncWriteExt as _, DuplexStream};
use tokio::task::{JoinSet, yield_now};
use tokio::time::Instant;

use super::serve;
use super::socket::{Socket, descriptor, keep_alive, local_address, port_of};
use super::unauthenticated::{Owner, Ticket};
use crate::gateway::Gateway;
use crate::replies;
use crate::session::Session;

/// Delay after a failed `accept`, for example when file descriptors are exhausted.
const PAUSE: Duration = Duration::from_millis(20);

/// The accept loop of one bound address.
pub(crate) struct Listener<T: Transport> {
    inner: T::Listener,
    /// The address with the port that was actually bound.
    pub(crate) address: SocketAddr,
    is_encrypted: bool,
}

/// Properties of a connection that are known before its first command.
struct Arrival {
    peer: SocketAddr,
    local: SocketAddr,
    descriptor: i32,
    is_encrypted: bool,
    /// The common name in the client's TLS certificate.
    name: Option<Vec<u8>>,
    /// Issued for the TLS handshake, if there was one.
    ticket: Option<Ticket>,
}

/// Binds an address. Port 0 selects a free port.
pub(crate) async fn listen<T: Transport>(
    transport: &T,
    address: IpAddr,
    port: u16,
    is_encrypted: bool,
) -> io::Result<Listener<T>> {
    let inner = transport.bind(SocketAddr::new(address, port)).await?;
    let port = port_of(&inner).unwrap_or(port);
    Ok(Listener { inner, address: SocketAddr::new(address, port), is_encrypted })
}

impl<T: Transport> Listener<T> {
    /// Accepts connections until dropped, which also aborts TLS handshakes in progress.
    pub(crate) async fn run(mut self, gateway: Rc<Gateway>) {
        let mut arriving = JoinSet::new();
        loop {
            tokio::select! {
                accepted = T::accept(&mut self.inner) => match accepted {
                    Ok((stream, peer)) => {
                        let is_full = count(&gateway);
                        self.admit(&gateway, (stream, peer), is_full, &mut arriving);
                        if gateway.evict_unauthenticated() || is_full {
                            // Let the closed connection release its descriptor, and let earlier
                            // ones authenticate before they become the oldest.
                            yield_now().await;
                        }
                    }
                    Err(error) => {
                        tracing::warn!(address = %self.address, %error, "failed to accept a client connection");
                        tokio::time::sleep(PAUSE).await;
                    }
                },
                Some(_) = arriving.join_next() => {}
            }
        }
    }

    fn admit(
        &self,
        gateway: &Rc<Gateway>,
        (stream, peer): (T::Stream, SocketAddr),
        is_full: bool,
        arriving: &mut JoinSet<()>,
    ) {
        if is_full && self.is_encrypted {
            // An error reply would need a TLS handshake first, which is too expensive at the limit.
            let rejected = &gateway.stats.connections_rejected;
            rejected.set(rejected.get() + 1);
            return;
        }
        if is_full {
            return turn_away(gateway, stream, replies::MAX_CLIENTS);
        }
        keep_alive(&stream, gateway.config.borrow().tcp_keepalive());
        let arrival = Arrival {
            peer,
            local: local_address(&stream).unwrap_or(self.address),
            descriptor: descriptor(&stream),
            is_encrypted: self.is_encrypted,
            name: None,
            ticket: None,
        };
        if !self.is_encrypted {
            return enter(gateway, stream, arrival);
        }
        let gateway = Rc::clone(gateway);
        let (abort, registration) = AbortHandle::new_pair();
        let mut ticket = gateway.unauthenticated.register(peer.ip(), Owner::Handshake(abort));
        arriving.spawn_local(async move {
            let charge = |bytes| gateway.charge_unauthenticated(&ticket, bytes);
            let handshake = Abortable::new(gateway.tls.admit(stream, peer, charge), registration);
            let Ok(Some((name, stream))) = handshake.await else { return };
            // Other clients may have taken the last slots during the handshake.
            if gateway.free_client_slots() == 0 {
                turn_away(&gateway, stream, replies::MAX_CLIENTS);
            } else {
                ticket.tls_received = Some(stream.received());
                enter(&gateway, stream, Arrival { name, ticket: Some(ticket), ..arrival });
            }
        });
    }
}

impl Gateway {
    /// Serves an in-memory connection that another part of the process relays for a client at
    /// `peer`.
    pub fn admit(self: &Rc<Self>, stream: DuplexStream, peer: SocketAddr) {
        if count(self) {
            return turn_away(self, stream, replies::MAX_CLIENTS);
        }
        let local = SocketAddr::new(peer.ip(), self.ports.get().main());
        enter(
            self,
            stream,
            Arrival { peer, local, descriptor: -1, is_encrypted: false, name: None, ticket: None },
        );
        self.evict_unauthenticated();
    }
}

/// Counts a new connection. Returns `true` if `maxclients` has been reached.
fn count(gateway: &Gateway) -> bool {
    let received = &gateway.stats.connections_received;
    received.set(received.get() + 1);
    gateway.free_client_slots() == 0
}

/// Creates the session and task for a connection, after its TLS handshake if it has one.
fn enter(gateway: &Rc<Gateway>, stream: impl Socket + 'static, arrival: Arrival) {
    let config = gateway.config.borrow();
    if gateway.protected_mode_denies(arrival.peer.ip()) {
        return turn_away(gateway, stream, replies::PROTECTED);
    }
    let now_ms = gateway.shard.unix_ms(Instant::now());
    let id = gateway.sessions.next_id();
    let session = Session::new(id, Box::new(stream), arrival.peer, arrival.local, now_ms);
    session.descriptor.set(arrival.descriptor);
    session.is_encrypted.set(arrival.is_encrypted);
    let session = Rc::new(session);
    gateway.greet(&session);
    if let Some(name) = arrival.name.filter(|_| config.tls_auth_clients_user()) {
        gateway.greet_by_name(&session, name);
    }
    gateway.sessions.insert(&session);
    if !session.authenticated.get() {
        let owner = Owner::Session(Rc::downgrade(&session));
        session.ticket.replace(Some(match arrival.ticket {
            Some(ticket) => ticket.transfer(&session),
            None => gateway.unauthenticated.register(arrival.peer.ip(), owner),
        }));
    }
    tokio::task::spawn_local(serve(Rc::clone(gateway), session));
}

fn turn_away(gateway: &Gateway, mut stream: impl Socket + 'static, reason: CommandError) {
    let rejected = &gateway.stats.connections_rejected;
    rejected.set(rejected.get() + 1);
    tokio::task::spawn_local(async move {
        // Best effort: the connection is closed either way.
        let _ = stream.write_all(format!("-{reason}\r\n").as_bytes()).await;
        let _ = stream.shutdown().await;
    });
}
