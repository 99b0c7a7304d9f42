//! Hashes: the Redis 7.0 format, or the Redis 7.4 format if fields have TTLs.

use core::ops::Range;

use super::distinct::Distinct;
use super::input::Input;
use super::listpack::{self, Listpack};
use super::load::{DISORDERED_MAX, filled, fresh, groups};
use super::output::{Dialect, Output};
use super::{RdbError, kind, ziplist, zipmap};
use crate::keyspace::Rebuild;
use crate::types::{Element, Encoding, Hash};

/// The latest expiration time that Redis allows, in milliseconds since the Unix epoch.
const DEADLINE_MS_MAX: u64 = (1 << 48) - 2;

pub(super) const BAD_DEADLINE: RdbError = RdbError::Corrupt("expiration time");

/// The type byte of a hash.
pub(super) fn type_of(hash: &Hash) -> u8 {
    match (hash.encoding(), hash.is_timed()) {
        (Encoding::Hashtable, false) => kind::HASH,
        (Encoding::Hashtable, true) => kind::HASH_DEADLINES,
        (_, false) => kind::HASH_LISTPACK,
        (_, true) => kind::HASH_LISTPACK_DEADLINES,
    }
}

/// The type byte of a hash when field TTLs are omitted.
pub(super) fn untimed_type_of(hash: &Hash) -> u8 {
    if hash.encoding() == Encoding::Hashtable { kind::HASH } else { kind::HASH_LISTPACK }
}

fn tells_deadlines(hash: &Hash, out: &Output<'_>) -> bool {
    hash.is_timed() && out.dialect == Dialect::Newest
}

/// Appends a hash in the format of its type byte.
pub(super) fn save(hash: &Hash, out: &mut Output<'_>) {
    save_earliest(hash, out);
    let timed = tells_deadlines(hash, out);
    if hash.is_compact() {
        if hash.is_timed() && !timed {
            hash.records().for_each(|record| out.left_out(record.field, record.deadline_ms));
        }
        return out.written(|bytes| {
            let mut listpack = Listpack::begin(bytes);
            for record in hash.records() {
                listpack.push(record.field);
                listpack.push(record.value);
                if timed {
                    listpack.push(Element::Integer(record.deadline_ms.unwrap_or(0) as i64));
                }
            }
            listpack.finish();
        });
    }
    out.length(hash.len() as u64);
    save_records(hash, 0..hash.len(), out);
}

/// Appends the earliest expiration time, which precedes a hash with TTLs.
pub(super) fn save_earliest(hash: &Hash, out: &mut Output<'_>) {
    if tells_deadlines(hash, out) {
        out.bytes.extend_from_slice(&hash.earliest_ms().unwrap_or(0).to_le_bytes());
    }
}

/// Appends a range of fields of a hashtable-encoded hash.
pub(super) fn save_records(hash: &Hash, places: Range<usize>, out: &mut Output<'_>) {
    let earliest_ms = hash.earliest_ms().unwrap_or(0);
    let timed = tells_deadlines(hash, out);
    for record in hash.records().between(places) {
        if timed {
            out.length(record.deadline_ms.map_or(0, |at_ms| at_ms - earliest_ms + 1));
        } else {
            out.left_out(record.field, record.deadline_ms);
        }
        out.element(record.field);
        out.element(record.value);
    }
}

/// Reads a hash with type byte `kind`.
///
/// # Errors
/// Fails if the input is truncated or is not a valid, non-empty hash.
pub(super) fn load(kind: u8, input: &mut Input<'_>, rebuild: &Rebuild) -> Result<Hash, RdbError> {
    let hash = match kind {
        kind::HASH_LISTPACK => {
            let bytes = input.string()?;
            let elements = listpack::Elements::new(&bytes)?;
            let (len, size) = (elements.len(), elements.byte_len());
            // Subtract what is not stored: at least one trailer byte per element, and the
            // terminator.
            let size = size.saturating_sub(1 + len.unwrap_or(0));
            load_short(groups(elements), len, size, rebuild)?
        }
        kind::HASH_ZIPLIST => {
            let bytes = input.string()?;
            let elements = ziplist::Elements::new(&bytes)?;
            let len = elements.len();
            load_short(groups(elements), len, 0, rebuild)?
        }
        kind::HASH_ZIPMAP => {
            let bytes = input.string()?;
            let pairs = zipmap::Pairs::new(&bytes)?;
            let len = pairs.len().map(|len| 2 * len);
            load_short(pairs, len, 0, rebuild)?
        }
        kind::HASH_LISTPACK_DEADLINES | kind::HASH_LISTPACK_DEADLINES_EARLY => {
            if kind == kind::HASH_LISTPACK_DEADLINES {
                input.array::<8>()?;
            }
            load_short_timed(&input.string()?, rebuild)?
        }
        _ => load_table(kind, input, rebuild)?,
    };
    let len = hash.len();
    filled(hash, len)
}

