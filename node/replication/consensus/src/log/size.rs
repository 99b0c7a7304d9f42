//! Triggers snapshots and log purges by the number of bytes applied.
//!
//! A snapshot is due when the log has grown by a multiple of the last snapshot's size, which keeps
//! snapshot writes a fraction of log writes. A tail of the log, at least as large as the snapshot,
//! is retained. A briefly disconnected follower then needs no snapshot transfer, and one that does
//! need it still finds the following entries once it has installed the snapshot.
//!
//! The [disk budget](super::budget) caps both sizes.
//!
//! The replicas of a shard stagger their snapshots: each takes its first one early by a different
//! fraction of the threshold. They all apply the same log, so the offsets persist.

use std::collections::VecDeque;

use quoris_types::{LogIndex, RaftId};
use tokio::sync::{mpsc, watch};

use super::budget::DiskBudget;
use crate::types::Membership;

/// A snapshot is due once the log has grown by this multiple of the last snapshot's size.
const SNAPSHOT_RATIO: u64 = 2;

/// Number of checkpoints (possible purge positions) per `snapshot_after` bytes.
const CHECKPOINTS_PER_SNAPSHOT: u64 = 64;

/// Approximate size of an entry without its payload.
const ENTRY_OVERHEAD_BYTES: u64 = 48;

/// A request to the compactor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CompactionTask {
    Snapshot,
    /// Purges the log through index `upto`, once openraft knows of the snapshot at index
    /// `snapshot`.
    Purge {
        upto: LogIndex,
        snapshot: LogIndex,
    },
}

/// Counts applied bytes and sends compaction tasks when they are due.
pub(crate) struct LogSizeTracker {
    me: RaftId,
    /// Bytes applied since the start.
    applied_bytes: u64,
    /// Value of `applied_bytes` when the last snapshot was requested.
    bytes_at_last_snapshot: u64,
    limits: watch::Receiver<CompactionLimits>,
    budget: DiskBudget,
    /// Value of `applied_bytes` that the budget knows of.
    reported_bytes: u64,
    /// Size of the newest snapshot in bytes.
    snapshot_bytes: u64,
    /// Bytes by which the first snapshot is taken early. Zero afterwards.
    stagger_bytes: u64,
    /// Possible purge positions: log indexes, each with the value of `applied_bytes` after that
    /// entry.
    checkpoints: VecDeque<(LogIndex, u64)>,
    tasks: mpsc::Sender<CompactionTask>,
}

/// Thresholds for snapshots and log retention. A lack of disk space lowers them.
#[derive(Clone, Copy, Debug)]
pub struct CompactionLimits {
    /// Bytes of log after which a snapshot is due. Raised to twice the size of the last snapshot.
    pub snapshot_after: u64,
    /// Bytes of log to retain after a snapshot. Raised to the size of the snapshot, unless it is 0,
    /// which retains nothing.
    pub retained: u64,
}

impl LogSizeTracker {
    pub(crate) fn new(
        me: RaftId,
        limits: watch::Receiver<CompactionLimits>,
        tasks: mpsc::Sender<CompactionTask>,
    ) -> Self {
        let checkpoints = VecDeque::new();
        Self {
            me,
            applied_bytes: 0,
            bytes_at_last_snapshot: 0,
            limits,
            budget: DiskBudget::default(),
            reported_bytes: 0,
            snapshot_bytes: 0,
            stagger_bytes: 0,
            checkpoints,
            tasks,
        }
    }

    pub(crate) fn set_budget(&mut self, budget: DiskBudget) {
        self.budget = budget;
    }

    pub(crate) fn budget(&self) -> DiskBudget {
        self.budget.clone()
    }

    /// Tells the budget of the entries through `index`; see [`DiskBudget::on_applied`].
    pub(crate) fn report_applied(&mut self, index: LogIndex, data_bytes: impl FnOnce() -> u64) {
        let reported_bytes = std::mem::replace(&mut self.reported_bytes, self.applied_bytes);
        self.budget.on_applied(index, self.applied_bytes - reported_bytes, data_bytes);
    }

    fn snapshot_threshold(&self) -> u64 {
        let bytes = self.limits.borrow().snapshot_after.max(SNAPSHOT_RATIO * self.snapshot_bytes);
        bytes.min(self.budget.snapshot_threshold_max())
    }

    /// Counts an applied entry, and requests a snapshot if one is due.
    pub(crate) fn record_applied(&mut self, index: LogIndex, payload_bytes: usize) {
        self.applied_bytes += ENTRY_OVERHEAD_BYTES + payload_bytes as u64;
        let snapshot_after = self.limits.borrow().snapshot_after;
        let spacing =
            snapshot_after.min(self.budget.snapshot_threshold_max()) / CHECKPOINTS_PER_SNAPSHOT;
        if self.checkpoints.back().is_none_or(|(_, bytes)| self.applied_bytes - bytes >= spacing) {
            self.checkpoints.push_back((index, self.applied_bytes));
        }
        if self.applied_bytes - self.bytes_at_last_snapshot
            >= self.snapshot_threshold().saturating_sub(self.stagger_bytes)
        {
            self.bytes_at_last_snapshot = self.applied_bytes;
            self.stagger_bytes = 0;
            // The channel is full only if the compactor has yet to act on earlier requests.
            let _ = self.tasks.try_send(CompactionTask::Snapshot);
        }
    }

