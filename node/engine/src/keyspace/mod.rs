//! Where keys live: one small hash table per slot, per numbered database.
//!
//! ```text
//! Keyspace ── Database 0 ── slot 0     ── table of entries ── entry: key, expiry, value
//!          │              ├ slot 1
//!          │              └ … 16383
//!          └─ Database 1 …
//! ```
//!
//! No table is ever big enough for its growth to be felt, counting and listing a slot is free, and
//! migration, snapshots and digests go slot by slot.
//!
//! The keyspace knows nothing of time: whether an entry has expired is asked by its callers, who
//! bring the time along.

pub mod access;
mod address;
mod alarm;
mod choice;
mod database;
mod defrag;
mod detached;
mod draw;
mod due;
mod earliest;
mod garbage;
mod header;
mod key;
mod layout;
mod leaving;
mod prefetch;
mod rank;
mod rebuild;
mod saving;
mod scan;
mod slots;
mod table;
mod value;
mod watch;

pub use database::{Before, Database};
pub use defrag::DefragPlace;
pub(crate) use due::{DuePlace, Search};
pub use garbage::Garbage;
pub use key::{Key, KeyHasher};
pub use layout::Entry;
pub(crate) use prefetch::{prefetch, prefetch_whole};
pub(crate) use rank::{Rank, keep_last};
pub use rebuild::Rebuild;
pub use value::{
    Collection, Content, StringRef, StringValue, Value, ValueKind, ValueMut, ValueRef,
};

use alloc::vec::Vec;

use crate::slots::SlotStates;
use crate::types::Removed;

/// Once an entry has this much garbage, further flushed databases are dropped at once.
const GARBAGE_MAX: usize = 16;

/// What becomes of a key's expiry when its value is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The key loses it.
    Clear,
    /// The key keeps it.
    Keep,
    /// The key gets this one, in milliseconds since the Unix epoch.
    At(u64),
}

impl Expiry {
    /// The expiry of a key that had none.
    const fn at_ms(self) -> Option<u64> {
        match self {
            Expiry::At(at) => Some(at),
            Expiry::Clear | Expiry::Keep => None,
        }
    }
}

/// All numbered databases of a shard.
#[derive(Debug)]
pub struct Keyspace {
    hasher: KeyHasher,
    databases: Vec<Database>,
    /// What is big and was removed since it was last taken.
    garbage: Vec<Garbage>,
    /// Databases that were emptied before they had been saved.
    cleared: Vec<Database>,
    /// Which slots are served.
    slots: SlotStates,
    /// How often databases were emptied or exchanged.
    upheavals: u64,
}

impl Keyspace {
    /// `databases` empty databases, whose keys are hashed under `hasher`.
    pub fn new(databases: u16, hasher: KeyHasher) -> Self {
        let databases = (0..databases).map(|_| Database::default()).collect();
        let (garbage, cleared, slots) = (Vec::new(), Vec::new(), SlotStates::default());
        Keyspace { hasher, databases, garbage, cleared, slots, upheavals: 0 }
    }

