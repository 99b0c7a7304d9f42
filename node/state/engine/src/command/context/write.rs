//! The context of write command handlers, which run while a log entry is applied.
//!
//! The *stamp* is the time, random seed and engine version that the leader chose for the entry.

use alloc::vec::Vec;
use core::ops::Range;

use quoris_resp::Writer;
use quoris_types::feed::Event;

use crate::command::effects::{Effect, Effects, EventClass, Interests, Subkeys};
use crate::command::feeds::{self, FeedTable};
use crate::command::metering::UNMETERED_ARGS_MAX;
use crate::command::propagation;
use crate::command::scripting::Scripting;
use crate::command::{Args, Command, CommandTable, Run};
use crate::error::{Result, WRONG_TYPE};
use crate::keyspace::usage::AccessClock;
use crate::keyspace::{
    Collection, Content, Entry, Expiry, Key, KeyHasher, Keyspace, PriorState, StringRef, Value,
    ValueBuilder, ValueRef,
};
use crate::meter::Meter;
use crate::rng::Rng;
use crate::settings::Settings;
use crate::types::LazyFreeable;

/// The view of the engine available to a write handler.
///
/// A lookup of a particular type fails with `WRONGTYPE` if the key holds another.
pub struct WriteCx<'e> {
    pub(crate) keyspace: &'e mut Keyspace,
    pub(crate) settings: &'e mut Settings,
    pub(crate) scripting: &'e mut Scripting,
    pub(crate) feeds: &'e mut FeedTable,
    pub(crate) table: &'e CommandTable,
    pub(crate) meter: &'e Meter,
    pub(crate) db: u16,
    pub(crate) now_ms: u64,
    pub(crate) entry_time_ms: u64,
    pub(crate) version: u32,
    pub(crate) rng: &'e mut Rng,
    pub(crate) effects: &'e mut Effects,
    pub(crate) interests: Interests,
    /// Whether a script has called the command.
    pub(crate) in_script: bool,
}

