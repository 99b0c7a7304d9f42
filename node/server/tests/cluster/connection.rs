//! A blocking RESP client that formats replies as text for assertions.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use quoris_resp::{Reply, encode_command};

/// Generous enough for a heavily loaded machine.
const READ_TIMEOUT: Duration = Duration::from_mins(1);

pub struct Connection {
    stream: TcpStream,
    received: Vec<u8>,
}

impl Connection {
    /// Connects to a node on the loopback interface.
    pub fn connect(port: u16) -> io::Result<Connection> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        Ok(Connection { stream, received: Vec::new() })
    }

    pub fn set_read_timeout(&mut self, timeout: Duration) {
        self.stream.set_read_timeout(Some(timeout)).expect("a timeout is not zero");
    }

    /// Sends a command and returns the formatted reply, or an error if the connection fails first.
    pub fn try_query(&mut self, args: &[&str]) -> io::Result<String> {
        self.try_send(args)?;
        self.try_next()
    }

    /// Sends a command without waiting for the reply.
    pub fn send(&mut self, args: &[&str]) {
        self.try_send(args).unwrap_or_else(|error| panic!("{args:?}: {error}"));
    }

    fn try_send(&mut self, args: &[&str]) -> io::Result<()> {
        let mut request = Vec::new();
        encode_command(&mut request, args.iter().map(|word| word.as_bytes()));
        self.stream.write_all(&request)
    }

    /// Reads the next reply or push message. Fails on EOF or timeout.
    pub fn try_next(&mut self) -> io::Result<String> {
        loop {
            let parsed = Reply::parse(&self.received).expect("a node speaks RESP");
            if let Some((reply, length)) = parsed {
                self.received.drain(..length);
                return Ok(format_reply(&reply));
            }
            let mut buffer = [0; 4096];
            match self.stream.read(&mut buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.received.extend_from_slice(&buffer[..count]),
            }
        }
    }

    /// Reads the next reply or push message. Panics on EOF or timeout.
    pub fn next(&mut self) -> String {
        self.try_next().unwrap_or_else(|error| panic!("no message: {error}"))
    }

    /// Sends a command and returns the formatted reply. Panics on I/O errors.
    pub fn query(&mut self, args: &[&str]) -> String {
        self.try_query(args).unwrap_or_else(|error| panic!("{args:?}: {error}"))
    }
}

/// Formats a reply compactly, for example `[1 a nil]` or `-ERR …`.
fn format_reply(reply: &Reply) -> String {
    if let Some(items) = reply.as_slice() {
        let items: Vec<String> = items.iter().map(format_reply).collect();
        return format!("[{}]", items.join(" "));
    }
    match reply {
        Reply::Null => "nil".to_owned(),
        Reply::Error(text) => format!("-{text}"),
        other => match (other.as_integer(), other.as_bytes()) {
            (Some(number), _) => number.to_string(),
            (None, Some(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
            (None, None) => format!("{other:?}"),
        },
    }
}
