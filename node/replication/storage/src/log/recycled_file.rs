//! Overwrites a recycled segment without reading its stale contents from disk.
//!
//! The kernel must read a block that is not in the page cache before it can change a part of it.
//! Nearly every append ends inside a block, and such a read can wait for a second behind the writes
//! of a snapshot. A block is therefore filled with zeros before it is first written in part.

use std::io;
use std::sync::Mutex;

use crate::disk::{DiskFile, IoPressure};

const BLOCK_BYTES: u64 = 4096;

/// A file whose initial contents are not needed.
#[derive(Debug)]
pub(super) struct RecycledFile {
    file: Box<dyn DiskFile>,
    initial_len: u64,
    /// No write has touched the blocks from this offset on. Locked while zeros are written, because
    /// two threads write to a segment.
    untouched_from: Mutex<u64>,
}

impl RecycledFile {
    pub fn new(file: Box<dyn DiskFile>) -> io::Result<RecycledFile> {
        Ok(RecycledFile { initial_len: file.len()?, file, untouched_from: Mutex::new(0) })
    }

    /// Zeroes the untouched blocks that a write from `start` to `end` covers in part.
    fn zero_partial_blocks(&self, start: u64, end: u64) -> io::Result<()> {
        let mut untouched_from = self.untouched_from.lock().expect("the mutex is not poisoned");
        for boundary in [start, end] {
            let block = boundary - boundary % BLOCK_BYTES;
            if block < boundary
                && block >= *untouched_from
                && block + BLOCK_BYTES <= self.initial_len
            {
                self.file.write_all_at(&[0; BLOCK_BYTES as usize], block)?;
            }
            *untouched_from = boundary.next_multiple_of(BLOCK_BYTES).max(*untouched_from);
        }
        Ok(())
    }
}

impl DiskFile for RecycledFile {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.zero_partial_blocks(offset, offset + bytes.len() as u64)?;
        self.file.write_all_at(bytes, offset)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn io_pressure(&self) -> IoPressure {
        self.file.io_pressure()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk as _, OpenMode, RealDisk};

    #[test]
    fn only_untouched_blocks_are_zeroed() {
        const BLOCK: usize = BLOCK_BYTES as usize;
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.open(&dir.path().join("spare"), OpenMode::CreateNew).unwrap();
        let mut expected = vec![9; 6 * BLOCK + 100];
        file.write_all_at(&expected, 0).unwrap();
        let file = RecycledFile::new(file).unwrap();
        for block in [0, 2, 3, 4] {
            expected[block * BLOCK..][..BLOCK].fill(0);
        }
        let writes = [
            0..52,
            52..BLOCK,
            // The space of a deferred record is skipped, and written later.
            2 * BLOCK + 10..3 * BLOCK + 10,
            BLOCK + 5..2 * BLOCK + 10,
            3 * BLOCK + 10..4 * BLOCK + 1,
            6 * BLOCK + 1..6 * BLOCK + 2,
        ];
        for (range, byte) in writes.into_iter().zip(1..) {
            file.write_all_at(&vec![byte; range.len()], range.start as u64).unwrap();
            expected[range].fill(byte);
        }
        let mut actual = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut actual, 0).unwrap();
        assert!(actual == expected);
    }
}
