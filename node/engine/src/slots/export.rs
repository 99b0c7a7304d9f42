//! Exports the keys of migrating slots while the slots are still being served.
//!
//! An initial pass visits the slots, database by database. Once it reaches a slot, the keyspace
//! records every key modified there (`keyspace::dirty_keys`), and those keys are sent again. When
//! nothing remains, a target that applied all chunks in order has the same data. Export state is
//! not replicated, so a new leader starts over.
//!
//! A large value is sent in parts, and restarts if it is modified meanwhile. After a few restarts
//! it is *held back* until its slot is sealed, because a value that is written continuously can
//! only be sent once writes have stopped.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::parcel::Parcel;
use super::{SlotSet, SlotState};
use crate::engine::Engine;
use crate::keyspace::access::Clock;
use crate::keyspace::{Entry, Key, Keyspace, StringRef, ValueRef};
use crate::rdb::{Parts, has_parts};
use crate::work::Work;

/// How often sending a large value may start before it is held back.
const BEGUN_MAX: u32 = 3;
/// Number of empty slots skipped per work unit.
const EMPTY_PER_UNIT: u16 = 16;
/// A held-back value is retried after it has been unmodified for this long.
const QUIET_MS: u64 = 1000;

/// Progress of an export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Exported {
    /// Keys sent so far. A key that was resent counts each time.
    pub keys_sent: u64,
    /// Total size of the chunks produced.
    pub bytes_sent: u64,
    /// Keys currently waiting to be sent. At 0, the target has all data once it has applied all
    /// chunks.
    pub keys_left: u64,
    /// Estimated size of the remaining keys.
    pub bytes_left: u64,
    /// The part of `bytes_left` in large values that keep changing. They are sent after the slots
    /// are sealed, so waiting for them is pointless.
    pub bytes_held: u64,
    /// The initial pass is complete, and only modified keys remain.
    pub is_walked: bool,
}

/// A key with the number of its database.
type Named = (u16, Box<[u8]>);

/// State of one outgoing migration job.
#[derive(Debug)]
pub(crate) struct Export {
    slots: SlotSet,
    /// The keyspace's flush epoch when the initial pass started.
    upheavals: u64,
    /// Position of the initial pass.
    place: Place,
    /// Keys visited by the initial pass, and the total when it started.
    keys_walked: u64,
    keys_total: u64,
    /// A database number and the dirty keys taken from it for resending.
    changed: (u16, BTreeSet<Box<[u8]>>),
    /// The large value being sent, and those queued after it.
    current: Option<(Named, Parts)>,
    waiting: VecDeque<Named>,
    /// How often sending each large value has started.
    begun: BTreeMap<Named, u32>,
    /// Held-back values, with the time they were held back and their estimated size.
    held: BTreeMap<Named, (u64, u64)>,
    sent: Exported,
    /// Count and total size of the keys sent in one piece, for estimating the average.
    whole: (u64, u64),
}

#[derive(Clone, Copy, Debug, Default)]
struct Place {
    db: u16,
    /// All earlier slots have been sent.
    slot: u16,
    /// The position within the slot.
    from: u64,
}

impl Engine {
    /// Starts exporting `slots` for a migration job, discarding any earlier export of that job.
    pub fn begin_export(&mut self, job: [u8; 20], slots: SlotSet) {
        self.end_export(job);
        let export = Export::new(slots, &self.keyspace);
        self.exports.insert(job, export);
    }

    /// Appends as many records to `chunk` as `work` allows, possibly none. Returns the progress, or
    /// `None` if the job has no export here.
    ///
    /// The chunk is complete whenever this returns. The target must apply chunks in order.
    pub fn export(
        &mut self,
        job: [u8; 20],
        parcel: &mut Vec<u8>,
        work: &mut Work,
    ) -> Option<Exported> {
        let clock = Clock {
            now_ms: self.last_stamp.now_ms,
            track_frequency: self.settings.track_frequency,
        };
        let export = self.exports.get_mut(&job)?;
        let before = parcel.len();
        export.step(&mut self.keyspace, &mut Parcel::new(parcel, clock), work);
        export.sent.bytes_sent += (parcel.len() - before) as u64;
        Some(export.progress(&self.keyspace))
    }

    /// Ends the export of a job, if there is one. Its slots may have been dropped before.
    pub fn end_export(&mut self, job: [u8; 20]) {
        if let Some(export) = self.exports.remove(&job) {
            self.keyspace.end_leaving(&export.slots);
        }
    }

