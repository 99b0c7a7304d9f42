//! Builds collections with a given encoding and element order, ignoring the current thresholds.
//!
//! A copied value, or one restored from a snapshot, must equal the original in element order and
//! encoding. This must hold even if the thresholds have changed, or if the collection once outgrew
//! them and then shrank.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Expiry;
use super::key::KeyHasher;
use super::value::{StringRef, StringValue, Value, ValueRef};
use crate::settings::Settings;
use crate::types::{
    Element, Encoded, Encoding, Hash, HashLimits, LOADED_BYTES_MAX, List, Set, SetLimits,
    SortedSet, SortedSetLimits,
};

/// Creates and fills collections without converting their encoding.
#[derive(Debug)]
pub struct ValueBuilder {
    set_limits: SetLimits,
    hash_limits: HashLimits,
    zset_listpack: SortedSetLimits,
    zset_skiplist: SortedSetLimits,
    /// The field names that the hashes of an RDB file share, as a listpack for each template ID.
    pub(crate) hash_templates: BTreeMap<u64, Vec<u8>>,
}

/// For values that are dropped after decoding, so that the hash seed is irrelevant.
impl Default for ValueBuilder {
    fn default() -> Self {
        Self::new(&KeyHasher::new([0; 16]))
    }
}

impl ValueBuilder {
    /// Creates a builder whose collections hash their members with `hasher`.
    pub fn new(hasher: &KeyHasher) -> Self {
        let unlimited = Settings {
            hash_listpack_entries: u32::MAX,
            hash_listpack_value: u32::MAX,
            set_intset_entries: u32::MAX,
            set_listpack_entries: u32::MAX,
            set_listpack_value: u32::MAX,
            zset_listpack_entries: u32::MAX,
            zset_listpack_value: u32::MAX,
            packed_bytes_max: LOADED_BYTES_MAX,
            ..Settings::default()
        };
        let never_listpack = Settings { zset_listpack_entries: 0, ..Settings::default() };
        ValueBuilder {
            set_limits: SetLimits::new(&unlimited, hasher),
            hash_limits: HashLimits::new(&unlimited, hasher),
            zset_listpack: SortedSetLimits::new(&unlimited, hasher),
            zset_skiplist: SortedSetLimits::new(&never_listpack, hasher),
            hash_templates: BTreeMap::new(),
        }
    }

    pub fn new_list(&self, encoding: Encoding) -> List {
        let mut list = List::default();
        if encoding == Encoding::Quicklist {
            list.convert_to_quicklist();
        }
        list
    }

    /// Hashes `bytes` with the shard's seed.
    pub(crate) fn hash_bytes(&self, bytes: &[u8]) -> u64 {
        self.zset_listpack.hasher.hash(bytes)
    }

    pub fn new_set(&self, encoding: Encoding) -> Set {
        let mut set = Set::default();
        set.convert_to(encoding, &self.set_limits);
        set
    }

    /// See [`Set::reserve`].
    pub(crate) fn set_reserve(&self, set: &mut Set, members: usize, bytes: usize) {
        set.reserve(members, bytes, &self.set_limits);
    }

    /// Adds a member to a set. Returns false for a duplicate.
    pub fn set_insert(&self, set: &mut Set, member: Element<'_>) -> bool {
        set.insert(member, &self.set_limits)
    }

    /// Sets or clears the expiration time of a set member.
    pub fn set_member_expiry(&self, set: &mut Set, member: &[u8], expire_at_ms: Option<u64>) {
        set.set_expire_time(member, expire_at_ms, self.zset_listpack.hasher.seed());
    }

    /// Appends a member to a set. Skips the duplicate check for the listpack encoding; otherwise
    /// returns false for a duplicate.
    pub(crate) fn set_append_unchecked(&self, set: &mut Set, member: Element<'_>) -> bool {
        set.append_unchecked(member, &self.set_limits)
    }

    pub fn new_hash(&self, encoding: Encoding) -> Hash {
        let mut hash = Hash::default();
        match encoding {
            Encoding::Hashtable => hash.convert_to_hashtable(&self.hash_limits),
            Encoding::ListpackEx => hash.convert_to_timed(),
            _ => {}
        }
        hash
    }

    /// Adds a field with an optional expiration time. Returns false if it already existed.
    pub fn hash_insert(
        &self,
        hash: &mut Hash,
        field: &[u8],
        value: &[u8],
        expire_at_ms: Option<u64>,
    ) -> bool {
        let expiry = expire_at_ms.map_or(Expiry::Clear, Expiry::At);
        hash.insert_with_expiry(field, value, expiry, &self.hash_limits)
    }

    /// Appends a field to a hash. Skips the duplicate check for the listpack encoding; otherwise
    /// returns false for a duplicate.
    pub(crate) fn hash_append_unchecked(
        &self,
        hash: &mut Hash,
        field: Element<'_>,
        value: Element<'_>,
    ) -> bool {
        let added_bytes = Encoded::new(field).len() + Encoded::new(value).len();
        if hash.packed_bytes() + added_bytes > LOADED_BYTES_MAX {
            hash.convert_to_hashtable(&self.hash_limits);
        }
        hash.append_unchecked(field, value, None)
    }

    /// Adds a member to a sorted set. Returns false for a duplicate.
    pub fn zset_insert(
        &self,
        set: &mut SortedSet,
        is_listpack: bool,
        member: &[u8],
        score: f64,
    ) -> bool {
        set.insert(
            member,
            score,
            if is_listpack { &self.zset_listpack } else { &self.zset_skiplist },
        )
        .is_none()
    }

    /// Appends a member to a sorted set. Skips the duplicate check for the listpack encoding;
    /// otherwise returns false for a duplicate.
    pub(crate) fn zset_append_unchecked(
        &self,
        set: &mut SortedSet,
        member: &[u8],
        score: f64,
    ) -> bool {
        set.append_unchecked(member, score, &self.zset_listpack)
    }

    /// Returns an independent copy of a value.
    pub fn copy(&self, value: ValueRef<'_>) -> Value {
        match value {
            ValueRef::String(StringRef::Integer(value)) => {
                Value::String(StringValue::Integer(value))
            }
            ValueRef::String(StringRef::Bytes(bytes)) => {
                Value::String(StringValue::Bytes(bytes.to_vec()))
            }
            ValueRef::List(list) => Value::List(list.unshared_copy()),
            ValueRef::Set(set) => Value::Set(set.clone()),
            ValueRef::Hash(hash) => Value::Hash(hash.clone()),
            ValueRef::Boxed(boxed) => boxed.0.copy().into_value(),
            ValueRef::SortedSet(set) => Value::SortedSet(set.clone()),
        }
    }
}
