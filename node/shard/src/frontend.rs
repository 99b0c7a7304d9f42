//! How a replica sees those who talk to clients.

use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use quoris_consensus::LogPosition;
use quoris_engine::effects::Effects;
use quoris_engine::{EvictionPolicy, Settings, SlotSet, Stamp};

/// The part of the node that has the clients. It is asked once for an entry or less, never for each
/// command.
pub trait Frontend {
    /// What the node's operator wants of the replica now.
    fn options(&self) -> ShardOptions;

    /// Ready when entries may be applied: a client's script that has paused reads one state from its
    /// beginning to its end.
    fn poll_free(&self, cx: &mut Context<'_>) -> Poll<()>;

    /// Bytes that the node's data occupies. Asking takes a few microseconds.
    fn data_bytes(&self) -> u64;

    /// Bytes that the node can still allocate before the process nears a limit of the operating system;
    /// `u64::MAX` if none is known. Reads a few files in `/proc` and `/sys`.
    fn available_bytes(&self) -> u64;

    /// Whether the replica may change data by itself now. It may not while nothing is to change for
    /// clients.
    fn lets_change(&self) -> bool;

    /// An entry that was proposed here under `tag` has been committed. If it is a batch of clients,
    /// runs its commands, answers them and returns true. The effects are the frontend's to deal with,
    /// with the help of [`Shard::count`](crate::Shard::count) and
    /// [`Shard::obey`](crate::Shard::obey).
    fn apply(self: Rc<Self>, tag: u64, stamp: Stamp, position: LogPosition) -> bool;

    /// An entry of anybody else has been applied, and this is what it has done.
    fn applied(&self, effects: Effects, tag: Option<u64>, stamp: Stamp);

    /// The whole state has become another one.
    fn state_replaced(&self);

    /// Something has changed that decides whether this node serves: requests may look again.
    fn look_again(&self);

    /// Tells people what the shard's settings are. Returns the names of those that this node has had
    /// otherwise.
    fn follow(&self, settings: &Settings) -> Vec<&'static str>;

    /// Proposes at once what clients have asked to be written so far.
    fn close_batch(&self);

    /// Slots are served here that were not, or the other way round: see
    /// [`Shard::serves`](crate::Shard::serves).
    fn slots_turned(&self);

    /// Another shard serves these slots, and nobody here learns what happens to their keys any more.
    fn slots_left(&self, slots: &SlotSet);

    /// Something took so long on the node thread.
    fn note_latency(&self, event: &'static str, time: Duration);
}

/// Directives of a node that its replica obeys.
#[derive(Clone, Copy, Debug)]
pub struct ShardOptions {
    /// `hz`: how often a second it looks for keys whose time has come.
    pub hz: u32,
    /// `rdbcompression`.
    pub compresses_snapshots: bool,
    /// `verify-period`; none for never.
    pub verify_period: Option<Duration>,
    /// `migration-max-bytes-per-sec`; none for no limit.
    pub migration_bytes_per_sec: Option<u64>,
    /// `maxmemory`, if there is one.
    pub memory: Option<MemoryLimit>,
}

/// How much the data may occupy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit {
    /// So many bytes.
    pub bytes: u64,
    /// What goes for more; nothing if writes are refused instead.
    pub policy: Option<EvictionPolicy>,
}
