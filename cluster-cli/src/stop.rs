//! Shutdown signals for long-running commands.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{CliResult, Failure};

/// Handlers for `SIGINT`, `SIGTERM` and `SIGHUP`.
pub struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl ShutdownSignals {
    /// Installs the handlers.
    pub fn listen() -> CliResult<Self> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| Failure::refused(format!("cannot watch for signals: {error}")))
        };
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: listen(SignalKind::hangup())?,
        })
    }

    /// Waits for any of the signals.
    pub async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hangup.recv() => {}
        }
    }
}
