//! Snapshot files, which hold a group's whole state at one log position.
//!
//! `snapshots/<index, 20 digits>-<term, 20 digits>.rdb` is an RDB file that redis-server can also
//! load. The Raft metadata is stored in its first auxiliary field:
//!
//! ```text
//! offset size
//!  0     9   "REDIS0010"
//!  9     1   0xFA, the opcode of an auxiliary field
//! 10    16   the field's name: a length byte and "quoris-snapshot"
//! 26     5   the length of the field's value: 0x80 and a big-endian u32
//! 31     4   format version, 1; this and the following integers are little-endian
//! 35     8   index of the last log entry that the snapshot includes
//! 43     8   term of that entry
//! 51    4+n  the Raft group's name: its length n, then the name
//! ..    4+n  the Raft membership: its length n, then bytes that this crate does not interpret
//! ..    ..   the state machine's data, as RDB records
//! last   8   CRC-64 of all preceding bytes
//! ```
//!
//! A snapshot is written under a temporary name, synced and renamed, and then its directory is
//! synced, so a file with the final name is complete. Opening a snapshot reads only its header; the
//! checksum is verified while the state is streamed. A corrupt snapshot is
//! [quarantined](Snapshots::quarantine), which makes the previous one the latest.
//!
//! A snapshot received from a peer has the same format; see [`PartialSnapshot`].

mod format;
mod partial;
mod preamble;
mod writer;

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quoris_types::{CRC64, LogIndex, Term};

pub use self::partial::PartialSnapshot;
pub use self::preamble::Preamble;
pub use self::writer::SnapshotWriter;
use crate::disk::{Disk, DiskFile, OpenMode, check_space};

/// Size of one read.
const CHUNK_BYTES: usize = 1 << 20;

/// Digits of the index at the start of a file name.
const INDEX_DIGITS: usize = 20;

/// Why a snapshot could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("{path}: cannot {action}: {source}; check the device and its free space")]
    Io {
        /// The failed operation, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The file is corrupt or is not a Quoris snapshot.
    #[error("{path}: not a usable snapshot ({detail})")]
    Corrupt { path: PathBuf, detail: String },
    /// The file holds the state of another group.
    #[error(
        "{path}: a snapshot of group {found}, not of {expected}; move it away or choose another directory"
    )]
    WrongGroup {
        path: PathBuf,
        /// The group in the file.
        found: String,
        expected: String,
    },
    /// A received chunk does not start where the previous one ended.
    #[error(
        "{path}: a chunk at byte {offset} was received where byte {expected} is next; resume there"
    )]
    Gap {
        /// The file being received.
        path: PathBuf,
        /// Offset of the chunk.
        offset: u64,
        /// Bytes received so far.
        expected: u64,
    },
}

impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> io::Error {
        let kind = match &error {
            SnapshotError::Io { source, .. } => source.kind(),
            SnapshotError::Corrupt { .. } | SnapshotError::WrongGroup { .. } => {
                io::ErrorKind::InvalidData
            }
            SnapshotError::Gap { .. } => io::ErrorKind::InvalidInput,
        };
        io::Error::new(kind, error)
    }
}

/// The group and log position that a snapshot represents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The Raft group.
    pub group: String,
    /// Index of the last log entry in it.
    pub index: LogIndex,
    /// Term of that entry.
    pub term: Term,
    /// The group's membership at that entry, opaque here.
    pub membership: Bytes,
}

/// The snapshots of one group, in a directory of their own.
#[derive(Clone, Debug)]
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    group: String,
}

