//! The items of an outbox, in the form in which they are stored, sent and logged.
//!
//! ```text
//! batch     (sequence number (u64) | length (u32) | item)…
//! item      0 | (field (u8) | length (u32) | value)…      a record: the fields of a stream entry
//!           1 | sequence number (u64) | shard ID          a barrier
//!           2                                             a barrier that no longer applies
//! ```
//!
//! Integers are little-endian.

use alloc::boxed::Box;
use alloc::vec::Vec;

const RECORD: u8 = 0;
const BARRIER: u8 = 1;
pub(super) const NOTHING: &[u8] = &[2];

/// The events that concern no single key.
pub(crate) const FLUSH: &str = "flush";
pub(crate) const RESET: &str = "reset";
pub(crate) const GAP: &str = "gap";

/// The size of an item's sequence number and length in a batch.
pub(super) const HEADER_BYTES: usize = 12;

#[derive(Clone, Copy, Debug)]
pub(super) enum Field {
    Key = 0,
    Event = 1,
    Type = 2,
    Time = 3,
    Expires = 4,
    Value = 5,
}

const FIELD_NAMES: [&str; 6] = ["key", "event", "type", "time", "expires", "value"];

pub(crate) enum Item<'a> {
    Record(Fields<'a>),
    /// The following items wait until the stream has this item of another shard.
    Barrier {
        source: &'a str,
        sequence: u64,
    },
    Nothing,
}

impl<'a> Item<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        match bytes.split_first()? {
            (&RECORD, mut rest) => {
                let mut fields = Fields { pairs: [(&[], &[]); FIELD_NAMES.len()], len: 0 };
                while let Some((field, tail)) = rest.split_first() {
                    let (name, value);
                    (name, (value, rest)) =
                        (FIELD_NAMES.get(usize::from(*field))?, split_value(tail)?);
                    *fields.pairs.get_mut(fields.len)? = (name.as_bytes(), value);
                    fields.len += 1;
                }
                (fields.len > 0).then_some(Item::Record(fields))
            }
            (&BARRIER, rest) => {
                let (sequence, source) = rest.split_first_chunk()?;
                let source = str::from_utf8(source).ok()?;
                Some(Item::Barrier { source, sequence: u64::from_le_bytes(*sequence) })
            }
            _ => (bytes == NOTHING).then_some(Item::Nothing),
        }
    }
}

/// The names and values of a record.
pub(crate) struct Fields<'a> {
    pairs: [(&'a [u8], &'a [u8]); FIELD_NAMES.len()],
    len: usize,
}

impl<'a> Fields<'a> {
    pub(crate) fn pairs(&self) -> &[(&'a [u8], &'a [u8])] {
        &self.pairs[..self.len]
    }
}

/// Encodes a record. Fields without a value are left out.
pub(super) fn record(fields: &[(Field, Option<&[u8]>)]) -> Box<[u8]> {
    let present = || fields.iter().filter_map(|(field, value)| Some((*field, (*value)?)));
    let mut bytes = Vec::with_capacity(1 + present().map(|(_, it)| 5 + it.len()).sum::<usize>());
    bytes.push(RECORD);
    for (field, value) in present() {
        bytes.push(field as u8);
        push_value(value, &mut bytes);
    }
    bytes.into()
}

/// Encodes a record of [`FLUSH`], [`RESET`] or [`GAP`].
pub(crate) fn marker(event: &str, now_ms: u64) -> Box<[u8]> {
    let mut digits = itoa::Buffer::new();
    let time = digits.format(now_ms).as_bytes();
    record(&[(Field::Event, Some(event.as_bytes())), (Field::Time, Some(time))])
}

pub(crate) fn is_gap(item: &[u8]) -> bool {
    let gap = (&b"event"[..], GAP.as_bytes());
    matches!(Item::parse(item), Some(Item::Record(fields)) if fields.pairs[0] == gap)
}

pub(super) fn barrier(source: &str, sequence: u64) -> Box<[u8]> {
    [&[BARRIER][..], &sequence.to_le_bytes(), source.as_bytes()].concat().into()
}

/// Returns the shard for which `item` waits, if it is a barrier.
pub(super) fn awaited_shard(item: &[u8]) -> Option<&str> {
    match item.starts_with(&[BARRIER]).then(|| Item::parse(item))?? {
        Item::Barrier { source, .. } => Some(source),
        Item::Record(_) | Item::Nothing => None,
    }
}

pub(super) fn append_to_batch(sequence: u64, item: &[u8], batch: &mut Vec<u8>) {
    batch.extend_from_slice(&sequence.to_le_bytes());
    push_value(item, batch);
}

/// Returns the sequence number and the bytes of a batch's first item, and the rest of the batch.
pub(crate) fn split_batch(batch: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    let (sequence, rest) = batch.split_first_chunk()?;
    let (item, rest) = split_value(rest)?;
    Some((u64::from_le_bytes(*sequence), item, rest))
}

fn push_value(value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&(value.len() as u32).to_le_bytes());
    out.extend_from_slice(value);
}

fn split_value(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}
