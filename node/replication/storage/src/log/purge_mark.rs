//! The purge mark, which records how far the log is purged (compacted). The file `purged` holds two
//! copies of it, at bytes 0 and 4096, which are written alternately. Integers are little-endian.
//!
//! ```text
//! offset size
//!  0     8   "QUORPRG\n"
//!  8     8   sequence number, starting at 1; its lowest bit selects the copy
//! 16     8   index of the last purged entry
//! 24     8   term of that entry
//! 32     4   flags; bit 0: the oldest remaining segment was written with fsync disabled
//! 36     4   CRC32C of bytes 0..36
//! ```
//!
//! The mark has its own file because it must be durable before a segment is recycled, and syncing
//! 40 bytes is faster than syncing the log. A write changes only one copy, so a torn write never
//! destroys the previous mark.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Buf as _;
use quoris_types::{LogIndex, Term};

use super::error::LogError;
use crate::disk::{Disk, DiskFile, OpenMode, parent, rewrite_in_place};

/// The name of the file.
pub(super) const FILE_NAME: &str = "purged";

const MAGIC: [u8; 8] = *b"QUORPRG\n";
const COPY_BYTES: usize = 40;
const COPY_STRIDE_BYTES: u64 = 4096;

/// Records the last purged entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PurgeMark {
    /// Index and term of the last purged entry.
    pub purged: (LogIndex, Term),
    /// Whether the oldest remaining segment was written with fsync disabled. Its own header may not
    /// have reached the disk.
    pub fsync_disabled: bool,
}

/// Shared handle to the mark file, which is created on first use. The lock on its
/// [`PurgeMarkWriter`] serializes purges across threads.
#[derive(Clone, Debug)]
pub(super) struct PurgeMarkFile(Arc<Mutex<PurgeMarkWriter>>);

#[derive(Debug, Default)]
pub(super) struct PurgeMarkWriter {
    path: PathBuf,
    file: Option<Box<dyn DiskFile>>,
    sequence: u64,
    newest: Option<PurgeMark>,
    is_closed: bool,
}

impl PurgeMarkFile {
    /// Opens the file if it exists, and reads the newest mark in it, which is durable on return.
    pub fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
    ) -> Result<(PurgeMarkFile, Option<PurgeMark>), LogError> {
        let path = dir.join(FILE_NAME);
        let mut writer = PurgeMarkWriter { path, ..PurgeMarkWriter::default() };
        let path = &writer.path;
        if disk.exists(path).map_err(LogError::io("look for the purge mark", path))? {
            let result = writer.recover(disk);
            result.map_err(LogError::io("read the purge mark", &writer.path))?;
        }
        let newest = writer.newest;
        Ok((PurgeMarkFile(Arc::new(Mutex::new(writer))), newest))
    }

    /// Locks the writer. Returns `None` once the log is closed.
    pub fn lock(&self) -> Option<MutexGuard<'_, PurgeMarkWriter>> {
        let writer = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (!writer.is_closed).then_some(writer)
    }

    /// Prevents further writes, so that the directory can be reopened.
    pub fn close(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_closed = true;
    }
}

impl PurgeMarkWriter {
    /// Reads the newest valid mark and makes it durable. Valid copies are rewritten first, because after
    /// a failed sync the page cache may hold data that the disk does not.
    fn recover(&mut self, disk: &Arc<dyn Disk>) -> io::Result<()> {
        let file = disk.open(&self.path, OpenMode::ReadWrite)?;
        let len = file.len()?;
        let mut marks = Vec::new();
        for offset in [0, COPY_STRIDE_BYTES] {
            let mut copy = [0; COPY_BYTES];
            if offset + COPY_BYTES as u64 <= len {
                file.read_exact_at(&mut copy, offset)?;
            }
            // A copy that was never written is a hole, which a full disk cannot fill.
            if let Some(mark) = decode(&copy) {
                rewrite_in_place(file.as_ref(), offset..offset + COPY_BYTES as u64)?;
                marks.push(mark);
            }
        }
        file.sync_data()?;
        self.file = Some(file);
        if let Some((sequence, newest)) = marks.into_iter().max() {
            (self.sequence, self.newest) = (sequence, Some(newest));
        }
        Ok(())
    }

    /// Writes a mark, unless there is a newer one; durable on return.
    pub fn advance(&mut self, disk: &Arc<dyn Disk>, mark: PurgeMark) -> Result<(), LogError> {
        if self.newest.is_some_and(|newest| newest.purged >= mark.purged) {
            return Ok(());
        }
        let written = self.write_next_copy(disk, mark);
        written.map_err(LogError::io("write the purge mark", &self.path))?;
        self.newest = Some(mark);
        Ok(())
    }

