//! The state of a [`MemoryDisk`](super::MemoryDisk) and its crash model.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use super::super::{DiskSpace, OpenMode, parent};
use super::faults::Faults;

const SECTOR_BYTES: usize = 512;

#[derive(Debug, Default)]
pub(super) struct State {
    /// Counts crashes and unmounts. Handles from an earlier generation are invalid.
    pub generation: u64,
    pub ignore_syncs: bool,
    pub faults: Faults,
    pub sync_count: u64,
    pub capacity_bytes: Option<u64>,
    /// The number of changes until the simulated power failure, if one is scheduled.
    pub changes_left: Option<u64>,
    pub locks: BTreeSet<PathBuf>,
    directories: BTreeMap<PathBuf, Directory>,
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
}

/// A directory's visible and durable entries, from name to inode, and the unsynced changes.
#[derive(Debug, Default)]
struct Directory {
    visible: BTreeMap<String, u64>,
    durable: BTreeMap<String, u64>,
    queue: Vec<NameChange>,
}

#[derive(Debug)]
enum NameChange {
    Link(String, u64),
    Unlink(String),
    Rename(String, String),
}

/// A file's visible and durable contents, and the unsynced changes.
#[derive(Debug, Default)]
struct Inode {
    visible: Vec<u8>,
    durable: Vec<u8>,
    queue: Vec<ByteChange>,
}

#[derive(Debug)]
enum ByteChange {
    /// Writes the bytes at the offset.
    Write(u64, Vec<u8>),
    SetLen(u64),
}

