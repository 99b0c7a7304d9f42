//! The time between a node's start and the moment that it has its data again.
//!
//! First it reads its newest snapshot, on another thread, and then it applies the log behind that.
//! With much data either takes long enough for people to ask, so clients are let in before: what
//! needs the data is refused with `LOADING`, and `INFO` and the log tell how far it has come. With
//! little data that would only be one more error to handle, and clients wait instead.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::{GroupStatus, Recovery};
use quoris_storage::{Disk, OpenMode};
use tokio::time::{Instant, sleep};

use crate::Shard;
use crate::dump::RedisFiles;

/// Clients wait while so many bytes are read: that takes about as long as to connect again.
const SHORT_BYTES: u64 = 16 << 20;

/// How often it is looked how far the log has been applied.
const LOOK: Duration = Duration::from_millis(20);

/// How often the log tells of it.
const TELL: Duration = Duration::from_secs(3);

/// How far a node is with reading its data.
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
    /// What the log held at the start, up to this index, is being applied.
    Applying(Option<u64>),
    Over,
}

/// What is told of it. Units are bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Load {
    /// What there is to read.
    pub total: u64,
    /// What has been read.
    pub loaded: u64,
    took: Duration,
}

impl Load {
    /// How much of it is done, in percent.
    pub fn percent(&self) -> f64 {
        if self.total == 0 { 100.0 } else { self.loaded as f64 * 100.0 / self.total as f64 }
    }

    /// How long the rest takes if it goes on like this.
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

    /// So many bytes are on the disk, not all of which may be needed. True if clients are to be told.
    pub fn begin(&self, bytes: u64) -> bool {
        self.recovery.expect(bytes);
        let is_long = bytes > SHORT_BYTES;
        self.is_long.set(is_long);
        self.refuses.set(is_long);
        is_long
    }

    /// What comes now is read at its own speed.
    pub(crate) fn turn_to_next(&self) {
        self.since.set(Instant::now());
    }

    /// Whether clients are told that what they need is not there yet.
    #[inline]
    pub fn refuses(&self) -> bool {
        self.refuses.get()
    }

    /// Whether the group has yet to start. Nobody knows before who has a key or a channel.
    pub fn is_reading(&self) -> bool {
        self.stage.get() == Stage::Reading
    }

    /// How far it is; none if it is over.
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

/// Whether everything up to an index has been applied, or is no longer in the log because nobody
/// else had it.
fn is_applied(status: &GroupStatus, end: Option<u64>) -> bool {
    status.applied.map(|applied| applied.index) >= end.min(status.last_index)
}

impl Loading {
    /// Watches over it, and ends with it.
    pub async fn run(shard: Rc<Shard>) {
        let loading = &shard.loading;
        let (mut told, mut reported_bytes) = (Instant::now(), 0);
        while let Some(load) = loading.now(&shard) {
            // Without a leader, nothing is applied and there is no progress to report.
            if told.elapsed() >= TELL && load.loaded != reported_bytes {
                (told, reported_bytes) = (Instant::now(), load.loaded);
                tracing::info!(
                    "reading the data: {:.0} % of {} MB, {:.0} MB/s, {} s left",
                    load.percent(),
                    load.total / 1_000_000,
                    load.speed(),
                    load.left().as_secs()
                );
            }
            sleep(LOOK).await;
            if let Some(group) = &*shard.group.borrow() {
                // A follower sends its clients to the leader, and one without a leader lets them wait.
                let answers = group.is_leader() || !group.has_other_voters();
                loading.refuses.set(loading.is_long.get() && answers);
            }
        }
        loading.stage.set(Stage::Over);
        loading.refuses.set(false);
        if loading.is_long.get() {
            tracing::info!("the data is there after {:?}", loading.since.get().elapsed());
        }
    }
}

/// The group has started: what is left is to apply its log.
pub(crate) fn snapshot_is_read(shard: &Shard) {
    let end = shard.group().status().last_index;
    shard.loading.stage.set(Stage::Applying(end));
}

/// How many bytes there are to read: the newest snapshot and the log, or what a new node takes in from
/// `redis`. What cannot be looked at counts as nothing; whoever reads it will say why.
pub fn bytes_on_disk(disk: &dyn Disk, dir: &Path, redis: &RedisFiles) -> u64 {
    let log: u64 = sizes(disk, &dir.join("aof"), ".aof").iter().sum();
    let own = log + sizes(disk, &dir.join("snapshots"), ".rdb").last().copied().unwrap_or(0);
    if own > 0 { own } else { redis.bytes(disk) }
}

/// The sizes of the files whose names end so.
pub(crate) fn sizes(disk: &dyn Disk, dir: &Path, end: &str) -> Vec<u64> {
    let names = disk.list(dir).unwrap_or_default().into_iter().filter(|name| name.ends_with(end));
    names.filter_map(|name| disk.open(&dir.join(name), OpenMode::Read).ok()?.len().ok()).collect()
}
