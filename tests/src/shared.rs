//! A cluster shared by the tests of a file.
//!
//! Nine debug-built nodes saturate a small machine, so the tests take turns on one cluster instead
//! of each starting its own. The last test that holds it stops it.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::cluster::Cluster;

/// A lazily started cluster.
#[derive(Debug)]
pub struct Shared {
    current: Mutex<Weak<Mutex<Option<Cluster>>>>,
    start: fn() -> Cluster,
}

impl Shared {
    pub const fn new(start: fn() -> Cluster) -> Shared {
        Shared { current: Mutex::new(Weak::new()), start }
    }

    /// Runs `test` with exclusive access to the healthy cluster. If a test panics, the next one
    /// gets a new cluster.
    pub fn lend(&self, test: impl FnOnce(&mut Cluster)) {
        let place = self.place();
        let mut lent = place.lock().unwrap_or_else(|poisoned| {
            place.clear_poison();
            let mut lent = poisoned.into_inner();
            *lent = None;
            lent
        });
        let cluster = lent.get_or_insert_with(self.start);
        for node in cluster.nodes.iter_mut().filter(|node| node.pid().is_none()) {
            node.restart();
        }
        cluster.wait_until_whole();
        test(cluster);
    }

    fn place(&self) -> Arc<Mutex<Option<Cluster>>> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.upgrade().unwrap_or_else(|| {
            let place = Arc::new(Mutex::new(None));
            *current = Arc::downgrade(&place);
            place
        })
    }
}
