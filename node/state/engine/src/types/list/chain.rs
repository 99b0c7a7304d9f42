//! The quicklist encoding: a deque (the *chain*) of chunks, each about 8 KiB of listpack-encoded
//! elements.

use alloc::vec::Vec;

use super::chunk::{Chunk, stored_len};
use super::directory::{Directory, locate};
use crate::types::packed::Encoded;
use crate::types::size::with_allocation_slack;
use crate::types::{BYTES_PER_ALLOCATION, LazyFreeable};

/// Maximum encoded size of a chunk. A longer element gets its own chunk.
pub(super) const CHUNK_BYTES: usize = 8192;

/// Chunks in order, none of them empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Chain {
    chunks: Directory,
    len: usize,
    byte_len: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ChainPosition {
    /// Index of the chunk.
    pub chunk: usize,
    /// Index within the chunk.
    pub index: usize,
}

impl Chain {
    pub fn from_chunk(chunk: Chunk) -> Self {
        let (len, byte_len) = (chunk.len(), chunk.byte_len());
        Chain { chunks: Some(chunk).filter(|_| len > 0).into_iter().collect(), len, byte_len }
    }

    pub fn unshared_copy(&self) -> Chain {
        Chain { chunks: self.chunks.iter().cloned().collect(), ..*self }
    }

