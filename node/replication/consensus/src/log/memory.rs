//! A shard's log store with `persistence none`: the entries exist only in memory.
//!
//! The vote and the newest membership are still stored durably, because [`crate::resume`] needs
//! them after a restart.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Range, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogIdOptionExt as _, LogState, OptionalSend, RaftLogReader};
use quoris_types::{LogIndex, size_class};

use super::{LogBounds, MembershipStore, READ_BATCH_BYTES, VoteStore, clamp_range};
use crate::timeline::{EntryTimeline, Stage};
use crate::types::{Entry, LogId, SnapshotMeta, Stamp, StoredMembership, TypeConfig, Vote};

/// The allocation through which the clones of a payload share it.
const REFERENCE_COUNT_BYTES: usize = 24;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct MemoryLog(Arc<Inner>);

struct Inner {
    entries: Mutex<Entries>,
    vote_store: VoteStore,
    membership_store: MembershipStore,
    bounds: LogBounds,
    timeline: EntryTimeline,
}

#[derive(Default)]
struct Entries {
    /// Consecutive entries, each with the total size of those that were appended before it.
    queue: VecDeque<(u64, Entry)>,
    /// The offset of the next entry.
    end_offset: u64,
    purged: Option<LogId>,
}

impl Entries {
    fn indexes(&self) -> Range<u64> {
        let first = self.purged.map_or(0, |purged| purged.index + 1);
        first..first + self.queue.len() as u64
    }

    fn last(&self) -> Option<LogId> {
        self.queue.back().map(|(_, entry)| entry.log_id).or(self.purged)
    }

    /// The number of entries up to and including `index`.
    fn count_through(&self, index: Option<u64>) -> usize {
        let next = index.map_or(0, |index| index + 1);
        self.queue.len().min(next.saturating_sub(self.indexes().start) as usize)
    }

    fn offset_at(&self, position: usize) -> u64 {
        self.queue.get(position).map_or(self.end_offset, |(offset, _)| *offset)
    }

    /// The stored entries in `range`, with their offsets.
    fn range(&self, range: &impl RangeBounds<u64>) -> impl Iterator<Item = &(u64, Entry)> {
        let Range { start, end } = clamp_range(range, self.indexes());
        let position = |index: u64| self.count_through(index.checked_sub(1));
        self.queue.range(position(start)..position(end))
    }

    fn push(&mut self, entry: Entry) {
        assert_eq!(entry.log_id.index, self.indexes().end, "entries are appended in order");
        let payload_bytes = match &entry.payload {
            EntryPayload::Normal(batch) => size_class(batch.payload.len()) + REFERENCE_COUNT_BYTES,
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        };
        self.queue.push_back((self.end_offset, entry));
        self.end_offset += (size_of::<(u64, Entry)>() + payload_bytes) as u64;
    }
}

impl MemoryLog {
    pub(crate) fn new(vote_store: VoteStore, membership_store: MembershipStore) -> Self {
        let (entries, bounds, timeline) = Default::default();
        // A failed vote would stop the group, and the restart that follows discards the log.
        let vote_store = vote_store.with_watermark_fallback();
        Self(Arc::new(Inner { entries, vote_store, membership_store, bounds, timeline }))
    }

    pub(crate) fn bounds(&self) -> LogBounds {
        self.0.bounds.clone()
    }

    pub(crate) fn timeline(&self) -> EntryTimeline {
        self.0.timeline.clone()
    }

    pub(crate) fn membership_store(&self) -> &MembershipStore {
        &self.0.membership_store
    }

    /// The last entry, or the purged position if none follows it.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.entries().last()
    }

    /// Bytes of the entries after `index`, or of all entries for `None`.
    pub(crate) fn bytes_after(&self, index: Option<LogIndex>) -> u64 {
        let entries = self.entries();
        entries.end_offset - entries.offset_at(entries.count_through(index.map(|index| index.0)))
    }

    /// The memory of all entries, and the unused capacity of their queue.
    pub(crate) fn memory_bytes(&self) -> usize {
        let entries = self.entries();
        let unused = entries.queue.capacity() - entries.queue.len();
        (entries.end_offset - entries.offset_at(0)) as usize + unused * size_of::<(u64, Entry)>()
    }

    /// The lowest index through which the log must be purged so that at most `bytes` remain.
    pub(crate) fn purge_index_for(&self, bytes: u64) -> Option<LogIndex> {
        let entries = self.entries();
        let count =
            entries.queue.partition_point(|(offset, _)| entries.end_offset - offset > bytes);
        Some(LogIndex(entries.queue.get(count.checked_sub(1)?)?.1.log_id.index))
    }

    /// Returns the stamp of the first batch after the state `applied`, and describes the state that
    /// includes this batch.
    pub(crate) fn next_batch(&self, applied: SnapshotMeta) -> Option<(Stamp, SnapshotMeta)> {
        let (entries, mut meta) = (self.entries(), applied);
        for (_, entry) in entries.range(&(meta.last_log_id?.index + 1..)) {
            meta.last_log_id = Some(entry.log_id);
            match &entry.payload {
                EntryPayload::Normal(batch) => return Some((batch.stamp, meta)),
                EntryPayload::Membership(membership) => {
                    meta.last_membership =
                        StoredMembership::new(meta.last_log_id, membership.clone());
                }
                EntryPayload::Blank => {}
            }
        }
        None
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.entries.lock().expect("the mutex is not poisoned")
    }
}

impl RaftLogReader<TypeConfig> for MemoryLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Ok(self.entries().range(&range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.0.vote_store.read()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.entries();
        if !self.0.bounds.check_start(start, entries.indexes().start) {
            return Ok(Vec::new());
        }
        let first_offset = entries.offset_at(entries.count_through(start.checked_sub(1)));
        let range = start..end;
        let batch = entries
            .range(&range)
            .take_while(|(offset, _)| offset - first_offset < READ_BATCH_BYTES as u64);
        Ok(batch.map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogStorage<TypeConfig> for MemoryLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let entries = self.entries();
        Ok(LogState { last_purged_log_id: entries.purged, last_log_id: entries.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.0.vote_store.save(vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.0.bounds.set_committed(committed);
        Ok(())
    }

    async fn append<I>(&mut self, appended: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        for entry in appended {
            if let EntryPayload::Membership(membership) = &entry.payload {
                let stored = StoredMembership::new(Some(entry.log_id), membership.clone());
                self.0.membership_store.record(&stored).await?;
            }
            self.entries().push(entry);
        }
        let last = self.last().map(|last| LogIndex(last.index));
        self.0.bounds.set_last(last);
        for stage in [Stage::Written, Stage::Durable] {
            self.0.timeline.record(stage, last.unwrap_or(LogIndex::FIRST));
        }
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let mut entries = self.entries();
        assert!(entries.purged.index() <= last.index(), "purged entries are never truncated");
        let count = entries.count_through(last.index());
        entries.end_offset = entries.offset_at(count);
        entries.queue.truncate(count);
        self.0.bounds.set_last(entries.last().map(|last| LogIndex(last.index)));
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let mut entries = self.entries();
        if entries.purged.is_none_or(|purged| purged.index < upto.index) {
            let count = entries.count_through(Some(upto.index));
            entries.queue.drain(..count);
            entries.purged = Some(upto);
            debug_assert_eq!(entries.last().next_index(), entries.indexes().end);
        }
        // The queue keeps its capacity after a follower has caught up.
        let capacity_max = 4 * entries.queue.len() + (16 << 10);
        entries.queue.shrink_to(capacity_max);
        Ok(())
    }
}
