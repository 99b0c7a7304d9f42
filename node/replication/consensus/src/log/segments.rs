//! A shard's log store: adapts the AOF segments to openraft.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use quoris_env::Offload;
use quoris_storage::log::{ObsoleteFiles, Purge, Purged};
use quoris_storage::{Log, LogError, Syncer};
use quoris_types::{LogIndex, LogPosition, Term};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{LogBounds, READ_BATCH_BYTES, SyncTimes, VoteStore, clamp_range};
use crate::disk::fault::GroupFault;
use crate::log::cache_retention::LogCacheRetention;
use crate::timeline::{EntryTimeline, Stage};
use crate::types::codec;
use crate::types::{Entry, LogId, TypeConfig, Vote, to_log_id};

/// Bytes of applied entries that stay cached on a node without followers.
const SOLE_MEMBER_CACHE_BYTES: usize = 256 << 10;

/// An entry of at least this size may exceed the cache limit.
const LARGE_ENTRY_BYTES: usize = 1 << 20;

/// A large entry stays cached for at least this long, and until it has been applied.
const LARGE_ENTRY_RETENTION: Duration = Duration::from_secs(1);

/// A shard's log, its vote store, and the syncer that runs the log's fsyncs. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SegmentStore(Arc<Inner>);

struct Inner {
    log: Mutex<Log>,
    syncer: Mutex<Syncer>,
    vote_store: VoteStore,
    bounds: LogBounds,
    timeline: EntryTimeline,
    sync_times: SyncTimes,
    cache_retention: LogCacheRetention,
    fault: GroupFault,
    offload: Offload,
    /// Has a clone for each deletion in progress.
    releases: Arc<()>,
}

impl SegmentStore {
    pub(crate) fn new(
        mut log: Log,
        (syncer, offload): (Syncer, Offload),
        vote_store: VoteStore,
        cache_retention: LogCacheRetention,
        fault: GroupFault,
    ) -> Self {
        let (bounds, timeline) = (LogBounds::default(), EntryTimeline::default());
        log.set_fsync_disabled(syncer.is_fsync_disabled());
        bounds.set_last(log.last().map(|(index, _)| index));
        let (log, syncer) = (Mutex::new(log), Mutex::new(syncer));
        Self(Arc::new(Inner {
            log,
            syncer,
            vote_store,
            bounds,
            timeline,
            sync_times: SyncTimes::default(),
            cache_retention,
            fault,
            offload,
            releases: Arc::default(),
        }))
    }

    pub(crate) fn bounds(&self) -> LogBounds {
        self.0.bounds.clone()
    }

    pub(crate) fn timeline(&self) -> EntryTimeline {
        self.0.timeline.clone()
    }

    pub(crate) fn sync_times(&self) -> &SyncTimes {
        &self.0.sync_times
    }

    /// The last index that was purged.
    pub(crate) fn purged(&self) -> Option<LogIndex> {
        self.log().purged().map(|(index, _)| index)
    }

    /// Approximate size of the log after `index`.
    pub(crate) fn bytes_after(&self, index: Option<LogIndex>) -> u64 {
        self.log().bytes_after(index)
    }

    /// Changes the size of new segments, and the total size of the spare files.
    pub(crate) fn set_limits(&self, segment_bytes: u64, spare_bytes: u64) {
        let obsolete = self.log().set_limits(segment_bytes, spare_bytes);
        self.0.remove_in_background(obsolete);
    }

    /// Makes [`SegmentStore::is_releasing`] true until the result is dropped.
    pub(crate) fn begin_release(&self) -> Arc<()> {
        Arc::clone(&self.0.releases)
    }

    /// Whether files have been given up whose space may not be free yet.
    pub(crate) fn is_releasing(&self) -> bool {
        Arc::strong_count(&self.0.releases) > 1
    }

    /// Replaces the syncer, starting with the next append.
    pub(crate) fn set_syncer(&self, syncer: Syncer) {
        self.log().set_fsync_disabled(syncer.is_fsync_disabled());
        *self.0.syncer.lock().expect("the mutex is not poisoned") = syncer;
    }

