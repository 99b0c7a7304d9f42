//! Snapshots requested by clients, and the statistics of all snapshots.
//!
//! The shard takes a snapshot automatically whenever its log has grown enough. `SAVE`, `BGSAVE` and
//! `BGREWRITEAOF` request one immediately. The log before the snapshot is then purged, which is the
//! equivalent of an AOF rewrite. Only one snapshot is taken at a time.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use quoris_consensus::GroupHandle;
use quoris_env::event_log::{Event, EventLog};
use quoris_storage::SnapshotFile;
use quoris_types::{LogIndex, LogPosition};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use crate::group::GroupCell;
use crate::stats::ShardStats;
use crate::time::ShardClock;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The kind of command that requested a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveKind {
    /// `SAVE` and `BGSAVE`.
    Save,
    /// `BGREWRITEAOF`.
    Rewrite,
}

/// A requested snapshot in progress.
#[derive(Clone, Copy, Debug)]
pub struct SaveJob {
    pub kind: SaveKind,
    pub started_at: Instant,
}

/// Statistics of the snapshots of one kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct SaveStats {
    /// Number of successful snapshots.
    pub count: u64,
    /// Duration of the last requested snapshot.
    pub last_duration: Option<Duration>,
    /// Whether the last one failed.
    pub failed: bool,
}

/// The newest snapshot at the last check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NewestSnapshot {
    /// Its log index, or `None` if there is no snapshot.
    index: Option<LogIndex>,
}

/// State of a node's snapshot commands.
pub struct SaveState {
    job: Cell<Option<SaveJob>>,
    scheduled: Cell<Option<SaveKind>>,
    job_requested: Notify,
    finished_count: watch::Sender<u64>,
    save_stats: Cell<SaveStats>,
    rewrite_stats: Cell<SaveStats>,
    /// `None` until the first check.
    newest: Cell<Option<NewestSnapshot>>,
    last_save_ms: Cell<u64>,
    changes_at_save: Cell<u64>,
}

impl SaveState {
    /// The start time counts as the time of the last save.
    pub fn new(started_ms: u64) -> Self {
        SaveState {
            job: Cell::default(),
            scheduled: Cell::default(),
            job_requested: Notify::new(),
            finished_count: watch::channel(0).0,
            save_stats: Cell::default(),
            rewrite_stats: Cell::default(),
            newest: Cell::default(),
            last_save_ms: Cell::new(started_ms),
            changes_at_save: Cell::new(0),
        }
    }

    /// The requested snapshot in progress, if any.
    pub fn job(&self) -> Option<SaveJob> {
        self.job.get()
    }

    /// The snapshot that is scheduled to follow the current one.
    pub fn scheduled(&self) -> Option<SaveKind> {
        self.scheduled.get()
    }

    /// Starts a snapshot. None may be in progress.
    pub fn begin(&self, kind: SaveKind) {
        self.job.set(Some(SaveJob { kind, started_at: Instant::now() }));
        self.job_requested.notify_one();
    }

    /// Schedules a snapshot to start after the current one.
    pub fn schedule(&self, kind: SaveKind) {
        self.scheduled.set(Some(kind));
    }

    /// Subscribes to the count of finished requests, successful or not.
    pub fn subscribe_finished(&self) -> watch::Receiver<u64> {
        self.finished_count.subscribe()
    }

    pub fn stats(&self, kind: SaveKind) -> SaveStats {
        self.stats_cell(kind).get()
    }

    fn stats_cell(&self, kind: SaveKind) -> &Cell<SaveStats> {
        match kind {
            SaveKind::Save => &self.save_stats,
            SaveKind::Rewrite => &self.rewrite_stats,
        }
    }

    /// When the newest snapshot was taken, in milliseconds since the Unix epoch.
    pub fn last_save_ms(&self) -> u64 {
        self.last_save_ms.get()
    }

    /// Value of the change counter at the newest snapshot.
    pub fn changes_at_save(&self) -> u64 {
        self.changes_at_save.get()
    }

