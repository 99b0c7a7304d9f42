//! The most recent records, so that replication rarely reads a file.

use std::collections::VecDeque;

use quoris_types::{LogIndex, size_class};

use super::record::Record;

/// A contiguous run of records that ends with the last of the log.
#[derive(Debug)]
pub(super) struct Cache {
    records: VecDeque<Record>,
    bytes: usize,
    bytes_max: usize,
}

impl Cache {
    pub fn new(bytes_max: usize) -> Cache {
        Cache { records: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// The lowest cached index.
    pub fn first_index(&self) -> Option<LogIndex> {
        self.records.front().map(|record| record.index)
    }

    /// Adds a record, and evicts the oldest records while the rest still fill the cache. Records
    /// from index `written_below` on are not in their files yet and are never evicted.
    pub fn push(&mut self, record: Record, written_below: LogIndex) {
        let next = self.records.back().map(|last| last.index + 1);
        assert!(next.is_none_or(|next| next == record.index), "the cache has no gaps");
        self.bytes += memory_bytes(&record);
        self.records.push_back(record);
        while let Some(oldest) = self.records.front()
            && oldest.index < written_below
            && self.bytes > self.bytes_max
            && self.bytes - memory_bytes(oldest) >= self.bytes_max
        {
            self.pop_front();
        }
    }

    /// Bytes of the cached records.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Evicts the oldest records up to `index` until at most `bytes` are cached.
    pub fn evict(&mut self, index: LogIndex, bytes: usize) {
        while self.bytes > bytes && self.first_index().is_some_and(|first| first <= index) {
            self.pop_front();
        }
    }

    /// Iterates over the records from `index` on. Empty if `index` is not cached.
    pub fn iter_from(&self, index: LogIndex) -> impl Iterator<Item = &Record> {
        let skipped = match self.first_index() {
            Some(first) if first <= index => (index - first) as usize,
            _ => self.records.len(),
        };
        self.records.iter().skip(skipped)
    }

    /// Forgets `index` and everything after it.
    pub fn truncate(&mut self, index: LogIndex) {
        while let Some(record) = self.records.pop_back_if(|record| record.index >= index) {
            self.bytes -= memory_bytes(&record);
        }
    }

    fn pop_front(&mut self) {
        let record = self.records.pop_front().expect("the cache is not empty");
        self.bytes -= memory_bytes(&record);
        debug_assert_eq!(self.bytes == 0, self.records.is_empty());
    }
}

fn memory_bytes(record: &Record) -> usize {
    size_of::<Record>() + size_class(record.payload.len())
}
