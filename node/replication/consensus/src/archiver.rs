//! Archives a shard's Raft log for point-in-time recovery.
//!
//! Every member with a configured archive directory takes part, and several may share one
//! directory. A member reads the end of the archive from the directory before it writes, so it
//! continues where any other member stopped ([`Archive`]). The members' delays are staggered by
//! *rank*: the followers come first, in ID order, and the leader last, so normally one follower
//! does all the work.
//!
//! A member archives entries when they fill a segment or when the oldest has waited for the base
//! delay. It multiplies both thresholds by one plus its rank. File I/O runs off the node thread
//! (the thread that executes commands) and reads the segment files without locking the log.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use quoris_backoff::Backoff;
use quoris_env::Offload;
use quoris_storage::{Archive, ArchiveWatermarks, Disk, LogError, TERMS_PER_GENERATION, Timeline};
use quoris_types::{LogIndex, RaftId};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::log::SegmentStore;
use crate::machine::adapter::Raft;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Upper bound of the backoff after a failure.
const RETRY_DELAY_MAX: Duration = Duration::from_mins(1);

/// A member that has purged the next entries to archive waits this multiple of its usual delay for
/// another member to archive them, before it leaves a gap.
const GAP_DELAY_FACTOR: u32 = 10;

/// Where and how a shard's log is archived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveOptions {
    /// Root directory for the archives of all groups. It must exist.
    pub dir: PathBuf,
    /// How long an entry may remain unarchived. Each member multiplies it by one plus its rank.
    pub base_delay: Duration,
    /// Maximum bytes of unarchived log to retain. Beyond that or the disk budget, the log is purged
    /// anyway, which may leave a gap in the archive.
    pub backlog_bytes_max: u64,
}

/// Progress of log archiving, as known to this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveStatus {
    /// The generation of the current [`Timeline`].
    pub generation: u64,
    /// Index of the last archived entry in that timeline.
    pub last: Option<LogIndex>,
    /// Number of failed attempts since startup.
    pub failures: u64,
    /// Whether the most recent attempt failed.
    pub is_failing: bool,
    /// How often since startup this member has purged unarchived entries, or found the archive to
    /// lack purged ones.
    pub gaps: u64,
}

/// Publishes the archiver's status and accepts flush requests. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ArchiveHandle {
    status: watch::Sender<ArchiveStatus>,
    /// Entries up to this index are archived without delay.
    flush_index: watch::Sender<Option<LogIndex>>,
    wakeup: Arc<Notify>,
    raft: Raft,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    shard: String,
}

impl ArchiveHandle {
    pub(crate) fn new(raft: Raft, disk: Arc<dyn Disk>, dir: PathBuf, shard: String) -> Self {
        let (status, flush_index, wakeup) = Default::default();
        ArchiveHandle { status, flush_index, wakeup, raft, disk, dir, shard }
    }

    fn archive(&self, generation: u64) -> Archive {
        let timeline = Timeline { shard: self.shard.clone(), generation };
        Archive::new(Arc::clone(&self.disk), &self.dir, &timeline)
    }

    /// Archives the entries up to `index` now. Returns when they are archived or an attempt has
    /// failed.
    pub(crate) async fn flush(&self, index: Option<LogIndex>) {
        let failures = self.status().failures;
        self.request_flush(index);
        // `self` keeps the sender alive.
        let _ = self
            .watch()
            .wait_for(|status| status.last >= index || status.failures > failures)
            .await;
    }

    /// Like [`ArchiveHandle::flush`], without waiting.
    pub(crate) fn request_flush(&self, index: Option<LogIndex>) {
        self.flush_index.send_modify(|requested| *requested = index.max(*requested));
        if self.status().last < index {
            self.wakeup.notify_one();
        }
    }

    pub(crate) fn record_gap(&self) {
        self.status.send_modify(|status| status.gaps += 1);
    }

    /// Stores this node's archive watermarks. Each states that all writes acknowledged before some
    /// time are at or below some log index, so that a restore can tell an idle shard from missing
    /// segments.
    pub(crate) async fn write_watermarks(
        &self,
        offload: Offload,
        me: RaftId,
        watermarks: ArchiveWatermarks,
    ) -> io::Result<()> {
        let archive = self.archive(self.status().generation);
        let write = move || archive.write_watermarks(&format!("{me:016x}"), &watermarks);
        Ok(offload.run(write).await??)
    }

