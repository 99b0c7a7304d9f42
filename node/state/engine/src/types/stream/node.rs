//! A stream node: consecutive entries packed into one buffer.
//!
//! ```text
//! node      master field count │ master field … │ entry …
//! entry     size │ flags (u8) │ milliseconds - master's │ sequence - master's │ content │
//!           size, with its bytes reversed
//! content   value …                           if the entry's field names are the master fields
//!           pair count │ (field │ value) …    otherwise
//! ```
//!
//! The *master entry* is the first entry added to the node. Its ID is the node's key, and entries
//! with the same field names do not repeat them. Numbers are varints ([`super::varint`]); fields
//! and values are listpack elements. The size appears on both sides of an entry, so a node can be
//! traversed in either direction. As in Redis, a deleted entry is only flagged and stays until its
//! node is removed.
//!
//! Redis stores the same data in a listpack with a few more numbers. The size of that listpack
//! decides when a node is full, which approximate trimming exposes, so the node tracks it.

use alloc::vec::Vec;

use quoris_types::size_class;

use super::StreamId;
use super::varint::{self, unzigzag, zigzag};
use crate::types::packed::element::{decode_first, size_of_first};
use crate::types::packed::{Element, Encoded, trailer_len};

/// Entry flags, with Redis's values.
const DELETED: u8 = 1;
const SAME_FIELDS: u8 = 2;

/// Size of a listpack's header and terminator, in bytes.
const LISTPACK_OVERHEAD_BYTES: u64 = 7;

/// About what an entry takes in addition to its fields and values. If it takes more, the buffer may
/// double.
const ENTRY_OVERHEAD_BYTES: usize = 16;
const DOUBLED_BYTES_MAX: usize = 256;

/// Consecutive entries of a stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    bytes: Vec<u8>,
    /// Size of the equivalent listpack's elements, excluding the two entry counts.
    listpack_element_bytes: u64,
    entries_offset: u32,
    live_count: u32,
    deleted_count: u32,
}