    pub fn to_chunk(&self) -> Chunk {
        let mut merged = Chunk::default();
        self.chunks.iter().for_each(|chunk| merged.append(chunk));
        merged
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the encoded size of all elements, including their trailing sizes.
    pub fn byte_len(&self) -> usize {
        self.byte_len
    }

    pub fn allocation_count(&self) -> usize {
        self.chunks.len()
    }

    pub fn shared_bytes(&self) -> usize {
        self.chunks.shared_bytes()
    }

    pub fn chunks(&self) -> impl DoubleEndedIterator<Item = &Chunk> {
        self.chunks.iter()
    }

    /// Estimates the heap memory used, in bytes.
    pub fn heap_bytes(&self) -> usize {
        // Each chunk has a reference count and a pointer in the directory.
        let overhead = size_of::<Chunk>() + 2 * size_of::<usize>();
        // Short elements fill their chunks up to a size class.
        let has_slack = self.byte_len > self.len * (CHUNK_BYTES / 16);
        let bytes = if has_slack { with_allocation_slack(self.byte_len) } else { self.byte_len };
        bytes + self.chunks.len() * overhead
    }

    pub fn push_back(&mut self, element: &Encoded<'_>) {
        match self.chunks.back_mut() {
            Some(last) if has_room(last, element) => last.push_back(element),
            full => {
                if let Some(last) = full {
                    last.shrink_to_fit();
                }
                self.chunks.push_back(chunk_with(element));
            }
        }
        self.count_added(element);
    }

    /// Appends `count` already encoded elements, which must fit in one chunk.
    pub fn append_packed(&mut self, packed: &[u8], count: usize) {
        match self.chunks.back_mut() {
            Some(last) if last.byte_len() + packed.len() <= CHUNK_BYTES => {
                last.append_packed(packed, count);
            }
            _ => self.chunks.push_back(Chunk::from_packed(packed, count)),
        }
        self.len += count;
        self.byte_len += packed.len();
    }

    /// Puts an element before the first.
    pub fn push_front(&mut self, element: &Encoded<'_>) {
        match self.chunks.front_mut() {
            Some(first) if has_room(first, element) => first.push_front(element),
            full => {
                if let Some(first) = full {
                    first.shrink_to_fit();
                }
                self.chunks.push_front(chunk_with(element));
            }
        }
        self.count_added(element);
    }

    /// Locates the element at `index`, which must be below `len()`. Scans from the nearer end.
    pub fn seek(&self, index: usize) -> ChainPosition {
        let lens = self.chunks.iter().map(Chunk::len);
        let (chunk, index) = locate(index, self.len, self.chunks.len(), lens);
        ChainPosition { chunk, index }
    }

    /// Puts an element before the one at this index, which is below `len()`.
    pub fn insert(&mut self, index: usize, element: &Encoded<'_>) {
        let ChainPosition { chunk: chunk_index, index } = self.seek(index);
        self.count_added(element);
        if has_room(&self.chunks[chunk_index], element) {
            let offset = self.chunks[chunk_index].seek(index);
            self.chunks[chunk_index].insert(offset, element);
        } else if index > 0 {
            self.split_and_insert(chunk_index, index, element);
        } else if chunk_index > 0 && has_room(&self.chunks[chunk_index - 1], element) {
            self.chunks[chunk_index - 1].push_back(element);
        } else {
            self.chunks.insert(chunk_index, chunk_with(element));
        }
    }

    /// Splits a full chunk and inserts an element between the halves.
    fn split_and_insert(&mut self, chunk_index: usize, index: usize, element: &Encoded<'_>) {
        let chunk = &mut self.chunks[chunk_index];
        let mut tail = chunk.split_off(chunk.seek(index), index);
        if has_room(chunk, element) {
            chunk.push_back(element);
        } else if has_room(&tail, element) {
            tail.push_front(element);
        } else {
            self.chunks.insert(chunk_index + 1, chunk_with(element));
            self.chunks.insert(chunk_index + 2, tail);
            return;
        }
        self.chunks.insert(chunk_index + 1, tail);
    }

    /// Replaces the element at this index, which is below `len()`.
    pub fn replace(&mut self, index: usize, element: &Encoded<'_>) {
        let position = self.seek(index);
        let chunk = &mut self.chunks[position.chunk];
        let offset = chunk.seek(position.index);
        let (old, new) = (chunk.next_offset(offset) - offset, stored_len(element));
        if chunk.len() == 1 || chunk.byte_len() - old + new <= CHUNK_BYTES {
            chunk.replace(offset, element);
            self.byte_len = self.byte_len - old + new;
        } else {
            drop(self.remove(index, 1));
            if index < self.len {
                self.insert(index, element);
            } else {
                self.push_back(element);
            }
        }
    }

    /// Removes `count` elements starting at `index`, which must be in bounds. Returns the chunks
    /// that were removed whole.
    pub fn remove(&mut self, index: usize, count: usize) -> RemovedChunks {
        if count == 0 {
            return RemovedChunks::default();
        }
        let ChainPosition { chunk: mut chunk_index, index } = self.seek(index);
        self.len -= count;
        let mut remaining = count;
        if index > 0 {
            let partial = remaining.min(self.chunks[chunk_index].len() - index);
            self.byte_len -= self.chunks[chunk_index].remove(index, partial);
            remaining -= partial;
            chunk_index += 1;
        }
        let (mut end, mut byte_len) = (chunk_index, 0);
        while let Some(chunk_to_drop) =
            self.chunks.get(end).filter(|chunk| chunk.len() <= remaining)
        {
            remaining -= chunk_to_drop.len();
            byte_len += chunk_to_drop.byte_len();
            end += 1;
        }
        self.byte_len -= byte_len;
        let chunks = self.chunks.take(chunk_index..end);
        if remaining > 0 {
            self.byte_len -= self.chunks[chunk_index].remove(0, remaining);
        }
        self.merge_with_next(chunk_index);
        if chunk_index > 0 {
            self.merge_with_next(chunk_index - 1);
        }
        RemovedChunks { chunks, byte_len }
    }

    /// Removes up to `limit` elements equal to `element`, counting from one end. Returns their
    /// number and the chunks that became empty.
    pub fn remove_equal(
        &mut self,
        element: &Encoded<'_>,
        limit: usize,
        backwards: bool,
    ) -> (usize, RemovedChunks) {
        // A chunk without a match is not borrowed mutably, which would copy it if it is shared.
        let (mut remaining, chunk_count, mut matching) = (limit, self.chunks.len(), Vec::new());
        let mut chunks = self.chunks.iter();
        for i in 0..chunk_count {
            let (index, chunk) = if backwards {
                (chunk_count - 1 - i, chunks.next_back())
            } else {
                (i, chunks.next())
            };
            let Some(chunk) = chunk.filter(|_| remaining > 0) else { break };
            let matches = chunk.offsets(0).filter(|&offset| chunk.equals_at(offset, element));
            let count = matches.take(remaining).count();
            if count > 0 {
                matching.push((index, count));
                remaining -= count;
            }
        }
        drop(chunks);
        for (index, count) in matching {
            self.byte_len -= self.chunks[index].remove_equal(element, count, backwards).0;
        }
        let removed = limit - remaining;
        if removed == 0 {
            return (0, RemovedChunks::default());
        }
        self.len -= removed;
        (removed, self.merge_all())
    }

    fn count_added(&mut self, element: &Encoded<'_>) {
        self.len += 1;
        self.byte_len += stored_len(element);
    }

    /// Merges a chunk with the next if they are small together.
    fn merge_with_next(&mut self, chunk_index: usize) {
        let Some(next) = self.chunks.get(chunk_index + 1) else { return };
        if self.chunks[chunk_index].byte_len() + next.byte_len() <= CHUNK_BYTES / 2 {
            let next = self.chunks.remove(chunk_index + 1);
            self.chunks[chunk_index].append(&next);
        }
    }

    /// Removes empty chunks and merges all small neighbors.
    fn merge_all(&mut self) -> RemovedChunks {
        let mut empty = RemovedChunks::default();
        // The size of the last chunk, because `back_mut` would copy that chunk if it is shared.
        let mut last_bytes = CHUNK_BYTES;
        for chunk in core::mem::take(&mut self.chunks).into_chunks() {
            if chunk.len() == 0 {
                empty.byte_len += chunk.heap_bytes();
                empty.chunks.push_back(chunk);
            } else if last_bytes + chunk.byte_len() <= CHUNK_BYTES / 2 {
                last_bytes += chunk.byte_len();
                self.chunks.back_mut().expect("a chunk precedes it").append(&chunk);
            } else {
                last_bytes = chunk.byte_len();
                self.chunks.push_back(chunk);
            }
        }
        empty
    }
}

/// Chunks removed from a list, for lazy freeing.
#[derive(Debug, Default)]
#[must_use = "dropping these may be slow; pass them to WriteCx::discard"]
pub struct RemovedChunks {
    chunks: Directory,
    /// Bytes of elements in them.
    byte_len: usize,
}

impl LazyFreeable for RemovedChunks {
    fn allocation_count(&self) -> usize {
        self.chunks.len() + self.byte_len / BYTES_PER_ALLOCATION
    }
}

fn has_room(chunk: &Chunk, element: &Encoded<'_>) -> bool {
    chunk.byte_len() + stored_len(element) <= CHUNK_BYTES
}

fn chunk_with(element: &Encoded<'_>) -> Chunk {
    let mut chunk = Chunk::default();
    chunk.push_back(element);
    chunk
}
