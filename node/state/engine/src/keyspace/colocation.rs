//! How a keyspace stores the keys of [colocation rules](quoris_types::colocation).
//!
//! A key has a *slot*, which decides its shard, and a *table* in its database. They are the same
//! except in a colocated database: that keeps its tables, and all of them belong to the slot of the
//! rule. A database rule therefore never moves a key.
//!
//! A prefix rule does change the table of its keys. After the prefix rules have changed, log entries
//! *relocate* the keys table by table. The table of every key is defined at every step, so writes
//! and snapshots need not wait for the relocation.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use alloc::vec::Vec;

use quoris_types::colocation::{Colocation, Scope};
use quoris_types::{SLOT_COUNT, Slot};

use super::PreparedKey;
use super::{Entry, Key, Keyspace, Sizes};
use crate::error::{CommandError, Result};
use crate::work::WorkBudget;

const RELOCATING: CommandError = CommandError::fixed("ERR keys are still being relocated");

const EMPTY_TABLES_PER_UNIT: u16 = 16;

/// The colocation rules of a shard, and the progress of its relocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    colocation: Colocation,
    relocation: Option<Relocation>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Relocation {
    previous: Colocation,
    /// Keys whose table under `previous` has a lower number have been relocated.
    next_table: u16,
}

impl Placement {
    pub fn colocation(&self) -> &Colocation {
        &self.colocation
    }

    pub fn is_relocating(&self) -> bool {
        self.relocation.is_some()
    }

    /// Whether the slot of every key is its hash slot, and no key is blocked.
    pub fn is_plain(&self) -> bool {
        let Colocation { rules, pending, .. } = &self.colocation;
        rules.is_empty() && pending.is_none() && !self.is_relocating()
    }

    /// Whether the slot of a key may be about to change. With several shards, clients must not
    /// access it.
    pub fn is_blocked(&self, db: u16, key: &[u8]) -> bool {
        let moves =
            |it: &Relocation| it.previous.prefix_slot(key) != self.colocation.prefix_slot(key);
        self.colocation.pending.as_ref().is_some_and(|scope| scope.matches(db, key))
            || self.relocation.as_ref().is_some_and(moves)
    }

    /// Whether [`Placement::is_blocked`] can be true for some key.
    pub(crate) fn has_blocked_keys(&self) -> bool {
        self.colocation.pending.is_some() || self.relocation.is_some()
    }

    /// Whether a rule for `scope` decides the slot of some keys of a database.
    pub(crate) fn may_apply(&self, scope: &Scope, db: u16) -> bool {
        match scope {
            Scope::Database(number) => *number == db,
            Scope::Prefix(_) => self.colocation.database_slot(db).is_none(),
        }
    }

    /// Whether every key has the same slot in both databases, and will keep it.
    pub(crate) fn has_same_slots(&self, first: u16, second: u16) -> bool {
        let is_pending = |db| self.colocation.pending == Some(Scope::Database(db));
        self.colocation.database_slot(first) == self.colocation.database_slot(second)
            && !is_pending(first)
            && !is_pending(second)
    }

    /// Whether some key is not in the table of its hash slot.
    pub(crate) fn has_prefixes(&self) -> bool {
        self.is_relocating() || self.colocation.prefixes().next().is_some()
    }

    #[inline(never)]
    fn table_of(&self, key: &[u8], hash_slot: Slot) -> Slot {
        if let Some(Relocation { previous, next_table }) = &self.relocation {
            let table = previous.prefix_slot(key).unwrap_or(hash_slot);
            if table.number() >= *next_table {
                return table;
            }
        }
        self.colocation.prefix_slot(key).unwrap_or(hash_slot)
    }

    /// Serializes it for snapshots and digests. Empty if the rules have never been changed.
    pub(crate) fn to_text(&self) -> String {
        match &self.relocation {
            _ if self.colocation.is_initial() => String::new(),
            None => self.colocation.to_string(),
            Some(it) => format!("{}\n{}\n{}", self.colocation, it.next_table, it.previous),
        }
    }

    /// Reads [`Placement::to_text`].
    pub(crate) fn from_text(text: &str) -> Option<Placement> {
        let Some((current, relocation)) = text.split_once("\n\n") else {
            return Some(Placement { colocation: text.parse().ok()?, relocation: None });
        };
        let (next_table, previous) = relocation.split_once('\n')?;
        let next_table = Slot::new(next_table.parse().ok()?)?.number();
        let relocation = Some(Relocation { previous: previous.parse().ok()?, next_table });
        Some(Placement { colocation: current.parse().ok()?, relocation })
    }
}

/// The position of a [search for keys](Keyspace::search).
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchCursor {
    flush_epoch: u64,
    db: u16,
    table: u16,
    /// As in a `SCAN` cursor.
    position: u64,
}

impl Keyspace {
    pub fn placement(&self) -> &Arc<Placement> {
        &self.placement
    }

    pub fn colocation(&self) -> &Colocation {
        &self.placement.colocation
    }

