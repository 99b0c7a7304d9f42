//! Integration tests: Raft groups of real nodes that communicate over gRPC.

mod archiving;
mod common;
mod contracts;
mod encryption;
mod leader_probe;
mod leader_transfer;
mod leases;
mod membership;
mod multiplexer;
mod replication;
mod snapshots;
mod watchdog;
