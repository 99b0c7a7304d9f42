//! The file system abstraction.
//!
//! The traits guarantee no more than POSIX does, so that the simulated disk can fail in the same
//! ways as a real one: a write is not durable until `sync_data` returns, and a directory entry is
//! not durable until `sync_dir` returns.

mod memory;
mod real;

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::path::Path;

pub use memory::{Fault, MemoryDisk};
pub use real::RealDisk;

/// Bytes that [`rewrite_in_place`] copies at a time.
const CHUNK_BYTES: u64 = 1 << 20;

/// The reserve of a volume of 512 MiB or more.
const RESERVE_BYTES_MAX: u64 = 64 << 20;

/// The size and the free space of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub total_bytes: u64,
    /// The space that is available to an unprivileged process.
    pub free_bytes: u64,
}

impl DiskSpace {
    /// The free space that no budget counts on. It absorbs writes in flight, errors of estimates,
    /// and the deletions on a full node.
    pub fn reserve_bytes(self) -> u64 {
        (self.total_bytes / 8).min(RESERVE_BYTES_MAX)
    }

    /// The last part of the reserve, which is for votes, metadata and a restart. No snapshot and no
    /// follower's log is written into it.
    pub fn floor_bytes(self) -> u64 {
        self.reserve_bytes() / 8
    }
}

/// Access and creation mode for [`Disk::open`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file read-only.
    Read,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Creates a file for reading and writing. Fails if it exists.
    CreateNew,
    /// Creates or truncates a file, for reading and writing.
    Truncate,
    /// Like `Truncate`, but a new file gets mode 0600.
    TruncatePrivate,
}

/// The file system operations that a node needs.
#[expect(clippy::missing_errors_doc, reason = "all errors come from the operating system")]
pub trait Disk: Debug + Send + Sync + 'static {
    /// Creates `dir` and its parents; their names are durable on return.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Opens a file. A created name is durable only after [`Disk::sync_dir`].
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>>;

    /// Names of the files and directories in `dir`, in ascending order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Whether a file or directory of that name exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Renames a file within its directory, replacing a file of the new name.
    /// Durable after [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file's name; open handles keep working. Durable after
    /// [`Disk::sync_dir`].
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes an empty directory. Durable after [`Disk::sync_dir`] of the one
    /// above.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Takes an exclusive lock on the file `path`, creating it if needed, until
    /// the result is dropped or the process ends. `WouldBlock` if it is taken.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;

    /// Measures the volume that holds `dir`. `Unsupported` if it has no known size.
    fn space(&self, dir: &Path) -> io::Result<DiskSpace>;
}

/// An open file. All offsets and lengths are bytes.
#[expect(clippy::missing_errors_doc, reason = "all errors come from the operating system")]
pub trait DiskFile: Debug + Send + Sync + 'static {
    /// Writes all of `bytes` at `offset`, growing the file if needed. After an
    /// error any prefix may have been written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Fills `buffer` from `offset`; `UnexpectedEof` if the file is shorter.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    fn len(&self) -> io::Result<u64>;

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes the file's contents and length durable (`fdatasync`).
    fn sync_data(&self) -> io::Result<()>;

    /// Estimates whether a write would block now.
    fn io_pressure(&self) -> IoPressure {
        IoPressure::None
    }
}

/// How likely a buffered write is to block on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IoPressure {
    /// There is no sign of contention.
    None,
    /// A sync is in progress.
    Syncing,
    /// A recent write has blocked.
    Slow,
}

/// Guard that holds the lock from [`Disk::lock`].
pub trait DiskLock: Debug + Send + Sync {}

/// Writes a whole file so that after a crash there is either the old content
/// or the new, durable on return: temporary name, sync, rename, directory sync.
pub(crate) fn replace_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with_mode(disk, (&path.with_extension("tmp"), path), bytes, OpenMode::Truncate)
}

/// Atomically replaces a file that holds a secret, with mode 0600. Durable on return.
///
/// # Errors
/// Returns the I/O error. The file then has either the old or the new content.
pub fn replace_private_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    // An existing file would keep its permissions.
    if disk.exists(&temporary)? {
        disk.remove_file(&temporary)?;
    }
    replace_with_mode(disk, (&temporary, path), bytes, OpenMode::TruncatePrivate)
}

/// Like [`replace_file`]. Concurrent writers need different `temporary` files; the last rename wins.
pub(crate) fn replace_with_mode(
    disk: &dyn Disk,
    (temporary, path): (&Path, &Path),
    bytes: &[u8],
    mode: OpenMode,
) -> io::Result<()> {
    let file = disk.open(temporary, mode)?;
    file.write_all_at(bytes, 0)?;
    file.sync_data()?;
    disk.rename(temporary, path)?;
    disk.sync_dir(parent(path))
}

/// Checks that `bytes` can be written to `dir` without touching [`DiskSpace::floor_bytes`].
///
/// # Errors
/// `StorageFull` if they cannot. A volume of unknown size passes.
pub fn check_space(disk: &dyn Disk, dir: &Path, bytes: u64) -> io::Result<()> {
    match disk.space(dir) {
        Ok(space) if bytes > space.free_bytes.saturating_sub(space.floor_bytes()) => {
            let message = format!("{bytes} more bytes would leave too little disk space");
            Err(io::Error::new(io::ErrorKind::StorageFull, message))
        }
        _ => Ok(()),
    }
}

/// Whether a test write of a few megabytes to `dir` fails for lack of space or quota.
pub fn is_full(disk: &dyn Disk, dir: &Path) -> bool {
    const PROBE_BYTES: usize = 4 << 20;
    let path = dir.join("space.tmp");
    let written = disk.open(&path, OpenMode::Truncate).and_then(|file| {
        // Incompressible, because some file systems do not store zeros.
        let bytes = (0..PROBE_BYTES as u32 / 4)
            .flat_map(|word| crc32c::crc32c(&word.to_le_bytes()).to_le_bytes());
        file.write_all_at(&bytes.collect::<Vec<u8>>(), 0)?;
        file.sync_data()
    });
    // The file may not have been created.
    let _ = disk.remove_file(&path);
    written.is_err_and(|error| is_out_of_space(&error))
}

/// Whether the error means that the disk is full or a quota is exhausted.
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Reads a whole file.
///
/// # Errors
/// Returns the I/O error, which is `NotFound` for a missing file.
pub fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; file.len()? as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Rewrites a range of a file with its own contents, so that the next sync really persists it.
///
/// After a failed sync, the affected pages stay in the page cache and are marked clean. The next
/// process can read them and a later sync skips them, but a power failure loses them (Rebello et
/// al., "Can Applications Recover from fsync Failures?", USENIX ATC 2020).
pub(crate) fn rewrite_in_place(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    let mut offset = range.start;
    while offset < range.end {
        let mut chunk = vec![0; (range.end - offset).min(CHUNK_BYTES) as usize];
        file.read_exact_at(&mut chunk, offset)?;
        file.write_all_at(&chunk, offset)?;
        offset += chunk.len() as u64;
    }
    Ok(())
}

/// The directory a file is in, `.` for a bare name.
pub(crate) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}
