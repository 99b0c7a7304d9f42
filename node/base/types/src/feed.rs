//! The definitions of change feeds. The topology stores them, and each shard installs them through its
//! log.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

pub const FEEDS_MAX: usize = 64;
/// The limit on the length of a feed's name, its prefix and its stream's name.
pub const NAME_BYTES_MAX: usize = 256;
pub const DEFAULT_STREAM_BYTES_MAX: u64 = 64 << 20;

/// The kind of change that a record reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    Set,
    Del,
    Expired,
    Evicted,
}

impl Event {
    pub const ALL: [Event; 4] = [Self::Set, Self::Del, Self::Expired, Self::Evicted];

    pub fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Del => "del",
            Self::Expired => "expired",
            Self::Evicted => "evicted",
        }
    }
}

/// The policy for a full stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WhenFull {
    /// Writes to its keys fail.
    Refuse,
    /// Records are dropped, and a `gap` record takes their place.
    Drop,
}

impl WhenFull {
    pub fn name(self) -> &'static str {
        match self {
            Self::Refuse => "refuse",
            Self::Drop => "drop",
        }
    }
}

/// Appends a record to `stream` for each change of the keys that start with `prefix`. Both are in
/// the database `db`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Feed {
    /// Random, so that a new feed differs from an earlier one of the same name.
    pub id: u64,
    pub name: String,
    pub db: u16,
    pub prefix: Vec<u8>,
    pub stream: Vec<u8>,
    /// Sorted, and without repetitions.
    pub events: Vec<Event>,
    pub has_values: bool,
    pub stream_bytes_max: u64,
    pub when_full: WhenFull,
}

impl Feed {
    /// Whether `key` has the feed's prefix. The stream of any feed is still left out.
    #[inline]
    pub fn covers(&self, db: u16, key: &[u8]) -> bool {
        // `memcmp` is slow for the dangling pointer of an empty vector.
        self.db == db && (self.prefix.is_empty() || key.starts_with(&self.prefix))
    }
}

/// One version of all definitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Feeds {
    /// Increases by one with each change. It is 0 until the first feed is created.
    pub version: u64,
    pub definitions: Vec<Feed>,
}

/// Why a feed cannot be added.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FeedConflict {
    #[error("a feed with this name already exists")]
    NameTaken,
    #[error("the feed '{0}' already appends to this stream")]
    StreamTaken(String),
    #[error("a cluster can have {FEEDS_MAX} feeds")]
    TooMany,
}

impl Feeds {
    pub fn is_initial(&self) -> bool {
        self.version == 0
    }

    pub fn by_name(&self, name: &[u8]) -> Option<&Feed> {
        self.definitions.iter().find(|feed| feed.name.as_bytes() == name)
    }

    pub fn by_id(&self, id: u64) -> Option<&Feed> {
        self.definitions.iter().find(|feed| feed.id == id)
    }

    /// Returns the feed that appends to `key`.
    pub fn by_stream(&self, db: u16, key: &[u8]) -> Option<&Feed> {
        self.definitions.iter().find(|feed| feed.db == db && feed.stream == key)
    }

    /// Returns the next version, which also has `feed`.
    ///
    /// # Errors
    /// Fails if the feed conflicts with the existing ones.
    pub fn with(&self, feed: Feed) -> Result<Feeds, FeedConflict> {
        if self.by_name(feed.name.as_bytes()).is_some() {
            return Err(FeedConflict::NameTaken);
        }
        if let Some(other) = self.by_stream(feed.db, &feed.stream) {
            return Err(FeedConflict::StreamTaken(other.name.clone()));
        }
        if self.definitions.len() >= FEEDS_MAX {
            return Err(FeedConflict::TooMany);
        }
        let definitions = self.definitions.iter().cloned().chain([feed]).collect();
        Ok(Feeds { version: self.version + 1, definitions })
    }

    /// Returns the next version, which lacks the feed `id`.
    #[must_use]
    pub fn without(&self, id: u64) -> Feeds {
        let definitions = self.definitions.iter().filter(|feed| feed.id != id).cloned().collect();
        Feeds { version: self.version + 1, definitions }
    }
}
