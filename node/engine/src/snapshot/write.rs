//! Writes a snapshot incrementally, or computes the digest of what a snapshot would contain.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::{CHARGED, FEED, HASH_SEED, LAST_NOW, LAST_SEED, LAST_VERSION, SETTING, SLOTS};
use crate::digest::Summing;
use crate::engine::{Engine, Stamp};
use crate::keyspace::{Database, Entry, Keyspace};
use crate::propagation::Told;
use crate::rdb::{
    AUXILIARY, Compressor, DATABASE, Dialect, END, EXPIRY_MS, Format, NOT_EVICTED, Pieces, SIZES,
    Style, crc64, is_big, save_length, save_string, save_value, save_value_with, type_in,
};
use crate::slot::{SLOT_COUNT, Slot};
use crate::slots::{SlotSet, SlotState};

/// A step ends after this many bytes written or entries visited.
const STEP_BYTES: usize = 16 * 1024;
const STEP_ENTRIES: usize = 150;

/// A pass over the state as of one point in time that produces one record per entry.
#[derive(Debug)]
pub(crate) struct Writing {
    /// Encoded metadata that precedes the keys.
    state: Vec<u8>,
    records: Records,
    /// Pre-images of large entries that are waiting to be written.
    waiting: VecDeque<(u16, Entry)>,
    current: Option<Current>,
    /// Keys started so far, and the total.
    keys: (u64, u64),
}

/// Where the records go.
#[derive(Debug)]
enum Records {
    /// Into a snapshot.
    Saved {
        /// The database selected by the last record.
        selected: Option<u16>,
        compressor: Option<Compressor>,
        /// Present if this is a full resync of a Redis replica.
        copied: Option<Copied>,
    },
    /// Into a digest. The bytes are discarded.
    Summed(Summing),
}

/// Extra state for the full resync of a Redis replica.
#[derive(Debug, Default)]
struct Copied {
    /// The slots to include, or `None` if all slots are served.
    served: Option<SlotSet>,
    /// Field TTLs of the current entry, which the Redis 7.0 format cannot hold.
    deadlines: Vec<(Vec<u8>, u64)>,
    /// Commands that set those TTLs, to be sent after the RDB file.
    behind: Told,
}

/// A large entry that is being written incrementally.
#[derive(Debug)]
struct Current {
    db: u16,
    key: Vec<u8>,
    pieces: Pieces,
    /// The pre-image, if the live entry has been modified or deleted.
    apart: Option<Entry>,
}

impl Engine {
    /// Starts a snapshot of the current state. [`Engine::write_snapshot`] must be called to
    /// completion before another can start, even if the result is no longer needed. `compress`
    /// enables LZF for long strings, which is several times slower.
    ///
    /// # Panics
    /// Panics if a snapshot or digest is in progress.
    pub fn begin_snapshot(&mut self, compresses: bool) {
        let mut state = Vec::new();
        self.save_state(&mut state);
        self.begin_saving(state, compresses, None);
    }

    /// Starts a snapshot for the full resync of a Redis replica, in a format that Redis 7.0 can
    /// load. Continue with [`Engine::write_full_resync`].
    ///
    /// # Panics
    /// Panics if a snapshot or digest is in progress.
    pub fn begin_copy(&mut self, compresses: bool) {
        let served = self.keyspace.slots().all_in(SlotState::Served);
        let served = (served.len() < SLOT_COUNT).then_some(served);
        let copied = Copied { served, ..Copied::default() };
        self.begin_saving(Vec::new(), compresses, Some(copied));
    }

    fn begin_saving(&mut self, mut state: Vec<u8>, compresses: bool, copied: Option<Copied>) {
        self.scripting.functions.save(&mut state);
        for db in 0..self.keyspace.database_count() {
            let database = self.keyspace.database(db);
            if database.all_len() > 0 {
                select(db, &mut None, &mut state);
                state.push(SIZES);
                save_length(database.all_len() as u64, &mut state);
                save_length(database.expiring_len() as u64, &mut state);
            }
        }
        let compressor = compresses.then(Compressor::default);
        self.begin_walk(state, Records::Saved { selected: None, compressor, copied });
    }

