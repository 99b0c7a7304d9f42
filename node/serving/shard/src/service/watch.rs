//! `WATCH`, and the conditions of `EXEC`.
//!
//! The leader decides whether a transaction runs when it joins a batch. The decision still holds
//! when the batch commits, because nothing else can enter the leader's log before it. By then, one
//! of three things may have happened to a watched key:
//!
//! 1. An entry that changed it *has been applied*. Its effects invalidate the watcher.
//! 2. A write to it is *in flight*, in a proposed batch or the open one. Whether it changes the key
//!    is known only once it is applied, so `EXEC` waits. It also waits for timed-out batches that
//!    may still be applied.
//! 3. It *has expired*, or would before the entry is stamped. A batch with such an `EXEC` is
//!    therefore proposed immediately, stamped with the time of the decision.
//!
//! Another leader's writes are not visible here, so the check requires the lease. A node holds the
//! lease only after applying everything that was in the log when its term began, and losing
//! leadership invalidates all watchers.
//!
//! Conditions are checked at the same point and by the same reasoning.

use std::collections::{BTreeMap, BTreeSet};

use quoris_engine::{Args, Engine, KeyState, Result, SlotSet};
use quoris_shard_api::{
    ClientId, CommandInfo, Condition, Frontend, KeyCheck, Keys, Predicate, WatchStatus, Watches,
};
use quoris_transactions::locks::{LockedKey, Mode};
use quoris_types::colocation::Colocation;

use super::{Batch, Service};

/// The watched keys of all clients.
#[derive(Default)]
pub(super) struct WatchTable {
    by_client: BTreeMap<ClientId, Watcher>,
    /// For each key name, the databases in which it is watched, and by whom.
    by_key: BTreeMap<Box<[u8]>, BTreeSet<(u16, ClientId)>>,
}

/// A client that has called `WATCH`.
enum Watcher {
    Watching(Vec<WatchedKey>),
    /// One of its keys has changed, so its `EXEC` fails.
    Invalidated,
}

struct WatchedKey {
    db: u16,
    key: Box<[u8]>,
    /// The key's state at `WATCH`. Any later change invalidates the watcher, except the removal of
    /// an already expired key.
    state: KeyState,
}

impl WatchedKey {
    fn has_ttl(&self) -> bool {
        matches!(self.state, KeyState::Live { expire_at_ms: Some(_) })
    }
}

fn is_live(state: KeyState) -> bool {
    matches!(state, KeyState::Live { .. })
}

impl WatchTable {
    /// Whether no change can invalidate a watcher.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// The locks that keep a client's watched keys from changing.
    pub(super) fn keys_of(&self, client: ClientId) -> impl Iterator<Item = LockedKey<'_>> {
        let keys = match self.by_client.get(&client) {
            Some(Watcher::Watching(keys)) => &keys[..],
            _ => &[],
        };
        keys.iter().map(|it| LockedKey { mode: Mode::Shared, db: it.db, name: &it.key })
    }

    /// Invalidates the watchers of a key that a log entry has changed.
    pub(super) fn invalidate_key(&mut self, db: u16, key: &[u8]) {
        let Some(watchers) = self.by_key.get(key) else { return };
        let clients: Vec<_> =
            watchers.range((db, 0)..=(db, ClientId::MAX)).map(|it| it.1).collect();
        for client in clients {
            let Some(Watcher::Watching(keys)) = self.by_client.get_mut(&client) else { continue };
            match keys.iter_mut().find(|watched| watched.db == db && *watched.key == *key) {
                // The client already saw the key as missing, and this only removes it.
                Some(watched) if watched.state == KeyState::Expired => {
                    watched.state = KeyState::Missing
                }
                _ => self.invalidate(client),
            }
        }
    }

    /// Invalidates the watchers affected by a flush or swap of `db` (`None` for all databases).
    pub(super) fn invalidate_db(&mut self, engine: &Engine, db: Option<u16>) {
        self.invalidate_matching(|watched| {
            let exists = || is_live(engine.key_state(watched.db, &watched.key, 0));
            db.is_none_or(|db| db == watched.db) && (is_live(watched.state) || exists())
        });
    }

    /// Invalidates the watchers of keys in slots that have migrated away.
    pub(super) fn invalidate_slots(&mut self, colocation: &Colocation, slots: &SlotSet) {
        self.invalidate_matching(|watched| {
            slots.contains(colocation.slot_of(watched.db, &watched.key))
        });
    }

    /// Invalidates all watchers, when changes may have been missed.
    pub(super) fn invalidate_all(&mut self) {
        self.invalidate_matching(|_| true);
    }

    fn invalidate_matching(&mut self, is_affected: impl Fn(&WatchedKey) -> bool) {
        let affected = self.by_client.iter().filter(
            |(_, watcher)| matches!(watcher, Watcher::Watching(keys) if keys.iter().any(&is_affected)),
        );
        for client in affected.map(|(client, _)| *client).collect::<Vec<_>>() {
            self.invalidate(client);
        }
    }

    fn invalidate(&mut self, client: ClientId) {
        self.remove(client);
        self.by_client.insert(client, Watcher::Invalidated);
    }

    fn remove(&mut self, client: ClientId) {
        let Some(Watcher::Watching(keys)) = self.by_client.remove(&client) else { return };
        for watched in keys {
            let Some(watchers) = self.by_key.get_mut(&watched.key) else { continue };
            watchers.remove(&(watched.db, client));
            if watchers.is_empty() {
                self.by_key.remove(&watched.key);
            }
        }
    }
}

