//! State digests, which replicas compare to detect divergence.
//!
//! The digest of a keyspace entry is a hash of its snapshot record, so it covers the database, key,
//! expiration time, encoding and elements in order. The digest of a slot is the sum of its entries'
//! digests, which makes it independent of key order and would allow incremental updates. LRU/LFU
//! metadata is local to a replica and is excluded. The hash seed is excluded too, so that clusters
//! with the same history can be compared. The script cache and the source of function libraries are
//! included.
//!
//! [`Engine::digest`] takes time proportional to the data set. A node that serves clients computes
//! the same digest incrementally, like a snapshot; see [`Engine::begin_digest`].

use alloc::vec::Vec;
use core::hash::Hasher as _;

use siphasher::sip128::{Hasher128 as _, SipHasher13};

use quoris_types::{Slot, version};

use crate::apply::engine::Engine;
use crate::keyspace::digest::entry_digest;

impl Engine {
    /// Computes the digest of the whole replicated state in one blocking pass.
    pub fn digest(&self) -> u128 {
        finalize(self.sum_digests(usize::MAX).expect("there is no limit"), &self.digest_metadata())
    }

    /// Serializes the replicated state other than keys, as input to the digest.
    pub(crate) fn digest_metadata(&self) -> Vec<u8> {
        let mut metadata = self.last_stamp.now_ms.to_le_bytes().to_vec();
        // Releases must agree on the digest, so any new input needs such a condition.
        if self.last_stamp.engine_version > version::FIRST {
            metadata.extend_from_slice(&self.last_stamp.engine_version.to_le_bytes());
        }
        self.scripting.save(&mut |name, value| {
            metadata.extend_from_slice(name.as_bytes());
            metadata.extend_from_slice(value);
        });
        for source in self.scripting.functions.sources() {
            metadata.extend_from_slice(&source.len().to_le_bytes());
            metadata.extend_from_slice(source);
        }
        metadata.extend_from_slice(self.keyspace.slots().to_text().as_bytes());
        metadata.extend_from_slice(self.keyspace.placement().to_text().as_bytes());
        if let Some(stream) = &self.replication_stream {
            metadata.extend_from_slice(stream.to_text().as_bytes());
        }
        for (name, value) in self.settings.snapshot_fields() {
            metadata.extend_from_slice(name.as_bytes());
            metadata.extend_from_slice(value.as_bytes());
        }
        self.sessions.write_digest_input(&mut metadata);
        self.transactions.save(|_, value| metadata.extend_from_slice(value));
        self.feeds.save(|_, value| metadata.extend_from_slice(value));
        metadata
    }

    /// Computes the digest of a slot across all databases. An empty slot has digest 0.
    pub fn slot_digest(&self, slot: Slot) -> u128 {
        let mut buffer = Vec::new();
        let mut sum = 0_u128;
        for db in 0..self.keyspace.used_database_count() {
            for entry in self.keyspace.database(db).slot_entries_with_staged(slot) {
                sum = sum.wrapping_add(entry_digest(db, entry, &mut buffer));
            }
        }
        sum
    }
}

/// Combines the sum of the entry digests with the remaining state.
fn finalize(sum: u128, metadata: &[u8]) -> u128 {
    let mut hasher = SipHasher13::new();
    hasher.write(&sum.to_le_bytes());
    hasher.write(metadata);
    hasher.finish128().as_u128()
}

/// Accumulates entry digests while their records are serialized, possibly in chunks.
#[derive(Debug)]
pub(crate) struct DigestAccumulator {
    /// The replicated state other than keys.
    metadata: Vec<u8>,
    /// Wrapping sum of the digests of the finished records.
    sum: u128,
    /// Hashes the current record.
    hasher: SipHasher13,
    /// Offset of the first byte in the buffer that has not been hashed.
    hashed_len: usize,
}

impl DigestAccumulator {
    pub(crate) fn new(metadata: Vec<u8>) -> Self {
        DigestAccumulator { metadata, sum: 0, hasher: SipHasher13::new(), hashed_len: 0 }
    }

    /// Starts a record at the current end of `buffer`.
    pub(crate) fn begin_record(&mut self, db: u16, buffer: &[u8]) {
        self.hasher = SipHasher13::new();
        self.hasher.write(&db.to_le_bytes());
        self.hashed_len = buffer.len();
    }

    /// Finishes the record at the current end of `buffer`.
    pub(crate) fn end_record(&mut self, buffer: &[u8]) {
        self.hasher.write(&buffer[self.hashed_len..]);
        self.hashed_len = buffer.len();
        self.sum = self.sum.wrapping_add(self.hasher.finish128().as_u128());
    }

    /// Hashes the pending bytes. Must be called before `buffer` is cleared.
    pub(crate) fn flush(&mut self, buffer: &[u8]) {
        self.hasher.write(&buffer[self.hashed_len..]);
        self.hashed_len = 0;
    }

    /// Returns the digest of the whole state. Valid once every record has been written.
    pub(crate) fn digest(&self) -> u128 {
        finalize(self.sum, &self.metadata)
    }
}
