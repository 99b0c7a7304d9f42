//! `WATCH`: the watched keys, and the detection of changes to them.
//!
//! A watcher is a session that watches a key. To *mark* it is to record that the key has changed,
//! so that its `EXEC` fails.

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
pub(crate) struct Watches {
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
    /// The key's state at `WATCH`. Any later change marks the session, except the removal of an
    /// already expired key.
    state: KeyState,
}

impl Watches {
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
        let entry = registry.entry(item.command_index);
        if entry.touches_undeclared() {
            return true;
        }
        let args = batch.args(item);
        if let (Keys::One(index), Some(prepared)) = (entry.keys, item.prepared) {
            let is_match = |watched: &WatchedKey| {
                watched.slot == prepared.slot && *watched.key == args[index as usize]
            };
            return keys.iter().any(is_match);
        }
        entry.any_key(&args, |index| keys.iter().any(|watched| *watched.key == args[index]))
    })
}

impl Gateway {
    /// `WATCH`: records the key's current state. A later change makes `EXEC` fail.
    pub(crate) fn watch_key(&self, session: &Rc<Session>, key: &[u8]) {
        let db = session.db.get();
        let mut watching = session.watching.borrow_mut();
        let watching = watching.get_or_insert_default();
        if watching.is_changed || watching.find(db, key).is_some() {
            return;
        }
        let expiry_ms = self.expiry_ms(self.shard.now_ms());
        let state = self.shard.engine.borrow().key_state(db, key, expiry_ms);
        watching.keys.push(WatchedKey::new(db, key, state));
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
        let Some(watching) = session.watching.take() else { return };
        self.remove_watcher(session, &watching.keys);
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

    /// Marks the watchers of a key that an entry has changed.
    pub(crate) fn mark_watchers_of_key(&self, db: u16, key: &[u8]) {
        let mut changed = Vec::new();
        if let Some(watchers) = self.watches.by_key.borrow().get(key) {
            for watcher in watchers.iter().filter(|watcher| watcher.db == db) {
                let mut watching = watcher.session.watching.borrow_mut();
                let watched = watching.as_mut().and_then(|watching| watching.find(db, key));
                let Some(watched) = watched else { continue };
                if watched.state == KeyState::Expired {
                    // The client already saw the key as missing, and this only removes it.
                    watched.state = KeyState::Missing;
                } else {
                    changed.push(Rc::clone(&watcher.session));
                }
            }
        }
        changed.iter().for_each(|session| self.mark_changed(session));
    }

    /// Marks the watchers affected by a flush or swap of `db`, or of all databases if it is `None`.
    pub(crate) fn mark_watchers_of_db(&self, db: Option<u16>) {
        let engine = self.shard.engine.borrow();
        let changed = self.watchers(|session| {
            let watching = session.watching.borrow();
            watching.iter().flat_map(|watching| &watching.keys).any(|watched| {
                let exists = || {
                    let state = engine.key_state(watched.db, &watched.key, 0);
                    matches!(state, KeyState::Live { .. })
                };
                let existed = matches!(watched.state, KeyState::Live { .. });
                db.is_none_or(|db| db == watched.db) && (existed || exists())
            })
        });
        changed.iter().for_each(|session| self.mark_changed(session));
    }

    /// Marks the watchers of keys in slots that have migrated away.
    pub(crate) fn mark_watchers_of_slots(&self, slots: &quoris_engine::SlotSet) {
        let changed = self.watchers(|session| {
            let watching = session.watching.borrow();
            let mut keys = watching.iter().flat_map(|watching| &watching.keys);
            keys.any(|watched| slots.contains(watched.slot))
        });
        changed.iter().for_each(|session| self.mark_changed(session));
    }

    /// Marks all watchers, when changes may have been missed.
    pub(crate) fn mark_all_watchers(&self) {
        self.watchers(|_| true).iter().for_each(|session| self.mark_changed(session));
    }

    fn watchers(&self, is_affected: impl Fn(&Session) -> bool) -> Vec<Rc<Session>> {
        let by_key = self.watches.by_key.borrow();
        let all = by_key.values().flatten().map(|watcher| (watcher.session.id, watcher));
        let all: BTreeMap<u64, &Watcher> = all.collect();
        let affected = all.into_values().filter(|watcher| is_affected(&watcher.session));
        affected.map(|watcher| Rc::clone(&watcher.session)).collect()
    }

    /// Makes the session's `EXEC` fail and removes it from the watch table.
    fn mark_changed(&self, session: &Session) {
        let keys = match &mut *session.watching.borrow_mut() {
            Some(watching) => {
                watching.is_changed = true;
                std::mem::take(&mut watching.keys)
            }
            None => return,
        };
        self.remove_watcher(session, &keys);
    }
}
