//! Colocation rules, which assign all keys of a database or of a key prefix to one slot.
//!
//! The topology, the log and snapshots store a [`Colocation`] as text:
//!
//! ```text
//! version 3
//! rule 8712 db 1
//! rule 5095 prefix bull:
//! pending prefix celery
//! moved 2
//! ```

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::slot::Slot;

/// The limit on the number of rules, which are searched linearly for every key.
pub const RULES_MAX: usize = 64;
pub const PREFIX_BYTES_MAX: usize = 128;

/// The error for a malformed prefix, scope or record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidColocation {
    #[error(
        "a prefix must have 1 to {PREFIX_BYTES_MAX} bytes of text, without spaces, control \
         characters or `*`"
    )]
    Prefix,
    #[error("a database must be a number between 0 and 65535")]
    Database,
    #[error("malformed colocation rules")]
    Record,
}

/// The literal start of key names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Prefix(String);

impl Prefix {
    #[inline]
    pub fn matches(&self, key: &[u8]) -> bool {
        key.starts_with(self.0.as_bytes())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Prefix {
    type Err = InvalidColocation;

    /// `*` is rejected because it would be mistaken for a wildcard.
    fn from_str(text: &str) -> Result<Self, InvalidColocation> {
        let is_invalid = |it: char| it.is_whitespace() || it.is_control() || it == '*';
        let is_valid = (1..=PREFIX_BYTES_MAX).contains(&text.len()) && !text.contains(is_invalid);
        is_valid.then(|| Prefix(text.into())).ok_or(InvalidColocation::Prefix)
    }
}

/// The keys to which a rule applies. Displays as `db 1` or `prefix bull:`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(try_from = "String", into = "String")]
pub enum Scope {
    #[display("db {_0}")]
    Database(u16),
    /// The keys with this prefix in all databases.
    #[display("prefix {}", _0.0)]
    Prefix(Prefix),
}

impl Scope {
    pub fn matches(&self, db: u16, key: &[u8]) -> bool {
        match self {
            Self::Database(number) => *number == db,
            Self::Prefix(prefix) => prefix.matches(key),
        }
    }

    /// Whether both are prefixes that can match the same key, or the same database. A database and
    /// a prefix do not overlap, because the database takes precedence.
    pub fn overlaps(&self, other: &Scope) -> bool {
        match (self, other) {
            (Self::Prefix(first), Self::Prefix(second)) => {
                first.0.starts_with(&second.0) || second.0.starts_with(&first.0)
            }
            _ => self == other,
        }
    }
}

impl FromStr for Scope {
    type Err = InvalidColocation;

    fn from_str(text: &str) -> Result<Self, InvalidColocation> {
        match text.split_once(' ') {
            Some(("db", number)) => {
                number.parse().map(Self::Database).map_err(|_| InvalidColocation::Database)
            }
            Some(("prefix", prefix)) => prefix.parse().map(Self::Prefix),
            _ => Err(InvalidColocation::Record),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    pub scope: Scope,
    pub slot: Slot,
}

/// One version of a cluster's colocation rules. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Colocation {
    /// Increases with each change of `rules` or `pending`.
    pub version: u64,
    /// No two overlap.
    pub rules: Vec<Rule>,
    /// The scope of the rule that is being changed. `rules` has that change only once the keys
    /// [are moving](Colocation::moving).
    pub pending: Option<Scope>,
    /// The last version in which keys moved between shards, or 0. The states of two shards have
    /// each key once if they agree on it, and neither is in that version.
    pub move_version: u64,
}

impl Colocation {
    /// Returns the slot of a key in database `db`.
    #[inline]
    pub fn slot_of(&self, db: u16, key: &[u8]) -> Slot {
        self.colocated_slot(db, key).unwrap_or_else(|| Slot::of_key(key))
    }

    /// Returns the slot of a key if a rule applies to it.
    #[inline]
    pub fn colocated_slot(&self, db: u16, key: &[u8]) -> Option<Slot> {
        self.rules.first()?;
        self.database_slot(db).or_else(|| self.prefix_slot(key))
    }

    pub fn database_slot(&self, db: u16) -> Option<Slot> {
        self.rule(&Scope::Database(db)).map(|rule| rule.slot)
    }

    /// Returns the slot of the rule for a prefix of `key`.
    pub fn prefix_slot(&self, key: &[u8]) -> Option<Slot> {
        self.prefixes().find(|(prefix, _)| prefix.matches(key)).map(|(_, slot)| slot)
    }

    pub fn prefixes(&self) -> impl Iterator<Item = (&Prefix, Slot)> {
        self.rules.iter().filter_map(|rule| match &rule.scope {
            Scope::Prefix(prefix) => Some((prefix, rule.slot)),
            Scope::Database(_) => None,
        })
    }

    pub fn rule(&self, scope: &Scope) -> Option<&Rule> {
        self.rules.iter().find(|rule| rule.scope == *scope)
    }

    /// The scope whose keys are moving to the shards that `rules` assign them to.
    pub fn moving(&self) -> Option<&Scope> {
        self.pending.as_ref().filter(|_| self.move_version == self.version)
    }

    /// Orders records. A disaster recovery can reuse a version, but cannot undo a move.
    pub fn is_newer_than(&self, other: &Colocation) -> bool {
        (self.move_version, self.version) > (other.move_version, other.version)
    }

    /// Whether the rules have never been changed.
    pub fn is_initial(&self) -> bool {
        self.version == 0
    }
}

impl fmt::Display for Colocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "version {}", self.version)?;
        self.rules.iter().try_for_each(|rule| writeln!(f, "rule {} {}", rule.slot, rule.scope))?;
        self.pending.iter().try_for_each(|scope| writeln!(f, "pending {scope}"))?;
        if self.move_version > 0 { writeln!(f, "moved {}", self.move_version) } else { Ok(()) }
    }
}

