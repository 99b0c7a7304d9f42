//! Commands that decide where keys are stored: `reshard`, `rebalance`, `jobs` and `colocate`.

pub mod colocate;
pub mod jobs;
pub mod reshard;
