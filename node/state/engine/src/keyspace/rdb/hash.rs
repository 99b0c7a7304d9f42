//! RDB encoding of hashes: the Redis 7.0 format, or the Redis 7.4 format if fields have TTLs.
//!
//! A *timed* hash is one whose representation stores a *deadline* (expiration time) per field.

use core::ops::Range;

use super::duplicate_filter::DuplicateFilter;
use super::input::Input;
use super::listpack::{self, Listpack};
use super::load::{UNSORTED_LEN_MAX, groups, require_non_empty, require_unique};
use super::output::{Dialect, Output};
use super::{RdbError, kind, ziplist, zipmap};
use crate::keyspace::ValueBuilder;
use crate::types::{Element, Encoding, Hash};

/// The latest expiration time that Redis allows, in milliseconds since the Unix epoch.
const EXPIRE_AT_MS_MAX: u64 = (1 << 48) - 2;

pub(super) const BAD_EXPIRY: RdbError = RdbError::Corrupt("expiration time");

/// The type byte of a hash.
pub(super) fn type_of(hash: &Hash) -> u8 {
    match (hash.encoding(), hash.is_timed()) {
        (Encoding::Hashtable, false) => kind::HASH,
        (Encoding::Hashtable, true) => kind::HASH_TTL,
        (_, false) => kind::HASH_LISTPACK,
        (_, true) => kind::HASH_LISTPACK_TTL,
    }
}

/// The type byte of a hash when field TTLs are omitted.
pub(super) fn type_without_ttls(hash: &Hash) -> u8 {
    if hash.encoding() == Encoding::Hashtable { kind::HASH } else { kind::HASH_LISTPACK }
}

fn writes_ttls(hash: &Hash, out: &Output<'_>) -> bool {
    hash.is_timed() && out.dialect == Dialect::Newest
}

/// Appends a hash in the format of its type byte.
pub(super) fn save(hash: &Hash, out: &mut Output<'_>) {
    save_earliest_expiry(hash, out);
    let with_ttls = writes_ttls(hash, out);
    if hash.is_listpack() {
        if hash.is_timed() && !with_ttls {
            hash.records()
                .for_each(|record| out.record_omitted_ttl(record.field, record.expire_time_ms));
        }
        return out.string_with(|bytes| {
            let mut listpack = Listpack::new(bytes);
            for record in hash.records() {
                listpack.push(record.field);
                listpack.push(record.value);
                if with_ttls {
                    listpack.push(Element::Integer(record.expire_time_ms.unwrap_or(0) as i64));
                }
            }
            listpack.finish();
        });
    }
    out.length(hash.len() as u64);
    save_records(hash, 0..hash.len(), out);
}

/// Appends the earliest expiration time, which precedes a hash with TTLs.
pub(super) fn save_earliest_expiry(hash: &Hash, out: &mut Output<'_>) {
    if writes_ttls(hash, out) {
        out.bytes.extend_from_slice(&hash.earliest_ms().unwrap_or(0).to_le_bytes());
    }
}

/// Appends a range of fields of a hashtable-encoded hash.
pub(super) fn save_records(hash: &Hash, indexes: Range<usize>, out: &mut Output<'_>) {
    let earliest_ms = hash.earliest_ms().unwrap_or(0);
    let with_ttls = writes_ttls(hash, out);
    for record in hash.records().in_range(indexes) {
        if with_ttls {
            out.length(record.expire_time_ms.map_or(0, |at_ms| at_ms - earliest_ms + 1));
        } else {
            out.record_omitted_ttl(record.field, record.expire_time_ms);
        }
        out.element(record.field);
        out.element(record.value);
    }
}

