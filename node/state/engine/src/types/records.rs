//! An array of variable-length records, packed into chunks of 32. It stores the entries of a table
//! or the members of a sorted set.
//!
//! ```text
//! chunk   end of record 0 │ … │ end of record 31 │ record 0 │ record 1 │ …
//! ```
//!
//! A chunk is one buffer, so records need no allocation of their own and a lookup by index costs
//! two cache misses. A record longer than [`INLINE_BYTES_MAX`] would make its neighbors expensive
//! to move, so it is *external*: it is allocated separately and the chunk stores its number.
//!
//! Clones are copy-on-write ([`Segments`]).

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use quoris_types::size_class;
use triomphe::Arc;

use super::packed::{Encoded, buffer};
use super::segments::Segments;
use super::size::with_allocation_slack;
use crate::types::prefetch;
use crate::work::WorkBudget;

const CHUNK_RECORDS: usize = 32;
/// Size of a chunk's header of end offsets.
const HEADER_BYTES: usize = 2 * CHUNK_RECORDS;
/// Maximum size in bytes of a record stored inline.
const INLINE_BYTES_MAX: usize = 256;
/// Flag in the end offset of an external record. Offsets never reach it: 64 + 32 * 256 bytes.
const EXTERNAL_FLAG: u16 = 1 << 15;

/// Longer records fill whole pages, so they are not defragmented.
const MOVED_BYTES_MAX: usize = 16 << 10;

/// Variable-length byte records, addressed by index.
#[derive(Clone, Debug, Default)]
pub(in crate::types) struct Records {
    chunks: Segments<Chunk>,
    /// Separately allocated records. Usually absent.
    external: Option<Box<ExternalRecords>>,
    len: usize,
    /// The total length of the records that are stored in chunks.
    inline_bytes: usize,
}

impl Records {
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the record at `index`.
    #[inline]
    pub fn get(&self, index: usize) -> &[u8] {
        let chunk = self.chunks.get(index / CHUNK_RECORDS);
        match chunk.get(index % CHUNK_RECORDS) {
            RecordLocation::Inline(range) => &chunk.bytes[range],
            RecordLocation::External(number) => self.external().get(number),
        }
    }

    /// Returns the first `LEN` bytes of record `index` for modification.
    pub fn prefix_mut<const LEN: usize>(&mut self, index: usize) -> &mut [u8; LEN] {
        let number = index / CHUNK_RECORDS;
        let record = match self.chunks.get(number).get(index % CHUNK_RECORDS) {
            RecordLocation::Inline(range) => &mut self.chunks.get_mut(number).bytes[range],
            RecordLocation::External(number) => self.external_mut().get_mut(number),
        };
        record.first_chunk_mut().expect("the record has at least LEN bytes")
    }

    /// Appends a record. `write` must append exactly `size` bytes to the buffer it receives.
    #[inline]
    pub fn push(&mut self, size: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let (number, index_in_chunk) = (self.len / CHUNK_RECORDS, self.len % CHUNK_RECORDS);
        if index_in_chunk == 0 {
            self.begin_chunk();
        }
        self.len += 1;
        if size <= INLINE_BYTES_MAX {
            let chunk = self.chunks.get_mut(number);
            buffer::reserve(&mut chunk.bytes, size);
            write(&mut chunk.bytes);
            self.inline_bytes += size;
            chunk.set_end(index_in_chunk, chunk.bytes.len() as u16);
        } else {
            let mut record = Vec::with_capacity(size);
            write(&mut record);
            let number_bytes = self.external_mut().add(record.into()).to_le_bytes();
            let chunk = self.chunks.get_mut(number);
            chunk.bytes.extend_from_slice(&number_bytes);
            chunk.set_end(index_in_chunk, chunk.bytes.len() as u16 | EXTERNAL_FLAG);
        }
    }

    /// Empties record `index` until [`Records::fill`] replaces it.
    pub fn vacate(&mut self, index: usize) {
        drop(self.take(index));
    }