    /// Sets the offset of the first snapshot from this node's rank among the voters.
    pub(crate) fn stagger(&mut self, membership: &Membership) {
        if self.snapshot_bytes == 0 {
            let (rank, voter_count) =
                membership.voter_ids().fold((0, 0), |(rank, voter_count), id| {
                    (rank + u64::from(id < self.me), voter_count + 1)
                });
            self.stagger_bytes = self.snapshot_threshold() / voter_count.max(1) * rank;
        }
    }

    /// Tells the budget whose disks it must consider.
    pub(crate) fn set_voters(&self, membership: &Membership) {
        self.budget.set_other_voters(membership.voter_ids().filter(|id| *id != self.me).collect());
    }

    /// Requests a purge of the whole log up to the snapshot at `index`.
    pub(crate) fn purge_through_snapshot(&mut self, index: LogIndex) {
        self.checkpoints.retain(|(checkpoint, _)| *checkpoint > index);
        // If the channel is full, a later request covers this one.
        let _ = self.tasks.try_send(CompactionTask::Purge { upto: index, snapshot: index });
    }

    /// Records a completed snapshot at `index`, and requests a purge of the log that need not be
    /// retained.
    pub(crate) fn on_snapshot_saved(&mut self, index: LogIndex, snapshot_bytes: u64) {
        self.snapshot_bytes = snapshot_bytes;
        let retained = self.limits.borrow().retained;
        if retained == 0 {
            return self.purge_through_snapshot(index);
        }
        let retained = retained.max(snapshot_bytes).min(self.budget.retained_bytes_max());
        let purgeable_bytes = self.applied_bytes.saturating_sub(retained);
        let is_purgeable = |&(entry, applied): &_| entry <= index && applied <= purgeable_bytes;
        let purgeable_count = self.checkpoints.partition_point(is_purgeable);
        if let Some((upto, _)) = self.checkpoints.drain(..purgeable_count).next_back() {
            assert!(upto <= index, "only entries that a snapshot covers are purged");
            // The channel has capacity for all tasks that can be pending.
            let _ = self.tasks.try_send(CompactionTask::Purge { upto, snapshot: index });
        }
    }

    /// Restarts the count after the state was restored from a snapshot.
    pub(crate) fn on_snapshot_restored(&mut self, snapshot_bytes: u64) {
        self.snapshot_bytes = snapshot_bytes;
        self.bytes_at_last_snapshot = self.applied_bytes;
        self.checkpoints.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn limits_mib(mebibytes: u64) -> CompactionLimits {
        CompactionLimits { snapshot_after: mebibytes << 20, retained: mebibytes << 20 }
    }

    fn next_task(tasks: &mut mpsc::Receiver<CompactionTask>) -> Option<CompactionTask> {
        tasks.try_recv().ok()
    }

    #[test]
    fn large_snapshot_raises_threshold_and_retention() {
        let (sender, mut tasks) = mpsc::channel(4);
        let mut tracker = LogSizeTracker::new(1, watch::channel(limits_mib(10)).1, sender);
        let payload_bytes = (1 << 20) - ENTRY_OVERHEAD_BYTES as usize;
        (1..10).for_each(|index| tracker.record_applied(LogIndex(index), payload_bytes));
        assert_eq!(next_task(&mut tasks), None);
        tracker.record_applied(LogIndex(10), payload_bytes);
        assert_eq!(next_task(&mut tasks), Some(CompactionTask::Snapshot));
        tracker.on_snapshot_saved(LogIndex(10), 20 << 20);
        assert_eq!(next_task(&mut tasks), None, "the whole log is retained");
        (11..50).for_each(|index| tracker.record_applied(LogIndex(index), payload_bytes));
        assert_eq!(next_task(&mut tasks), None);
        tracker.record_applied(LogIndex(50), payload_bytes);
        assert_eq!(next_task(&mut tasks), Some(CompactionTask::Snapshot));
        tracker.on_snapshot_saved(LogIndex(50), 20 << 20);
        assert_eq!(
            next_task(&mut tasks),
            Some(CompactionTask::Purge { upto: LogIndex(30), snapshot: LogIndex(50) })
        );
    }

    #[test]
    fn replicas_stagger_snapshots() {
        let voters = BTreeSet::from([3, 5, 9]);
        let membership = Membership::new_with_defaults(vec![voters], []);
        let first_snapshot_index = [9, 5, 3].map(|me| {
            let (sender, mut tasks) = mpsc::channel(4);
            let mut tracker = LogSizeTracker::new(me, watch::channel(limits_mib(9)).1, sender);
            tracker.stagger(&membership);
            let payload_bytes = (1 << 20) - ENTRY_OVERHEAD_BYTES as usize;
            (1..100).find(|index| {
                tracker.record_applied(LogIndex(*index), payload_bytes);
                next_task(&mut tasks).is_some()
            })
        });
        assert_eq!(first_snapshot_index, [Some(3), Some(6), Some(9)]);
    }

    #[test]
    fn checkpoints_of_purged_entries_are_dropped() {
        let limits = CompactionLimits { snapshot_after: 0, retained: 0 };
        let mut tracker = LogSizeTracker::new(1, watch::channel(limits).1, mpsc::channel(1).0);
        (1..=9).for_each(|index| tracker.record_applied(LogIndex(index), 0));
        tracker.purge_through_snapshot(LogIndex(4));
        assert_eq!(tracker.checkpoints.len(), 5);
        tracker.on_snapshot_saved(LogIndex(9), 1);
        assert!(tracker.checkpoints.is_empty());
    }
}
