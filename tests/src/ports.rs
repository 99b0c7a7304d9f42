//! Allocates ports for servers that are killed and restarted.

use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

/// The range and its default bus ports lie below the ephemeral ports, so that an outgoing connection
/// cannot take the port of a stopped server.
const FIRST_PORT: u16 = 12_000;
const PORT_COUNT: u16 = 10_000;
const BUS_PORT_OFFSET: u16 = 10_000;

/// Returns a free port. It and its default bus port stay reserved until the process exits.
pub fn free_port() -> u16 {
    free_port_range(1)
}

/// Returns the first of `len` consecutive free ports.
pub fn free_port_range(len: u16) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Start at an offset derived from the process ID, so that concurrent processes rarely compete.
    let start = (std::process::id().wrapping_mul(131) % u32::from(PORT_COUNT)) as u16;
    (0..PORT_COUNT)
        .map(|_| {
            FIRST_PORT + (NEXT.fetch_add(len, Ordering::Relaxed) % PORT_COUNT + start) % PORT_COUNT
        })
        .find(|first| {
            (*first..first + len).all(|port| reserve(port) && reserve(port + BUS_PORT_OFFSET))
        })
        .expect("no free port range is left")
}

/// Reserves a TCP port by holding the UDP port of the same number. Tests run in parallel processes,
/// and must not take a port whose server has not started yet or is being restarted.
fn reserve(port: u16) -> bool {
    let Ok(reservation) = UdpSocket::bind(("127.0.0.1", port)) else { return false };
    std::mem::forget(reservation);
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}
