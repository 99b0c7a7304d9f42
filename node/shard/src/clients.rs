//! The interface through which the replica reaches its [`Service`](crate::Service), whose type
//! depends on the frontend.
//!
//! A *tag* is the node-local ID under which this node proposed a log entry. An entry's *stamp*
//! holds its timestamp, random seed and engine version.

use std::task::{Context, Poll};

use quoris_engine::{Effects, Interests, SlotSet, Stamp};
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

    /// The whole state was replaced by a snapshot.
    fn on_state_replaced(&self);

    /// These slots have migrated to another shard, so changes to their keys are no longer visible
    /// here.
    fn on_slots_migrated(&self, slots: &SlotSet);

    /// Proposes the open batch immediately.
    fn close_batch(&self);
}