    /// Computes the table and the hash of a key.
    #[inline]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        self.place(Key::new(bytes, &self.hasher))
    }

    /// Like [`Keyspace::key`], for a key that has been hashed already, perhaps under other rules.
    #[inline]
    pub(crate) fn prepared_key<'a>(&self, bytes: &'a [u8], prepared: PreparedKey) -> Key<'a> {
        self.place(Key { bytes, slot: prepared.slot, hash: prepared.hash })
    }

    #[inline]
    fn place<'a>(&self, mut key: Key<'a>) -> Key<'a> {
        if self.has_prefixes {
            key.slot = self.placement.table_of(key.bytes, key.slot);
        }
        key
    }

    /// Returns the slot of a key in database `db`.
    pub(crate) fn slot_of(&self, db: u16, key: &Key<'_>) -> Slot {
        self.database(db).slot_of_table(key.slot)
    }

    /// Sets the placement without moving keys.
    pub(crate) fn set_placement(&mut self, placement: Placement) {
        self.has_prefixes = placement.has_prefixes();
        self.placement = Arc::new(placement);
        self.configure_databases();
    }

    /// Replaces the rules. If their prefixes differ, the keys must then be
    /// [relocated](Keyspace::relocate).
    ///
    /// # Errors
    /// Fails without changes during a relocation or a migration.
    pub(crate) fn set_colocation(&mut self, colocation: Colocation) -> Result {
        let previous = self.colocation().clone();
        if self.placement.is_relocating() {
            return Err(RELOCATING);
        }
        if self.is_any_migrating() && previous.rules != colocation.rules {
            return Err(crate::error::SLOT_MIGRATING);
        }
        let moves_keys = !previous.prefixes().eq(colocation.prefixes())
            && self.databases.iter().any(|database| database.len_with_staged() > 0);
        let relocation = moves_keys.then_some(Relocation { previous, next_table: 0 });
        self.set_placement(Placement { colocation, relocation });
        Ok(())
    }

    /// Returns the table before which the next step of the relocation should end, such that it
    /// visits about `keys_max` keys. It covers at least one table.
    pub fn relocation_step(&self, keys_max: usize) -> Option<u16> {
        let first = self.placement.relocation.as_ref()?.next_table;
        let mut key_count = 0;
        let last = Slot::all().skip(first.into()).find(|table| {
            key_count += self.databases.iter().map(|it| it.table_len(*table)).sum::<usize>();
            key_count >= keys_max
        });
        Some(last.map_or(SLOT_COUNT as u16, |table| table.number() + 1))
    }

    /// Relocates the keys of the tables below `end`. Returns whether that completed the relocation.
    pub(crate) fn relocate(&mut self, end: u16) -> bool {
        let mut next = Placement::clone(&self.placement);
        let Some(relocation) = next.relocation.as_mut().filter(|it| it.next_table < end) else {
            return false;
        };
        let first = core::mem::replace(&mut relocation.next_table, end);
        next.relocation.take_if(|_| usize::from(end) >= SLOT_COUNT);
        for database in self.databases.iter_mut().filter(|it| it.len_with_staged() > 0) {
            for table in (first..end).map_while(Slot::new) {
                let destination = |name| next.table_of(name, Slot::of_key(name));
                let names = database.table_entries(table).map(Entry::key);
                let moving = names.filter(|name| destination(name) != table).map(<[u8]>::to_vec);
                for name in moving.collect::<Vec<_>>() {
                    let key = Key::new(&name, &self.hasher);
                    let (from, to) = (Key { slot: table, ..key }, next.table_of(&name, key.slot));
                    let entry = database.remove(&from, &self.hasher).expect("it was just listed");
                    database.insert(&Key { slot: to, ..key }, entry, &self.hasher);
                }
            }
        }
        self.set_placement(next);
        !self.placement.is_relocating()
    }

    /// Runs one step of a search for the keys whose slot a rule for `scope` decides. Calls `visit`
    /// with the database, name and sizes of each, again after a flush or `SWAPDB`. Returns whether
    /// the search is complete.
    pub fn search(
        &self,
        scope: &Scope,
        cursor: &mut SearchCursor,
        work: &mut WorkBudget,
        visit: &mut dyn FnMut(u16, &[u8], Sizes),
    ) -> bool {
        // `SWAPDB` can move keys behind the cursor.
        if cursor.flush_epoch != self.flush_epoch {
            *cursor = SearchCursor { flush_epoch: self.flush_epoch, ..SearchCursor::default() };
        }
        while !work.is_exhausted() {
            let db = cursor.db;
            let Some(database) = self.try_database(db) else { return true };
            if database.len_with_staged() == 0
                || !self.placement.may_apply(scope, db)
                || usize::from(cursor.table) == SLOT_COUNT
            {
                (cursor.db, cursor.table, cursor.position) = (db + 1, 0, 0);
                continue;
            }
            let table = usize::from(cursor.table);
            let next =
                database.scan_slot(table, cursor.position, &mut 8, &self.hasher, &mut |it| {
                    if scope.matches(db, it.key()) {
                        visit(db, it.key(), it.sizes());
                    }
                    // The caller may keep the names of a whole step.
                    work.charge(1 + it.key().len() / 64);
                });
            work.charge(usize::from(cursor.table.is_multiple_of(EMPTY_TABLES_PER_UNIT)));
            cursor.table += u16::from(next.is_none());
            cursor.position = next.unwrap_or(0);
        }
        false
    }
}