    /// Runs one step of freeing emptied slots ([`Effect::Slots`](crate::effects::Effect)). Returns
    /// true if nothing is left to do. Values that are slow to free are returned with the next
    /// entry's effects.
    pub fn purge(&mut self, work: &mut Work) -> bool {
        self.keyspace.purge(work)
    }
}

impl Export {
    fn new(slots: SlotSet, keyspace: &Keyspace) -> Self {
        Export {
            upheavals: keyspace.upheavals(),
            place: Place::default(),
            keys_walked: 0,
            keys_total: keyspace.len_of(&slots),
            changed: (0, BTreeSet::new()),
            current: None,
            waiting: VecDeque::new(),
            begun: BTreeMap::new(),
            held: BTreeMap::new(),
            sent: Exported::default(),
            whole: (0, 0),
            slots,
        }
    }

    fn step(&mut self, keyspace: &mut Keyspace, parcel: &mut Parcel<'_>, work: &mut Work) {
        if self.upheavals != keyspace.upheavals() {
            self.begin_anew(keyspace, parcel);
        }
        while !work.is_over() {
            if let Some((named, parts)) = self.current.take() {
                self.send_part(keyspace, named, parts, parcel, work);
            } else if let Some((db, key)) = self.waiting.pop_front() {
                self.send(keyspace, db, &key, parcel, work);
            } else if self.place.db < keyspace.database_count() {
                self.walk(keyspace, parcel, work);
            } else if let Some(key) = self.changed.1.pop_first() {
                self.send(keyspace, self.changed.0, &key, parcel, work);
            } else if let Some(changed) = keyspace.take_changed(&self.slots) {
                self.changed = changed;
            } else if !self.release(keyspace, parcel.now_ms()) {
                return;
            }
        }
    }

    /// Restarts the export after a database was flushed or swapped.
    fn begin_anew(&mut self, keyspace: &mut Keyspace, parcel: &mut Parcel<'_>) {
        keyspace.end_leaving(&self.slots);
        parcel.emptied();
        let slots = core::mem::take(&mut self.slots);
        let (sent, whole) = (self.sent, self.whole);
        *self = Export { sent, whole, ..Export::new(slots, keyspace) };
    }

    /// Advances the initial pass within one slot. Large values are queued.
    fn walk(&mut self, keyspace: &mut Keyspace, parcel: &mut Parcel<'_>, work: &mut Work) {
        let Place { db, slot, from } = self.place;
        let (database, hasher) = keyspace.leaving(db);
        if database.all_len() == 0 {
            database.begin_leaving(&self.slots);
        }
        let next = self.slots.first_from(slot).filter(|_| database.all_len() > 0);
        let Some(slot) = next else {
            self.place = Place { db: db + 1, ..Place::default() };
            return;
        };
        if from == 0 {
            database.begin_leaving_slot(slot);
        }
        if database.all_of_len(slot) == 0 {
            self.place = Place { db, slot: slot.number() + 1, from: 0 };
            work.count(usize::from(slot.number().is_multiple_of(EMPTY_PER_UNIT)));
            return;
        }
        work.count(1);
        let (mut last, mut next) = (None, None);
        let _ = database.walk_from(slot, from, hasher, &mut |position, entry| {
            // Keys at the same position are sent together.
            if work.is_over() && last != Some(position) {
                next = Some(position);
                return ControlFlow::Break(());
            }
            last = Some(position);
            self.keys_walked += 1;
            if has_parts(entry.value()) {
                self.waiting.push_back((db, entry.key().into()));
            } else {
                let bytes = parcel.entry(db, entry);
                work.count_bytes(bytes);
                self.count(bytes);
            }
            work.count(1);
            ControlFlow::Continue(())
        });
        self.place = match next {
            Some(from) => Place { db, slot: slot.number(), from },
            None => Place { db, slot: slot.number() + 1, from: 0 },
        };
    }

    /// Sends the current value of a key or its deletion, or starts sending a large value.
    fn send(
        &mut self,
        keyspace: &mut Keyspace,
        db: u16,
        key: &[u8],
        parcel: &mut Parcel<'_>,
        work: &mut Work,
    ) {
        let (database, hasher) = keyspace.leaving(db);
        let named = (db, key.into());
        let key = Key::new(key, hasher);
        database.forget_change(&key);
        self.held.remove(&named);
        work.count(1);
        let bytes = match database.get(&key) {
            None => parcel.removed(db, key.bytes),
            Some(entry) if has_parts(entry.value()) => {
                let bytes = bytes_of(entry);
                let is_sealed = keyspace.slots().state(key.slot) == SlotState::Sealed;
                return self.begin(named, bytes, is_sealed, parcel.now_ms());
            }
            Some(entry) => parcel.entry(db, entry),
        };
        work.count_bytes(bytes);
        self.count(bytes);
    }

