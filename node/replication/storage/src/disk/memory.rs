//! A deterministic in-memory disk that simulates crashes and I/O errors.
//!
//! Every file has a visible content (the page cache) and a durable content. Writes change the
//! former and are queued for the latter, and `sync_data` drains the queue. Directory entries work
//! the same way, with `sync_dir`. A crash keeps a seeded prefix of every queue and loses the rest.
//! The first lost write may be torn: its end is missing or zero-filled, or its last sector is
//! scrambled. Later writes that only overwrite durable bytes may survive in any combination.
//! Handles opened before a crash are invalid afterwards.
//!
//! As on Linux, a failed sync drops the queue and reports the error only once, so a retry succeeds
//! although the data is lost.

mod faults;
mod state;

use std::io;
use std::iter::repeat_n;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use self::state::State;
use super::{Disk, DiskFile, DiskLock, DiskSpace, IoPressure, OpenMode};

/// An error to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The device failed: `EIO`.
    Io,
    /// The device is full: `ENOSPC`.
    NoSpace,
}

impl Fault {
    fn error(self) -> io::Error {
        io::Error::from_raw_os_error(match self {
            Fault::Io => libc::EIO,
            Fault::NoSpace => libc::ENOSPC,
        })
    }
}

/// A deterministic in-memory disk. Clones share their state.
///
/// A handle from [`MemoryDisk::new`] survives crashes and is meant for the test or simulation. A
/// node gets one from [`MemoryDisk::mount`], which a crash invalidates.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<State>>,
    /// The generation (count of crashes and unmounts) in which this handle is valid. `None` for a
    /// handle that outlives crashes.
    mount_generation: Option<u64>,
}

impl MemoryDisk {
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    /// Returns a handle for one run of a node, which is invalid after the next crash.
    pub fn mount(&self) -> Arc<dyn Disk> {
        Arc::new(self.mounted(&self.state()))
    }

    fn mounted(&self, state: &State) -> MemoryDisk {
        MemoryDisk { state: self.state.clone(), mount_generation: Some(state.generation) }
    }

    /// Simulates a power failure: loses unsynced data as determined by `seed`, and invalidates open
    /// files, locks and mounts.
    pub fn crash(&self, seed: u64) {
        self.state().crash(seed);
    }

    /// While set, syncs succeed without doing anything. For tests that prove
    /// that a missing sync is noticed.
    pub fn ignore_syncs(&self, ignore: bool) {
        self.state().ignore_syncs = ignore;
    }

    /// Simulates a process crash: invalidates open files, locks and mounts. Unsynced writes stay
    /// visible.
    pub fn unmount(&self) {
        self.state().unmount();
    }

    /// The next `count` writes fail, each after half of its bytes.
    pub fn fail_writes(&self, fault: Fault, count: u32) {
        self.state().faults.writes = Some(repeat_n(fault, count as usize));
    }

    /// The next `count` file syncs fail and lose the bytes they were for.
    pub fn fail_syncs(&self, fault: Fault, count: u32) {
        self.state().faults.syncs = Some(repeat_n(fault, count as usize));
    }

    /// The next `count` creations, renames, removals and directory syncs fail.
    pub fn fail_directory_ops(&self, fault: Fault, count: u32) {
        self.state().faults.directory_ops = Some(repeat_n(fault, count as usize));
    }

    /// While the disk is full, files can be overwritten but not created or extended. As with a
    /// quota, [`Disk::space`] does not show that.
    pub fn set_full(&self, is_full: bool) {
        self.state().faults.is_full = is_full;
    }

    pub fn is_full(&self) -> bool {
        self.state().faults.is_full
    }

    /// Limits the total size of the files. Without this call, the disk has no known size.
    pub fn set_capacity(&self, bytes: u64) {
        self.state().capacity_bytes = Some(bytes);
    }

    /// While the disk is slow, its files report [`IoPressure::Slow`].
    pub fn set_slow(&self, is_slow: bool) {
        self.state().faults.is_slow = is_slow;
    }

    /// Clears all injected faults, including the full and slow states.
    pub fn clear_faults(&self) {
        self.state().faults.clear();
    }

    /// Number of injected errors returned so far.
    pub fn fault_count(&self) -> u64 {
        self.state().faults.injected_count
    }

    /// Allows `changes` more changes (writes, syncs, creations, renames, removals). All later ones
    /// fail until [`MemoryDisk::crash`], which simulates a crash in the middle of an operation.
    pub fn cut_power_after(&self, changes: u64) {
        self.state().changes_left = Some(changes);
    }

    /// Flips the bits of `mask` in one byte, in both the visible and the durable content.
    ///
    /// # Errors
    /// `NotFound` for an unknown file, `UnexpectedEof` past its end.
    pub fn corrupt(&self, path: &Path, offset: u64, mask: u8) -> io::Result<()> {
        self.state().corrupt(path, offset, mask)
    }

    /// Number of successful file syncs, for tests of group commit.
    pub fn sync_count(&self) -> u64 {
        self.state().sync_count
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn checked_state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state();
        if self.mount_generation.is_some_and(|generation| generation != state.generation) {
            let reason = "opened before the simulated disk crashed";
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, reason));
        }
        Ok(state)
    }
}

impl Disk for MemoryDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.checked_state()?.create_dir_all(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.checked_state()?;
        let inode = state.open(path, mode)?;
        Ok(Box::new(MemoryFile { disk: self.mounted(&state), inode }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.checked_state()?.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.checked_state()?.exists(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked_state()?.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.checked_state()?.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.checked_state()?.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.checked_state()?.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let mut state = self.checked_state()?;
        if !state.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let path = path.to_owned();
        Ok(Box::new(MemoryLock { disk: self.mounted(&state), path }))
    }

    fn space(&self, _dir: &Path) -> io::Result<DiskSpace> {
        self.checked_state()?.space().ok_or_else(|| io::ErrorKind::Unsupported.into())
    }
}

#[derive(Debug)]
struct MemoryFile {
    disk: MemoryDisk,
    inode: u64,
}

impl DiskFile for MemoryFile {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disk.checked_state()?.write(self.inode, bytes, offset)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.disk.checked_state()?;
        let content = state.content(self.inode);
        let range = offset as usize..offset as usize + buffer.len();
        let bytes = content.get(range).ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.checked_state()?.content(self.inode).len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.checked_state()?.set_len(self.inode, len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.checked_state()?.sync(self.inode)
    }

    fn io_pressure(&self) -> IoPressure {
        match self.disk.checked_state() {
            Ok(state) if state.faults.is_slow => IoPressure::Slow,
            _ => IoPressure::None,
        }
    }
}

#[derive(Debug)]
struct MemoryLock {
    disk: MemoryDisk,
    path: PathBuf,
}

impl DiskLock for MemoryLock {}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        if let Ok(mut state) = self.disk.checked_state() {
            state.locks.remove(&self.path);
        }
    }
}
