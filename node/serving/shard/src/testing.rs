//! Access to the inside of a shard for tests and the simulation, which check invariants and inject
//! corruption. `tests/tests/architecture.rs` keeps other code from using it.

use std::sync::Arc;

use quoris_search::Index;

pub use crate::engine_cell::{EngineBusy, EngineCell};
use crate::shard::Shard;

pub fn engine(shard: &Shard) -> &EngineCell {
    &shard.engine
}

/// Returns a search index as it is, without draining its backlog.
pub fn index(shard: &Shard, db: u16, id: u64) -> Option<Arc<Index>> {
    shard.indexes.index(db, id)
}

/// Whether the next entry will collect the keys that it modifies.
pub fn collects_touched_keys(shard: &Shard) -> bool {
    shard.clients.get().interests().touched
}

/// Puts a node with a committed state into the state that follows a stopped script, without the
/// restart that normally ends it. Returns false if the state is not committed.
pub fn invalidate_state(shard: &Shard) -> bool {
    let is_committed = shard.engine.try_borrow_mut().is_ok();
    if is_committed {
        shard.engine.invalidate();
    }
    is_committed
}
