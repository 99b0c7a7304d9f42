//! The checksummed frame format shared by log records and metadata records.
//!
//! ```text
//! offset size
//!  0     4   length of the body, little-endian
//!  4     4   CRC32C of: the file's number, the frame's offset in the file,
//!            the length, the body
//!  8     ..  body
//! ```
//!
//! The checksum covers the frame's position, so a frame is valid in only one place. This detects
//! misdirected writes. It also keeps recovery from mistaking the inside of a torn record for a
//! record, even if a client has stored a copy of a log file as a value.

use std::io;

use crate::disk::DiskFile;

/// Bytes before the body.
pub(crate) const HEAD_BYTES: usize = 8;

/// Size of one read while scanning.
const CHUNK_BYTES: usize = 128 * 1024;

/// The position of a frame: its file's number and its offset in that file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FramePosition {
    pub file: u64,
    pub offset: u64,
}

/// Starts a frame at the end of `buffer`; the body is appended by the caller.
pub(crate) fn begin(buffer: &mut Vec<u8>) -> usize {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; HEAD_BYTES]);
    start
}

/// Fills in the head of the frame begun at `start`.
pub(crate) fn finish(buffer: &mut [u8], start: usize, position: FramePosition) {
    let (head, body) = buffer[start..].split_at_mut(HEAD_BYTES);
    let len = length(body.len());
    head[..4].copy_from_slice(&len);
    head[4..].copy_from_slice(&checksum(position, len, body).to_le_bytes());
}

/// Encodes the length field for a body of `body` bytes.
pub(crate) fn length(body: usize) -> [u8; 4] {
    u32::try_from(body).expect("the caller bounds a body to u32").to_le_bytes()
}

/// Incremental checksum of a frame that is written in chunks.
pub(crate) struct FrameChecksum(u32);

impl FrameChecksum {
    /// Starts with the first bytes of the frame: the head with its length filled in, and optionally
    /// part of the body.
    pub fn begin(position: FramePosition, frame: &[u8]) -> FrameChecksum {
        let (head, body) = frame.split_at(HEAD_BYTES);
        FrameChecksum(checksum(position, head[..4].try_into().expect("four bytes"), body))
    }

    /// Adds more of the body.
    pub fn add(&mut self, chunk: &[u8]) {
        self.0 = crc32c::crc32c_append(self.0, chunk);
    }

    /// Fills in the checksum in the frame's head.
    pub fn finish(self, frame: &mut [u8]) {
        frame[4..HEAD_BYTES].copy_from_slice(&self.0.to_le_bytes());
    }
}

fn checksum(position: FramePosition, len: [u8; 4], body: &[u8]) -> u32 {
    let mut prefix = [0; 20];
    prefix[..8].copy_from_slice(&position.file.to_le_bytes());
    prefix[8..16].copy_from_slice(&position.offset.to_le_bytes());
    prefix[16..].copy_from_slice(&len);
    crc32c::crc32c_append(crc32c::crc32c(&prefix), body)
}

fn head(bytes: &[u8]) -> (usize, u32) {
    let word = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    (word(0) as usize, word(4))
}

/// Result of [`Reader::next`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    /// A valid frame that starts at `offset`.
    Frame { offset: u64, body: &'a [u8] },
    /// The end of the file, right after a frame.
    End,
    /// Invalid bytes, with the reason. The reader does not advance.
    Invalid(&'static str),
}

/// Reads the frames of a file one after another.
pub(crate) struct Reader<'a> {
    file: &'a dyn DiskFile,
    number: u64,
    offset: u64,
    end: u64,
    buffer: Vec<u8>,
    /// Position in `buffer` of the byte at `offset`.
    start: usize,
}

impl<'a> Reader<'a> {
    /// Reads `offset..end` of the file with that number.
    pub fn new(file: &'a dyn DiskFile, number: u64, offset: u64, end: u64) -> Reader<'a> {
        Reader { file, number, offset, end, buffer: Vec::new(), start: 0 }
    }

    /// Where the next frame starts.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The next frame.
    ///
    /// # Errors
    /// Returns the I/O error if the read fails.
    pub fn next(&mut self) -> io::Result<Step<'_>> {
        let left = self.end - self.offset;
        if left == 0 {
            return Ok(Step::End);
        }
        if left < HEAD_BYTES as u64 {
            return Ok(Step::Invalid("it is cut short"));
        }
        self.fill(HEAD_BYTES)?;
        let (len, expected) = head(&self.buffer[self.start..]);
        let whole = HEAD_BYTES + len;
        if len == 0 || whole as u64 > left {
            return Ok(Step::Invalid("its length cannot be right"));
        }
        self.fill(whole)?;
        let position = FramePosition { file: self.number, offset: self.offset };
        let body = &self.buffer[self.start + HEAD_BYTES..self.start + whole];
        if checksum(position, (len as u32).to_le_bytes(), body) != expected {
            return Ok(Step::Invalid("its checksum does not match"));
        }
        self.start += whole;
        self.offset += whole as u64;
        Ok(Step::Frame { offset: position.offset, body })
    }

    /// Makes `count` bytes from `offset` available in the buffer.
    fn fill(&mut self, count: usize) -> io::Result<()> {
        let have = self.buffer.len() - self.start;
        if have >= count {
            return Ok(());
        }
        self.buffer.drain(..self.start);
        self.start = 0;
        let wanted = (count.max(CHUNK_BYTES) as u64).min(self.end - self.offset) as usize;
        self.buffer.resize(wanted, 0);
        let read = self.file.read_exact_at(&mut self.buffer[have..], self.offset + have as u64);
        if read.is_err() {
            self.buffer.truncate(have);
        }
        read
    }
}

/// Whether a valid frame starts at any byte in `from..end`. If so, invalid bytes before it are
/// corruption rather than a torn tail. `plausible` filters candidates by offset and body before the
/// checksum is computed, which keeps the search linear for arbitrary bytes.
///
/// # Errors
/// Returns the I/O error if the read fails.
pub(crate) fn any_valid(
    file: &dyn DiskFile,
    number: u64,
    from: u64,
    end: u64,
    plausible: impl Fn(u64, &[u8]) -> bool,
) -> io::Result<bool> {
    let mut bytes = vec![0; end.saturating_sub(from) as usize];
    file.read_exact_at(&mut bytes, from)?;
    Ok((0..bytes.len().saturating_sub(HEAD_BYTES)).any(|at| {
        let (len, expected) = head(&bytes[at..]);
        let Some(body) = bytes[at + HEAD_BYTES..].get(..len) else { return false };
        let position = FramePosition { file: number, offset: from + at as u64 };
        len > 0
            && plausible(position.offset, body)
            && checksum(position, (len as u32).to_le_bytes(), body) == expected
    }))
}
