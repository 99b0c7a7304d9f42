//! Files that hold a group's whole state at one log position.
//!
//! `snapshots/<index, 20 digits>-<term, 20 digits>.rdb` is an RDB file, which redis-server loads
//! too; what is ours stands in its first auxiliary field:
//!
//! ```text
//! offset size
//!  0     9   "REDIS0010"
//!  9     1   0xFA, an auxiliary field
//! 10     ..  its name, "quoris-snapshot", behind its length in a byte
//! 26     5   0x80 and the length of its value, big-endian
//! 31     4   format version, 1; from here on little-endian
//! 35     8   index of the last log entry in it
//! 43     8   term of that entry
//!  ..    4   length of the group's name, then the name
//!  ..    4   length of the membership, then the membership, opaque here
//!  ..    ..  the state, opaque here
//! last   8   CRC-64 of all bytes before
//! ```
//!
//! A snapshot is written under a temporary name, synced, renamed, and its directory synced; so a
//! file with the final name is complete. It is read as a stream, and whoever does that compares the
//! checksum: opening one looks at its beginning only. One that turns out to be damaged is
//! [set aside](Snapshots::refuse), and the one before it is next.
//!
//! A snapshot that comes from a peer is the same bytes: [`PartialSnapshot`].

mod format;
mod partial;
mod preamble;
mod takeover;
mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use self::format::{CRC64, Layout};
pub use self::partial::PartialSnapshot;
pub use self::preamble::Preamble;
pub use self::writer::SnapshotWriter;
use crate::disk::{Disk, DiskFile, OpenMode};

/// Read at once.
const PIECE_BYTES: usize = 1 << 20;

/// A file's name begins with the index, in so many digits.
const INDEX_DIGITS: usize = 20;

/// Why a snapshot could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The operating system refused.
    #[error("{path}: cannot {action}: {source}; check the device and its free space", path = path.display())]
    Io {
        /// What was attempted, as a verb phrase.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's answer.
        source: io::Error,
    },
    /// The file is damaged, or is not a snapshot of this program.
    #[error("{path}: not a usable snapshot ({detail})", path = path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        detail: String,
    },
    /// The file holds the state of another group.
    #[error("{path}: a snapshot of group {found}, not of {expected}; move it away or choose another directory", path = path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
        /// The group in the file.
        found: String,
        /// The group that was expected.
        expected: String,
    },
    /// A chunk does not join what was received before it.
    #[error("{path}: a chunk at byte {offset} was received where byte {expected} is next; resume there", path = path.display())]
    Gap {
        /// The file being received.
        path: PathBuf,
        /// Where the chunk belongs.
        offset: u64,
        /// How many bytes are there.
        expected: u64,
    },
}

impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> io::Error {
        let kind = match &error {
            SnapshotError::Io { source, .. } => source.kind(),
            SnapshotError::Corrupt { .. } | SnapshotError::Foreign { .. } => {
                io::ErrorKind::InvalidData
            }
            SnapshotError::Gap { .. } => io::ErrorKind::InvalidInput,
        };
        io::Error::new(kind, error)
    }
}