    /// Computes slot and hash of a key.
    #[inline]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        Key::new(bytes, &self.hasher)
    }

    /// The hasher of this shard, part of the replicated state.
    pub fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    /// How many databases there are.
    pub fn database_count(&self) -> u16 {
        self.databases.len() as u16
    }

    /// Makes sure that the database with this number exists, if only as an empty one. How many
    /// there are beyond those that the settings allow is nobody's to see.
    #[inline]
    pub(crate) fn make_room(&mut self, number: u16) {
        if number >= self.database_count() {
            let away = self.slots.away();
            self.databases.resize_with(number as usize + 1, || Database::without(away));
        }
    }

    /// The database with this number, which the caller has checked.
    #[inline]
    pub fn database(&self, number: u16) -> &Database {
        &self.databases[number as usize]
    }

    /// The database with this number, which the caller has checked.
    #[inline]
    pub fn database_mut(&mut self, number: u16) -> &mut Database {
        &mut self.databases[number as usize]
    }

    /// Exchanges two databases, while no slot is arriving.
    pub fn swap(&mut self, one: u16, other: u16) {
        self.databases.swap(one as usize, other as usize);
        self.upheavals += 1;
    }

    /// Stores a value under a key of a database, whatever was there; an entry that has expired by
    /// the clock counts as missing.
    #[inline]
    pub fn upsert(
        &mut self,
        db: u16,
        key: &Key<'_>,
        content: Content<'_>,
        expiry: Expiry,
        now_ms: u64,
        clock: access::Clock,
    ) -> Before {
        let (database, hasher) = (&mut self.databases[db as usize], &self.hasher);
        let (before, replaced) = database.upsert(key, content, expiry, now_ms, clock, hasher);
        if let Some(replaced) = replaced {
            self.discard(replaced);
        }
        before
    }

    /// The entry of a key of a database, for changes that leave its expiry and its size alone;
    /// `make` makes one where there is none.
    #[inline]
    pub fn get_or_insert(
        &mut self,
        db: u16,
        key: &Key<'_>,
        make: impl FnOnce() -> Entry,
    ) -> &mut Entry {
        self.databases[db as usize].get_or_insert(key, &self.hasher, make)
    }

    /// Adds an entry for a key that is not in a database.
    pub fn insert(&mut self, db: u16, key: &Key<'_>, entry: Entry) -> &mut Entry {
        self.databases[db as usize].insert(key, entry, &self.hasher)
    }

    /// Takes an entry out of a database.
    pub fn remove(&mut self, db: u16, key: &Key<'_>) -> Option<Entry> {
        self.databases[db as usize].remove(key, &self.hasher)
    }

    /// Removes an entry from a database for good; false if there is none.
    pub fn delete(&mut self, db: u16, key: &Key<'_>) -> bool {
        let (existed, left) = self.databases[db as usize].delete(key, &self.hasher);
        if let Some(entry) = left {
            self.discard(entry);
        }
        existed
    }

    /// Drops an entry that was taken out, at once or as garbage.
    #[inline]
    pub fn discard(&mut self, entry: Entry) {
        self.garbage.extend(Garbage::of_entry(entry));
    }

    /// Drops what was taken out of a value, at once or as garbage.
    #[inline]
    pub fn discard_part(&mut self, part: impl Removed) {
        self.garbage.extend(Garbage::of_part(part));
    }

    /// Removes everything from a database, but for what is arriving.
    pub fn clear(&mut self, db: u16) {
        self.upheavals += 1;
        if self.is_any_staged() {
            return self.detach_seen(db);
        }
        let new = Database::without(self.slots.away());
        let database = core::mem::replace(self.database_mut(db), new);
        if database.saved_as().is_some() {
            self.cleared.push(database);
        } else if self.garbage.len() >= GARBAGE_MAX {
            // Even one key costs a table per slot, so repeated flushes in one entry must not pile up.
            drop(database);
        } else if !database.was_never_used() {
            self.garbage.push(Garbage::of_databases(alloc::vec![database]));
        }
    }

    /// What is big and was removed since this was last asked for.
    #[inline]
    pub(crate) fn take_garbage(&mut self) -> Vec<Garbage> {
        core::mem::take(&mut self.garbage)
    }

    /// All that there is, to be dropped.
    pub(crate) fn into_garbage(mut self) -> Garbage {
        self.databases.append(&mut self.cleared);
        Garbage::of_databases(self.databases)
    }

    /// Begins to save all databases as they are now: see [`saving`].
    pub(crate) fn begin_saving(&mut self) {
        for (number, database) in (0..).zip(&mut self.databases) {
            database.begin_saving(number);
        }
    }

    /// The databases that are being saved, wherever they are by now, and the hasher.
    pub(crate) fn being_saved(&mut self) -> (impl Iterator<Item = &mut Database>, &KeyHasher) {
        let databases = self.databases.iter_mut().chain(&mut self.cleared);
        (databases.filter(|database| database.saved_as().is_some()), &self.hasher)
    }

    /// Lets go of the databases that were emptied and have been saved since.
    pub(crate) fn forget_cleared(&mut self) {
        let saved = self.cleared.extract_if(.., |database| database.saved_as().is_none());
        self.garbage.extend(saved.map(|database| Garbage::of_databases(alloc::vec![database])));
    }

    /// Bytes that all entries and tables occupy, without the insides of collections.
    pub fn used_bytes(&self) -> usize {
        self.databases.iter().map(|database| database.entry_bytes() + database.table_bytes()).sum()
    }
}