impl Snapshots {
    /// Opens the directory, creating it if needed, and removes incomplete files left by a crash.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, group: &str) -> Result<Snapshots, SnapshotError> {
        disk.create_dir_all(dir).map_err(io_error("create the directory", dir))?;
        let snapshots = Snapshots { disk, dir: dir.to_owned(), group: group.to_owned() };
        for name in snapshots.names(&["tmp", "partial"])? {
            snapshots.remove(&name)?;
        }
        // The log may be purged because of a snapshot found here, so its name must be durable.
        snapshots.disk.sync_dir(dir).map_err(io_error("sync the directory", dir))?;
        Ok(snapshots)
    }

    /// Syncs a complete file and durably renames it to its final name.
    fn install(&self, file: Arc<dyn DiskFile>, from: &Path) -> Result<SnapshotFile, SnapshotError> {
        file.sync_data().map_err(io_error("sync the snapshot", from))?;
        let snapshot = self.read_header(file, from)?;
        let path = self.dir.join(file_name(&snapshot.meta));
        self.disk.rename(from, &path).map_err(io_error("rename the snapshot", from))?;
        self.disk.sync_dir(&self.dir).map_err(io_error("sync the directory", &self.dir))?;
        Ok(SnapshotFile { path, ..snapshot })
    }

    /// Opens the newest snapshot and reads its header. Files with an invalid header are quarantined
    /// and skipped.
    ///
    /// # Errors
    /// [`SnapshotError::WrongGroup`], [`SnapshotError::Io`].
    pub fn latest(&self) -> Result<Option<SnapshotFile>, SnapshotError> {
        for name in self.names(&["rdb"])?.iter().rev() {
            match self.open_file(name) {
                Ok(snapshot) => return Ok(Some(snapshot)),
                Err(error @ SnapshotError::Corrupt { .. }) => {
                    tracing::error!(%error, "quarantining a corrupt snapshot");
                    self.quarantine_file(name)?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Removes all but the newest `keep` snapshots.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn prune(&self, keep: usize) -> Result<(), SnapshotError> {
        let names = self.names(&["rdb"])?;
        let excess = names.len().saturating_sub(keep);
        for name in &names[..excess] {
            self.remove(name)?;
        }
        Ok(())
    }

    /// The sizes of the snapshots in bytes, oldest first.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn sizes(&self) -> io::Result<Vec<u64>> {
        let size = |name: &String| self.disk.open(&self.dir.join(name), OpenMode::Read)?.len();
        self.names(&["rdb"])?.iter().map(size).collect()
    }

    /// Checks that the volume has space for `bytes` of a snapshot; see [`check_space`].
    ///
    /// # Errors
    /// `StorageFull`.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        check_space(&*self.disk, &self.dir, bytes)
    }

    /// Copies `snapshot` into this directory, unless one for the same position is already there.
    ///
    /// # Errors
    /// [`SnapshotError::Io`], [`SnapshotError::Corrupt`].
    pub fn import(&self, snapshot: &SnapshotFile) -> Result<(), SnapshotError> {
        if self.names(&["rdb"])?.contains(&file_name(&snapshot.meta)) {
            return Ok(());
        }
        let mut copy = self.begin_receive(snapshot.checksum()?)?;
        while copy.received() < snapshot.len {
            let offset = copy.received();
            copy.write(offset, &snapshot.read_chunk(offset, CHUNK_BYTES)?)?;
        }
        copy.finish(snapshot.checksum()?).map(|_| ())
    }

    fn open_file(&self, name: &str) -> Result<SnapshotFile, SnapshotError> {
        let path = self.dir.join(name);
        let file =
            self.disk.open(&path, OpenMode::Read).map_err(io_error("open the snapshot", &path))?;
        let snapshot = self.read_header(Arc::from(file), &path)?;
        if file_name(&snapshot.meta) != name {
            return Err(SnapshotError::Corrupt { path, detail: "it was renamed".to_owned() });
        }
        Ok(snapshot)
    }

    /// Reads a file's header and checks its group.
    fn read_header(
        &self,
        file: Arc<dyn DiskFile>,
        path: &Path,
    ) -> Result<SnapshotFile, SnapshotError> {
        let snapshot = format::read_header(file, path)?;
        if snapshot.meta.group != self.group {
            let (found, expected) = (snapshot.meta.group, self.group.clone());
            return Err(SnapshotError::WrongGroup { path: path.to_owned(), found, expected });
        }
        Ok(snapshot)
    }

    /// Names of the files with one of these extensions. Snapshots are listed oldest first.
    fn names(&self, extensions: &[&str]) -> Result<Vec<String>, SnapshotError> {
        let names = self.disk.list(&self.dir).map_err(io_error("list the directory", &self.dir))?;
        let is_wanted = |extension: &OsStr| extensions.iter().any(|wanted| extension == *wanted);
        Ok(names
            .into_iter()
            .filter(|it| Path::new(it).extension().is_some_and(is_wanted))
            .collect())
    }

    fn remove(&self, name: &str) -> Result<(), SnapshotError> {
        let path = self.dir.join(name);
        self.disk.remove_file(&path).map_err(io_error("remove the file", &path))
    }

    fn quarantine_file(&self, name: &str) -> Result<(), SnapshotError> {
        let path = self.dir.join(name);
        let quarantine_path = path.with_extension("rdb.damaged");
        self.disk
            .rename(&path, &quarantine_path)
            .map_err(io_error("rename the snapshot", &path))?;
        self.disk.sync_dir(&self.dir).map_err(io_error("sync the directory", &self.dir))
    }

    /// Returns the index of the newest snapshot before `snapshot`, if there is one.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn previous_index(
        &self,
        snapshot: &SnapshotFile,
    ) -> Result<Option<LogIndex>, SnapshotError> {
        let (name, names) = (file_name(&snapshot.meta), self.names(&["rdb"])?);
        let previous = names.iter().rev().find(|other| **other < name);
        Ok(previous.and_then(|previous| previous.get(..INDEX_DIGITS)?.parse().ok()))
    }

    /// Lists the quarantined snapshots, newest first.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn quarantined(&self) -> Result<Vec<PathBuf>, SnapshotError> {
        Ok(self.names(&["damaged"])?.iter().rev().map(|name| self.dir.join(name)).collect())
    }

    /// Renames a corrupt snapshot to `*.rdb.damaged`, so that [`Snapshots::latest`] returns the
    /// previous one.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn quarantine(&self, snapshot: &SnapshotFile) -> Result<(), SnapshotError> {
        self.quarantine_file(&file_name(&snapshot.meta))
    }
}