    fn begin_walk(&mut self, state: Vec<u8>, records: Records) {
        self.keyspace.begin_saving();
        let databases = (0..self.keyspace.database_count()).map(|db| self.keyspace.database(db));
        let keys = (0, databases.map(|database| database.all_len() as u64).sum());
        let writing = Writing { state, records, waiting: VecDeque::new(), current: None, keys };
        assert!(self.writing.replace(writing).is_none(), "only one snapshot or digest can be in progress");
    }

    /// Whether a snapshot is being written.
    pub fn is_writing_snapshot(&self) -> bool {
        let writing = self.writing.as_ref();
        writing.is_some_and(|writing| matches!(writing.records, Records::Saved { .. }))
    }

    /// Whether the bytes of the snapshot written so far end in the middle of a value.
    pub fn is_inside_record(&self) -> bool {
        self.writing.as_ref().is_some_and(|writing| writing.current.is_some())
    }

    /// Starts computing [`Engine::digest`] of the current state incrementally, while entries
    /// continue to be applied. [`Engine::continue_digest`] must be called to completion.
    ///
    /// # Panics
    /// Panics if a snapshot or digest is in progress.
    pub fn begin_digest(&mut self) {
        let summing = Summing::new(self.digested_state());
        self.begin_walk(Vec::new(), Records::Summed(summing));
    }

    pub fn is_digesting(&self) -> bool {
        self.writing.is_some() && !self.is_writing_snapshot()
    }

    /// Runs one step, of a fraction of a millisecond, and returns the digest once it is complete.
    /// `buffer` is scratch space.
    ///
    /// # Panics
    /// Panics if no digest is in progress.
    pub fn continue_digest(&mut self, buffer: &mut Vec<u8>) -> Option<u128> {
        assert!(self.is_digesting(), "no digest is in progress");
        let mut writing = self.writing.take()?;
        buffer.clear();
        let goes_on = writing.step(&mut self.keyspace, buffer);
        let Records::Summed(summing) = &mut writing.records else { return None };
        summing.take(buffer);
        if !goes_on {
            return Some(summing.digest());
        }
        self.writing = Some(writing);
        None
    }

    /// Returns the number of keys written and the total, for the snapshot in progress.
    pub fn snapshot_progress(&self) -> Option<(u64, u64)> {
        self.writing.as_ref().map(|writing| writing.keys)
    }

    /// Returns the memory held by pre-images that a snapshot or digest has not processed yet.
    pub fn aside_bytes(&self) -> usize {
        let Some(writing) = &self.writing else { return 0 };
        let databases = (0..self.keyspace.database_count()).map(|db| self.keyspace.database(db));
        let big = writing.waiting.iter().map(|(_, entry)| entry.unshared_bytes());
        databases.map(Database::aside_bytes).chain(big).sum()
    }

    /// Appends the next chunk of the snapshot, excluding the file header and checksum. Returns
    /// false after the last chunk.
    ///
    /// # Panics
    /// Panics if no snapshot is in progress.
    pub fn write_snapshot(&mut self, out: &mut Vec<u8>) -> bool {
        self.write_copy(out, &mut Vec::new())
    }

    /// Like [`Engine::write_snapshot`], for a full resync. Data that the RDB format cannot hold is
    /// appended to `trailer`, as commands to send after the file.
    ///
    /// # Panics
    /// Panics if no snapshot is in progress.
    pub fn write_copy(&mut self, out: &mut Vec<u8>, behind: &mut Vec<u8>) -> bool {
        assert!(!self.is_digesting(), "a digest is in progress, not a snapshot");
        let writing = self.writing.as_mut().expect("a snapshot must be in progress");
        let goes_on = writing.step(&mut self.keyspace, out);
        if let Records::Saved { copied: Some(copied), .. } = &mut writing.records {
            behind.append(&mut copied.behind.take());
        }
        if !goes_on {
            self.writing = None;
            out.push(END);
        }
        goes_on
    }

    /// Returns a complete RDB file in one blocking call. Abandons any snapshot or digest in
    /// progress.
    pub fn snapshot(&mut self) -> Vec<u8> {
        if let Some(mut given_up) = self.writing.take() {
            // Finish the pass, because all entries must have the same mark before the next one
            // starts.
            while given_up.step(&mut self.keyspace, &mut Vec::new()) {}
        }
        let mut out = Format::HEADER.to_vec();
        self.begin_snapshot(false);
        while self.write_snapshot(&mut out) {}
        let checksum = crc64(0, &out);
        out.extend_from_slice(&checksum.to_le_bytes());
        out
    }

