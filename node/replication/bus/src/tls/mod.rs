//! TLS for the cluster bus.
//!
//! Both ends prove that they know the cluster secret ([`keys`]). The connecting node decides
//! whether to encrypt, and the accepting node detects that from the first byte, so TLS can be
//! enabled one node at a time. Accepting plaintext does not weaken nodes that connect with TLS: a
//! plaintext call needs the secret, which they never send unencrypted.
//!
//! A handshake takes about 0.2 ms of CPU time. Handshakes run on a dedicated thread, so that
//! neither reconnects after a network partition nor unauthenticated clients block the node thread.
//! In simulation they run inline.

mod credential;
mod keys;
mod stream;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock, RwLock, Weak};

use quoris_env::Offload;
use rustls::pki_types::ServerName;
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

pub(crate) use self::credential::Credential;
pub(crate) use self::stream::{BusStream, CloseSignal, Peeked};
use crate::secret::Secret;

/// The first byte of a TLS connection. An HTTP/2 preface never starts with it.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;
/// Maximum number of peers for which a handshake failure is remembered as logged.
const WARNED_PEERS_MAX: usize = 256;

/// Whether connections between nodes are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// Outgoing connections are plaintext. Incoming ones may use either.
    Off,
    /// Outgoing connections use TLS. Incoming ones may use either.
    On,
    /// All connections must use TLS.
    Required,
}

/// The secrets and TLS configuration of a node's cluster bus. Clones share them.
#[derive(Clone)]
pub struct BusTls(Arc<Inner>);

struct Inner {
    /// The accepted secrets, starting with the one that outgoing connections present. Empty for a
    /// node without a cluster secret, which has no peers.
    credentials: RwLock<Arc<[Arc<Credential>]>>,
    encryption: RwLock<Encryption>,
    /// Handles that close the outgoing connections when `encryption` changes.
    outgoing: Mutex<Vec<Weak<CloseSignal>>>,
    offload: Offload,
    thread: OnceLock<Option<HandshakeThread>>,
    /// Peers whose handshake failure has been logged.
    warned_peers: Mutex<BTreeSet<String>>,
}

impl BusTls {
    /// Accepts all of `secrets`, and presents the first.
    pub fn new(secrets: &[Secret], encryption: Encryption, offload: Offload) -> Self {
        Self(Arc::new(Inner {
            credentials: RwLock::new(secrets.iter().map(Credential::new).collect()),
            encryption: RwLock::new(encryption),
            outgoing: Mutex::default(),
            offload,
            thread: OnceLock::new(),
            warned_peers: Mutex::default(),
        }))
    }

    /// Accepts all of `secrets`, and presents the first in new calls. Closes the connections, in
    /// both directions, that were authenticated with any other secret.
    pub fn set_secrets(&self, secrets: &[Secret]) {
        let mut current = self.0.credentials.write().expect("the mutex is not poisoned");
        let retired = current.iter().filter(|credential| !secrets.contains(&credential.secret));
        retired.for_each(|credential| credential.retire());
        let credentials = secrets.iter().map(|secret| {
            let existing = current.iter().find(|credential| credential.secret == *secret).cloned();
            existing.unwrap_or_else(|| Credential::new(secret))
        });
        *current = credentials.collect();
    }

    pub(crate) fn accepted(&self) -> Arc<[Arc<Credential>]> {
        Arc::clone(&self.0.credentials.read().expect("the mutex is not poisoned"))
    }

    pub(crate) fn presented(&self) -> Option<Arc<Credential>> {
        self.accepted().first().cloned()
    }

    /// Changes the mode. Turning TLS on or off closes all outgoing connections, so that they
    /// reconnect in the new mode.
    pub fn set_encryption(&self, encryption: Encryption) {
        let mut current = self.0.encryption.write().expect("the mutex is not poisoned");
        let previous = std::mem::replace(&mut *current, encryption);
        if (previous == Encryption::Off) != (encryption == Encryption::Off) {
            let outgoing =
                std::mem::take(&mut *self.0.outgoing.lock().expect("the mutex is not poisoned"));
            outgoing.iter().filter_map(Weak::upgrade).for_each(|connection| connection.close());
        }
    }

    fn encryption(&self) -> Encryption {
        *self.0.encryption.read().expect("the mutex is not poisoned")
    }

    /// Whether outgoing connections use TLS.
    pub(crate) fn encrypts(&self) -> bool {
        self.encryption() != Encryption::Off
    }

    /// Whether an incoming connection with these properties would be accepted.
    pub(crate) fn accepts(&self, secret: &Secret, is_encrypted: bool) -> bool {
        (is_encrypted || self.encryption() != Encryption::Required)
            && self.accepted().iter().any(|credential| credential.secret.ct_eq(secret))
    }

    /// Closes an outgoing connection when the mode changes or `credential` is retired.
    pub(crate) fn track_outgoing(
        &self,
        connection: &Arc<CloseSignal>,
        credential: Option<&Credential>,
    ) {
        connection.add_to(&mut self.0.outgoing.lock().expect("the mutex is not poisoned"));
        credential.inspect(|credential| credential.register(connection));
    }

