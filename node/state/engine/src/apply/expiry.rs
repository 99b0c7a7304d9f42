//! Active expiration: finds expired keys for the leader to delete through the log.

use alloc::vec::Vec;

use crate::apply::engine::{Engine, ReadParams};
use crate::command::{Args, Command, Run};
use crate::keyspace::{ExpiryScan, ExpiryScanCursor};
use crate::work::WorkBudget;

/// Position of an incremental [`Engine::find_expired`] scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryCursor {
    db: u16,
    db_cursor: ExpiryScanCursor,
}

/// Result of one [`Engine::find_expired`] step.
#[derive(Debug, Default)]
pub struct Expired {
    /// Database number and name of each expired key, and of each hash with expired fields.
    pub keys: Vec<(u16, Vec<u8>)>,
    /// The scan is complete. The next step starts a new one.
    pub is_complete: bool,
    /// A hash has more expired fields than one step may remove, so another scan is needed.
    pub has_more_fields: bool,
}

impl Engine {
    /// Returns whether a log entry with timestamp `now_ms` might expire anything in database `db`.
    /// There are no false negatives.
    pub fn has_pending_expiry(&self, db: u16, now_ms: u64) -> bool {
        now_ms > self.last_stamp.now_ms
            && db < self.keyspace.database_count()
            && self.keyspace.database(db).may_have_any_expired(now_ms)
    }

    /// Returns whether a log entry with timestamp `now_ms` might expire `key` or one of its fields
    /// or members. There are no false negatives.
    pub fn key_has_pending_expiry(&self, db: u16, key: &[u8], now_ms: u64) -> bool {
        let applied_ms = self.last_stamp.now_ms;
        if now_ms <= applied_ms || db >= self.keyspace.database_count() {
            return false;
        }
        let (database, key) = (self.keyspace.database(db), self.keyspace.key(key));
        database.may_have_expired(key.slot, now_ms)
            && database.get(&key).is_some_and(|entry| entry.may_expire_between(applied_ms, now_ms))
    }

    /// Starts to detect whether scripts, and reads of keys that they do not name, meet something that
    /// a log entry with timestamp `now_ms` might expire. There is one probe at a time, and a
    /// [`SpeculativeEntry`](crate::SpeculativeEntry) needs it too.
    pub fn begin_expiry_probe(&self, now_ms: u64) {
        self.lookups.expiry_probe.begin(self.last_stamp.now_ms, now_ms);
    }

    /// Returns whether the reads since [`Engine::begin_expiry_probe`] have met such an expiry.
    pub fn end_expiry_probe(&self) -> bool {
        self.lookups.expiry_probe.end()
    }

    /// Makes the probe cover a command that is not a write and that no script has called.
    pub fn probe_request(&self, db: u16, command: &Command, args: &Args<'_>) {
        let params =
            ReadParams { db, now_ms: 0, expiry_cutoff_ms: 0, seed: 0, updates_access: false };
        match command.run {
            Run::Read(_) => self.read_cx(params).probe_keys(command, args),
            _ => self.read_cx(params).probe_all_keys(),
        }
    }

    /// Runs one step of the scan for keys expired at `now_ms`, for the leader to propose in
    /// `quoris.expire`. Advances `cursor` and stops after about `limit` keys and fields, or when
    /// `work` runs out. Keys that are not deleted are found again by the next scan.
    pub fn find_expired(
        &mut self,
        now_ms: u64,
        limit: usize,
        cursor: &mut ExpiryCursor,
        work: &mut WorkBudget,
    ) -> Expired {
        let mut expired = Expired::default();
        let mut scan = ExpiryScan {
            now_ms,
            remaining: limit,
            work,
            found: Vec::new(),
            has_more_fields: false,
        };
        while cursor.db < self.keyspace.used_database_count() {
            let database = self.keyspace.database_mut(cursor.db);
            let is_complete = database.scan_expired(&mut cursor.db_cursor, &mut scan);
            expired.keys.extend(scan.found.drain(..).map(|key| (cursor.db, key)));
            expired.has_more_fields = scan.has_more_fields;
            if !is_complete {
                return expired;
            }
            cursor.db += 1;
        }
        *cursor = ExpiryCursor::default();
        expired.is_complete = true;
        expired
    }
}