/// Reads a hash with type byte `kind`.
///
/// # Errors
/// Fails if the input is truncated or is not a valid, non-empty hash.
pub(super) fn load(
    kind: u8,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<Hash, RdbError> {
    let hash = match kind {
        kind::HASH_LISTPACK => {
            let bytes = input.string()?;
            let elements = listpack::Elements::new(&bytes)?;
            let (len, size) = (elements.len(), elements.byte_len());
            // Subtract what is not stored: at least one trailer byte per element, and the
            // terminator.
            let size = size.saturating_sub(1 + len.unwrap_or(0));
            load_listpack(groups(elements), len, size, builder)?
        }
        kind::HASH_ZIPLIST => {
            let bytes = input.string()?;
            let elements = ziplist::Elements::new(&bytes)?;
            let len = elements.len();
            load_listpack(groups(elements), len, 0, builder)?
        }
        kind::HASH_ZIPMAP => {
            let bytes = input.string()?;
            let pairs = zipmap::Pairs::new(&bytes)?;
            let len = pairs.len().map(|len| 2 * len);
            load_listpack(pairs, len, 0, builder)?
        }
        kind::HASH_LISTPACK_TTL | kind::HASH_LISTPACK_TTL_PRE_GA => {
            if kind == kind::HASH_LISTPACK_TTL {
                input.array::<8>()?;
            }
            load_listpack_with_ttls(&input.string()?, builder)?
        }
        _ => load_hashtable(kind, input, builder)?,
    };
    require_non_empty(hash)
}

/// Builds a listpack hash from field-value pairs. `len` is the number of elements if known, and
/// `size` the bytes to preallocate.
pub(super) fn load_listpack<'a>(
    pairs: impl Iterator<Item = Result<[Element<'a>; 2], RdbError>>,
    len: Option<usize>,
    size: usize,
    builder: &ValueBuilder,
) -> Result<Hash, RdbError> {
    let mut hash = builder.new_hash(Encoding::Listpack);
    hash.reserve_for_load(len.unwrap_or(0) / 2, size);
    let mut filter = DuplicateFilter::new(len.map(|len| len / 2), builder);
    for pair in pairs {
        let [field, value] = pair?;
        require_unique(filter.insert_if_certainly_new(field) || !contains(&hash, field))?;
        builder.hash_append_unchecked(&mut hash, field, value);
    }
    Ok(hash)
}

/// Reads a listpack of field, value and expiration time triples.
fn load_listpack_with_ttls(bytes: &[u8], builder: &ValueBuilder) -> Result<Hash, RdbError> {
    let mut hash = builder.new_hash(Encoding::ListpackEx);
    let elements = listpack::Elements::new(bytes)?;
    let mut filter = DuplicateFilter::new(elements.len().map(|len| len / 3), builder);
    let mut latest_ms = 0;
    for record in groups(elements) {
        let [field, value, at_ms] = record?;
        let Element::Integer(at_ms) = at_ms else { return Err(BAD_EXPIRY) };
        let at_ms = parse_expiry(u64::try_from(at_ms).map_err(|_| BAD_EXPIRY)?)?;
        require_unique(filter.insert_if_certainly_new(field) || !contains(&hash, field))?;
        if at_ms.unwrap_or(u64::MAX) >= latest_ms {
            latest_ms = at_ms.unwrap_or(u64::MAX);
            hash.append_unchecked(field, value, at_ms);
        } else if hash.len() <= UNSORTED_LEN_MAX {
            field.with_bytes(|field| {
                value.with_bytes(|value| builder.hash_insert(&mut hash, field, value, at_ms))
            });
        } else {
            return Err(RdbError::Corrupt("order of expiration times"));
        }
    }
    Ok(hash)
}

/// Returns whether a field exists, even if it has expired.
fn contains(hash: &Hash, field: Element<'_>) -> bool {
    hash.records().any(|record| record.field == field)
}

fn load_hashtable(
    kind: u8,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<Hash, RdbError> {
    let mut hash = builder.new_hash(Encoding::Hashtable);
    let mut earliest_ms = 1;
    if kind == kind::HASH_TTL {
        earliest_ms = u64::from_le_bytes(input.array()?);
    }
    let count = input.count()?;
    hash.reserve_for_load(input.capacity_hint(count), 0);
    load_fields(kind, earliest_ms, count, &mut hash, input)?;
    Ok(hash)
}

/// Reads `count` fields into a hashtable-encoded hash.
pub(super) fn load_fields(
    kind: u8,
    earliest_ms: u64,
    count: usize,
    hash: &mut Hash,
    input: &mut Input<'_>,
) -> Result<(), RdbError> {
    for _ in 0..count {
        let mut at_ms = None;
        if matches!(kind, kind::HASH_TTL | kind::HASH_TTL_PRE_GA)
            && let Some(delta) = input.length()?.checked_sub(1)
        {
            at_ms = parse_expiry(earliest_ms.checked_add(delta).ok_or(BAD_EXPIRY)?)?;
        }
        let (field, value) = (input.rdb_string()?, input.rdb_string()?);
        if kind == kind::VALKEY_HASH_TTL {
            at_ms = match i64::from_le_bytes(input.array()?) {
                -1 => None,
                at_ms => parse_expiry(u64::try_from(at_ms).map_err(|_| BAD_EXPIRY)?)?,
            };
        }
        require_unique(hash.append_unchecked(field.element(), value.element(), at_ms))?;
    }
    Ok(())
}

/// Validates an expiration time. 0 means none.
pub(super) fn parse_expiry(at_ms: u64) -> Result<Option<u64>, RdbError> {
    match at_ms {
        0 => Ok(None),
        1..=EXPIRE_AT_MS_MAX => Ok(Some(at_ms)),
        _ => Err(BAD_EXPIRY),
    }
}