    /// Checks whether the shard has taken an automatic snapshot since the last call, and records it
    /// if so.
    pub fn detect_automatic_snapshot(
        &self,
        newest: Option<LogPosition>,
        now_ms: u64,
        changes: u64,
    ) -> bool {
        let newest = NewestSnapshot { index: newest.map(|position| position.index) };
        let previous = self.newest.replace(Some(newest));
        let is_new = previous.is_some_and(|previous| previous < newest) && self.job.get().is_none();
        if is_new {
            self.record_success(SaveKind::Save, None);
            self.set_last_save(now_ms, changes);
        }
        is_new
    }

    fn record_success(&self, kind: SaveKind, duration: Option<Duration>) {
        let SaveStats { count, last_duration: previous, .. } = self.stats(kind);
        let stats =
            SaveStats { count: count + 1, last_duration: duration.or(previous), failed: false };
        self.stats_cell(kind).set(stats);
    }

    fn set_last_save(&self, now_ms: u64, changes: u64) {
        self.last_save_ms.set(now_ms);
        self.changes_at_save.set(changes);
    }

    fn finish_job(&self, job: SaveJob) {
        self.job.set(None);
        if let Some(kind) = self.scheduled.take() {
            self.begin(kind);
        }
        tracing::info!(kind = ?job.kind, elapsed = ?job.started_at.elapsed(), "snapshot request finished");
        self.finished_count.send_modify(|count| *count += 1);
    }

    /// Takes the requested snapshots. Runs until dropped.
    pub(crate) async fn run(
        &self,
        group: &GroupCell,
        clock: &ShardClock,
        stats: &ShardStats,
        event_log: &dyn EventLog,
    ) {
        loop {
            self.job_requested.notified().await;
            let Some(job) = self.job() else { continue };
            let changes = stats.changes.get();
            if take_snapshot(&group.get()).await {
                let index = group.get().status().snapshot.map(|position| position.index);
                self.newest.set(Some(NewestSnapshot { index }));
                self.record_success(job.kind, Some(job.started_at.elapsed()));
                self.set_last_save(clock.unix_ms(Instant::now()), changes);
                let duration_ms = Some(job.started_at.elapsed().as_millis() as u64);
                event_log.record(Event::SnapshotTaken {
                    index: index.unwrap_or(LogIndex::FIRST),
                    duration_ms,
                });
            } else {
                event_log.record(Event::SnapshotFailed);
                let failed = SaveStats { failed: true, ..self.stats(job.kind) };
                self.stats_cell(job.kind).set(failed);
            }
            self.finish_job(job);
        }
    }
}

/// Returns a file with everything applied so far. With `persistence none` it is temporary.
///
/// # Errors
/// Fails if the snapshot cannot be written.
pub(crate) async fn snapshot_file(group: &GroupHandle) -> io::Result<SnapshotFile> {
    if group.is_in_memory() {
        return group.export_state().await;
    }
    let is_taken = take_snapshot(group).await;
    let newest = group.newest_snapshot().await.map_err(io::Error::other)?;
    newest.filter(|_| is_taken).ok_or_else(|| io::Error::other("the snapshot could not be written"))
}

/// Ensures that a snapshot covers everything applied so far, and returns whether that
/// succeeded. An existing snapshot may suffice. After a write error it returns false, while the
/// group keeps retrying in the background.
async fn take_snapshot(group: &GroupHandle) -> bool {
    let index = |position: Option<LogPosition>| position.map(|position| position.index);
    let target_index = index(group.status().applied);
    let failures = group.snapshot_status().failures;
    loop {
        let status = group.status();
        if index(status.snapshot) >= target_index {
            return true;
        }
        let snapshot_status = group.snapshot_status();
        if status.raft_state.fault.is_some() || snapshot_status.failures > failures {
            return false;
        }
        // A snapshot in progress may have started too early, in which case another is triggered
        // after it.
        if snapshot_status.started_at.is_none()
            && let Err(error) = group.trigger_snapshot().await
        {
            tracing::error!(%error, "failed to trigger a snapshot");
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
}
