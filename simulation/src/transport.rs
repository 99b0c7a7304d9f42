//! The [`Transport`] implementation for the simulated network.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quoris_env::Transport;
use turmoil::net::{TcpListener, TcpStream};

/// TCP over turmoil.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimulatedTcp;

/// Under turmoil a refused connection fails instantly and leaks its port. Without this delay, a
/// retry loop would exhaust the ports while no simulated time passes.
const CONNECT_FAILURE_DELAY: Duration = Duration::from_millis(20);

impl Transport for SimulatedTcp {
    type Stream = TcpStream;
    type Listener = TcpListener;

    fn connect(&self, address: &str) -> impl Future<Output = io::Result<TcpStream>> + Send {
        let address = address.to_owned();
        async move {
            let stream = TcpStream::connect(address).await;
            if stream.is_err() {
                tokio::time::sleep(CONNECT_FAILURE_DELAY).await;
            }
            stream
        }
    }

    async fn bind(&self, address: SocketAddr) -> io::Result<TcpListener> {
        TcpListener::bind(address).await
    }

    async fn accept(listener: &mut TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
        listener.accept().await
    }
}
