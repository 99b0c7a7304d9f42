//! A blocking RESP client that gives tests access to the raw bytes.

use std::io::{self, Read};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use quoris_client::{BlockingConnection, NO_LIMIT};
use quoris_resp::Reply;

use crate::wait;

/// The timeout for connecting and for each read and write.
const TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Debug)]
pub struct RespConnection(BlockingConnection<TcpStream>);

impl RespConnection {
    /// Connects to `address`.
    ///
    /// # Errors
    /// Returns an error if the connection is refused or times out.
    pub fn connect(address: SocketAddr) -> io::Result<RespConnection> {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(RespConnection(BlockingConnection::new(stream, NO_LIMIT)))
    }

    /// Sends raw bytes.
    ///
    /// # Errors
    /// Returns an error if the connection is closed.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.send_raw(bytes)
    }

    /// Waits for the next reply.
    ///
    /// # Errors
    /// Returns an error on EOF, timeout or invalid RESP.
    pub fn reply(&mut self) -> io::Result<Reply> {
        self.0.receive()
    }

    /// Returns the next reply if it has arrived, without blocking.
    ///
    /// # Errors
    /// Returns an error on EOF or invalid RESP.
    pub fn try_reply(&mut self) -> io::Result<Option<Reply>> {
        Ok(self.try_reply_raw()?.map(|(reply, _)| reply))
    }

    /// Like [`Self::try_reply`], and also returns the reply's raw bytes.
    ///
    /// # Errors
    /// Returns an error on invalid RESP, or on EOF once all buffered replies are consumed.
    pub fn try_reply_raw(&mut self) -> io::Result<Option<(Reply, Vec<u8>)>> {
        self.0.stream().set_nonblocking(true)?;
        let received = self.0.fill();
        self.0.stream().set_nonblocking(false)?;
        if let Some((reply, bytes)) = self.0.buffer().next_reply()? {
            return Ok(Some((reply, bytes.to_vec())));
        }
        match received {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(None),
        }
    }

    /// Reads until the received bytes end with `end`, and returns them.
    ///
    /// # Errors
    /// Returns an error on EOF or timeout. Its message includes the received bytes.
    pub fn read_through(&mut self, end: &[u8]) -> io::Result<Vec<u8>> {
        while !self.0.buffer().unread().ends_with(end) {
            if let Err(error) = self.0.fill() {
                let received = self.0.buffer().unread().escape_ascii();
                return Err(io::Error::new(error.kind(), format!("{error} after {received}")));
            }
        }
        Ok(self.0.buffer().take(usize::MAX).to_vec())
    }

    /// Reads raw bytes until the server closes the connection.
    ///
    /// # Errors
    /// Returns an error if a read fails or times out.
    pub fn read_to_end(&mut self) -> io::Result<Vec<u8>> {
        let mut received = self.0.buffer().take(usize::MAX).to_vec();
        self.0.stream().read_to_end(&mut received)?;
        Ok(received)
    }

    /// Shuts down the write side of the connection.
    ///
    /// # Errors
    /// Returns an error if the connection is closed.
    pub fn shutdown_write(&self) -> io::Result<()> {
        self.0.stream().shutdown(Shutdown::Write)
    }

    /// Sends a command and returns its reply.
    ///
    /// # Errors
    /// Returns an error on EOF, timeout or invalid RESP.
    pub fn call(&mut self, args: &[&str]) -> io::Result<Reply> {
        self.0.query(args)
    }
}

/// Sends one command with space-separated arguments on a new connection.
///
/// # Errors
/// Returns an error if the connection fails or no reply arrives.
pub fn query(address: SocketAddr, line: &str) -> io::Result<Reply> {
    let args: Vec<&str> = line.split(' ').collect();
    RespConnection::connect(address)?.call(&args)
}

/// Returns a status, bulk, integer or error reply as text.
pub fn text(reply: &Reply) -> String {
    match reply {
        Reply::Error(text) => text.clone(),
        Reply::Integer(number) => number.to_string(),
        other => String::from_utf8_lossy(other.as_bytes().unwrap_or_default()).into_owned(),
    }
}

/// Like [`text`], for any reply: `[1 nil {key value}]`.
pub fn describe(reply: &Reply) -> String {
    let join =
        |parts: &mut dyn Iterator<Item = &Reply>| parts.map(describe).collect::<Vec<_>>().join(" ");
    match reply {
        Reply::Null => "nil".to_owned(),
        Reply::Map(pairs) => format!("{{{}}}", join(&mut pairs.iter().flat_map(|(a, b)| [a, b]))),
        _ => match reply.as_slice() {
            Some(parts) => format!("[{}]", join(&mut parts.iter())),
            None => text(reply),
        },
    }
}

/// Like [`query`], but returns the reply as text and panics on I/O errors.
pub fn query_text(address: SocketAddr, line: &str) -> String {
    text(&query(address, line).expect("the server replies"))
}

/// Returns a parsed `INFO` field, or `None` if the server is unreachable or lacks the field.
pub fn info<T: std::str::FromStr>(address: SocketAddr, field: &str) -> Option<T> {
    let info = text(&query(address, "INFO").ok()?);
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?.parse().ok()
}

/// Waits until a numeric `INFO` field has this value.
pub fn wait_for_field(address: SocketAddr, field: &str, value: u64) {
    let has_value = || info(address, field) == Some(value);
    wait::until(&format!("{field} is {value}"), || has_value().then_some(()));
}