    /// Starts sending a large value, or holds it back if it has restarted too often and is not
    /// sealed.
    fn begin(&mut self, named: Named, bytes: u64, is_sealed: bool, now_ms: u64) {
        let begun = self.begun.entry(named.clone()).or_default();
        if *begun < BEGUN_MAX || is_sealed {
            *begun += 1;
            self.current = Some((named, Parts::default()));
        } else {
            self.held.insert(named, (now_ms, bytes));
        }
    }

    /// Sends the next part of a large value. If it was modified meanwhile, stops; it is dirty and
    /// will be sent again.
    fn send_part(
        &mut self,
        keyspace: &mut Keyspace,
        named: Named,
        mut parts: Parts,
        parcel: &mut Parcel<'_>,
        work: &mut Work,
    ) {
        let (database, hasher) = keyspace.leaving(named.0);
        let key = Key::new(&named.1, hasher);
        let Some(entry) = database.get(&key).filter(|_| !database.has_changed(&key)) else {
            return;
        };
        let before = parcel.bytes.len();
        let (elements, is_last) = parcel.part(named.0, entry, &mut parts);
        work.count(1 + elements);
        work.count_bytes(parcel.bytes.len() - before);
        if is_last {
            self.sent.keys_sent += 1;
        } else {
            self.current = Some((named, parts));
        }
    }

    /// Requeues one held-back value that is sealed or has been quiet. Returns whether there was
    /// one.
    fn release(&mut self, keyspace: &Keyspace, now_ms: u64) -> bool {
        let is_sealed =
            |key: &[u8]| keyspace.slots().state(keyspace.key(key).slot) == SlotState::Sealed;
        let mut held = self.held.iter();
        let found =
            held.find(|((_, key), (since_ms, _))| since_ms + QUIET_MS <= now_ms || is_sealed(key));
        let Some(named) = found.map(|(named, _)| named.clone()) else { return false };
        self.held.remove(&named);
        self.begun.remove(&named);
        self.waiting.push_back(named);
        true
    }

    fn count(&mut self, bytes: usize) {
        self.sent.keys_sent += 1;
        self.whole = (self.whole.0 + 1, self.whole.1 + bytes as u64);
    }

    fn progress(&self, keyspace: &Keyspace) -> Exported {
        let is_walked = self.place.db >= keyspace.database_count();
        // Keys added during the pass can exceed the initial total, so report at least one until it
        // ends.
        let unseen = self.keys_total.saturating_sub(self.keys_walked).max(1);
        let unseen = if is_walked { 0 } else { unseen };
        let small = unseen + self.changed.1.len() as u64 + keyspace.changed_len(&self.slots);
        let begun = self.waiting.iter().chain(self.current.iter().map(|(named, _)| named));
        let (big, big_bytes) = begun.fold((0, 0), |(count, bytes), (db, key)| {
            let entry = keyspace.database(*db).get(&keyspace.key(key));
            (count + 1, bytes + entry.map_or(0, bytes_of))
        });
        let bytes_held = self.held.values().map(|(_, bytes)| bytes).sum::<u64>();
        Exported {
            keys_left: small + big + self.held.len() as u64,
            bytes_left: small * self.whole.1 / self.whole.0.max(1) + big_bytes + bytes_held,
            bytes_held,
            is_walked,
            ..self.sent
        }
    }
}

/// Estimates the encoded size of a large value.
fn bytes_of(entry: &Entry) -> u64 {
    let bytes = match entry.value() {
        ValueRef::String(StringRef::Integer(_)) => 8,
        ValueRef::String(StringRef::Bytes(bytes)) => bytes.len(),
        ValueRef::List(list) => list.byte_len(),
        ValueRef::Set(set) => 16 * set.len(),
        ValueRef::SortedSet(set) => 24 * set.len(),
        ValueRef::Hash(hash) => 32 * hash.len(),
        ValueRef::Stream(stream) => 4096 * stream.node_count(),
    };
    bytes as u64
}
