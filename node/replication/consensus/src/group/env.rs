//! The external dependencies of a group, injected so that the simulation can replace them.

use std::sync::Arc;

use quoris_bus::Peers;
use quoris_env::{Offload, ReplicationLimits, SyncerFactory};
use quoris_storage::{Disk, Meta};

use crate::disk::health::DiskHealth;
use crate::leadership::clock::NodeClock;
use crate::leadership::watchdog::StallWatchdog;
use crate::runtime::RngScope;
use crate::service::Registry;

/// The resources that all groups of a node share. Cheap to clone.
#[derive(Clone)]
pub struct GroupEnv {
    /// Stores segments and snapshot files.
    pub disk: Arc<dyn Disk>,
    /// Stores votes, and the log and snapshot of the topology group.
    pub meta: Arc<Meta>,
    /// Creates the worker that fsyncs the shard's log.
    pub syncers: SyncerFactory,
    /// Where snapshot files are written and read.
    pub offload: Offload,
    /// Connections to the other nodes.
    pub peers: Peers,
    /// Routes incoming cluster bus calls to this node's groups.
    pub registry: Registry,
    /// The node's wall clock and boot clock.
    pub clock: NodeClock,
    /// The node's seeded source of randomness, within which all calls into openraft must run.
    pub scope: RngScope,
    /// Sends heartbeats while the node thread is stalled.
    pub watchdog: Option<StallWatchdog>,
    pub disk_health: DiskHealth,
    pub limits: ReplicationLimits,
}
