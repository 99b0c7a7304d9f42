//! Side effects of applying a log entry. The engine returns them and the caller carries them out.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;

use crate::command::feeds::Recorder;
use crate::command::propagation::{PropagationNotes, ReplicationBuffer};
use crate::keyspace::{Garbage, Key};

/// Selects the optional effects that the caller needs. The others are not collected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interests {
    /// Modified keys, for blocked clients, `WATCH` and client-side caching.
    pub touched: bool,
    /// Keyspace notifications, any class.
    pub notifications: bool,
    /// Keys read by scripts, for client-side caching.
    pub script_reads: bool,
}

/// The class of a keyspace notification, as the letters of `notify-keyspace-events` name them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventClass {
    /// `g`: DEL, EXPIRE, RENAME, …
    Generic,
    /// `$`
    String,
    /// `l`
    List,
    /// `s`
    Set,
    /// `h`
    Hash,
    /// `z`
    SortedSet,
    /// `t`
    Stream,
    /// `d`: a type that is a module in Redis.
    Module,
    /// `x`: a key has expired.
    Expired,
    /// `e`: a key was evicted for memory.
    Evicted,
    /// `n`: a key was created.
    New,
    /// `o`: the value of a key was replaced.
    Overwritten,
    /// `c`: the new value has another type.
    TypeChanged,
}

impl EventClass {
    /// The inverse of [`EventClass::letter`]. An unknown letter is generic.
    pub(crate) fn from_letter(letter: char) -> Self {
        use EventClass::{
            Evicted, Expired, Generic, Hash, List, Module, New, Overwritten, Set, SortedSet,
            Stream, TypeChanged,
        };
        let types = [Self::String, List, Set, Hash, SortedSet, Stream, Module];
        let mut classes =
            types.into_iter().chain([Expired, Evicted, New, Overwritten, TypeChanged]);
        classes.find(|class| class.letter() == letter).unwrap_or(Generic)
    }

    /// The letter of `notify-keyspace-events`.
    pub const fn letter(self) -> char {
        match self {
            Self::Generic => 'g',
            Self::String => '$',
            Self::List => 'l',
            Self::Set => 's',
            Self::Hash => 'h',
            Self::SortedSet => 'z',
            Self::Stream => 't',
            Self::Module => 'd',
            Self::Expired => 'x',
            Self::Evicted => 'e',
            Self::New => 'n',
            Self::Overwritten => 'o',
            Self::TypeChanged => 'c',
        }
    }
}

/// The hash fields that an event concerns, in the form in which Redis publishes them: `1:a,3:foo`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subkeys(pub(crate) Vec<u8>);

impl Subkeys {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.as_bytes();
        core::iter::from_fn(move || {
            let colon = memchr::memchr(b':', rest)?;
            let len = usize::try_from(quoris_resp::parse_i64(&rest[..colon])?).ok()?;
            let (name, tail) = rest[colon + 1..].split_at_checked(len)?;
            rest = tail.strip_prefix(b",").unwrap_or_default();
            Some(name)
        })
    }

    pub(crate) fn push(&mut self, name: &[u8]) {
        if !self.0.is_empty() {
            self.0.push(b',');
        }
        self.0.extend_from_slice(itoa::Buffer::new().format(name.len()).as_bytes());
        self.0.push(b':');
        self.0.extend_from_slice(name);
    }
}

