//! Encodes a large value incrementally.
//!
//! The output is byte-identical to that of [`save_value`](super::save_value), except that large
//! strings are not compressed. Encoding can pause after any element. The value must not change in
//! between, so a concurrent write keeps a copy of the old value; see `keyspace::saving`.

use alloc::vec::Vec;

use super::output::{Dialect, Output, SaveOptions};
use super::save::{save_as, type_in_dialect};
use super::{hash, kind, list, set, set_with_ttls, sorted_set};
use crate::keyspace::boxed::Cursor;
use crate::keyspace::{Entry, StringRef, ValueRef};
use crate::types::{Encoding, List};

/// Values with at most this many allocations are encoded in one step.
const ALLOCATIONS_MAX: usize = 16;
/// Bytes of a string copied per step.
const STEP_STRING_BYTES: usize = 1 << 18;
/// A step ends after this many elements or bytes.
const STEP_ELEMENTS_MAX: usize = 1000;
const STEP_BYTES_MAX: usize = 1 << 16;

/// Returns whether a value is large enough to need incremental encoding.
pub(crate) fn is_large(value: ValueRef<'_>) -> bool {
    // A few allocations can still hold very long elements. One allocation is a compact encoding.
    let exceeds = |allocations: usize, allocations_max: usize, bytes: &dyn Fn() -> usize| {
        allocations > allocations_max || allocations > 1 && bytes() > STEP_STRING_BYTES
    };
    match value {
        ValueRef::String(StringRef::Integer(_)) => false,
        ValueRef::String(StringRef::Bytes(bytes)) => bytes.len() > STEP_STRING_BYTES,
        ValueRef::List(list) => {
            list.allocation_count() > ALLOCATIONS_MAX || list.byte_len() > STEP_STRING_BYTES
        }
        ValueRef::Set(set) => {
            exceeds(set.allocation_count(), ALLOCATIONS_MAX, &|| set.memory_bytes())
        }
        ValueRef::SortedSet(set) => {
            exceeds(set.allocation_count(), 10 * ALLOCATIONS_MAX, &|| set.memory_bytes())
        }
        ValueRef::Hash(hash) => {
            exceeds(hash.allocation_count(), ALLOCATIONS_MAX, &|| hash.memory_bytes())
        }
        ValueRef::Boxed(boxed) => {
            exceeds(boxed.0.allocation_count(), ALLOCATIONS_MAX, &|| boxed.0.memory_bytes())
        }
    }
}

/// Progress of encoding one value incrementally.
#[derive(Debug, Default)]
pub(crate) struct IncrementalWriter {
    stage: Stage,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Start,
    /// Copying a string, from this offset.
    Bytes(usize),
    /// Counting a list's nodes from element `next`. The count precedes them in the format.
    Counting { next: usize, count: u64 },
    /// Writing a list's nodes, from this element.
    Nodes(usize),
    /// Writing a collection, from this element.
    Elements(usize),
    /// Writing a boxed value, from this position.
    Boxed(Cursor),
}

impl IncrementalWriter {
    /// Appends the next part of an entry's value. Returns true when the value is complete.
    pub(crate) fn write_with(
        &mut self,
        entry: &Entry,
        options: SaveOptions<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        let out = &mut Output::with_options(out, options);
        let stage = core::mem::take(&mut self.stage);
        let next = match (entry.value(), stage) {
            (ValueRef::String(StringRef::Bytes(bytes)), stage) => write_string(bytes, &stage, out),
            (ValueRef::List(list), stage) if list.encoding() == Encoding::Quicklist => {
                write_list(list, &stage, out)
            }
            (ValueRef::Boxed(boxed), stage) => {
                let from = if let Stage::Boxed(cursor) = &stage { Some(cursor) } else { None };
                let kind = type_in_dialect(out.dialect, entry);
                boxed.0.save_part(kind, from, STEP_BYTES_MAX, out).map(Stage::Boxed)
            }
            (value, Stage::Elements(from)) => write_elements(value, from, out),
            (value, _) => begin_elements(value, entry, out),
        };
        self.stage = next.unwrap_or_default();
        matches!(self.stage, Stage::Start)
    }
}

fn write_string(bytes: &[u8], stage: &Stage, out: &mut Output<'_>) -> Option<Stage> {
    let from = if let Stage::Bytes(from) = stage {
        *from
    } else {
        out.length(bytes.len() as u64);
        0
    };
    let end = (from + STEP_STRING_BYTES).min(bytes.len());
    out.bytes.extend_from_slice(&bytes[from..end]);
    (end < bytes.len()).then_some(Stage::Bytes(end))
}

fn write_list(list: &List, stage: &Stage, out: &mut Output<'_>) -> Option<Stage> {
    let from = match *stage {
        Stage::Nodes(from) => from,
        Stage::Counting { next, count } if next >= list.len() => {
            out.length(count);
            0
        }
        Stage::Counting { next, count } => {
            let (next, counted) = list::count_nodes(list, next, 8 * STEP_BYTES_MAX);
            return Some(Stage::Counting { next, count: count + counted });
        }
        _ => return Some(Stage::Counting { next: 0, count: 0 }),
    };
    let next = list::save_nodes(list, from, STEP_BYTES_MAX, out);
    (next < list.len()).then_some(Stage::Nodes(next))
}