impl<F: Frontend> Watches for Service<F> {
    fn watch(&self, client: ClientId, db: u16, key: &[u8]) {
        let expiry_cutoff_ms = self.frontend().expiry_cutoff_ms(self.clock.now_ms());
        let Some(state) = self.engine.key_state(db, key, expiry_cutoff_ms) else {
            return self.watches.borrow_mut().invalidate(client);
        };
        let WatchTable { by_client, by_key } = &mut *self.watches.borrow_mut();
        let watcher = by_client.entry(client).or_insert(Watcher::Watching(Vec::new()));
        let Watcher::Watching(keys) = watcher else { return };
        if by_key.entry(key.into()).or_default().insert((db, client)) {
            keys.push(WatchedKey { db, key: key.into(), state });
        }
    }

    fn unwatch(&self, client: ClientId) {
        self.watches.borrow_mut().remove(client);
    }

    fn watch_status(&self, client: ClientId) -> Option<WatchStatus> {
        self.watches.borrow().by_client.get(&client).map(|watcher| match watcher {
            Watcher::Watching(keys) => WatchStatus { key_count: keys.len(), is_changed: false },
            Watcher::Invalidated => WatchStatus { key_count: 0, is_changed: true },
        })
    }

    fn check_keys(
        &self,
        client: ClientId,
        conditions: &[Condition],
        writes: bool,
        decides_expiry: bool,
        now_ms: u64,
    ) -> Result<KeyCheck> {
        let mut has_ttl = match self.check_watches(client, writes, now_ms) {
            KeyCheck::Passed { has_ttl } if !conditions.is_empty() => has_ttl,
            check => return Ok(check),
        };
        if writes && self.may_change(|key| conditions.iter().any(|it| it.key == key)) {
            return Ok(KeyCheck::WriteInFlight);
        }
        let engine = self.engine.borrow();
        let state_at = |it: &Condition, time_ms| engine.key_state(it.db, &it.key, time_ms);
        if decides_expiry && conditions.iter().any(|it| state_at(it, 0) != state_at(it, now_ms)) {
            return Ok(KeyCheck::ExpiryPending);
        }
        let expiry_cutoff_ms = self.frontend().expiry_cutoff_ms(now_ms);
        let mut all_hold = true;
        for condition in conditions {
            let state = state_at(condition, expiry_cutoff_ms);
            has_ttl |= matches!(state, KeyState::Live { expire_at_ms: Some(_) });
            let has_value = |value| engine.holds_string(condition.db, &condition.key, value);
            all_hold &= match &condition.predicate {
                Predicate::Equal(value) => is_live(state) && has_value(value)?,
                Predicate::Different(value) => !is_live(state) || !has_value(value)?,
                Predicate::Missing => !is_live(state),
                Predicate::Present => is_live(state),
            };
        }
        Ok(if all_hold { KeyCheck::Passed { has_ttl } } else { KeyCheck::Failed })
    }
}

impl<F: Frontend> Service<F> {
    /// The number of watched keys, counted once per database.
    pub fn watched_key_count(&self) -> usize {
        let database_count = |watchers: &BTreeSet<(u16, ClientId)>| {
            watchers.iter().map(|(db, _)| db).collect::<BTreeSet<_>>().len()
        };
        self.watches.borrow().by_key.values().map(database_count).sum()
    }

    pub(super) fn check_watches(&self, client: ClientId, writes: bool, now_ms: u64) -> KeyCheck {
        let (watches, engine) = (self.watches.borrow(), self.engine.borrow());
        let keys = match watches.by_client.get(&client) {
            None => return KeyCheck::Passed { has_ttl: false },
            Some(Watcher::Invalidated) => return KeyCheck::Failed,
            Some(Watcher::Watching(keys)) => keys,
        };
        let has_expired = |watched: &WatchedKey| {
            watched.has_ttl() && !is_live(engine.key_state(watched.db, &watched.key, now_ms))
        };
        // The next owner of a sealed slot can write before this node learns of the move.
        let is_sealed = |it: &WatchedKey| {
            !engine
                .keyspace()
                .slots()
                .serves(engine.keyspace().colocation().slot_of(it.db, &it.key))
        };
        if keys.iter().any(|watched| has_expired(watched) || is_sealed(watched)) {
            KeyCheck::Failed
        } else if writes && self.may_change(|key| keys.iter().any(|watched| *watched.key == *key)) {
            KeyCheck::WriteInFlight
        } else {
            KeyCheck::Passed { has_ttl: keys.iter().any(WatchedKey::has_ttl) }
        }
    }

    /// Whether a write that is open or in flight may change a key for which `is_checked` holds.
    /// Databases are ignored, because some commands access two.
    fn may_change(&self, is_checked: impl Fn(&[u8]) -> bool) -> bool {
        self.has_write_in_flight(|command, args| match command.keys {
            _ if command.may_access_undeclared_keys() => true,
            Keys::One(index) => args.try_get(index.into()).is_some_and(&is_checked),
            _ => command.any_key(args, |index| is_checked(&args[index])),
        })
    }

    /// Whether a write that is open or in flight may match. Those of a batch that has timed out are
    /// not known.
    pub(super) fn has_write_in_flight(
        &self,
        is_match: impl Fn(&CommandInfo, &Args<'_>) -> bool,
    ) -> bool {
        let has_match = |batch: &Batch<F>| {
            let mut writes = batch.items.iter().filter(|item| item.kind.is_logged());
            writes.any(|item| is_match(self.command(item.command_index), &batch.args(item)))
        };
        let pending = self.pending_batches.borrow();
        pending.has_in_doubt()
            || pending.batches().any(has_match)
            || has_match(&self.open_batch.borrow())
    }
}
