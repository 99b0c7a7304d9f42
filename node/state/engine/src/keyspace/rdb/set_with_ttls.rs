//! RDB encoding of sets with member TTLs, as in Redis 8.12.

use core::ops::Range;

use super::hash::{BAD_EXPIRY, parse_expiry};
use super::input::Input;
use super::load::{groups, require_non_empty, require_unique};
use super::output::Output;
use super::{RdbError, kind, listpack};
use crate::keyspace::ValueBuilder;
use crate::types::{Element, Encoding, Set};

pub(super) fn save(set: &Set, out: &mut Output<'_>) {
    save_header(set, out);
    save_members(set, 0..set.len(), out);
}

/// Appends the earliest expiration time and the member count.
pub(super) fn save_header(set: &Set, out: &mut Output<'_>) {
    out.bytes.extend_from_slice(&set.earliest_ms().unwrap_or(0).to_le_bytes());
    out.length(set.len() as u64);
}

/// Appends a range of members. Each is preceded by `expiration - earliest + 1`, or 0 for no TTL.
pub(super) fn save_members(set: &Set, indexes: Range<usize>, out: &mut Output<'_>) {
    let earliest_ms = set.earliest_ms().unwrap_or(0);
    for index in indexes {
        let (member, expire_at_ms) = set.record(index);
        out.length(expire_at_ms.map_or(0, |at_ms| at_ms - earliest_ms + 1));
        out.element(member);
    }
}

/// Reads a set with member TTLs in either format.
///
/// # Errors
/// Fails if the input is truncated or is not a valid, non-empty set.
pub(super) fn load(
    kind: u8,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<Set, RdbError> {
    let is_listpack = kind == kind::SET_LISTPACK_TTL;
    let encoding = if is_listpack { Encoding::Listpack } else { Encoding::Hashtable };
    let mut set = builder.new_set(encoding);
    if is_listpack {
        input.array::<8>()?;
        let bytes = input.string()?;
        for record in groups(listpack::Elements::new(&bytes)?) {
            let [member, at_ms] = record?;
            let Element::Integer(at_ms) = at_ms else { return Err(BAD_EXPIRY) };
            let at_ms = u64::try_from(at_ms).map_err(|_| BAD_EXPIRY)?;
            insert_member(&mut set, member, parse_expiry(at_ms)?, builder)?;
        }
    } else {
        load_members(&mut set, input, builder)?;
    }
    require_non_empty(set)
}

/// Reads the earliest expiration time, the member count and the members into `set`.
pub(super) fn load_members(
    set: &mut Set,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<(), RdbError> {
    let earliest_ms = u64::from_le_bytes(input.array()?);
    (0..input.count()?).try_for_each(|_| load_member(set, earliest_ms, input, builder))
}

/// Reads one member and its expiration time into `set`.
pub(super) fn load_member(
    set: &mut Set,
    earliest_ms: u64,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<(), RdbError> {
    let mut at_ms = None;
    if let Some(delta) = input.length()?.checked_sub(1) {
        at_ms = parse_expiry(earliest_ms.checked_add(delta).ok_or(BAD_EXPIRY)?)?;
    }
    insert_member(set, input.rdb_string()?.element(), at_ms, builder)
}

fn insert_member(
    set: &mut Set,
    member: Element<'_>,
    at_ms: Option<u64>,
    builder: &ValueBuilder,
) -> Result<(), RdbError> {
    require_unique(builder.set_insert(set, member))?;
    if at_ms.is_some() {
        member.with_bytes(|member| builder.set_member_expiry(set, member, at_ms));
    }
    Ok(())
}