impl State {
    fn count_change(&mut self) -> io::Result<()> {
        match &mut self.changes_left {
            Some(0) => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the simulated power is out")),
            Some(remaining) => {
                *remaining -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    pub fn create_dir_all(&mut self, dir: &Path) -> io::Result<()> {
        self.count_change()?;
        for dir in dir.ancestors() {
            self.directories.entry(dir.to_owned()).or_default();
        }
        Ok(())
    }

    pub fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let directory = self.directories.get(dir).ok_or(io::ErrorKind::NotFound)?;
        let subdirectories = self.directories.keys().filter(|path| path.parent() == Some(dir));
        let mut names: Vec<String> = directory.visible.keys().cloned().collect();
        names.extend(subdirectories.map(|path| file_name(path)));
        names.sort_unstable();
        Ok(names)
    }

    pub fn exists(&self, path: &Path) -> bool {
        self.directories.contains_key(path) || self.find(path).is_some()
    }

    pub fn open(&mut self, path: &Path, mode: OpenMode) -> io::Result<u64> {
        match (self.find(path), mode) {
            (Some(_), OpenMode::CreateNew) => Err(io::ErrorKind::AlreadyExists.into()),
            (Some(inode), OpenMode::Truncate | OpenMode::TruncatePrivate) => {
                self.set_len(inode, 0)?;
                Ok(inode)
            }
            (Some(inode), OpenMode::Read | OpenMode::ReadWrite) => Ok(inode),
            (None, OpenMode::Read | OpenMode::ReadWrite) => Err(io::ErrorKind::NotFound.into()),
            (None, _) => self.create(path),
        }
    }

    fn create(&mut self, path: &Path) -> io::Result<u64> {
        self.count_change()?;
        self.faults.check_directory_op(true)?;
        let inode = self.next_inode;
        self.directory(path)?.change(NameChange::Link(file_name(path), inode));
        self.next_inode += 1;
        self.inodes.insert(inode, Inode::default());
        Ok(inode)
    }

    pub fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if from.parent() != to.parent() {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        self.count_change()?;
        self.faults.check_directory_op(false)?;
        self.find(from).ok_or(io::ErrorKind::NotFound)?;
        self.directory(from)?.change(NameChange::Rename(file_name(from), file_name(to)));
        Ok(())
    }

    pub fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.count_change()?;
        self.faults.check_directory_op(false)?;
        self.find(path).ok_or(io::ErrorKind::NotFound)?;
        self.directory(path)?.change(NameChange::Unlink(file_name(path)));
        Ok(())
    }

    /// Removing a directory is durable immediately, like [`State::create_dir_all`].
    pub fn remove_dir(&mut self, dir: &Path) -> io::Result<()> {
        self.count_change()?;
        if !self.list(dir)?.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        self.directories.remove(dir);
        Ok(())
    }

    pub fn sync_dir(&mut self, dir: &Path) -> io::Result<()> {
        self.count_change()?;
        self.faults.check_directory_op(false)?;
        let ignore = self.ignore_syncs;
        let directory = self.directories.get_mut(dir).ok_or(io::ErrorKind::NotFound)?;
        if !ignore {
            let count = directory.queue.len();
            directory.persist(count);
        }
        Ok(())
    }

    pub fn content(&self, inode: u64) -> &[u8] {
        &self.inodes.get(&inode).expect("an inode outlives all valid handles").visible
    }

    fn inode_mut(&mut self, inode: u64) -> &mut Inode {
        self.inodes.get_mut(&inode).expect("an inode outlives all valid handles")
    }

    /// A file frees its space when it is removed, even if it is still open.
    pub fn space(&self) -> Option<DiskSpace> {
        let total_bytes = self.capacity_bytes?;
        let inodes = self.directories.values().flat_map(|directory| directory.visible.values());
        let used_bytes: u64 = inodes.map(|inode| self.content(*inode).len() as u64).sum();
        Some(DiskSpace { total_bytes, free_bytes: total_bytes.saturating_sub(used_bytes) })
    }

    pub fn write(&mut self, inode: u64, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.count_change()?;
        let end = self.content(inode).len() as u64;
        let growth = (offset + bytes.len() as u64).saturating_sub(end);
        let exceeds_capacity = self.space().is_some_and(|space| growth > space.free_bytes);
        let fault = self.faults.write_error(growth, exceeds_capacity);
        let written = if fault.is_some() { &bytes[..bytes.len() / 2] } else { bytes };
        self.inode_mut(inode).change(ByteChange::Write(offset, written.to_vec()));
        fault.map_or(Ok(()), Err)
    }

    pub fn set_len(&mut self, inode: u64, len: u64) -> io::Result<()> {
        self.count_change()?;
        self.inode_mut(inode).change(ByteChange::SetLen(len));
        Ok(())
    }

    pub fn sync(&mut self, inode: u64) -> io::Result<()> {
        self.count_change()?;
        if let Some(error) = self.faults.sync_error() {
            self.inode_mut(inode).queue.clear();
            return Err(error);
        }
        if !self.ignore_syncs {
            self.sync_count += 1;
            let file = self.inode_mut(inode);
            for change in std::mem::take(&mut file.queue) {
                change.apply(&mut file.durable);
            }
        }
        Ok(())
    }

    pub fn corrupt(&mut self, path: &Path, offset: u64, mask: u8) -> io::Result<()> {
        let inode = self.find(path).ok_or(io::ErrorKind::NotFound)?;
        let file = self.inode_mut(inode);
        let byte = file.visible.get_mut(offset as usize).ok_or(io::ErrorKind::UnexpectedEof)?;
        *byte ^= mask;
        if let Some(byte) = file.durable.get_mut(offset as usize) {
            *byte ^= mask;
        }
        Ok(())
    }

    /// Invalidates all handles and keeps all written data.
    pub fn unmount(&mut self) {
        self.generation += 1;
        self.locks.clear();
        self.changes_left = None;
    }

    pub fn crash(&mut self, seed: u64) {
        let mut rng = CrashRng(seed);
        self.unmount();
        for directory in self.directories.values_mut() {
            let surviving = rng.surviving_count(directory.queue.len());
            directory.persist(surviving);
            directory.queue.clear();
            directory.visible.clone_from(&directory.durable);
        }
        let linked: BTreeSet<u64> =
            self.directories.values().flat_map(|dir| dir.durable.values().copied()).collect();
        self.inodes.retain(|inode, _| linked.contains(inode));
        for file in self.inodes.values_mut() {
            file.crash(&mut rng);
        }
    }

    fn directory(&mut self, path: &Path) -> io::Result<&mut Directory> {
        self.directories.get_mut(parent(path)).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn find(&self, path: &Path) -> Option<u64> {
        self.directories.get(parent(path))?.visible.get(&file_name(path)).copied()
    }
}

impl Directory {
    fn change(&mut self, change: NameChange) {
        change.apply(&mut self.visible);
        self.queue.push(change);
    }

    fn persist(&mut self, count: usize) {
        for change in self.queue.drain(..count) {
            change.apply(&mut self.durable);
        }
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            NameChange::Link(name, inode) => {
                names.insert(name.clone(), *inode);
            }
            NameChange::Unlink(name) => {
                names.remove(name);
            }
            NameChange::Rename(from, to) => {
                let inode = names.remove(from).expect("a rename was checked when it was made");
                names.insert(to.clone(), inode);
            }
        }
    }
}

impl Inode {
    fn change(&mut self, change: ByteChange) {
        change.apply(&mut self.visible);
        self.queue.push(change);
    }