impl Node {
    /// A node without entries whose master has these fields.
    pub fn new<'a>(fields: impl ExactSizeIterator<Item = Element<'a>>) -> Node {
        let mut bytes = Vec::new();
        let mut listpack = listpack_integer_size(fields.len() as i64) + listpack_integer_size(0);
        varint::push(fields.len() as u64, &mut bytes);
        for field in fields {
            listpack += push_element(field, &mut bytes);
        }
        let entries_offset = bytes.len() as u32;
        Node { bytes, listpack_element_bytes: listpack, entries_offset, ..Node::default() }
    }

    /// Returns the number of entries that are not deleted.
    pub fn live_count(&self) -> u64 {
        self.live_count.into()
    }

    /// How many entries were deleted and are still in the buffer.
    pub fn deleted_count(&self) -> u64 {
        self.deleted_count.into()
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// How many bytes the node would take as a listpack.
    pub fn listpack_bytes(&self) -> u64 {
        let counts = listpack_integer_size(self.live_count.into())
            + listpack_integer_size(self.deleted_count.into());
        LISTPACK_OVERHEAD_BYTES + counts + self.listpack_element_bytes
    }

    /// Raises the capacity to exactly `bytes`, unless it is higher.
    pub fn grow_to(&mut self, bytes: usize) {
        self.bytes.reserve_exact(bytes.saturating_sub(self.bytes.len()));
    }

    /// Makes room for an entry whose fields and values have `bytes` bytes. A short node doubles, and a
    /// longer one grows by size classes.
    pub fn reserve_entry(&mut self, bytes: usize) {
        let (len, size) = (self.bytes.len(), bytes + ENTRY_OVERHEAD_BYTES);
        if len + size > self.bytes.capacity() {
            self.grow_to(size_class(len + size.max(len.min(DOUBLED_BYTES_MAX))));
        }
    }

    /// Releases the spare capacity of a full node.
    pub fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
    }

    pub fn master_fields(&self) -> impl ExactSizeIterator<Item = Element<'_>> {
        let (count, offset) = varint::read(&self.bytes, 0);
        let mut rest = &self.bytes[offset..];
        (0..count as usize).map(move |_| take_element(&mut rest))
    }

    /// All entries, deleted ones too, of the node whose master has this id.
    pub fn entries(&self, master: StreamId) -> impl Iterator<Item = Entry<'_>> {
        let mut offset = self.start_offset();
        core::iter::from_fn(move || {
            if offset == self.end_offset() {
                return None;
            }
            let (entry, next) = self.read(master, offset);
            offset = next;
            Some(entry)
        })
    }

    /// Returns the offset of the first entry.
    pub fn start_offset(&self) -> usize {
        self.entries_offset as usize
    }

    /// Returns the offset after the last entry.
    pub fn end_offset(&self) -> usize {
        self.bytes.len()
    }

    /// Appends an entry; `master` is the id of the node's first one.
    pub fn push<'a>(
        &mut self,
        master: StreamId,
        id: StreamId,
        pairs: impl ExactSizeIterator<Item = (Element<'a>, Element<'a>)> + Clone,
    ) {
        let same_fields = self.has_fields(pairs.clone().map(|(field, _)| field));
        let (ms, seq) = (id.ms.wrapping_sub(master.ms), id.seq.wrapping_sub(master.seq) as i64);
        let count = pairs.len();
        let start = self.bytes.len();
        let flags = if same_fields { SAME_FIELDS } else { 0 };
        // Reserve one byte for the size. `close_entry` widens it for a long entry.
        self.bytes.extend_from_slice(&[0, flags]);
        varint::push(ms, &mut self.bytes);
        varint::push(zigzag(seq), &mut self.bytes);
        self.listpack_element_bytes += listpack_integer_size(flags.into())
            + listpack_integer_size(ms as i64)
            + listpack_integer_size(seq)
            + listpack_integer_size(listpack_element_count(count, same_fields) as i64);
        if !same_fields {
            varint::push(count as u64, &mut self.bytes);
            self.listpack_element_bytes += listpack_integer_size(count as i64);
        }
        for (field, value) in pairs {
            if !same_fields {
                self.listpack_element_bytes += push_element(field, &mut self.bytes);
            }
            self.listpack_element_bytes += push_element(value, &mut self.bytes);
        }
        self.close_entry(start);
        self.live_count += 1;
    }

    /// Writes the size before and after the entry that starts at `start`.
    fn close_entry(&mut self, start: usize) {
        let (mut size, len) = varint::encode((self.bytes.len() - start - 1) as u64);
        let size = &mut size[..len];
        if len == 1 {
            self.bytes[start] = size[0];
        } else {
            self.bytes.splice(start..=start, size.iter().copied());
        }
        size.reverse();
        self.bytes.extend_from_slice(size);
    }

    /// Whether the master has these fields.
    fn has_fields<'a>(&self, fields: impl ExactSizeIterator<Item = Element<'a>>) -> bool {
        let (count, mut offset) = varint::read(&self.bytes, 0);
        count == fields.len() as u64
            && fields.map(Encoded::new).all(|field| {
                let same_fields = field.is_prefix_of(&self.bytes[offset..]);
                offset += field.len();
                same_fields
            })
    }

    /// Decodes the entry at `offset`, and returns it with the offset of the next.
    #[inline]
    pub fn read(&self, master: StreamId, offset: usize) -> (Entry<'_>, usize) {
        let (size, body) = varint::read(&self.bytes, offset);
        let end = body + size as usize;
        let flags = self.bytes[body];
        let (ms, seq_offset) = varint::read(&self.bytes, body + 1);
        let (seq, pairs_offset) = varint::read(&self.bytes, seq_offset);
        let id = StreamId {
            ms: master.ms.wrapping_add(ms),
            seq: master.seq.wrapping_add(unzigzag(seq) as u64),
        };
        let next = end + (body - offset);
        let rest = &self.bytes[pairs_offset..end];
        (Entry { id, flags, rest, master: &self.bytes[..self.start_offset()] }, next)
    }

    /// Returns the offset of the entry before `offset`.
    #[inline]
    pub fn previous_offset(&self, offset: usize) -> usize {
        let (size, end) = varint::read_backwards(&self.bytes, offset);
        end - size as usize - (offset - end)
    }

    /// The id of the last entry, deleted or not.
    pub fn last_id(&self, master: StreamId) -> StreamId {
        self.read(master, self.previous_offset(self.end_offset())).0.id
    }

    /// Returns the offset of the live entry with this ID.
    pub fn find(&self, master: StreamId, id: StreamId) -> Option<usize> {
        let mut offset = self.start_offset();
        while offset < self.end_offset() {
            let (entry, next) = self.read(master, offset);
            if entry.id >= id && !entry.is_deleted() {
                return (entry.id == id).then_some(offset);
            }
            offset = next;
        }
        None
    }

    /// Flags the live entry at `offset` as deleted.
    pub fn delete(&mut self, offset: usize) {
        let (_, body) = varint::read(&self.bytes, offset);
        assert_eq!(self.bytes[body] & DELETED, 0, "an entry is deleted once");
        self.bytes[body] |= DELETED;
        self.live_count -= 1;
        self.deleted_count += 1;
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    pub id: StreamId,
    flags: u8,
    /// The node's encoded master fields.
    master: &'a [u8],
    /// The entry's encoded values, with their fields unless those are the master's.
    rest: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Returns the Redis flags: 1 for deleted, 2 for having the master's fields.
    pub(crate) fn flags(&self) -> u8 {
        self.flags
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.flags & DELETED != 0
    }

    /// Whether its fields are those of its node's master.
    pub(crate) fn has_master_fields(&self) -> bool {
        self.flags & SAME_FIELDS != 0
    }

    /// Its fields with their values, in the order in which they were given.
    #[inline]
    pub fn pairs(&self) -> Pairs<'a> {
        let from = if self.has_master_fields() { self.master } else { self.rest };
        let (remaining, offset) = varint::read(from, 0);
        let remaining = remaining as usize;
        if self.has_master_fields() {
            Pairs { fields: Some(&self.master[offset..]), rest: self.rest, remaining }
        } else {
            Pairs { fields: None, rest: &self.rest[offset..], remaining }
        }
    }
}

