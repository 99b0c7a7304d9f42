//! TLS for client connections.
//!
//! [`handshake`] establishes a connection and [`stream`] wraps it; the rest of the gateway treats
//! it like any other. [`credentials`] loads the certificate and key, and they are reloaded when the
//! files change. Existing connections are unaffected, and new ones get the new certificate.
//!
//! Invariant: invalid files change nothing. The active configuration stays in effect, and one log
//! line names the offending file.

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

/// The node's TLS state for client connections.
pub struct Tls {
    disk: Arc<dyn Disk>,
    clock: Rc<dyn Clock>,
    offload: Offload,
    in_force: RefCell<Option<InForce>>,
    /// The state of the files at the last check, if it differs from the active configuration.
    seen: Cell<Option<Seen>>,
}

struct InForce {
    server: Arc<ServerConfig>,
    handshakes: Rc<Handshakes>,
    fingerprint: [u8; 32],
    end_ms: Option<u64>,
}

/// Changed files that have not been activated, identified by their fingerprint.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Seen {
    /// Seen at one check so far. Not all files may have been replaced yet.
    Once([u8; 32]),
    /// Invalid; the error has been logged.
    Refused([u8; 32]),
    /// Unreadable; the error has been logged.
    Unreadable,
}

impl Tls {
    /// Loads the certificate files if `tls-port` is set.
    ///
    /// # Errors
    /// Fails with the offending file or directive.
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
                // Start anyway: plain connections and clients that skip verification still work.
                tracing::error!(error = %problem, "the TLS certificate is not currently valid");
            }
            tls.put_in_force(config, &credentials)?;
        }
        Ok(tls)
    }

    /// Applies the current `tls-*` directives. Reads no files if `tls-port` is 0.
    ///
    /// # Errors
    /// Fails with the offending file or directive, leaving the active configuration unchanged.
    pub(crate) fn configure(&self, config: &Config) -> Result<(), TlsError> {
        if config.tls_port() == 0 {
            self.in_force.take();
            return Ok(());
        }
        let credentials = Credentials::read(config, &*self.disk)?;
        self.replace(config, &credentials)
    }

    /// Reloads the files once they have changed and then stayed the same for two consecutive
    /// checks.
    pub(crate) fn renew(&self, config: &Config) {
        let Some(in_force) = self.in_force.borrow().as_ref().map(|in_force| in_force.fingerprint)
        else {
            return;
        };
        let credentials = match Credentials::read(config, &*self.disk) {
            Ok(credentials) => credentials,
            Err(problem) => {
                if self.seen.replace(Some(Seen::Unreadable)) != Some(Seen::Unreadable) {
                    tracing::error!(error = %problem, "failed to reload TLS files; keeping the previous ones");
                }
                return;
            }
        };
        let fingerprint = credentials.fingerprint();
        if fingerprint == in_force {
            self.seen.set(None);
        } else if self.seen.get() == Some(Seen::Once(fingerprint)) {
            if let Err(problem) = self.replace(config, &credentials) {
                tracing::error!(error = %problem, "failed to reload TLS files; keeping the previous ones");
                self.seen.set(Some(Seen::Refused(fingerprint)));
            } else {
                tracing::info!("reloaded the TLS certificate");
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

    /// Returns the active certificate's expiration time, in milliseconds since the Unix epoch.
    pub(crate) fn certificate_end_ms(&self) -> Option<u64> {
        self.in_force.borrow().as_ref()?.end_ms
    }

    /// Performs the handshake and returns the client certificate's common name, if any, and the
    /// stream. Returns `None` on failure. `on_input` is called with the total number of bytes
    /// received so far.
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
        shaken.inspect_err(|error| tracing::debug!(%peer, %error, "TLS handshake failed")).ok()
    }
}
