//! Access to the inside of a shard for tests and the simulation, which check invariants and inject
//! corruption. `tests/tests/architecture.rs` keeps other code from using it.

pub use crate::engine_cell::{EngineBusy, EngineCell};
use crate::shard::Shard;

pub fn engine(shard: &Shard) -> &EngineCell {
    shard.engine()
}

/// Whether the next entry will collect the keys that it modifies.
pub fn collects_touched_keys(shard: &Shard) -> bool {
    shard.clients().get().interests().touched
}
