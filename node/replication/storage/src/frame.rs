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
//! A log segment's file number is its sequence number. The checksum covers the frame's position, so
//! a frame is valid in only one place. This detects misdirected writes. It also keeps recovery from
//! mistaking the inside of a torn record for a record, even if a client has stored a copy of a log
//! file as a value.

use std::io;

use bytes::Buf as _;

use crate::disk::DiskFile;

/// Bytes before the body.
pub(crate) const HEADER_BYTES: usize = 8;

/// Size of one read while scanning.
const CHUNK_BYTES: usize = 128 * 1024;

/// The position of a frame: its file's number and its offset in that file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FramePosition {
    pub file_number: u64,
    pub offset: u64,
}

/// Starts a frame at the end of `buffer`; the body is appended by the caller.
pub(crate) fn begin(buffer: &mut Vec<u8>) -> usize {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; HEADER_BYTES]);
    start
}

/// Fills in the header of the frame that starts at `start`.
pub(crate) fn finish(buffer: &mut [u8], start: usize, position: FramePosition) {
    let (header, body) = buffer[start..].split_at_mut(HEADER_BYTES);
    let len = encode_length(body.len());
    header[..4].copy_from_slice(&len);
    header[4..].copy_from_slice(&checksum(position, len, body).to_le_bytes());
}

/// Encodes the length field for a body of `body_bytes`.
pub(crate) fn encode_length(body_bytes: usize) -> [u8; 4] {
    u32::try_from(body_bytes).expect("the caller limits a body to u32::MAX bytes").to_le_bytes()
}

/// The CRC-32C of a frame. It can be continued if `body` is only the start of the body.
pub(crate) fn checksum(position: FramePosition, len: [u8; 4], body: &[u8]) -> u32 {
    let mut prefix = [0; 20];
    prefix[..8].copy_from_slice(&position.file_number.to_le_bytes());
    prefix[8..16].copy_from_slice(&position.offset.to_le_bytes());
    prefix[16..].copy_from_slice(&len);
    crc32c::crc32c_append(crc32c::crc32c(&prefix), body)
}

/// Returns the body's length and the stored checksum.
fn decode_header(mut bytes: &[u8]) -> (usize, u32) {
    (bytes.get_u32_le() as usize, bytes.get_u32_le())
}

/// Result of [`Reader::next`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReadStep<'a> {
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
    file_number: u64,
    offset: u64,
    end: u64,
    buffer: Vec<u8>,
    /// Position in `buffer` of the byte at `offset`.
    start: usize,
}

impl<'a> Reader<'a> {
    /// Reads `offset..end` of the file with that number.
    pub fn new(file: &'a dyn DiskFile, file_number: u64, offset: u64, end: u64) -> Reader<'a> {
        Reader { file, file_number, offset, end, buffer: Vec::new(), start: 0 }
    }

    /// Where the next frame starts.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The next frame.
    ///
    /// # Errors
    /// Returns the I/O error if the read fails.
    pub fn next(&mut self) -> io::Result<ReadStep<'_>> {
        let remaining = self.end - self.offset;
        if remaining == 0 {
            return Ok(ReadStep::End);
        }
        if remaining < HEADER_BYTES as u64 {
            return Ok(ReadStep::Invalid("it is cut short"));
        }
        self.fill(HEADER_BYTES)?;
        let (len, expected) = decode_header(&self.buffer[self.start..]);
        let frame_len = HEADER_BYTES + len;
        if len == 0 || frame_len as u64 > remaining {
            return Ok(ReadStep::Invalid("its length is invalid"));
        }
        self.fill(frame_len)?;
        let position = FramePosition { file_number: self.file_number, offset: self.offset };
        let body = &self.buffer[self.start + HEADER_BYTES..self.start + frame_len];
        if checksum(position, (len as u32).to_le_bytes(), body) != expected {
            return Ok(ReadStep::Invalid("its checksum does not match"));
        }
        self.start += frame_len;
        self.offset += frame_len as u64;
        Ok(ReadStep::Frame { offset: position.offset, body })
    }

    /// Makes `count` bytes from `offset` available in the buffer.
    fn fill(&mut self, count: usize) -> io::Result<()> {
        let buffered = self.buffer.len() - self.start;
        if buffered >= count {
            return Ok(());
        }
        self.buffer.drain(..self.start);
        self.start = 0;
        let target_len = (count.max(CHUNK_BYTES) as u64).min(self.end - self.offset) as usize;
        self.buffer.resize(target_len, 0);
        let result =
            self.file.read_exact_at(&mut self.buffer[buffered..], self.offset + buffered as u64);
        if result.is_err() {
            self.buffer.truncate(buffered);
        }
        result
    }
}

/// Whether a valid frame starts at any byte in `from..end`. If so, invalid bytes before it are
/// corruption rather than a torn tail. `plausible` filters candidates by offset and body before the
/// checksum is computed, which keeps the search linear for arbitrary bytes.
///
/// # Errors
/// Returns the I/O error if the read fails.
pub(crate) fn has_valid_frame(
    file: &dyn DiskFile,
    file_number: u64,
    from: u64,
    end: u64,
    plausible: impl Fn(u64, &[u8]) -> bool,
) -> io::Result<bool> {
    let mut bytes = vec![0; end.saturating_sub(from) as usize];
    file.read_exact_at(&mut bytes, from)?;
    Ok((0..bytes.len().saturating_sub(HEADER_BYTES)).any(|pos| {
        let (len, expected) = decode_header(&bytes[pos..]);
        let Some(body) = bytes[pos + HEADER_BYTES..].get(..len) else { return false };
        let position = FramePosition { file_number, offset: from + pos as u64 };
        len > 0
            && plausible(position.offset, body)
            && checksum(position, (len as u32).to_le_bytes(), body) == expected
    }))
}
