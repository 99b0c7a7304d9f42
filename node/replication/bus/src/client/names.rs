//! Remembers the addresses of peers' DNS names, so that the bus works while the resolver does not.
//!
//! Every connection attempt still asks the resolver, because a name follows its node. The last
//! answer is used if the lookup fails or is slow, as in RFC 8767 ("serve stale"). An outdated
//! address is harmless, because every call names the node that it is meant for.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use quoris_env::Transport;
use tokio::time::{Instant, timeout, timeout_at};

use crate::timing::Timing;

/// How long a lookup may delay a connection to a known name. A vote may be waiting for it.
const LOOKUP_WAIT: Duration = Duration::from_millis(50);

/// A lookup occupies a thread, so an unanswered one is repeated only after this time.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The last known addresses of DNS names. Clones share them.
#[derive(Clone, Default)]
pub struct NameCache(Arc<Mutex<BTreeMap<String, Name>>>);

#[derive(Default)]
struct Name {
    addresses: Vec<IpAddr>,
    running: Option<Lookup>,
}

#[derive(Clone)]
struct Lookup {
    started_at: Instant,
    result: Shared<BoxFuture<'static, Result<Vec<IpAddr>, Arc<io::Error>>>>,
}

impl NameCache {
    /// Returns a transport that resolves names through this cache.
    pub fn attach<T: Transport>(&self, transport: T, timing: Timing) -> impl Transport + use<T> {
        CachingTransport { transport, timing, cache: self.clone() }
    }

    /// Returns the known addresses of `host` and a lookup, which updates them even if it is dropped.
    fn look_up(&self, transport: &impl Transport, host: &str) -> (Vec<IpAddr>, Lookup) {
        let mut names = self.names();
        let name = names.entry(host.to_owned()).or_default();
        name.running.take_if(|lookup| lookup.started_at.elapsed() >= LOOKUP_RETRY_INTERVAL);
        let lookup = name.running.get_or_insert_with(|| {
            let task = quoris_env::spawn(self.clone().refresh(transport.clone(), host.to_owned()));
            let result = task.map(|joined| Ok(joined.map_err(io::Error::other)??));
            Lookup { started_at: Instant::now(), result: result.boxed().shared() }
        });
        (name.addresses.clone(), lookup.clone())
    }

    async fn refresh(self, transport: impl Transport, host: String) -> io::Result<Vec<IpAddr>> {
        let result = transport.resolve(&host).await;
        let mut names = self.names();
        let name = names.entry(host).or_default();
        name.running = None;
        result.inspect(|addresses| name.addresses.clone_from(addresses))
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

#[derive(Clone)]
struct CachingTransport<T> {
    transport: T,
    timing: Timing,
    cache: NameCache,
}

impl<T: Transport> Transport for CachingTransport<T> {
    type Stream = T::Stream;
    type Listener = T::Listener;

    async fn connect(&self, address: &str) -> io::Result<T::Stream> {
        let Some((host, port)) = name_and_port(address) else {
            return self.transport.connect(address).await;
        };
        let mut last_error = io::ErrorKind::AddrNotAvailable.into();
        for ip in self.resolve(host).await? {
            let address = SocketAddr::new(ip, port).to_string();
            match timeout(self.timing.connect_timeout(), self.transport.connect(&address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => last_error = error,
                Err(elapsed) => last_error = elapsed.into(),
            }
        }
        Err(last_error)
    }

    async fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let (known, lookup) = self.cache.look_up(&self.transport, host);
        if known.is_empty() {
            return lookup.result.await.map_err(io::Error::other);
        }
        let answer = timeout_at(lookup.started_at + LOOKUP_WAIT, lookup.result).await;
        Ok(answer.ok().and_then(Result::ok).unwrap_or(known))
    }

    async fn bind(&self, address: SocketAddr) -> io::Result<T::Listener> {
        self.transport.bind(address).await
    }

    async fn accept(listener: &mut T::Listener) -> io::Result<(T::Stream, SocketAddr)> {
        T::accept(listener).await
    }

    fn for_other_thread(&self) -> Self {
        Self { transport: self.transport.for_other_thread(), ..self.clone() }
    }

    fn move_to_current_runtime(stream: &mut T::Stream) -> io::Result<()> {
        T::move_to_current_runtime(stream)
    }
}

/// Splits `host:port`, unless the host is an IP address.
pub(super) fn name_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) =
        address.rsplit_once(':').filter(|_| address.parse::<SocketAddr>().is_err())?;
    Some((host, port.parse().ok()?))
}
