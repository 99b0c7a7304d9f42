//! The client listeners. `CONFIG SET` can rebind them at runtime without closing existing
//! connections.

use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use quoris_env::{SpawnBoxed as _, Transport};
use tokio::task::JoinSet;

use super::accept::{has_tcp_port, listen};
use crate::gateway::Gateway;
use crate::net::socket::{ListenerInfo, ListenerKind, Ports};

/// A client address cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("{directive} {}: cannot listen at {address}: {source}; choose another with --{directive} or --bind", address.port())]
pub struct ListenError {
    /// The directive that configures the port.
    pub directive: &'static str,
    pub address: SocketAddr,
    pub source: io::Error,
}

/// A bound address that is not accepting connections yet.
pub struct Listener {
    /// The address with the port that was actually bound.
    pub address: SocketAddr,
    directive: &'static str,
    accept: Box<dyn FnOnce(Rc<Gateway>) -> LocalBoxFuture<'static, ()>>,
}

type BindResult = Result<(Vec<Listener>, Ports), ListenError>;
/// Binds addresses at the given ports. Boxed to erase the transport type.
type BindFn = dyn Fn(Vec<(IpAddr, bool)>, Ports) -> LocalBoxFuture<'static, BindResult>;

/// Binds client addresses and owns their accept tasks.
pub struct Listeners {
    bind_fn: Box<BindFn>,
    accept_tasks: RefCell<JoinSet<()>>,
}

impl Listeners {
    /// Creates an empty set that will bind on `transport`.
    pub fn new<T: Transport>(transport: &T) -> Self {
        let transport = transport.clone();
        let bind_fn = move |addresses, ports| -> LocalBoxFuture<'static, BindResult> {
            Box::pin(bind_ports(transport.clone(), addresses, ports))
        };
        Listeners { bind_fn: Box::new(bind_fn), accept_tasks: RefCell::default() }
    }

    /// Binds the addresses, each paired with whether it is optional, and returns the listeners and
    /// their ports. If both ports are 0, a free plain port is chosen.
    ///
    /// # Errors
    /// Fails if a required address cannot be bound.
    pub async fn bind(
        &self,
        addresses: &[(IpAddr, bool)],
        ports: Ports,
    ) -> Result<(Vec<Listener>, Ports), ListenError> {
        (self.bind_fn)(addresses.to_vec(), ports).await
    }

    /// Starts accepting connections on `listeners`.
    pub fn accept(&self, gateway: &Rc<Gateway>, listeners: Vec<Listener>) {
        let mut accept_tasks = self.accept_tasks.borrow_mut();
        let has_port = has_tcp_port(&gateway.config.borrow());
        for listener in listeners.into_iter().filter(|it| has_port || it.directive != "port") {
            accept_tasks.spawn_boxed((listener.accept)(Rc::clone(gateway)));
        }
    }

    /// Aborts the accept tasks without waiting for them.
    pub fn abort(&self) {
        drop(self.accept_tasks.take());
    }

    /// Stops accepting and closes all listeners.
    pub async fn close(&self) {
        let mut accept_tasks = self.accept_tasks.take();
        accept_tasks.shutdown().await;
    }
}

async fn bind_ports<T: Transport>(
    transport: T,
    addresses: Vec<(IpAddr, bool)>,
    mut ports: Ports,
) -> BindResult {
    let mut listeners = Vec::new();
    if ports.plain != 0 || ports.tls == 0 {
        listeners =
            bind_port(&transport, &addresses, ("port", ports.plain), ListenerKind::Cluster).await?;
        ports.plain = listeners.first().map_or(ports.plain, |listener| listener.address.port());
    }
    let optional_ports = [
        (("tls-port", ports.tls), ListenerKind::Cluster),
        (("standalone-port", ports.standalone), ListenerKind::Standalone),
        (("standalone-tls-port", ports.standalone_tls), ListenerKind::Standalone),
        (("sentinel-replica-port", ports.replica), ListenerKind::Standalone),
        (("sentinel-replica-tls-port", ports.replica_tls), ListenerKind::Standalone),
        (("sentinel-port", ports.sentinel), ListenerKind::Sentinel),
        (("sentinel-tls-port", ports.sentinel_tls), ListenerKind::Sentinel),
    ];
    for (port, kind) in optional_ports.into_iter().filter(|((_, port), _)| *port != 0) {
        listeners.extend(bind_port(&transport, &addresses, port, kind).await?);
    }
    Ok((listeners, ports))
}

async fn bind_port<T: Transport>(
    transport: &T,
    addresses: &[(IpAddr, bool)],
    (directive, port): (&'static str, u16),
    kind: ListenerKind,
) -> Result<Vec<Listener>, ListenError> {
    let mut listeners = Vec::new();
    for (ip, is_optional) in addresses.iter().copied() {
        let address = SocketAddr::new(ip, port);
        let info = ListenerInfo {
            address,
            kind,
            is_encrypted: directive.ends_with("tls-port"),
            reports_replica: directive.starts_with("sentinel-replica-"),
            sibling: None,
        };
        match listen(transport, info).await {
            Ok(listener) => listeners.push(Listener {
                address: listener.info.address,
                directive,
                accept: Box::new(|gateway| Box::pin(listener.run(gateway))),
            }),
            Err(_) if is_optional => {}
            Err(source) => return Err(ListenError { directive, address, source }),
        }
    }
    Ok(listeners)
}
