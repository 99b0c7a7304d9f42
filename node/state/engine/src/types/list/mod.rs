//! The list type.
//!
//! A short list is a listpack: one [`Chunk`] of encoded ("packed") elements. A long one is a
//! quicklist: a [`Chain`] of chunks.
//! Pushing and popping at either end takes constant time. Other operations scan from the nearer
//! end, first over chunks and then within one.
//!
//! Chunk boundaries are not observable, but the encoding is, and it follows Redis 7.2: a list
//! becomes a quicklist when it would exceed `list-max-listpack-size`, and a listpack again when
//! removals bring it down to half of that. The encoding depends only on element and byte counts,
//! not on the chunks.

mod chain;
mod chunk;
mod directory;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;

use self::chain::{CHUNK_BYTES, Chain, ChainPosition};
use self::chunk::Chunk;
use super::encoding::Encoding;
use super::packed::{Element, Encoded, LOADED_BYTES_MAX};
use crate::settings::Settings;
use crate::types::prefetch::prefetch_whole;

pub use self::chain::RemovedChunks;

/// Size of a listpack's header and terminator, in bytes.
const LISTPACK_OVERHEAD_BYTES: usize = 7;
/// A list larger than this is a quicklist even if the configured limit is an element count.
const SAFETY_LIMIT_BYTES: usize = 8192;

/// The threshold between the listpack and quicklist encodings.
#[derive(Clone, Copy, Debug)]
pub enum ListLimits {
    Bytes(usize),
    Elements(usize),
}

impl ListLimits {
    pub fn new(settings: &Settings) -> Self {
        match settings.list_node_size {
            size @ 0.. => Self::Elements((size as usize).max(1)),
            class => Self::Bytes(2048 << class.unsigned_abs().min(5)),
        }
    }

    fn are_exceeded_by(self, bytes: usize, elements: usize) -> bool {
        match self {
            Self::Bytes(limit) => bytes > limit,
            Self::Elements(limit) => bytes > SAFETY_LIMIT_BYTES || elements > limit,
        }
    }