/// A side effect for the caller to handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A key was modified or deleted.
    Touched { db: u16, key: Vec<u8> },
    /// Clients blocked on a key can be answered, although its value did not change.
    Ready { db: u16, key: Vec<u8> },
    Notify {
        class: EventClass,
        /// Event name (`hset`, `del`, …).
        event: Cow<'static, str>,
        db: u16,
        key: Vec<u8>,
        subkeys: Subkeys,
        /// The type of the value that has overwritten the key, for that class only.
        new_type: Option<Cow<'static, str>>,
    },
    /// A message for subscribers, published by a script.
    Publish {
        channel: Vec<u8>,
        message: Vec<u8>,
        /// Whether this is a shard channel (`SPUBLISH`).
        sharded: bool,
    },
    /// A database was flushed or swapped.
    Flushed {
        /// `None` means all databases.
        db: Option<u16>,
    },
    /// A part of a [transaction](crate::transactions) was executed. `replies` is `None` if they were
    /// too large.
    PartExecuted { id: u64, replies: Option<Vec<u8>> },
    /// The replicated settings changed.
    Settings,
    /// The shard applied a new version of the cluster-wide function libraries, or recorded the
    /// client request that caused such a change.
    Functions,
    /// The colocation rules have changed, or their keys have been relocated.
    Colocation,
    /// Replicas must compare their state digests as of this entry.
    Verify,
    /// The [`ReplicationStream`](crate::ReplicationStream) started or stopped.
    ReplicationStream,
    /// The set of served slots changed, and the keys of some slots may have been dropped. These
    /// keys are not reported individually: the caller must treat every watched or tracked key in a
    /// slot that is no longer served ([`SlotStates::serves`](crate::SlotStates::serves)) as
    /// modified. It must also call [`Engine::purge`](crate::Engine::purge) until no work remains.
    Slots,
}

/// All effects and statistics of one applied log entry.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Effects {
    /// The effects in order of occurrence, filtered by [`Interests`].
    pub list: Vec<Effect>,
    /// How many changes the entry made (`rdb_changes_since_last_save`).
    pub changes: u64,
    /// Number of keys that expired.
    pub expired: u64,
    /// Number of keys that were evicted.
    pub evicted: u64,
    /// Number of hash fields that expired.
    pub expired_fields: u64,
    /// Removed values that are slow to free. The caller should drop them off the node thread.
    pub garbage: Vec<Garbage>,
    /// The entry's changes, encoded as commands for Redis replicas.
    pub replication: ReplicationBuffer,
    /// The command at which a [replay](crate::REPLAY) stopped, and its error.
    pub replay_error: Option<String>,
    /// Bytes charged to the entry's memory budget; see [`crate::command::growth`].
    pub charged: u64,
    /// The shard's running total of charged bytes before the entry.
    pub(crate) charged_before: u64,
    /// Bytes left in the entry's memory budget, if it has one.
    pub(crate) budget: Option<u64>,
    /// The running total of charged bytes at which the process has no free memory, if known.
    pub(crate) process_total: Option<u64>,
    /// The shard is at a hard memory limit, and `budget` is only the minimum that every entry gets.
    pub(crate) is_memory_exhausted: bool,
    /// The leader's script memory limit in bytes, if the entry has a budget. It also bounds values
    /// that are processed in one piece.
    pub(crate) script_memory_limit: Option<usize>,
    /// The size of the largest element that the snapshots of all voters can hold, if it is known.
    pub(crate) element_bytes_max: Option<usize>,
    /// The entry was executed against another term or preceding entry, so nothing was applied.
    pub is_skipped: bool,
    /// The new value of the shard's replicated clock, if the entry set it back.
    pub time_reset_ms: Option<u64>,
    /// The entry has changed the definitions of the feeds, or has added to an outbox.
    pub has_changed_feeds: bool,
    pub(crate) feeds: Recorder,
    /// The form in which the current command is propagated to Redis replicas.
    pub(crate) notes: PropagationNotes,
    /// The last command would have blocked if blocking were allowed.
    pub(crate) would_block: bool,
}

impl Effects {
    /// Starts a replication stream with this name after this entry (`Some`) or stops it (`None`).
    /// Does nothing if the stream is already in that state.
    pub(crate) fn switch_replication(&mut self, stream_name: Option<String>) {
        if stream_name.is_some() != self.replication.is_enabled() {
            self.replication.switch(stream_name);
            self.list.push(Effect::ReplicationStream);
        }
    }

    /// Adds a keyspace notification. The caller checks [`Interests::notifications`].
    pub(crate) fn notify(
        &mut self,
        class: EventClass,
        event: &'static str,
        db: u16,
        key: &Key<'_>,
    ) {
        let (key, subkeys) = (key.bytes.to_vec(), Subkeys::default());
        self.list.push(Effect::Notify {
            class,
            event: event.into(),
            db,
            key,
            subkeys,
            new_type: None,
        });
    }
}