/// What a snapshot is of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The Raft group.
    pub group: String,
    /// Index of the last log entry in it.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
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
    /// Opens the directory, creating it if needed, and removes what a crash
    /// left half written.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, group: &str) -> Result<Snapshots, SnapshotError> {
        disk.create_dir_all(dir).map_err(io_error("create the directory", dir))?;
        let snapshots = Snapshots { disk, dir: dir.to_owned(), group: group.to_owned() };
        for name in snapshots.names()? {
            match Path::new(&name).extension().and_then(|it| it.to_str()) {
                Some("tmp" | "partial") => snapshots.remove(&name)?,
                Some("snapshot") => snapshots.take_over(&name)?,
                _ => {}
            }
        }
        // The log will be cut short on the strength of a name that is found here.
        snapshots.disk.sync_dir(dir).map_err(io_error("sync the directory", dir))?;
        Ok(snapshots)
    }

    /// Begins to write a snapshot. A leftover of the same position is replaced.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    ///
    /// # Panics
    /// If `meta` is of another group than the one opened.
    pub fn begin(&self, meta: &SnapshotMeta) -> Result<SnapshotWriter, SnapshotError> {
        assert_eq!(meta.group, self.group, "a snapshot is saved among those of its group");
        SnapshotWriter::begin(self.clone(), meta)
    }

    /// Gives a whole file its final name, durably.
    fn install(&self, file: Arc<dyn DiskFile>, from: &Path) -> Result<SnapshotFile, SnapshotError> {
        file.sync_data().map_err(io_error("sync the snapshot", from))?;
        let snapshot = self.look_into(file, from)?;
        let path = self.dir.join(name_of(&snapshot.meta));
        self.disk.rename(from, &path).map_err(io_error("rename the snapshot", from))?;
        self.disk.sync_dir(&self.dir).map_err(io_error("sync the directory", &self.dir))?;
        Ok(SnapshotFile { path, ..snapshot })
    }

    /// The newest snapshot, of which only the beginning has been looked at. One that does not even
    /// begin like a snapshot is set aside.
    ///
    /// # Errors
    /// [`SnapshotError::Foreign`], [`SnapshotError::Io`].
    pub fn latest(&self) -> Result<Option<SnapshotFile>, SnapshotError> {
        for name in self.finished()?.iter().rev() {
            match self.open_file(name) {
                Ok(snapshot) => return Ok(Some(snapshot)),
                Err(error @ SnapshotError::Corrupt { .. }) => {
                    tracing::error!(%error, "setting a snapshot aside");
                    self.set_aside(name)?;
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
        let names = self.finished()?;
        let surplus = names.len().saturating_sub(keep);
        for name in &names[..surplus] {
            self.remove(name)?;
        }
        Ok(())
    }

    /// Begins to receive a snapshot from a peer. `transfer` tells transfers
    /// apart; a leftover of the same transfer is discarded.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn receive(&self, transfer: u64) -> Result<PartialSnapshot, SnapshotError> {
        PartialSnapshot::begin(self.clone(), transfer)
    }

    /// Makes sure that a snapshot is among these, wherever it is.
    ///
    /// # Errors
    /// [`SnapshotError::Io`], [`SnapshotError::Corrupt`].
    pub fn adopt(&self, snapshot: &SnapshotFile) -> Result<(), SnapshotError> {
        if self.finished()?.contains(&name_of(&snapshot.meta)) {
            return Ok(());
        }
        let mut copy = self.receive(snapshot.checksum()?)?;
        while copy.received() < snapshot.len {
            let offset = copy.received();
            copy.write(offset, &snapshot.chunk(offset, PIECE_BYTES)?)?;
        }
        copy.finish(snapshot.checksum()?).map(|_| ())
    }

    fn open_file(&self, name: &str) -> Result<SnapshotFile, SnapshotError> {
        let path = self.dir.join(name);
        let file =
            self.disk.open(&path, OpenMode::Read).map_err(io_error("open the snapshot", &path))?;
        let snapshot = self.look_into(Arc::from(file), &path)?;
        if name_of(&snapshot.meta) != name {
            return Err(SnapshotError::Corrupt { path, detail: "it was renamed".to_owned() });
        }
        Ok(snapshot)
    }

    /// Reads the beginning of a file.
    fn look_into(
        &self,
        file: Arc<dyn DiskFile>,
        path: &Path,
    ) -> Result<SnapshotFile, SnapshotError> {
        let snapshot = SnapshotFile::look_into(file, path)?;
        if snapshot.meta.group != self.group {
            let (found, expected) = (snapshot.meta.group, self.group.clone());
            return Err(SnapshotError::Foreign { path: path.to_owned(), found, expected });
        }
        Ok(snapshot)
    }

    /// Names of complete snapshots, oldest first.
    fn finished(&self) -> Result<Vec<String>, SnapshotError> {
        let mut names = self.names()?;
        names.retain(|name| Path::new(name).extension().is_some_and(|it| it == "rdb"));
        Ok(names)
    }

    fn names(&self) -> Result<Vec<String>, SnapshotError> {
        self.disk.list(&self.dir).map_err(io_error("list the directory", &self.dir))
    }

    fn remove(&self, name: &str) -> Result<(), SnapshotError> {
        let path = self.dir.join(name);
        self.disk.remove_file(&path).map_err(io_error("remove the file", &path))
    }

    fn set_aside(&self, name: &str) -> Result<(), SnapshotError> {
        let path = self.dir.join(name);
        let aside = path.with_extension("rdb.damaged");
        self.disk.rename(&path, &aside).map_err(io_error("rename the snapshot", &path))?;
        self.disk.sync_dir(&self.dir).map_err(io_error("sync the directory", &self.dir))
    }

    /// Which index the newest snapshot before this one stands at, if there is one.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn before(&self, snapshot: &SnapshotFile) -> Result<Option<u64>, SnapshotError> {
        let (name, names) = (name_of(&snapshot.meta), self.finished()?);
        let before = names.iter().rev().find(|other| **other < name);
        Ok(before.and_then(|before| before.get(..INDEX_DIGITS)?.parse().ok()))
    }

    /// Snapshots that were set aside, the newest first.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn refused(&self) -> Result<Vec<PathBuf>, SnapshotError> {
        let mut names = self.names()?;
        names.retain(|name| Path::new(name).extension().is_some_and(|it| it == "damaged"));
        Ok(names.iter().rev().map(|name| self.dir.join(name)).collect())
    }

    /// Gives a snapshot that turned out to be damaged another name, under which a person finds it
    /// and nobody else: [`Snapshots::latest`] is now the one before it.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn refuse(&self, snapshot: &SnapshotFile) -> Result<(), SnapshotError> {
        self.set_aside(&name_of(&snapshot.meta))
    }
}

