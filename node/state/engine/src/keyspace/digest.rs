//! The digest of one key: a hash of its snapshot record.

use alloc::vec::Vec;
use core::hash::Hasher as _;

use siphasher::sip128::{Hasher128 as _, SipHasher13};

use crate::keyspace::Entry;
use crate::keyspace::rdb::{
    Dialect, IncrementalWriter, SaveOptions, StepLimit, is_large, save_entry_header, save_value,
};

/// Computes the digest of one keyspace entry. `buffer` is scratch space.
pub(crate) fn entry_digest(db: u16, entry: &Entry, buffer: &mut Vec<u8>) -> u128 {
    limited_entry_digest(db, entry, usize::MAX, buffer).expect("there is no limit")
}

/// Like [`entry_digest`], but returns `None` if `buffer` would exceed `bytes_max`.
pub(crate) fn limited_entry_digest(
    db: u16,
    entry: &Entry,
    bytes_max: usize,
    buffer: &mut Vec<u8>,
) -> Option<u128> {
    if entry.key().len() > bytes_max {
        return None;
    }
    buffer.clear();
    buffer.extend_from_slice(&db.to_le_bytes());
    save_entry_header(entry, Dialect::Newest, buffer);
    hash_value(entry, bytes_max, buffer).map(|(digest, _)| digest)
}

/// Hashes the contents of `buffer` followed by the encoding of the entry's value, and returns the
/// hash and the number of bytes. A large value is not held in memory as a whole. Returns `None` if
/// `buffer` would exceed `bytes_max`.
pub(crate) fn hash_value(
    entry: &Entry,
    bytes_max: usize,
    buffer: &mut Vec<u8>,
) -> Option<(u128, usize)> {
    let limit = StepLimit::new(bytes_max);
    let (mut hasher, mut total_bytes) = (SipHasher13::new(), 0);
    let mut encoder = is_large(entry.value()).then(IncrementalWriter::default);
    loop {
        let is_complete = if let Some(encoder) = &mut encoder {
            let options = SaveOptions { limit: Some(&limit), ..SaveOptions::default() };
            encoder.write_with(entry, options, buffer)
        } else {
            if limit.admits(entry.memory_bytes()) {
                save_value(entry, buffer);
            }
            true
        };
        if limit.is_exceeded() {
            return None;
        }
        hasher.write(buffer);
        total_bytes += buffer.len();
        buffer.clear();
        if is_complete {
            return Some((hasher.finish128().as_u128(), total_bytes));
        }
    }
}