    /// Keeps a random prefix of the unsynced changes. The first lost write may be torn: cut short,
    /// then possibly scrambled or zero-filled to its full length. Later writes within the durable
    /// length may survive independently.
    fn crash(&mut self, rng: &mut CrashRng) {
        let surviving = rng.surviving_count(self.queue.len());
        let (durable_len, may_reorder) = (self.durable.len() as u64, rng.next_below(2) == 0);
        let mut lost = self.queue.drain(..);
        for change in lost.by_ref().take(surviving) {
            change.apply(&mut self.durable);
        }
        if let Some(ByteChange::Write(offset, mut bytes)) = lost.next() {
            let end = offset + bytes.len() as u64;
            bytes.truncate(rng.next_below(bytes.len() as u64 + 1) as usize);
            let tear_kind = rng.next_below(8);
            if tear_kind == 0 {
                // Existing bytes are overwritten atomically, so only new ones are scrambled.
                let new_start = self.durable.len().saturating_sub(offset as usize).min(bytes.len());
                rng.scramble_end(&mut bytes[new_start..]);
            }
            ByteChange::Write(offset, bytes).apply(&mut self.durable);
            if tear_kind <= 2 && (self.durable.len() as u64) < end {
                ByteChange::SetLen(end).apply(&mut self.durable);
            }
        }
        for change in lost {
            if may_reorder && change.ends_within(durable_len) && rng.next_below(2) == 0 {
                change.apply(&mut self.durable);
            }
        }
        self.visible.clone_from(&self.durable);
    }
}

impl ByteChange {
    /// Whether this only overwrites existing bytes of a file of `len` bytes. Such pages may reach
    /// the disk in any order.
    fn ends_within(&self, len: u64) -> bool {
        match self {
            ByteChange::Write(offset, bytes) => offset + bytes.len() as u64 <= len,
            ByteChange::SetLen(_) => false,
        }
    }

    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            ByteChange::Write(_, bytes) if bytes.is_empty() => {}
            ByteChange::Write(offset, bytes) => {
                let (start, end) = (*offset as usize, *offset as usize + bytes.len());
                if content.len() < end {
                    content.resize(end, 0);
                }
                content[start..end].copy_from_slice(bytes);
            }
            ByteChange::SetLen(len) => content.resize(*len as usize, 0),
        }
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The `SplitMix64` generator: a crash is a function of its seed.
struct CrashRng(u64);

impl CrashRng {
    fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn next_below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// Fills the sector that was being written at the power failure with random bytes.
    fn scramble_end(&mut self, bytes: &mut [u8]) {
        let sector = bytes.len().saturating_sub(SECTOR_BYTES);
        bytes[sector..].iter_mut().for_each(|byte| *byte = self.next_u64() as u8);
    }

    /// Chooses how much of a queue survives, with a bias towards the edge cases of nothing and
    /// everything.
    fn surviving_count(&mut self, len: usize) -> usize {
        match self.next_below(4) {
            0 => 0,
            1 => len,
            _ => self.next_below(len as u64 + 1) as usize,
        }
    }
}
