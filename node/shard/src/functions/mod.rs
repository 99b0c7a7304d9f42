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

use tokio::sync::watch;

pub use self::propose::change_functions;
pub(crate) use self::sync::{on_entry_applied, run};

/// Signals that this shard has installed another version of the function libraries.
pub(crate) struct FunctionChanges(watch::Sender<()>);

impl Default for FunctionChanges {
    fn default() -> Self {
        FunctionChanges(watch::channel(()).0)
    }
}

impl FunctionChanges {
    pub(crate) fn notify(&self) {
        self.0.send_replace(());
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.0.subscribe()
    }
}
