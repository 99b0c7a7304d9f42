//! RDB encoding of sets. The width of the member count marks the set's encoding; see [`super`].

use super::duplicate_filter::DuplicateFilter;
use super::input::{Input, LengthForm};
use super::load::{require_non_empty, require_unique};
use super::output::{Output, save_length_32, save_length_64};
use super::{RdbError, kind, listpack};
use crate::keyspace::ValueBuilder;
use crate::types::{Element, Encoding, Set};

/// Larger counts need the 32-bit form anyway, so it cannot mark the encoding.
const MARKABLE_LEN_MAX: usize = (1 << 14) - 1;

/// The type byte of a set.
pub(super) fn type_of(set: &Set) -> u8 {
    if set.is_timed() {
        return kind::SET_TTL;
    }
    let is_long = set.encoding() == Encoding::Listpack && set.len() > MARKABLE_LEN_MAX;
    if is_long { kind::SET_LISTPACK } else { kind::SET }
}

/// Appends a set with type byte `kind`.
pub(super) fn save(set: &Set, kind: u8, out: &mut Output<'_>) {
    if kind == kind::SET {
        save_len(set, out);
        return set.iter().for_each(|member| out.element(member));
    }
    out.string_with(|bytes| {
        let mut listpack = listpack::Listpack::new(bytes);
        set.iter().for_each(|member| listpack.push(member));
        listpack.finish();
    });
}

/// Appends the member count, in the length form that marks the set's encoding.
pub(super) fn save_len(set: &Set, out: &mut Output<'_>) {
    match set.encoding() {
        Encoding::Listpack => save_length_32(set.len() as u32, out.bytes),
        Encoding::Intset => save_length_64(set.len() as u64, out.bytes),
        _ => out.length(set.len() as u64),
    }
}

/// Reads a set with type byte `kind`.
///
/// # Errors
/// Fails if the input is truncated or is not a valid, non-empty set.
pub(super) fn load(
    kind: u8,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<Set, RdbError> {
    let set = match kind {
        kind::SET => load_member_list(input, builder)?,
        kind::SET_INTEGERS => load_intset(&input.string()?, builder)?,
        _ => load_listpack(input, builder)?,
    };
    require_non_empty(set)
}

fn load_member_list(input: &mut Input<'_>, builder: &ValueBuilder) -> Result<Set, RdbError> {
    let (count, form) = input.count_with_form()?;
    let encoding = match form {
        LengthForm::Plain => Encoding::Hashtable,
        LengthForm::Padded32 => Encoding::Listpack,
        LengthForm::Padded64 => Encoding::Intset,
    };
    let mut set = builder.new_set(encoding);
    let size = if encoding == Encoding::Listpack { encoded_size(count, input)? } else { 0 };
    builder.set_reserve(&mut set, input.capacity_hint(count), size);
    let mut filter = DuplicateFilter::new(Some(count), builder);
    for _ in 0..count {
        let text = input.rdb_string()?;
        insert_unique(&mut set, text.element(), &mut filter, builder)?;
    }
    Ok(set)
}

/// Returns the encoded size of the next `count` strings, as an estimate of their size in memory.
fn encoded_size(count: usize, input: &Input<'_>) -> Result<usize, RdbError> {
    let mut lookahead = input.clone();
    (0..count).try_for_each(|_| lookahead.skip_string())?;
    Ok(input.len() - lookahead.len())
}

/// Reads a member count and that many members into a large set.
pub(super) fn load_members_into(
    set: &mut Set,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<(), RdbError> {
    let count = input.count()?;
    let mut filter = DuplicateFilter::new(Some(count), builder);
    (0..count)
        .try_for_each(|_| insert_unique(set, input.rdb_string()?.element(), &mut filter, builder))
}

fn load_listpack(input: &mut Input<'_>, builder: &ValueBuilder) -> Result<Set, RdbError> {
    let mut set = builder.new_set(Encoding::Listpack);
    let bytes = input.rdb_string()?.into_bytes();
    let members = listpack::Elements::new(&bytes)?;
    let mut filter = DuplicateFilter::new(members.len(), builder);
    members
        .into_iter()
        .try_for_each(|member| insert_unique(&mut set, member?, &mut filter, builder))?;
    Ok(set)
}

/// Adds a member. Fails if it is a duplicate.
#[inline]
fn insert_unique(
    set: &mut Set,
    member: Element<'_>,
    filter: &mut DuplicateFilter<'_>,
    builder: &ValueBuilder,
) -> Result<(), RdbError> {
    let is_new = match set.encoding() {
        Encoding::Listpack if filter.insert_if_certainly_new(member) => {
            builder.set_append_unchecked(set, member)
        }
        Encoding::Intset if matches!(member, Element::Bytes(_)) => {
            return Err(RdbError::Corrupt("set of integers"));
        }
        _ => builder.set_insert(set, member),
    };
    require_unique(is_new)
}

/// Reads Redis's intset format: width, count, and the integers in ascending order.
fn load_intset(bytes: &[u8], builder: &ValueBuilder) -> Result<Set, RdbError> {
    const CORRUPT: RdbError = RdbError::Corrupt("set of integers");
    let Some(([a, b, c, d, count @ ..], encoded)) = bytes.split_first_chunk::<8>() else {
        return Err(CORRUPT);
    };
    let width = u32::from_le_bytes([*a, *b, *c, *d]) as usize;
    let count = u32::from_le_bytes(*count) as usize;
    if !matches!(width, 2 | 4 | 8) || count.checked_mul(width) != Some(encoded.len()) {
        return Err(CORRUPT);
    }
    let mut set = builder.new_set(Encoding::Intset);
    let mut last = None;
    for bytes_le in encoded.chunks_exact(width) {
        let value = match *bytes_le {
            [a, b] => i16::from_le_bytes([a, b]).into(),
            [a, b, c, d] => i32::from_le_bytes([a, b, c, d]).into(),
            _ => i64::from_le_bytes(bytes_le.try_into().map_err(|_| CORRUPT)?),
        };
        if last.is_some_and(|last| last >= value) {
            return Err(CORRUPT);
        }
        last = Some(value);
        builder.set_insert(&mut set, Element::Integer(value));
    }
    Ok(set)
}
