//! End-to-end cluster tests with real node processes.

#![allow(
    clippy::disallowed_methods,
    reason = "these tests observe real processes, so time is not simulated"
)]

mod addresses;
mod backup;
mod bus;
mod clocks;
mod crashes;
mod failover;
mod redis_replicas;
mod health;
mod hosts;
mod import;
mod interop;
mod events;
mod lost_state;
mod membership;
mod resharding;
mod controller;
mod power_loss;
mod redis_rs;
mod recovery;
mod redirects;
mod repair;
mod rerun;
mod secret;
mod settings;
mod snapshot;
mod telemetry;
mod users;
mod versions;
mod views;
mod blocking;
mod wiped;
mod writer;

use quoris_tests::cluster::Cluster;
use quoris_tests::shared::SharedCluster;

/// Three shards of three nodes. The long node timeout avoids spurious elections on a loaded
/// machine.
static CLUSTER: SharedCluster = SharedCluster::new(|| Cluster::start(3, 3, &["--cluster-node-timeout", "2000"]));
