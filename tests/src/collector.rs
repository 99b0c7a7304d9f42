//! A fake OpenTelemetry collector that records the OTLP/HTTP JSON requests it receives.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use serde_json::Value;

/// A collector that listens until the test process exits.
#[derive(Debug)]
pub struct Collector {
    port: u16,
    received: Arc<Mutex<Vec<(String, Value)>>>,
}

impl Collector {
    /// Starts a collector on a free port.
    ///
    /// # Panics
    /// Panics if no port is free.
    pub fn start() -> Collector {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let port = listener.local_addr().expect("a bound socket").port();
        let received = Arc::<Mutex<Vec<_>>>::default();
        let keep = Arc::clone(&received);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // A stopping node may abort its request.
                if let Ok(request) = handle_request(stream) {
                    keep.lock().expect("lock not poisoned").push(request);
                }
            }
        });
        Collector { port, received }
    }

    /// Returns the value for `otlp-endpoint`.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Returns all items posted to `path` so far. The three keys locate them in the request body,
    /// for example `resourceSpans`, `scopeSpans` and `spans` for `/v1/traces`.
    ///
    /// # Panics
    /// Panics if a request has a different structure.
    pub fn items(&self, path: &str, [resource, scope, item]: [&str; 3]) -> Vec<Value> {
        let received = self.received.lock().expect("lock not poisoned");
        let sent = received.iter().filter(|(to, _)| to == path);
        let items = sent.flat_map(|(_, sent)| {
            let items = &sent[resource][0][scope][0][item];
            items.as_array().expect("it has the form of OTLP").clone()
        });
        items.collect()
    }
}

/// Reads one request, replies with 200, and returns the path and body.
fn handle_request(stream: TcpStream) -> io::Result<(String, Value)> {
    let mut reader = BufReader::new(stream);
    let (mut head, mut len) = (String::new(), 0);
    while reader.read_line(&mut head)? > 2 {
        let line = head.lines().next_back().unwrap_or_default().to_ascii_lowercase();
        if let Some(value) = line.strip_prefix("content-length:") {
            len = value.trim().parse().map_err(io::Error::other)?;
        }
    }
    let mut body = vec![0; len];
    reader.read_exact(&mut body)?;
    reader.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}")?;
    let path = head.split(' ').nth(1).unwrap_or_default().to_owned();
    Ok((path, serde_json::from_slice(&body)?))
}