/// A complete snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    meta: SnapshotMeta,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    state_at: u64,
    len: u64,
}

impl SnapshotFile {
    /// A file of any group and name, such as one of a backup.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`] for what does not begin like one, [`SnapshotError::Io`].
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<SnapshotFile, SnapshotError> {
        let file = disk.open(path, OpenMode::Read).map_err(io_error("open the snapshot", path))?;
        SnapshotFile::look_into(Arc::from(file), path)
    }

    fn look_into(file: Arc<dyn DiskFile>, path: &Path) -> Result<SnapshotFile, SnapshotError> {
        let found =
            format::look_into(file.as_ref()).map_err(io_error("read the snapshot", path))?;
        let Layout { meta, state_at, len } = found.map_err(|detail| corrupt(path, detail))?;
        Ok(SnapshotFile { meta, path: path.to_owned(), file, state_at, len })
    }

    /// What it is of.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Bytes of the whole file.
    pub fn file_bytes(&self) -> u64 {
        self.len
    }

    /// The file's checksum as it stands at its end, for [`PartialSnapshot::finish`]. It also tells
    /// this file from another one of the same position.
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
    pub fn chunk(&self, offset: u64, len: usize) -> Result<Bytes, SnapshotError> {
        let left = self.len.saturating_sub(offset);
        let mut chunk = vec![0; left.min(len as u64) as usize];
        self.read(&mut chunk, offset)?;
        Ok(Bytes::from(chunk))
    }

    /// Hands the state to `take`, piece by piece, and compares the checksum. What it says is that the
    /// state makes no sense.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]; [`SnapshotError::Corrupt`], and then nothing that was handed out is
    /// worth anything.
    pub fn read_state(
        &self,
        mut take: impl FnMut(&[u8]) -> Result<(), String>,
    ) -> Result<(), SnapshotError> {
        let (mut digest, mut at) = (CRC64.digest(), 0);
        let end = self.len - format::CHECKSUM_BYTES;
        let mut piece = vec![0; PIECE_BYTES];
        while at < end {
            // The header is a piece of its own.
            let until = if at < self.state_at { self.state_at } else { end };
            let len = (until - at).min(PIECE_BYTES as u64) as usize;
            self.read(&mut piece[..len], at)?;
            digest.update(&piece[..len]);
            if at >= self.state_at {
                take(&piece[..len]).map_err(|detail| corrupt(&self.path, &detail))?;
            }
            at += len as u64;
        }
        if digest.finalize() == self.checksum()? {
            Ok(())
        } else {
            Err(corrupt(&self.path, "its checksum does not match"))
        }
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<(), SnapshotError> {
        let read = self.file.read_exact_at(buffer, offset);
        read.map_err(io_error("read the snapshot", &self.path))
    }
}

fn corrupt(path: &Path, detail: &str) -> SnapshotError {
    SnapshotError::Corrupt { path: path.to_owned(), detail: detail.to_owned() }
}

fn name_of(meta: &SnapshotMeta) -> String {
    format!("{:020}-{:020}.rdb", meta.index, meta.term)
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SnapshotError {
    move |source| SnapshotError::Io { action, path: path.to_owned(), source }
}
