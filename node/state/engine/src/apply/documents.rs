//! Read access to hashes and JSON documents, from which search indexes are derived.

use crate::apply::engine::Engine;
use crate::keyspace::Collection as _;
use crate::types::json::{Document, JsonValue};
use crate::types::{Fields, Hash};

/// The value of a hash or a JSON key, with its expiry. It shares large values with the keyspace,
/// which copies what it changes, so any thread can read it for any time.
#[derive(Clone, Debug)]
pub struct SharedDocument {
    value: SharedValue,
    /// `u64::MAX` without a TTL.
    expire_at_ms: u64,
}

#[derive(Clone, Debug)]
enum SharedValue {
    Hash(Hash),
    Json(Document),
}

/// The content of a [`SharedDocument`] at some time.
#[derive(Clone, Copy, Debug)]
pub enum DocumentRef<'a> {
    /// The fields that have not expired.
    Hash(Fields<'a>),
    Json(JsonValue<'a>),
}

impl SharedDocument {
    /// Returns the content at `now_ms`, unless the key or all of its fields have expired by then.
    pub fn at(&self, now_ms: u64) -> Option<DocumentRef<'_>> {
        match &self.value {
            _ if self.expire_at_ms <= now_ms => None,
            SharedValue::Hash(hash) if hash.at(now_ms).is_empty() => None,
            SharedValue::Hash(hash) => Some(DocumentRef::Hash(hash.at(now_ms))),
            SharedValue::Json(document) => Some(DocumentRef::Json(document.value())),
        }
    }

    /// The first time at which the key or a field expires, in milliseconds since the Unix epoch. It
    /// may have passed.
    pub fn earliest_expiry_ms(&self) -> Option<u64> {
        let field_ms =
            if let SharedValue::Hash(hash) = &self.value { hash.earliest_ms() } else { None };
        self.key_expiry_ms().into_iter().chain(field_ms).min()
    }

    /// The first time after `now_ms` at which the [content](Self::at) changes.
    pub fn next_expiry_ms(&self, now_ms: u64) -> Option<u64> {
        match (self.earliest_expiry_ms()?, &self.value) {
            (at_ms, _) if at_ms > now_ms => Some(at_ms),
            (_, SharedValue::Hash(hash)) if self.at(now_ms).is_some() => {
                let deadlines = hash.records().filter_map(|record| record.expire_time_ms);
                deadlines.chain(self.key_expiry_ms()).filter(|at_ms| *at_ms > now_ms).min()
            }
            _ => None,
        }
    }

    fn key_expiry_ms(&self) -> Option<u64> {
        Some(self.expire_at_ms).filter(|at_ms| *at_ms != u64::MAX)
    }

    /// The memory of the whole value.
    pub fn memory_bytes(&self) -> usize {
        match &self.value {
            SharedValue::Hash(hash) => hash.memory_bytes(),
            SharedValue::Json(document) => document.root.memory_bytes(),
        }
    }

    /// The part of that memory which it does not share with the keyspace.
    pub fn copied_bytes(&self) -> usize {
        if let SharedValue::Hash(hash) = &self.value { hash.cloned_bytes() } else { 0 }
    }
}

impl Engine {
    /// Returns the hash or JSON document of a key, even if it has expired. It changes nothing, not
    /// even LRU/LFU metadata.
    pub fn document(&self, db: u16, key: &[u8]) -> Option<SharedDocument> {
        let entry = self.keyspace.find(db, key)?;
        let value = match Document::in_ref(entry.value()) {
            Some(document) => SharedValue::Json(document.clone()),
            None => SharedValue::Hash(Hash::in_ref(entry.value())?.clone()),
        };
        Some(SharedDocument { value, expire_at_ms: entry.expire_at_ms().unwrap_or(u64::MAX) })
    }
}