    /// Stores a record at a vacated index.
    pub fn fill(&mut self, index: usize, record: Vec<u8>) {
        self.store(index, OwnedRecord::new(record));
    }

    /// Shrinks the full last chunk and starts a new one with the same capacity.
    fn begin_chunk(&mut self) {
        let mut capacity = HEADER_BYTES;
        if let Some(last) = self.chunks.len().checked_sub(1) {
            let full = &mut self.chunks.get_mut(last).bytes;
            full.shrink_to_fit();
            capacity = full.len();
        }
        let mut bytes = Vec::with_capacity(capacity);
        bytes.resize(HEADER_BYTES, 0);
        self.chunks.push(Chunk { bytes });
    }

    /// Replaces all but the first `prefix_len` bytes of record `index`.
    pub fn replace_tail(&mut self, index: usize, prefix_len: usize, tail: &Encoded<'_>) {
        let index_in_chunk = index % CHUNK_RECORDS;
        let chunk = self.chunks.get_mut(index / CHUNK_RECORDS);
        let size = prefix_len + tail.len();
        if size <= INLINE_BYTES_MAX
            && let RecordLocation::Inline(old) = chunk.get(index_in_chunk)
        {
            self.inline_bytes = self.inline_bytes + size - old.len();
            tail.write(&mut chunk.resize(index_in_chunk, size)[prefix_len..]);
        } else {
            let mut record = Vec::with_capacity(size);
            record.extend_from_slice(&self.get(index)[..prefix_len]);
            tail.append(&mut record);
            self.vacate(index);
            self.fill(index, record);
        }
    }

    /// Removes record `index` and replaces it with the last one.
    pub fn swap_remove(&mut self, index: usize) {
        let last = self.len - 1;
        let record = self.take(last);
        self.len = last;
        if last.is_multiple_of(CHUNK_RECORDS) {
            self.chunks.pop();
        } else {
            buffer::shrink(&mut self.chunks.get_mut(last / CHUNK_RECORDS).bytes);
        }
        if index < last {
            self.vacate(index);
            self.store(index, record);
        }
    }

    /// Prefetches the segment list.
    #[inline]
    pub fn prefetch(&self) {
        self.chunks.prefetch();
    }

    /// Prefetches the pointer to the segment of record `index`.
    #[inline]
    pub fn prefetch_segment(&self, index: usize) {
        self.chunks.prefetch_segment(index / CHUNK_RECORDS);
    }

    /// Prefetches the header of the record's chunk.
    #[inline]
    pub fn prefetch_chunk(&self, index: usize) {
        self.chunks.prefetch_item(index / CHUNK_RECORDS);
    }

