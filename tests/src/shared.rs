//! A cluster shared by the tests of a file.
//!
//! Nine debug-built nodes saturate a small machine, so the tests take turns on one cluster instead
//! of each starting its own. The last test that holds it stops it.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::cluster::Cluster;

/// A lazily started cluster.
#[derive(Debug)]
pub struct SharedCluster {
    current: Mutex<Weak<Mutex<Option<Cluster>>>>,
    start: fn() -> Cluster,
}

impl SharedCluster {
    pub const fn new(start: fn() -> Cluster) -> SharedCluster {
        SharedCluster { current: Mutex::new(Weak::new()), start }
    }

    /// Runs `test` with exclusive access to the healthy cluster. If a test panics, the next one
    /// gets a new cluster.
    pub fn with_cluster(&self, test: impl FnOnce(&mut Cluster)) {
        let slot = self.slot();
        let mut guard = slot.lock().unwrap_or_else(|poisoned| {
            slot.clear_poison();
            let mut guard = poisoned.into_inner();
            *guard = None;
            guard
        });
        let cluster = guard.get_or_insert_with(self.start);
        for node in cluster.nodes.iter_mut().filter(|node| node.pid().is_none()) {
            node.restart();
        }
        cluster.wait_until_healthy();
        test(cluster);
    }

    fn slot(&self) -> Arc<Mutex<Option<Cluster>>> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.upgrade().unwrap_or_else(|| {
            let slot = Arc::new(Mutex::new(None));
            *current = Arc::downgrade(&slot);
            slot
        })
    }
}
