//! Single-bit corruption of a closed log segment or snapshot.

use std::path::{Path, PathBuf};

use quoris_storage::{Disk, MemoryDisk, OpenMode};

use crate::random::Random;

/// The candidate directories, each with the number of newest files to skip because they are still
/// being written.
const DIRECTORIES: [(&str, usize); 2] = [("/data/aof", 1), ("/data/snapshots", 0)];

/// A flipped bit in a file.
#[derive(Clone, Debug)]
pub struct Corruption {
    path: PathBuf,
    offset: u64,
    mask: u8,
    /// The byte before the flip.
    original: u8,
}

impl Corruption {
    /// Flips a random bit in a closed file. Returns `None` if the chosen directory has no such
    /// file.
    pub fn inject(disk: &MemoryDisk, rng: &mut Random) -> Option<Corruption> {
        let (dir, open_files) = *rng.choose(&DIRECTORIES);
        let mut files = disk.list(Path::new(dir)).ok()?;
        files.truncate(files.len().saturating_sub(open_files));
        let path = Path::new(dir).join(files.get(rng.below(files.len().max(1) as u64) as usize)?);
        let len = disk.open(&path, OpenMode::Read).ok()?.len().ok()?;
        let mask = 1 << rng.below(8);
        let offset = rng.below(len.max(1));
        let corruption =
            Corruption { original: read_byte(disk, &path, offset)?, path, offset, mask };
        corruption.flip(disk).then_some(corruption)
    }

    /// Restores the original byte. Returns false if the node has deleted or overwritten it.
    pub fn undo(self, disk: &MemoryDisk) -> bool {
        read_byte(disk, &self.path, self.offset) == Some(self.original ^ self.mask)
            && self.flip(disk)
    }

    /// Like [`Corruption::undo`] for a stopped node, which may have renamed a damaged snapshot.
    pub fn undo_after_exit(self, disk: &MemoryDisk) -> bool {
        let _ = disk.rename(&self.path.with_extension("rdb.damaged"), &self.path);
        self.undo(disk)
    }

    fn flip(&self, disk: &MemoryDisk) -> bool {
        disk.corrupt(&self.path, self.offset, self.mask).is_ok()
    }
}

fn read_byte(disk: &MemoryDisk, path: &Path, offset: u64) -> Option<u8> {
    let mut byte = [0];
    disk.open(path, OpenMode::Read).ok()?.read_exact_at(&mut byte, offset).ok()?;
    Some(byte[0])
}
