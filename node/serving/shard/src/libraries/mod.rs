//! Replicates function libraries across shards. All shards have the same libraries, and any node
//! accepts changes.
//!
//! The topology group (the Raft group for cluster metadata) stores the libraries as a versioned
//! record.
//!
//! ```text
//! FUNCTION LOAD       on any node: computes the new libraries from this shard's state
//!   ──► SetFunctions  proposes the next version; starts over after a concurrent change
//!   ──► each leader   sees the record and proposes `quoris.libraries` to its shard
//!   ──► each leader   reports with FollowFunctions that it has applied the record
//!   ──► the client    gets its reply once all shards have the record, or after a timeout;
//!                     a leaderless shard catches up when it has a new leader
//! ```
//!
//! With a single shard and no record, a change is an ordinary write.

mod propose;
mod sync;

use std::rc::Rc;

use quoris_cluster::Cluster;
use tokio::sync::watch;

use crate::accountant::Accountant;
use crate::engine_cell::EngineCell;
use crate::group::GroupCell;
use crate::sequencer::Sequencer;

/// Keeps the function libraries of this shard and of the cluster consistent.
pub(crate) struct FunctionLibraries {
    /// Signals that this shard has installed another version of the libraries.
    installed: watch::Sender<()>,
    engine: Rc<EngineCell>,
    group: Rc<GroupCell>,
    cluster: Rc<Cluster>,
    sequencer: Rc<Sequencer>,
    accountant: Rc<Accountant>,
}

impl FunctionLibraries {
    pub(crate) fn new(
        engine: &Rc<EngineCell>,
        group: &Rc<GroupCell>,
        cluster: &Rc<Cluster>,
        sequencer: &Rc<Sequencer>,
        accountant: &Rc<Accountant>,
    ) -> Self {
        FunctionLibraries {
            installed: watch::channel(()).0,
            engine: Rc::clone(engine),
            group: Rc::clone(group),
            cluster: Rc::clone(cluster),
            sequencer: Rc::clone(sequencer),
            accountant: Rc::clone(accountant),
        }
    }

    /// Called when an entry or a snapshot has changed the libraries of this shard.
    pub(crate) fn notify(&self) {
        self.installed.send_replace(());
    }
}
