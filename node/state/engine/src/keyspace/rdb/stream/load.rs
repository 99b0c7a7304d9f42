//! Decodes RDB streams; see [`super`] for the format. A node's *master* ID and fields are those
//! that its entries are encoded relative to, as in Redis.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::ACTIVE_TIMES;
use crate::keyspace::rdb::input::{Input, LengthForm};
use crate::keyspace::rdb::record::AUXILIARY;
use crate::keyspace::rdb::{RdbError, kind, listpack};
use crate::types::Element;
use crate::types::stream::{Group, Node, Producers, Stream, StreamId, listpack_element_count};

const BAD_NODE: RdbError = RdbError::Corrupt("stream node");
const BAD_GROUP: RdbError = RdbError::Corrupt("consumer group");

/// Reads a stream. `version` is its type byte.
pub(crate) fn load(version: u8, input: &mut Input<'_>) -> Result<Stream, RdbError> {
    let mut stream = Stream::default();
    (0..input.count()?).try_for_each(|_| load_next_node(&mut stream, input))?;
    load_metadata(version, &mut stream, input)?;
    Ok(stream)
}

/// Reads what follows the nodes of a stream: its IDs, consumer groups and producers. It can be
/// repeated after [`RdbError::Truncated`], because the groups are added last.
pub(crate) fn load_metadata(
    version: u8,
    stream: &mut Stream,
    input: &mut Input<'_>,
) -> Result<(), RdbError> {
    let len = input.length()?;
    let last_id = load_id(input)?;
    if len != stream.len() || stream.last_id() > last_id {
        return Err(RdbError::Corrupt("stream"));
    }
    stream.set_last_id(last_id);
    stream.set_entries_added(len);
    if version != kind::STREAM_5_0 {
        load_id(input)?;
        stream.set_max_deleted_id(load_id(input)?);
        stream.set_entries_added(input.length()?);
    }
    let (count, form) = input.count_with_form()?;
    let mut groups = Vec::new();
    for _ in 0..count {
        groups.push((input.string()?, load_group(version, input, stream)?));
    }
    if version == kind::STREAM_7_0 && form == LengthForm::Padded64 {
        load_active_times(input, groups.iter_mut().map(|(_, group)| group))?;
    }
    if matches!(version, kind::STREAM_8_6 | kind::STREAM_8_8) {
        load_producers(input, stream)?;
    }
    if !groups.into_iter().all(|(name, group)| stream.add_group(&name, group)) {
        return Err(BAD_GROUP);
    }
    Ok(())
}

/// Reads a node and appends it to a stream, whose last id becomes that of its last live entry.
pub(crate) fn load_next_node(stream: &mut Stream, input: &mut Input<'_>) -> Result<(), RdbError> {
    let master = (*input.string()?).try_into().map_err(|_| BAD_NODE)?;
    let master = StreamId::from_bytes(master);
    let listpack_bytes = input.string()?;
    // A decoded element is many times larger than a short encoded one.
    if listpack_bytes.len() > 1 << 20
        && listpack::Elements::new(&listpack_bytes)?.map_while(Result::ok).count()
            > input.decompression_budget / size_of::<Element>()
    {
        return Err(RdbError::TooLarge);
    }
    let elements: Vec<_> = listpack::Elements::new(&listpack_bytes)?.collect::<Result<_, _>>()?;
    let node = load_node(master, &elements, listpack_bytes.len())?;
    if stream.push_node(master, node) { Ok(()) } else { Err(BAD_NODE) }
}

/// Reads the auxiliary field that follows a stream and holds its consumers' active times.
fn load_active_times<'g>(
    input: &mut Input<'_>,
    groups: impl Iterator<Item = &'g mut Group>,
) -> Result<(), RdbError> {
    const CORRUPT: RdbError = RdbError::Corrupt("consumer active times");
    if input.byte()? != AUXILIARY || *input.string()? != *ACTIVE_TIMES {
        return Err(CORRUPT);
    }
    let times = input.string()?;
    let (times, rest) = times.as_chunks::<8>();
    let mut times = times.iter().map(|time| i64::from_le_bytes(*time));
    for group in groups {
        let names: Vec<Vec<u8>> =
            group.consumers().map(|consumer| consumer.name().to_vec()).collect();
        for name in names {
            let consumer = group.consumer_mut(&name).expect("the consumer was just listed");
            consumer.active_at_ms = times.next().ok_or(CORRUPT)?;
        }
    }
    if times.next().is_none() && rest.is_empty() { Ok(()) } else { Err(CORRUPT) }
}