    fn write_next_copy(&mut self, disk: &Arc<dyn Disk>, mark: PurgeMark) -> io::Result<()> {
        let is_new = self.sequence == 0;
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(disk.open(&self.path, OpenMode::CreateNew)?),
        };
        self.sequence += 1;
        file.write_all_at(&encode(self.sequence, mark), self.sequence % 2 * COPY_STRIDE_BYTES)?;
        file.sync_data()?;
        if is_new { disk.sync_dir(parent(&self.path)) } else { Ok(()) }
    }
}

fn encode(sequence: u64, mark: PurgeMark) -> [u8; COPY_BYTES] {
    let mut copy = [0; COPY_BYTES];
    copy[..8].copy_from_slice(&MAGIC);
    copy[8..16].copy_from_slice(&sequence.to_le_bytes());
    copy[16..24].copy_from_slice(&mark.purged.0.0.to_le_bytes());
    copy[24..32].copy_from_slice(&mark.purged.1.0.to_le_bytes());
    copy[32..36].copy_from_slice(&u32::from(mark.fsync_disabled).to_le_bytes());
    let checksum = crc32c::crc32c(&copy[..36]);
    copy[36..].copy_from_slice(&checksum.to_le_bytes());
    copy
}

/// Returns the sequence number and the mark, or `None` if the copy was never written or is torn.
fn decode(copy: &[u8; COPY_BYTES]) -> Option<(u64, PurgeMark)> {
    let read_u64 = |offset: usize| (&copy[offset..]).get_u64_le();
    let is_valid = copy[..8] == MAGIC && copy[36..] == crc32c::crc32c(&copy[..36]).to_le_bytes();
    let purged = (LogIndex(read_u64(16)), Term(read_u64(24)));
    is_valid.then_some((read_u64(8), PurgeMark { purged, fsync_disabled: copy[32] & 1 == 1 }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemoryDisk;

    fn mark_at(index: u64, term: u64) -> PurgeMark {
        PurgeMark { purged: (LogIndex(index), Term(term)), fsync_disabled: index.is_multiple_of(2) }
    }

    #[test]
    fn torn_mark_falls_back_to_the_previous_one() {
        let dir = Path::new("/d");
        for seed in 0..50 {
            let memory = MemoryDisk::new();
            let disk: Arc<dyn Disk> = Arc::new(memory.clone());
            disk.create_dir_all(dir).unwrap();
            let (file, initial) = PurgeMarkFile::open(&disk, dir).unwrap();
            assert_eq!(initial, None);
            file.lock().unwrap().advance(&disk, mark_at(7, 1)).unwrap();
            file.lock().unwrap().advance(&disk, mark_at(8, 2)).unwrap();
            memory.ignore_syncs(true);
            file.lock().unwrap().advance(&disk, mark_at(9, 3)).unwrap();
            memory.ignore_syncs(false);
            memory.crash(seed);
            let (file, found) = PurgeMarkFile::open(&disk, dir).unwrap();
            assert!([mark_at(8, 2), mark_at(9, 3)].map(Some).contains(&found), "{found:?}");
            file.lock().unwrap().advance(&disk, mark_at(10, 3)).unwrap();
            assert_eq!(PurgeMarkFile::open(&disk, dir).unwrap().1, Some(mark_at(10, 3)));
        }
    }

    /// A node must be able to start on a full disk.
    #[test]
    fn opening_allocates_no_disk_block() {
        use std::os::unix::fs::MetadataExt as _;
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(crate::RealDisk);
        let blocks = || dir.path().join(FILE_NAME).metadata().unwrap().blocks();
        let (file, _) = PurgeMarkFile::open(&disk, dir.path()).unwrap();
        file.lock().unwrap().advance(&disk, mark_at(7, 1)).unwrap();
        let before = blocks();
        assert_eq!(PurgeMarkFile::open(&disk, dir.path()).unwrap().1, Some(mark_at(7, 1)));
        assert_eq!(blocks(), before);
    }

    #[test]
    fn every_bit_flip_is_detected() {
        let copy = encode(3, mark_at(4, 5));
        assert_eq!(decode(&copy), Some((3, mark_at(4, 5))));
        for bit in 0..COPY_BYTES * 8 {
            let mut corrupted = copy;
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&corrupted), None, "bit {bit}");
        }
    }
}
