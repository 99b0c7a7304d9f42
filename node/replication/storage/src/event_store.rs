//! Stores a node's event history and metric samples in a sled database. Correctness never depends
//! on it.
//!
//! Records are timestamped byte strings in a few series of bounded length. The caller defines their
//! encoding.
//!
//! sled does not fully sync its writes and panics on some files left by a power failure. Nothing
//! else is therefore stored in it, and callers must use it inside
//! [`run_isolated`](crate::run_isolated), which catches panics. An unreadable database is
//! quarantined: the store continues in `<dir>/<n + 1>/`, and the previous database is kept for
//! inspection.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

/// sled's default is a gigabyte.
const CACHE_BYTES: u64 = 1024 * 1024;
/// Interval of sled's background flush. [`EventStore::flush`] writes records sooner.
const FLUSH_INTERVAL_MS: u64 = 10_000;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Opening waits for the lock of the database for up to 30 seconds.
const LOCK_POLLS_MAX: u32 = 3000;
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An error of the event store.
#[derive(Debug, thiserror::Error)]
pub enum EventStoreError {
    /// An I/O operation failed.
    #[error("{path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
    /// The database is corrupt, or sled has failed.
    #[error("{path}: {source}", path = path.display())]
    Database { path: PathBuf, source: sled::Error },
}

impl EventStoreError {
    /// Whether the cause is a full disk, so that the database is not corrupt.
    pub fn is_out_of_space(&self) -> bool {
        match self {
            Self::Io { source, .. } | Self::Database { source: sled::Error::Io(source), .. } => {
                crate::disk::is_out_of_space(source)
            }
            Self::Database { .. } => false,
        }
    }
}

/// An open event database.
#[derive(Debug)]
pub struct EventStore {
    database: sled::Db,
    path: PathBuf,
}

/// Records of one kind, ordered by time.
#[derive(Debug)]
pub struct Series {
    tree: sled::Tree,
    path: PathBuf,
    count: usize,
    count_max: usize,
}

/// The key of a record: its timestamp and a sequence number within that millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Starts at 0 in each millisecond.
    pub number: u32,
}

/// Records with their ids.
pub type Records = Vec<(RecordId, Vec<u8>)>;

impl RecordId {
    fn to_key(self) -> [u8; 12] {
        let mut key = [0; 12];
        key[..8].copy_from_slice(&self.at_ms.to_be_bytes());
        key[8..].copy_from_slice(&self.number.to_be_bytes());
        key
    }

    fn from_key(key: &[u8]) -> Option<RecordId> {
        let (at_ms, number) = key.split_first_chunk()?;
        let (at_ms, number) = (u64::from_be_bytes(*at_ms), number.try_into().ok()?);
        Some(RecordId { at_ms, number: u32::from_be_bytes(number) })
    }
}

impl EventStore {
    /// Opens the newest database in `dir`, or creates the first.
    ///
    /// # Errors
    /// [`EventStoreError::Database`] if it is corrupt; see [`EventStore::quarantine`].
    ///
    /// # Panics
    /// Panics if sled does, which also indicates corruption.
    pub fn open(dir: &Path) -> Result<EventStore, EventStoreError> {
        let path = newest_database(dir).map_err(io_error(dir))?;
        wait_until_unlocked(&path);
        let config = sled::Config::new().path(&path).cache_capacity(CACHE_BYTES);
        let opened = config.flush_every_ms(Some(FLUSH_INTERVAL_MS)).open();
        let store = EventStore { database: opened.map_err(database_error(&path))?, path };
        store.verify().map_err(database_error(&store.path))?;
        Ok(store)
    }

    /// Makes the next [`EventStore::open`] create a new database, and deletes all but the current
    /// one. Returns the current one's path.
    ///
    /// # Errors
    /// [`EventStoreError::Io`] if a directory cannot be created or removed.
    pub fn quarantine(dir: &Path) -> Result<PathBuf, EventStoreError> {
        let old = newest_database(dir).map_err(io_error(dir))?;
        let number = database_number(&old);
        fs::create_dir(dir.join((number + 1).to_string())).map_err(io_error(dir))?;
        for path in databases(dir).map_err(io_error(dir))? {
            if database_number(&path) < number {
                fs::remove_dir_all(&path).map_err(io_error(&path))?;
            }
        }
        Ok(old)
    }

    /// Reads every record, so that corruption is detected at startup rather than by a later query.
    fn verify(&self) -> sled::Result<()> {
        for name in self.database.tree_names() {
            self.database.open_tree(name)?.iter().try_for_each(|pair| pair.map(drop))?;
        }
        Ok(())
    }