/// Reads the deduplication state of idempotent producers.
pub(super) fn load_producers(input: &mut Input<'_>, stream: &mut Stream) -> Result<(), RdbError> {
    const BAD_PRODUCERS: RdbError = RdbError::Corrupt("stream producers");
    let (duration_s, iids_max) = (input.length()?, input.length()?);
    if !(1..=86_400).contains(&duration_s) || !(1..=10_000).contains(&iids_max) {
        return Err(BAD_PRODUCERS);
    }
    let mut producers = Producers::default();
    producers.configure(duration_s, iids_max as usize);
    for _ in 0..input.count()? {
        let producer = input.string()?;
        let entries = (0..input.count()?)
            .map(|_| Ok((input.string()?.as_ref().into(), load_id(input)?)))
            .collect::<Result<_, RdbError>>()?;
        if !producers.restore(&producer, entries) {
            return Err(BAD_PRODUCERS);
        }
    }
    producers.added = input.length()?;
    producers.duplicates = input.length()?;
    stream.with_producers(|existing| *existing = producers);
    Ok(())
}

/// Reads a group's `entries_read`. It can wrap around, so negative values other than -1 are valid.
pub(super) fn load_entries_read(input: &mut Input<'_>) -> Result<Option<i64>, RdbError> {
    Ok(Some(input.length()? as i64).filter(|entries_read| *entries_read != -1))
}

pub(super) fn load_id(input: &mut Input<'_>) -> Result<StreamId, RdbError> {
    Ok(StreamId { ms: input.length()?, seq: input.length()? })
}

/// A cursor over the decoded elements of a node's listpack.
struct ElementCursor<'a, 'e> {
    rest: &'e [Element<'a>],
}

impl<'a, 'e> ElementCursor<'a, 'e> {
    fn integer(&mut self) -> Result<i64, RdbError> {
        match self.take(1)? {
            [Element::Integer(value)] => Ok(*value),
            _ => Err(BAD_NODE),
        }
    }

    /// Reads a count, which must not exceed the number of remaining elements.
    fn count(&mut self) -> Result<usize, RdbError> {
        let count = usize::try_from(self.integer()?).map_err(|_| BAD_NODE)?;
        if count <= self.rest.len() { Ok(count) } else { Err(BAD_NODE) }
    }

    fn take(&mut self, count: usize) -> Result<&'e [Element<'a>], RdbError> {
        let (elements, rest) = self.rest.split_at_checked(count).ok_or(BAD_NODE)?;
        self.rest = rest;
        Ok(elements)
    }
}

