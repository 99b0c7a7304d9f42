//! The topology group's log: a few small entries in the metadata store, all of which are also held
//! in memory. The group's *watermark*, a separate record of the last durable entry, is kept in
//! step.
//!
//! The key `raft/<group>/log/<index, 8 bytes big-endian>` holds an entry in its protobuf encoding,
//! and `raft/<group>/purged` holds the last purged log id.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogIdOptionExt as _, LogState, OptionalSend, RaftLogReader};
use prost::Message;
use quoris_proto::raft as wire;
use quoris_types::{GroupId, LogIndex};

use super::{AsyncMeta, LogBounds, VoteStore, clamp_range};
use crate::disk::fault::GroupFault;
use crate::types::codec::{self, MalformedMessage};
use crate::types::{Entry, LogId, TypeConfig, Vote, to_position};

/// A log store backed by the metadata store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MetaLogStore(Arc<Inner>);

struct Inner {
    store: AsyncMeta,
    prefix: String,
    cached: Mutex<CachedLog>,
    bounds: LogBounds,
    vote_store: VoteStore,
    fault: GroupFault,
}

#[derive(Default)]
struct CachedLog {
    entries: BTreeMap<u64, Entry>,
    purged: Option<LogId>,
}

impl CachedLog {
    fn last_index(&self) -> Option<LogIndex> {
        self.entries.keys().next_back().copied().map(LogIndex)
    }
}

impl MetaLogStore {
    /// Loads the log.
    ///
    /// # Errors
    /// Returns an error if the metadata store fails or a record cannot be decoded.
    pub(crate) fn open(
        store: AsyncMeta,
        group: &GroupId,
        vote_store: VoteStore,
        fault: GroupFault,
    ) -> io::Result<Self> {
        let prefix = format!("raft/{group}/");
        let meta = &store.meta;
        let mut cached = CachedLog::default();
        for (_, bytes) in meta.scan(format!("{prefix}log/").as_bytes()) {
            let entry = wire::Entry::decode(&bytes[..]).map_err(MalformedMessage::from)?;
            let entry = codec::entry_from_wire(entry)?;
            cached.entries.insert(entry.log_id.index, entry);
        }
        if let Some(bytes) = meta.get(format!("{prefix}purged").as_bytes()) {
            let purged = wire::LogId::decode(&bytes[..]).map_err(MalformedMessage::from)?;
            cached.purged = Some(codec::log_id_from_wire(purged));
        }
        let live = cached.entries.range(cached.purged.next_index()..);
        codec::check_consecutive(cached.purged, live.map(|(_, entry)| entry))?;
        let bounds = LogBounds::default();
        bounds.set_last(cached.last_index());
        let cached = Mutex::new(cached);
        Ok(Self(Arc::new(Inner { store, prefix, cached, bounds, vote_store, fault })))
    }

    pub(crate) fn bounds(&self) -> LogBounds {
        self.0.bounds.clone()
    }

    /// The last entry, or the purged position if none follows it.
    pub(crate) fn last(&self) -> Option<LogId> {
        let cached = self.cached();
        cached.entries.values().next_back().map(|entry| entry.log_id).or(cached.purged)
    }

    fn cached(&self) -> MutexGuard<'_, CachedLog> {
        self.0.cached.lock().expect("the mutex is not poisoned")
    }

    fn entry_key(&self, index: u64) -> Vec<u8> {
        let mut key = format!("{}log/", self.0.prefix).into_bytes();
        key.extend_from_slice(&index.to_be_bytes());
        key
    }

    async fn write_entries(&self, entries: &[Entry]) -> io::Result<()> {
        for entry in entries {
            let bytes = codec::entry_to_wire(entry.clone()).encode_to_vec();
            self.0.store.meta.put(&self.entry_key(entry.log_id.index), &bytes)?;
        }
        self.0.store.flush().await
    }

    async fn delete_entries(&self, indexes: impl Iterator<Item = u64>) -> io::Result<()> {
        for index in indexes {
            self.0.store.meta.delete(&self.entry_key(index))?;
        }
        self.0.store.flush().await
    }
}

impl RaftLogReader<TypeConfig> for MetaLogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let cached = self.cached();
        let range = clamp_range(&range, 0..u64::MAX);
        Ok(cached.entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.0.vote_store.read()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        if !self.0.bounds.check_start(start, self.cached().purged.next_index()) {
            return Ok(Vec::new());
        }
        self.try_get_log_entries(start..end).await
    }
}

impl RaftLogStorage<TypeConfig> for MetaLogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let last_log_id = self.last();
        Ok(LogState { last_purged_log_id: self.cached().purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.0.vote_store.save(vote).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        if let Some((last, first)) = self.last().zip(entries.first()) {
            assert_eq!(first.log_id.index, last.index + 1, "entries are appended in order");
        }
        let written = self.write_entries(&entries).await;
        written.map_err(|error| self.0.fault.raise("append to the log", error))?;
        if let Some(last) = entries.last() {
            self.0.vote_store.watermark().raise(to_position(last.log_id));
        }
        let indexed = entries.into_iter().map(|entry| (entry.log_id.index, entry));
        let mut cached = self.cached();
        cached.entries.extend(indexed);
        self.0.bounds.set_last(cached.last_index());
        drop(cached);
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        assert!(self.cached().purged.index() <= last.index(), "purged entries are never truncated");
        let lowered = self.0.vote_store.watermark().lower(last.map(to_position));
        lowered.map_err(|error| self.0.fault.raise("lower the watermark", error))?;
        let truncated = {
            let mut cached = self.cached();
            let truncated = cached.entries.split_off(&last.map_or(0, |id| id.index + 1));
            self.0.bounds.set_last(cached.last_index());
            truncated
        };
        // Delete from the end, so that a crash leaves no gap.
        let deleted = self.delete_entries(truncated.into_keys().rev()).await;
        deleted.map_err(|error| self.0.fault.raise("truncate the log", error))
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let bytes = codec::log_id_to_wire(upto).encode_to_vec();
        let removed = {
            let mut cached = self.cached();
            cached.purged = Some(upto);
            let retained = cached.entries.split_off(&(upto.index + 1));
            std::mem::replace(&mut cached.entries, retained)
        };
        let purged_key = format!("{}purged", self.0.prefix);
        let purged = async {
            self.0.store.meta.put(purged_key.as_bytes(), &bytes)?;
            self.delete_entries(removed.into_keys()).await
        };
        purged.await.map_err(|error| self.0.fault.raise("purge the log", error))?;
        self.0.vote_store.watermark().raise(to_position(upto));
        Ok(())
    }
}
