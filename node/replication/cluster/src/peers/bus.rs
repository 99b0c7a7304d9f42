//! The cluster bus listeners, one per bind address.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quoris_bus::{Bus, wait_until_true};
use quoris_consensus::Registry;
use quoris_env::Transport;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub struct BusListeners {
    shutdown: watch::Sender<bool>,
    servers: JoinSet<()>,
}

impl BusListeners {
    /// Listens on `port` at every address. An address whose flag is true is optional and is skipped
    /// if it cannot be bound.
    ///
    /// # Errors
    /// Returns the first required address that cannot be bound, with the I/O error.
    pub async fn open<T: Transport>(
        transport: &T,
        addresses: &[(IpAddr, bool)],
        port: u16,
        new_bus: impl Fn() -> Bus<Registry>,
    ) -> Result<Self, (SocketAddr, io::Error)> {
        let (shutdown, shutdown_signal) = watch::channel(false);
        let mut servers = JoinSet::new();
        for (address, is_optional) in addresses {
            let address = SocketAddr::new(*address, port);
            let listener = match transport.bind(address).await {
                Ok(listener) => listener,
                Err(_) if *is_optional => continue,
                Err(error) => return Err((address, error)),
            };
            let bus = new_bus();
            let shutdown_requested = wait_until_true(shutdown_signal.clone());
            servers.spawn_local(async move {
                if let Err(error) = bus.serve::<T>(listener, shutdown_requested).await {
                    tracing::error!(%address, %error, "cluster bus listener stopped");
                }
            });
        }
        Ok(Self { shutdown, servers })
    }

    /// Stops listening and waits up to `grace_period` for in-flight requests.
    pub async fn close(mut self, grace_period: Duration) {
        self.shutdown.send_replace(true);
        let drained = async { while self.servers.join_next().await.is_some() {} };
        if tokio::time::timeout(grace_period, drained).await.is_err() {
            self.servers.shutdown().await;
        }
    }
}
