//! Presents the three log stores to openraft as one type, so that its generic core is compiled once.
//!
//! Every method that any store overrides must be forwarded here.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use futures::{Stream, StreamExt as _};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};

use super::LogStore;
use crate::types::{Entry, LogId, TypeConfig, Vote};

/// Evaluates an expression with `$store` bound to the store within a [`LogStore`].
macro_rules! dispatch {
    ($log:expr, $store:ident => $call:expr) => {
        match $log {
            LogStore::Segments($store) => $call,
            LogStore::Meta($store) => $call,
            LogStore::Memory($store) => $call,
        }
    };
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        dispatch!(self, store => store.try_get_log_entries(range).await)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        dispatch!(self, store => store.read_vote().await)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        dispatch!(self, store => store.limited_get_log_entries(start, end).await)
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        match self {
            Self::Segments(store) => store.entries_stream(range).await.left_stream(),
            Self::Meta(store) => store.entries_stream(range).await.left_stream().right_stream(),
            Self::Memory(log) => log.entries_stream(range).await.right_stream().right_stream(),
        }
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        dispatch!(self, store => store.get_log_state().await)
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        dispatch!(self, store => store.save_vote(vote).await)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        dispatch!(self, store => store.save_committed(committed).await)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        dispatch!(self, store => store.append(entries, callback).await)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        dispatch!(self, store => store.truncate_after(last).await)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        dispatch!(self, store => store.purge(upto).await)
    }
}
