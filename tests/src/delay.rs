//! TCP relays that delay both directions without limiting their throughput.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// Returns a loopback port that relays to the port `target` until the process exits.
///
/// # Errors
/// If no port is free.
pub fn relay(target: u16, round_trip: Duration) -> io::Result<u16> {
    let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    Link::new(round_trip).relay(address(0), address(target))
}

/// The network path that several relays share.
#[derive(Clone)]
pub struct Link {
    round_trip: Duration,
    is_cut: Arc<AtomicBool>,
}

impl Link {
    pub fn new(round_trip: Duration) -> Self {
        Self { round_trip, is_cut: Arc::default() }
    }

    /// A cut link delivers nothing, and closes no connection.
    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::SeqCst);
    }

    /// Relays from `address` to `target` until the process exits, and returns the port.
    ///
    /// # Errors
    /// If the address is in use.
    pub fn relay(&self, address: SocketAddr, target: SocketAddr) -> io::Result<u16> {
        let (listener, link) = (TcpListener::bind(address)?, self.clone());
        let port = listener.local_addr()?.port();
        let connect = move |client: TcpStream| {
            let server = TcpStream::connect(target)?;
            link.clone().spawn_copy(client.try_clone()?, server.try_clone()?)?;
            link.clone().spawn_copy(server, client)
        };
        // If the target is down, the client sees its connection close.
        thread::spawn(move || listener.incoming().flatten().for_each(|client| _ = connect(client)));
        Ok(port)
    }

    fn spawn_copy(self, mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
        to.set_nodelay(true)?;
        let ((sender, segments), delay) = (mpsc::channel(), self.round_trip / 2);
        thread::spawn(move || {
            let mut buffer = vec![0; 64 << 10];
            while let Ok(count @ 1..) = from.read(&mut buffer)
                && sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_ok()
            {
            }
        });
        thread::spawn(move || {
            let _ = segments.iter().try_for_each(|(due, bytes)| {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                while self.is_cut.load(Ordering::SeqCst) {
                    thread::sleep(Duration::from_millis(50));
                }
                to.write_all(&bytes)
            });
            to.shutdown(Shutdown::Both)
        });
        Ok(())
    }
}
