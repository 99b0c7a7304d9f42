//! Sends a given sequence of requests, and checks each reply.

use std::io::Write as _;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use quoris_client::{BlockingConnection, NO_LIMIT};
use quoris_resp::Reply;

const REPLY_TIMEOUT: Duration = Duration::from_mins(2);
/// A write of this size fits into the buffers of a socket, even if the server does not read.
const BUFFERED_BYTES_MAX: usize = 8 << 10;

/// Encoded requests.
#[derive(Default)]
pub struct Pipeline {
    bytes: Vec<u8>,
    len: usize,
}

impl Pipeline {
    pub fn push(&mut self, args: &[impl AsRef<[u8]>]) {
        quoris_resp::encode_command(&mut self.bytes, args.iter().map(AsRef::as_ref));
        self.len += 1;
    }

    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// A connection on which an error reply is an error.
pub struct Connection {
    address: SocketAddr,
    inner: BlockingConnection<TcpStream>,
}

impl Connection {
    pub fn open(address: SocketAddr) -> Result<Connection> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Ok(Connection { address, inner: BlockingConnection::new(stream, NO_LIMIT) })
    }

    pub fn query(&mut self, request: &[&str]) -> Result<Reply> {
        let reply = self.inner.query(request)?;
        if let Some(error) = reply.as_error() {
            bail!("{} replied to {}: {error}", self.address, request[0]);
        }
        Ok(reply)
    }

    /// Sends a pipeline, and discards the replies.
    pub fn send(&mut self, pipeline: &Pipeline) -> Result<()> {
        self.exchange(pipeline, |_| Ok(()))
    }

    /// Sends a pipeline, and passes the bytes of each reply to `check`. The connection must not be
    /// used after an error.
    pub fn exchange(
        &mut self,
        pipeline: &Pipeline,
        check: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        if pipeline.size_bytes() <= BUFFERED_BYTES_MAX {
            self.inner.send_raw(&pipeline.bytes)?;
            return self.receive(pipeline.len, check);
        }
        // A server may stop reading until its replies have been received.
        let mut stream = self.inner.stream().try_clone()?;
        thread::scope(|scope| {
            scope.spawn(move || stream.write_all(&pipeline.bytes));
            // A failed write also makes this fail, and the shutdown ends a blocked one.
            let result = self.receive(pipeline.len, check);
            result.inspect_err(|_| _ = self.inner.stream().shutdown(Shutdown::Both))
        })
    }

    fn receive(&mut self, count: usize, mut check: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        for _ in 0..count {
            let reply = self.inner.receive_raw()?;
            if reply[0] == b'-' {
                bail!("{} replied {}", self.address, String::from_utf8_lossy(reply).trim_end());
            }
            check(reply)?;
        }
        Ok(())
    }
}
