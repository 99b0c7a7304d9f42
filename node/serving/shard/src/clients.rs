//! The interface through which the replica reaches its [`Service`](crate::Service), whose type
//! depends on the frontend.
//!
//! A *tag* is the node-local ID under which this node proposed a log entry. An entry's *stamp*
//! holds its timestamp, random seed and engine version.

use std::task::{Context, Poll};
use std::time::Duration;

use quoris_engine::{Effects, Interests, SlotSet, Stamp};
use quoris_transactions::locks::Access;
use quoris_types::LogPosition;

use crate::link::Link;

pub(crate) type ClientsLink = Link<dyn Clients>;

/// The requests of clients. Called a few times per entry, never per command.
pub(crate) trait Clients {
    /// The optional effects that the next entry must collect.
    fn interests(&self) -> Interests;

    /// Whether a script has yielded and not finished yet. It must see one state from start to end.
    fn is_running_script(&self) -> bool;

    /// Ready when no script is running, so that entries may be applied.
    fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()>;

    /// Offers a committed entry that this node proposed under `tag`. If it is a pending batch,
    /// applies it, replies, handles its effects and returns true.
    fn apply_batch(&self, tag: u64, stamp: Stamp, position: LogPosition) -> bool;

    /// Replies to the batch whose speculation has been committed, and handles its effects.
    fn on_speculation_committed(
        &self,
        tag: u64,
        effects: Effects,
        stamp: Stamp,
        position: LogPosition,
    );

    /// Handles the effects of an entry that was applied from its payload.
    fn on_entry_applied(&self, effects: Effects, tag: Option<u64>, stamp: Stamp);

    /// Reports the time of an entry that this node has proposed outside a batch, such as a part of a
    /// transaction across shards.
    fn record_apply_time(&self, duration: Duration);

    /// The whole state was replaced by a snapshot.
    fn on_state_replaced(&self);

    /// These slots have migrated to another shard, so changes to their keys are no longer visible
    /// here.
    fn on_slots_migrated(&self, slots: &SlotSet);

    /// Has the writers that wait for room in a batch ask again.
    fn resume_writers(&self);

    /// Proposes the open batch immediately.
    fn close_batch(&self);

    /// Whether this node leads, and knows which keys transactions across shards have locked.
    fn knows_locks(&self) -> bool;

    /// Removes the locked keys from a list of databases and names.
    fn retain_unlocked(&self, keys: &mut Vec<(u16, Vec<u8>)>);

    /// Takes a [`ShardLock`], or queues for it.
    fn lock_shard(&self, task: u64) -> Access;

    fn unlock_shard(&self, task: u64);
}

/// While it exists and the term lasts, no transaction across shards has a lock on this shard.
/// Ordinary requests continue.
pub(crate) struct ShardLock<'a> {
    clients: &'a ClientsLink,
    task: u64,
}

impl<'a> ShardLock<'a> {
    /// Waits for the transactions in progress. Returns `None` if one is stuck, or this node does not
    /// lead. `task` is random.
    pub(crate) async fn acquire(clients: &'a ClientsLink, task: u64) -> Option<Self> {
        let lock = ShardLock { clients, task };
        loop {
            let access = clients.get().lock_shard(task);
            match access {
                Access::Granted => return Some(lock),
                Access::Queued => tokio::time::sleep(Duration::from_millis(1)).await,
                Access::Stuck => return None,
            }
        }
    }
}

impl Drop for ShardLock<'_> {
    fn drop(&mut self) {
        if self.clients.is_alive() {
            self.clients.get().unlock_shard(self.task);
        }
    }
}
