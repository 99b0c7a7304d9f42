//! The set of connected clients and their total memory usage.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::session::Session;

/// All clients of a node, ordered by ID.
#[derive(Default)]
pub struct Sessions {
    by_id: RefCell<BTreeMap<u64, Rc<Session>>>,
    last_id: Cell<u64>,
    memory_bytes: Cell<usize>,
    /// Memory used by `CLIENT NO-EVICT` clients.
    no_evict_bytes: Cell<usize>,
}

impl Sessions {
    /// Allocates a client ID.
    pub(crate) fn next_id(&self) -> u64 {
        self.last_id.set(self.last_id.get() + 1);
        self.last_id.get()
    }

    pub(crate) fn insert(&self, session: &Rc<Session>) {
        self.by_id.borrow_mut().insert(session.id, Rc::clone(session));
    }

    pub(crate) fn remove(&self, id: u64) {
        if let Some(session) = self.by_id.borrow_mut().remove(&id) {
            self.set_memory_usage(&session, 0);
        }
    }

    /// Records that `session` now uses `bytes` of memory.
    pub(crate) fn set_memory_usage(&self, session: &Session, bytes: usize) {
        self.memory_bytes
            .set(self.memory_bytes.get() - session.memory_bytes.replace(bytes) + bytes);
        let exempt_bytes = if session.no_evict.get() { bytes } else { 0 };
        self.no_evict_bytes.set(
            self.no_evict_bytes.get() - session.no_evict_bytes.replace(exempt_bytes) + exempt_bytes,
        );
    }

    /// Returns the total memory usage of all clients.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes.get()
    }

    /// Whether evicting clients could free any memory.
    pub(crate) fn has_evictable_memory(&self) -> bool {
        self.memory_bytes.get() > self.no_evict_bytes.get()
    }

    pub fn len(&self) -> usize {
        self.by_id.borrow().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, id: u64) -> Option<Rc<Session>> {
        self.by_id.borrow().get(&id).cloned()
    }

    /// Returns a snapshot of all sessions.
    pub fn list(&self) -> Vec<Rc<Session>> {
        self.by_id.borrow().values().cloned().collect()
    }
}
