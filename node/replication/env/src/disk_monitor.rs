//! Measures how long disk operations take, including those that have not returned.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quoris_storage::disk::{DiskSpace, IoPressure};
use quoris_storage::{DataDir, Disk, DiskFile, DiskLock, OpenMode};
use tokio::time::Instant;

/// How long a completed operation counts toward [`DiskMonitor::recent_latency`].
const LATENCY_WINDOW: Duration = Duration::from_secs(10);

/// Faster operations are not remembered.
const LATENCY_MIN: Duration = Duration::from_millis(20);

/// The operations on one node's disk. Cheap to clone, and usable from any thread.
#[derive(Clone, Debug, Default)]
pub struct DiskMonitor(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// When each running operation started.
    running: Vec<Instant>,
    /// The end and the duration of recent operations, oldest first.
    completed: VecDeque<(Instant, Duration)>,
}

/// A disk operation, which runs until this is dropped.
#[must_use = "the operation ends when it is dropped"]
pub struct DiskOperation<'a> {
    monitor: &'a DiskMonitor,
    started_at: Instant,
}

impl DiskMonitor {
    /// Returns a disk that reports the operations on the logs and votes in `data`. Snapshots and
    /// archives are left out: their operations are large, and no commit waits for them.
    pub fn attach(&self, disk: Arc<dyn Disk>, data: &DataDir) -> Arc<dyn Disk> {
        let paths = [[data.aof_dir(), data.meta_dir()], data.watermark_paths()].concat();
        Arc::new(MonitoredDisk { disk, paths, monitor: self.clone() })
    }

    pub fn begin(&self) -> DiskOperation<'_> {
        let started_at = Instant::now();
        self.state().running.push(started_at);
        DiskOperation { monitor: self, started_at }
    }

    /// The age of the oldest running operation; zero if there is none.
    pub fn stall(&self) -> Duration {
        self.state().running.iter().min().map_or(Duration::ZERO, Instant::elapsed)
    }

    /// The duration of the slowest operation that is running or has ended in the last ten seconds.
    pub fn recent_latency(&self) -> Duration {
        let stall = self.stall();
        let mut state = self.state();
        state.expire();
        state.completed.iter().map(|(_, duration)| *duration).fold(stall, Duration::max)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn expire(&mut self) {
        while self.completed.pop_front_if(|(end, _)| end.elapsed() > LATENCY_WINDOW).is_some() {}
    }
}

impl Drop for DiskOperation<'_> {
    fn drop(&mut self) {
        let (duration, mut state) = (self.started_at.elapsed(), self.monitor.state());
        if let Some(position) = state.running.iter().position(|at| *at == self.started_at) {
            state.running.swap_remove(position);
        }
        if duration >= LATENCY_MIN {
            state.expire();
            state.completed.push_back((self.started_at + duration, duration));
        }
    }
}

#[derive(Debug)]
struct MonitoredDisk {
    disk: Arc<dyn Disk>,
    /// The monitored files and directories.
    paths: Vec<PathBuf>,
    monitor: DiskMonitor,
}

impl MonitoredDisk {
    fn begin(&self, path: &Path) -> Option<DiskOperation<'_>> {
        self.paths.iter().any(|prefix| path.starts_with(prefix)).then(|| self.monitor.begin())
    }
}

impl Disk for MonitoredDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let Some(_operation) = self.begin(path) else { return self.disk.open(path, mode) };
        let file = self.disk.open(path, mode)?;
        Ok(Box::new(MonitoredFile { file, monitor: self.monitor.clone() }))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let _operation = self.begin(dir);
        self.disk.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let _operation = self.begin(dir);
        self.disk.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let _operation = self.begin(path);
        self.disk.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _operation = self.begin(from);
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let _operation = self.begin(path);
        self.disk.remove_file(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let _operation = self.begin(dir);
        self.disk.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let _operation = self.begin(dir);
        self.disk.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock(path)
    }

    fn space(&self, dir: &Path) -> io::Result<DiskSpace> {
        let _operation = self.begin(dir);
        self.disk.space(dir)
    }
}

#[derive(Debug)]
struct MonitoredFile {
    file: Box<dyn DiskFile>,
    monitor: DiskMonitor,
}

impl DiskFile for MonitoredFile {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let _operation = self.monitor.begin();
        self.file.write_all_at(bytes, offset)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let _operation = self.monitor.begin();
        self.file.read_exact_at(buffer, offset)
    }

    fn len(&self) -> io::Result<u64> {
        let _operation = self.monitor.begin();
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let _operation = self.monitor.begin();
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        let _operation = self.monitor.begin();
        self.file.sync_data()
    }

    fn io_pressure(&self) -> IoPressure {
        self.file.io_pressure()
    }
}
