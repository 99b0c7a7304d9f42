//! The requests that a shard accepts.
//!
//! Times named `now_ms` are readings of the shard's clock, in milliseconds since the Unix epoch.

use std::cell::Ref;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use quoris_engine::keyspace::Placement;
use quoris_engine::scripting::{EvaluatedScripts, Script};
use quoris_engine::sessions::{SessionChange, SessionTable};
use quoris_engine::transactions::Record;
use quoris_engine::{
    Args, CommandError, KeyHasher, KeyState, Polled, PrefetchTarget, ReadParams, Result, Slot,
};
use quoris_resp::Writer;
use quoris_topology::ShardId;
use quoris_transactions::TransactionId;
use quoris_transactions::coordinator::{CopyError, CopyJob, CopyResult, SendRequest};
use quoris_transactions::locks::Access;
use quoris_transactions::participant::{Lock, Origin, Resolution, Step, StepReply};
use quoris_types::{LogIndex, Term};
use tokio::time::Instant;

use crate::UnblockReason;
use crate::{
    Call, ClientId, CommandInfo, Condition, ItemKind, ReadOnlyVariant, Request, Transaction,
};

/// A shard as its frontend sees it. `C` is the frontend's [`Client`](crate::Client).
pub trait ShardService<C>:
    Leadership
    + Reads
    + Writes<C>
    + Watches
    + Blocking<C>
    + Scripts<C>
    + Sessions
    + Transactions<C>
    + Memory
{
}

/// The execution state of the shard. It does not change until the caller yields or runs a script.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the properties are independent")]
pub struct ServiceState {
    pub now_ms: u64,
    /// The data is being loaded, so most commands must be rejected.
    pub is_loading: bool,
    /// A script has yielded and not finished yet.
    pub is_running_script: bool,
    /// The engine holds writes of scripts that have not been committed.
    pub is_speculative: bool,
    /// Requests must pass [`Transactions::lock`].
    pub has_locks: bool,
    /// Writes must pass [`Writes::feed_backlog`].
    pub has_full_feed: bool,
}

/// This node's leadership at one instant.
#[derive(Clone, Copy, Debug)]
pub struct LeaderState {
    /// This node leads the shard and may serve clients.
    pub is_leader: bool,
    /// The leader lease is valid, so reads are linearizable.
    pub has_lease: bool,
    /// Something in the selected database may be due to expire.
    pub has_pending_expiry: bool,
}

/// The state of the local replica, for requests that the leader's fast path does not cover.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the properties are independent")]
pub struct ReplicaState {
    /// It has won an election, which a quorum may not have acknowledged yet.
    pub is_elected: bool,
    pub knows_leader: bool,
    /// It votes, or is a standby that has caught up.
    pub is_established: bool,
    /// Its data is what its applied log describes.
    pub has_valid_state: bool,
    pub has_diverged: bool,
    pub is_installing_snapshot: bool,
    /// It has lost state and has not caught up yet.
    pub is_recovering: bool,
    /// It is still reading its snapshot at startup.
    pub is_reading_snapshot: bool,
    /// It has applied the log that it started with, and the entries that were committed before it
    /// started or joined.
    pub is_loaded: bool,
}

/// Leadership, the lease and the ownership of slots.
pub trait Leadership {
    fn state(&self, now: Instant) -> ServiceState;

    /// `now_ms` is the shard's time at `now`, and `db` the client's database.
    fn leader_state(&self, now: Instant, now_ms: u64, db: u16) -> LeaderState;

    fn replica_state(&self) -> ReplicaState;

    /// The current term, if this node has won its election.
    fn leader_term(&self) -> Option<Term>;

    /// The last entry that the local replica has applied, or is applying.
    fn applied_index(&self) -> Option<LogIndex>;

    /// Whether a write proposed now will be appended: this node is the leader, a quorum has
    /// acknowledged its term, and no leadership transfer is in progress.
    fn accepts_writes(&self) -> bool;

    /// Confirms leadership with a `ReadIndex` round. If this returns true, reads that arrived
    /// before the call are linearizable without a lease. May wait indefinitely without a quorum.
    fn confirm_leadership(&self) -> LocalBoxFuture<'_, bool>;

    /// Commits an entry with the current time, so that due keys expire. Like
    /// [`Leadership::confirm_leadership`] otherwise.
    fn commit_current_time(&self) -> LocalBoxFuture<'_, bool>;

