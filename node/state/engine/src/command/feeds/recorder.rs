//! Turns the changes of a command into records.
//!
//! A record describes the key as the command leaves it, so it is made when the command ends. An
//! expiry or an eviction gets its own record at once, because the same command can create the key again.
//!
//! The leader executes a script, and its followers the script's writes. Both pass through here once
//! per write, and so derive the same records.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quoris_resp::Writer;
use quoris_types::feed::{Event, Feed};

use super::item::{self, Field};
use super::value;
use crate::command::context::WriteCx;
use crate::command::{Args, Command};
use crate::error::Result;
use crate::keyspace::{Entry, Key};

/// Once the records of an entry have this size, the rest have no values. They then grow no faster than
/// the entry, however often it changes a key.
const ENTRY_BYTES_WITH_VALUES: usize = 32 << 20;

/// The records of one entry.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// Each with the ID of its feed.
    records: Vec<(u64, Box<[u8]>)>,
    /// The size of the records.
    bytes: usize,
    /// The keys that the current command has changed, with their databases.
    changed: Vec<(u16, Vec<u8>)>,
    /// The keys that it has removed.
    removed: BTreeMap<(u16, Vec<u8>), KeyState>,
}

/// The properties of a key that a record contains.
#[derive(Debug)]
struct KeyState {
    type_name: &'static str,
    expire_at_ms: Option<u64>,
    value: Option<Vec<u8>>,
}

impl Recorder {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// Forgets the records of commands that are undone.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.bytes -= self.records.drain(len..).map(|(_, record)| record.len()).sum::<usize>();
    }

    fn push(&mut self, feed_id: u64, record: Box<[u8]>) {
        self.bytes += record.len();
        self.records.push((feed_id, record));
    }

    fn takes_values(&self) -> bool {
        self.bytes < ENTRY_BYTES_WITH_VALUES
    }

    pub(super) fn take_records(&mut self) -> Vec<(u64, Box<[u8]>)> {
        self.bytes = 0;
        core::mem::take(&mut self.records)
    }
}

/// Executes a write on a shard that has feeds.
#[inline(never)]
pub(crate) fn run(
    cx: &mut WriteCx<'_>,
    command: &'static Command,
    args: Args<'_>,
    reply: &mut Writer<'_>,
) -> Result {
    if let Err(error) = cx.feeds.check_write(cx.db, command, &args) {
        let layout = (cx.keyspace.slots(), cx.keyspace.colocation());
        cx.feeds.is_restore(layout, cx.db, command, &args).then_some(()).ok_or(error)?;
    }
    let result = cx.run_handler(command, args, reply);
    let mut changed = core::mem::take(&mut cx.effects.feeds.changed);
    changed.sort_unstable();
    changed.dedup();
    for name in changed.drain(..) {
        let (db, key) = (name.0, cx.keyspace.key(&name.1));
        if let Some(entry) = cx.keyspace.database(db).get(&key) {
            let state = cx.state_for_feeds(db, entry, &[Event::Set]);
            cx.add_record(db, key.bytes, Event::Set, &state, None);
        } else if let Some(state) = cx.effects.feeds.removed.remove(&name) {
            cx.add_record(db, key.bytes, Event::Del, &state, None);
        }
    }
    cx.effects.feeds.changed = changed;
    cx.effects.feeds.removed.clear();
    result
}

