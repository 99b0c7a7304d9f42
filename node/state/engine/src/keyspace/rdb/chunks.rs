//! Splits a large value into chunks that can be decoded one at a time.
//!
//! ```text
//! string       total length │ chunk length │ bytes
//! list         node count │ nodes, encoded as in an RDB file (type 18)
//! set          1 if all are integers, else 0 │ [earliest expiration] │ member count │ members
//! hash         [earliest expiration] │ field count │ fields and values
//! sorted set   member count │ members and scores, in descending order
//! boxed type   defined by the type; for streams, see `stream/chunks.rs`
//! ```
//!
//! Slot migration uses this format; it is not part of RDB. A value is the concatenation of its
//! chunks. Every prefix is itself a valid value, so a snapshot can contain a partly loaded one.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::input::Input;
use super::load::require_non_empty;
use super::output::{Output, StepLimit};
use super::{RdbError, hash, kind, list, set, set_with_ttls, sorted_set, type_of};
use crate::keyspace::boxed::{Boxed, Cursor, Purpose};
use crate::keyspace::{Entry, StringRef, StringValue, Value, ValueBuilder, ValueMut, ValueRef};
use crate::types::{Encoding, Hash, List, Set, SortedSet};

/// A chunk ends after this many elements or bytes, but has at least one element.
const CHUNK_ELEMENTS_MAX: usize = 256;
const CHUNK_BYTES_MAX: usize = 1 << 15;
const STRING_CHUNK_BYTES: usize = 1 << 17;

/// Returns whether a value is too large to encode in one step and supports chunking.
pub(crate) fn needs_chunks(value: ValueRef<'_>) -> bool {
    super::is_large(value)
        && match value {
            ValueRef::String(_) | ValueRef::Boxed(_) => true,
            ValueRef::List(list) => list.encoding() == Encoding::Quicklist,
            ValueRef::Set(set) => set.encoding() != Encoding::Listpack,
            ValueRef::SortedSet(set) => !set.is_listpack(),
            ValueRef::Hash(hash) => !hash.is_listpack(),
        }
}

/// Progress of encoding a value in chunks.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChunkWriter {
    /// Number of elements or bytes written.
    offset: usize,
    /// The position within a boxed value.
    boxed: Option<Cursor>,
}

impl ChunkWriter {
    /// Whether nothing has been written yet.
    pub(crate) fn is_at_start(&self) -> bool {
        self.offset == 0 && self.boxed.is_none()
    }

    /// Appends the next chunk. The value must satisfy [`needs_chunks`] and must not change between
    /// calls. Returns the number of elements written and whether this was the last chunk.
    pub(crate) fn write(
        &mut self,
        entry: &Entry,
        limit: &StepLimit,
        out: &mut Vec<u8>,
    ) -> (usize, bool) {
        save_header(entry, out);
        let (out, from) = (&mut Output::with_limit(out, limit), self.offset);
        let (end, len) = match entry.value() {
            ValueRef::String(StringRef::Integer(_)) => unreachable!("integers are never chunked"),
            ValueRef::String(StringRef::Bytes(bytes)) => {
                let end = bytes.len().min(from + STRING_CHUNK_BYTES);
                out.length(bytes.len() as u64);
                out.plain(&bytes[from..end]);
                self.offset = if end < bytes.len() { end } else { 0 };
                return (1, end == bytes.len());
            }
            ValueRef::List(list) => {
                let (_, nodes) = list::count_nodes(list, from, CHUNK_BYTES_MAX);
                out.length(nodes);
                (list::save_nodes(list, from, CHUNK_BYTES_MAX, out), list.len())
            }
            ValueRef::Set(set) => write_elements(set.len(), from, limit, out, |indexes, out| {
                if set.is_timed() {
                    set_with_ttls::save_members(set, indexes, out);
                } else {
                    indexes.for_each(|index| out.element(set.member(index)));
                }
            }),
            ValueRef::Hash(hash) => write_elements(hash.len(), from, limit, out, |indexes, out| {
                hash::save_records(hash, indexes, out);
            }),
            ValueRef::SortedSet(set) => {
                write_elements(set.len(), from, limit, out, |indexes, out| {
                    let len = set.len();
                    set.descend(len - indexes.end, len - indexes.start, |member, score| {
                        sorted_set::save_member(member, score, out);
                    });
                })
            }
            ValueRef::Boxed(boxed) => {
                let (count, next) = boxed.0.save_chunk(self.boxed.as_ref(), CHUNK_BYTES_MAX, out);
                self.boxed = next;
                return (count, self.boxed.is_none());
            }
        };
        self.offset = if end < len { end } else { 0 };
        (end - from, end >= len)
    }
}

type IndexRange = core::ops::Range<usize>;