    /// Whether the shard's log assigns `slot` to it.
    fn serves(&self, slot: Slot) -> bool;

    /// Whether a command for `slot` must wait for a migration. `is_local` is set if the topology
    /// routes it to this node.
    fn must_hold(&self, slot: Slot, is_leader: bool, is_local: bool) -> bool;

    /// Whether a migration has stopped serving some slots whose keys are still here.
    fn is_handing_over(&self) -> bool;

    /// The colocation rules in the shard's log.
    fn placement(&self) -> Arc<Placement>;

    /// Whether a disaster recovery is restoring `slot`.
    fn is_restoring(&self, slot: Slot) -> bool;

    /// The engine version of new entries. Older replicas could not apply newer commands.
    fn engine_version(&self) -> u32;

    fn now_ms(&self) -> u64;

    /// The wall clock at `now`, in milliseconds since the Unix epoch.
    fn unix_ms(&self, now: Instant) -> u64;
}

/// Reads outside a batch. The caller checks leadership first.
pub trait Reads {
    /// Counts the estimated reply to a command toward the size of the open batch, and returns it in
    /// bytes. Returns `None` instead if it exceeds `bytes_max`.
    fn reserve_reply(
        &self,
        command: &CommandInfo,
        args: &Args<'_>,
        db: u16,
        bytes_max: usize,
    ) -> Option<usize>;

    /// Returns the hasher with which the keys of requests are prepared.
    fn key_hasher(&self) -> KeyHasher;

    /// Starts loading the memory that the next reads will access.
    fn prefetch(&self, targets: &[Option<PrefetchTarget>]);

    /// Whether a read might depend on an uncommitted write, and must therefore wait.
    fn may_observe_speculation(&self, command: &CommandInfo, args: &Args<'_>) -> bool;

    /// Whether a read's reply might change if an entry stamped `now_ms` were applied first. With
    /// `is_probed`, this covers only the keys that it names.
    fn may_observe_expiry(
        &self,
        command: &CommandInfo,
        args: &Args<'_>,
        db: u16,
        now_ms: u64,
        is_probed: bool,
    ) -> bool;

    /// Starts to watch the keys that the next read does not name. No script may be running.
    fn begin_expiry_probe(&self, now_ms: u64);

    /// Whether that read has met something that an entry stamped `now_ms` might expire.
    fn end_expiry_probe(&self) -> bool;

    /// Runs a read and writes its reply.
    ///
    /// # Errors
    /// Returns the command's error, which has also been written to `reply`.
    fn read(
        &self,
        command: &CommandInfo,
        args: &Args<'_>,
        params: &ReadParams,
        reply: &mut Writer<'_>,
    ) -> Result;

    /// Answers a write as a read if it [finds nothing](quoris_engine::spec::Polling), and no write in
    /// flight may change that. Otherwise returns `None`, and the write must be submitted.
    fn poll(
        &self,
        command: &CommandInfo,
        args: &Args<'_>,
        params: &ReadParams,
        reply: &mut Writer<'_>,
    ) -> Option<Polled>;

    /// Returns the state of a key at `now_ms`, or `None` while an entry is being applied.
    fn key_state(&self, db: u16, key: &[u8], now_ms: u64) -> Option<KeyState>;

    /// Returns the scripts that this node has forwarded, or `None` while an entry is being applied.
    fn evaluated_scripts(&self) -> Option<Rc<EvaluatedScripts>>;

    /// Whether a script compiles. It is not cached.
    fn compiles(&self, script: &Rc<Script>) -> bool;

    /// Whether keys are removed in the background when they expire.
    fn expires_actively(&self) -> bool;
}

/// Why no command can join the open batch now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoRoom {
    /// The batch is full, and the client must wait for its own commands in it.
    BatchFull,
    /// The writes in flight, or those kept for a full sync, take too much memory.
    Backlog,
    /// A search index is behind the writes. Only those for which [`Writes::waits_for_index`] holds
    /// must wait.
    IndexBacklog,
}

/// A write concerns a change feed whose outbox is full.
#[derive(Clone, Debug)]
pub struct FeedBacklog {
    /// The feed's stream takes no records. Otherwise the write can wait for the relay.
    pub is_blocked: bool,
    pub error: CommandError,
}