    /// The progress in the timeline of the last applied entry.
    pub(crate) fn status(&self) -> ArchiveStatus {
        let applied = self.raft.metrics().borrow_watched().last_applied;
        let term = applied.map_or(0, |applied| applied.leader_id.term);
        let generation = term / TERMS_PER_GENERATION;
        self.status.send_if_modified(|status| {
            let is_new = status.generation < generation;
            if is_new {
                (status.generation, status.last) = (generation, None);
            }
            is_new
        });
        *self.status.borrow()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<ArchiveStatus> {
        self.status.subscribe()
    }

    fn advance_to(&self, generation: u64, last: Option<LogIndex>) {
        self.status.send_if_modified(|status| {
            let advanced = status.generation == generation && status.last < last;
            if advanced {
                status.last = last;
            }
            advanced
        });
    }

    fn record_attempt(&self, is_failing: bool) {
        self.status.send_if_modified(|status| {
            status.failures += u64::from(is_failing);
            let changed = is_failing || status.is_failing;
            status.is_failing = is_failing;
            changed
        });
    }
}

/// The archiving task of one member.
pub(crate) struct Archiver {
    pub(crate) me: RaftId,
    pub(crate) store: SegmentStore,
    pub(crate) offload: Offload,
    pub(crate) log_dir: PathBuf,
    pub(crate) segment_bytes: u64,
    pub(crate) options: ArchiveOptions,
    pub(crate) handle: ArchiveHandle,
}

/// The time since which there have been unarchived entries.
type PendingSince = Option<Instant>;

impl Archiver {
    /// Runs until the group stops.
    pub(crate) async fn run(self, jitter_seed: u64) {
        let (mut pending_since, mut backoff) =
            (None, Backoff::new(POLL_INTERVAL * 2, RETRY_DELAY_MAX, jitter_seed));
        while self.handle.raft.metrics().borrow_watched().running_state.is_ok() {
            let result = self.archive_due_entries(&mut pending_since).await;
            self.handle.record_attempt(result.is_err());
            let delay = match result {
                Ok(()) => {
                    backoff.reset();
                    POLL_INTERVAL
                }
                Err(error) => {
                    let delay = backoff.next_delay();
                    tracing::warn!(%error, retry_in = ?delay, "failed to archive the log");
                    delay
                }
            };
            let _ = timeout(delay, self.handle.wakeup.notified()).await;
        }
    }

    /// Copies applied entries to the archive if a flush was requested, or if this member's delay or
    /// size threshold is reached.
    async fn archive_due_entries(&self, pending_since: &mut PendingSince) -> io::Result<()> {
        let (applied, rank) = self.applied_and_rank();
        let ArchiveStatus { generation, last: cached_last, .. } = self.handle.status();
        if applied <= cached_last {
            *pending_since = None;
            return Ok(());
        }
        let since = *pending_since.get_or_insert_with(Instant::now);
        let delay = self.options.base_delay * (1 + rank);
        let flush_index = *self.handle.flush_index.borrow();
        let is_due = |last| {
            let bytes_threshold = self.segment_bytes * u64::from(1 + rank);
            last < flush_index
                || since.elapsed() >= delay
                || self.store.bytes_after(last) >= bytes_threshold
        };
        if cached_last.is_some() && !is_due(cached_last) {
            return Ok(());
        }
        let mut last = self.read_last_archived(generation).await?;
        if last > cached_last && last >= flush_index {
            // Another member has archived in the meantime.
            *pending_since = None;
            return Ok(());
        }
        while last < applied && is_due(last) {
            let (from, upto) = (LogIndex::after(last), applied.unwrap_or(LogIndex::FIRST));
            let range =
                self.store.with_log(|log| log.archive_range(from, upto, self.segment_bytes));
            let Some(range) = range else {
                break;
            };
            if last.is_some() && range.first > from {
                if since.elapsed() < delay * GAP_DELAY_FACTOR {
                    break;
                }
                tracing::warn!(
                    first = from.0,
                    last = range.first.0 - 1,
                    "entries are missing from the archive; take a new backup"
                );
                self.handle.record_gap();
            }
            let (archive, log_dir, node) = (
                self.handle.archive(generation),
                self.log_dir.clone(),
                format!("{:016x}", self.me),
            );
            let (first, range_last) = (range.first, range.last);
            assert!(from <= first && Some(range_last) <= applied, "archived entries are committed");
            let result = self.offload.run(move || archive.add(&log_dir, &range, &node)).await?;
            match result {
                // The log was purged while it was being read.
                Err(LogError::OutOfOrder { .. } | LogError::InvalidSegment { .. })
                    if self.store.purged() >= Some(first) =>
                {
                    break;
                }
                result => result?,
            }
            last = Some(range_last);
            self.handle.advance_to(generation, last);
        }
        if last >= applied {
            *pending_since = None;
        }
        Ok(())
    }

    /// Reads the index of the last archived entry from the archive.
    async fn read_last_archived(&self, generation: u64) -> io::Result<Option<LogIndex>> {
        let archive = self.handle.archive(generation);
        let segments = self.offload.run(move || archive.segments()).await??;
        let last = segments.iter().map(|segment| segment.last).max();
        self.handle.advance_to(generation, last);
        Ok(last)
    }

    /// Returns the applied index and the number of members that archive before this one.
    fn applied_and_rank(&self) -> (Option<LogIndex>, u32) {
        let metrics = self.handle.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader;
        let followers = metrics.membership_config.voter_ids().filter(|id| Some(*id) != leader);
        let is_before = |id: &RaftId| leader == Some(self.me) || *id < self.me;
        let rank = followers.filter(is_before).count() as u32;
        (metrics.last_applied.map(|applied| applied.index).map(LogIndex), rank)
    }
}
