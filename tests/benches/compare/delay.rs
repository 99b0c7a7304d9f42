//! A TCP relay that delays both directions without limiting their throughput.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// Returns a loopback port that relays to the port `target` until the process exits.
pub fn relay(target: u16, round_trip: Duration) -> io::Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    let connect = move |client: TcpStream| {
        let server = TcpStream::connect(("127.0.0.1", target))?;
        spawn_copy(client.try_clone()?, server.try_clone()?, round_trip / 2)?;
        spawn_copy(server, client, round_trip / 2)
    };
    // If the target is down, the client sees its connection close.
    thread::spawn(move || listener.incoming().flatten().for_each(|client| _ = connect(client)));
    Ok(port)
}

fn spawn_copy(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, segments) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        let _ = segments.iter().try_for_each(|(due, bytes)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)
        });
        to.shutdown(Shutdown::Both)
    });
    Ok(())
}
