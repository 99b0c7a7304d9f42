//! Raft consensus for the shards and the topology group, built on [openraft].
//!
//! A node is a member of two Raft groups: its shard, whose log holds client commands, and the
//! topology group, whose log holds cluster membership and slot ownership. Both use the same
//! integration with openraft and differ in where the log is stored. This crate knows nothing about
//! commands or RESP: an entry is a [`Stamp`] (the leader's timestamp, random seed and engine
//! version) and an opaque payload, which a [`StateMachine`] interprets.
//!
//! # Write path
//!
//! [`GroupHandle::propose`] queues a batch and returns. A single task submits the batches to
//! openraft in order. openraft assigns each an index, appends it to the log store and replicates it
//! as soon as the write has reached the operating system, so the leader and the followers write in
//! parallel. An entry is committed once a quorum has persisted it, which with
//! [`Durability::Always`] means after `fdatasync`. The leader then applies it, and the followers do
//! so when they learn the commit index. On the proposing node, [`StateMachine::apply`] receives the
//! proposal's *tag*, an ID chosen by the proposer, so the clients can be answered.
//!
//! A proposal can also fail. Its outcome is [`NotAppended`] if it provably never got an index: this
//! node was not the leader, the term had changed since the batch was built, or the lease had
//! expired. It may then be proposed again. In every other case the outcome is [`Unknown`]: an entry
//! that was truncated from this node's log may survive on another node and be committed by the next
//! leader, so a retry could apply it twice.
//!
//! # Read path
//!
//! The leader serves reads from its local state, which is correct only while no other node can be
//! leader. With every acknowledgment, a follower promises not to elect another leader for its own
//! maximum election timeout (`election_max`), and reports that duration. Acknowledgments from a
//! quorum therefore give the leader a *lease*, counted from the time at which it *sent* the
//! request.
//! [`GroupHandle::can_read`] checks the lease against the clock, and [`GroupHandle::renew_lease`]
//! confirms leadership with a quorum.
//!
//! Four cases need special handling:
//!
//! 1. **A restarted follower has forgotten its promise.** Unless it is the sole voter, it neither
//!    votes nor campaigns after startup for the longest `election_max` that it may have promised.
//! 2. **A leadership transfer cancels all promises.** The leader revokes its lease before it
//!    notifies any follower, and holds none for the rest of the term, even if the transfer fails.
//! 3. **A new leader may not have applied writes that its predecessor acknowledged.** They are in
//!    its log, but it knows that they are committed only once an entry of its own term is. It
//!    serves no reads until it has applied that entry.
//! 4. **A deposed leader may vote.** Its promise to itself ends with its leadership, so the lease
//!    ends before a vote for another node is sent.
//!
//! The lease assumes that the leader's [`Clock::boot_time`] runs at most ten percent slower than
//! the followers' monotonic clocks, even while the leader's machine is suspended. It does not
//! depend on wall clocks.
//!
//! # Leader changes
//!
//! [`GroupHandle::transfer_leader`] transfers leadership to another voter without failing any
//! write. A crashed leader is replaced as soon as its lease expires if its port refuses
//! connections, and otherwise after an additional election timeout.
//!
//! # Log and vote storage
//!
//! A shard's log is its AOF. The topology group's log is a few records in the metadata store. A
//! vote is always synced before it is sent, regardless of the durability of entries: with
//! `everysec` or `no`, a power failure may lose acknowledged entries but never leads to two leaders
//! in one term. The commit index is stored only as a hint for the `integrity` module. After a
//! restart, a node loads its snapshot and waits for a leader to send the commit index.
//!
//! With [`LogKind::Memory`] only the vote and the membership are stored. Snapshots are streamed on
//! demand (module `snapshot_stream`), and a group that has lost a quorum of its logs resumes by
//! itself (module `resume`).
//!
//! After a storage error the group stops on this node: it acknowledges nothing more, revokes its
//! lease at once, stops sending heartbeats so that another leader is elected, and reports the cause
//! in [`RaftState::fault`]. It does not retry, because the contents of a file are undefined after a
//! failed sync.
//!
//! # Snapshots
//!
//! When the log has grown by a threshold since the last snapshot, the state machine serializes its
//! state incrementally, interleaved with other work, and another thread writes the chunks to a
//! file. The log is then purged, except for a tail that lagging followers may need. The replicas of
//! a group stagger their snapshots. A follower that needs purged entries receives the newest
//! snapshot file in chunks on a separate connection, so that heartbeats and replication to other
//! followers are not delayed. An interrupted transfer resumes at the same offset. The follower
//! loads the file on another thread, keeps serving the cluster bus meanwhile, and swaps its state
//! at the end.
//!
//! The free disk space limits the log and the data (module `log::budget`).
//!
//! The log can also be archived for point-in-time recovery. Followers normally do the copying, and
//! purging waits for the archive.
//!
//! # Replication
//!
//! Groups communicate over the [cluster bus](quoris_bus). One pipelined stream per follower carries
//! all appends, and replies arrive in order. The commit index is sent with the next entries, or
//! alone if none follow within a millisecond. Large entries are sent in chunks, and heartbeats and
//! votes use a separate connection. The [`Registry`] routes each incoming call to its group.
//!
//! # Threading
//!
//! Everything runs on the node thread, in a current-thread runtime, so state machines may hold
//! `Rc`s. The exceptions are `fdatasync` and snapshot file I/O. The apply loop yields every
//! millisecond, mainly for heartbeats. A single entry is never interrupted; while a slow one runs,
//! the [`StallWatchdog`] sends the leader's heartbeats and reports the node as busy. Randomness and time are injected
//! ([`RngScope`], tokio's clock), so that simulation runs are reproducible.
//!
//! [`Clock::boot_time`]: quoris_env::Clock::boot_time
//! [`Durability::Always`]: quoris_env::Durability::Always
//! [openraft]: https://docs.rs/openraft
//! [`NotAppended`]: Outcome::NotAppended
//! [`Unknown`]: Outcome::Unknown

