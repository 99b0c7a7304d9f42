//! What a node keeps between the searches that it coordinates.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use quoris_engine::SlotSet;
use quoris_search::Cursors;
use quoris_topology::{ShardId, Topology};
use quoris_types::SlotRange;
use tokio::time::Instant;

use crate::index_uses::Uses;

/// A node's state for the `FT.*` commands of its clients.
pub(crate) struct SearchState {
    /// Held while a change of the definitions is committed.
    pub(crate) changes: tokio::sync::Mutex<()>,
    pub(crate) cursors: RefCell<Cursors>,
    created_at: Instant,
    pub(crate) uses: Uses,
    /// The division of the slots in a topology.
    assignments: RefCell<(Weak<Topology>, Rc<[Assignment]>)>,
}

/// The slots of one shard.
pub(crate) struct Assignment {
    pub(crate) shard: ShardId,
    pub(crate) slots: SlotSet,
    /// `slots` as they are sent.
    pub(crate) text: String,
}

impl SearchState {
    /// `seed` must be random.
    pub(crate) fn new(seed: u64) -> Self {
        SearchState {
            changes: tokio::sync::Mutex::default(),
            cursors: RefCell::new(Cursors::new(seed)),
            created_at: Instant::now(),
            uses: Uses::default(),
            assignments: RefCell::new((Weak::new(), Rc::new([]))),
        }
    }

    /// The time on the clock of the cursors.
    pub(crate) fn now_ms(&self) -> u64 {
        self.created_at.elapsed().as_millis() as u64
    }

    /// Frees the idle cursors.
    pub(crate) fn expire_cursors(&self) {
        self.cursors.borrow_mut().expire(self.now_ms());
    }

    pub(crate) fn assignments(&self, topology: &Rc<Topology>) -> Rc<[Assignment]> {
        let (cached, assignments) = &mut *self.assignments.borrow_mut();
        if cached.as_ptr() != Rc::as_ptr(topology) {
            let assign = |shard: ShardId| {
                let ranges = topology.slots_of(shard).into_iter();
                let slots: SlotSet = ranges.flat_map(SlotRange::slots).collect();
                (!slots.is_empty()).then(|| Assignment { shard, text: slots.to_string(), slots })
            };
            *assignments = topology.shards().iter().filter_map(|shard| assign(shard.id)).collect();
            *cached = Rc::downgrade(topology);
        }
        Rc::clone(assignments)
    }
}
