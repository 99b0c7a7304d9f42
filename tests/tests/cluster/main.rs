//! Clusters of real processes: what their nodes say to clients, and what is left after crashes.

#![allow(
    clippy::disallowed_methods,
    reason = "it looks at real processes from outside, where there is no simulated time"
)]

mod addresses;
mod backup;
mod bus;
mod clocks;
mod crashes;
mod failover;
mod followers;
mod health;
mod hosts;
mod import;
mod interop;
mod journal;
mod lost_state;
mod members;
mod moving;
mod operate;
mod power;
mod readers;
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
mod waiting;
mod wiped;
mod writer;

use quoris_tests::cluster::Cluster;
use quoris_tests::shared::Shared;

/// Three shards of three nodes. Where no leader is killed, an election would only be a machine too
/// busy to send heartbeats, so they are slow.
static CLUSTER: Shared = Shared::new(|| Cluster::start(3, 3, &["--cluster-node-timeout", "2000"]));
