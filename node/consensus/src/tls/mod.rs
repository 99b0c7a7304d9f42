//! The bus by TLS: what nodes say to each other cannot be read or changed on the way.
//!
//! Both ends prove that they know the cluster's secret ([`keys`]). Who calls decides whether a connection is
//! encrypted; who is called answers in kind, told by the first byte. So nodes can be changed one after the
//! other. That does not weaken those who call by TLS: a call without it needs the secret, which they never
//! say in the open.
//!
//! Agreeing on keys takes a fifth of a millisecond of arithmetic. A thread of its own does it, so that
//! neither a healed partition nor strangers keep a node from its work. Under simulation there is none.

mod keys;
mod wire;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock, RwLock, Weak};

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub(crate) use self::keys::BusKeys;
pub(crate) use self::wire::Wire;
use self::wire::{Opened, Revocation};
use crate::bus::Secret;
use crate::world::Offload;

/// A connection by TLS begins with this byte, and none by HTTP/2 does.
const HANDSHAKE: u8 = 0x16;
/// Of how many callers that failed the log has said so, at most.
const NAMED_MAX: usize = 256;

/// Whether connections between nodes are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// This node calls others without; they may call it either way.
    Off,
    /// This node calls others by TLS; they may call it either way.
    On,
    /// Both by TLS only.
    Required,
}

/// How a node's connections to others are protected. Cheap to clone; all clones are the same.
#[derive(Clone)]
pub struct BusTls(Arc<Inner>);

struct Inner {
    /// A node without a secret has nobody to talk to.
    keys: Option<BusKeys>,
    encryption: RwLock<Encryption>,
    /// The outgoing connections, which are closed when `encryption` changes.
    outgoing: Mutex<Vec<Weak<Revocation>>>,
    offload: Offload,
    thread: OnceLock<Option<Thread>>,
    /// Whom the log has named as somebody with whom this node could not agree.
    named: Mutex<BTreeSet<String>>,
}

impl BusTls {
    /// For a node that shares `secret` with others.
    pub fn new(secret: Option<&Secret>, encryption: Encryption, offload: Offload) -> Self {
        Self(Arc::new(Inner {
            keys: secret.map(BusKeys::of),
            encryption: RwLock::new(encryption),
            outgoing: Mutex::default(),
            offload,
            thread: OnceLock::new(),
            named: Mutex::default(),
        }))
    }

    /// Has the node call others anew, that way.
    pub fn set(&self, encryption: Encryption) {
        let mut current = self.0.encryption.write().expect("no panic while held");
        if *current != encryption {
            *current = encryption;
            let outgoing =
                std::mem::take(&mut *self.0.outgoing.lock().expect("no panic while held"));
            outgoing.iter().filter_map(Weak::upgrade).for_each(|connection| connection.revoke());
        }
    }

    fn encryption(&self) -> Encryption {
        *self.0.encryption.read().expect("no panic while held")
    }

    /// Makes what was connected into a way to the node at `address`.
    pub(crate) async fn call<S: Stream>(&self, stream: S, address: &str) -> io::Result<Wire<S>> {
        let called = self.try_call(stream).await;
        self.note(address, called.as_ref().err(), "call a node by TLS");
        called
    }

    async fn try_call<S: Stream>(&self, stream: S) -> io::Result<Wire<S>> {
        let revocation = Arc::new(Revocation::default());
        {
            let mut outgoing = self.0.outgoing.lock().expect("no panic while held");
            outgoing.retain(|connection| connection.strong_count() > 0);
            outgoing.push(Arc::downgrade(&revocation));
        }
        let opened = Opened::new(stream, None);
        let keys = self.0.keys.as_ref().filter(|_| self.encryption() != Encryption::Off);
        let wire = match keys {
            None => Wire::plain(opened),
            Some(keys) => {
                let connector = TlsConnector::from(Arc::clone(&keys.client));
                // Whoever has the key is a node of the cluster; each call says which one it is for.
                let name = ServerName::try_from("node").expect("it is a name");
                Wire::encrypted(self.aside(connector.connect(name, opened)).await?.into())
            }
        };
        Ok(wire.revocable(revocation))
    }

    /// Answers a caller in kind; nothing if it cannot prove itself. The accept loop sets the timeout.
    pub(crate) async fn answer<S: Stream>(&self, stream: S, from: IpAddr) -> Option<Wire<S>> {
        let answered = self.try_answer(stream).await;
        self.note(&from.to_string(), answered.as_ref().err(), "answer a node");
        answered.ok()
    }

    /// Has the log say once that this node cannot agree with another, until it can. Connections that
    /// only break are no news.
    fn note(&self, peer: &str, error: Option<&io::Error>, doing: &str) {
        let mut named = self.0.named.lock().expect("no panic while held");
        match error {
            None => {
                named.remove(peer);
            }
            Some(error) if error.kind() == io::ErrorKind::InvalidData => {
                if named.len() < NAMED_MAX && named.insert(peer.to_owned()) {
                    tracing::warn!(
                        "{doing}: {peer}: {error}; unless one of the two is just joining, \
                         cluster-secret-file and tls-cluster have to fit"
                    );
                }
            }
            Some(_) => {}
        }
    }

    async fn try_answer<S: Stream>(&self, mut stream: S) -> io::Result<Wire<S>> {
        let first = stream.read_u8().await?;
        let opened = Opened::new(stream, Some(first));
        if first != HANDSHAKE {
            let is_refused = self.encryption() == Encryption::Required;
            let refused = "it does not come by TLS";
            let refused = || io::Error::new(io::ErrorKind::InvalidData, refused);
            return if is_refused { Err(refused()) } else { Ok(Wire::plain(opened)) };
        }
        let keys = self.0.keys.as_ref();
        let keys = keys.ok_or_else(|| io::Error::other("this node has no cluster secret"))?;
        let acceptor = TlsAcceptor::from(Arc::clone(&keys.server));
        Ok(Wire::encrypted(self.aside(acceptor.accept(opened)).await?.into()))
    }

    /// Runs what takes arithmetic on the thread for it.
    async fn aside<T: Send + 'static>(
        &self,
        work: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let thread = self.0.thread.get_or_init(|| match self.0.offload {
            Offload::Inline => None,
            Offload::Threads => Thread::start()
                .inspect_err(|error| tracing::error!("start the thread for handshakes: {error}"))
                .ok(),
        });
        match thread {
            Some(thread) => {
                // It ends when nobody waits for it any more.
                let mut working = JoinSet::new();
                working.spawn_on(work, &thread.runtime);
                working.join_next().await.expect("there is one")?
            }
            None => work.await,
        }
    }
}

/// What connections are made of.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// Ends when this is dropped.
struct Thread {
    runtime: Handle,
    _running: oneshot::Sender<()>,
}

impl Thread {
    #[expect(clippy::disallowed_methods, reason = "this thread's home")]
    fn start() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let handle = runtime.handle().clone();
        let (running, ended) = oneshot::channel::<()>();
        let thread = std::thread::Builder::new().name("quoris-bus-keys".to_owned());
        thread.spawn(move || drop(runtime.block_on(ended)))?;
        Ok(Self { runtime: handle, _running: running })
    }
}