impl WriteCx<'_> {
    /// Schedules a record for the end of the command.
    #[cold]
    pub(crate) fn note_feed_change(&mut self, key: &Key<'_>) {
        if self.feeds.covering(self.db, key.bytes).next().is_some()
            && !self.feeds.is_restoring(self.keyspace.slots(), self.keyspace.slot_of(self.db, key))
        {
            self.effects.feeds.changed.push((self.db, key.bytes.to_vec()));
        }
    }

    /// Must precede the removal of a key, and the replacement of an expired one.
    #[inline]
    pub(crate) fn before_removal(&mut self, key: &Key<'_>) {
        if self.feeds.is_recording() {
            self.keep_last_state(key, /* only_expired */ false);
        }
    }

    #[inline]
    pub(crate) fn before_overwrite(&mut self, key: &Key<'_>) {
        if self.feeds.is_recording() {
            self.keep_last_state(key, /* only_expired */ true);
        }
    }

    #[cold]
    fn keep_last_state(&mut self, key: &Key<'_>, only_expired: bool) {
        let database = self.keyspace.database(self.db);
        if (!only_expired || database.may_have_expired(key.slot, self.now_ms))
            && self.feeds.covering(self.db, key.bytes).next().is_some()
            && let Some(entry) = database.get(key).filter(|it| !only_expired || !self.is_live(it))
        {
            let events = [Event::Del, Event::Expired, Event::Evicted];
            let state = self.state_for_feeds(self.db, entry, &events);
            self.effects.feeds.removed.insert((self.db, key.bytes.to_vec()), state);
        }
    }

    /// Records that a key has expired or was evicted.
    #[cold]
    pub(crate) fn note_feed_removal(&mut self, key: &Key<'_>, event: Event) {
        if let Some(state) = self.effects.feeds.removed.remove(&(self.db, key.bytes.to_vec())) {
            self.add_record(self.db, key.bytes, event, &state, None);
        }
    }

    /// Records the flush of one database, or of all.
    pub(crate) fn note_feed_flush(&mut self, db: Option<u16>) {
        for (feed, _) in self.feeds.iter().filter(|(feed, _)| db.is_none_or(|db| db == feed.db)) {
            let record = item::marker(item::FLUSH, self.entry_time_ms);
            self.effects.feeds.push(feed.id, record);
        }
    }

    /// Records the present state of a key for one feed, which must cover it.
    pub(crate) fn record_existing_key(&mut self, feed_id: u64, key: &Key<'_>) -> bool {
        let Some(entry) = self.entry(key) else { return false };
        let state = self.state_for_feeds(self.db, entry, &[Event::Set]);
        let count = self.effects.feeds.len();
        self.add_record(self.db, key.bytes, Event::Set, &state, Some(feed_id));
        self.effects.feeds.len() > count
    }

    /// Encodes the value only if a feed needs it for one of `events`.
    fn state_for_feeds(&self, db: u16, entry: &Entry, events: &[Event]) -> KeyState {
        let wants_value = |(_, feed): (_, &Feed)| {
            feed.has_values && events.iter().any(|event| feed.events.contains(event))
        };
        let needs_value = self.effects.feeds.takes_values()
            && self.feeds.covering(db, entry.key()).any(wants_value);
        KeyState {
            type_name: entry.value().type_name(),
            expire_at_ms: entry.expire_at_ms(),
            value: needs_value.then(|| value::encode(entry.value(), self.now_ms)).flatten(),
        }
    }

    fn add_record(
        &mut self,
        db: u16,
        key: &[u8],
        event: Event,
        state: &KeyState,
        only_feed: Option<u64>,
    ) {
        let (mut time, mut expires) = (itoa::Buffer::new(), itoa::Buffer::new());
        let time = time.format(self.entry_time_ms).as_bytes();
        let expires = state.expire_at_ms.map(|at_ms| expires.format(at_ms).as_bytes());
        let is_selected = |(_, feed): &(_, &Feed)| {
            feed.events.contains(&event) && only_feed.is_none_or(|id| id == feed.id)
        };
        for (_, feed) in self.feeds.covering(db, key).filter(is_selected) {
            let has_value = feed.has_values && self.effects.feeds.takes_values();
            let record = item::record(&[
                (Field::Key, Some(key)),
                (Field::Event, Some(event.name().as_bytes())),
                (Field::Type, Some(state.type_name.as_bytes())),
                (Field::Time, Some(time)),
                (Field::Expires, expires),
                (Field::Value, state.value.as_deref().filter(|_| has_value)),
            ]);
            self.effects.feeds.push(feed.id, record);
        }
    }
}
