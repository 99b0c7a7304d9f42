//! The context of read-only command handlers.

use core::cell::{Cell, RefCell};

use crate::command::scripting::Scripting;
use crate::command::{Args, Command, CommandTable};
use crate::error::{Result, WRONG_TYPE};
use crate::keyspace::usage::{self, AccessClock};
use crate::keyspace::{
    Collection, Database, Entry, ExpiryProbe, Key, Keyspace, StringRef, ValueRef,
};
use crate::meter::Meter;
use crate::rng::Rng;
use crate::settings::Settings;

/// The view of the engine available to a read-only handler.
///
/// A lookup of a particular type fails with `WRONGTYPE` if the key holds another.
pub struct ReadCx<'e> {
    pub(crate) keyspace: &'e Keyspace,
    pub(crate) settings: &'e Settings,
    pub(crate) scripting: &'e Scripting,
    pub(crate) table: &'e CommandTable,
    pub(crate) db: u16,
    pub(crate) now_ms: u64,
    pub(crate) expiry_cutoff_ms: u64,
    pub(crate) version: u32,
    pub(crate) rng: RefCell<Rng>,
    pub(crate) lookups: &'e LookupStats,
    /// See [`ReadCx::start_meter`].
    pub(crate) meter: &'e Meter,
    /// Whether lookups update the keys' LRU/LFU metadata.
    pub(crate) updates_access: bool,
    /// Whether a script has called the command.
    pub(crate) in_script: bool,
}

/// The records that reads leave. They are local to the node and not replicated.
#[derive(Debug, Default)]
pub struct LookupStats {
    /// `keyspace_hits`
    pub hits: Cell<u64>,
    /// `keyspace_misses`
    pub misses: Cell<u64>,
    /// Before this time, in milliseconds since the Unix epoch, another node may have answered the
    /// [polls](crate::Engine::poll) of a consumer.
    pub polls_known_since_ms: Cell<Option<u64>>,
    pub(crate) expiry_probe: ExpiryProbe,
}

impl LookupStats {
    pub fn reset(&self) {
        self.hits.set(0);
        self.misses.set(0);
    }
}

impl<'e> ReadCx<'e> {
    /// The reader's time, in milliseconds since the Unix epoch. It must not decide what is visible;
    /// use [`ReadCx::expiry_cutoff_ms`] for that.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Keys and elements that expire at or before this time are hidden. It is never before the last
    /// applied entry's time, and can lag behind [`ReadCx::now_ms`].
    pub fn expiry_cutoff_ms(&self) -> u64 {
        self.expiry_cutoff_ms
    }

    /// Returns the time from which to compute the TTL of a visible key or element. It is always
    /// before `expire_at_ms`, even if the reader's clock has passed that.
    pub fn ttl_base_ms(&self, expire_at_ms: u64) -> u64 {
        self.now_ms.min(expire_at_ms.saturating_sub(1))
    }

    /// Returns whether the behavior of engine `version` is enabled; see [`crate::version`].
    #[inline]
    pub fn supports(&self, version: u32) -> bool {
        self.version >= version
    }