    /// Prefetches record `index`, or the address where it would be appended.
    #[inline]
    pub fn prefetch_record(&self, index: usize) {
        let (number, index_in_chunk) = (index / CHUNK_RECORDS, index % CHUNK_RECORDS);
        if number >= self.chunks.len() {
            return;
        }
        let bytes = &self.chunks.get(number).bytes;
        prefetch(bytes.as_ptr());
        // The exact offset is in the first cache line, which has not arrived yet, so estimate it.
        let last = if index < self.len { CHUNK_RECORDS } else { index_in_chunk.max(1) };
        let estimate =
            HEADER_BYTES + bytes.len().saturating_sub(HEADER_BYTES) * index_in_chunk / last;
        prefetch(bytes.as_ptr().wrapping_add(estimate));
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len).map(|index| self.get(index))
    }

    /// Estimates the heap memory used, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let chunks = with_allocation_slack(self.chunks.len() * HEADER_BYTES + self.inline_bytes);
        let external = self
            .external
            .as_ref()
            .map_or(0, |external| size_of::<ExternalRecords>() + external.heap_bytes());
        self.chunks.heap_bytes() + chunks + external
    }

    /// Estimates the number of allocations, counting one more per 64 KiB of an external record.
    pub fn allocation_count(&self) -> usize {
        self.chunks.len() + self.external.as_ref().map_or(0, |external| external.allocation_count())
    }

    /// Reallocates the records from index `from` on, except those that a clone shares. Returns the
    /// index at which `work` has run out, or `None` at the end.
    pub fn defragment(&mut self, from: usize, work: &mut WorkBudget) -> Option<usize> {
        for index in from..self.len {
            if index > from && work.is_exhausted() {
                return Some(index);
            }
            work.charge(1);
            let Some(chunk) = self.chunks.get_unshared(index / CHUNK_RECORDS) else { continue };
            if index.is_multiple_of(CHUNK_RECORDS) {
                work.charge_move(chunk.bytes.len());
                chunk.bytes = chunk.bytes.as_slice().to_vec();
            }
            if let RecordLocation::External(number) = chunk.get(index % CHUNK_RECORDS)
                && let Some(Some(record)) =
                    self.external_mut().records.get_unshared(number as usize)
                && record.is_unique()
                && record.len() <= MOVED_BYTES_MAX
            {
                work.charge_move(record.len());
                *record = Arc::from(&**record);
            }
        }
        None
    }

    /// Removes a record and leaves its index vacant.
    fn take(&mut self, index: usize) -> OwnedRecord {
        let (chunk, index_in_chunk) =
            (self.chunks.get_mut(index / CHUNK_RECORDS), index % CHUNK_RECORDS);
        match chunk.get(index_in_chunk) {
            RecordLocation::Inline(range) => {
                let record = chunk.bytes[range].to_vec();
                self.inline_bytes -= record.len();
                chunk.resize(index_in_chunk, 0);
                OwnedRecord::Inline(record)
            }
            RecordLocation::External(number) => {
                chunk.resize(index_in_chunk, 0);
                let external = self.external_mut();
                let record = external.take(number);
                if external.is_empty() {
                    self.external = None;
                }
                OwnedRecord::External(record)
            }
        }
    }

    /// Stores a record at a vacant index.
    fn store(&mut self, index: usize, record: OwnedRecord) {
        let (number, index_in_chunk) = (index / CHUNK_RECORDS, index % CHUNK_RECORDS);
        match record {
            OwnedRecord::Inline(record) => {
                self.inline_bytes += record.len();
                let chunk = self.chunks.get_mut(number);
                chunk.resize(index_in_chunk, record.len()).copy_from_slice(&record);
            }
            OwnedRecord::External(record) => {
                let number_bytes = self.external_mut().add(record).to_le_bytes();
                let chunk = self.chunks.get_mut(number);
                chunk.resize(index_in_chunk, number_bytes.len()).copy_from_slice(&number_bytes);
                chunk.set_end(
                    index_in_chunk,
                    chunk.end_offset(index_in_chunk) as u16 | EXTERNAL_FLAG,
                );
            }
        }
    }

    fn external(&self) -> &ExternalRecords {
        self.external.as_ref().expect("an external record exists")
    }

    fn external_mut(&mut self) -> &mut ExternalRecords {
        self.external.get_or_insert_default()
    }
}

/// A record that is not stored in a chunk at the moment.
enum OwnedRecord {
    /// Short enough to be stored inline.
    Inline(Vec<u8>),
    /// Separately allocated.
    External(Arc<[u8]>),
}

impl OwnedRecord {
    fn new(record: Vec<u8>) -> OwnedRecord {
        if record.len() <= INLINE_BYTES_MAX {
            OwnedRecord::Inline(record)
        } else {
            OwnedRecord::External(record.into())
        }
    }
}

/// Up to 32 records.
#[derive(Clone, Debug)]
struct Chunk {
    bytes: Vec<u8>,
}

enum RecordLocation {
    /// In the chunk.
    Inline(Range<usize>),
    /// In `ExternalRecords`, under this number.
    External(u32),
}

impl Chunk {
    #[inline]
    fn flagged_end_offset(&self, index_in_chunk: usize) -> u16 {
        u16::from_le_bytes([self.bytes[2 * index_in_chunk], self.bytes[2 * index_in_chunk + 1]])
    }

