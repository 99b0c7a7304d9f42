//! Builds collections with a given encoding and element order, ignoring the current thresholds.
//!
//! A copied value, or one restored from a snapshot, must equal the original in element order and
//! encoding. This must hold even if the thresholds have changed, or if the collection once outgrew
//! them and then shrank.

use alloc::boxed::Box;

use super::Expiry;
use super::key::KeyHasher;
use super::value::{StringRef, StringValue, Value, ValueRef};
use crate::settings::Settings;
use crate::types::{
    Element, Encoding, End, Hash, HashLimits, List, Set, SetLimits, SortedSet, SortedSetTuning,
};

/// Creates and fills collections without converting their encoding.
#[derive(Debug)]
pub struct ValueBuilder {
    set_limits: SetLimits,
    hash_limits: HashLimits,
    compact: SortedSetTuning,
    skiplist: SortedSetTuning,
}

impl ValueBuilder {
    /// Creates a builder whose collections hash their members with `hasher`.
    pub fn new(hasher: &KeyHasher) -> Self {
        let unlimited = Settings {
            hash_compact_entries: u32::MAX,
            hash_compact_value: u32::MAX,
            set_intset_entries: u32::MAX,
            set_compact_entries: u32::MAX,
            set_compact_value: u32::MAX,
            sorted_set_compact_entries: u32::MAX,
            sorted_set_compact_value: u32::MAX,
            ..Settings::default()
        };
        let never_compact = Settings { sorted_set_compact_entries: 0, ..Settings::default() };
        ValueBuilder {
            set_limits: SetLimits::new(&unlimited, hasher),
            hash_limits: HashLimits::new(&unlimited, hasher),
            compact: SortedSetTuning::new(&unlimited, hasher),
            skiplist: SortedSetTuning::new(&never_compact, hasher),
        }
    }

    /// An empty list.
    pub fn new_list(&self, encoding: Encoding) -> List {
        let mut list = List::default();
        if encoding == Encoding::Quicklist {
            list.convert_to_quicklist();
        }
        list
    }

    /// The hash of some bytes under the shard's seed.
    pub(crate) fn hash_of(&self, bytes: &[u8]) -> u64 {
        self.compact.hasher.hash(bytes)
    }

    /// Appends to a list.
    pub fn push(&self, list: &mut List, text: &[u8]) {
        list.push(End::Back, text);
    }

    /// An empty set.
    pub fn new_set(&self, encoding: Encoding) -> Set {
        let mut set = Set::default();
        set.convert_to(encoding, &self.set_limits);
        set
    }

    /// Adds a member to a set; false if it is there already.
    pub fn add(&self, set: &mut Set, member: Element<'_>) -> bool {
        set.insert(member, &self.set_limits)
    }

    /// Sets or clears the expiration time of a set member.
    pub fn set_member_expiry(&self, set: &mut Set, member: &[u8], at_ms: Option<u64>) {
        set.set_deadline(member, at_ms, self.compact.hasher.seed());
    }

    /// Appends a member to a set. Returns false for a duplicate, which a packed set does not
    /// detect.
    pub(crate) fn append(&self, set: &mut Set, member: Element<'_>) -> bool {
        set.append(member, &self.set_limits)
    }

    /// An empty hash.
    pub fn new_hash(&self, encoding: Encoding) -> Hash {
        let mut hash = Hash::default();
        match encoding {
            Encoding::Hashtable => hash.make_table(&self.hash_limits),
            Encoding::TimedListpack => hash.make_timed(),
            _ => {}
        }
        hash
    }

    /// Adds a field with an optional expiration time. Returns false if it already existed.
    pub fn set_field(
        &self,
        hash: &mut Hash,
        field: &[u8],
        value: &[u8],
        deadline_ms: Option<u64>,
    ) -> bool {
        let expiry = deadline_ms.map_or(Expiry::Clear, Expiry::At);
        hash.put(field, value, expiry, &self.hash_limits)
    }

    /// Adds a member to a sorted set; false if it is there already.
    pub fn insert_scored(
        &self,
        set: &mut SortedSet,
        compact: bool,
        member: &[u8],
        score: f64,
    ) -> bool {
        set.insert(member, score, if compact { &self.compact } else { &self.skiplist }).is_none()
    }

    /// Appends a member to a sorted set. Returns false for a duplicate, which a compact sorted set
    /// does not detect.
    pub(crate) fn append_scored(&self, set: &mut SortedSet, member: &[u8], score: f64) -> bool {
        set.append(member, score, &self.compact)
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
            ValueRef::List(list) => Value::List(Box::new(self.copy_list(list))),
            ValueRef::Set(set) => Value::Set(Box::new(set.clone())),
            ValueRef::Hash(hash) => Value::Hash(Box::new(hash.clone())),
            ValueRef::Stream(stream) => Value::Stream(Box::new(stream.clone())),
            ValueRef::SortedSet(set) => Value::SortedSet(Box::new(set.clone())),
        }
    }

    fn copy_list(&self, list: &List) -> List {
        let mut copy = self.new_list(list.encoding());
        list.iter().for_each(|element| element.with_bytes(|text| self.push(&mut copy, text)));
        copy
    }
}
