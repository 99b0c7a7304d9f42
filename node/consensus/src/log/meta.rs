//! The topology group's log: a few small entries in the metadata store, all of which are also held
//! in memory.
//!
//! The key `raft/<group>/log/<index, 8 bytes big-endian>` holds an entry in its protobuf encoding,
//! and `raft/<group>/purged` holds the last purged log id.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use prost::Message;
use quoris_proto::raft as wire;

use super::{Ballot, Reach, Records, clamp};
use crate::codec::{self, Malformed};
use crate::fault::Fault;
use crate::integrity::position;
use crate::types::{Entry, GroupId, LogId, TypeConfig, Vote};

/// A log store backed by the metadata store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MetaStore(Arc<Inner>);

struct Inner {
    records: Records,
    prefix: String,
    held: Mutex<Held>,
    reach: Reach,
    ballot: Ballot,
    fault: Fault,
}

#[derive(Default)]
struct Held {
    entries: BTreeMap<u64, Entry>,
    purged: Option<LogId>,
}

impl Held {
    fn last(&self) -> Option<u64> {
        self.entries.keys().next_back().copied()
    }
}

impl MetaStore {
    /// Loads the log.
    ///
    /// # Errors
    /// Returns an error if the metadata store fails or a record cannot be decoded.
    pub(crate) fn open(
        records: Records,
        group: &GroupId,
        ballot: Ballot,
        fault: Fault,
    ) -> io::Result<Self> {
        let prefix = format!("raft/{group}/");
        let meta = &records.meta;
        let mut held = Held::default();
        for (_, bytes) in meta.scan(format!("{prefix}log/").as_bytes())? {
            let entry = wire::Entry::decode(&bytes[..]).map_err(Malformed::from)?;
            let entry = codec::entry_from_wire(entry)?;
            held.entries.insert(entry.log_id.index, entry);
        }
        if let Some(bytes) = meta.get(format!("{prefix}purged").as_bytes())? {
            let purged = wire::LogId::decode(&bytes[..]).map_err(Malformed::from)?;
            held.purged = Some(codec::log_id_from_wire(purged));
        }
        let reach = Reach::default();
        reach.set(held.last());
        let held = Mutex::new(held);
        Ok(Self(Arc::new(Inner { records, prefix, held, reach, ballot, fault })))
    }

    pub(crate) fn reach(&self) -> Reach {
        self.0.reach.clone()
    }

    /// The last entry, or the purged position if none follows it.
    pub(crate) fn last(&self) -> Option<LogId> {
        let held = self.held();
        held.entries.values().next_back().map(|entry| entry.log_id).or(held.purged)
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.0.held.lock().expect("no panic while held")
    }

    fn key(&self, index: u64) -> Vec<u8> {
        let mut key = format!("{}log/", self.0.prefix).into_bytes();
        key.extend_from_slice(&index.to_be_bytes());
        key
    }

    async fn write(&self, entries: &[Entry]) -> io::Result<()> {
        for entry in entries {
            let bytes = codec::entry_to_wire(entry.clone()).encode_to_vec();
            self.0.records.meta.put(&self.key(entry.log_id.index), &bytes)?;
        }
        self.0.records.flush().await
    }

    async fn delete(&self, indexes: impl Iterator<Item = u64>) -> io::Result<()> {
        for index in indexes {
            self.0.records.meta.delete(&self.key(index))?;
        }
        self.0.records.flush().await
    }
}

impl RaftLogReader<TypeConfig> for MetaStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let held = self.held();
        let first = held.entries.keys().next().copied().unwrap_or(0);
        let end = held.entries.keys().next_back().map_or(0, |last| last + 1);
        let range = clamp(&range, first..end);
        Ok(held.entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.0.ballot.read()
    }
}

impl RaftLogStorage<TypeConfig> for MetaStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let last_log_id = self.last();
        Ok(LogState { last_purged_log_id: self.held().purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.0.ballot.save(vote).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let written = self.write(&entries).await;
        written.map_err(|error| self.0.fault.raise("append to the log", error))?;
        if let Some(last) = entries.last() {
            self.0.ballot.watermark().raise(position(last.log_id));
        }
        let indexed = entries.into_iter().map(|entry| (entry.log_id.index, entry));
        let mut held = self.held();
        held.entries.extend(indexed);
        self.0.reach.set(held.last());
        drop(held);
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let lowered = self.0.ballot.watermark().lower(last.map(position));
        lowered.map_err(|error| self.0.fault.raise("lower the watermark", error))?;
        let cut = {
            let mut held = self.held();
            let cut = held.entries.split_off(&last.map_or(0, |id| id.index + 1));
            self.0.reach.set(held.last());
            cut
        };
        // Delete from the end, so that a crash leaves no gap.
        let deleted = self.delete(cut.into_keys().rev()).await;
        deleted.map_err(|error| self.0.fault.raise("truncate the log", error))
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let bytes = codec::log_id_to_wire(upto).encode_to_vec();
        let gone = {
            let mut held = self.held();
            held.purged = Some(upto);
            let kept = held.entries.split_off(&(upto.index + 1));
            std::mem::replace(&mut held.entries, kept)
        };
        let purged_key = format!("{}purged", self.0.prefix);
        let purged = async {
            self.0.records.meta.put(purged_key.as_bytes(), &bytes)?;
            self.delete(gone.into_keys()).await
        };
        purged.await.map_err(|error| self.0.fault.raise("purge the log", error))?;
        self.0.ballot.watermark().raise(position(upto));
        Ok(())
    }
}
