//! A TCP proxy that injects network faults.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// See [`Proxy::enable_muting`].
pub const MUTE: &str = "mute-replies";

/// Forwards a loopback port to another address, unless it is blocked.
pub struct Proxy {
    pub port: u16,
    /// The open connections; `None` while blocked.
    connections: Arc<Mutex<Option<Vec<TcpStream>>>>,
    is_closed: Arc<AtomicBool>,
    faults: Arc<Faults>,
}

#[derive(Default)]
struct Faults {
    may_mute: AtomicBool,
    delay_ms: AtomicU64,
}

impl Proxy {
    pub fn start(port: u16, target: SocketAddr) -> Proxy {
        let listener = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
        let open = Arc::new(Mutex::new(Some(Vec::new())));
        let proxy = Proxy {
            port,
            connections: Arc::clone(&open),
            is_closed: Arc::default(),
            faults: Arc::default(),
        };
        let faults = Arc::clone(&proxy.faults);
        let is_closed = Arc::clone(&proxy.is_closed);
        let forward = move |client: TcpStream| -> io::Result<()> {
            let mut open = open.lock().expect("the lock is not poisoned");
            let Some(open) = open.as_mut() else { return Ok(()) };
            let server = TcpStream::connect(target)?;
            let is_muted = Arc::new(AtomicBool::new(false));
            for (from, to, is_request) in [(&client, &server, true), (&server, &client, false)] {
                to.set_nodelay(true)?;
                let (from, to, is_muted) =
                    (from.try_clone()?, to.try_clone()?, Arc::clone(&is_muted));
                let faults = Arc::clone(&faults);
                std::thread::spawn(move || {
                    let _ = copy(&from, &to, is_request, (&faults, &is_muted));
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
            open.push(client);
            Ok(())
        };
        std::thread::spawn(move || {
            let clients = listener.incoming().flatten();
            for client in clients.take_while(|_| !is_closed.load(Ordering::Relaxed)) {
                // If the target is down, the client sees its connection close.
                let _ = forward(client);
            }
        });
        proxy
    }

    /// Holds back everything that clients send for at least `delay`.
    pub fn delay_requests(&self, delay: Duration) {
        self.faults.delay_ms.store(delay.as_millis() as u64, Ordering::SeqCst);
    }

    /// From now on, once a client has sent [`MUTE`], discards all that the server sends on that
    /// connection.
    pub fn enable_muting(&self) {
        self.faults.may_mute.store(true, Ordering::SeqCst);
    }

    /// Closes the port. Established connections keep working.
    pub fn stop_listening(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        // Wakes the accepting thread.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }

    pub fn set_blocked(&self, is_blocked: bool) {
        let mut open = self.connections.lock().expect("the lock is not poisoned");
        if is_blocked {
            for connection in open.take().into_iter().flatten() {
                let _ = connection.shutdown(Shutdown::Both);
            }
        } else {
            open.get_or_insert_default();
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.set_blocked(true);
        self.stop_listening();
    }
}

/// Copies one direction of a connection until it closes.
fn copy(
    mut from: &TcpStream,
    mut to: &TcpStream,
    is_request: bool,
    (faults, is_muted): (&Faults, &AtomicBool),
) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    while let count @ 1.. = from.read(&mut buffer)? {
        let bytes = &buffer[..count];
        if is_request
            && faults.may_mute.load(Ordering::SeqCst)
            && bytes.windows(MUTE.len()).any(|window| window == MUTE.as_bytes())
        {
            is_muted.store(true, Ordering::SeqCst);
        }
        if is_request {
            std::thread::sleep(Duration::from_millis(faults.delay_ms.load(Ordering::SeqCst)));
        }
        if is_request || !is_muted.load(Ordering::SeqCst) {
            to.write_all(bytes)?;
        }
    }
    Ok(())
}