    /// Performs the client handshake on `stream`, if encryption is enabled. `address` is used for
    /// logging.
    pub(crate) async fn connect<S: Stream>(
        &self,
        stream: S,
        address: &str,
        credential: Option<&Credential>,
    ) -> io::Result<BusStream<S>> {
        let close_signal = Arc::new(CloseSignal::default());
        self.track_outgoing(&close_signal, credential);
        let peeked = Peeked::new(stream, None);
        let keys = credential.map(|credential| &credential.keys);
        let result = match keys.filter(|_| self.encrypts()) {
            None => Ok(BusStream::plain(peeked, close_signal)),
            Some(keys) => {
                let connector = TlsConnector::from(Arc::clone(&keys.client));
                // The name only selects the server's key. The key proves cluster membership, and
                // each call names its target.
                let name =
                    ServerName::try_from(keys.name.clone()).expect("the server name is valid");
                let stream = self.run_handshake(connector.connect(name, peeked)).await;
                stream.map(|stream| BusStream::encrypted(stream.into(), close_signal))
            }
        };
        self.log_handshake_result(address, result.as_ref().err(), "connect with TLS");
        result
    }

    /// Accepts a TLS or plaintext connection. Returns `None` if it is rejected. The accept loop
    /// enforces the timeout.
    pub(crate) async fn accept<S: Stream>(
        &self,
        stream: S,
        from: IpAddr,
        close_signal: Arc<CloseSignal>,
    ) -> Option<BusStream<S>> {
        let result = self.try_accept(stream, close_signal).await;
        self.log_handshake_result(&from.to_string(), result.as_ref().err(), "accept");
        result.ok()
    }

    /// Logs a handshake failure once per peer, until a handshake with it succeeds. Broken
    /// connections are not logged.
    fn log_handshake_result(&self, peer: &str, error: Option<&io::Error>, operation: &str) {
        let mut warned = self.0.warned_peers.lock().expect("the mutex is not poisoned");
        match error {
            None => {
                warned.remove(peer);
            }
            Some(error) if error.kind() == io::ErrorKind::InvalidData => {
                if warned.len() < WARNED_PEERS_MAX && warned.insert(peer.to_owned()) {
                    tracing::warn!(peer, operation = operation, %error, "cluster bus handshake failed; unless one of the nodes is joining, check that cluster-secret-file and tls-cluster match");
                }
            }
            Some(_) => {}
        }
    }

    async fn try_accept<S: Stream>(
        &self,
        mut stream: S,
        close_signal: Arc<CloseSignal>,
    ) -> io::Result<BusStream<S>> {
        let first_byte = stream.read_u8().await?;
        let peeked = Peeked::new(stream, Some(first_byte));
        if first_byte != TLS_HANDSHAKE_BYTE {
            if self.encryption() == Encryption::Required {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the peer did not use TLS"));
            }
            return Ok(BusStream::plain(peeked, close_signal));
        }
        let accepted = self.accepted();
        let presented = accepted.first().cloned();
        let presented =
            presented.ok_or_else(|| io::Error::other("this node has no cluster secret"))?;
        let handshake = async move {
            let start = LazyConfigAcceptor::new(Acceptor::default(), peeked).await?;
            let name = start.client_hello().server_name().unwrap_or_default().to_owned();
            // A client that names an unknown key rejects the fallback and logs the reason.
            let named = accepted.iter().find(|credential| credential.keys.name == name);
            let credential = named.cloned().unwrap_or(presented);
            let stream = start.into_stream(Arc::clone(&credential.keys.server)).await?;
            credential.register(&close_signal);
            Ok(BusStream::encrypted(stream.into(), close_signal))
        };
        self.run_handshake(handshake).await
    }

    /// Runs a handshake on the handshake thread, which is started on first use.
    async fn run_handshake<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let thread = self.0.thread.get_or_init(|| match self.0.offload {
            Offload::Inline => None,
            Offload::Threads => HandshakeThread::start()
                .inspect_err(
                    |error| tracing::error!(%error, "failed to start the handshake thread"),
                )
                .ok(),
        });
        match thread {
            Some(thread) => {
                // Dropping the `JoinSet` aborts the handshake.
                let mut task = JoinSet::new();
                task.spawn_on(handshake, &thread.runtime);
                task.join_next().await.expect("one task was spawned")?
            }
            None => handshake.await,
        }
    }
}

/// A byte stream that can carry a cluster bus connection.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// A thread with its own runtime, which stops when this is dropped.
struct HandshakeThread {
    runtime: Handle,
    _running: oneshot::Sender<()>,
}

impl HandshakeThread {
    #[expect(clippy::disallowed_methods, reason = "the handshake thread is spawned here")]
    fn start() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let handle = runtime.handle().clone();
        let (running, shutdown) = oneshot::channel::<()>();
        let thread = std::thread::Builder::new().name("quoris-bus-keys".to_owned());
        thread.spawn(move || drop(runtime.block_on(shutdown)))?;
        Ok(Self { runtime: handle, _running: running })
    }
}
