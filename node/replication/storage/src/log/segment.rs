//! Segment files: their names, headers and handles.
//!
//! A file may be recycled from an earlier segment and still hold that segment's records after its
//! own end. Those are never valid, because a record's checksum covers its segment's sequence
//! number, and a number is not reused while a file may hold records with it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Buf as _;
use quoris_types::LogIndex;

use super::error::LogError;
use super::recycled_file::RecycledFile;
use crate::disk::{Disk, DiskFile, OpenMode, parent};

/// Bytes of a segment's header.
pub(super) const HEADER_BYTES: usize = 52;

const MAGIC: [u8; 8] = *b"QUORLOG\n";
const VERSION: u32 = 1;
const NO_PREVIOUS: u64 = u64::MAX;

const FLAG_FSYNC_DISABLED: u32 = 1;
const FLAG_RECYCLED: u32 = 2;

/// An open segment file and the state needed to sync it.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    pub disk: Arc<dyn Disk>,
    pub path: PathBuf,
    pub file: Box<dyn DiskFile>,
    /// Whether the directory entry is durable.
    is_name_durable: AtomicBool,
}

impl SegmentFile {
    fn new(disk: &Arc<dyn Disk>, path: PathBuf, file: Box<dyn DiskFile>) -> Arc<Self> {
        Arc::new(Self { disk: disk.clone(), path, file, is_name_durable: AtomicBool::new(false) })
    }

    /// Makes everything written so far durable, and the file's name.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()?;
        if !self.is_name_durable.load(Ordering::Acquire) {
            self.disk.sync_dir(parent(&self.path))?;
            self.is_name_durable.store(true, Ordering::Release);
        }
        Ok(())
    }
}

/// A purged segment file that is available for recycling.
#[derive(Debug)]
pub(super) struct Spare {
    pub path: PathBuf,
    /// Bytes that it occupies.
    pub bytes: u64,
}

#[derive(Debug)]
pub(super) struct Segment {
    /// The index that the segment was created for.
    pub first: LogIndex,
    /// Unique among all files of the log. A recycled file gets a new one.
    pub sequence: u64,
    /// Whether fsync was disabled, so that the segment is not synced before the next one is
    /// started.
    pub fsync_disabled: bool,
    /// Its valid length, where the next record goes.
    pub len: u64,
    /// The size of the spare file that it overwrites, or 0.
    pub recycled_bytes: u64,
    /// Its log offset: its distance in bytes from the start of the oldest segment at opening.
    pub start_offset: u64,
    pub file: Arc<SegmentFile>,
}

impl Segment {
    /// The log offset of its end.
    pub fn end_offset(&self) -> u64 {
        self.start_offset + self.len
    }

    pub fn path(&self) -> &Path {
        &self.file.path
    }

    /// Creates the file, or recycles `spare`, and writes the header. Nothing is synced.
    pub fn create(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        header: Header,
        start_offset: u64,
        spare: Option<&Spare>,
    ) -> Result<Segment, LogError> {
        let Header { first, sequence, fsync_disabled, .. } = header;
        let path = dir.join(segment_name(first, sequence));
        let mode = match spare {
            Some(spare) => {
                disk.rename(&spare.path, &path)
                    .map_err(LogError::io("rename the spare segment", &spare.path))?;
                OpenMode::ReadWrite
            }
            None => OpenMode::CreateNew,
        };
        let mut file = disk.open(&path, mode).map_err(LogError::io("create the segment", &path))?;
        if spare.is_some() {
            let recycled = RecycledFile::new(file);
            file = Box::new(recycled.map_err(LogError::io("measure the segment", &path))?);
        }
        file.write_all_at(&header.encode(), 0)
            .map_err(LogError::io("write the header of the segment", &path))?;
        let file = SegmentFile::new(disk, path, file);
        Ok(Segment {
            first,
            sequence,
            fsync_disabled,
            len: HEADER_BYTES as u64,
            recycled_bytes: spare.map_or(0, |spare| spare.bytes),
            start_offset,
            file,
        })
    }

    /// Opens an existing file without reading its header.
    pub fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        (first, sequence): (LogIndex, u64),
        mode: OpenMode,
    ) -> Result<Segment, LogError> {
        let path = dir.join(segment_name(first, sequence));
        let file = disk.open(&path, mode).map_err(LogError::io("open the segment", &path))?;
        let len = file.len().map_err(LogError::io("measure the segment", &path))?;
        let file = SegmentFile::new(disk, path, file);
        Ok(Segment {
            first,
            sequence,
            fsync_disabled: false,
            len,
            recycled_bytes: 0,
            start_offset: 0,
            file,
        })
    }

    /// Reads and validates the header. The inner error describes a defect that a crash may
    /// have caused.
    pub fn read_header(&self) -> Result<Result<Header, &'static str>, LogError> {
        if self.len < HEADER_BYTES as u64 {
            return Ok(Err("its header is cut short"));
        }
        let mut bytes = [0; HEADER_BYTES];
        self.file
            .file
            .read_exact_at(&mut bytes, 0)
            .map_err(LogError::io("read the header of the segment", self.path()))?;
        let header = Header::decode(&bytes);
        if header.is_ok() && (bytes[..8] != MAGIC || bytes[8..12] != VERSION.to_le_bytes()) {
            let reason = "its format belongs to another version of this program";
            return Err(LogError::invalid_segment(self.path(), reason));
        }
        Ok(header.and_then(|header| {
            let matches_name = (header.first, header.sequence) == (self.first, self.sequence);
            if matches_name { Ok(header) } else { Err("its header is of another segment") }
        }))
    }

    /// Removes the file; durable after a sync of the directory.
    pub fn remove(&self) -> Result<(), LogError> {
        self.file
            .disk
            .remove_file(self.path())
            .map_err(LogError::io("remove the segment", self.path()))
    }
}

