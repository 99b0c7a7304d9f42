//! Stream entry IDs: a timestamp and a sequence number.

use super::varint::U64_DIGITS_MAX;

/// The ID of a stream entry. IDs increase within a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// Usually milliseconds since the Unix epoch.
    pub ms: u64,
    /// Sequence number within the millisecond.
    pub seq: u64,
}

impl StreamId {
    /// `0-0`: no entry has it.
    pub const MIN: StreamId = StreamId { ms: 0, seq: 0 };
    pub const MAX: StreamId = StreamId { ms: u64::MAX, seq: u64::MAX };

    pub const fn new(ms: u64, seq: u64) -> Self {
        StreamId { ms, seq }
    }

    /// Returns the next ID, or `None` for [`StreamId::MAX`].
    pub fn next(self) -> Option<StreamId> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => Some(StreamId { ms: self.ms.checked_add(1)?, seq: 0 }),
        }
    }

    /// The id before this one, if it is not `0-0`.
    pub fn previous(self) -> Option<StreamId> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => Some(StreamId { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }

    /// Sixteen bytes that sort as the ids do.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    /// The inverse of [`StreamId::to_bytes`].
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        let packed = u128::from_be_bytes(bytes);
        StreamId { ms: (packed >> 64) as u64, seq: packed as u64 }
    }

    /// Calls `f` with the text, `ms-seq`.
    #[inline]
    pub fn with_text<R>(self, f: impl FnOnce(&[u8]) -> R) -> R {
        let mut text = [0; 2 * U64_DIGITS_MAX + 1];
        let (mut ms, mut seq) = (itoa::Buffer::new(), itoa::Buffer::new());
        let (ms, seq) = (ms.format(self.ms).as_bytes(), seq.format(self.seq).as_bytes());
        let len = ms.len() + 1 + seq.len();
        text[..ms.len()].copy_from_slice(ms);
        text[ms.len()] = b'-';
        text[ms.len() + 1..len].copy_from_slice(seq);
        f(&text[..len])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_and_previous_carry_into_ms() {
        let table = [
            (StreamId::MIN, Some(StreamId::new(0, 1)), None),
            (StreamId::new(5, 7), Some(StreamId::new(5, 8)), Some(StreamId::new(5, 6))),
            (
                StreamId::new(5, u64::MAX),
                Some(StreamId::new(6, 0)),
                Some(StreamId::new(5, u64::MAX - 1)),
            ),
            (StreamId::new(6, 0), Some(StreamId::new(6, 1)), Some(StreamId::new(5, u64::MAX))),
            (StreamId::MAX, None, Some(StreamId::new(u64::MAX, u64::MAX - 1))),
        ];
        for (id, next, previous) in table {
            assert_eq!((id.next(), id.previous()), (next, previous), "{id:?}");
            assert_eq!(StreamId::from_bytes(id.to_bytes()), id);
        }
    }

    #[test]
    fn the_longest_text_fits() {
        let text = StreamId::MAX.with_text(<[u8]>::to_vec);
        assert_eq!(text, b"18446744073709551615-18446744073709551615");
    }
}
