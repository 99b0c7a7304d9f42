//! Tests of the crate through its public interface.

mod aggregate;
mod examples;
mod excerpts;
mod hybrid;
mod language;
mod limits;
mod random;
mod scores;
mod shapes;
mod shards;
mod store;
mod upkeep;
mod vectors;
