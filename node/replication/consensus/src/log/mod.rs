//! openraft log stores. A shard's log is stored in segment files, and the topology group's log in
//! the metadata store. With `persistence none`, a shard's log is in memory. All votes are in the
//! metadata store.

pub(crate) mod budget;
pub(crate) mod cache_retention;
mod dispatch;
mod membership;
mod memory;
mod meta;
mod segments;
pub(crate) mod size;
mod sync_times;
#[cfg(test)]
mod tests;
mod vote;

use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quoris_env::Offload;
use quoris_storage::Meta;
use quoris_types::LogIndex;

pub(crate) use self::membership::MembershipStore;
pub use self::membership::was_in_memory;
pub(crate) use self::memory::MemoryLog;
pub(crate) use self::meta::MetaLogStore;
pub(crate) use self::segments::SegmentStore;
pub(crate) use self::sync_times::SyncTimes;
pub(crate) use self::vote::{VoteStore, newer_vote};
use crate::disk::health::DiskHealth;
use crate::timeline::EntryTimeline;
use crate::types::LogId;

/// Bytes read at a time for a follower or for the state machine. At least one entry is read, however
/// large.
const READ_BATCH_BYTES: usize = 1 << 20;

/// See [`LogStore::is_backlogged`].
const BACKLOG_BYTES_MAX: u64 = 8 << 20;

/// A group's log store.
#[derive(Clone)]
pub(crate) enum LogStore {
    Segments(SegmentStore),
    Meta(MetaLogStore),
    Memory(MemoryLog),
}

impl LogStore {
    pub(crate) fn bounds(&self) -> LogBounds {
        match self {
            Self::Segments(store) => store.bounds(),
            Self::Meta(store) => store.bounds(),
            Self::Memory(log) => log.bounds(),
        }
    }

    /// The last purged index of a log in segment files.
    pub(crate) fn purged(&self) -> Option<LogIndex> {
        match self {
            Self::Segments(store) => store.purged(),
            Self::Meta(_) | Self::Memory(_) => None,
        }
    }

    /// `None` unless the log is in segments.
    pub(crate) fn sync_times(&self) -> Option<&SyncTimes> {
        match self {
            Self::Segments(store) => Some(store.sync_times()),
            Self::Meta(_) | Self::Memory(_) => None,
        }
    }

    /// The entry timeline. Nothing is recorded for the metadata store.
    pub(crate) fn timeline(&self) -> EntryTimeline {
        match self {
            Self::Segments(store) => store.timeline(),
            Self::Meta(_) => EntryTimeline::default(),
            Self::Memory(log) => log.timeline(),
        }
    }

    /// Whether no further entry should be appended, because too many are not written yet, or are not
    /// synced while the disk is stalled. A quorum can commit without this node's disk, so nothing
    /// else limits them.
    pub(crate) fn is_backlogged(&self, disk: &DiskHealth) -> bool {
        let Self::Segments(store) = self else { return false };
        store.with_log(|log| {
            log.unsynced_bytes() > BACKLOG_BYTES_MAX
                && (log.unwritten_bytes() > BACKLOG_BYTES_MAX
                    || disk.must_resign()
                    || !log.is_fsync_disabled() && disk.is_stalled())
        })
    }

    /// Approximate size of the log after `index`. Always 0 for the metadata store.
    pub(crate) fn bytes_after(&self, index: Option<LogIndex>) -> u64 {
        match self {
            Self::Segments(store) => store.bytes_after(index),
            Self::Meta(_) => 0,
            Self::Memory(log) => log.bytes_after(index),
        }
    }
}

/// The metadata store, with syncs offloaded from the node thread.
#[derive(Clone)]
pub(crate) struct AsyncMeta {
    pub(crate) meta: Arc<Meta>,
    pub(crate) offload: Offload,
}

impl AsyncMeta {
    async fn put_durable(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.meta.put(key, value)?;
        self.flush().await
    }

    /// Makes all earlier changes durable.
    async fn flush(&self) -> io::Result<()> {
        let meta = self.meta.clone();
        Ok(self.offload.run(move || meta.flush()).await??)
    }
}

/// The index range of a group's log, readable without locking the log. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogBounds {
    start: Arc<AtomicU64>,
    end: Arc<AtomicU64>,
    committed_end: Arc<AtomicU64>,
}

impl LogBounds {
    /// Whether a reader has found the log to start after `index`.
    pub(crate) fn is_purged(&self, index: LogIndex) -> bool {
        index < LogIndex(self.start.load(Ordering::Relaxed))
    }

    /// Whether a log that starts at `first` can serve a follower that needs the entry `requested`.
    ///
    /// When a follower turns out to have lost entries, openraft purges without regard to the
    /// replication stream that it has abandoned. That stream would send any entries that it gets as
    /// if there were no gap.
    fn check_start(&self, requested: u64, first: u64) -> bool {
        if first > requested {
            self.start.store(first, Ordering::Relaxed);
        }
        first <= requested
    }

    /// The last index plus one.
    pub(crate) fn end(&self) -> LogIndex {
        LogIndex(self.end.load(Ordering::Relaxed))
    }

    pub(crate) fn set_last(&self, last: Option<LogIndex>) {
        self.end.store(LogIndex::after(last).0, Ordering::Relaxed);
    }

    /// The commit index plus one. The metadata store does not report it.
    pub(crate) fn committed_end(&self) -> LogIndex {
        LogIndex(self.committed_end.load(Ordering::Relaxed))
    }

    pub(crate) fn set_committed(&self, committed: Option<LogId>) {
        self.committed_end.store(committed.map_or(0, |id| id.index + 1), Ordering::Relaxed);
    }
}

/// Intersects `requested` with `available`. The resulting half-open range may be empty.
fn clamp_range(
    requested: &impl RangeBounds<u64>,
    available: std::ops::Range<u64>,
) -> std::ops::Range<u64> {
    let start = match requested.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(excluded) => excluded + 1,
        Bound::Unbounded => 0,
    };
    let end = match requested.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    let start = start.max(available.start);
    start..end.min(available.end).max(start)
}