/// Appends a chunk's element count and elements. Returns the end index of the chunk and the total
/// length.
fn write_elements(
    len: usize,
    from: usize,
    limit: &StepLimit,
    out: &mut Output<'_>,
    mut save: impl FnMut(IndexRange, &mut Output<'_>),
) -> (usize, usize) {
    let mut elements = Vec::new();
    let mut next = from;
    // One at a time, because elements may be long.
    while next < len.min(from + CHUNK_ELEMENTS_MAX)
        && (elements.len() < CHUNK_BYTES_MAX || next == from)
    {
        save(next..next + 1, &mut Output::with_limit(&mut elements, limit));
        next += 1;
    }
    out.length((next - from) as u64);
    out.bytes.extend_from_slice(&elements);
    (next, len)
}

/// Appends the chunk header that precedes the element count.
fn save_header(entry: &Entry, out: &mut Vec<u8>) {
    match entry.value() {
        ValueRef::Set(set) => {
            out.push(u8::from(set.encoding() == Encoding::Intset));
            if set.is_timed() {
                out.extend_from_slice(&set.earliest_ms().unwrap_or(0).to_le_bytes());
            }
        }
        ValueRef::Hash(hash) => hash::save_earliest_expiry(hash, &mut Output::new(out, None)),
        _ => {}
    }
}

/// Returns the type byte of a value's chunks.
pub(crate) fn chunk_type(entry: &Entry) -> u8 {
    match entry.value() {
        ValueRef::Boxed(boxed) => boxed.0.rdb_type(Purpose::Chunks),
        _ => type_of(entry),
    }
}

/// Creates a value from its first chunk.
///
/// # Errors
/// Fails if the input is not a valid chunk of type `kind`.
pub(crate) fn load_first_chunk(
    kind: u8,
    string_bytes_max: usize,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<Value, RdbError> {
    match kind {
        kind::STRING => {
            let len = usize::try_from(input.length()?).unwrap_or(usize::MAX);
            let bytes = input.string()?;
            // The declared length is only a capacity hint.
            let mut string = Vec::with_capacity(len.min(string_bytes_max).max(bytes.len()));
            string.extend_from_slice(&bytes);
            Ok(Value::String(StringValue::Bytes(string)))
        }
        kind::LIST => {
            let mut list = builder.new_list(Encoding::Quicklist);
            load_list(&mut list, input)?;
            Ok(Value::List(require_non_empty(list)?))
        }
        kind::SET | kind::SET_TTL => {
            let is_intset = input.clone().byte()? == 1;
            let encoding = if is_intset { Encoding::Intset } else { Encoding::Hashtable };
            let mut set = builder.new_set(encoding);
            load_set(kind, &mut set, input, builder)?;
            Ok(Value::Set(require_non_empty(set)?))
        }
        kind::HASH | kind::HASH_TTL => {
            let mut hash = builder.new_hash(Encoding::Hashtable);
            load_hash(kind, &mut hash, input)?;
            Ok(Value::Hash(require_non_empty(hash)?))
        }
        kind::SORTED_SET => {
            let mut set = SortedSet::default();
            sorted_set::load_members(kind, input.count()?, &mut set, input, builder)?;
            Ok(Value::SortedSet(require_non_empty(set)?))
        }
        _ => {
            let mut boxed = Boxed::for_rdb_type(kind, input.clone())?;
            if !has_chunk_type(&boxed, kind) {
                return Err(RdbError::UnknownType(kind));
            }
            boxed.0.load_chunk(input)?;
            Ok(boxed.into_value())
        }
    }
}

/// Appends a later chunk to a partly loaded collection. For strings, use [`load_string_chunk`].
///
/// # Errors
/// Fails if the input is not a valid chunk or does not match the value's type and encoding.
pub(crate) fn load_next_chunk(
    kind: u8,
    entry: &mut Entry,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<(), RdbError> {
    const MISMATCH: RdbError = RdbError::Corrupt("chunk order");
    match kind {
        kind::LIST => {
            let list = entry.collection_mut::<List>().ok_or(MISMATCH)?;
            if list.encoding() != Encoding::Quicklist {
                return Err(MISMATCH);
            }
            load_list(list, input)
        }
        kind::SET | kind::SET_TTL => {
            load_set(kind, entry.collection_mut::<Set>().ok_or(MISMATCH)?, input, builder)
        }
        kind::HASH | kind::HASH_TTL => {
            let hash = entry.collection_mut::<Hash>().ok_or(MISMATCH)?;
            if hash.is_listpack() { Err(MISMATCH) } else { load_hash(kind, hash, input) }
        }
        kind::SORTED_SET => {
            let set = entry.collection_mut::<SortedSet>().ok_or(MISMATCH)?;
            sorted_set::load_members(kind, input.count()?, set, input, builder)
        }
        _ => match entry.value_mut() {
            Some(ValueMut::Boxed(boxed)) if has_chunk_type(boxed, kind) => {
                boxed.0.load_chunk(input)
            }
            _ => Err(MISMATCH),
        },
    }
}

fn has_chunk_type(boxed: &Boxed, kind: u8) -> bool {
    boxed.0.rdb_type(Purpose::Chunks) == kind
}

/// Returns the bytes in a later chunk of a string.
///
/// # Errors
/// Fails if the input is not a valid string chunk.
pub(crate) fn load_string_chunk<'a>(input: &mut Input<'a>) -> Result<Cow<'a, [u8]>, RdbError> {
    input.length()?;
    input.string()
}

fn load_list(list: &mut List, input: &mut Input<'_>) -> Result<(), RdbError> {
    (0..input.count()?).try_for_each(|_| list::load_node(list, input))
}

fn load_set(
    kind: u8,
    set: &mut Set,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<(), RdbError> {
    if (input.byte()? == 1) != (set.encoding() == Encoding::Intset)
        || set.encoding() == Encoding::Listpack
    {
        return Err(RdbError::Corrupt("set of integers"));
    }
    if kind == kind::SET_TTL {
        return set_with_ttls::load_members(set, input, builder);
    }
    set::load_members_into(set, input, builder)
}

fn load_hash(kind: u8, hash: &mut Hash, input: &mut Input<'_>) -> Result<(), RdbError> {
    let has_ttls = kind == kind::HASH_TTL;
    let earliest_ms = if has_ttls { u64::from_le_bytes(input.array()?) } else { 0 };
    let count = input.count()?;
    hash::load_fields(kind, earliest_ms, count, hash, input)
}