impl FeedBacklog {
    pub fn new(feed_name: &str, is_blocked: bool) -> Self {
        let text = if is_blocked {
            format!(
                "OOM command not allowed while the feed '{feed_name}' is full; consume its stream, or drop the feed"
            )
        } else {
            format!("TRYAGAIN the feed '{feed_name}' cannot reach its stream")
        };
        FeedBacklog { is_blocked, error: CommandError::text(text) }
    }
}

/// Whether a write fits into memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Admit,
    /// It may fit once the writes or evictions in flight have been applied.
    Wait,
    Reject,
}

/// Writes. They are collected in the *open batch*, which becomes the next log entry.
///
/// A client that has commands in a batch sends all further ones through that batch, or waits for
/// [`ClientEvent::BatchAnswered`](crate::ClientEvent::BatchAnswered).
pub trait Writes<C> {
    /// Proposes the open batch if it is full and the client has not joined it.
    ///
    /// # Errors
    /// Returns why the client must wait before it submits another command.
    fn make_room(&self, has_joined: bool) -> Result<(), NoRoom>;

    /// Whether a request names a key of a search index that is behind the writes.
    fn waits_for_index(&self, request: &Request<'_>) -> bool;

    /// Returns why a write must not join the open batch, given that [`ServiceState::has_full_feed`].
    fn feed_backlog(
        &self,
        command: &quoris_engine::Command,
        args: &Args<'_>,
        db: u16,
    ) -> Option<FeedBacklog>;

    /// Decides about a write for which [`CommandInfo::needs_admission`] holds, and reserves its
    /// memory. With `is_overdue`, it is admitted or rejected instead of waiting.
    fn admit(&self, request: &Request<'_>, request_bytes: usize, is_overdue: bool) -> Admission;

    /// Like [`Writes::admit`], for a whole transaction.
    fn admit_transaction(&self, transaction: &Transaction, is_overdue: bool) -> Admission;

    /// Adds a write to the open batch, or a read or node command that follows a write of the same
    /// client.
    fn submit(&self, client: &Rc<C>, request: &Request<'_>, kind: ItemKind);

    /// Adds a blocking write directly behind another one of the same client. It runs only if that one
    /// does not block, and is otherwise [withdrawn](crate::Client::on_pops_withdrawn). So is a forwarded
    /// one that finds nothing itself, or whose client has been closed or unblocked.
    fn submit_behind_pop(&self, client: &Rc<C>, request: &Request<'_>);

    /// Whether the open batch is small enough for [`Writes::submit_behind_pop`]. That has it executed
    /// like one with scripts, whose forwarded requests share one limit on their stored replies.
    fn has_room_behind_pop(&self) -> bool;

    /// Adds a transaction to the open batch. `exec` is its `EXEC`. A command for which
    /// `rejection_for` returns an error is replaced by that error reply.
    fn submit_transaction(
        &self,
        client: &Rc<C>,
        transaction: &Transaction,
        exec: &Request<'_>,
        rejection_for: &dyn Fn(&Request<'_>) -> Option<CommandError>,
    );

    /// Adds an encoded reply that must follow those of the client's commands in the open batch. It
    /// is delivered even if the batch fails.
    fn submit_reply(&self, client: &Rc<C>, reply: &[u8]);

    /// Lets group commit decide whether to propose the open batch. Returns true if the batch waits
    /// for more clients, in which case the caller polls its sockets and calls again.
    fn flush(&self) -> bool;

    /// Proposes the open batch with a timestamp that [`Leadership::now_ms`] has just returned.
    fn propose_at(&self, now_ms: u64);

    /// Whether no batch is open or in flight.
    fn is_idle(&self) -> bool;
}

/// The result of checking the watched keys or the conditions of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyCheck {
    /// The transaction may run. If `has_ttl`, it must be proposed with the time of the check, so
    /// that no key expires in between.
    Passed {
        has_ttl: bool,
    },
    Failed,
    /// A write in flight may change a key.
    WriteInFlight,
    /// A key is due to expire, which requires [`Leadership::commit_current_time`].
    ExpiryPending,
}

/// The keys that a client watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchStatus {
    pub key_count: usize,
    /// One is known to have changed. They are then no longer counted.
    pub is_changed: bool,
}

/// `WATCH`, and the conditions of `EXEC`. The checks require the lease and a committed state.
pub trait Watches {
    /// Records the current state of a key. A later change fails [`Watches::check_keys`].
    fn watch(&self, client: ClientId, db: u16, key: &[u8]);

    fn unwatch(&self, client: ClientId);

    /// Returns `None` if the client has not called [`Watches::watch`] since it last unwatched.
    fn watch_status(&self, client: ClientId) -> Option<WatchStatus>;

    /// Checks a client's watched keys, and then `conditions`. `writes` is set if its transaction
    /// needs a log entry, and `decides_expiry` if this node decides when keys expire.
    ///
    /// # Errors
    /// `WRONGTYPE` if a value is compared with a key that is not a string.
    fn check_keys(
        &self,
        client: ClientId,
        conditions: &[Condition],
        writes: bool,
        decides_expiry: bool,
        now_ms: u64,
    ) -> Result<KeyCheck>;
}

/// The command of a blocked client.
pub struct BlockedRequest<'a, C> {
    pub client: &'a C,
    pub command_index: u16,
    pub args: Args<'a>,
    /// It is a read of a `READONLY` client, which a follower may serve.
    pub is_follower_servable: bool,
}

/// Counts for `INFO clients`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockingStats {
    pub clients_with_timeout: usize,
    pub keys: usize,
    /// The keys that `XREADGROUP` clients wait on, who are unblocked when the key is deleted.
    pub consumer_keys: usize,
}

/// Clients that wait for keys. A submitted command blocks by itself if it finds nothing.
pub trait Blocking<C> {
    /// Blocks a client whose read or [poll](Reads::poll) at `now` found nothing.
    fn block_read(&self, call: &Call<'_, C>, now: Instant, now_ms: u64);

    /// Unblocks a client without serving it. If its command is in flight, this takes effect only
    /// if that finds nothing. Returns false if the client has no blocking command.
    fn unblock(&self, client: ClientId, reason: UnblockReason) -> bool;

    /// Unblocks every client for which `reason_for` returns a reason.
    fn unblock_matching(
        &self,
        reason_for: &dyn Fn(&BlockedRequest<'_, C>) -> Option<UnblockReason>,
    );

    /// Serves the blocked clients whose keys were written while they could not be served.
    fn retry_blocked(&self);

    /// Forgets the blocking command of a client that has disconnected.
    fn cancel_blocking(&self, client: ClientId);

    /// Returns a blocked client's command in RESP if it has been rewritten, as `XREAD` is to replace
    /// `$` with an ID.
    fn rewritten_command(&self, client: ClientId) -> Option<Vec<u8>>;
}

/// The replicated [sessions](quoris_engine::sessions) of gateways that forward requests.
pub trait Sessions {
    /// Proposes `change` after all commands that have been submitted. The result is true once it
    /// has been applied, and false if its outcome is unknown. Dropping it cancels nothing.
    fn change_sessions(&self, change: &SessionChange) -> LocalBoxFuture<'static, bool>;

    /// Borrows the table as of the last applied entry.
    fn sessions(&self) -> Ref<'_, SessionTable>;
}

/// An ordinary request, whose keys a transaction across shards may have locked.
#[derive(Clone, Copy)]
pub enum LockSubject<'a> {
    Command {
        command: &'a CommandInfo,
        args: Args<'a>,
        db: u16,
    },
    /// It includes the client's watched keys.
    Transaction(&'a Transaction, &'a [Condition]),
}

/// A prepared part, or on the home a decision.
#[derive(Clone, Debug)]
pub struct Unresolved {
    pub id: TransactionId,
    pub is_home: bool,
    /// It is a part that may be aborted if its home is lost.
    pub is_separable: bool,
    /// The home, or on the home the other writers.
    pub peers: Vec<ShardId>,
}

/// [Transactions across shards](quoris_transactions).
pub trait Transactions<C> {
    /// Returns whether a request may be dispatched now. If not and `may_queue` is set, the client is
    /// queued until [`Frontend::on_locks_available`](crate::Frontend::on_locks_available).
    fn lock(&self, client: ClientId, subject: LockSubject<'_>, may_queue: bool) -> Access;

    /// Releases the locks for which a client has queued, once its request has been dispatched.
    fn unlock(&self, client: ClientId);

    /// Handles a step from an open stream of the current term; see
    /// [`Participant::on_step`](quoris_transactions::participant::Participant::on_step).
    fn on_step(&self, from: (Origin, TransactionId), step: Step, refusal: Option<StepReply>);

    fn on_stream_closed(&self, origin: Origin);

    /// Empty unless this node leads.
    fn unresolved(&self) -> Vec<Unresolved>;

    /// The lock request of an unfinished transaction, if this node has granted it.
    fn lock_request(&self, id: TransactionId) -> Option<Lock>;

    /// Returns the state of transactions at some time after the call, or `None` unless this node
    /// leads. May wait indefinitely without a quorum.
    fn report(&self, ids: Vec<TransactionId>) -> LocalBoxFuture<'_, Option<Resolution>>;

    /// Proposes the record that follows from the reports of the peers.
    fn resolve(&self, id: TransactionId, record: Record<'_>, causal_time_ms: u64);

    /// Runs a job for this node's coordinator. It works on any replica. `clients` has the client of
    /// each unit.
    fn run_on_copies(
        self: Rc<Self>,
        clients: Vec<Rc<C>>,
        job: CopyJob,
        send_request: SendRequest,
    ) -> LocalBoxFuture<'static, Result<CopyResult, CopyError>>;
}

/// A script that has started and not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunningScript {
    pub started_at: Instant,
    pub is_function: bool,
}

/// Why a script was not stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopScriptError {
    /// It has finished in the meantime.
    NotRunning,
    /// It has written, and discarding its writes would lose the only copy of the data.
    OnlyCopy,
}

/// The reply of a closure that runs scripts.
pub enum FiberResult {
    Done(Vec<u8>),
    /// It needs more time slices. Dropping the future aborts the scripts.
    Yielded(LocalBoxFuture<'static, Vec<u8>>),
}

/// Read-only scripts, and the state of the running script. Other scripts are submitted as writes.
pub trait Scripts<C> {
    /// Whether a scripting command is declared not to write.
    fn is_read_only_script(&self, command: &CommandInfo, args: &Args<'_>) -> bool;

    /// Whether the flags of its script prevent a scripting command from starting at `maxmemory`.
    fn is_denyoom_script(&self, command: &CommandInfo, args: &Args<'_>) -> bool;

    /// Runs the first time slice of `body`, which may call [`Scripts::read_script`]. No other
    /// script may be running.
    ///
    /// # Errors
    /// Fails if no stack can be allocated.
    fn run_on_fiber(self: Rc<Self>, body: Box<dyn FnOnce() -> Vec<u8>>) -> io::Result<FiberResult>;

    /// Runs a script as a read and appends its reply. Returns the keys that it read, if the client
    /// tracks them.
    fn read_script(
        &self,
        call: &Call<'_, C>,
        variant: ReadOnlyVariant,
        now_ms: u64,
        output: &mut Vec<u8>,
    ) -> Vec<Vec<u8>>;

    /// Whether a script has yielded and not finished yet.
    fn is_running_script(&self) -> bool;

    /// Returns `None` between two scripts.
    fn running_script(&self) -> Option<RunningScript>;

    /// Whether a long script of a transaction across shards waits for a shard.
    fn has_waiting_script(&self) -> bool;

    /// Whether scripts may call commands with the `noscript` flag.
    fn allows_denied_script_commands(&self) -> bool;
}

/// The memory that is available to clients.
pub trait Memory {
    /// The bytes that the process can still allocate.
    fn headroom(&self) -> u64;

    /// Notes that the frontend has allocated or freed about `bytes`.
    fn note_allocation(&self, bytes: usize);

    /// The limit of one client's output buffer.
    fn output_bytes_max(&self) -> usize;

    /// The limit of one request or queued transaction.
    fn request_bytes_max(&self) -> usize;

    fn request_arguments_max(&self) -> u32;

    /// Whether `denyoom` writes must be rejected or wait.
    fn is_out_of_memory(&self) -> bool;

    /// Whether a write that has just been rejected lacks disk space rather than memory.
    fn is_limited_by_disk(&self) -> bool;

    /// Whether an eviction is in flight or deleted values are being freed, so that a write that does
    /// not fit should wait.
    fn is_freeing_memory(&self) -> bool;

    /// Whether eviction has fallen behind, so that a script that may write should wait.
    fn has_eviction_backlog(&self) -> bool;
}