    /// Returns whether a quicklist is small enough to convert back to a listpack.
    fn allow_listpack(self, bytes: usize, elements: usize) -> bool {
        match self {
            Self::Bytes(limit) => bytes <= limit / 2,
            Self::Elements(limit) => elements <= limit / 2 && bytes <= LOADED_BYTES_MAX,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The first element: `LEFT`.
    Front,
    /// The last element: `RIGHT`.
    Back,
}

#[derive(Clone, Debug)]
pub struct List {
    repr: Repr,
}

#[derive(Clone, Debug)]
enum Repr {
    Listpack(Chunk),
    Quicklist(Box<Chain>),
}

impl Default for List {
    fn default() -> Self {
        List { repr: Repr::Listpack(Chunk::default()) }
    }
}

impl List {
    /// Prefetches the data that `self` points to. `self` should already be cached.
    #[inline]
    pub fn prefetch(&self) {
        match &self.repr {
            Repr::Listpack(chunk) => chunk.prefetch(),
            Repr::Quicklist(chain) => prefetch_whole::<Chain>(chain),
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        match &self.repr {
            Repr::Listpack(chunk) => chunk.len(),
            Repr::Quicklist(chain) => chain.len(),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Converts to a quicklist if adding `texts` will exceed the limit. As in Redis, only their raw
    /// lengths count.
    pub fn convert_for_elements<'a>(
        &mut self,
        texts: impl Iterator<Item = &'a [u8]>,
        limits: ListLimits,
    ) {
        let Repr::Listpack(chunk) = &self.repr else { return };
        let start = (chunk.byte_len() + LISTPACK_OVERHEAD_BYTES, chunk.len());
        let (bytes, elements) =
            texts.fold(start, |(bytes, count), text| (bytes + text.len(), count + 1));
        if limits.are_exceeded_by(bytes, elements) {
            self.convert_to_quicklist();
        }
    }

    /// Converts back to a listpack if removals have made the list small enough.
    pub fn convert_to_listpack_if_small(&mut self, limits: ListLimits) {
        let Repr::Quicklist(chain) = &self.repr else { return };
        if limits.allow_listpack(chain.byte_len() + LISTPACK_OVERHEAD_BYTES, chain.len()) {
            self.repr = Repr::Listpack(chain.to_chunk());
        }
    }

    /// Converts to a quicklist. Also used to restore the encoding from a snapshot.
    pub fn convert_to_quicklist(&mut self) {
        if let Repr::Listpack(chunk) = &mut self.repr {
            self.repr = Repr::Quicklist(Box::new(Chain::from_chunk(core::mem::take(chunk))));
        }
    }

    /// Adds an element at one of the ends.
    pub fn push(&mut self, end: End, text: &[u8]) {
        let element = Encoded::from_bytes(text);
        match (&mut self.repr, end) {
            (Repr::Listpack(chunk), End::Front) => chunk.push_front(&element),
            (Repr::Listpack(chunk), End::Back) => chunk.push_back(&element),
            (Repr::Quicklist(chain), End::Front) => chain.push_front(&element),
            (Repr::Quicklist(chain), End::Back) => chain.push_back(&element),
        }
    }

    /// Appends `count` elements in canonical listpack encoding, including their trailing sizes.
    pub fn append_packed(&mut self, packed: &[u8], count: usize) {
        match &mut self.repr {
            Repr::Listpack(chunk) => chunk.append_packed(packed, count),
            Repr::Quicklist(chain) if count == 1 || packed.len() <= CHUNK_BYTES => {
                chain.append_packed(packed, count);
            }
            Repr::Quicklist(chain) => {
                let chunk = Chunk::from_packed(packed, count);
                let elements = chunk.offsets(0).map(|offset| Encoded::new(chunk.read(offset)));
                elements.for_each(|element| chain.push_back(&element));
            }
        }
    }

    /// Iterates over the listpack-encoded elements from `index` on, in runs of arbitrary length.
    /// Yields the bytes and element count of each run.
    pub fn packed_runs(&self, index: usize) -> impl Iterator<Item = (&[u8], usize)> {
        self.chunks_from(index).map(|(chunk, first)| (chunk.packed(first), chunk.len() - first))
    }

    pub fn get(&self, index: usize) -> Option<Element<'_>> {
        if index < self.len() { self.range(index, 1).next() } else { None }
    }

    /// Replaces the element at `index`, which must be below `len()`.
    pub fn replace(&mut self, index: usize, text: &[u8]) {
        let element = Encoded::from_bytes(text);
        match &mut self.repr {
            Repr::Listpack(chunk) => chunk.replace(chunk.seek(index), &element),
            Repr::Quicklist(chain) => chain.replace(index, &element),
        }
    }

    /// Inserts an element before `index`, or appends it if `index` is `len()`.
    pub fn insert(&mut self, index: usize, text: &[u8]) {
        if index == self.len() {
            return self.push(End::Back, text);
        }
        let element = Encoded::from_bytes(text);
        match &mut self.repr {
            Repr::Listpack(chunk) => chunk.insert(chunk.seek(index), &element),
            Repr::Quicklist(chain) => chain.insert(index, &element),
        }
    }

    /// Removes `count` elements starting at `index`. The range must be in bounds.
    pub fn remove(&mut self, index: usize, count: usize) -> RemovedChunks {
        assert!(index + count <= self.len(), "the range must be within the list");
        if count == 0 {
            return RemovedChunks::default();
        }
        match &mut self.repr {
            Repr::Listpack(chunk) => {
                chunk.remove(index, count);
                RemovedChunks::default()
            }
            Repr::Quicklist(chain) => chain.remove(index, count),
        }
    }

    /// Removes up to `limit` elements equal to `text`, counting from one end, and returns their
    /// number.
    pub fn remove_equal(&mut self, text: &[u8], limit: usize, from: End) -> (usize, RemovedChunks) {
        let (element, backwards) = (Encoded::from_bytes(text), from == End::Back);
        match &mut self.repr {
            Repr::Listpack(chunk) => {
                (chunk.remove_equal(&element, limit, backwards).1, RemovedChunks::default())
            }
            Repr::Quicklist(chain) => chain.remove_equal(&element, limit, backwards),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = Element<'_>> {
        self.range(0, self.len())
    }

    /// Iterates over up to `count` elements starting at `index`.
    pub fn range(&self, index: usize, count: usize) -> impl Iterator<Item = Element<'_>> {
        let count = count.min(self.len().saturating_sub(index));
        self.chunks_from(index)
            .flat_map(|(chunk, first)| chunk.offsets(first).map(|offset| chunk.read(offset)))
            .take(count)
    }

    /// All elements from the last to the first.
    pub fn iter_backwards(&self) -> impl Iterator<Item = Element<'_>> {
        let chunks = self.chunks().rev();
        chunks.flat_map(|chunk| chunk.offsets_backwards().map(|offset| chunk.read(offset)))
    }

    /// Iterates over the indexes of elements equal to `text`, from one end, examining at most
    /// `limit` elements.
    pub fn positions(&self, text: &[u8], from: End, limit: usize) -> impl Iterator<Item = usize> {
        let element = Encoded::from_bytes(text);
        let (forwards, backwards) = match from {
            End::Front => (Some(self.chunks()), None),
            End::Back => (None, Some(self.chunks().rev())),
        };
        let forwards = forwards.into_iter().flatten().flat_map(move |chunk| {
            chunk.offsets(0).map(move |offset| chunk.equals_at(offset, &element))
        });
        let backwards = backwards.into_iter().flatten().flat_map(move |chunk| {
            chunk.offsets_backwards().map(move |offset| chunk.equals_at(offset, &element))
        });
        let last = self.len().wrapping_sub(1);
        let equal = forwards.chain(backwards).take(limit).enumerate().filter(|(_, equal)| *equal);
        equal.map(move |(step, _)| if from == End::Front { step } else { last - step })
    }

    /// Returns a copy that shares no storage. `LREM` could otherwise allocate a whole list, although
    /// it needs no memory budget.
    #[must_use]
    pub fn unshared_copy(&self) -> List {
        match &self.repr {
            Repr::Listpack(_) => self.clone(),
            Repr::Quicklist(chain) => List { repr: Repr::Quicklist(chain.unshared_copy().into()) },
        }
    }

    pub fn encoding(&self) -> Encoding {
        match &self.repr {
            Repr::Listpack(_) => Encoding::Listpack,
            Repr::Quicklist(_) => Encoding::Quicklist,
        }
    }

    pub fn memory_bytes(&self) -> usize {
        match &self.repr {
            Repr::Listpack(chunk) => chunk.heap_bytes(),
            Repr::Quicklist(chain) => size_of::<Chain>() + chain.heap_bytes(),
        }
    }

    /// An upper bound of the size of the RDB encoding. Two nodes hold at least 8 KiB.
    pub fn encoded_bytes(&self) -> usize {
        super::size::FRAME_BYTES + self.byte_len() + self.byte_len() / 128
    }

    pub fn allocation_count(&self) -> usize {
        match &self.repr {
            Repr::Listpack(_) => 1,
            Repr::Quicklist(chain) => chain.allocation_count(),
        }
    }

    /// Returns the bytes that are shared with a clone, and that a rewrite of the list would copy.
    pub fn shared_bytes(&self) -> usize {
        match &self.repr {
            Repr::Listpack(_) => 0,
            Repr::Quicklist(chain) => chain.shared_bytes(),
        }
    }

    /// Returns the encoded size of all elements, including their trailing sizes.
    pub fn byte_len(&self) -> usize {
        match &self.repr {
            Repr::Listpack(chunk) => chunk.byte_len(),
            Repr::Quicklist(chain) => chain.byte_len(),
        }
    }

    /// Iterates over the chunks from element `index` on, each with its first index in that range.
    fn chunks_from(&self, index: usize) -> impl Iterator<Item = (&Chunk, usize)> {
        let ChainPosition { chunk, mut index } = match &self.repr {
            Repr::Quicklist(chain) if index < chain.len() => chain.seek(index),
            _ => ChainPosition { chunk: 0, index: index.min(self.len()) },
        };
        self.chunks().skip(chunk).map(move |chunk| (chunk, core::mem::take(&mut index)))
    }

    fn chunks(&self) -> impl DoubleEndedIterator<Item = &Chunk> {
        let (packed, chain) = match &self.repr {
            Repr::Listpack(chunk) => (Some(chunk), None),
            Repr::Quicklist(chain) => (None, Some(chain)),
        };
        packed.into_iter().chain(chain.into_iter().flat_map(|chain| chain.chunks()))
    }
}