/// Fields with their values.
#[derive(Clone, Debug)]
pub struct Pairs<'a> {
    /// The fields, if they are the master's.
    fields: Option<&'a [u8]>,
    rest: &'a [u8],
    remaining: usize,
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (Element<'a>, Element<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        let field = take_element(self.fields.as_mut().unwrap_or(&mut self.rest));
        Some((field, take_element(&mut self.rest)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining, Some(self.remaining))
    }
}

impl ExactSizeIterator for Pairs<'_> {}

#[inline]
fn take_element<'a>(rest: &mut &'a [u8]) -> Element<'a> {
    let (element, size) = decode_first(rest);
    debug_assert_eq!(size, size_of_first(rest));
    *rest = &rest[size..];
    element
}

/// Appends an element, and returns how many bytes of a listpack it would take.
#[inline]
fn push_element(element: Element<'_>, out: &mut Vec<u8>) -> u64 {
    let encoded = Encoded::new(element);
    encoded.append(out);
    listpack_size(encoded.len())
}

fn listpack_integer_size(value: i64) -> u64 {
    listpack_size(Encoded::new(Element::Integer(value)).len())
}

fn listpack_size(encoded: usize) -> u64 {
    (encoded + trailer_len(encoded)) as u64
}

/// Returns the number of listpack elements in an entry, excluding the trailing count itself.
pub(crate) const fn listpack_element_count(pairs: usize, same_fields: bool) -> usize {
    if same_fields { 3 + pairs } else { 4 + 2 * pairs }
}