mod archiver;
mod disk;
mod group;
mod integrity;
mod leadership;
mod log;
mod machine;
mod network;
mod options;
mod resume;
mod runtime;
mod service;
mod snapshot;
mod timeline;
mod types;

pub use archiver::{ArchiveOptions, ArchiveStatus};
pub use disk::fault::{APPLY_PANICKED, WRITE_VOTE};
pub use disk::health::DiskHealth;
pub use group::{
    Activity, DesiredMembership, ExportWriter, GroupEnv, GroupHandle, GroupStatus, MembershipStep,
    has_log_or_snapshot,
};
pub use integrity::IntegrityEvent;
pub use leadership::clock::{CLOCK_SKEW_MAX_MS, ClockSkew, NodeClock};
pub use leadership::watchdog::StallWatchdog;
pub use log::size::CompactionLimits;
pub use log::was_in_memory;
pub use machine::{SnapshotProgress, StateMachine};
pub use network::chunking::IncomingEntry;
pub use options::{GroupOptions, LogKind};
pub use quoris_storage::Stamp;
pub use runtime::RngScope;
pub use service::Registry;
pub use snapshot::load_progress::LoadProgress;
pub use snapshot::status::SnapshotStatus;
pub use snapshot::store::{BufferLoader, SnapshotLoader, SnapshotVerifier};
pub use timeline::{EntryTimeline, Stage};
pub use types::error::{GroupError, NotLeader};
pub use types::outcome::{Outcome, OutcomeCallback};
pub use types::raft_state::{RaftState, Role};
pub use types::{Committed, ENTRY_BYTES_MAX, Proposal};

/// The openraft targets that log every failed heartbeat or vote request, up to 200 times per
/// second. Quoris logs the loss of a peer once, as an event.
pub const NOISY_LOG_TARGETS: [&str; 3] =
    ["openraft::core", "openraft::engine::handler", "openraft::replication"];

/// The openraft targets that log an error for every call to a stopped group. Quoris logs the cause
/// once.
pub const MUTED_LOG_TARGETS: [&str; 2] =
    ["openraft::raft::raft_inner", "openraft::raft::stream_append"];
