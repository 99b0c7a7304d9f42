//! The cluster-wide ACL users.
//!
//! Access control is only effective if every node enforces the same rules, so users are stored in
//! the topology. Their rules are not evaluated here. A node computes a user's new rules and
//! proposes them with the next version; the change is rejected if another one got there first
//! (compare-and-swap).
//!
//! Nodes may define additional users in their own configuration. Deleted users leave tombstones, so
//! that a configuration file does not bring them back. For the same purpose, the record keeps the
//! earlier rules of each name. When it drops either for lack of space, it keeps a checksum of the name.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quoris_types::crc64;
use serde::{Deserialize, Serialize};

use crate::text::ByteString;

/// The number of deleted users whose names and history are kept.
pub const REMOVED_USERS_MAX: usize = 1024;
/// The limit on the total size of [`Users::former`].
const FORMER_BYTES_MAX: usize = 1 << 20;
/// The limit on the total size of all user names and rules.
pub const USERS_BYTES_MAX: usize = 8 << 20;

/// One version of the cluster's ACL users.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Users {
    /// Starts at 1 and increases by one with each change.
    pub version: u64,
    /// ACL rules by user name.
    pub rules: BTreeMap<ByteString, ByteString>,
    /// Tombstones of recently deleted users, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<ByteString>,
    /// The rules that were replaced or deleted, by user name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    former: BTreeMap<ByteString, BTreeSet<ByteString>>,
    /// Checksums of the names whose tombstone or earlier rules were dropped. It never shrinks.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    compacted: BTreeSet<u64>,
}

/// The state of one name in [`Users`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserEntry {
    /// Each node's configuration decides.
    Absent,
    Removed,
    Rules(ByteString),
}

/// Returns the rules, of those in canonical form, that let a client authenticate: `nopass` and
/// password hashes. A disabled user has none.
pub fn credentials(rules: &[u8]) -> impl Iterator<Item = &[u8]> {
    let enabled = rules.strip_prefix(b"on ").unwrap_or_default();
    enabled.split(|byte| *byte == b' ').filter(|rule| rule.starts_with(b"#") || *rule == b"nopass")
}

/// An atomic change to the ACL users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserChange {
    /// The version that this change creates: the current one plus one.
    pub version: u64,
    /// Users to create or replace, as names and rules.
    pub set: Vec<(ByteString, ByteString)>,
    /// Names of the users to delete.
    pub removed: Vec<ByteString>,
}

impl Users {
    pub fn entry(&self, name: &ByteString) -> UserEntry {
        match self.rules.get(name) {
            Some(rules) => UserEntry::Rules(rules.clone()),
            None if self.removed.contains(name) || self.is_compacted(name) => UserEntry::Removed,
            None => UserEntry::Absent,
        }
    }

    /// Returns all earlier rules of `name`, or `None` if they are no longer known.
    pub fn former_rules(&self, name: &ByteString) -> Option<Vec<&ByteString>> {
        (!self.is_compacted(name)).then(|| self.former.get(name).into_iter().flatten().collect())
    }

    fn is_compacted(&self, name: &ByteString) -> bool {
        self.compacted.contains(&crc64(0, &name.0))
    }

    /// Whether the change is already in effect.
    pub(crate) fn already_contains(&self, change: &UserChange) -> bool {
        change.set.iter().all(|(name, rules)| self.rules.get(name) == Some(rules))
            && change.removed.iter().all(|name| self.entry(name) == UserEntry::Removed)
    }

    /// Applies a change without checking its version.
    pub(crate) fn apply(&mut self, change: UserChange) {
        self.version = change.version;
        for name in change.removed {
            self.retire_entry(&name);
            self.removed.push(name);
        }
        for (name, rules) in change.set {
            self.retire_entry(&name);
            self.rules.insert(name, rules);
        }
        self.compact();
    }

    fn retire_entry(&mut self, name: &ByteString) {
        self.removed.retain(|tombstone| tombstone != name);
        if let Some(rules) = self.rules.remove(name).filter(|_| !self.is_compacted(name)) {
            self.former.entry(name.clone()).or_default().insert(rules);
        }
    }

    /// Drops the oldest tombstones and the largest histories that exceed the limits.
    fn compact(&mut self) {
        let excess = self.removed.len().saturating_sub(REMOVED_USERS_MAX);
        let mut names: Vec<_> = self.removed.drain(..excess).collect();
        let sizes = self.former.iter().map(|(name, all)| {
            (name.0.len() + all.iter().map(|rules| rules.0.len()).sum::<usize>(), name)
        });
        let mut total_bytes = 0;
        for (bytes, name) in sizes.collect::<BTreeSet<_>>() {
            total_bytes += bytes;
            if total_bytes > FORMER_BYTES_MAX {
                names.push(name.clone());
            }
        }
        for name in names {
            self.former.remove(&name);
            self.compacted.insert(crc64(0, &name.0));
        }
    }

    /// Returns the total size of names, rules and tombstones.
    pub(crate) fn size_bytes(&self) -> usize {
        let rules = self.rules.iter().map(|(name, rules)| name.0.len() + rules.0.len());
        rules.sum::<usize>()
            + self.removed.iter().map(|name| name.0.len()).sum::<usize>()
            + self.compacted.len() * size_of::<u64>()
    }
}
