//! Per-key introspection for operators: encoding, memory usage and digest.

use alloc::vec::Vec;

use crate::digest::hash_value;
use crate::engine::Engine;
use crate::keyspace::{Entry, ValueRef, usage};

/// Debugging information about one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyInfo {
    /// The reply of `OBJECT ENCODING`.
    pub encoding: &'static str,
    /// Size of the value in a snapshot.
    pub serialized_bytes: usize,
    /// Memory used by the key and its value, including all elements.
    pub memory_bytes: usize,
    /// Seconds since the last access. Not meaningful under an LFU policy.
    pub idle_seconds: u32,
    /// Hash of the serialized value, independent of the key.
    pub digest: u128,
}

impl Engine {
    /// Describes a key without updating its LRU/LFU metadata. Database `db` must exist.
    pub fn inspect(&self, db: u16, key: &[u8], now_ms: u64) -> Option<KeyInfo> {
        let now_ms = now_ms.max(self.last_stamp.now_ms);
        let entry = self.keyspace.database(db).get(&self.keyspace.key(key))?;
        if entry.expire_at_ms().is_some_and(|expire_at_ms| expire_at_ms <= now_ms) {
            return None;
        }
        let (digest, serialized_bytes) = hash_value(entry, &mut Vec::new());
        Some(KeyInfo {
            encoding: entry.encoding(),
            serialized_bytes,
            memory_bytes: memory_bytes(entry),
            idle_seconds: usage::idle_seconds(entry.access(), now_ms),
            digest,
        })
    }

    /// Returns the sum of all slot digests. Unlike [`Engine::digest`], it covers only the keys.
    pub fn content_digest(&self) -> u128 {
        let slots = crate::Slot::all();
        slots.fold(0, |sum, slot| sum.wrapping_add(self.slot_digest(slot)))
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
        ValueRef::Stream(stream) => stream.memory_bytes(),
    };
    entry.allocated_bytes() + value_bytes
}
