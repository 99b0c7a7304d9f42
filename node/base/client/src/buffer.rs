//! Buffers a connection's input and splits it into replies, without performing I/O.

use std::io::{self, ErrorKind};

use quoris_resp::{Reply, ReplyError, ReplyScanner};

/// The limit for a trusted server whose replies may be of any size.
pub const NO_LIMIT: usize = usize::MAX;

/// An empty buffer with a larger capacity is freed before the next read.
const RETAINED_BYTES_MAX: usize = 1 << 20;

/// Input that has been received and not yet consumed.
///
/// The limit is checked before each read, so the buffer exceeds it by at most one read.
#[derive(Debug)]
pub struct ReplyBuffer {
    bytes: Vec<u8>,
    /// The bytes before this offset are consumed.
    start: usize,
    /// Progress through the reply at `start`.
    scanner: ReplyScanner,
    limit_bytes: usize,
}

impl ReplyBuffer {
    pub(crate) fn new(limit_bytes: usize) -> Self {
        ReplyBuffer { bytes: Vec::new(), start: 0, scanner: ReplyScanner::default(), limit_bytes }
    }

    /// Replaces the limit that the connection was created with.
    pub fn set_limit(&mut self, limit_bytes: usize) {
        self.limit_bytes = limit_bytes;
    }

    pub fn unread(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    /// Consumes and returns up to `len_max` bytes.
    pub fn take(&mut self, len_max: usize) -> &[u8] {
        let start = self.start;
        self.start += len_max.min(self.unread().len());
        self.scanner = ReplyScanner::default();
        &self.bytes[start..self.start]
    }

    /// Consumes the next reply or push message if it is complete, and returns it with its bytes.
    pub fn next_reply(&mut self) -> io::Result<Option<(Reply, &[u8])>> {
        let Some(len) = self.scan()? else { return Ok(None) };
        let bytes = self.take(len);
        let (reply, _) = Reply::parse(bytes).map_err(malformed)?.expect("the reply is complete");
        Ok(Some((reply, bytes)))
    }

    /// Consumes the next non-blank line if it is complete, and returns it trimmed. A master sends
    /// blank lines as keepalives while it writes the RDB file for a replica.
    pub fn next_line(&mut self) -> Option<String> {
        loop {
            let mut within_limit = self.unread().iter().take(self.limit_bytes.saturating_add(1));
            let end = within_limit.position(|byte| *byte == b'\n')?;
            let line = self.take(end + 1).trim_ascii();
            if !line.is_empty() {
                return Some(String::from_utf8_lossy(line).into_owned());
            }
        }
    }

    /// Returns the length in bytes of the next reply if it is complete.
    pub(crate) fn scan(&mut self) -> io::Result<Option<usize>> {
        self.scanner.scan(&self.bytes[self.start..]).map_err(malformed)
    }

    /// Returns the vector to which the next read appends.
    pub(crate) fn prepare_read(&mut self) -> io::Result<&mut Vec<u8>> {
        self.check_limit(0)?;
        self.bytes.drain(..self.start);
        self.start = 0;
        if self.bytes.is_empty() && self.bytes.capacity() > RETAINED_BYTES_MAX {
            self.bytes = Vec::new();
        }
        Ok(&mut self.bytes)
    }

    fn check_limit(&self, consumed_bytes: usize) -> io::Result<()> {
        if consumed_bytes + self.unread().len() <= self.limit_bytes {
            return Ok(());
        }
        let text = format!("the reply is longer than {} bytes", self.limit_bytes);
        Err(io::Error::new(ErrorKind::InvalidData, text))
    }
}

/// The replies to a pipeline. The limit applies to their total size, because all are kept.
#[derive(Default)]
pub(crate) struct PipelineReplies {
    pub(crate) replies: Vec<Reply>,
    total_bytes: usize,
}

impl PipelineReplies {
    /// Moves complete replies out of `buffer`, and returns whether there are `count` by now.
    pub(crate) fn collect(&mut self, buffer: &mut ReplyBuffer, count: usize) -> io::Result<bool> {
        while self.replies.len() < count {
            let Some((reply, bytes)) = buffer.next_reply()? else {
                return buffer.check_limit(self.total_bytes).map(|()| false);
            };
            self.total_bytes += bytes.len();
            if !matches!(reply, Reply::Push(_)) {
                self.replies.push(reply);
            }
        }
        Ok(true)
    }
}

pub(crate) fn fail_on_eof(read_bytes: usize) -> io::Result<()> {
    match read_bytes {
        0 => Err(io::Error::new(ErrorKind::UnexpectedEof, "the server closed the connection")),
        _ => Ok(()),
    }
}

fn malformed(error: ReplyError) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}
