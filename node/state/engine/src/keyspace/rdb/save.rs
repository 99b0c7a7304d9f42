//! Encodes RDB values.

use alloc::vec::Vec;

use super::output::{Dialect, Output, SaveOptions, save_length_32, save_length_64};
use super::{EXPIRY_MS, NO_EVICT, hash, kind, list, save_string, set, set_with_ttls, sorted_set};
use crate::keyspace::boxed::Purpose;
use crate::keyspace::{Entry, StringRef, ValueRef};

/// Strings beyond this length are `raw` anyway.
const EMBSTR_LEN_MAX: usize = 44;

/// Returns the type byte of an entry's value in `dialect`.
pub(crate) fn type_in_dialect(dialect: Dialect, entry: &Entry) -> u8 {
    match entry.value() {
        ValueRef::Set(_) if dialect == Dialect::Redis7 => kind::SET,
        ValueRef::Hash(hash) if dialect == Dialect::Redis7 => hash::type_without_ttls(hash),
        ValueRef::Boxed(boxed) => boxed.0.rdb_type(Purpose::File(dialect)),
        _ => type_of(entry),
    }
}

/// The type byte of an entry's value.
pub(crate) fn type_of(entry: &Entry) -> u8 {
    match entry.value() {
        ValueRef::String(_) => kind::STRING,
        ValueRef::List(_) => kind::LIST,
        ValueRef::Set(set) => set::type_of(set),
        ValueRef::Hash(hash) => hash::type_of(hash),
        ValueRef::SortedSet(set) => sorted_set::type_of(set),
        ValueRef::Boxed(boxed) => boxed.0.rdb_type(Purpose::File(Dialect::Newest)),
    }
}

/// Appends an entry's value in the format of [`type_of`].
pub(crate) fn save_value(entry: &Entry, out: &mut Vec<u8>) {
    save_as(type_of(entry), entry, &mut Output::new(out, None));
}

/// Appends an entry's value with `options`, in the format of [`type_in_dialect`].
pub(crate) fn save_value_with(entry: &Entry, options: SaveOptions<'_>, out: &mut Vec<u8>) {
    let kind = type_in_dialect(options.dialect, entry);
    save_as(kind, entry, &mut Output::with_options(out, options));
}

pub(super) fn save_as(kind: u8, entry: &Entry, out: &mut Output<'_>) {
    match entry.value() {
        ValueRef::String(string) => save_string_value(string, entry.is_raw(), out),
        ValueRef::List(list) => list::save(list, out),
        ValueRef::Set(set) if kind == kind::SET_TTL => set_with_ttls::save(set, out),
        ValueRef::Set(set) => set::save(set, kind, out),
        ValueRef::Hash(hash) => hash::save(hash, out),
        ValueRef::SortedSet(set) => sorted_set::save(set, out),
        ValueRef::Boxed(boxed) => boxed.0.save(kind, out),
    }
}

/// Appends a string value. A padded length marks a string that is `raw`, or numeric but not
/// integer-encoded.
fn save_string_value(string: StringRef<'_>, raw: bool, out: &mut Output<'_>) {
    let bytes = match string {
        StringRef::Integer(value) => return out.integer(value),
        StringRef::Bytes(bytes) => bytes,
    };
    if raw && bytes.len() <= EMBSTR_LEN_MAX {
        save_length_32(bytes.len() as u32, out.bytes);
        out.bytes.extend_from_slice(bytes);
    } else if quoris_resp::parse_i64(bytes).is_some() {
        save_length_64(bytes.len() as u64, out.bytes);
        out.bytes.extend_from_slice(bytes);
    } else {
        out.plain(bytes);
    }
}

pub(crate) fn save_entry_header(entry: &Entry, dialect: Dialect, out: &mut Vec<u8>) {
    if let Some(at_ms) = entry.expire_at_ms() {
        out.push(EXPIRY_MS);
        out.extend_from_slice(&at_ms.to_le_bytes());
    }
    if entry.is_blessed() && dialect == Dialect::Newest {
        out.push(NO_EVICT);
    }
    out.push(type_in_dialect(dialect, entry));
    save_string(entry.key(), out);
}