/// Writes the header of a table-encoded collection. Any other value is small and is written whole.
fn begin_elements(value: ValueRef<'_>, entry: &Entry, out: &mut Output<'_>) -> Option<Stage> {
    match (value, type_in_dialect(out.dialect, entry)) {
        (ValueRef::Set(set), kind::SET) => set::save_len(set, out),
        (ValueRef::Set(set), kind::SET_TTL) => set_with_ttls::save_header(set, out),
        (ValueRef::SortedSet(set), kind::SORTED_SET) => out.length(set.len() as u64),
        (ValueRef::Hash(hash), kind::HASH | kind::HASH_TTL) => {
            hash::save_earliest_expiry(hash, out);
            out.length(hash.len() as u64);
        }
        (_, kind) => {
            save_as(kind, entry, out);
            return None;
        }
    }
    Some(Stage::Elements(0))
}

fn write_elements(value: ValueRef<'_>, from: usize, out: &mut Output<'_>) -> Option<Stage> {
    let byte_limit = out.bytes.len() + STEP_BYTES_MAX;
    let (mut next, len) = (from, value.len());
    // Elements may be long, so few are written at a time. Seeking in a sorted set is not O(1).
    let stride = if matches!(value, ValueRef::SortedSet(_)) { 4 } else { 1 };
    while next < len.min(from + STEP_ELEMENTS_MAX) && out.bytes.len() < byte_limit {
        let mut end = len.min(next + stride);
        match value {
            ValueRef::Set(set) if set.is_timed() && out.dialect == Dialect::Newest => {
                set_with_ttls::save_members(set, next..end, out);
            }
            ValueRef::Set(set) => (next..end).for_each(|index| out.element(set.member(index))),
            ValueRef::Hash(hash) => hash::save_records(hash, next..end, out),
            // Descending order, as in `save_value`.
            ValueRef::SortedSet(set) => set.descend(len - end, len - next, |member, score| {
                if out.bytes.len() < byte_limit {
                    sorted_set::save_member(member, score, out);
                } else {
                    end -= 1;
                }
            }),
            _ => unreachable!("other types have stages of their own"),
        }
        next = end;
    }
    (next < len).then_some(Stage::Elements(next))
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::keyspace::boxed::Boxed;
    use crate::keyspace::rdb::save_value;
    use crate::keyspace::{Content, KeyHasher, Value, ValueBuilder};
    use crate::settings::Settings;
    use crate::types::stream::StreamLimits;
    use crate::types::stream::{Stream, StreamId};
    use crate::types::{Element, End};

    /// Checks that incremental and one-step encoding produce the same bytes.
    fn assert_same_output(value: Value) {
        let entry = Entry::new(b"key", Content::Owned(value), None);
        assert!(is_large(entry.value()), "the test value must be large");
        let (mut whole, mut incremental, mut steps) = (Vec::new(), Vec::new(), 1);
        save_value(&entry, &mut whole);
        let mut writer = IncrementalWriter::default();
        while !writer.write_with(&entry, SaveOptions::default(), &mut incremental) {
            steps += 1;
        }
        assert!(steps > 2, "a large value takes several steps");
        assert!(whole == incremental, "{:?}", entry.value().type_name());
    }

    #[test]
    fn incremental_output_matches_one_step_output() {
        let builder = ValueBuilder::new(&KeyHasher::new([7; 16]));
        let text = |n: usize| format!("element-{n}-{}", "x".repeat(n % 97)).into_bytes();
        assert_same_output(Value::String(crate::keyspace::StringValue::Bytes(
            alloc::vec![b'x'; 1 << 20],
        )));
        let mut list = builder.new_list(Encoding::Quicklist);
        let mut set = builder.new_set(Encoding::Hashtable);
        let mut set_with_ttls = builder.new_set(Encoding::Hashtable);
        let mut hash = builder.new_hash(Encoding::Hashtable);
        let mut hash_with_ttls = builder.new_hash(Encoding::Hashtable);
        let mut sorted_set = crate::types::SortedSet::default();
        for n in 0..20_000 {
            list.push(End::Back, &text(n));
            builder.set_insert(&mut set, Element::from_bytes(&text(n)));
            builder.hash_insert(&mut hash, &text(n), &text(n + 1), None);
            let expire_at_ms = (n % 3 == 0).then_some(5_000_000 + n as u64);
            builder.hash_insert(&mut hash_with_ttls, &text(n), &text(n + 1), expire_at_ms);
            builder.set_insert(&mut set_with_ttls, Element::from_bytes(&text(n)));
            builder.set_member_expiry(&mut set_with_ttls, &text(n), expire_at_ms);
            builder.zset_insert(&mut sorted_set, false, &text(n), (n % 100) as f64);
        }
        assert_same_output(Value::List(list));
        assert_same_output(Value::Set(set));
        assert_same_output(Value::Set(set_with_ttls));
        assert_same_output(Value::Hash(hash));
        assert_same_output(Value::Hash(hash_with_ttls));
        assert_same_output(Value::SortedSet(sorted_set));
        let (mut stream, limits) = (Stream::default(), StreamLimits::new(&Settings::default()));
        for n in 1..20_000 {
            let id = StreamId { ms: n, seq: 0 };
            let value = text(n as usize);
            let pairs = [(Element::from_bytes(b"field"), Element::from_bytes(&value))];
            stream.push(id, pairs.into_iter(), value.len() as u64 + 5, limits);
        }
        assert_same_output(Boxed::new(stream).into_value());
    }
}
