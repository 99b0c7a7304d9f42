//! `WATCH`: the watched keys, and the detection of changes to them.
//!
//! A watcher is a session that watches a key. A change to the key invalidates the watcher, so that
//! its `EXEC` fails.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use quoris_engine::{Engine, KeyState, Slot};

use crate::batch::Batch;
use crate::gateway::{Gateway, KeyEventConsumer};
use crate::registry::{Keys, Registry};
use crate::session::Session;

/// The watchers of each key.
#[derive(Default)]
pub(crate) struct WatchTable {
    by_key: RefCell<BTreeMap<Box<[u8]>, Vec<Watcher>>>,
}

struct Watcher {
    db: u16,
    session: Rc<Session>,
}

/// One session's watched keys, and whether any has changed.
#[derive(Debug, Default)]
pub(crate) struct WatchState {
    keys: Vec<WatchedKey>,
    is_changed: bool,
}

/// A key that a session watches.
#[derive(Debug)]
pub(crate) struct WatchedKey {
    pub(crate) db: u16,
    pub(crate) key: Box<[u8]>,
    slot: Slot,
    /// The key's state at `WATCH`. Any later change invalidates the watcher, except the removal of
    /// an already expired key.
    state: KeyState,
}

impl WatchTable {
    /// Returns the number of watched keys, counted once per database.
    pub(crate) fn len(&self) -> usize {
        let database_count = |watchers: &Vec<Watcher>| {
            watchers.iter().map(|watcher| watcher.db).collect::<BTreeSet<u16>>().len()
        };
        self.by_key.borrow().values().map(database_count).sum()
    }
}

impl WatchedKey {
    pub(crate) fn new(db: u16, key: &[u8], state: KeyState) -> Self {
        WatchedKey { db, key: key.into(), slot: Slot::of_key(key), state }
    }
}

impl WatchState {
    /// Whether a key is known to have changed.
    pub(crate) fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Whether a key that existed at `WATCH` has expired by `now_ms`.
    pub(crate) fn has_expired(&self, engine: &Engine, now_ms: u64) -> bool {
        self.keys.iter().any(|watched| match watched.state {
            KeyState::Live { expire_at_ms: Some(_) } => {
                let state = engine.key_state(watched.db, &watched.key, now_ms);
                !matches!(state, KeyState::Live { .. })
            }
            _ => false,
        })
    }

    /// Whether any of the keys has a TTL.
    pub(crate) fn has_ttl(&self) -> bool {
        let expires = |state| matches!(state, KeyState::Live { expire_at_ms: Some(_) });
        self.keys.iter().any(|watched| expires(watched.state))
    }

    pub(crate) fn keys(&self) -> &[WatchedKey] {
        &self.keys
    }

    fn find(&mut self, db: u16, key: &[u8]) -> Option<&mut WatchedKey> {
        self.keys.iter_mut().find(|watched| watched.db == db && *watched.key == *key)
    }
}

/// Whether applying a batch may change one of the keys. Databases are ignored, because some
/// commands access two.
pub(crate) fn may_touch(batch: &Batch, registry: &Registry, keys: &[WatchedKey]) -> bool {
    batch.items.iter().filter(|item| item.kind.is_logged()).any(|item| {
        let command = registry.entry(item.command_index);
        if command.may_access_undeclared_keys() {
            return true;
        }
        let args = batch.args(item);
        if let (Keys::One(index), Some(hashed_key)) = (command.keys, item.prepared) {
            let is_match = |watched: &WatchedKey| {
                watched.slot == hashed_key.slot && *watched.key == args[index as usize]
            };
            return keys.iter().any(is_match);
        }
        command.any_key(&args, |index| keys.iter().any(|watched| *watched.key == args[index]))
    })
}

impl Gateway {
    /// `WATCH`: records the key's current state. A later change makes `EXEC` fail.
    pub(crate) fn watch_key(&self, session: &Rc<Session>, key: &[u8]) {
        let db = session.db.get();
        let mut watch_state = session.watching.borrow_mut();
        let watch_state = watch_state.get_or_insert_default();
        if watch_state.is_changed || watch_state.find(db, key).is_some() {
            return;
        }
        // A key whose expiration time is at or before the cutoff counts as expired.
        let expiry_cutoff_ms = self.expiry_ms(self.shard.now_ms());
        let state = self.shard.engine.borrow_uncommitted().key_state(db, key, expiry_cutoff_ms);
        watch_state.keys.push(WatchedKey::new(db, key, state));
        let mut by_key = self.watches.by_key.borrow_mut();
        let watcher = Watcher { db, session: Rc::clone(session) };
        match by_key.get_mut(key) {
            Some(watchers) => watchers.push(watcher),
            None => {
                by_key.insert(key.into(), vec![watcher]);
            }
        }
        self.set_key_event_interest(KeyEventConsumer::Watch, true);
    }

