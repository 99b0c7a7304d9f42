//! A copy of a group's log for those who want to go back to a moment of the past.
//!
//! Every member whose operator has named a directory takes part; several may name the same one. How
//! far the archive reaches is looked up in it, never remembered, so that whoever writes next goes on
//! where the last one was ([`Archive`]). Followers come first, one after the other: each is more patient
//! than the one before, and the leader most, so that as a rule one of them does all the work and the
//! others find it done.
//!
//! Entries wait until there are enough for a segment, or until the oldest has waited for long enough.
//! The files are read and written beside the node's thread, and read like any other program would:
//! the log is not locked for it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use quoris_backoff::Backoff;
use quoris_storage::{Archive, LogError, Watermarks};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::log::SegmentStore;
use crate::types::{Raft, RaftId};
use crate::world::Offload;

/// Between two looks whether something is to be done.
const LOOK: Duration = Duration::from_millis(500);

/// After a failure the next try comes later each time, up to this.
const RETRY_MAX: Duration = Duration::from_mins(1);

/// A member that lacks what the archive needs next leaves it to the others for so many times as long
/// as entries wait otherwise.
const GAP_PATIENCE: u32 = 10;

/// Where and how a group's log is archived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveOptions {
    /// The directory for the logs of all groups; it has to exist.
    pub dir: PathBuf,
    /// For how long an entry may wait.
    pub patience: Duration,
    /// Bytes of the log that are kept until they are archived. What is more may be lost to the
    /// archive.
    pub backlog_bytes: u64,
}

/// How far the archive has come, as this member knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Archiving {
    /// The last entry in it.
    pub last: Option<u64>,
    /// How often it could not be written or looked at since the start.
    pub failures: u64,
    /// Whether that was so the last time.
    pub is_failing: bool,
}

/// Where it is told. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ArchiveBoard {
    progress: watch::Sender<Archiving>,
    /// Entries up to this index are archived without delay.
    flush_index: watch::Sender<Option<u64>>,
    wakeup: Arc<Notify>,
    archive: Archive,
}

impl ArchiveBoard {
    pub(crate) fn new(archive: Archive) -> Self {
        let (progress, flush_index, wakeup) = Default::default();
        ArchiveBoard { progress, flush_index, wakeup, archive }
    }

    /// Archives the entries up to `index` now. Returns when they are archived or an attempt has failed.
    pub(crate) async fn flush(&self, index: Option<u64>) {
        let failures = self.now().failures;
        self.flush_index.send_modify(|wanted| *wanted = index.max(*wanted));
        if self.now().last < index {
            self.wakeup.notify_one();
        }
        // `self` keeps the sender alive.
        let _ = self.watch().wait_for(|now| now.last >= index || now.failures > failures).await;
    }

    pub(crate) async fn write_watermarks(
        &self,
        offload: Offload,
        me: RaftId,
        watermarks: Watermarks,
    ) -> io::Result<()> {
        let archive = self.archive.clone();
        let write = move || archive.write_watermarks(&format!("{me:016x}"), &watermarks);
        Ok(offload.run(write).await??)
    }

    pub(crate) fn now(&self) -> Archiving {
        *self.progress.borrow()
    }

    /// Tells when there is more.
    pub(crate) fn watch(&self) -> watch::Receiver<Archiving> {
        self.progress.subscribe()
    }

    fn reaches(&self, last: Option<u64>) {
        self.progress.send_if_modified(|now| {
            let is_more = now.last < last;
            now.last = now.last.max(last);
            is_more
        });
    }

    fn ended(&self, is_failing: bool) {
        self.progress.send_if_modified(|now| {
            now.failures += u64::from(is_failing);
            let is_news = is_failing || now.is_failing;
            now.is_failing = is_failing;
            is_news
        });
    }
}

/// One member's part in it.
pub(crate) struct Archiver {
    pub(crate) me: RaftId,
    pub(crate) raft: Raft,
    pub(crate) store: SegmentStore,
    pub(crate) offload: Offload,
    pub(crate) log_dir: PathBuf,
    pub(crate) segment_bytes: u64,
    pub(crate) options: ArchiveOptions,
    pub(crate) board: ArchiveBoard,
}

/// Since when there is something to archive.
type Behind = Option<Instant>;

impl Archiver {
    /// Goes on until the group has stopped.
    pub(crate) async fn run(self, seed: u64) {
        let (mut behind, mut backoff) = (None, Backoff::new(LOOK * 2, RETRY_MAX, seed));
        while self.raft.metrics().borrow_watched().running_state.is_ok() {
            let outcome = self.turn(&mut behind).await;
            self.board.ended(outcome.is_err());
            let pause = match outcome {
                Ok(()) => {
                    backoff.reset();
                    LOOK
                }
                Err(error) => {
                    let pause = backoff.next_delay();
                    tracing::warn!("archive the log: {error}; trying again in {pause:?}");
                    pause
                }
            };
            let _ = timeout(pause, self.board.wakeup.notified()).await;
        }
    }

    async fn turn(&self, behind: &mut Behind) -> io::Result<()> {
        let (applied, rank) = self.standing();
        let known = self.board.now().last;
        if applied <= known {
            *behind = None;
            return Ok(());
        }
        let since = *behind.get_or_insert_with(Instant::now);
        let patience = self.options.patience * (1 + rank);
        let flush_index = *self.board.flush_index.borrow();
        let is_due = |last| {
            let enough = self.segment_bytes * u64::from(1 + rank);
            last < flush_index
                || since.elapsed() >= patience
                || self.store.bytes_after(last) >= enough
        };
        if known.is_some() && !is_due(known) {
            return Ok(());
        }
        let mut last = self.look().await?;
        if last > known && last >= flush_index {
            // Somebody has been there.
            *behind = None;
            return Ok(());
        }
        while last < applied && is_due(last) {
            let (from, upto) = (last.map_or(0, |last| last + 1), applied.unwrap_or(0));
            let Some(stretch) = self.store.stretch(from, upto, self.segment_bytes) else { break };
            if last.is_some() && stretch.first > from {
                if since.elapsed() < patience * GAP_PATIENCE {
                    break;
                }
                tracing::warn!(
                    "entries {from} to {} are missing in the archive: take a new backup",
                    stretch.first - 1
                );
            }
            let (archive, log_dir, node) =
                (self.board.archive.clone(), self.log_dir.clone(), format!("{:016x}", self.me));
            let (first, end) = (stretch.first, stretch.last);
            let added = self.offload.run(move || archive.add(&log_dir, &stretch, &node)).await?;
            match added {
                // The log was cut short under the reader's hands.
                Err(LogError::OutOfOrder { .. } | LogError::Segment { .. })
                    if self.store.purged() >= Some(first) =>
                {
                    break;
                }
                added => added?,
            }
            last = Some(end);
            self.board.reaches(last);
        }
        if last >= applied {
            *behind = None;
        }
        Ok(())
    }

    /// How far the archive reaches.
    async fn look(&self) -> io::Result<Option<u64>> {
        let archive = self.board.archive.clone();
        let segments = self.offload.run(move || archive.segments()).await??;
        let last = segments.iter().map(|segment| segment.last).max();
        self.board.reaches(last);
        Ok(last)
    }

    /// How far this member is, and how many others are to go first.
    fn standing(&self) -> (Option<u64>, u32) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader;
        let followers = metrics.membership_config.voter_ids().filter(|id| Some(*id) != leader);
        let is_before = |id: &RaftId| leader == Some(self.me) || *id < self.me;
        let rank = followers.filter(is_before).count() as u32;
        (metrics.last_applied.map(|applied| applied.index), rank)
    }
}
