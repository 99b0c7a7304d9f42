//! End-to-end cluster tests with real node processes.

mod addresses;
pub mod backup;
mod backup_repository;
mod blocking;
mod bus;
mod clocks;
mod controller;
mod crashes;
mod disasters;
mod events;
mod failover;
mod health;
mod hosts;
mod import;
mod interop;
mod lost_state;
mod membership;
mod memory_limits;
mod no_persistence;
mod power_loss;
mod recovery;
mod redirects;
mod redis_replicas;
mod redis_rs;
mod repair;
mod rerun;
mod resharding;
mod secret;
mod settings;
mod snapshot;
mod telemetry;
mod users;
mod versions;
mod views;
pub mod wiped;
mod writer;

use quoris_tests::cluster::Cluster;

/// Three shards of three nodes. The long node timeout avoids spurious elections on a loaded
/// machine.
fn start_cluster() -> Cluster {
    Cluster::start(3, 3, &["--cluster-node-timeout", "2000"])
}
