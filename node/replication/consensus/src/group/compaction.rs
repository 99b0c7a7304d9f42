//! Log compaction: triggers snapshots and purges the log.
//!
//! Two things can delay a purge, both for a limited time. Unarchived entries are retained until
//! they are archived or exceed the configured backlog. Also, openraft does not purge entries that
//! it is replicating, so a slow follower could pin the leader's whole log. If a purge is still
//! pending when the next is due, replication to such followers is aborted and they receive a
//! snapshot.
//!
//! While the log exceeds its [disk budget](crate::log::budget), the compactor gives up one thing
//! after another: old snapshots of much more data, the log that is retained for followers, the
//! followers that block a purge, and the unarchived entries. When the log starts at the newest
//! snapshot, it takes another.
//!
//! A log in memory is kept short instead; see [`MemoryRetention`].

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, ServerState};
use quoris_types::LogIndex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::archiver::{ArchiveHandle, ArchiveStatus, Archiver};
use crate::group::GroupEnv;
use crate::log::budget::{DiskBudget, Pressure};
use crate::log::size::{CompactionLimits, CompactionTask};
use crate::log::{LogStore, MemoryLog, SegmentStore};
use crate::machine::adapter::Raft;
use crate::network::ReplicationCutoff;
use crate::options::{GroupOptions, LogKind};
use crate::snapshot::stream::SnapshotSource;
use crate::types::TypeConfig;

type Metrics = openraft::RaftMetrics<TypeConfig>;

/// How long to wait for a purge after slow followers have been cut off.
const PURGE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the compactor looks for the next step while the log exceeds its budget.
const EXCEEDED_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long such a log waits for a follower that blocks a purge.
const FOLLOWER_GRACE: Duration = Duration::from_secs(1);
/// How long it waits for an archive that neither advances nor fails.
const ARCHIVE_GRACE: Duration = Duration::from_secs(10);

/// A log in memory is purged whenever it has grown by this much.
const MEMORY_PURGE_STEP_BYTES: u64 = 1 << 20;
/// The least that such a log retains for followers that are catching up, memory permitting.
const MEMORY_CATCH_UP_BYTES_MIN: u64 = 256 << 20;
/// A follower that has not responded for this long counts as disconnected.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a purge that is waiting for a follower is retried.
const MEMORY_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl CompactionLimits {
    /// The limits that apply to `store`.
    pub(super) fn for_store(self, store: &LogStore) -> Self {
        match store {
            LogStore::Memory(_) => Self { snapshot_after: MEMORY_PURGE_STEP_BYTES, ..self },
            LogStore::Segments(_) | LogStore::Meta(_) => self,
        }
    }
}

/// Decides how much of a log in memory is kept: a short backlog, and up to a limit whatever a
/// connected follower still needs. These correspond to Redis's replication backlog and its output
/// buffer limit for replicas.
#[derive(Clone)]
pub(super) struct MemoryRetention {
    pub(super) log: MemoryLog,
    pub(super) snapshots: SnapshotSource,
    pub(super) budgets: quoris_env::ReplicationLimits,
    pub(super) limits: watch::Receiver<CompactionLimits>,
}

impl MemoryRetention {
    /// The bytes that may be appended before a follower that needs the log is given up.
    pub(super) fn room_bytes(&self) -> u64 {
        let bytes = self.limits.borrow().retained.max(MEMORY_CATCH_UP_BYTES_MIN);
        bytes.min(self.budgets.memory_log_bytes).saturating_sub(self.log.bytes_after(None))
    }

    fn is_over_limit(&self) -> bool {
        self.room_bytes() == 0
    }

    /// Limits a purge through `upto` so that the backlog remains.
    fn backlog_limit(&self, upto: LogIndex, metrics: &Metrics) -> Option<LogIndex> {
        let has_followers = metrics.membership_config.nodes().nth(1).is_some();
        let bytes = self.limits.borrow().retained.min(self.budgets.backlog_bytes as u64);
        self.log.purge_index_for(if has_followers { bytes } else { 0 }).min(Some(upto))
    }