    #[inline]
    fn end_offset(&self, index_in_chunk: usize) -> usize {
        usize::from(self.flagged_end_offset(index_in_chunk) & !EXTERNAL_FLAG)
    }

    fn set_end(&mut self, index_in_chunk: usize, end: u16) {
        self.bytes[2 * index_in_chunk..][..2].copy_from_slice(&end.to_le_bytes());
    }

    #[inline]
    fn range(&self, index_in_chunk: usize) -> Range<usize> {
        let start =
            if index_in_chunk == 0 { HEADER_BYTES } else { self.end_offset(index_in_chunk - 1) };
        start..self.end_offset(index_in_chunk)
    }

    #[inline]
    fn get(&self, index_in_chunk: usize) -> RecordLocation {
        let range = self.range(index_in_chunk);
        if self.flagged_end_offset(index_in_chunk) & EXTERNAL_FLAG == 0 {
            return RecordLocation::Inline(range);
        }
        let number =
            self.bytes[range].try_into().expect("an external record's number has four bytes");
        RecordLocation::External(u32::from_le_bytes(number))
    }

    /// Resizes a record to `size` inline bytes and returns them.
    fn resize(&mut self, index_in_chunk: usize, size: usize) -> &mut [u8] {
        let range = self.range(index_in_chunk);
        self.set_end(index_in_chunk, (range.start + size) as u16);
        let delta = (size as u16).wrapping_sub(range.len() as u16);
        if delta != 0 {
            // The end offsets of unused records change too, but they are rewritten before use.
            for end in self.bytes[2 * index_in_chunk + 2..HEADER_BYTES].chunks_exact_mut(2) {
                let moved = u16::from_le_bytes([end[0], end[1]]).wrapping_add(delta);
                end.copy_from_slice(&moved.to_le_bytes());
            }
        }
        buffer::resize_range(&mut self.bytes, range, size)
    }
}

/// Separately allocated records, with a free list of numbers.
#[derive(Clone, Debug, Default)]
struct ExternalRecords {
    records: Segments<Option<Arc<[u8]>>>,
    free: Segments<u32>,
    /// The sum of [`external_bytes`] over the records.
    record_bytes: usize,
}

impl ExternalRecords {
    fn get(&self, number: u32) -> &[u8] {
        self.records.get(number as usize).as_ref().expect("a number in use has a record")
    }

    fn get_mut(&mut self, number: u32) -> &mut [u8] {
        let record = self.records.get_mut(number as usize);
        let record = record.as_mut().expect("a number in use has a record");
        if !record.is_unique() {
            *record = Arc::from(&**record);
        }
        Arc::get_mut(record).expect("the record was just made unique")
    }

    fn add(&mut self, record: Arc<[u8]>) -> u32 {
        self.record_bytes += external_bytes(&record);
        if let Some(number) = self.free.pop() {
            *self.records.get_mut(number as usize) = Some(record);
            return number;
        }
        self.records.push(Some(record));
        (self.records.len() - 1) as u32
    }

    fn take(&mut self, number: u32) -> Arc<[u8]> {
        self.free.push(number);
        let record = self.records.get_mut(number as usize).take();
        let record = record.expect("a number in use has a record");
        self.record_bytes -= external_bytes(&record);
        record
    }

    fn is_empty(&self) -> bool {
        self.free.len() == self.records.len()
    }

    /// Examines only the first records. With more, their count alone is large enough.
    fn allocation_count(&self) -> usize {
        let examined = self.records.iter().flatten().take(1024);
        self.records.len() + examined.map(|record| record.len() >> 16).sum::<usize>()
    }

    fn heap_bytes(&self) -> usize {
        self.records.heap_bytes() + self.free.heap_bytes() + self.record_bytes
    }
}

/// The allocation of an external record, including its reference count.
fn external_bytes(record: &[u8]) -> usize {
    size_class(size_of::<usize>() + record.len())
}