    /// Opens the series `name`, which drops its oldest records beyond `count_max`.
    ///
    /// # Errors
    /// [`EventStoreError::Database`] if sled fails.
    pub fn series(&self, name: &str, count_max: usize) -> Result<Series, EventStoreError> {
        let tree = self.database.open_tree(name).map_err(database_error(&self.path))?;
        Ok(Series { count: tree.len(), tree, path: self.path.clone(), count_max })
    }

    /// Writes buffered records to the operating system.
    ///
    /// # Errors
    /// As [`EventStore::series`].
    #[expect(clippy::disallowed_methods, reason = "the simulation has no event store")]
    pub fn flush(&self) -> Result<(), EventStoreError> {
        // If the background flush seals a buffer during an insert and its write fails, sled 0.34
        // does not wake the threads that wait for that buffer. Another flush does.
        let (running, finished) = channel::<()>();
        let wake_if_stuck = move || {
            if finished.recv_timeout(FLUSH_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
                drop(self.database.flush());
            }
        };
        thread::scope(move |scope| {
            let _running = running;
            // The flush is attempted also if no thread is available.
            drop(thread::Builder::new().stack_size(256 << 10).spawn_scoped(scope, wake_if_stuck));
            self.database.flush().map(drop).map_err(database_error(&self.path))
        })
    }
}

impl Series {
    /// Appends a record and returns its id. Only the number of records is bounded, so the caller
    /// must keep them short.
    ///
    /// # Errors
    /// As [`EventStore::series`].
    pub fn push(&mut self, at_ms: u64, record: &[u8]) -> Result<RecordId, EventStoreError> {
        self.insert(at_ms, record).map_err(database_error(&self.path))
    }

    fn insert(&mut self, at_ms: u64, record: &[u8]) -> sled::Result<RecordId> {
        let end = RecordId { at_ms, number: u32::MAX };
        let last = self.tree.get_lt(end.to_key())?.and_then(|(key, _)| RecordId::from_key(&key));
        let last = last.filter(|last| last.at_ms == at_ms);
        let id = RecordId { at_ms, number: last.map_or(0, |last| last.number + 1) };
        self.tree.insert(id.to_key(), record)?;
        self.count += 1;
        while self.count > self.count_max {
            self.tree.pop_min()?;
            self.count -= 1;
        }
        Ok(id)
    }

    /// The newest `count` records that are not older than `since_ms`, oldest
    /// first.
    ///
    /// # Errors
    /// As [`EventStore::series`].
    pub fn newest(&self, since_ms: u64, count: usize) -> Result<Records, EventStoreError> {
        let from = RecordId { at_ms: since_ms, number: 0 }.to_key();
        let newest = self.tree.range(from..).rev().take(count);
        let mut records = newest
            .filter_map(|pair| match pair {
                Ok((key, record)) => Some(Ok((RecordId::from_key(&key)?, record.to_vec()))),
                Err(error) => Some(Err(error)),
            })
            .collect::<sled::Result<Vec<_>>>()
            .map_err(database_error(&self.path))?;
        records.reverse();
        Ok(records)
    }
}

/// sled's background threads can hold the file of a database after it was dropped. Opening it would
/// then fail as if it were corrupt.
#[expect(clippy::disallowed_methods, reason = "the simulation has no event store")]
fn wait_until_unlocked(database: &Path) {
    let Ok(file) = fs::File::open(database.join("db")) else { return };
    for _ in 0..LOCK_POLLS_MAX {
        if !matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            // A child process that is being started may share the descriptor, so closing it is not
            // enough.
            return drop(file.unlock());
        }
        thread::sleep(LOCK_POLL_INTERVAL);
    }
}

fn database_error(path: &Path) -> impl FnOnce(sled::Error) -> EventStoreError {
    move |source| EventStoreError::Database { path: path.to_owned(), source }
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> EventStoreError {
    move |source| EventStoreError::Io { path: path.to_owned(), source }
}

/// Parses the name of a database directory as a number. Returns 0 for any other name.
fn database_number(path: &Path) -> u64 {
    let name = path.file_name().and_then(|name| name.to_str());
    name.and_then(|name| name.parse().ok()).unwrap_or(0)
}

fn databases(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let paths = paths.collect::<io::Result<Vec<_>>>()?;
    Ok(paths.into_iter().filter(|path| database_number(path) > 0).collect())
}

/// Returns the path of the newest database, or of the first one if none exists yet.
fn newest_database(dir: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(dir)?;
    let newest = databases(dir)?.into_iter().max_by_key(|path| database_number(path));
    Ok(newest.unwrap_or_else(|| dir.join("1")))
}