/// The header of a segment, which links it to its predecessor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub first: LogIndex,
    pub sequence: u64,
    /// Sequence number and final length of the previous segment. The number is 0, which no segment
    /// has, if all earlier segments were purged.
    pub previous: Option<(u64, u64)>,
    /// As [`Segment::fsync_disabled`].
    pub fsync_disabled: bool,
    /// Whether the file is recycled and may have stale bytes after the segment's end.
    pub recycled: bool,
}

impl Header {
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        let (previous_sequence, previous_len) = self.previous.unwrap_or((NO_PREVIOUS, 0));
        let flags = FLAG_FSYNC_DISABLED * u32::from(self.fsync_disabled)
            + FLAG_RECYCLED * u32::from(self.recycled);
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[12..20].copy_from_slice(&self.first.0.to_le_bytes());
        bytes[20..28].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[28..36].copy_from_slice(&previous_sequence.to_le_bytes());
        bytes[36..44].copy_from_slice(&previous_len.to_le_bytes());
        bytes[44..48].copy_from_slice(&flags.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[..48]);
        bytes[48..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// The caller checks the magic number and the version of an intact header.
    fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Header, &'static str> {
        let read_u32 = |offset: usize| (&bytes[offset..]).get_u32_le();
        let read_u64 = |offset: usize| (&bytes[offset..]).get_u64_le();
        if read_u32(48) != crc32c::crc32c(&bytes[..48]) {
            return Err(if bytes[..8] == MAGIC {
                "the checksum of its header does not match"
            } else {
                "it does not begin like a segment"
            });
        }
        let previous = (read_u64(28) != NO_PREVIOUS).then(|| (read_u64(28), read_u64(36)));
        let (fsync_disabled, recycled) =
            (read_u32(44) & FLAG_FSYNC_DISABLED != 0, read_u32(44) & FLAG_RECYCLED != 0);
        Ok(Header {
            first: LogIndex(read_u64(12)),
            sequence: read_u64(20),
            previous,
            fsync_disabled,
            recycled,
        })
    }
}

/// The name of a segment: padded, so that names sort.
pub(super) fn segment_name(first: LogIndex, sequence: u64) -> String {
    format!("{first:020}-{sequence:010}.aof")
}

/// The name of the same file while it is spare.
pub(super) fn spare_name(first: LogIndex, sequence: u64) -> String {
    format!("{first:020}-{sequence:010}.spare")
}

/// A parsed file name in a log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogFileName {
    Segment {
        first: LogIndex,
        sequence: u64,
    },
    /// A purged segment that is kept for recycling.
    Spare {
        sequence: u64,
    },
}

/// Parses a file name. Returns `None` if it does not belong to a log.
pub(super) fn parse_name(file_name: &str) -> Option<LogFileName> {
    let (stem, _) = file_name.rsplit_once('.')?;
    let (first, sequence) = stem.split_once('-')?;
    let (first, sequence) = (first.parse().ok()?, sequence.parse().ok()?);
    if segment_name(first, sequence) == file_name {
        return Some(LogFileName::Segment { first, sequence });
    }
    (spare_name(first, sequence) == file_name).then_some(LogFileName::Spare { sequence })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_sort_like_their_indexes_and_parse_back() {
        for (first, sequence) in [(0, 1), (u64::MAX, 2), (7, u64::MAX)] {
            assert_eq!(
                parse_name(&segment_name(LogIndex(first), sequence)),
                Some(LogFileName::Segment { first: LogIndex(first), sequence })
            );
            assert_eq!(
                parse_name(&spare_name(LogIndex(first), sequence)),
                Some(LogFileName::Spare { sequence })
            );
        }
        assert!(
            segment_name(LogIndex(9), 2) < segment_name(LogIndex(10), 1)
                && segment_name(LogIndex(99), 1) < segment_name(LogIndex::MAX, 1)
        );
        assert!(segment_name(LogIndex(9), 9) < segment_name(LogIndex(9), 10));
        let padded = "00000000000000000001";
        for foreign in ["1.aof", "+0000000000000000001.aof", "", &format!("{padded}.rdb")] {
            assert_eq!(parse_name(foreign), None, "{foreign}");
        }
        for foreign in [format!("{padded}-1.aof"), format!("{padded}-0000000001.rdb")] {
            assert_eq!(parse_name(&foreign), None, "{foreign}");
        }
    }

    #[test]
    fn headers_round_trip_and_detect_bit_flips() {
        for previous in [None, Some((0, 0)), Some((7, u64::MAX))] {
            for (fsync_disabled, recycled) in [(false, false), (false, true), (true, false)] {
                let header =
                    Header { first: LogIndex(12), sequence: 3, previous, fsync_disabled, recycled };
                let bytes = header.encode();
                assert_eq!(Header::decode(&bytes), Ok(header));
                for bit in 0..HEADER_BYTES * 8 {
                    let mut corrupted = bytes;
                    corrupted[bit / 8] ^= 1 << (bit % 8);
                    assert!(Header::decode(&corrupted).is_err(), "bit {bit}");
                }
            }
        }
    }
}