impl WriteCx<'_> {
    pub fn db(&self) -> u16 {
        self.db
    }

    /// The time that expiration times are compared with, in milliseconds since the Unix epoch. It
    /// equals [`WriteCx::entry_time_ms`], except in a [replay](crate::REPLAY), where it is 0 and
    /// nothing expires.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The entry's time, in milliseconds since the Unix epoch: the base of relative TTLs, and the
    /// time that streams record.
    pub fn entry_time_ms(&self) -> u64 {
        self.entry_time_ms
    }

    /// Whether the command is part of a [replay](crate::REPLAY).
    pub(crate) fn is_replay(&self) -> bool {
        self.now_ms != self.entry_time_ms
    }

    /// Returns whether this entry enables the behavior of engine `version`; see [`crate::version`].
    #[inline]
    pub fn supports(&self, version: u32) -> bool {
        self.version >= version
    }

    pub fn settings(&self) -> &Settings {
        self.settings
    }

    pub fn settings_mut(&mut self) -> &mut Settings {
        self.settings
    }

    /// Emits [`Effect::Settings`].
    pub(crate) fn record_settings_change(&mut self) {
        self.effects.list.push(Effect::Settings);
    }

    /// Returns the keyspace, for commands that iterate over or replace whole databases.
    pub fn keyspace_mut(&mut self) -> &mut Keyspace {
        self.keyspace
    }

    /// The hasher of this shard, keyed by the replicated seed.
    pub fn hasher(&self) -> &KeyHasher {
        self.keyspace.hasher()
    }

    /// Returns the generator seeded by the entry's stamp.
    pub fn rng(&mut self) -> &mut Rng {
        self.rng
    }

    /// Returns a context for another database. The caller must have validated `db`.
    pub fn in_database(&mut self, db: u16) -> WriteCx<'_> {
        self.keyspace.use_database(db);
        if self.keyspace.is_recording_undo() {
            self.keyspace.record_undo(db);
        }
        WriteCx {
            keyspace: self.keyspace,
            settings: self.settings,
            scripting: self.scripting,
            feeds: self.feeds,
            table: self.table,
            meter: self.meter,
            db,
            now_ms: self.now_ms,
            entry_time_ms: self.entry_time_ms,
            version: self.version,
            rng: self.rng,
            effects: self.effects,
            interests: self.interests,
            in_script: self.in_script,
        }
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

    pub(crate) fn is_live(&self, entry: &Entry) -> bool {
        entry.expire_at_ms().is_none_or(|expire_at_ms| expire_at_ms > self.now_ms)
    }

    /// Looks up an unexpired key.
    #[inline]
    pub fn entry(&self, key: &Key<'_>) -> Option<&Entry> {
        self.keyspace.database(self.db).get(key).filter(|entry| self.is_live(entry))
    }

    #[inline]
    pub fn value(&self, key: &Key<'_>) -> Option<ValueRef<'_>> {
        self.entry(key).map(Entry::value)
    }

    /// Returns the string at `key`.
    pub fn string(&self, key: &Key<'_>) -> Result<Option<StringRef<'_>>> {
        match self.value(key) {
            None => Ok(None),
            Some(ValueRef::String(string)) => Ok(Some(string)),
            Some(_) => Err(WRONG_TYPE),
        }
    }

    /// Returns the collection at `key`.
    pub fn get<T: Collection>(&self, key: &Key<'_>) -> Result<Option<&T>> {
        match self.value(key) {
            None => Ok(None),
            Some(value) => T::in_ref(value).map(Some).ok_or(WRONG_TYPE),
        }
    }

    /// Returns the collection at `key` for modification.
    pub fn get_mut<T: Collection>(&mut self, key: &Key<'_>) -> Result<Option<&mut T>> {
        self.delete_if_expired(key);
        let (clock, sequence) = (self.clock(), self.next_access());
        let Some(entry) = self.keyspace.database_mut(self.db).get_mut(key) else { return Ok(None) };
        entry.record_access(clock, || sequence);
        entry.collection_mut().map(Some).ok_or(WRONG_TYPE)
    }

    /// Returns the collection at `key` for modification, creating an empty one if the key is
    /// missing.
    pub fn get_or_new<T: Collection>(&mut self, key: &Key<'_>) -> Result<&mut T> {
        self.delete_if_expired(key);
        let (clock, interests, db) = (self.clock(), self.interests, self.db);
        let sequence = self.next_access();
        let (effects, mut is_new) = (&mut *self.effects, false);
        let entry = self.keyspace.get_or_insert(db, key, || {
            is_new = true;
            if interests.notifications {
                effects.notify(EventClass::New, "new", db, key);
            }
            let entry = Entry::new(key.bytes, Content::Owned(T::empty()), None);
            entry.init_access(clock);
            entry
        });
        if !is_new {
            entry.record_access(clock, || sequence);
        }
        entry.collection_mut().ok_or(WRONG_TYPE)
    }

    /// Stores a value, overwriting any existing one. With [`Expiry::Keep`] it counts as a
    /// modification of that one, and sends no `overwritten` notification.
    pub fn put(&mut self, key: &Key<'_>, value: Value, expiry: Expiry) {
        let old_type = self.notified_type(key).filter(|_| !matches!(expiry, Expiry::Keep));
        self.store(key, Content::Owned(value), expiry);
        self.notify_overwrite(key, old_type);
    }

    /// Like [`WriteCx::put`], but sends the `new` notification even if the key existed. Returns the
    /// argument for [`WriteCx::notify_overwrite`], which follows the command's own notifications.
    #[must_use]
    pub fn put_as_new(
        &mut self,
        key: &Key<'_>,
        value: Value,
        expiry: Expiry,
    ) -> Option<&'static str> {
        let old_type = self.notified_type(key);
        self.store(key, Content::Owned(value), expiry);
        if old_type.is_some() {
            self.notify(EventClass::New, "new", key);
        }
        old_type
    }

    /// Like [`WriteCx::put_string`], and sends the `overwritten` notification if the key existed.
    pub fn replace_string(&mut self, key: &Key<'_>, bytes: &[u8], expiry: Expiry) {
        let old_type = self.notified_type(key);
        self.put_string(key, bytes, expiry);
        self.notify_overwrite(key, old_type);
    }

    /// Returns the type of a key if it exists and notifications are enabled.
    pub(crate) fn notified_type(&self, key: &Key<'_>) -> Option<&'static str> {
        if self.interests.notifications { Some(self.value(key)?.type_name()) } else { None }
    }

    /// Sends the notifications for a key whose value has replaced one of `old_type`, if any.
    pub fn notify_overwrite(&mut self, key: &Key<'_>, old_type: Option<&'static str>) {
        if let Some(old_type) = old_type
            && let Some(new_type) = self.notified_type(key)
        {
            self.effects.list.push(Effect::Notify {
                class: EventClass::Overwritten,
                event: "overwritten".into(),
                db: self.db,
                key: key.bytes.to_vec(),
                subkeys: Subkeys::default(),
                new_type: Some(new_type.into()),
            });
            if new_type != old_type {
                self.notify(EventClass::TypeChanged, "type_changed", key);
            }
        }
    }

    /// Stores a string, overwriting any existing value. Numeric strings get the integer encoding.
    #[inline]
    pub fn put_string(&mut self, key: &Key<'_>, bytes: &[u8], expiry: Expiry) {
        self.store(key, Content::String(StringRef::from_bytes(bytes)), expiry);
    }

    /// Stores a string without trying the integer encoding.
    pub fn put_bytes(&mut self, key: &Key<'_>, bytes: &[u8], expiry: Expiry) {
        self.store(key, Content::String(StringRef::Bytes(bytes)), expiry);
    }

    /// Stores an integer, overwriting any existing value.
    #[inline]
    pub fn put_integer(&mut self, key: &Key<'_>, integer: i64, expiry: Expiry) {
        self.store(key, Content::String(StringRef::Integer(integer)), expiry);
    }

    /// Returns the string at `key` for modification, zero-padded to at least `len` bytes. Creates
    /// it if the key is missing. The caller must have checked `len` against `proto-max-bulk-len`.
    /// Of the existing bytes, it may change only those in `overwritten`, which the undo log keeps.
    ///
    /// # Errors
    /// `WRONGTYPE`, or `-OOM` if the new allocation exceeds the entry's budget.
    pub fn grow_string(
        &mut self,
        key: &Key<'_>,
        len: usize,
        overwritten: impl IntoIterator<Item = Range<usize>>,
    ) -> Result<&mut [u8]> {
        self.resize_string(key, len, overwritten, false)
    }

    /// Like [`WriteCx::grow_string`], but also charges for a new or short string. Used when the
    /// request chooses the length freely.
    ///
    /// # Errors
    /// `WRONGTYPE`, or `-OOM` if the growth exceeds the entry's budget.
    pub fn grow_string_charged(
        &mut self,
        key: &Key<'_>,
        len: usize,
        overwritten: impl IntoIterator<Item = Range<usize>>,
    ) -> Result<&mut [u8]> {
        self.resize_string(key, len, overwritten, true)
    }

    fn resize_string(
        &mut self,
        key: &Key<'_>,
        len: usize,
        overwritten: impl IntoIterator<Item = Range<usize>>,
        is_padded: bool,
    ) -> Result<&mut [u8]> {
        let old_len = self.string(key)?.map(StringRef::len);
        self.charge_string_growth(old_len.unwrap_or(0), len, is_padded)?;
        let sequence = self.next_access();
        if old_len.is_none() {
            self.put_bytes(key, b"", Expiry::Clear);
        } else if let Some(entry) = self.entry(key) {
            entry.record_access(self.clock(), || sequence);
        }
        if self.keyspace.is_recording_undo() {
            self.keyspace.keep_string_ranges(self.db, key, overwritten);
        }
        let database = self.keyspace.database_mut(self.db);
        Ok(database.grow_string(key, len).expect("the key was created above"))
    }

    /// Sets whether `OBJECT ENCODING` reports the string as `raw` (modified in place).
    pub(crate) fn mark_raw(&mut self, key: &Key<'_>, raw: bool) {
        if let Some(entry) = self.keyspace.database_mut(self.db).get_mut(key) {
            entry.set_raw(raw);
        }
    }

    /// Sets a key's idle time in seconds or its LFU counter, whichever the eviction policy tracks.
    /// If that one is not given, the key counts as new.
    pub(crate) fn set_lru_or_lfu(
        &mut self,
        key: &Key<'_>,
        idle_seconds: Option<u64>,
        frequency: Option<u8>,
    ) {
        let clock = self.clock();
        if let Some(entry) = self.keyspace.database_mut(self.db).get_mut(key) {
            entry.set_access(clock.encode(idle_seconds, frequency).unwrap_or(clock.initial()));
        }
    }

    /// Returns whether a key is exempt from eviction (`BLESS`).
    pub(crate) fn is_blessed(&self, key: &Key<'_>) -> bool {
        let database = self.keyspace.database(self.db);
        database.blessed_len() > 0 && database.get(key).is_some_and(Entry::is_blessed)
    }

    /// Sets whether a key is exempt from eviction. Returns whether the flag changed.
    pub(crate) fn bless(&mut self, key: &Key<'_>, blessed: bool) -> bool {
        self.keyspace.database_mut(self.db).bless(key, blessed)
    }

    /// Removes a key's TTL and returns whether it had one.
    pub fn persist(&mut self, key: &Key<'_>) -> bool {
        let has_ttl = self.entry(key).is_some_and(|entry| entry.expire_at_ms().is_some());
        has_ttl && self.set_expiry(key, None)
    }

    /// Returns a deep copy of a key's value, and its expiration time.
    pub fn copy_of(&self, key: &Key<'_>) -> Option<(Value, Expiry)> {
        let entry = self.entry(key)?;
        let value = ValueBuilder::new(self.keyspace.hasher()).copy(entry.value());
        Some((value, entry.expire_at_ms().map_or(Expiry::Clear, Expiry::At)))
    }

    /// Returns whether the key's slot is served. Internal commands proposed by the leader need this
    /// check, because ownership may have changed since. Client commands are checked before they
    /// run.
    pub(crate) fn serves(&self, key: &Key<'_>) -> bool {
        self.keyspace.slots().serves(self.keyspace.slot_of(self.db, key))
    }

    /// Whether the leader may remove a key, or some of its elements, on its own.
    pub(crate) fn may_reclaim(&self, key: &Key<'_>) -> bool {
        self.serves(key)
            && !self.feeds.defers_removal(self.keyspace.placement(), self.db, key.bytes)
    }

    /// Rejects a command that moves keys between two databases if that could change their shard.
    pub(crate) fn check_same_slots(&self, first: u16, second: u16) -> Result {
        let is_allowed = !self.settings.multi_shard
            || first == second
            || self.keyspace.placement().has_same_slots(first, second);
        if is_allowed { Ok(()) } else { Err(crate::error::CROSS_RULE) }
    }

    /// Removes all keys of a database, except the streams of feeds. The caller must have validated
    /// `db`.
    pub fn flush(&mut self, db: u16) {
        let mut streams = Vec::new();
        for (feed, _) in self.feeds.iter().filter(|(feed, _)| feed.db == db) {
            let key = self.keyspace.key(&feed.stream);
            if self.keyspace.slots().serves(self.keyspace.slot_of(db, &key)) {
                streams.extend(self.keyspace.remove(db, &key).map(|entry| (key, entry)));
            }
        }
        self.effects.changes += self.keyspace.database(db).len() as u64;
        self.keyspace.clear(db);
        for (key, entry) in streams {
            self.keyspace.insert(db, &key, entry);
            // A Redis replica has removed it.
            self.effects.switch_replication(None);
        }
    }

    /// Emits [`Effect::Flushed`] for one database, or for all.
    pub fn record_flush(&mut self, db: Option<u16>) {
        self.effects.changes += 1;
        self.effects.list.push(Effect::Flushed { db });
        self.note_feed_flush(db);
    }

    /// Deletes a key. Returns false if it was missing or expired.
    pub fn remove(&mut self, key: &Key<'_>) -> bool {
        self.delete_if_expired(key);
        self.before_removal(key);
        self.keyspace.delete(self.db, key)
    }

    /// Frees elements removed from a collection, deferring the work if they are large.
    #[inline]
    pub fn discard(&mut self, elements: impl LazyFreeable) {
        self.keyspace.discard_elements(elements);
    }

    /// Moves a key, which must exist, to `to` in database `db`. It keeps its TTL, its string encoding
    /// and its protection from eviction. Returns the same as [`WriteCx::put_as_new`].
    pub fn rename(&mut self, from: &Key<'_>, db: u16, to: &Key<'_>) -> Option<&'static str> {
        self.before_removal(from);
        let entry = self.keyspace.remove(self.db, from).expect("the key exists");
        let expiry = entry.expire_at_ms().map_or(Expiry::Clear, Expiry::At);
        let (is_raw, is_blessed) = (entry.is_raw(), entry.is_blessed());
        let mut target = self.in_database(db);
        let old_type = target.put_as_new(to, entry.into_value(), expiry);
        target.mark_raw(to, is_raw);
        target.bless(to, is_blessed);
        self.keyspace.record_rename((self.db, from), (db, to));
        old_type
    }

    /// Deletes the key if its collection is empty, and returns whether it did.
    pub fn remove_if_empty<T: Collection>(&mut self, key: &Key<'_>) -> bool {
        let value = self.keyspace.database(self.db).get(key).map(Entry::value);
        let is_empty = value.and_then(T::in_ref).is_some_and(Collection::is_empty);
        if is_empty {
            self.remove_emptied(key);
        }
        is_empty
    }

    /// Removes a key whose collection has become empty.
    pub fn remove_emptied(&mut self, key: &Key<'_>) {
        self.before_removal(key);
        let existed = self.keyspace.delete(self.db, key);
        assert!(existed, "an emptied key exists");
        self.notify(EventClass::Generic, "del", key);
    }

    /// Sets or clears the expiry of a key; false if there is no such key.
    pub fn set_expiry(&mut self, key: &Key<'_>, at_ms: Option<u64>) -> bool {
        self.delete_if_expired(key);
        self.keyspace.database_mut(self.db).set_expiry(key, at_ms)
    }

    /// Signals that a blocking command found no data. The reply that it writes is used only if the
    /// client cannot block.
    pub fn mark_would_block(&mut self) {
        self.effects.would_block = true;
    }

    /// Records a modification of `key` and sends its keyspace notification. Call it once per key
    /// and change, after the change.
    #[inline]
    pub fn record_change(&mut self, key: &Key<'_>, class: EventClass, event: &'static str) {
        self.count_change(key);
        if self.feeds.is_recording() {
            match class {
                EventClass::Expired => self.note_feed_removal(key, Event::Expired),
                EventClass::Evicted => self.note_feed_removal(key, Event::Evicted),
                _ => self.note_feed_change(key),
            }
        }
        self.notify(class, event, key);
    }

    /// Like [`WriteCx::record_change`], for a type that has no keyspace notifications.
    #[inline]
    pub fn record_change_without_event(&mut self, key: &Key<'_>) {
        self.count_change(key);
        if self.feeds.is_recording() {
            self.note_feed_change(key);
        }
    }

    #[inline]
    fn count_change(&mut self, key: &Key<'_>) {
        self.effects.changes += 1;
        if self.interests.touched {
            self.effects.list.push(Effect::Touched { db: self.db, key: key.bytes.to_vec() });
        }
        self.note_touched(key);
    }

    /// Executes a write command.
    ///
    /// # Errors
    /// Returns the command's error.
    #[inline]
    pub(crate) fn run(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        if self.feeds.is_recording() {
            return feeds::run(self, command, args, reply);
        }
        self.run_handler(command, args, reply)
    }

    #[inline]
    pub(crate) fn run_handler(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        if args.len() > UNMETERED_ARGS_MAX {
            self.charge_repeated_sources(command, &args)?;
        }
        if self.effects.replication.is_enabled() {
            return propagation::run(self, command, args, reply);
        }
        let Run::Write(_, handler) = command.run else {
            unreachable!("a log entry contains only write commands");
        };
        handler(self, args, reply)
    }

    pub fn count_evicted(&mut self, count: u64) {
        self.effects.evicted += count;
    }

    /// Records a change that does not affect blocked clients, `WATCH` or client-side caches.
    pub fn record_silent_change(&mut self) {
        self.effects.changes += 1;
    }

    /// Wakes the clients blocked on `key`. Call it after [`WriteCx::record_silent_change`].
    pub fn signal_ready(&mut self, key: &Key<'_>) {
        if self.interests.touched {
            self.effects.list.push(Effect::Ready { db: self.db, key: key.bytes.to_vec() });
        }
    }

    /// Sends a keyspace notification without counting a change.
    #[inline]
    pub fn notify(&mut self, class: EventClass, event: &'static str, key: &Key<'_>) {
        if self.interests.notifications {
            self.effects.notify(class, event, self.db, key);
        }
    }

    /// Returns the number of an access for [`Entry::record_access`].
    #[inline]
    pub(super) fn next_access(&mut self) -> u64 {
        self.keyspace.database_mut(self.db).write_sequence.advance()
    }

    /// Returns the clock for LRU/LFU updates.
    #[inline]
    pub(crate) fn clock(&self) -> AccessClock {
        AccessClock { now_ms: self.entry_time_ms, track_frequency: self.settings.track_frequency }
    }

    #[inline]
    fn store(&mut self, key: &Key<'_>, content: Content<'_>, expiry: Expiry) {
        let clock = self.clock();
        self.before_overwrite(key);
        match self.keyspace.upsert(self.db, key, content, expiry, self.now_ms, clock) {
            PriorState::Live => {}
            PriorState::Missing => self.notify(EventClass::New, "new", key),
            PriorState::Expired => {
                self.effects.expired += 1;
                self.record_change(key, EventClass::Expired, "expired");
                self.notify(EventClass::New, "new", key);
            }
        }
    }

    /// Deletes a key if it has expired (lazy expiration), and returns whether it did.
    #[inline]
    pub fn delete_if_expired(&mut self, key: &Key<'_>) -> bool {
        let database = self.keyspace.database(self.db);
        database.may_have_expired(key.slot, self.now_ms) && self.look_up_and_delete_expired(key)
    }

    #[cold]
    fn look_up_and_delete_expired(&mut self, key: &Key<'_>) -> bool {
        let found = self.keyspace.database(self.db).get(key);
        let expired = found.is_some_and(|entry| !self.is_live(entry));
        if expired {
            self.before_removal(key);
            self.keyspace.delete(self.db, key);
            self.effects.expired += 1;
            self.record_change(key, EventClass::Expired, "expired");
        }
        expired
    }
}