    fn save_state(&self, out: &mut Vec<u8>) {
        let mut auxiliary = |name: &[&str], value: &[u8]| {
            out.push(AUXILIARY);
            save_string(name.concat().as_bytes(), out);
            save_string(value, out);
        };
        auxiliary(&[HASH_SEED], &self.keyspace.hasher().seed());
        let Stamp { now_ms, seed, engine_version } = self.last_stamp;
        let numbers =
            [(LAST_NOW, now_ms), (LAST_SEED, seed), (LAST_VERSION, engine_version.into())];
        for (name, value) in numbers {
            auxiliary(&[name], itoa::Buffer::new().format(value).as_bytes());
        }
        if self.charged_bytes > 0 {
            auxiliary(&[CHARGED], itoa::Buffer::new().format(self.charged_bytes).as_bytes());
        }
        let slots = self.keyspace.slots().to_text();
        if !slots.is_empty() {
            auxiliary(&[SLOTS], slots.as_bytes());
        }
        if let Some(feed) = &self.feed {
            auxiliary(&[FEED], feed.to_text().as_bytes());
        }
        self.scripting.save(&mut |name, value| auxiliary(&[name], value));
        for (name, value) in self.settings.fields() {
            auxiliary(&[SETTING, name], itoa::Buffer::new().format(value).as_bytes());
        }
    }
}

impl Writing {
    /// Runs one step. Returns false once everything has been written.
    fn step(&mut self, keyspace: &mut Keyspace, out: &mut Vec<u8>) -> bool {
        out.append(&mut self.state);
        if self.current.is_some() {
            self.write_current(keyspace, out);
            return true;
        }
        if let Some((db, entry)) = self.waiting.pop_front() {
            let current = begin(db, &entry, &mut self.records, out);
            self.keys.0 += 1;
            self.current = Some(Current { apart: Some(entry), ..current });
            return true;
        }
        let full = out.len() + STEP_BYTES;
        self.write_aside(keyspace, out);
        let mut seen = 0;
        while out.len() < full && seen < STEP_ENTRIES && self.current.is_none() {
            match self.write_part(keyspace, out) {
                Some(entries) => seen += entries,
                // The pass is complete. Only queued large pre-images remain.
                None => return !self.waiting.is_empty(),
            }
        }
        true
    }

    /// Writes a batch of pre-images and queues the large ones.
    fn write_aside(&mut self, keyspace: &mut Keyspace, out: &mut Vec<u8>) {
        let mut aside = Vec::new();
        for database in keyspace.being_saved().0 {
            let db = database.saved_as().expect("the database is being saved");
            database.take_aside(|entry| aside.push((db, entry)));
        }
        for (db, entry) in aside {
            if !self.records.have(&entry) {
                keyspace.discard(entry);
            } else if is_big(entry.value()) {
                self.waiting.push_back((db, entry));
            } else {
                self.keys.0 += 1;
                self.records.write(db, &entry, out);
            }
        }
    }

    /// Writes one table part. Returns the number of entries visited, or `None` if no parts remain.
    fn write_part(&mut self, keyspace: &mut Keyspace, out: &mut Vec<u8>) -> Option<usize> {
        let Writing { records, current, keys, .. } = self;
        let (mut databases, _) = keyspace.being_saved();
        let seen = databases.find_map(|database| {
            let db = database.saved_as().expect("the database is being saved");
            let seen = database.save_part(&mut |entry| {
                keys.0 += 1;
                if !records.have(entry) {
                    return ControlFlow::Continue(());
                }
                if is_big(entry.value()) {
                    *current = Some(begin(db, entry, records, out));
                    return ControlFlow::Break(());
                }
                records.write(db, entry, out);
                ControlFlow::Continue(())
            });
            if seen.is_none() {
                if database.has_aside() {
                    // End this step. The next one starts with the pre-images.
                    return Some(STEP_ENTRIES);
                }
                database.end_saving();
            }
            seen
        });
        drop(databases);
        if seen.is_none() {
            keyspace.forget_cleared();
        }
        seen
    }

