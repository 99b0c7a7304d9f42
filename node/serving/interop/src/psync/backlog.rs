//! The replication backlog, which allows partial resyncs after a reconnect.

use std::collections::VecDeque;

/// A ring buffer with the tail of the replication stream.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    bytes: VecDeque<u8>,
    capacity: usize,
    /// The stream offset after the last byte.
    end: u64,
}

impl Backlog {
    /// Creates an empty backlog of `capacity` bytes at stream offset `end`.
    pub(super) fn new(capacity: usize, end: u64) -> Backlog {
        Backlog { bytes: VecDeque::new(), capacity, end }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Changes the capacity, in bytes, and drops the oldest bytes that no longer fit.
    pub(super) fn resize(&mut self, capacity: usize) {
        self.capacity = capacity;
        self.bytes.drain(..self.bytes.len().saturating_sub(capacity));
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.end += bytes.len() as u64;
        let kept = &bytes[bytes.len().saturating_sub(self.capacity)..];
        let excess = (self.bytes.len() + kept.len()).saturating_sub(self.capacity);
        self.bytes.drain(..excess);
        self.bytes.extend(kept);
    }

    /// Returns the stream from `offset` onward, or `None` if that offset is outside the backlog.
    pub(super) fn read_from(&self, offset: u64) -> Option<Vec<u8>> {
        let len = usize::try_from(self.end.checked_sub(offset)?).ok()?;
        let start = self.bytes.len().checked_sub(len)?;
        Some(self.bytes.range(start..).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_bytes_are_kept() {
        let mut backlog = Backlog::new(5, 100);
        assert_eq!(backlog.read_from(100), Some(Vec::new()));
        assert_eq!(backlog.read_from(99), None);
        assert_eq!(backlog.read_from(101), None);
        backlog.push(b"abc");
        assert_eq!(backlog.read_from(100).as_deref(), Some(&b"abc"[..]));
        backlog.push(b"defg");
        assert_eq!(backlog.read_from(101), None);
        assert_eq!(backlog.read_from(102).as_deref(), Some(&b"cdefg"[..]));
        backlog.push(b"0123456789");
        assert_eq!(backlog.read_from(112).as_deref(), Some(&b"56789"[..]));
        assert_eq!(backlog.read_from(117).as_deref(), Some(&b""[..]));
    }
}
