//! Hashes and sets as handlers see them: what has expired at the entry's time is not there.

use alloc::vec::Vec;

use super::{ReadCx, WriteCx};
use crate::effects::EventClass;
use crate::error::{Result, WRONG_TYPE};
use crate::keyspace::{Collection, Entry, Key};
use crate::types::{Element, Fields, Hash, Members, Set};

/// How many expired parts a command that changes a collection removes besides those that it names, so
/// that one which is written gets rid of them without any command becoming slow.
const SWEPT_MAX: usize = 16;

/// A collection of which parts can expire: fields of a hash, members of a set.
pub trait Expiring: Collection {
    /// The class of its events.
    const CLASS: EventClass;
    /// What is announced when parts have expired.
    const EXPIRED: &'static str;
    /// The command that removes parts.
    const REMOVE: &'static [u8];

    /// Whether parts of it can expire.
    fn is_timed(&self) -> bool;
    /// When the first part expires.
    fn earliest_ms(&self) -> Option<u64>;
    /// When a part expires; the outer `None` if it is not there at this time.
    fn deadline_ms(&self, part: &[u8], now_ms: u64) -> Option<Option<u64>>;
    /// Sets or clears the deadline of a part that is there. `seed` is that of the shard's hashes.
    fn set_deadline(&mut self, part: &[u8], deadline_ms: Option<u64>, seed: [u8; 16]);
    /// Removes a part; false if there was none.
    fn remove(&mut self, part: &[u8]) -> bool;
    /// Removes a part if its deadline has come; true if it had.
    fn remove_if_expired(&mut self, part: &[u8], now_ms: u64) -> bool;
    /// Removes up to `most` parts whose deadlines have come; returns how many.
    fn remove_expired(&mut self, now_ms: u64, most: usize) -> usize;
    /// The part whose deadline comes first, if it has come.
    fn first_expired(&self, now_ms: u64) -> Option<Vec<u8>>;
}

macro_rules! expiring {
    ($kind:ident, $expired:literal, $remove:literal, $deadline:expr, $set_deadline:expr) => {
        impl Expiring for $kind {
            const CLASS: EventClass = EventClass::$kind;
            const EXPIRED: &'static str = $expired;
            const REMOVE: &'static [u8] = $remove;

            #[inline]
            fn is_timed(&self) -> bool {
                $kind::is_timed(self)
            }

            fn earliest_ms(&self) -> Option<u64> {
                $kind::earliest_ms(self)
            }

            fn deadline_ms(&self, part: &[u8], now_ms: u64) -> Option<Option<u64>> {
                ($deadline)(self.at(now_ms), part)
            }

            fn set_deadline(&mut self, part: &[u8], deadline_ms: Option<u64>, seed: [u8; 16]) {
                ($set_deadline)(self, part, deadline_ms, seed);
            }

            fn remove(&mut self, part: &[u8]) -> bool {
                $kind::remove(self, part)
            }

            fn remove_if_expired(&mut self, part: &[u8], now_ms: u64) -> bool {
                $kind::remove_if_expired(self, part, now_ms)
            }

            fn remove_expired(&mut self, now_ms: u64, most: usize) -> usize {
                $kind::remove_expired(self, now_ms, most)
            }

            fn first_expired(&self, now_ms: u64) -> Option<Vec<u8>> {
                $kind::first_expired(self, now_ms)
            }
        }
    };
}

expiring!(Hash, "hexpired", b"HDEL", Fields::deadline_ms, |hash: &mut Hash, field, at_ms, _| {
    hash.set_deadline(field, at_ms);
});
expiring!(
    Set,
    "sexpired",
    b"SREM",
    |members: Members<'_>, member| members.deadline_ms(Element::of(member)),
    Set::set_deadline
);