    /// `UNWATCH`.
    pub(crate) fn unwatch(&self, session: &Session) {
        let Some(watch_state) = session.watching.take() else { return };
        self.remove_watcher(session, &watch_state.keys);
    }

    /// Discards the transaction and unwatches all keys.
    pub(crate) fn discard_transaction(&self, session: &Session) {
        session.transaction.take();
        self.unwatch(session);
    }

    fn remove_watcher(&self, session: &Session, keys: &[WatchedKey]) {
        let mut by_key = self.watches.by_key.borrow_mut();
        for watched in keys {
            let Some(watchers) = by_key.get_mut(&watched.key) else { continue };
            watchers.retain(|watcher| watcher.session.id != session.id);
            if watchers.is_empty() {
                by_key.remove(&watched.key);
            }
        }
        self.set_key_event_interest(KeyEventConsumer::Watch, !by_key.is_empty());
    }

    /// Invalidates the watchers of a key that a log entry has changed.
    pub(crate) fn invalidate_watchers_of_key(&self, db: u16, key: &[u8]) {
        let mut changed = Vec::new();
        if let Some(watchers) = self.watches.by_key.borrow().get(key) {
            for watcher in watchers.iter().filter(|watcher| watcher.db == db) {
                let mut watch_state = watcher.session.watching.borrow_mut();
                let watched =
                    watch_state.as_mut().and_then(|watch_state| watch_state.find(db, key));
                let Some(watched) = watched else { continue };
                if watched.state == KeyState::Expired {
                    // The client already saw the key as missing, and this only removes it.
                    watched.state = KeyState::Missing;
                } else {
                    changed.push(Rc::clone(&watcher.session));
                }
            }
        }
        changed.iter().for_each(|session| self.invalidate_watcher(session));
    }

    /// Invalidates the watchers affected by a flush or swap of `db` (`None` for all databases).
    pub(crate) fn invalidate_watchers_of_db(&self, db: Option<u16>) {
        let engine = self.shard.engine.borrow_uncommitted();
        let changed = self.watchers(|session| {
            let watch_state = session.watching.borrow();
            watch_state.iter().flat_map(|watch_state| &watch_state.keys).any(|watched| {
                let exists = || {
                    // A time of 0 ignores expiration.
                    let state = engine.key_state(watched.db, &watched.key, 0);
                    matches!(state, KeyState::Live { .. })
                };
                let existed = matches!(watched.state, KeyState::Live { .. });
                db.is_none_or(|db| db == watched.db) && (existed || exists())
            })
        });
        changed.iter().for_each(|session| self.invalidate_watcher(session));
    }

    /// Invalidates the watchers of keys in slots that have migrated away.
    pub(crate) fn invalidate_watchers_of_slots(&self, slots: &quoris_engine::SlotSet) {
        let changed = self.watchers(|session| {
            let watch_state = session.watching.borrow();
            let mut keys = watch_state.iter().flat_map(|watch_state| &watch_state.keys);
            keys.any(|watched| slots.contains(watched.slot))
        });
        changed.iter().for_each(|session| self.invalidate_watcher(session));
    }

    /// Invalidates all watchers, when changes may have been missed.
    pub(crate) fn invalidate_all_watchers(&self) {
        self.watchers(|_| true).iter().for_each(|session| self.invalidate_watcher(session));
    }

    fn watchers(&self, is_affected: impl Fn(&Session) -> bool) -> Vec<Rc<Session>> {
        let by_key = self.watches.by_key.borrow();
        let all = by_key.values().flatten().map(|watcher| (watcher.session.id, watcher));
        let all: BTreeMap<u64, &Watcher> = all.collect();
        let affected = all.into_values().filter(|watcher| is_affected(&watcher.session));
        affected.map(|watcher| Rc::clone(&watcher.session)).collect()
    }

    /// Makes the session's `EXEC` fail and removes it from the watch table.
    fn invalidate_watcher(&self, session: &Session) {
        let keys = match &mut *session.watching.borrow_mut() {
            Some(watch_state) => {
                watch_state.is_changed = true;
                std::mem::take(&mut watch_state.keys)
            }
            None => return,
        };
        self.remove_watcher(session, &keys);
    }
}
