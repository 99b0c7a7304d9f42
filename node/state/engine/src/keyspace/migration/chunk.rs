//! The format of a migration chunk, the unit of data sent from the source shard to the target.
//!
//! ```text
//! 1                                format version
//! 0xFE number                      selects the database
//! [0xFC ms] [0xF8 seconds │ 0xF9 u8] [0xF1] type key value
//!                                  sets a key, with its expiration time and LRU/LFU metadata
//! 0xE0                             discards everything sent before
//! 0xE1 key                         deletes a key
//! 0xE2 [0xFC ms] [0xF8 seconds │ 0xF9 u8] [0xF1] type key part
//!                                  sets a key to the first part of a large value
//! 0xE3 type key part               appends the next part
//! ```
//!
//! Apart from the `0xE` opcodes, records, values and strings are encoded as in a snapshot
//! ([`crate::apply::snapshot`]). `rdb/chunks.rs` describes the parts. A chunk is self-contained, and its
//! records apply in order. The reader validates everything and reports malformed input as an error.

use alloc::vec::Vec;

use crate::keyspace::Entry;
use crate::keyspace::rdb::{
    ChunkWriter, DATABASE, Dialect, EXPIRY_MS, FREQUENCY, IDLE, NO_EVICT, StepLimit, chunk_type,
    save_entry_header, save_length, save_string, save_value,
};
use crate::keyspace::usage::{self, AccessClock};

/// The first byte of a chunk.
pub(super) const VERSION: u8 = 1;
/// Opcodes that RDB files do not use.
pub(super) const RESET: u8 = 0xe0;
pub(super) const DELETE: u8 = 0xe1;
pub(super) const FIRST_PART: u8 = 0xe2;
pub(super) const NEXT_PART: u8 = 0xe3;

/// Appends records to a migration chunk.
pub(crate) struct ChunkBuilder<'p> {
    pub(crate) bytes: &'p mut Vec<u8>,
    /// The database selected by the last records.
    db: Option<u16>,
    clock: AccessClock,
    pub(crate) limit: StepLimit,
}

impl<'p> ChunkBuilder<'p> {
    pub(crate) fn new(bytes: &'p mut Vec<u8>, clock: AccessClock, bytes_max: usize) -> Self {
        ChunkBuilder { bytes, db: None, clock, limit: StepLimit::new(bytes_max) }
    }

    /// Returns the time of the last applied entry.
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.now_ms
    }

    /// Appends a record that discards everything sent before.
    pub(crate) fn push_reset(&mut self) {
        self.write_header();
        self.bytes.push(RESET);
    }

    /// Appends a deletion and returns its size in bytes.
    pub(crate) fn push_delete(&mut self, db: u16, key: &[u8]) -> usize {
        self.select(db);
        let start = self.bytes.len();
        self.bytes.push(DELETE);
        save_string(key, self.bytes);
        self.bytes.len() - start
    }

    /// Appends a key with its value and returns the size in bytes.
    pub(crate) fn push_entry(&mut self, db: u16, entry: &Entry) -> usize {
        if !self.limit.admits(entry.memory_bytes()) {
            return 0;
        }
        self.select(db);
        let start = self.bytes.len();
        self.push_access_metadata(entry);
        save_entry_header(entry, Dialect::Newest, self.bytes);
        save_value(entry, self.bytes);
        self.bytes.len() - start
    }

    /// Appends the next part of a large value. Returns its element count and whether it was the
    /// last.
    pub(crate) fn push_part(
        &mut self,
        db: u16,
        entry: &Entry,
        writer: &mut ChunkWriter,
    ) -> (usize, bool) {
        if !self.limit.admits(entry.key().len()) {
            return (0, true);
        }
        self.select(db);
        if writer.is_at_start() {
            self.bytes.push(FIRST_PART);
            if let Some(at_ms) = entry.expire_at_ms() {
                self.bytes.push(EXPIRY_MS);
                self.bytes.extend_from_slice(&at_ms.to_le_bytes());
            }
            self.push_access_metadata(entry);
            if entry.is_blessed() {
                self.bytes.push(NO_EVICT);
            }
        } else {
            self.bytes.push(NEXT_PART);
        }
        self.bytes.push(chunk_type(entry));
        save_string(entry.key(), self.bytes);
        writer.write(entry, &self.limit, self.bytes)
    }

    fn push_access_metadata(&mut self, entry: &Entry) {
        if self.clock.track_frequency {
            let frequency = usage::frequency(entry.access(), self.clock.now_ms);
            self.bytes.extend_from_slice(&[FREQUENCY, frequency]);
        } else {
            let seconds = usage::idle_seconds(entry.access(), self.clock.now_ms);
            self.bytes.push(IDLE);
            save_length(seconds.into(), self.bytes);
        }
    }

    fn write_header(&mut self) {
        if self.bytes.is_empty() {
            self.bytes.push(VERSION);
        }
    }

    fn select(&mut self, db: u16) {
        self.write_header();
        if self.db.replace(db) != Some(db) {
            self.bytes.push(DATABASE);
            save_length(db.into(), self.bytes);
        }
    }
}
