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
//! The allocator's size classes are up to a quarter apart. If a few records would push a chunk into
//! the next class, they are *spilled*: they become external too, where that takes less.
//!
//! Clones share the list of chunks ([`Segments`]) and each chunk, and copy them on write.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use quoris_types::size_class;
use triomphe::Arc;

use super::packed::Encoded;
use super::segments::Segments;
use super::size::with_allocation_slack;
use crate::types::prefetch;
use crate::work::WorkBudget;

const CHUNK_RECORDS: usize = 32;
/// Size of a chunk's header of end offsets.
const HEADER_BYTES: usize = 2 * CHUNK_RECORDS;
/// Maximum size in bytes of a record stored inline.
const INLINE_BYTES_MAX: usize = 640;
/// Flag in the end offset of an external record. Offsets never reach it: 64 + 32 * 640 bytes.
const EXTERNAL_FLAG: u16 = 1 << 15;
/// Size of the number of an external record.
const NUMBER_BYTES: usize = size_of::<u32>();

/// Shorter records are never spilled. They would save too little for their slower lookups.
const SPILLED_BYTES_MIN: usize = 64;

/// From this many chunks on, a new one is allocated at its expected size, which is then negligible.
const PREALLOCATION_CHUNKS_MIN: usize = 32;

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
        let buffer = &*self.chunks.get(index / CHUNK_RECORDS).buffer;
        match locate(buffer, index % CHUNK_RECORDS) {
            RecordLocation::Inline(range) => &buffer[range],
            RecordLocation::External(number) => self.external().get(number),
        }
    }

    /// Returns the first `LEN` bytes of record `index` for modification.
    pub fn prefix_mut<const LEN: usize>(&mut self, index: usize) -> &mut [u8; LEN] {
        let number = index / CHUNK_RECORDS;
        let record = match self.chunks.get(number).get(index % CHUNK_RECORDS) {
            RecordLocation::Inline(range) => &mut self.chunks.get_mut(number).buffer_mut()[range],
            RecordLocation::External(number) => self.external_mut().get_mut(number),
        };
        record.first_chunk_mut().expect("the record has at least LEN bytes")
    }

    /// Appends a record. `write` must fill the `size` bytes that it receives.
    #[inline]
    pub fn push(&mut self, size: usize, write: impl FnOnce(&mut [u8])) {
        let (number, index_in_chunk) = (self.len / CHUNK_RECORDS, self.len % CHUNK_RECORDS);
        if index_in_chunk == 0 {
            self.begin_chunk();
        }
        self.len += 1;
        if self.belongs_inline(self.len - 1, 0, size) {
            write(self.chunks.get_mut(number).append(index_in_chunk, size, 0));
            self.inline_bytes += size;
        } else {
            let mut record = alloc::vec![0; size];
            write(&mut record);
            let number_bytes = self.external_mut().add(record.into()).to_le_bytes();
            let chunk = self.chunks.get_mut(number);
            chunk
                .append(index_in_chunk, number_bytes.len(), EXTERNAL_FLAG)
                .copy_from_slice(&number_bytes);
        }
    }

    /// Empties record `index` until [`Records::fill`] replaces it.
    pub fn vacate(&mut self, index: usize) {
        self.release(index);
        self.chunks.get_mut(index / CHUNK_RECORDS).resize(index % CHUNK_RECORDS, 0);
    }

    /// Stores a record at a vacated index.
    pub fn fill(&mut self, index: usize, record: Vec<u8>) {
        self.store(index, OwnedRecord::Copied(record));
    }

    /// Shrinks the full last chunk and starts a new one with the same capacity, or an eighth of it.
    fn begin_chunk(&mut self) {
        let mut capacity = HEADER_BYTES;
        if let Some(last) = self.chunks.len().checked_sub(1) {
            if let Some(index_in_chunk) = self.chunks.get(last).record_to_spill() {
                let index = last * CHUNK_RECORDS + index_in_chunk;
                let record = self.to_owned_record(index);
                self.release(index);
                self.store_external(index, record);
            }
            let full = self.chunks.get_mut(last);
            capacity = full.len;
            if buffer_len(capacity) < full.buffer.len() {
                full.reallocate(capacity);
            }
            if self.chunks.len() < PREALLOCATION_CHUNKS_MIN {
                capacity = HEADER_BYTES + (capacity - HEADER_BYTES) / 8;
            }
        }
        self.chunks.push(Chunk { buffer: new_buffer(capacity), len: HEADER_BYTES });
    }

    /// Replaces all but the first `prefix_len` bytes of record `index`.
    pub fn replace_tail(&mut self, index: usize, prefix_len: usize, tail: &Encoded<'_>) {
        let (number, index_in_chunk) = (index / CHUNK_RECORDS, index % CHUNK_RECORDS);
        let size = prefix_len + tail.len();
        if let RecordLocation::Inline(old) = self.chunks.get(number).get(index_in_chunk)
            && self.belongs_inline(index, old.len(), size)
        {
            self.inline_bytes = self.inline_bytes + size - old.len();
            tail.write(&mut self.chunks.get_mut(number).resize(index_in_chunk, size)[prefix_len..]);
        } else {
            let mut record = Vec::with_capacity(size);
            record.extend_from_slice(&self.get(index)[..prefix_len]);
            tail.append(&mut record);
            self.store(index, OwnedRecord::Copied(record));
        }
    }

    /// Removes record `index` and replaces it with the last one.
    pub fn swap_remove(&mut self, index: usize) {
        let last = self.len - 1;
        let moved = (index < last).then(|| self.to_owned_record(last));
        self.vacate(last);
        self.len = last;
        if last.is_multiple_of(CHUNK_RECORDS) {
            self.chunks.pop();
        }
        if let Some(record) = moved {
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
        let chunk = self.chunks.get(number);
        let (bytes, len) = (&*chunk.buffer, chunk.len);
        prefetch(bytes.as_ptr());
        // The exact offset is in the first cache line, which has not arrived yet, so estimate it.
        let last = if index < self.len { CHUNK_RECORDS } else { index_in_chunk.max(1) };
        let estimate = HEADER_BYTES + (len - HEADER_BYTES) * index_in_chunk / last;
        prefetch(bytes.as_ptr().wrapping_add(estimate));
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len).map(|index| self.get(index))
    }

    /// An upper bound of the total length of the records.
    pub fn byte_len(&self) -> usize {
        self.inline_bytes + self.external.as_ref().map_or(0, |external| external.record_bytes)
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
            if index.is_multiple_of(CHUNK_RECORDS) && chunk.buffer.is_unique() {
                work.charge_move(chunk.len);
                chunk.reallocate(chunk.len);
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

    /// Copies the records that a clone shares.
    pub fn unshare(&mut self) {
        for index in 0..self.len {
            let chunk = self.chunks.get_mut(index / CHUNK_RECORDS);
            chunk.buffer_mut();
            if let RecordLocation::External(number) = chunk.get(index % CHUNK_RECORDS) {
                self.external_mut().get_mut(number);
            }
        }
    }

    /// Whether a record of `size` bytes goes into the chunk, in which `index` now takes `old_size`.
    #[inline]
    fn belongs_inline(&self, index: usize, old_size: usize, size: usize) -> bool {
        size < SPILLED_BYTES_MIN
            || size <= INLINE_BYTES_MAX && !self.is_cheaper_to_spill(index, old_size, size)
    }

    /// Whether the chunk would have to grow, and by more than its external records would take. Assumes
    /// that those and its future records have the same size as this one.
    fn is_cheaper_to_spill(&self, index: usize, old_size: usize, size: usize) -> bool {
        let (number, index_in_chunk) = (index / CHUNK_RECORDS, index % CHUNK_RECORDS);
        let Chunk { buffer, len } = self.chunks.get(number);
        let others_len = len - old_size;
        let used = (self.len - number * CHUNK_RECORDS).min(CHUNK_RECORDS);
        let unplaced = 1 + CHUNK_RECORDS - used;
        if others_len + size <= buffer.len() || others_len + unplaced * NUMBER_BYTES > buffer.len()
        {
            return false;
        }
        let others = (0..used).filter(|other| *other != index_in_chunk);
        let external = others.filter(|other| is_external(buffer, *other)).count();
        spilled_bytes(external + unplaced, size) < buffer_len(others_len + size) - buffer.len()
    }

    fn to_owned_record(&self, index: usize) -> OwnedRecord {
        let chunk = self.chunks.get(index / CHUNK_RECORDS);
        match chunk.get(index % CHUNK_RECORDS) {
            RecordLocation::Inline(range) => OwnedRecord::Copied(chunk.buffer[range].to_vec()),
            RecordLocation::External(number) => {
                OwnedRecord::Shared(self.external().get(number).clone())
            }
        }
    }

    /// Frees record `index`, except for its bytes in the chunk, which the caller must resize. Returns
    /// their number.
    fn release(&mut self, index: usize) -> usize {
        match self.chunks.get(index / CHUNK_RECORDS).get(index % CHUNK_RECORDS) {
            RecordLocation::Inline(range) => {
                self.inline_bytes -= range.len();
                range.len()
            }
            RecordLocation::External(number) => {
                let external = self.external_mut();
                external.remove(number);
                if external.is_empty() {
                    self.external = None;
                }
                NUMBER_BYTES
            }
        }
    }

    /// Replaces record `index`. Its neighbors move only if it changes its size in the chunk.
    fn store(&mut self, index: usize, record: OwnedRecord) {
        let (number, index_in_chunk) = (index / CHUNK_RECORDS, index % CHUNK_RECORDS);
        let old_size = self.release(index);
        let bytes = record.bytes();
        if self.belongs_inline(index, old_size, bytes.len()) {
            self.inline_bytes += bytes.len();
            self.chunks.get_mut(number).resize(index_in_chunk, bytes.len()).copy_from_slice(bytes);
        } else {
            self.store_external(index, record);
        }
    }

    /// Stores a record outside its chunk, at an index that was released.
    fn store_external(&mut self, index: usize, record: OwnedRecord) {
        let number_bytes = self.external_mut().add(record.into_shared()).to_le_bytes();
        let (chunk, index_in_chunk) =
            (self.chunks.get_mut(index / CHUNK_RECORDS), index % CHUNK_RECORDS);
        chunk.resize(index_in_chunk, NUMBER_BYTES).copy_from_slice(&number_bytes);
        let end = end_offset(&chunk.buffer, index_in_chunk) as u16;
        set_end(chunk.buffer_mut(), index_in_chunk, end | EXTERNAL_FLAG);
    }

    fn external(&self) -> &ExternalRecords {
        self.external.as_ref().expect("an external record exists")
    }

    fn external_mut(&mut self) -> &mut ExternalRecords {
        self.external.get_or_insert_default()
    }
}

/// A record on its way to an index. One that stays external is not copied.
enum OwnedRecord {
    Copied(Vec<u8>),
    Shared(Arc<[u8]>),
}

impl OwnedRecord {
    fn bytes(&self) -> &[u8] {
        match self {
            OwnedRecord::Copied(record) => record,
            OwnedRecord::Shared(record) => record,
        }
    }

    fn into_shared(self) -> Arc<[u8]> {
        match self {
            OwnedRecord::Copied(record) => record.into(),
            OwnedRecord::Shared(record) => record,
        }
    }
}

/// Up to 32 records.
#[derive(Clone, Debug)]
struct Chunk {
    /// Not a shared `Vec`, which would cost each lookup another cache miss.
    buffer: Arc<[u8]>,
    /// The bytes in use, including the header.
    len: usize,
}

/// The length of a buffer with room for `capacity` bytes that, with its reference count, fills a
/// size class of the allocator.
const fn buffer_len(capacity: usize) -> usize {
    size_class(size_of::<usize>() + capacity) - size_of::<usize>()
}

fn new_buffer(capacity: usize) -> Arc<[u8]> {
    const LEN_MAX: usize = buffer_len(HEADER_BYTES + CHUNK_RECORDS * INLINE_BYTES_MAX);
    static ZEROS: [u8; LEN_MAX] = [0; LEN_MAX];
    Arc::from(&ZEROS[..buffer_len(capacity)])
}

enum RecordLocation {
    /// In the chunk.
    Inline(Range<usize>),
    /// In `ExternalRecords`, under this number.
    External(u32),
}

#[inline]
fn flagged_end_offset(buffer: &[u8], index_in_chunk: usize) -> u16 {
    u16::from_le_bytes([buffer[2 * index_in_chunk], buffer[2 * index_in_chunk + 1]])
}

#[inline]
fn end_offset(buffer: &[u8], index_in_chunk: usize) -> usize {
    usize::from(flagged_end_offset(buffer, index_in_chunk) & !EXTERNAL_FLAG)
}

#[inline]
fn is_external(buffer: &[u8], index_in_chunk: usize) -> bool {
    flagged_end_offset(buffer, index_in_chunk) & EXTERNAL_FLAG != 0
}

fn set_end(buffer: &mut [u8], index_in_chunk: usize, end: u16) {
    buffer[2 * index_in_chunk..][..2].copy_from_slice(&end.to_le_bytes());
}

#[inline]
fn range_of(buffer: &[u8], index_in_chunk: usize) -> Range<usize> {
    let start =
        if index_in_chunk == 0 { HEADER_BYTES } else { end_offset(buffer, index_in_chunk - 1) };
    start..end_offset(buffer, index_in_chunk)
}

#[inline]
fn locate(buffer: &[u8], index_in_chunk: usize) -> RecordLocation {
    let range = range_of(buffer, index_in_chunk);
    if !is_external(buffer, index_in_chunk) {
        return RecordLocation::Inline(range);
    }
    let number = buffer[range].try_into().expect("an external record's number has four bytes");
    RecordLocation::External(u32::from_le_bytes(number))
}

impl Chunk {
    #[inline]
    fn get(&self, index_in_chunk: usize) -> RecordLocation {
        locate(&self.buffer, index_in_chunk)
    }

    /// Returns the shortest record without which a full chunk fits a smaller size class, if spilling it
    /// saves memory. This serves records of mixed sizes, for which the final length is hard to predict.
    fn record_to_spill(&self) -> Option<usize> {
        let saved_bytes = |size| buffer_len(self.len) - buffer_len(self.len + NUMBER_BYTES - size);
        let sizes = (0..CHUNK_RECORDS).map(|index| (range_of(&self.buffer, index).len(), index));
        let worthwhile = sizes.filter(|&(size, _)| {
            size >= SPILLED_BYTES_MIN && spilled_bytes(1, size) < saved_bytes(size)
        });
        worthwhile.min().map(|(_, index_in_chunk)| index_in_chunk)
    }

    /// Moves the chunk to a buffer of its own with room for `capacity` bytes.
    #[cold]
    fn reallocate(&mut self, capacity: usize) {
        let (old, len) = (core::mem::replace(&mut self.buffer, new_buffer(capacity)), self.len);
        self.buffer_mut()[..len].copy_from_slice(&old[..len]);
    }

    /// Returns the buffer for modification, with room for `len` bytes.
    #[inline]
    fn reserve(&mut self, len: usize) -> &mut [u8] {
        if len > self.buffer.len() || !self.buffer.is_unique() {
            self.reallocate(len.max(self.len));
        }
        Arc::get_mut(&mut self.buffer).expect("the buffer is not shared")
    }

    #[inline]
    fn buffer_mut(&mut self) -> &mut [u8] {
        self.reserve(0)
    }

    /// Adds a last record of `size` bytes and returns them.
    #[inline]
    fn append(&mut self, index_in_chunk: usize, size: usize, flag: u16) -> &mut [u8] {
        let (start, end) = (self.len, self.len + size);
        self.reserve(end);
        self.len = end;
        let buffer = self.buffer_mut();
        set_end(buffer, index_in_chunk, end as u16 | flag);
        &mut buffer[start..end]
    }

    /// Resizes a record to `size` inline bytes and returns them.
    fn resize(&mut self, index_in_chunk: usize, size: usize) -> &mut [u8] {
        let (range, old_len) = (range_of(&self.buffer, index_in_chunk), self.len);
        if size != range.len() {
            let (len, delta) = (old_len + size - range.len(), size.wrapping_sub(range.len()));
            let buffer = self.reserve(len);
            // The end offsets of unused records change too, but they are rewritten before use.
            for end in buffer[2 * index_in_chunk + 2..HEADER_BYTES].chunks_exact_mut(2) {
                let moved = u16::from_le_bytes([end[0], end[1]]).wrapping_add(delta as u16);
                end.copy_from_slice(&moved.to_le_bytes());
            }
            buffer.copy_within(range.end..old_len, range.start + size);
            self.len = len;
            if len < old_len && self.buffer.len() > 2 * len + 64 {
                self.reallocate(len + len / 8);
            }
        }
        let buffer = self.buffer_mut();
        set_end(buffer, index_in_chunk, (range.start + size) as u16);
        &mut buffer[range.start..][..size]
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
    fn get(&self, number: u32) -> &Arc<[u8]> {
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
        self.record_bytes += external_bytes(record.len());
        if let Some(number) = self.free.pop() {
            *self.records.get_mut(number as usize) = Some(record);
            return number;
        }
        self.records.push(Some(record));
        (self.records.len() - 1) as u32
    }

    fn remove(&mut self, number: u32) {
        self.free.push(number);
        let record = self.records.get_mut(number as usize).take();
        let record = record.expect("a number in use has a record");
        self.record_bytes -= external_bytes(record.len());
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

/// The allocation of an external record of `size` bytes, including its reference count.
fn external_bytes(size: usize) -> usize {
    size_class(size_of::<usize>() + size)
}

/// The memory for `count` external records of `size` bytes, including the list that holds them.
fn spilled_bytes(count: usize, size: usize) -> usize {
    size_of::<ExternalRecords>() + count * (size_of::<Option<Arc<[u8]>>>() + external_bytes(size))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    fn push(records: &mut Records, record: &[u8]) {
        records.push(record.len(), |bytes| bytes.copy_from_slice(record));
    }

    /// The bytes of the chunks and the external records, without estimating.
    fn allocated_bytes(records: &Records) -> usize {
        let chunks = records.chunks.iter().map(|chunk| size_of::<usize>() + chunk.buffer.len());
        let external = records.external.as_ref().map_or(0, |external| external.heap_bytes());
        chunks.sum::<usize>() + external
    }

    #[test]
    fn records_of_any_size_stay_tightly_packed() {
        const LEN: usize = 8 * CHUNK_RECORDS;
        let rng = &mut Rng::new(1);
        let mut overhead_percents = Vec::new();
        for size in (100..=INLINE_BYTES_MAX).step_by(3) {
            let (mut records, record) = (Records::default(), alloc::vec![7; size]);
            (0..LEN).for_each(|_| push(&mut records, &record));
            for _ in 0..LEN / 4 {
                records.swap_remove(rng.below(LEN));
                push(&mut records, &record);
                let index = rng.below(LEN);
                records.vacate(index);
                records.fill(index, record.clone());
            }
            overhead_percents.push(100 * allocated_bytes(&records) / (LEN * size) - 100);
        }
        let mean = overhead_percents.iter().sum::<usize>() / overhead_percents.len();
        assert!(mean <= 5, "{overhead_percents:?}");
    }

    #[test]
    fn records_and_their_clones_match_a_vector() {
        let rng = &mut Rng::new(2);
        for sizes in [1..40, 80..84, 500..520, 1..2 * INLINE_BYTES_MAX] {
            let (mut records, mut model) = (Records::default(), Vec::<Vec<u8>>::new());
            let mut clone = (records.clone(), model.clone());
            for step in 0..6000 {
                let record = alloc::vec![step as u8; sizes.start + rng.below(sizes.len())];
                let index = rng.below(model.len().max(1));
                let pushes_in_ten = [5, 1][step / 1000 % 2];
                if model.is_empty() || rng.below(10) < pushes_in_ten {
                    push(&mut records, &record);
                    model.push(record);
                    continue;
                }
                match rng.below(3) {
                    0 => {
                        records.swap_remove(index);
                        model.swap_remove(index);
                    }
                    1 => {
                        records.vacate(index);
                        records.fill(index, record.clone());
                        model[index] = record;
                    }
                    _ => {
                        let tail = Encoded::from_bytes(&record);
                        records.replace_tail(index, 1, &tail);
                        model[index].truncate(1);
                        tail.append(&mut model[index]);
                    }
                }
                if step % 50 == 0 {
                    assert!(records.iter().eq(&model) && clone.0.iter().eq(&clone.1));
                    assert!(records.byte_len() >= model.iter().map(Vec::len).sum());
                    clone = (records.clone(), model.clone());
                }
            }
            (0..model.len()).for_each(|_| records.swap_remove(0));
            assert_eq!((records.byte_len(), allocated_bytes(&records)), (0, 0));
        }
    }
}
