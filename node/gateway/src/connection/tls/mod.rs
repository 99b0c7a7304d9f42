//! Clients that come by TLS.
//!
//! What differs from others is the stream that their bytes come from ([`stream`]), and how they get that far
//! ([`handshake`]). What the node proves itself with is read from files ([`credentials`]), and read again
//! when these change: whoever is connected stays, and whoever comes next is shown the new certificate.
//!
//! Invariant: files that cannot be used change nothing. What was in force stays in force, and the log says
//! in one line which file is to blame.

mod certificate;
mod credentials;
mod handshake;
mod stream;

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use quoris_config::Config;
use quoris_consensus::{Offload, Transport};
use quoris_storage::Disk;
use quoris_world::{Clock, World};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};

use self::credentials::Credentials;
pub use self::credentials::TlsError;
use self::handshake::Handshakes;
use self::stream::Encrypted;

/// What a node needs to serve clients by TLS.
pub struct Tls {
    disk: Arc<dyn Disk>,
    clock: Rc<dyn Clock>,
    offload: Offload,
    in_force: RefCell<Option<InForce>>,
    /// What the files were like when they were last looked at, if that is not in force.
    seen: Cell<Option<Seen>>,
}

struct InForce {
    server: Arc<ServerConfig>,
    handshakes: Rc<Handshakes>,
    fingerprint: [u8; 32],
    end_ms: Option<u64>,
}

/// Files that are not in force.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Seen {
    /// They changed a moment ago, and perhaps not all of them yet.
    Once([u8; 32]),
    /// They cannot be used, and the log says so.
    Refused([u8; 32]),
    /// The same for files that cannot even be read.
    Unreadable,
}

impl Tls {
    /// Reads the files, if clients are to be served by TLS.
    ///
    /// # Errors
    /// The file or directive that is to blame.
    pub fn start<T: Transport>(config: &Config, world: &World<T>) -> Result<Self, TlsError> {
        let tls = Tls {
            disk: Arc::clone(&world.disk),
            clock: Rc::clone(&world.clock),
            offload: world.offload,
            in_force: RefCell::default(),
            seen: Cell::default(),
        };
        if config.tls_port() != 0 {
            let credentials = Credentials::read(config, &*tls.disk)?;
            if let Some(problem) = credentials.untimely(tls.clock.unix_ms()) {
                // Clients decide about that. Those who come without TLS, or do not mind, are served.
                tracing::error!("{problem}");
            }
            tls.put_in_force(config, &credentials)?;
        }
        Ok(tls)
    }

    /// Takes over what has been configured. Without a port for TLS, nothing is read.
    ///
    /// # Errors
    /// The file or directive that is to blame; nothing has changed then.
    pub(crate) fn configure(&self, config: &Config) -> Result<(), TlsError> {
        if config.tls_port() == 0 {
            self.in_force.take();
            return Ok(());
        }
        let credentials = Credentials::read(config, &*self.disk)?;
        self.replace(config, &credentials)
    }

    /// Looks whether the files have changed, and takes over what they say now.
    pub(crate) fn renew(&self, config: &Config) {
        let Some(in_force) = self.in_force.borrow().as_ref().map(|in_force| in_force.fingerprint)
        else {
            return;
        };
        let credentials = match Credentials::read(config, &*self.disk) {
            Ok(credentials) => credentials,
            Err(problem) => {
                if self.seen.replace(Some(Seen::Unreadable)) != Some(Seen::Unreadable) {
                    tracing::error!("{problem}; what was read before stays in force");
                }
                return;
            }
        };
        let fingerprint = credentials.fingerprint();
        if fingerprint == in_force {
            self.seen.set(None);
        } else if self.seen.get() == Some(Seen::Once(fingerprint)) {
            if let Err(problem) = self.replace(config, &credentials) {
                tracing::error!("{problem}; what was read before stays in force");
                self.seen.set(Some(Seen::Refused(fingerprint)));
            } else {
                tracing::info!("clients are shown the certificate that is in the file now");
            }
        } else if self.seen.get() != Some(Seen::Refused(fingerprint)) {
            self.seen.set(Some(Seen::Once(fingerprint)));
        }
    }

    fn replace(&self, config: &Config, credentials: &Credentials) -> Result<(), TlsError> {
        let untimely = credentials.untimely(self.clock.unix_ms());
        untimely.map_or(Ok(()), Err)?;
        self.put_in_force(config, credentials)
    }

    fn put_in_force(&self, config: &Config, credentials: &Credentials) -> Result<(), TlsError> {
        let server = Arc::new(credentials.server_config(config)?);
        let mut in_force = self.in_force.borrow_mut();
        let handshakes = match &*in_force {
            Some(before) => Rc::clone(&before.handshakes),
            None => Rc::new(Handshakes::start(self.offload)),
        };
        let fingerprint = credentials.fingerprint();
        *in_force = Some(InForce { server, handshakes, fingerprint, end_ms: credentials.end_ms() });
        self.seen.set(None);
        Ok(())
    }

    /// When the certificate expires that clients are shown, in milliseconds since the Unix epoch.
    pub(crate) fn certificate_end_ms(&self) -> Option<u64> {
        self.in_force.borrow().as_ref()?.end_ms
    }

    /// Agrees on keys with a client, and tells the name in its certificate; nothing if that is not possible.
    /// `on_input` is called with the total number of bytes received so far.
    pub(super) async fn admit<S>(
        &self,
        stream: S,
        peer: SocketAddr,
        on_input: impl Fn(usize),
    ) -> Option<(Option<Vec<u8>>, Encrypted<S>)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let parts = self
            .in_force
            .borrow()
            .as_ref()
            .map(|in_force| (Arc::clone(&in_force.server), Rc::clone(&in_force.handshakes)));
        let (server, handshakes) = parts?;
        let shaken: io::Result<_> = handshakes.shake(stream, server, on_input).await;
        let shaken = shaken.map(|stream| (stream.client_name(), stream));
        shaken.inspect_err(|error| tracing::debug!("a client at {peer} fails by TLS: {error}")).ok()
    }
}