/// A complete snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    meta: SnapshotMeta,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    /// Where the state begins in the file, after the header.
    state_offset: u64,
    len: u64,
}

impl SnapshotFile {
    /// Writes a durable copy of the file to `path`.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn copy_to(&self, disk: &dyn Disk, path: &Path) -> std::io::Result<()> {
        check_space(disk, crate::disk::parent(path), self.len)?;
        let file = disk.open(path, OpenMode::Truncate)?;
        for offset in (0..self.file_bytes()).step_by(CHUNK_BYTES) {
            let chunk = self.read_chunk(offset, CHUNK_BYTES)?;
            writer::append_with_periodic_sync(&*file, &chunk, offset)?;
        }
        file.sync_data()?;
        disk.sync_dir(crate::disk::parent(path))
    }

    /// Opens a snapshot of any group and with any file name, such as one from a backup.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`] if the header is invalid, or [`SnapshotError::Io`].
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<SnapshotFile, SnapshotError> {
        let file = disk.open(path, OpenMode::Read).map_err(io_error("open the snapshot", path))?;
        format::read_header(Arc::from(file), path)
    }

    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Bytes of the whole file.
    pub fn file_bytes(&self) -> u64 {
        self.len
    }

    /// Returns the checksum stored at the end of the file, for [`PartialSnapshot::finish`]. It also
    /// distinguishes this file from another at the same position.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn checksum(&self) -> Result<u64, SnapshotError> {
        let mut bytes = [0; format::CHECKSUM_BYTES as usize];
        self.read(&mut bytes, self.len - format::CHECKSUM_BYTES)?;
        Ok(u64::from_le_bytes(bytes))
    }

    /// Up to `len` bytes of the file from `offset` on; empty at its end.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn read_chunk(&self, offset: u64, len: usize) -> Result<Bytes, SnapshotError> {
        let remaining = self.len.saturating_sub(offset);
        let mut chunk = vec![0; remaining.min(len as u64) as usize];
        self.read(&mut chunk, offset)?;
        Ok(Bytes::from(chunk))
    }

    /// Streams the state to `consume` in chunks and verifies the checksum. An error from `consume`
    /// marks the snapshot as corrupt.
    ///
    /// # Errors
    /// [`SnapshotError::Io`], or [`SnapshotError::Corrupt`], in which case the caller must discard
    /// everything it has received.
    pub fn read_state<E: std::fmt::Display>(
        &self,
        mut consume: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), SnapshotError> {
        let (mut digest, mut offset) = (CRC64.digest(), 0);
        let end = self.len - format::CHECKSUM_BYTES;
        let mut buffer = vec![0; CHUNK_BYTES];
        while offset < end {
            // The header is read separately, because it is not passed on.
            let section_end = if offset < self.state_offset { self.state_offset } else { end };
            let len = (section_end - offset).min(CHUNK_BYTES as u64) as usize;
            self.read(&mut buffer[..len], offset)?;
            digest.update(&buffer[..len]);
            if offset >= self.state_offset {
                consume(&buffer[..len]).map_err(|it| corrupt(&self.path, &format!("{it:#}")))?;
            }
            offset += len as u64;
        }
        if digest.finalize() == self.checksum()? {
            Ok(())
        } else {
            Err(corrupt(&self.path, "its checksum does not match"))
        }
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<(), SnapshotError> {
        let result = self.file.read_exact_at(buffer, offset);
        result.map_err(io_error("read the snapshot", &self.path))
    }
}

fn corrupt(path: &Path, detail: &str) -> SnapshotError {
    SnapshotError::Corrupt { path: path.to_owned(), detail: detail.to_owned() }
}

fn file_name(meta: &SnapshotMeta) -> String {
    format!("{:020}-{:020}.rdb", meta.index, meta.term)
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SnapshotError {
    move |source| SnapshotError::Io { action, path: path.to_owned(), source }
}
