//! Positions in a Raft log.

use core::fmt;
use core::num::ParseIntError;
use core::ops::{Add, AddAssign, Sub};
use core::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// Declares a `u64` newtype that is formatted, parsed and serialized as the plain number.
macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
            Display,
        )]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                text.parse().map(Self)
            }
        }
    };
}

counter! {
    /// The index of an entry in a Raft log, starting at 0. Adding a number of entries gives an
    /// index, and subtracting an index gives a number of entries.
    LogIndex
}
counter! {
    /// A Raft term. Terms of different groups are not comparable.
    Term
}
counter! {
    /// Counts client-visible cluster changes: slot ownership, leaders, nodes and their addresses.
    Epoch
}

impl LogIndex {
    pub const FIRST: Self = Self(0);
    /// Greater than the index of any entry.
    pub const MAX: Self = Self(u64::MAX);

    /// Returns the index that follows `last`, or the first one if there is no such entry.
    pub fn after(last: Option<Self>) -> Self {
        last.map_or(Self::FIRST, Self::next)
    }

    /// Iterates over this index and all later ones.
    pub fn onward(self) -> impl Iterator<Item = Self> {
        (self.0..).map(Self)
    }

    #[must_use]
    pub fn saturating_add(self, entries: u64) -> Self {
        Self(self.0.saturating_add(entries))
    }

    /// Returns `None` for the first index.
    pub fn previous(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }

    /// Returns the number of entries by which `other` precedes this index, or 0 if it does not.
    pub fn entries_since(self, other: Self) -> u64 {
        self.0.saturating_sub(other.0)
    }
}

impl Add<u64> for LogIndex {
    type Output = Self;

    fn add(self, entries: u64) -> Self {
        Self(self.0 + entries)
    }
}

impl AddAssign<u64> for LogIndex {
    fn add_assign(&mut self, entries: u64) {
        self.0 += entries;
    }
}

impl Sub<u64> for LogIndex {
    type Output = Self;

    fn sub(self, entries: u64) -> Self {
        Self(self.0 - entries)
    }
}

impl Sub for LogIndex {
    type Output = u64;

    fn sub(self, earlier: Self) -> u64 {
        self.0 - earlier.0
    }
}

/// A position in a Raft log. Ordered by term, then index, as Raft orders logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
#[display("{term}/{index}")]
pub struct LogPosition {
    /// The term of the leader that appended the entry.
    pub term: Term,
    pub index: LogIndex,
}
