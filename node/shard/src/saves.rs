//! Snapshots requested by clients, and the statistics of all snapshots.
//!
//! The shard takes a snapshot automatically whenever its log has grown enough. `SAVE`, `BGSAVE` and
//! `BGREWRITEAOF` request one immediately. The log before the snapshot is then purged, which is the
//! equivalent of an AOF rewrite. Only one snapshot is taken at a time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::LogPosition;
use quoris_world::journal::Event;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use crate::Shard;

const LOOK: Duration = Duration::from_millis(2);

/// The kind of command that requested a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// `SAVE` and `BGSAVE`.
    Save,
    /// `BGREWRITEAOF`.
    Rewrite,
}

/// A requested snapshot in progress.
#[derive(Clone, Copy, Debug)]
pub struct Job {
    pub purpose: Purpose,
    /// Start time.
    pub since: Instant,
}

/// Statistics of the snapshots of one kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct Record {
    /// Number of successful snapshots.
    pub count: u64,
    /// Duration of the last requested snapshot.
    pub took: Option<Duration>,
    /// Whether the last one failed.
    pub failed: bool,
}

/// The newest snapshot at the last check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Newest {
    /// Its log index, or `None` if there is no snapshot.
    index: Option<u64>,
}

/// State of a node's snapshot commands.
pub struct Saves {
    job: Cell<Option<Job>>,
    next: Cell<Option<Purpose>>,
    asked: Notify,
    ended: watch::Sender<u64>,
    saved: Cell<Record>,
    rewritten: Cell<Record>,
    /// `None` until the first check.
    newest: Cell<Option<Newest>>,
    saved_ms: Cell<u64>,
    changes_then: Cell<u64>,
}

impl Saves {
    /// The start time counts as the time of the last save.
    pub fn new(started_ms: u64) -> Self {
        Saves {
            job: Cell::default(),
            next: Cell::default(),
            asked: Notify::new(),
            ended: watch::channel(0).0,
            saved: Cell::default(),
            rewritten: Cell::default(),
            newest: Cell::default(),
            saved_ms: Cell::new(started_ms),
            changes_then: Cell::new(0),
        }
    }

    /// The requested snapshot in progress, if any.
    pub fn job(&self) -> Option<Job> {
        self.job.get()
    }

    /// The snapshot that is scheduled to follow the current one.
    pub fn next(&self) -> Option<Purpose> {
        self.next.get()
    }

    /// Starts a snapshot. None may be in progress.
    pub fn begin(&self, purpose: Purpose) {
        self.job.set(Some(Job { purpose, since: Instant::now() }));
        self.asked.notify_one();
    }

    /// Schedules a snapshot to start after the current one.
    pub fn schedule(&self, purpose: Purpose) {
        self.next.set(Some(purpose));
    }

    /// Subscribes to the count of finished requests, successful or not.
    pub fn ended(&self) -> watch::Receiver<u64> {
        self.ended.subscribe()
    }

    pub fn record(&self, purpose: Purpose) -> Record {
        self.records(purpose).get()
    }

    fn records(&self, purpose: Purpose) -> &Cell<Record> {
        match purpose {
            Purpose::Save => &self.saved,
            Purpose::Rewrite => &self.rewritten,
        }
    }

    /// When the newest snapshot was taken, in milliseconds since the Unix epoch.
    pub fn saved_ms(&self) -> u64 {
        self.saved_ms.get()
    }

    /// Value of the change counter at the newest snapshot.
    pub fn changes_then(&self) -> u64 {
        self.changes_then.get()
    }

    /// Checks whether the shard has taken an automatic snapshot since the last call, and records it
    /// if so.
    pub fn look(&self, newest: Option<LogPosition>, now_ms: u64, changes: u64) -> bool {
        let newest = Newest { index: newest.map(|position| position.index) };
        let before = self.newest.replace(Some(newest));
        let is_new = before.is_some_and(|before| before < newest) && self.job.get().is_none();
        if is_new {
            self.count(Purpose::Save, None);
            self.note(now_ms, changes);
        }
        is_new
    }

    fn count(&self, purpose: Purpose, took: Option<Duration>) {
        let Record { count, took: before, .. } = self.record(purpose);
        let record = Record { count: count + 1, took: took.or(before), failed: false };
        self.records(purpose).set(record);
    }

    fn note(&self, now_ms: u64, changes: u64) {
        self.saved_ms.set(now_ms);
        self.changes_then.set(changes);
    }

    fn end(&self, job: Job) {
        self.job.set(None);
        if let Some(purpose) = self.next.take() {
            self.begin(purpose);
        }
        tracing::info!(kind = ?job.purpose, elapsed = ?job.since.elapsed(), "snapshot request finished");
        self.ended.send_modify(|count| *count += 1);
    }
}

/// Takes the requested snapshots. Runs until dropped.
pub(crate) async fn run(shard: Rc<Shard>) {
    let saves = &shard.saves;
    loop {
        saves.asked.notified().await;
        let Some(job) = saves.job() else { continue };
        let changes = shard.counts.changes.get();
        if shard.take_snapshot().await {
            let index = shard.group().status().snapshot.map(|position| position.index);
            saves.newest.set(Some(Newest { index }));
            saves.count(job.purpose, Some(job.since.elapsed()));
            saves.note(shard.unix_ms(Instant::now()), changes);
            let took_ms = Some(job.since.elapsed().as_millis() as u64);
            shard.journal.note(Event::SnapshotTaken { index: index.unwrap_or(0), took_ms });
        } else {
            shard.journal.note(Event::SnapshotFailed);
            let failed = Record { failed: true, ..saves.record(job.purpose) };
            saves.records(job.purpose).set(failed);
        }
        saves.end(job);
    }
}

impl Shard {
    /// Ensures that a snapshot covers everything applied so far, and returns whether that
    /// succeeded. An existing snapshot may suffice. After a write error it returns false, while the
    /// group keeps retrying in the background.
    pub async fn take_snapshot(&self) -> bool {
        let group = self.group();
        let index = |position: Option<LogPosition>| position.map(|position| position.index);
        let wanted = index(group.status().applied);
        let failures = group.saving().failures;
        loop {
            let status = group.status();
            if index(status.snapshot) >= wanted {
                return true;
            }
            let saving = group.saving();
            if status.standing.fault.is_some() || saving.failures > failures {
                return false;
            }
            // A snapshot in progress may have started too early, in which case another is triggered
            // after it.
            if saving.since.is_none()
                && let Err(error) = group.trigger_snapshot().await
            {
                tracing::error!(%error, "failed to trigger a snapshot");
                return false;
            }
            sleep(LOOK).await;
        }
    }
}