    /// Waits until everything appended so far has been synced.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        let ticket = self.log().sync_ticket();
        let syncer = self.0.syncer.lock().expect("the mutex is not poisoned").clone();
        let (sender, receiver) = oneshot::channel();
        syncer.force(ticket, move |outcome| {
            // The caller may have stopped waiting.
            let _ = sender.send(outcome);
        });
        let outcome = receiver.await.map_err(io::Error::other).flatten();
        outcome.map_err(|error| self.0.fault.raise("sync the log", error))
    }

    /// Runs `f` while holding the log's lock.
    pub(crate) fn with_log<R>(&self, f: impl FnOnce(&mut Log) -> R) -> R {
        f(&mut self.log())
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.log.lock().expect("the mutex is not poisoned")
    }

    /// Entries from `start` on, up to `READ_BATCH_BYTES` but at least one.
    fn read(&self, start: LogIndex, end: LogIndex) -> io::Result<Vec<Entry>> {
        let records = self.log().read(start, end, READ_BATCH_BYTES)?;
        records.into_iter().map(|record| Ok(codec::entry_from_record(record)?)).collect()
    }

    fn available_range(&self, requested: &impl RangeBounds<u64>) -> std::ops::Range<u64> {
        let log = self.log();
        let end = log.last().map_or(LogIndex::FIRST, |(index, _)| index + 1);
        clamp_range(requested, log.first_index().unwrap_or(end).0..end.0)
    }
}

impl RaftLogReader<TypeConfig> for SegmentStore {
    /// Returns the entries **without the commands** of their batches.
    ///
    /// openraft calls this only at startup, to find log IDs and memberships. It asks for 64 entries
    /// at a time whatever their size, and their commands could exceed the memory of the node.
    /// Replication and the state machine use the other two methods, which are bounded in bytes.
    /// openraft would also replay entries from here if the store implemented `read_committed`.
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let range = self.available_range(&range);
        let mut entries = Vec::new();
        let mut next = range.start;
        while next < range.end {
            for mut entry in self.read(LogIndex(next), LogIndex(range.end))? {
                if let EntryPayload::Normal(batch) = &mut entry.payload {
                    batch.payload = Bytes::new();
                }
                entries.push(entry);
            }
            next = entries.last().map_or(range.end, |entry| entry.log_id.index + 1);
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.0.vote_store.read()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let range = self.available_range(&(start..end));
        if !self.0.bounds.check_start(start, range.start) {
            return Ok(Vec::new());
        }
        self.read(LogIndex(range.start), LogIndex(range.end))
    }

    /// Reads in chunks, because the whole log may have to be applied after a restart.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let range = self.available_range(&range);
        let chunks = stream::unfold((self.clone(), range), |(store, range)| async move {
            if range.is_empty() {
                return None;
            }
            match store.read(LogIndex(range.start), LogIndex(range.end)) {
                Ok(entries) => {
                    let next = entries.last().map_or(range.end, |entry| entry.log_id.index + 1);
                    let entries: Vec<_> = entries.into_iter().map(Ok).collect();
                    Some((entries, (store, next..range.end)))
                }
                Err(error) => Some((vec![Err(error)], (store, range.end..range.end))),
            }
        });
        chunks.flat_map(stream::iter).boxed()
    }
}