    /// Continues writing the current large entry.
    fn write_current(&mut self, keyspace: &mut Keyspace, out: &mut Vec<u8>) {
        let Some(current) = &mut self.current else { return };
        let (mut databases, hasher) = keyspace.being_saved();
        let database = databases.find(|database| database.saved_as() == Some(current.db));
        let mut ended = false;
        if current.apart.is_none()
            && let Some(database) = database
        {
            if let Some(entry) = database.unsaved(&current.key, hasher) {
                ended = current.pieces.write_with(entry, self.records.style(), out);
                if ended {
                    database.saved(&current.key, hasher);
                }
            } else {
                current.apart = database.take_aside_of(&current.key, hasher);
                assert!(current.apart.is_some(), "a modified unsaved entry must have a pre-image");
            }
        }
        drop(databases);
        if let Some(entry) = &current.apart {
            ended = current.pieces.write_with(entry, self.records.style(), out);
        }
        self.records.tell_deadlines(current.db, &current.key);
        if !ended {
            return;
        }
        self.records.close(out);
        if let Some(Current { apart: Some(entry), .. }) = self.current.take() {
            keyspace.discard(entry);
        }
    }
}

impl Records {
    /// Writes a whole record.
    fn write(&mut self, db: u16, entry: &Entry, out: &mut Vec<u8>) {
        self.open(db, out);
        save_head(entry, self.dialect(), out);
        save_value_with(entry, self.style(), out);
        self.tell_deadlines(db, entry.key());
        self.close(out);
    }

    /// Returns whether an entry belongs in the output.
    fn have(&self, entry: &Entry) -> bool {
        match self {
            Self::Saved { copied: Some(Copied { served: Some(served), .. }), .. } => {
                served.contains(Slot::of_key(entry.key()))
            }
            _ => true,
        }
    }

    /// Moves the current entry's omitted field TTLs to the trailer.
    fn tell_deadlines(&mut self, db: u16, key: &[u8]) {
        if let Self::Saved { copied: Some(Copied { deadlines, behind, .. }), .. } = self {
            behind.deadlines(db, key, deadlines);
            deadlines.clear();
        }
    }

    /// Starts the record of an entry in database `db`.
    fn open(&mut self, db: u16, out: &mut Vec<u8>) {
        match self {
            Self::Saved { selected, .. } => select(db, selected, out),
            Self::Summed(summing) => summing.open(db, out),
        }
    }

    /// Ends the current record.
    fn close(&mut self, out: &[u8]) {
        if let Self::Summed(summing) = self {
            summing.close(out);
        }
    }

    fn dialect(&self) -> Dialect {
        match self {
            Self::Saved { copied: Some(_), .. } => Dialect::Redis7,
            _ => Dialect::Newest,
        }
    }

    fn style(&mut self) -> Style<'_> {
        let dialect = self.dialect();
        match self {
            Self::Saved { compressor, copied, .. } => {
                let deadlines = copied.as_mut().map(|copied| &mut copied.deadlines);
                Style { compressor: compressor.as_mut(), dialect, deadlines }
            }
            Self::Summed(_) => Style::default(),
        }
    }
}

/// Writes what comes before the value of a big entry.
fn begin(db: u16, entry: &Entry, records: &mut Records, out: &mut Vec<u8>) -> Current {
    records.open(db, out);
    save_head(entry, records.dialect(), out);
    Current { db, key: entry.key().to_vec(), pieces: Pieces::default(), apart: None }
}

/// Emits a database selector if `db` is not the selected one.
fn select(db: u16, selected: &mut Option<u16>, out: &mut Vec<u8>) {
    if selected.replace(db) != Some(db) {
        out.push(DATABASE);
        save_length(db.into(), out);
    }
}

/// Appends an entry: expiry, type, key and value.
pub(crate) fn save_entry(entry: &Entry, out: &mut Vec<u8>) {
    save_head(entry, Dialect::Newest, out);
    save_value(entry, out);
}

fn save_head(entry: &Entry, dialect: Dialect, out: &mut Vec<u8>) {
    if let Some(at_ms) = entry.expire_at_ms() {
        out.push(EXPIRY_MS);
        out.extend_from_slice(&at_ms.to_le_bytes());
    }
    if entry.is_blessed() && dialect == Dialect::Newest {
        out.push(NOT_EVICTED);
    }
    out.push(type_in(dialect, entry));
    save_string(entry.key(), out);
}
