//! Duplicate detection while loading a collection.
//!
//! Searching a listpack for each new element takes quadratic time, and untrusted input can declare
//! a listpack with a million elements.

use hashbrown::HashTable;

use crate::keyspace::ValueBuilder;
use crate::types::Element;

const LINEAR_SEARCH_MAX: usize = 64;

/// Remembers fingerprints of the elements seen so far.
pub(super) struct DuplicateFilter<'a> {
    /// Supplies the hash function.
    builder: &'a ValueBuilder,
    seen: Seen,
}

#[expect(
    clippy::large_enum_variant,
    reason = "only one exists at a time, and it is usually the large variant"
)]
enum Seen {
    /// Fingerprints made of the length and last bytes.
    Few { fingerprints: [u64; LINEAR_SEARCH_MAX], len: usize },
    /// Hashes of the elements.
    Many(HashTable<u64>),
}

impl<'a> DuplicateFilter<'a> {
    /// If `expected_len` is given, the caller must not insert more elements than that.
    pub(super) fn new(expected_len: Option<usize>, builder: &'a ValueBuilder) -> Self {
        let seen = match expected_len {
            Some(0..=LINEAR_SEARCH_MAX) => {
                Seen::Few { fingerprints: [0; LINEAR_SEARCH_MAX], len: 0 }
            }
            _ => Seen::Many(HashTable::new()),
        };
        DuplicateFilter { builder, seen }
    }

    /// Records the element and returns true if it is certainly new. False means that its
    /// fingerprint has been seen, so it may be a duplicate.
    #[inline]
    pub(super) fn insert_if_certainly_new(&mut self, element: Element<'_>) -> bool {
        match &mut self.seen {
            Seen::Few { fingerprints, len } => {
                let fingerprint = fingerprint_of(element);
                if fingerprints[..*len].contains(&fingerprint) {
                    return false;
                }
                fingerprints[*len] = fingerprint;
                *len += 1;
                true
            }
            Seen::Many(hashes) => {
                let hash = element.with_bytes(|bytes| self.builder.hash_bytes(bytes));
                if hashes.find(hash, |seen| *seen == hash).is_some() {
                    return false;
                }
                hashes.insert_unique(hash, hash, |seen| *seen);
                true
            }
        }
    }
}

#[inline]
fn fingerprint_of(element: Element<'_>) -> u64 {
    match element {
        Element::Integer(value) => (value as u64).rotate_left(8),
        Element::Bytes(bytes) => {
            let last = match bytes.last_chunk::<8>() {
                Some(last) => u64::from_le_bytes(*last),
                None => {
                    bytes.iter().fold(0, |fingerprint, byte| fingerprint << 8 | u64::from(*byte))
                }
            };
            last.rotate_left(8) ^ (bytes.len() as u64) << 32
        }
    }
}
