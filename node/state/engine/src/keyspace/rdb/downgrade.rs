//! Converts a `DUMP` payload for a server that supports only an older format.

use alloc::vec::Vec;

use super::{RdbError, dump_compatible, kind, restore, type_of};
use crate::keyspace::{Collection as _, Content, Entry, ValueBuilder, ValueRef};
use crate::types::Stream;

/// A value in the format of Redis 7.0, and what that format cannot hold.
#[derive(Debug)]
pub struct Downgraded {
    /// The payload for `RESTORE`.
    pub payload: Vec<u8>,
    /// Hash fields with their expiration times, in milliseconds since the Unix epoch.
    pub field_ttls: Vec<(Vec<u8>, u64)>,
    /// The value is a stream whose records for idempotent producers were left out.
    pub had_producers: bool,
}

/// Converts a payload to the format of Redis 7.0, decompressing at most `limit` bytes.
///
/// # Errors
/// If the payload is invalid, or [`RdbError::Unsupported`] if the conversion would lose data.
pub fn downgrade(payload: &[u8], limit: usize) -> Result<Downgraded, RdbError> {
    let (loaded, _) = restore(payload, &ValueBuilder::default(), limit, usize::MAX)?;
    let entry = Entry::new(b"", Content::Owned(loaded.value), None);
    let had_producers = match entry.value() {
        ValueRef::Set(set) if set.earliest_ms().is_some() => {
            return Err(RdbError::Unsupported("a set whose members expire"));
        }
        _ if type_of(&entry) == kind::STREAM_8_8 => {
            return Err(RdbError::Unsupported("a stream with entries released by XNACK"));
        }
        value => Stream::in_ref(value).is_some_and(|stream| stream.producers().is_some()),
    };
    let mut field_ttls = Vec::new();
    let payload = dump_compatible(&entry, &mut field_ttls);
    Ok(Downgraded { payload, field_ttls, had_producers })
}
