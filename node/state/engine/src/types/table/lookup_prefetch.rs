//! Staged prefetching of a table lookup; see [`crate::apply::prefetch`].

use super::Table;
use super::index::Index;
use crate::types::packed::Encoded;
use crate::types::records::Records;

#[derive(Debug)]
pub(crate) struct LookupPrefetch<'t> {
    index: &'t Index,
    records: &'t Records,
    hash: u64,
    /// The probable record number, or the table's length if the key seems absent.
    record_number: usize,
}

impl<const WIDTH: usize> Table<WIDTH> {
    /// Starts a lookup by prefetching its index part. The table header should already be cached.
    #[inline]
    pub fn begin_lookup(&self, key: &Encoded<'_>) -> LookupPrefetch<'_> {
        let Table { hasher, index, records } = self;
        let hash = hasher.hash_key(key);
        index.prefetch_part(hash);
        records.prefetch();
        LookupPrefetch { index, records, hash, record_number: records.len() }
    }
}

impl LookupPrefetch<'_> {
    /// Probes the index and prefetches the record's segment pointer.
    #[inline]
    pub fn probe_index(&mut self) {
        if let Some(number) = self.index.find(self.hash, |_| true) {
            self.record_number = number as usize;
        }
        self.records.prefetch_segment(self.record_number);
    }

    /// Prefetches the header of the record's chunk.
    #[inline]
    pub fn prefetch_chunk(&self) {
        self.records.prefetch_chunk(self.record_number);
    }

    #[inline]
    pub fn prefetch_record(&self) {
        self.records.prefetch_record(self.record_number);
    }
}
