//! The cluster-wide ACL users.
//!
//! Access control is only effective if every node enforces the same rules, so users are stored in
//! the topology. Their rules are opaque strings here. A node computes a user's new rules and
//! proposes them with the next version; the change is rejected if another one got there first
//! (compare-and-swap).
//!
//! Nodes may define additional users in their own configuration. Deleted users leave tombstones, so
//! that a configuration file does not bring them back.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::text::ByteString;

/// The number of tombstones kept for deleted users.
pub const REMOVED_USERS_MAX: usize = 1024;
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
    /// Whether the change is already in effect.
    pub(crate) fn already_contains(&self, change: &UserChange) -> bool {
        change.set.iter().all(|(name, rules)| self.rules.get(name) == Some(rules))
            && change.removed.iter().all(|name| self.removed.contains(name))
    }

    /// Applies a change without checking its version.
    pub(crate) fn apply(&mut self, change: UserChange) {
        self.version = change.version;
        for name in change.removed {
            self.rules.remove(&name);
            self.removed.retain(|tombstone| *tombstone != name);
            self.removed.push(name);
        }
        for (name, rules) in change.set {
            self.removed.retain(|tombstone| *tombstone != name);
            self.rules.insert(name, rules);
        }
        let excess = self.removed.len().saturating_sub(REMOVED_USERS_MAX);
        self.removed.drain(..excess);
    }

    /// Returns the total size of names, rules and tombstones.
    pub(crate) fn size_bytes(&self) -> usize {
        let rules = self.rules.iter().map(|(name, rules)| name.0.len() + rules.0.len());
        rules.sum::<usize>() + self.removed.iter().map(|name| name.0.len()).sum::<usize>()
    }
}
