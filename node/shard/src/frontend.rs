//! The interface through which a replica calls the client-facing part of the node.
//!
//! A *tag* is the node-local ID under which this node proposed a log entry. An entry's *stamp*
//! holds its timestamp, random seed and engine version.

use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use quoris_cluster::ProcessMemory;
use quoris_consensus::LogPosition;
use quoris_engine::effects::Effects;
use quoris_engine::{EvictionPolicy, Settings, SlotSet, Stamp};

/// The part of the node that serves clients. Called at most once per entry, never per command.
pub trait Frontend {
    /// The current configuration of the replica.
    fn options(&self) -> ShardOptions;

    /// Ready when entries may be applied. Pending while a script is paused, because it must see one
    /// state from start to end.
    fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()>;

    /// Bytes of memory used by the data. Takes a few microseconds.
    fn data_bytes(&self) -> u64;

    /// Measures the node's share of the memory of the process. Reads a few files in `/proc` and
    /// `/sys`.
    fn process_memory(&self) -> ProcessMemory;

    /// Returns freed memory to the operating system if the process could otherwise exceed its
    /// limit. Cheap enough to call for every entry.
    fn release_freed_memory(&self);

    /// Whether background tasks may change data now. False while writes are paused.
    fn allows_background_writes(&self) -> bool;

    /// Offers a committed entry that this node proposed under `tag`. If it is a client batch, runs
    /// its commands, replies and returns true. The frontend then handles the effects, using
    /// [`Shard::record_effects`](crate::Shard::record_effects) and
    /// [`Shard::handle_effect`](crate::Shard::handle_effect).
    fn apply_client_batch(self: Rc<Self>, tag: u64, stamp: Stamp, position: LogPosition) -> bool;

    /// Reports that the [`Speculation`](crate::Speculation) with this tag has been committed. The
    /// frontend replies and handles the effects, as for [`Frontend::apply_client_batch`].
    fn on_speculation_committed(
        self: Rc<Self>,
        tag: u64,
        effects: Effects,
        stamp: Stamp,
        position: LogPosition,
    );

    /// Reports the effects of an applied entry that was not a local client batch.
    fn on_entry_applied(&self, effects: Effects, tag: Option<u64>, stamp: Stamp);

    /// The whole state was replaced by a snapshot.
    fn on_state_replaced(&self);

    /// Retries the client requests that are waiting, because a condition for serving them has
    /// changed.
    fn retry_parked(&self);

    /// Copies the shard's replicated settings into the node's configuration. Returns the names of
    /// those that differed.
    fn sync_settings(&self, settings: &Settings) -> Vec<&'static str>;

    /// Proposes the open batch of client writes immediately.
    fn close_batch(&self);

    /// The set of slots served here has changed; see [`Shard::serves`](crate::Shard::serves).
    fn on_ownership_change(&self);

    /// These slots have migrated to another shard, so changes to their keys are no longer visible
    /// here.
    fn on_slots_migrated(&self, slots: &SlotSet);

    /// Records a sample for the latency monitor.
    fn record_latency(&self, event: &'static str, elapsed: Duration);
}

/// The configuration directives that affect a replica.
#[derive(Clone, Copy, Debug)]
pub struct ShardOptions {
    /// `hz`: active expiry cycles per second.
    pub hz: u32,
    /// `rdbcompression`.
    pub compresses_snapshots: bool,
    /// `verify-period`, the interval between replica consistency checks; `None` disables them.
    pub verify_period: Option<Duration>,
    /// `migration-max-bytes-per-sec`; none for no limit.
    pub migration_bytes_per_sec: Option<u64>,
    /// `maxmemory`, if there is one.
    pub memory: Option<MemoryLimit>,
}

/// `maxmemory` and its eviction policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit {
    pub bytes: u64,
    /// `None` for `noeviction`.
    pub policy: Option<EvictionPolicy>,
}
