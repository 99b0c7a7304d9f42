//! The last bytes of the stream, for replicas whose connection broke.

use std::collections::VecDeque;

/// Bytes of a stream up to its end.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    bytes: VecDeque<u8>,
    size: usize,
    /// Where the stream ends.
    end: u64,
}

impl Backlog {
    /// Room for so many bytes of a stream that has come to `end`.
    pub(super) fn new(size: usize, end: u64) -> Backlog {
        Backlog { bytes: VecDeque::new(), size, end }
    }

    /// Where the stream ends.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Changes the capacity, in bytes, and drops the oldest bytes that no longer fit.
    pub(super) fn resize(&mut self, size: usize) {
        self.size = size;
        self.bytes.drain(..self.bytes.len().saturating_sub(size));
    }

    /// The stream goes on.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.end += bytes.len() as u64;
        let kept = &bytes[bytes.len().saturating_sub(self.size)..];
        let surplus = (self.bytes.len() + kept.len()).saturating_sub(self.size);
        self.bytes.drain(..surplus);
        self.bytes.extend(kept);
    }

    /// What follows the first `offset` bytes of the stream, if all of it is here.
    pub(super) fn behind(&self, offset: u64) -> Option<Vec<u8>> {
        let missing = usize::try_from(self.end.checked_sub(offset)?).ok()?;
        let from = self.bytes.len().checked_sub(missing)?;
        Some(self.bytes.range(from..).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_bytes_are_kept() {
        let mut backlog = Backlog::new(5, 100);
        assert_eq!(backlog.behind(100), Some(Vec::new()));
        assert_eq!(backlog.behind(99), None);
        assert_eq!(backlog.behind(101), None);
        backlog.push(b"abc");
        assert_eq!(backlog.behind(100).as_deref(), Some(&b"abc"[..]));
        backlog.push(b"defg");
        assert_eq!(backlog.behind(101), None);
        assert_eq!(backlog.behind(102).as_deref(), Some(&b"cdefg"[..]));
        backlog.push(b"0123456789");
        assert_eq!(backlog.behind(112).as_deref(), Some(&b"56789"[..]));
        assert_eq!(backlog.behind(117).as_deref(), Some(&b""[..]));
    }
}
