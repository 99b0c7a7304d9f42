//! The blocking connection.

use std::io::{self, Read, Write};

use quoris_resp::Reply;

use crate::buffer::{PipelineReplies, ReplyBuffer, fail_on_eof};

/// A RESP connection over a blocking stream. After a read times out, its input stays buffered for
/// the next call.
#[derive(Debug)]
pub struct BlockingConnection<S> {
    stream: S,
    buffer: ReplyBuffer,
}

impl<S: Read + Write> BlockingConnection<S> {
    /// `limit_bytes` bounds the size of one reply, one line, or all replies to one pipeline.
    pub fn new(stream: S, limit_bytes: usize) -> Self {
        BlockingConnection { stream, buffer: ReplyBuffer::new(limit_bytes) }
    }

    /// The underlying stream. Reading from it bypasses the buffered input.
    pub fn stream(&self) -> &S {
        &self.stream
    }

    pub fn buffer(&mut self) -> &mut ReplyBuffer {
        &mut self.buffer
    }

    /// Sends a command without waiting for its reply.
    pub fn send(&mut self, command: &[impl AsRef<[u8]>]) -> io::Result<()> {
        self.send_raw(&crate::encode(command))
    }

    pub fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    /// Reads from the stream once, adding at least one byte to [`Self::buffer`].
    pub fn fill(&mut self) -> io::Result<()> {
        let (bytes, mut chunk) = (self.buffer.prepare_read()?, [0; 16 << 10]);
        let len = loop {
            match self.stream.read(&mut chunk) {
                // The kernel does not restart a read from a socket that has a timeout.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => break result?,
            }
        };
        bytes.extend_from_slice(&chunk[..len]);
        fail_on_eof(len)
    }

    /// Waits for the next reply or push message.
    pub fn receive(&mut self) -> io::Result<Reply> {
        loop {
            if let Some((reply, _)) = self.buffer.next_reply()? {
                return Ok(reply);
            }
            self.fill()?;
        }
    }

    /// Like [`Self::receive`], but returns the message's bytes and validates only their framing.
    pub fn receive_raw(&mut self) -> io::Result<&[u8]> {
        loop {
            if let Some(len) = self.buffer.scan()? {
                return Ok(self.buffer.take(len));
            }
            self.fill()?;
        }
    }

    /// Sends a command and waits for the next reply or push message.
    pub fn query(&mut self, command: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        self.send(command)?;
        self.receive()
    }

    /// Sends `count` encoded commands and returns their replies. Push messages are discarded.
    /// Reading starts after the last write, so the server must be able to buffer the replies.
    pub fn pipeline(&mut self, requests: &[u8], count: usize) -> io::Result<Vec<Reply>> {
        self.send_raw(requests)?;
        let mut pipeline = PipelineReplies::default();
        while !pipeline.collect(&mut self.buffer, count)? {
            self.fill()?;
        }
        Ok(pipeline.replies)
    }
}