    pub fn settings(&self) -> &'e Settings {
        self.settings
    }

    /// Returns the whole keyspace, for commands that iterate over it.
    pub fn keyspace(&self) -> &'e Keyspace {
        self.keyspace
    }

    /// Returns the selected database, for commands that iterate over it.
    pub fn database(&self) -> &'e Database {
        self.keyspace.database(self.db)
    }

    /// Returns argument `index` as a key with its slot and hash.
    #[inline]
    pub fn key<'a>(&self, args: &Args<'a>, index: usize) -> Key<'a> {
        debug_assert!(
            self.table.declares_key(args, index),
            "argument {index} is not a declared key"
        );
        let bytes = args.get(index);
        match args.prepared_at(index) {
            Some(prepared) => self.keyspace.prepared_key(bytes, prepared),
            None => self.keyspace.key(bytes),
        }
    }

    /// Returns a random number in `0..bound`.
    pub fn random_below(&self, bound: usize) -> usize {
        self.rng.borrow_mut().below(bound)
    }

    /// Returns whether an entry is visible to clients, that is, not expired. A command must ask this
    /// for every key that it reads without naming it.
    pub fn is_live(&self, entry: &Entry) -> bool {
        self.lookups.expiry_probe.observe(entry);
        self.is_unexpired(entry)
    }

    #[inline]
    fn is_unexpired(&self, entry: &Entry) -> bool {
        entry.expire_at_ms().is_none_or(|expire_at_ms| expire_at_ms > self.expiry_cutoff_ms)
    }

    /// Shows the keys that a request names to the [probe](crate::Engine::begin_expiry_probe).
    pub(crate) fn probe_keys(&self, command: &Command, args: &Args<'_>) {
        if self.may_hit_probe() {
            command.find_key(args, |index, _| {
                self.probe_key(args.get(index));
                false
            });
        }
    }

    pub(crate) fn probe_key(&self, name: &[u8]) {
        let probe = &self.lookups.expiry_probe;
        if let Some(entry) = probe.until_ms().and_then(|_| self.keyspace.find(self.db, name)) {
            probe.observe(entry);
        }
    }

    /// Like [`ReadCx::probe_keys`], for a command outside the engine, which may read any key.
    pub(crate) fn probe_all_keys(&self) {
        if self.may_hit_probe() {
            self.lookups.expiry_probe.hit();
        }
    }

    fn may_hit_probe(&self) -> bool {
        let found = self.lookups.expiry_probe.until_ms().zip(self.keyspace.try_database(self.db));
        found.is_some_and(|(until_ms, database)| database.may_have_any_expired(until_ms))
    }

    /// Looks up an unexpired key, and updates the hit statistics and LRU/LFU metadata.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every read")]
    pub fn entry(&self, key: &Key<'_>) -> Option<&'e Entry> {
        let Some(entry) = self.peek(key) else {
            self.lookups.misses.set(self.lookups.misses.get() + 1);
            return None;
        };
        self.lookups.hits.set(self.lookups.hits.get() + 1);
        self.touch(entry);
        Some(entry)
    }

    /// Updates the LRU/LFU metadata of an entry, unless this read must not.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every read")]
    pub fn touch(&self, entry: &Entry) {
        if self.updates_access {
            entry.record_access(self.clock(), || self.lookups.hits.get());
        }
    }

    /// Looks up an unexpired key without updating statistics or LRU/LFU metadata.
    #[inline]
    pub fn peek(&self, key: &Key<'_>) -> Option<&'e Entry> {
        self.database().get(key).filter(|entry| self.is_unexpired(entry))
    }

    #[inline]
    fn clock(&self) -> AccessClock {
        AccessClock { now_ms: self.now_ms, track_frequency: self.settings.track_frequency }
    }

    /// Returns the seconds since an entry was last accessed. Not meaningful under an LFU policy.
    pub fn idle_seconds_of(&self, entry: &Entry) -> u32 {
        usage::idle_seconds(entry.access(), self.now_ms)
    }

    /// Returns an entry's logarithmic LFU counter. Meaningful only under an LFU policy.
    pub fn frequency_of(&self, entry: &Entry) -> u8 {
        usage::frequency(entry.access(), self.now_ms)
    }

    #[inline]
    pub fn value(&self, key: &Key<'_>) -> Option<ValueRef<'e>> {
        self.entry(key).map(Entry::value)
    }

    /// Returns the string at `key`.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every read")]
    pub fn string(&self, key: &Key<'_>) -> Result<Option<StringRef<'e>>> {
        match self.value(key) {
            None => Ok(None),
            Some(ValueRef::String(string)) => Ok(Some(string)),
            Some(_) => Err(WRONG_TYPE),
        }
    }

    /// Returns the collection at `key`.
    #[inline]
    pub fn get<T: Collection>(&self, key: &Key<'_>) -> Result<Option<&'e T>> {
        match self.value(key) {
            None => Ok(None),
            Some(value) => T::in_ref(value).map(Some).ok_or(WRONG_TYPE),
        }
    }
}
