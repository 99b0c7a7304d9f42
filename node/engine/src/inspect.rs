//! Per-key introspection for operators: encoding, memory usage and digest.

use alloc::vec::Vec;

use crate::digest::{hash_value, limited_entry_digest};
use crate::engine::Engine;
use crate::keyspace::{Entry, ValueRef, usage};

/// Debugging information about one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyInfo {
    /// The reply of `OBJECT ENCODING`.
    pub encoding: &'static str,
    /// The hash of the serialized value, which is independent of the key, and its size in bytes.
    /// `None` if an element exceeds [`Engine::limit_step_bytes`].
    pub serialized: Option<(u128, usize)>,
    /// Memory used by the key and its value, including all elements.
    pub memory_bytes: usize,
    /// Seconds since the last access. Not meaningful under an LFU policy.
    pub idle_seconds: u32,
}

impl Engine {
    /// Describes a key without updating its LRU/LFU metadata. Database `db` must exist.
    pub fn inspect(&self, db: u16, key: &[u8], now_ms: u64) -> Option<KeyInfo> {
        let now_ms = now_ms.max(self.last_stamp.now_ms);
        let entry = self.keyspace.database(db).get(&self.keyspace.key(key))?;
        if entry.expire_at_ms().is_some_and(|expire_at_ms| expire_at_ms <= now_ms) {
            return None;
        }
        Some(KeyInfo {
            encoding: entry.encoding(),
            serialized: hash_value(entry, self.step_bytes_max, &mut Vec::new()),
            memory_bytes: memory_bytes(entry),
            idle_seconds: usage::idle_seconds(entry.access(), now_ms),
        })
    }

    /// Returns the sum of all slot digests. Unlike [`Engine::digest`], it covers only the keys.
    /// Returns `None` if an element exceeds [`Engine::limit_step_bytes`].
    pub fn content_digest(&self) -> Option<u128> {
        let (mut sum, mut buffer) = (0_u128, Vec::new());
        for db in 0..self.keyspace.database_count() {
            for entry in self.keyspace.database(db).entries_with_staged() {
                let digest = limited_entry_digest(db, entry, self.step_bytes_max, &mut buffer)?;
                sum = sum.wrapping_add(digest);
            }
        }
        Some(sum)
    }
}

/// Returns the memory used by an entry, including all elements of its value.
pub fn memory_bytes(entry: &Entry) -> usize {
    let value_bytes = match entry.value() {
        ValueRef::String(_) => 0,
        ValueRef::List(list) => list.memory_bytes(),
        ValueRef::Set(set) => set.memory_bytes(),
        ValueRef::SortedSet(set) => set.memory_bytes(),
        ValueRef::Hash(hash) => hash.memory_bytes(),
        ValueRef::Boxed(boxed) => boxed.0.memory_bytes(),
    };
    entry.allocated_bytes() + value_bytes
}
