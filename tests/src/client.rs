//! A blocking RESP client that gives tests access to the raw bytes.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use quoris_resp::{Reply, encode_command};

/// The timeout for connecting and for each read.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct RespConnection {
    stream: TcpStream,
    received: Vec<u8>,
}

impl RespConnection {
    /// Connects to `address`.
    ///
    /// # Errors
    /// Returns an error if the connection is refused or times out.
    pub fn connect(address: SocketAddr) -> io::Result<RespConnection> {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(RespConnection { stream, received: Vec::new() })
    }

    /// Sends raw bytes.
    ///
    /// # Errors
    /// Returns an error if the connection is closed.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Waits for the next reply.
    ///
    /// # Errors
    /// Returns an error on EOF, timeout or invalid RESP.
    pub fn reply(&mut self) -> io::Result<Reply> {
        loop {
            let parsed = Reply::parse(&self.received)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
            if let Some((reply, length)) = parsed {
                self.received.drain(..length);
                return Ok(reply);
            }
            if self.receive()? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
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
        self.stream.set_nonblocking(true)?;
        let received = self.receive();
        self.stream.set_nonblocking(false)?;
        let parsed = Reply::parse(&self.received)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
        if let Some((reply, length)) = parsed {
            let bytes = self.received.drain(..length).collect();
            return Ok(Some((reply, bytes)));
        }
        match received {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(None),
        }
    }

    /// Reads until the received bytes end with `end`, and returns them.
    ///
    /// # Errors
    /// Returns an error on timeout, or on EOF with the received bytes as its message.
    pub fn read_through(&mut self, end: &[u8]) -> io::Result<Vec<u8>> {
        while !self.received.ends_with(end) {
            if self.receive()? == 0 {
                let received = String::from_utf8_lossy(&self.received).into_owned();
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, received));
            }
        }
        Ok(std::mem::take(&mut self.received))
    }

    /// Reads raw bytes until the server closes the connection.
    ///
    /// # Errors
    /// Returns an error if a read fails or times out.
    pub fn read_to_end(&mut self) -> io::Result<Vec<u8>> {
        while self.receive()? > 0 {}
        Ok(std::mem::take(&mut self.received))
    }

    /// Shuts down the write side of the connection.
    ///
    /// # Errors
    /// Returns an error if the connection is closed.
    pub fn shutdown_write(&self) -> io::Result<()> {
        self.stream.shutdown(Shutdown::Write)
    }

    fn receive(&mut self) -> io::Result<usize> {
        let mut buffer = [0; 16 * 1024];
        let read = self.stream.read(&mut buffer)?;
        self.received.extend_from_slice(&buffer[..read]);
        Ok(read)
    }

    /// Sends a command and returns its reply.
    ///
    /// # Errors
    /// Returns an error on EOF, timeout or invalid RESP.
    pub fn call(&mut self, args: &[&str]) -> io::Result<Reply> {
        let mut request = Vec::new();
        encode_command(&mut request, args.iter().map(|word| word.as_bytes()));
        self.send(&request)?;
        self.reply()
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

/// Like [`query`], but returns the reply as text and panics on I/O errors.
pub fn query_text(address: SocketAddr, line: &str) -> String {
    text(&query(address, line).expect("a reply"))
}

/// Returns a parsed `INFO` field, or `None` if the server is unreachable or lacks the field.
pub fn info<T: std::str::FromStr>(address: SocketAddr, field: &str) -> Option<T> {
    let info = text(&query(address, "INFO").ok()?);
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?.parse().ok()
}
