//! [`Disk`] on the operating system's file system.
#![expect(
    clippy::disallowed_methods,
    reason = "the latency of a real disk is measured in real time"
)]

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::{Disk, DiskFile, DiskLock, DiskSpace, IoPressure, OpenMode, parent};

/// A write to the page cache takes microseconds. One that takes this long has blocked.
const SLOW_WRITE_THRESHOLD: Duration = Duration::from_millis(3);
/// How long the disk counts as slow after a slow write: the kernel is writing back or committing
/// the file system journal.
const SLOW_PERIOD: Duration = Duration::from_secs(1);
/// Only writes up to this size can start a slow period.
const SMALL_WRITE_BYTES_MAX: usize = 1 << 20;

/// I/O pressure across all files of this process, which usually share a disk.
static PRESSURE: LazyLock<PressureState> = LazyLock::new(|| PressureState {
    created_at: Instant::now(),
    syncing: AtomicUsize::new(0),
    slow_until: AtomicU64::new(0),
});

struct PressureState {
    created_at: Instant,
    /// Number of syncs in progress.
    syncing: AtomicUsize,
    /// The end of the slow period, in nanoseconds since `created_at`.
    slow_until: AtomicU64,
}

impl PressureState {
    fn elapsed_ns(&self) -> u64 {
        self.created_at.elapsed().as_nanos() as u64
    }
}

/// The operating system's file system, with durability from `fdatasync` and `fsync`.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if dir.is_dir() {
            return Ok(());
        }
        let parent_dir = parent(dir);
        if parent_dir != dir {
            self.create_dir_all(parent_dir)?;
        }
        match fs::create_dir(dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !dir.is_dir() => {
                return Err(error);
            }
            _ => {}
        }
        self.sync_dir(parent_dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::ReadWrite => options.write(true),
            OpenMode::CreateNew => options.write(true).create_new(true),
            OpenMode::Truncate => options.write(true).create(true).truncate(true),
            OpenMode::TruncatePrivate => {
                options.write(true).create(true).truncate(true).mode(0o600)
            }
        };
        Ok(Box::new(RealFile(options.open(path)?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = fs::read_dir(dir)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect::<io::Result<Vec<_>>>()?;
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        file.try_lock()?;
        Ok(Box::new(file))
    }

    fn space(&self, dir: &Path) -> io::Result<DiskSpace> {
        let volume = rustix::fs::statvfs(dir)?;
        let [total_bytes, free_bytes] =
            [volume.f_blocks, volume.f_bavail].map(|blocks| blocks.saturating_mul(volume.f_frsize));
        // Some file systems, such as ramfs, report no size, and some network file systems an
        // arbitrary large one.
        if total_bytes == 0 || total_bytes.max(free_bytes) > 1 << 62 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(DiskSpace { total_bytes, free_bytes })
    }
}

#[derive(Debug)]
struct RealFile(File);

impl DiskFile for RealFile {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let started_at = Instant::now();
        let result = self.0.write_all_at(bytes, offset);
        // A large write is slow even without blocking.
        if started_at.elapsed() >= SLOW_WRITE_THRESHOLD && bytes.len() <= SMALL_WRITE_BYTES_MAX {
            let until = PRESSURE.elapsed_ns() + SLOW_PERIOD.as_nanos() as u64;
            PRESSURE.slow_until.store(until, Ordering::Relaxed);
        }
        result
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        PRESSURE.syncing.fetch_add(1, Ordering::Relaxed);
        let result = self.0.sync_data();
        PRESSURE.syncing.fetch_sub(1, Ordering::Relaxed);
        result
    }

    fn io_pressure(&self) -> IoPressure {
        if PRESSURE.elapsed_ns() < PRESSURE.slow_until.load(Ordering::Relaxed) {
            IoPressure::Slow
        } else if PRESSURE.syncing.load(Ordering::Relaxed) > 0 {
            IoPressure::Syncing
        } else {
            IoPressure::None
        }
    }
}

/// The kernel releases the lock when the descriptor is closed.
impl DiskLock for File {}
