//! Decodes RDB values.

use super::input::{Input, LengthForm, RdbString};
use super::{
    LoadedValue, RdbError, hash, hash_template, json_cbor, kind, list, set, set_with_ttls,
    sorted_set,
};
use crate::keyspace::boxed::Boxed;
use crate::keyspace::{Collection, Content, Entry, StringRef, StringValue, Value, ValueBuilder};
use crate::types::Element;

/// Reads a value with type byte `kind`.
///
/// # Errors
/// Returns [`RdbError::Truncated`] if and only if the input ends early, and other errors for a
/// malformed or unsupported value.
pub(crate) fn load_value(
    kind: u8,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<LoadedValue, RdbError> {
    let value = match kind {
        kind::STRING => return load_string(input),
        kind::LIST | kind::LIST_ELEMENTS | kind::LIST_ZIPLIST | kind::LIST_ZIPLISTS => {
            Value::List(list::load(kind, input, builder)?)
        }
        kind::SET | kind::SET_INTEGERS | kind::SET_LISTPACK => {
            Value::Set(set::load(kind, input, builder)?)
        }
        kind::SET_TTL | kind::SET_LISTPACK_TTL => {
            Value::Set(set_with_ttls::load(kind, input, builder)?)
        }
        kind::HASH
        | kind::HASH_ZIPMAP
        | kind::HASH_ZIPLIST
        | kind::HASH_LISTPACK
        | kind::HASH_TTL_PRE_GA..=kind::HASH_LISTPACK_TTL
        | kind::VALKEY_HASH_TTL => Value::Hash(hash::load(kind, input, builder)?),
        kind::HASH_LISTPACK_WITH_TEMPLATE..=kind::HASH_OF_TEMPLATE => {
            Value::Hash(hash_template::load(kind, input, builder)?)
        }
        kind::SORTED_SET
        | kind::SORTED_SET_TEXT_SCORES
        | kind::SORTED_SET_ZIPLIST
        | kind::SORTED_SET_LISTPACK => Value::SortedSet(sorted_set::load(kind, input, builder)?),
        _ if json_cbor::is_next(kind, input) => Boxed::new(json_cbor::load(input)?).into_value(),
        _ => {
            let mut boxed = Boxed::for_rdb_type(kind, input.clone())?;
            boxed.0.load(kind, input)?;
            boxed.into_value()
        }
    };
    Ok(LoadedValue { value, raw: false })
}

/// Whether the value that is next in `input` has a format that replicas read from cluster version 4 on.
pub(crate) fn is_new_in_version_4(kind: u8, input: &Input<'_>) -> bool {
    matches!(kind, kind::HASH_LISTPACK_WITH_TEMPLATE..=kind::HASH_OF_TEMPLATE)
        || json_cbor::is_next(kind, input)
}

/// Reads a value directly into an entry for `key`, copying a short string only once.
///
/// # Errors
/// As [`load_value`].
pub(crate) fn load_entry(
    key: &[u8],
    expire_at_ms: Option<u64>,
    kind: u8,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<Entry, RdbError> {
    if kind == kind::STRING {
        let text = input.rdb_string()?;
        let (string, raw) = to_string_ref(&text);
        let mut entry = Entry::new(key, Content::String(string), expire_at_ms);
        entry.set_raw(raw);
        return Ok(entry);
    }
    let content = Content::Owned(load_value(kind, input, builder)?.value);
    Ok(Entry::new(key, content, expire_at_ms))
}

fn load_string(input: &mut Input<'_>) -> Result<LoadedValue, RdbError> {
    let text = input.rdb_string()?;
    let (string, raw) = to_string_ref(&text);
    let value = match string {
        StringRef::Integer(value) => StringValue::Integer(value),
        StringRef::Bytes(_) => StringValue::Bytes(text.into_bytes().into_owned()),
    };
    Ok(LoadedValue { value: Value::String(value), raw })
}

/// Returns a string in its original encoding, and whether it was `raw`.
fn to_string_ref<'a>(text: &'a RdbString<'_>) -> (StringRef<'a>, bool) {
    match text {
        RdbString::Integer(value) => (StringRef::Integer(*value), false),
        RdbString::Bytes(bytes, LengthForm::Plain) => (StringRef::from_bytes(bytes), false),
        RdbString::Bytes(bytes, form) => (StringRef::Bytes(bytes), *form == LengthForm::Padded32),
    }
}

/// Maximum length of a listpack-encoded collection into which out-of-order elements are inserted
/// one by one. Redis writes them in order.
pub(super) const UNSORTED_LEN_MAX: usize = 4096;

/// Rejects an empty collection. Call it after the whole value was read, so that a file can
/// continue.
pub(super) fn require_non_empty<T: Collection>(collection: T) -> Result<T, RdbError> {
    if collection.is_empty() { Err(RdbError::Empty) } else { Ok(collection) }
}

/// Rejects a duplicate element.
#[inline]
pub(super) fn require_unique(is_new: bool) -> Result<(), RdbError> {
    if is_new { Ok(()) } else { Err(RdbError::Corrupt("collection with a repeated element")) }
}

/// Groups elements into arrays of `LEN`, such as field-value pairs.
pub(super) fn groups<'a, const LEN: usize>(
    mut elements: impl Iterator<Item = Result<Element<'a>, RdbError>> + Clone,
) -> impl Iterator<Item = Result<[Element<'a>; LEN], RdbError>> + Clone {
    const INCOMPLETE_GROUP: RdbError = RdbError::Corrupt("number of elements");
    core::iter::from_fn(move || {
        let mut group = [Element::Integer(0); LEN];
        for (index, slot) in group.iter_mut().enumerate() {
            match elements.next() {
                Some(Ok(element)) => *slot = element,
                Some(Err(error)) => return Some(Err(error)),
                None if index == 0 => return None,
                None => return Some(Err(INCOMPLETE_GROUP)),
            }
        }
        Some(Ok(group))
    })
}