fn load_short<'a>(
    pairs: impl Iterator<Item = Result<[Element<'a>; 2], RdbError>>,
    len: Option<usize>,
    size: usize,
    rebuild: &Rebuild,
) -> Result<Hash, RdbError> {
    let mut hash = rebuild.hash(Encoding::Listpack);
    hash.make_room(len.unwrap_or(0) / 2, size);
    let mut distinct = Distinct::new(len.map(|len| len / 2), rebuild);
    for pair in pairs {
        let [field, value] = pair?;
        fresh(distinct.is_new(field) || !contains(&hash, field))?;
        hash.append(field, value, None);
    }
    Ok(hash)
}

/// Reads a listpack of field, value and expiration time triples.
fn load_short_timed(bytes: &[u8], rebuild: &Rebuild) -> Result<Hash, RdbError> {
    let mut hash = rebuild.hash(Encoding::TimedListpack);
    let elements = listpack::Elements::new(bytes)?;
    let mut distinct = Distinct::new(elements.len().map(|len| len / 3), rebuild);
    let mut latest_ms = 0;
    for record in groups(elements) {
        let [field, value, at_ms] = record?;
        let Element::Integer(at_ms) = at_ms else { return Err(BAD_DEADLINE) };
        let at_ms = deadline(u64::try_from(at_ms).map_err(|_| BAD_DEADLINE)?)?;
        fresh(distinct.is_new(field) || !contains(&hash, field))?;
        if at_ms.unwrap_or(u64::MAX) >= latest_ms {
            latest_ms = at_ms.unwrap_or(u64::MAX);
            hash.append(field, value, at_ms);
        } else if hash.len() <= DISORDERED_MAX {
            field.with_bytes(|field| {
                value.with_bytes(|value| rebuild.set_field(&mut hash, field, value, at_ms))
            });
        } else {
            return Err(RdbError::Corrupt("order of expiration times"));
        }
    }
    Ok(hash)
}

/// Whether a field is there, expired or not.
fn contains(hash: &Hash, field: Element<'_>) -> bool {
    hash.records().any(|record| record.field == field)
}

fn load_table(kind: u8, input: &mut Input<'_>, rebuild: &Rebuild) -> Result<Hash, RdbError> {
    let mut hash = rebuild.hash(Encoding::Hashtable);
    let mut earliest_ms = 1;
    if kind == kind::HASH_DEADLINES {
        earliest_ms = u64::from_le_bytes(input.array()?);
    }
    let count = input.count()?;
    hash.make_room(input.likely(count), 0);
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
        if matches!(kind, kind::HASH_DEADLINES | kind::HASH_DEADLINES_EARLY)
            && let Some(later) = input.length()?.checked_sub(1)
        {
            at_ms = deadline(earliest_ms.checked_add(later).ok_or(BAD_DEADLINE)?)?;
        }
        let (field, value) = (input.text()?, input.text()?);
        if kind == kind::HASH_OF_VALKEY {
            at_ms = match i64::from_le_bytes(input.array()?) {
                -1 => None,
                at_ms => deadline(u64::try_from(at_ms).map_err(|_| BAD_DEADLINE)?)?,
            };
        }
        fresh(hash.append(field.element(), value.element(), at_ms))?;
    }
    Ok(())
}

/// Validates an expiration time. 0 means none.
pub(super) fn deadline(at_ms: u64) -> Result<Option<u64>, RdbError> {
    match at_ms {
        0 => Ok(None),
        1..=DEADLINE_MS_MAX => Ok(Some(at_ms)),
        _ => Err(BAD_DEADLINE),
    }
}
