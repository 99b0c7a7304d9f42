//! Tracks the loading of data at startup.
//!
//! A node first loads its newest snapshot on another thread, then applies the log after it. With a
//! large data set this takes long, so clients may connect meanwhile: commands that need the data
//! get a `LOADING` error, and `INFO` and the server log report progress. With a small data set,
//! clients wait instead of having to handle the error.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::{GroupStatus, Recovery};
use quoris_storage::{Disk, OpenMode};
use tokio::time::{Instant, sleep};

use crate::Shard;
use crate::dump::RedisFiles;

/// Up to this size, clients wait: loading takes about as long as reconnecting.
const SHORT_BYTES: u64 = 16 << 20;

const LOOK: Duration = Duration::from_millis(20);

/// Interval between progress messages in the server log.
const TELL: Duration = Duration::from_secs(3);

/// State of the loading phase.
pub struct Loading {
    /// How much of the snapshot has been read.
    pub recovery: Recovery,
    since: Cell<Instant>,
    is_long: Cell<bool>,
    refuses: Cell<bool>,
    stage: Cell<Stage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The group has not started yet.
    Reading,
    /// The log is being applied up to this index, its end at startup.
    Applying(Option<u64>),
    Over,
}

/// Loading progress as reported to the operator.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Load {
    /// Bytes to load.
    pub total: u64,
    /// Bytes loaded so far.
    pub loaded: u64,
    took: Duration,
}

impl Load {
    pub fn percent(&self) -> f64 {
        if self.total == 0 { 100.0 } else { self.loaded as f64 * 100.0 / self.total as f64 }
    }

    /// Estimated remaining time at the average rate so far.
    pub fn left(&self) -> Duration {
        let rest = (self.total - self.loaded) as f64 / self.loaded.max(1) as f64;
        Duration::try_from_secs_f64(rest * self.took.as_secs_f64()).unwrap_or(Duration::MAX)
    }

    fn speed(&self) -> f64 {
        self.loaded as f64 / 1e6 / self.took.as_secs_f64().max(0.001)
    }
}

impl Loading {
    pub(crate) fn new() -> Self {
        Loading {
            recovery: Recovery::default(),
            since: Cell::new(Instant::now()),
            is_long: Cell::new(false),
            refuses: Cell::new(false),
            stage: Cell::new(Stage::Reading),
        }
    }

    /// Starts loading up to `bytes` from disk. Returns true if that is large enough for `LOADING`
    /// errors.
    pub fn begin(&self, bytes: u64) -> bool {
        self.recovery.expect(bytes);
        let is_long = bytes > SHORT_BYTES;
        self.is_long.set(is_long);
        self.refuses.set(is_long);
        is_long
    }

    /// Restarts the timer, so that the rate of the next phase is measured separately.
    pub(crate) fn turn_to_next(&self) {
        self.since.set(Instant::now());
    }

    /// Whether commands that need the data get a `LOADING` error.
    #[inline]
    pub fn refuses(&self) -> bool {
        self.refuses.get()
    }

    /// Whether the group has not started yet. Until then the owner of a key or channel is unknown.
    pub fn is_reading(&self) -> bool {
        self.stage.get() == Stage::Reading
    }

    /// Returns the progress, or `None` once loading is complete.
    pub fn now(&self, shard: &Shard) -> Option<Load> {
        let total = self.recovery.total_bytes();
        let group = shard.group.borrow();
        let loaded = match (self.stage.get(), &*group) {
            (Stage::Over, _) => return None,
            (Stage::Applying(end), Some(group)) => {
                if is_applied(&group.status(), end) {
                    return None;
                }
                total.saturating_sub(group.unapplied_bytes())
            }
            _ => self.recovery.read_bytes(),
        };
        Some(Load { total, loaded: loaded.min(total), took: self.since.get().elapsed() })
    }
}

/// Whether the log has been applied up to `end`, or up to its last index if uncommitted entries
/// were truncated.
fn is_applied(status: &GroupStatus, end: Option<u64>) -> bool {
    status.applied.map(|applied| applied.index) >= end.min(status.last_index)
}

impl Loading {
    /// Reports progress until loading is complete.
    pub async fn run(shard: Rc<Shard>) {
        let loading = &shard.loading;
        let (mut told, mut reported_bytes) = (Instant::now(), 0);
        while let Some(load) = loading.now(&shard) {
            // Without a leader, nothing is applied and there is no progress to report.
            if told.elapsed() >= TELL && load.loaded != reported_bytes {
                (told, reported_bytes) = (Instant::now(), load.loaded);
                tracing::info!(percent = %format_args!("{:.0}", load.percent()), total_mb = load.total / 1_000_000, mb_per_sec = %format_args!("{:.0}", load.speed()), eta_secs = load.left().as_secs(), "loading data");
            }
            sleep(LOOK).await;
            if let Some(group) = &*shard.group.borrow() {
                // A follower redirects clients to the leader, or parks them while there is none.
                let answers = group.is_leader() || !group.has_other_voters();
                loading.refuses.set(loading.is_long.get() && answers);
            }
        }
        loading.stage.set(Stage::Over);
        loading.refuses.set(false);
        if loading.is_long.get() {
            tracing::info!(elapsed = ?loading.since.get().elapsed(), "data loaded");
        }
    }
}

/// Moves to the log replay stage once the group has started.
pub(crate) fn snapshot_is_read(shard: &Shard) {
    let end = shard.group().status().last_index;
    shard.loading.stage.set(Stage::Applying(end));
}

/// Returns the bytes to load: the newest snapshot and the log, or the Redis files that a new node
/// imports. Unreadable files count as 0; loading reports the error.
pub fn bytes_on_disk(disk: &dyn Disk, dir: &Path, redis: &RedisFiles) -> u64 {
    let log: u64 = sizes(disk, &dir.join("aof"), ".aof").iter().sum();
    let own = log + sizes(disk, &dir.join("snapshots"), ".rdb").last().copied().unwrap_or(0);
    if own > 0 { own } else { redis.bytes(disk) }
}

/// Returns the sizes of the files in `dir` whose names end with `end`.
pub(crate) fn sizes(disk: &dyn Disk, dir: &Path, end: &str) -> Vec<u64> {
    let names = disk.list(dir).unwrap_or_default().into_iter().filter(|name| name.ends_with(end));
    names.filter_map(|name| disk.open(&dir.join(name), OpenMode::Read).ok()?.len().ok()).collect()
}
