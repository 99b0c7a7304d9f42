//! Commands for lost or damaged state: `recover` for a cluster, and `repair` for one node.

pub mod recover;
pub mod repair;