    /// Limits a purge through `upto` to the entries that no connected follower needs.
    fn follower_limit(&self, upto: LogIndex, metrics: &Metrics) -> Option<LogIndex> {
        if self.is_over_limit() {
            return Some(upto);
        }
        if self.snapshots.is_log_held() {
            return None;
        }
        let is_connected = |member| {
            let acked = metrics.heartbeat.as_ref().and_then(|acked| *acked.get(member)?);
            acked.is_some_and(|acked| acked.elapsed() < FOLLOWER_TIMEOUT)
        };
        let matched = metrics.replication.iter().flatten().filter_map(|(member, matched)| {
            matched.filter(|matched| Some(*matched) >= metrics.purged && is_connected(member))
        });
        matched.map(|matched| LogIndex(matched.index)).chain([upto]).min()
    }
}

/// Holds back purges until the entries are archived.
pub(super) struct ArchiveHold {
    pub(super) store: SegmentStore,
    pub(super) handle: ArchiveHandle,
    /// Size of unarchived log beyond which it is purged anyway.
    backlog_bytes_max: u64,
    /// The end of the archive when it was asked to hurry, and the time of that request.
    hurried_at: Option<(Option<LogIndex>, Instant)>,
}

impl ArchiveHold {
    /// Limits a purge through `upto` to the archived entries, unless the backlog exceeds its limit,
    /// or the log its budget while the archive is stuck.
    fn purge_limit(&mut self, upto: LogIndex, pressure: Pressure) -> Option<LogIndex> {
        let ArchiveStatus { last: archived, is_failing, .. } = self.handle.status();
        if archived >= Some(upto) {
            return Some(upto);
        }
        self.hurried_at = self.hurried_at.filter(|(end, _)| *end == archived);
        if pressure.is_high && self.hurried_at.is_none() {
            self.handle.request_flush(Some(upto));
            self.hurried_at = Some((archived, Instant::now()));
        }
        let is_stuck =
            is_failing || self.hurried_at.is_some_and(|(_, at)| at.elapsed() >= ARCHIVE_GRACE);
        if pressure.is_exceeded && is_stuck && self.store.purged() >= archived
            || self.store.bytes_after(archived) > self.backlog_bytes_max
        {
            tracing::warn!("archive backlog exceeds its limit; purging unarchived entries");
            self.handle.record_gap();
            return Some(upto);
        }
        archived
    }
}

/// Spawns the archiver, if an archive is configured.
pub(super) fn start_archiver(
    options: &GroupOptions,
    (raft, store): (&Raft, &LogStore),
    env: &GroupEnv,
) -> Option<ArchiveHold> {
    let (
        LogKind::Segments { log_dir, options: log_options, archive, .. },
        LogStore::Segments(store),
    ) = (&options.log, store)
    else {
        return None;
    };
    let archive = archive.clone()?;
    let (dir, shard) = (archive.dir.clone(), options.group.0.clone());
    let handle = ArchiveHandle::new(raft.clone(), env.disk.clone(), dir, shard);
    let hold = ArchiveHold {
        store: store.clone(),
        handle: handle.clone(),
        backlog_bytes_max: archive.backlog_bytes_max,
        hurried_at: None,
    };
    let archiver = Archiver {
        me: options.raft_id,
        store: store.clone(),
        offload: env.offload,
        log_dir: log_dir.clone(),
        segment_bytes: log_options.segment_bytes,
        options: archive,
        handle,
    };
    quoris_env::spawn(env.scope.run(archiver.run(env.scope.next_seed())));
    Some(hold)
}

/// The compaction task of one group.
pub(super) struct Compactor {
    pub(super) raft: Raft,
    pub(super) archive_hold: Option<ArchiveHold>,
    pub(super) memory: Option<MemoryRetention>,
    pub(super) cutoff: ReplicationCutoff,
    pub(super) budget: DiskBudget,
}