impl RaftLogStorage<TypeConfig> for SegmentStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let log = self.log();
        let log_id = |(index, term)| to_log_id(LogPosition { term, index });
        Ok(LogState {
            last_purged_log_id: log.purged().map(log_id),
            last_log_id: log.last().map(log_id),
        })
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

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records: Vec<_> = entries.into_iter().map(codec::entry_to_record).collect();
        if let Some(large) =
            records.iter().rfind(|record| record.payload.len() >= LARGE_ENTRY_BYTES)
        {
            quoris_env::spawn(evict_when_applied(Arc::downgrade(&self.0), large.index));
        }
        let started_at = Instant::now();
        let ticket = {
            let mut log = self.log();
            log.append(&records).map_err(|error| self.0.fault.raise("append to the log", error))?;
            self.0.bounds.set_last(log.last().map(|(index, _)| index));
            if let Some(index) = self.0.cache_retention.evictable_up_to() {
                log.evict_cached(index, SOLE_MEMBER_CACHE_BYTES);
            }
            log.sync_ticket()
        };
        let last = records.last().map_or(LogIndex::FIRST, |record| record.index);
        self.0.timeline.record(Stage::Written, last);
        let (fault, timeline) = (self.0.fault.clone(), self.timeline());
        let syncer = self.0.syncer.lock().expect("the mutex is not poisoned").clone();
        let sync_times = self.0.sync_times.clone();
        syncer.submit(ticket, move |synced| {
            sync_times.record(started_at);
            timeline.record(Stage::Durable, last);
            callback.io_completed(synced.map_err(|error| fault.raise("sync the log", error)));
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let mut log = self.log();
        // A snapshot that supersedes the log discards all of it, applied or not.
        let kept = last.map(|id| LogIndex(id.index));
        assert!(
            kept == log.purged().map(|(index, _)| index)
                || kept >= log.last().map(|(index, _)| index)
                || !self.0.cache_retention.has_applied(LogIndex::after(kept)),
            "truncating the log after {kept:?} discards an applied entry"
        );
        let truncated = log.truncate_after(kept);
        self.0.bounds.set_last(log.last().map(|(index, _)| index));
        truncated.map_err(|error| self.0.fault.raise("truncate the log", error))
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let pending = self.log().begin_purge(LogIndex(upto.index), Term(upto.leader_id.term));
        let pending = pending.map_err(|error| self.0.fault.raise("purge the log", error))?;
        match pending {
            None => Ok(()),
            Some(purge) if purge.must_precede_append() => self.0.end_purge(purge.run()),
            Some(purge) => {
                let (store, release) = (Arc::downgrade(&self.0), self.begin_release());
                quoris_env::spawn(purge_in_background(store, purge, self.0.offload, release));
                Ok(())
            }
        }
    }
}

impl Inner {
    /// Records the result of a purge in the log, and schedules the removal of the purged segments.
    fn end_purge(&self, purged: Result<Purged, LogError>) -> io::Result<()> {
        let mut log = self.log.lock().expect("the mutex is not poisoned");
        let result = log.end_purge(purged);
        result.map_err(|error| self.fault.raise("purge the log", error))?;
        self.remove_in_background(log.take_obsolete());
        Ok(())
    }

    fn remove_in_background(&self, obsolete: ObsoleteFiles) {
        if !obsolete.is_empty() {
            quoris_env::spawn(remove_segments(obsolete, self.offload, Arc::clone(&self.releases)));
        }
    }
}

/// Makes a purge durable off the node thread.
async fn purge_in_background(
    store: Weak<Inner>,
    purge: Purge,
    offload: Offload,
    _release: Arc<()>,
) {
    // If the node is stopping, the next start completes the purge.
    let Ok(purged) = offload.run(move || purge.run()).await else { return };
    if let Some(store) = store.upgrade() {
        // A failure is reported through the group's fault.
        let _ = store.end_purge(purged);
    }
}

/// Deletes purged segments off the node thread.
async fn remove_segments(obsolete: ObsoleteFiles, offload: Offload, _release: Arc<()>) {
    if let Err(error) = offload.run(move || obsolete.remove()).await.flatten() {
        tracing::warn!(%error, "failed to remove purged segments; the next start will remove them");
    }
}

/// Evicts a large entry from the cache once it has been applied.
async fn evict_when_applied(store: Weak<Inner>, index: LogIndex) {
    loop {
        tokio::time::sleep(LARGE_ENTRY_RETENTION).await;
        let Some(store) = store.upgrade() else { return };
        if store.cache_retention.has_applied(index) {
            return store.log.lock().expect("the mutex is not poisoned").trim_cache(index);
        }
    }
}
