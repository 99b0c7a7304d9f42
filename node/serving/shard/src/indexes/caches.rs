//! The files in which large indexes are saved for the next start.
//!
//! `search-cache/<id>` has the index with that ID in hexadecimal. A file that is missing, outdated or
//! damaged costs only the work that it would have saved, so none is synced before it replaces the
//! previous one, and errors are only logged. All files are deleted before the disk limits the data.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoris_search::{Checkpoint, Index};
use quoris_storage::{Disk, DiskFile, OpenMode};

const DIR_NAME: &str = "search-cache";
const BUFFER_BYTES: usize = 1 << 20;
/// A file is synced after each so many bytes, because the log's next sync may wait for all of them.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;
/// The files are kept while the data can grow by this multiple of their size. Writing one needs twice
/// that room.
const ROOM_FACTOR: u64 = 2;

/// The cache files of one node.
pub(super) struct IndexCaches {
    dir: CacheDir,
    /// A node that keeps its keys off the disk keeps their words off it too.
    is_enabled: bool,
    /// The size of each file, or an upper bound while it is written.
    files: RefCell<BTreeMap<u64, u64>>,
}

/// The operations that block.
#[derive(Clone)]
pub(super) struct CacheDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl IndexCaches {
    /// Lists the files in a data directory, and deletes those that are not to be used.
    pub fn open(disk: &Arc<dyn Disk>, data_dir: &Path, is_enabled: bool) -> Self {
        let dir = CacheDir { disk: Arc::clone(disk), path: data_dir.join(DIR_NAME) };
        let is_full =
            || disk.space(data_dir).is_ok_and(|space| space.free_bytes < space.reserve_bytes());
        let mut files = BTreeMap::new();
        for name in disk.list(&dir.path).unwrap_or_default() {
            let path = dir.path.join(&name);
            let id = u64::from_str_radix(&name, 16).ok().filter(|_| is_enabled && !is_full());
            match id.zip(disk.open(&path, OpenMode::Read).and_then(|file| file.len()).ok()) {
                Some((id, bytes)) => _ = files.insert(id, bytes),
                None => dir.remove(&path),
            }
        }
        IndexCaches { dir, is_enabled, files: RefCell::new(files) }
    }

    pub fn dir(&self) -> CacheDir {
        self.dir.clone()
    }

    pub fn file_bytes(&self, id: u64) -> Option<u64> {
        self.files.borrow().get(&id).copied()
    }

    pub fn is_empty(&self) -> bool {
        self.files.borrow().is_empty()
    }

    fn total_bytes(&self) -> u64 {
        self.files.borrow().values().sum()
    }

    /// Whether a file of `bytes` may be written if the data can grow by `disk_bytes`.
    pub fn has_room(&self, bytes: u64, disk_bytes: u64) -> bool {
        self.is_enabled && 2 * ROOM_FACTOR * (self.total_bytes() + bytes) <= disk_bytes
    }

    /// Whether the files may stay if the data can grow by `disk_bytes`.
    pub fn fit(&self, disk_bytes: u64) -> bool {
        ROOM_FACTOR * self.total_bytes() <= disk_bytes
    }

    pub fn record(&self, id: u64, bytes: u64) {
        self.files.borrow_mut().insert(id, bytes);
    }

    /// Forgets the files that `is_wanted` rejects. They are deleted when the results are dropped.
    pub fn retain(&self, mut is_wanted: impl FnMut(u64) -> bool) -> Vec<ObsoleteFile> {
        let mut files = self.files.borrow_mut();
        let obsolete = files.extract_if(.., |id, _| !is_wanted(*id));
        obsolete.map(|(id, _)| ObsoleteFile(self.dir(), self.dir.path_of(id))).collect()
    }
}

/// A file that is deleted when this is dropped.
pub(super) struct ObsoleteFile(CacheDir, PathBuf);

impl Drop for ObsoleteFile {
    fn drop(&mut self) {
        self.0.remove(&self.1);
    }
}

impl CacheDir {
    fn path_of(&self, id: u64) -> PathBuf {
        self.path.join(format!("{id:016x}"))
    }

    fn remove(&self, path: &Path) {
        if let Err(error) = self.disk.remove_file(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %path.display(), "failed to delete the cache of an index");
        }
    }

    /// Returns `empty` with the documents of its file.
    pub fn read(&self, id: u64, empty: &Index, checkpoint: Checkpoint<'_>) -> io::Result<Index> {
        let file = self.disk.open(&self.path_of(id), OpenMode::Read)?;
        let len = file.len()?;
        let stream = Stream { file: &*file, offset: 0, len, unsynced_bytes: 0, checkpoint };
        empty.read_cache(&mut BufReader::with_capacity(BUFFER_BYTES, stream), len)
    }

    /// Returns the size of the file.
    pub fn write(&self, id: u64, index: &Index, checkpoint: Checkpoint<'_>) -> io::Result<u64> {
        self.disk.create_dir_all(&self.path)?;
        let temporary = ObsoleteFile(self.clone(), self.path_of(id).with_extension("tmp"));
        let file = self.disk.open(&temporary.1, OpenMode::Truncate)?;
        let stream = Stream { file: &*file, offset: 0, len: 0, unsynced_bytes: 0, checkpoint };
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, stream);
        index.write_cache(&mut out)?;
        out.flush()?;
        out.get_mut().check()?;
        self.disk.rename(&temporary.1, &self.path_of(id))?;
        file.len()
    }
}

/// Reads or writes a file from its start, until a checkpoint fails.
struct Stream<'a> {
    file: &'a dyn DiskFile,
    offset: u64,
    /// For reading.
    len: u64,
    unsynced_bytes: usize,
    checkpoint: Checkpoint<'a>,
}

impl Stream<'_> {
    fn check(&mut self) -> io::Result<()> {
        (self.checkpoint)(usize::MAX).map_err(|_| io::Error::other("it is no longer needed"))
    }
}

impl Read for Stream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.check()?;
        let len = buffer.len().min((self.len - self.offset) as usize);
        self.file.read_exact_at(&mut buffer[..len], self.offset)?;
        self.offset += len as u64;
        Ok(len)
    }
}

impl Write for Stream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check()?;
        let len = bytes.len().min(BUFFER_BYTES);
        self.file.write_all_at(&bytes[..len], self.offset)?;
        self.offset += len as u64;
        self.unsynced_bytes += len;
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.unsynced_bytes = 0;
            self.file.sync_data()?;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