impl<'e> ReadCx<'e> {
    /// The fields of the hash at a key.
    ///
    /// # Errors
    /// `WRONGTYPE`.
    #[inline]
    pub fn fields(&self, key: &Key<'_>) -> Result<Option<Fields<'e>>> {
        Ok(self.get::<Hash>(key)?.map(|hash| hash.at(self.expiry_ms())))
    }

    /// The members of the set at a key.
    ///
    /// # Errors
    /// `WRONGTYPE`.
    #[inline]
    pub fn members(&self, key: &Key<'_>) -> Result<Option<Members<'e>>> {
        Ok(self.get::<Set>(key)?.map(|set| set.at(self.expiry_ms())))
    }
}

impl WriteCx<'_> {
    /// The members of the set at a key.
    ///
    /// # Errors
    /// `WRONGTYPE`.
    pub fn members(&self, key: &Key<'_>) -> Result<Option<Members<'_>>> {
        Ok(self.get::<Set>(key)?.map(|set| set.at(self.now_ms())))
    }

    /// The hash at a key, to be changed: see [`WriteCx::parts_mut`].
    ///
    /// # Errors
    /// `WRONGTYPE`.
    #[inline]
    pub fn hash_mut<'a>(
        &mut self,
        key: &Key<'_>,
        named: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Option<&mut Hash>> {
        self.parts_mut(key, named)
    }

    /// The same, with an empty hash made where there is none.
    ///
    /// # Errors
    /// `WRONGTYPE`.
    #[inline]
    pub fn hash_or_new<'a>(
        &mut self,
        key: &Key<'_>,
        named: impl Iterator<Item = &'a [u8]>,
    ) -> Result<&mut Hash> {
        self.parts_or_new(key, named)
    }

    /// The hash or set at a key, to be changed. None of the parts that are `named` has expired: those
    /// that had are removed, and with them a collection that has become empty.
    ///
    /// # Errors
    /// `WRONGTYPE`.
    #[inline]
    pub fn parts_mut<'a, T: Expiring>(
        &mut self,
        key: &Key<'_>,
        named: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Option<&mut T>> {
        match self.keyspace.database(self.db).get(key) {
            None => return Ok(None),
            Some(entry) if self.is_live(entry) && !is_timed::<T>(entry) => {}
            Some(_) => {
                self.expire_parts::<T>(key, named, SWEPT_MAX);
                return self.get_mut::<T>(key);
            }
        }
        let entry = self.keyspace.database_mut(self.db).get_mut(key).expect("it was just seen");
        entry.collection_mut().map(Some).ok_or(WRONG_TYPE)
    }

    /// The same, with an empty collection made where there is none.
    ///
    /// # Errors
    /// `WRONGTYPE`.
    #[inline]
    pub fn parts_or_new<'a, T: Expiring>(
        &mut self,
        key: &Key<'_>,
        named: impl Iterator<Item = &'a [u8]>,
    ) -> Result<&mut T> {
        match self.keyspace.database(self.db).get(key) {
            None => return self.get_or_new::<T>(key),
            Some(entry) if self.is_live(entry) && !is_timed::<T>(entry) => {}
            Some(_) => {
                self.expire_parts::<T>(key, named, SWEPT_MAX);
                return self.get_or_new::<T>(key);
            }
        }
        let entry = self.keyspace.database_mut(self.db).get_mut(key).expect("it was just seen");
        entry.collection_mut().ok_or(WRONG_TYPE)
    }

    /// Removes parts of the hash or set at a key that have expired: those that are `named`, and up to
    /// `most` others. Returns how many; the collection goes too if nothing is left.
    pub fn expire_parts<'a, T: Expiring>(
        &mut self,
        key: &Key<'_>,
        named: impl Iterator<Item = &'a [u8]>,
        most: usize,
    ) -> usize {
        let (now_ms, tells) = (self.now_ms(), self.effects.told.is_on());
        let Ok(Some(parts)) = self.get_mut::<T>(key) else { return 0 };
        let mut told = Vec::new();
        let named = named.filter(|part| {
            let expired = parts.remove_if_expired(part, now_ms);
            if expired && tells {
                told.push(part.to_vec());
            }
            expired
        });
        let mut removed = named.count();
        if tells {
            // One by one they go in the same order as together.
            let others = removed + most;
            while removed < others
                && let Some(part) = parts.first_expired(now_ms)
            {
                removed += parts.remove_expired(now_ms, 1);
                told.push(part);
            }
        } else {
            removed += parts.remove_expired(now_ms, most);
        }
        if removed > 0 {
            self.effects.expired_fields += removed as u64;
            self.changed(key, T::CLASS, T::EXPIRED);
            if tells {
                self.tell_expired_parts(key, T::REMOVE, &told);
            }
            self.remove_if_empty::<T>(key);
        }
        removed
    }

    /// Records that parts of the hash or set at a key have got deadlines, so that it will be looked at
    /// in time.
    pub fn note_deadlines(&mut self, key: &Key<'_>) {
        self.keyspace.database_mut(self.db).note_deadlines(key);
    }
}

fn is_timed<T: Expiring>(entry: &Entry) -> bool {
    T::in_ref(entry.value()).is_some_and(T::is_timed)
}