impl FromStr for Colocation {
    type Err = InvalidColocation;

    fn from_str(text: &str) -> Result<Self, InvalidColocation> {
        const MALFORMED: InvalidColocation = InvalidColocation::Record;
        let mut record = Colocation::default();
        for line in text.lines() {
            match line.split_once(' ').ok_or(MALFORMED)? {
                ("version", number) => record.version = number.parse().map_err(|_| MALFORMED)?,
                ("rule", rule) if record.rules.len() < RULES_MAX => {
                    let (slot, scope) = rule.split_once(' ').ok_or(MALFORMED)?;
                    let slot = slot.parse().ok().and_then(Slot::new).ok_or(MALFORMED)?;
                    let scope: Scope = scope.parse()?;
                    if record.rules.iter().any(|rule| rule.scope.overlaps(&scope)) {
                        return Err(MALFORMED);
                    }
                    record.rules.push(Rule { scope, slot });
                }
                ("moved", number) => record.move_version = number.parse().map_err(|_| MALFORMED)?,
                ("pending", scope) => record.pending = Some(scope.parse()?),
                _ => return Err(MALFORMED),
            }
        }
        Ok(record)
    }
}

macro_rules! serialize_as_text {
    ($($name:ident),*) => {$(
        impl From<$name> for String {
            fn from(value: $name) -> String {
                value.to_string()
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidColocation;

            fn try_from(text: String) -> Result<Self, InvalidColocation> {
                text.parse()
            }
        }
    )*};
}

serialize_as_text!(Scope, Colocation);

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: &str =
        "version 3\nrule 7 db 1\nrule 9 prefix bull:\npending prefix celery\nmoved 2\n";

    #[test]
    fn text_round_trips() {
        assert_eq!(RECORD.parse::<Colocation>().map(String::from), Ok(RECORD.into()));
        for text in [
            "version",
            "version x",
            "rule 16384 db 1",
            "rule 1 db 65536",
            "rule 1 prefix ",
            "rule 1 prefix a b",
            "rule 1 prefix bull:*",
            "rule 1 prefix a\nrule 2 prefix ab",
            "rule 1 db 1\nrule 2 db 1",
            "pending table 1",
        ] {
            assert!(text.parse::<Colocation>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_database_precedes_a_prefix_and_a_prefix_a_hash_tag() {
        let colocation: Colocation = RECORD.parse().expect("the record is valid");
        for (db, key, slot) in
            [(1, "bull:a", 7), (1, "foo", 7), (0, "bull:{foo}", 9), (0, "foo", 12182)]
        {
            assert_eq!(colocation.slot_of(db, key.as_bytes()).number(), slot, "{db} {key}");
        }
    }
}
