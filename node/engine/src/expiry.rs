//! What a leader proposes to remove because its time has come.

use alloc::vec::Vec;

use crate::engine::Engine;
use crate::keyspace::{DuePlace, Search};
use crate::work::Work;

/// How far [`Engine::find_expired`] has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryPlace {
    db: u16,
    within: DuePlace,
}

/// What a step of the search has found.
#[derive(Debug, Default)]
pub struct Expired {
    /// Keys that have expired, and hashes with fields that have, with the numbers of their
    /// databases.
    pub keys: Vec<(u16, Vec<u8>)>,
    /// Whether the search has come to the end, and begins anew with the next step.
    pub is_last: bool,
    /// Whether there is a hash of which more fields have expired than may be removed at once, so
    /// that it has to be found again.
    pub leaves_fields: bool,
}

impl Engine {
    /// Whether an entry stamped `now_ms` might expire anything in database `db`. False is certain.
    pub fn has_pending_expiry(&self, db: u16, now_ms: u64) -> bool {
        now_ms > self.last_stamp.now_ms
            && db < self.keyspace.database_count()
            && self.keyspace.database(db).may_have_any_expired(now_ms)
    }

    /// Whether an entry stamped `now_ms` might expire `key`, or one of its fields or members. False is
    /// certain.
    pub fn key_has_pending_expiry(&self, db: u16, key: &[u8], now_ms: u64) -> bool {
        let applied_ms = self.last_stamp.now_ms;
        if now_ms <= applied_ms || db >= self.keyspace.database_count() {
            return false;
        }
        let (database, key) = (self.keyspace.database(db), self.keyspace.key(key));
        database.may_have_expired(key.slot, now_ms)
            && database.get(&key).is_some_and(|entry| match entry.expire_at_ms() {
                Some(at_ms) if at_ms <= now_ms => at_ms > applied_ms,
                _ => entry.earliest_deadline_ms().is_some_and(|at_ms| at_ms <= now_ms),
            })
    }

    /// Does a step of the search for what has expired at `now_ms`, for the leader to propose
    /// `quoris.expire` for. It goes on from `place` and moves that; it finds about `most` keys and
    /// fields, or ends before because of the work. What is not removed is found again by the next
    /// search.
    pub fn find_expired(
        &mut self,
        now_ms: u64,
        most: usize,
        place: &mut ExpiryPlace,
        work: &mut Work,
    ) -> Expired {
        let mut expired = Expired::default();
        let mut search =
            Search { now_ms, room: most, work, found: Vec::new(), leaves_fields: false };
        while place.db < self.keyspace.database_count() {
            let database = self.keyspace.database_mut(place.db);
            let is_end = database.find_due(&mut place.within, &mut search);
            expired.keys.extend(search.found.drain(..).map(|key| (place.db, key)));
            expired.leaves_fields = search.leaves_fields;
            if !is_end {
                return expired;
            }
            place.db += 1;
        }
        *place = ExpiryPlace::default();
        expired.is_last = true;
        expired
    }
}