fn load_node(
    master: StreamId,
    elements: &[Element<'_>],
    listpack_bytes: usize,
) -> Result<Node, RdbError> {
    let mut cursor = ElementCursor { rest: elements };
    let (live, deleted) = (cursor.count()?, cursor.count()?);
    let count = cursor.count()?;
    let fields = cursor.take(count)?;
    if cursor.integer()? != 0 || live + deleted == 0 {
        return Err(BAD_NODE);
    }
    let mut node = Node::new(fields.iter().copied());
    // A buffer that doubles and then shrinks leaves a gap that is too small for the next one. With
    // large entries, that could exhaust an address space in which the stream had fitted.
    node.grow_to(listpack_bytes);
    let mut last = None;
    for _ in 0..live + deleted {
        let live_before = node.live_count();
        let id = load_entry(master, &mut cursor, fields, &mut node)?;
        if id < master || last.is_some_and(|last| id <= last) {
            return Err(BAD_NODE);
        }
        // After `XSETID`, an entry can have a lower ID than a deleted one before it.
        if node.live_count() > live_before {
            last = Some(id);
        }
    }
    if cursor.rest.is_empty() && node.live_count() == live as u64 {
        Ok(node)
    } else {
        Err(BAD_NODE)
    }
}

/// Reads an entry into its node, and returns its id.
fn load_entry(
    master: StreamId,
    cursor: &mut ElementCursor<'_, '_>,
    master_fields: &[Element<'_>],
    node: &mut Node,
) -> Result<StreamId, RdbError> {
    let flags = cursor.integer()?;
    let (deleted, has_master_fields) = match flags {
        0..=3 => (flags & 1 != 0, flags & 2 != 0),
        _ => return Err(BAD_NODE),
    };
    let (ms, seq) = (cursor.integer()? as u64, cursor.integer()? as u64);
    let id = StreamId { ms: master.ms.wrapping_add(ms), seq: master.seq.wrapping_add(seq) };
    let offset = node.end_offset();
    let count = if has_master_fields { master_fields.len() } else { cursor.count()? };
    if has_master_fields {
        let values = cursor.take(count)?;
        let pairs = master_fields.iter().copied().zip(values.iter().copied());
        node.push(master, id, pairs);
    } else {
        let pairs = cursor.take(count.checked_mul(2).ok_or(BAD_NODE)?)?;
        node.push(master, id, pairs.as_chunks::<2>().0.iter().map(|pair| (pair[0], pair[1])));
    }
    if deleted {
        node.delete(offset);
    }
    let elements = listpack_element_count(count, has_master_fields);
    if cursor.integer()? == elements as i64 { Ok(id) } else { Err(BAD_NODE) }
}

fn load_group(version: u8, input: &mut Input<'_>, stream: &Stream) -> Result<Group, RdbError> {
    let last_id = load_id(input)?;
    let entries_read = if version == kind::STREAM_5_0 {
        stream.entries_up_to(last_id)
    } else {
        load_entries_read(input)?
    };
    let mut group = Group::new(last_id, entries_read);
    let mut pending = BTreeMap::new();
    for _ in 0..input.count()? {
        let id = StreamId::from_bytes(input.array()?);
        let delivery = (i64::from_le_bytes(input.array()?), input.length()?);
        if pending.insert(id, delivery).is_some() {
            return Err(BAD_GROUP);
        }
    }
    for _ in 0..input.count()? {
        load_consumer(version, input, &mut group, &mut pending)?;
    }
    if version == kind::STREAM_8_8 {
        for _ in 0..input.count()? {
            let id = StreamId::from_bytes(input.array()?);
            let (_, deliveries) = pending.remove(&id).ok_or(BAD_GROUP)?;
            group.release(id, deliveries);
        }
    }
    if pending.is_empty() { Ok(group) } else { Err(BAD_GROUP) }
}

/// Reads a consumer and assigns its pending entries to it. `pending` maps the IDs that have no
/// owner yet to their delivery time in milliseconds and delivery count.
fn load_consumer(
    version: u8,
    input: &mut Input<'_>,
    group: &mut Group,
    pending: &mut BTreeMap<StreamId, (i64, u64)>,
) -> Result<(), RdbError> {
    let name: Vec<u8> = input.string()?.into_owned();
    let seen_at_ms = i64::from_le_bytes(input.array()?);
    // Older formats have no active time, so use the seen time.
    let active_at_ms = match version {
        kind::STREAM_5_0 | kind::STREAM_7_0 => seen_at_ms,
        _ => i64::from_le_bytes(input.array()?),
    };
    if !group.add_consumer(&name, seen_at_ms) {
        return Err(BAD_GROUP);
    }
    group.consumer_mut(&name).expect("the consumer was just added").active_at_ms = active_at_ms;
    for _ in 0..input.count()? {
        let id = StreamId::from_bytes(input.array()?);
        let (at_ms, deliveries) = pending.remove(&id).ok_or(BAD_GROUP)?;
        group.deliver(id, &name, at_ms, deliveries);
    }
    Ok(())
}
