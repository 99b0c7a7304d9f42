//! The cluster-wide ACL users.
//!
//! Access control is only effective if every node enforces the same rules, so users are stored in
//! the topology. Their rules are not evaluated here. A node computes a user's new rules and
//! proposes them with the next version; the change is rejected if another one got there first
//! (compare-and-swap).
//!
//! Nodes may define additional users in their own configuration. Deleted users leave tombstones, so
//! that a configuration file does not bring them back.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quoris_types::crc64;
use serde::{Deserialize, Serialize};

use crate::text::ByteString;

/// The number of tombstones kept for deleted users.
pub const REMOVED_USERS_MAX: usize = 1024;
/// The length of [`Users::history`].
const HISTORY_MAX: usize = 1024;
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
    /// The versions and checksums of recent changes, oldest first; see [`Users::was_set_after`].
    #[serde(default)]
    history: Vec<(u64, u64)>,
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

fn checksum(name: &ByteString, value: &[u8]) -> u64 {
    [&name.0, &b" "[..], value].into_iter().fold(0, crc64)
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
            None if self.removed.contains(name) => UserEntry::Removed,
            None => UserEntry::Absent,
        }
    }

    /// Whether a recent change after `version` gave `name` this value: complete rules, one of its
    /// [`credentials`] that it lacked before, or the empty value for a deletion.
    pub fn was_set_after(&self, version: u64, name: &ByteString, value: &[u8]) -> bool {
        let expected = checksum(name, value);
        self.history.iter().any(|(set_in, actual)| *set_in > version && *actual == expected)
    }

    /// Whether the change is already in effect.
    pub(crate) fn already_contains(&self, change: &UserChange) -> bool {
        change.set.iter().all(|(name, rules)| self.rules.get(name) == Some(rules))
            && change.removed.iter().all(|name| self.removed.contains(name))
    }

    /// Applies a change without checking its version.
    pub(crate) fn apply(&mut self, change: UserChange) {
        self.version = change.version;
        for name in change.removed {
            self.history.push((self.version, checksum(&name, b"")));
            self.rules.remove(&name);
            self.removed.retain(|tombstone| *tombstone != name);
            self.removed.push(name);
        }
        for (name, rules) in change.set {
            let old: BTreeSet<_> =
                self.rules.get(&name).into_iter().flat_map(|old| credentials(&old.0)).collect();
            let values = credentials(&rules.0).filter(|it| !old.contains(it)).chain([&rules.0[..]]);
            self.history.extend(values.map(|value| (change.version, checksum(&name, value))));
            self.removed.retain(|tombstone| *tombstone != name);
            self.rules.insert(name, rules);
        }
        let excess = self.removed.len().saturating_sub(REMOVED_USERS_MAX);
        self.removed.drain(..excess);
        self.history.drain(..self.history.len().saturating_sub(HISTORY_MAX));
    }

    /// Returns the total size of names, rules and tombstones.
    pub(crate) fn size_bytes(&self) -> usize {
        let rules = self.rules.iter().map(|(name, rules)| name.0.len() + rules.0.len());
        rules.sum::<usize>() + self.removed.iter().map(|name| name.0.len()).sum::<usize>()
    }
}
