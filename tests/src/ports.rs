//! Allocates ports for servers that are killed and restarted.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};

/// The range lies below the ephemeral ports, so that an outgoing connection cannot take the port of
/// a stopped server.
const FIRST_PORT: u16 = 12_000;
const PORT_COUNT: u16 = 18_000;

/// Returns a free port. Calls within a process cycle through the range, so they do not collide.
pub fn free_port() -> u16 {
    free_port_range(1)
}

/// Returns the first of `len` consecutive free ports.
pub fn free_port_range(len: u16) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Start at an offset derived from the process ID, to avoid concurrent test processes.
    let start = (std::process::id().wrapping_mul(131) % u32::from(PORT_COUNT)) as u16;
    (0..PORT_COUNT)
        .map(|_| {
            FIRST_PORT + (NEXT.fetch_add(len, Ordering::Relaxed) % PORT_COUNT + start) % PORT_COUNT
        })
        .find(|first| {
            (*first..first + len).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
        })
        .expect("the loopback has free ports")
}
