//! openraft log stores. A shard's log is stored in segment files, and the topology group's log in
//! the metadata store. The votes of both are in the metadata store.

mod meta;
mod segments;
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

pub(crate) use self::meta::MetaLogStore;
pub(crate) use self::segments::SegmentStore;
pub(crate) use self::vote::VoteStore;
use crate::timeline::EntryTimeline;

/// A group's log store.
#[derive(Clone)]
pub(crate) enum LogStore {
    Segments(SegmentStore),
    Meta(MetaLogStore),
}

impl LogStore {
    /// The last purged index. Always `None` for the metadata store.
    pub(crate) fn purged(&self) -> Option<LogIndex> {
        match self {
            Self::Segments(store) => store.purged(),
            Self::Meta(_) => None,
        }
    }

    /// The entry timeline. Nothing is recorded for the metadata store.
    pub(crate) fn timeline(&self) -> EntryTimeline {
        match self {
            Self::Segments(store) => store.timeline(),
            Self::Meta(_) => EntryTimeline::default(),
        }
    }

    /// Approximate size of the log after `index`. Always 0 for the metadata store.
    pub(crate) fn bytes_after(&self, index: Option<LogIndex>) -> u64 {
        match self {
            Self::Segments(store) => store.bytes_after(index),
            Self::Meta(_) => 0,
        }
    }
}

/// The metadata store, with syncs offloaded from the node thread.
#[derive(Clone)]
pub(crate) struct AsyncMeta {
    pub(crate) meta: Arc<dyn Meta>,
    pub(crate) offload: Offload,
}

impl AsyncMeta {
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
}

impl LogBounds {
    /// Whether a reader has found the log to start after `index`.
    pub(crate) fn is_purged(&self, index: LogIndex) -> bool {
        index < LogIndex(self.start.load(Ordering::Relaxed))
    }

    fn set_start(&self, start: LogIndex) {
        self.start.store(start.0, Ordering::Relaxed);
    }

    /// The last index plus one.
    pub(crate) fn end(&self) -> LogIndex {
        LogIndex(self.end.load(Ordering::Relaxed))
    }

    pub(crate) fn set_last(&self, last: Option<LogIndex>) {
        self.end.store(LogIndex::after(last).0, Ordering::Relaxed);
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