impl Compactor {
    /// Runs until the state machine is dropped.
    pub(super) async fn run(mut self, mut tasks: mpsc::Receiver<CompactionTask>) {
        // `purge_target` is the index through which the log should be purged but has not been
        // requested yet. `last_requested` is the index of the last purge passed to openraft.
        let (mut purge_target, mut last_requested) = (None, None);
        let mut archived = self.archive_hold.as_ref().map(|hold| hold.handle.watch());
        let (mut pressure, mut requested_at) = (Pressure::default(), Instant::now());
        loop {
            let next_task = tokio::select! {
                biased;
                received = tasks.recv() => match received {
                    Some(task) => Some(task),
                    None => return,
                },
                () = changed_if_some(&mut archived), if purge_target.is_some() => None,
                () = async { tokio::time::sleep(MEMORY_RETRY_INTERVAL).await },
                    if purge_target.is_some() && self.memory.is_some() => None,
                () = self.budget.measurement_due() => None,
                () = async { tokio::time::sleep(EXCEEDED_POLL_INTERVAL).await },
                    if pressure.is_compacting => None,
            };
            match next_task {
                Some(CompactionTask::Snapshot) => {
                    if self.raft.trigger().snapshot().await.is_err() {
                        return;
                    }
                    continue;
                }
                Some(CompactionTask::Purge { upto, snapshot }) => {
                    let has_snapshot = |metrics: &Metrics| {
                        metrics.snapshot.is_some_and(|latest| latest.index >= snapshot.0)
                    };
                    let wait = self.raft.wait(None);
                    if wait.metrics(has_snapshot, "the snapshot is known").await.is_err() {
                        return;
                    }
                    let upto = self.memory.as_ref().map_or(Some(upto), |memory| {
                        memory.backlog_limit(upto, &self.raft.metrics().borrow_watched())
                    });
                    purge_target = purge_target.max(upto);
                    if self.memory.as_ref().is_none_or(MemoryRetention::is_over_limit) {
                        self.cut_off_slow_followers(last_requested).await;
                    }
                }
                None => {}
            }
            pressure = self.budget.measure();
            if pressure.is_high && pressure.has_oversized_snapshots {
                self.budget.prune_snapshots(1).await;
                pressure = self.budget.measure();
            }
            if pressure.is_exceeded || pressure.needs_snapshot {
                let [purged, snapshot, applied] = self.positions();
                if pressure.is_exceeded && purged < last_requested {
                    if requested_at.elapsed() >= FOLLOWER_GRACE {
                        self.cut_off_slow_followers(last_requested).await;
                    }
                } else if pressure.is_exceeded && purged < snapshot {
                    // A pending purge, which retains more, may suffice.
                    purge_target = purge_target.or(snapshot);
                } else if snapshot < applied && self.raft.trigger().snapshot().await.is_err() {
                    return;
                }
            }
            let Some(upto) = purge_target else { continue };
            let allowed = match (&mut self.archive_hold, &self.memory) {
                (Some(hold), _) => hold.purge_limit(upto, pressure),
                (_, Some(memory)) => {
                    memory.follower_limit(upto, &self.raft.metrics().borrow_watched())
                }
                (None, None) => Some(upto),
            };
            assert!(allowed <= purge_target, "only entries that a snapshot covers are purged");
            if allowed == purge_target {
                purge_target = None;
            }
            if let Some(upto) = allowed.filter(|upto| last_requested < Some(*upto)) {
                if self.raft.trigger().purge_log(upto.0).await.is_err() {
                    return;
                }
                (last_requested, requested_at) = (Some(upto), Instant::now());
            }
        }
    }

    /// The last indexes that are purged, in a snapshot and applied.
    fn positions(&self) -> [Option<LogIndex>; 3] {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        [metrics.purged, metrics.snapshot, metrics.last_applied]
            .map(|last| last.map(|last| LogIndex(last.index)))
    }

    /// If the previously requested purge is still pending, aborts replication to the followers that
    /// block it.
    async fn cut_off_slow_followers(&self, last_requested: Option<LogIndex>) {
        let is_purged = |metrics: &Metrics| {
            metrics.state != ServerState::Leader
                || metrics.purged.map(|purged| purged.index) >= last_requested.map(|index| index.0)
        };
        let Some(upto) =
            last_requested.filter(|_| !is_purged(&self.raft.metrics().borrow_watched()))
        else {
            return;
        };
        tracing::warn!(
            purge_index = upto.0,
            "a slow follower blocks log purging; it will receive a snapshot"
        );
        self.cutoff.set(upto + 1);
        // After a timeout, the next purge tries again.
        let _ = self.raft.wait(Some(PURGE_TIMEOUT)).metrics(is_purged, "the log is purged").await;
        self.cutoff.set(LogIndex::FIRST);
    }
}

/// Completes when `receiver` has a new value. Never completes if it is absent or closed.
async fn changed_if_some<T>(receiver: &mut Option<watch::Receiver<T>>) {
    if let Some(receiver) = receiver
        && receiver.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
