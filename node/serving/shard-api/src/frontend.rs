//! The callbacks through which a shard delivers replies and events.

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::effects::Effect;
use quoris_engine::scripting::Caller;
use quoris_engine::{Args, CommandError, Interests, ReadParams, Result, Slot};
use quoris_resp::Protocol;
use quoris_transactions::TransactionId;
use quoris_transactions::locks::LockId;
use quoris_transactions::participant::{Origin, StepReply};
use quoris_types::latency::Stage;
use quoris_types::{LogIndex, RaftId};
use tokio::time::Instant;

use crate::{CommandInfo, ForwardedRequest, ItemKind};

/// Identifies a client of a frontend. It is never reused.
pub type ClientId = u64;

/// When the first command of a batch was received, and when the batch was proposed.
pub type BatchTimes = (Instant, Instant);

/// The sender of requests.
pub trait Client: 'static {
    fn id(&self) -> ClientId;

    /// The protocol of its next reply.
    fn protocol(&self) -> Protocol;

    /// Whether it will send further requests. Only such a client blocks or is served.
    fn is_open(&self) -> bool;

    /// Whether a reply is likely to reach it, and its permissions are known. Otherwise it stays blocked
    /// until [`Blocking::retry_blocked`](crate::Blocking::retry_blocked) or the next push.
    fn is_reachable(&self) -> bool {
        true
    }

    /// Whether its replies are discarded, so that its reads need not run.
    fn is_closed(&self) -> bool;

    /// Whether it accepts reads from a follower (`READONLY`).
    fn is_readonly(&self) -> bool;

    /// Whether it needs the keys that its scripts read, for client-side caching.
    fn tracks_reads(&self) -> bool;

    /// The user that its scripts run as, or `None` if that user is unrestricted.
    fn script_caller(&self) -> Option<Rc<Caller>>;

    /// The request that its current commands belong to, if a gateway has forwarded them.
    fn forwarded_request(&self) -> Option<ForwardedRequest>;

    /// A script of that request needs a transaction across shards. Its command or transaction has no
    /// effect and no reply, and ends the request.
    fn on_script_withdrawn(&self) {}

    /// Its [pipelined pops](crate::Writes::submit_behind_pop) have not run.
    /// `commands` has the RESP encoding of each. They precede the rest of its input.
    fn on_pops_withdrawn(&self, _commands: &[Vec<u8>]) {}
}

/// A client's command as the shard runs it.
pub struct Call<'a, C> {
    pub client: &'a Rc<C>,
    pub command: &'a CommandInfo,
    pub kind: ItemKind,
    pub args: Args<'a>,
    pub db: u16,
}

/// The result of an executed command.
pub enum Outcome<'a> {
    /// Its reply has been written. `duration` is its execution time, if that was measured.
    Done { result: Result, duration: Option<Duration> },
    /// It found nothing, and its client waits.
    Blocked,
    /// It was blocked, and its reply has now been written. `original` is the command as the client
    /// sent it.
    Served { result: Result, duration: Option<Duration>, original: Args<'a> },
}

/// Why a submitted command has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// It had no effect and may be retried. `redirect` is the current leader and the slot of the
    /// first key, if both are known.
    NotAppended { redirect: Option<(RaftId, Slot)> },
    /// It may have been executed, or may still be.
    Unknown,
    /// It ran a script that was stopped, and has left no writes.
    Stopped(CommandError),
}

/// Why a blocked client is unblocked without being served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnblockReason {
    Timeout,
    Error(CommandError),
    /// An attempt to serve it may or may not have been executed.
    OutcomeUnknown,
    /// This node can no longer serve it, and knows no other that can.
    RoleChange,
    /// It has closed its side of the connection.
    Disconnected,
}

/// A change in what a client waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// All its commands in a batch have been answered, except one that has blocked. `log_index` is
    /// the index of the batch's entry, if it has one.
    BatchAnswered { log_index: Option<LogIndex> },
    /// It waits for a key. The shard holds `memory_bytes` for it.
    Blocked { memory_bytes: usize },
    /// It no longer waits. Without a reason it was served, and its reply has been written.
    Unblocked(Option<UnblockReason>),
}

/// A change in the shard that concerns all clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardEvent {
    /// [`Writes::flush`](crate::Writes::flush) may have work.
    FlushNeeded,
    /// A proposal has been applied or has failed, so fewer writes are in flight.
    ProposalSettled,
    /// A script has used up a time slice.
    ScriptYielded,
    /// The scripts that had yielded have ended.
    ScriptEnded,
    /// A snapshot has replaced the state.
    StateReplaced,
    /// Keys may change without an effect being reported, because this node has lost its leadership
    /// or some of its slots.
    LeadershipLost,
    SlotsMigrated,
    /// The state of the Raft group has changed.
    RaftStateChanged,
    /// Blocked clients wait for a leader, and should be redirected if one is known.
    BlockedWithoutLeader,
    /// The stream for Redis replicas has started, ended or lost data.
    ReplicationStreamChanged,
}

/// The configuration directives that affect requests.
#[derive(Clone, Copy, Debug)]
pub struct ServiceOptions {
    /// `appendfsync always`. The next batch then accumulates while the previous one is synced.
    pub syncs_every_batch: bool,
    /// `script-time-limit`; zero for none.
    pub script_time_limit: Duration,
}

/// A committed batch that was proposed while tracing was on.
#[derive(Clone, Copy, Debug)]
pub struct BatchTrace {
    pub times: BatchTimes,
    pub log_index: LogIndex,
    pub call_count: usize,
}

/// The part of a node that serves clients.
pub trait Frontend: 'static {
    type Client: Client;
    type Sink<'a>: ReplySink<Self::Client>;
    /// The frontend's record of the calls of a script that has not committed yet.
    type ScriptCalls;

    fn options(&self) -> ServiceOptions;

    /// The effects that the frontend needs from applied entries.
    fn interests(&self) -> Interests;

    /// Returns the context for a client's read at `now_ms`.
    fn read_params(
        &self,
        client: &Self::Client,
        command: &CommandInfo,
        db: u16,
        now_ms: u64,
    ) -> ReadParams;

    /// The time by which a read at `now_ms` hides expired keys; see
    /// [`ReadParams::expiry_cutoff_ms`].
    fn expiry_cutoff_ms(&self, now_ms: u64) -> u64;

    /// The bytes of further replies that can be buffered without a risk of closing a client.
    fn reply_room_bytes(&self) -> usize {
        usize::MAX
    }

    /// Closes the largest other clients if they keep a reply of this many bytes from fitting.
    fn make_room_for_reply(&self, _: &Self::Client, _bytes: usize) {}

    /// Returns a sink for replies whose execution starts at `now`.
    fn reply_sink(self: &Rc<Self>, now: Instant) -> Self::Sink<'_>;

    fn on_client_event(&self, client: &Rc<Self::Client>, event: ClientEvent);

    fn on_event(&self, event: ShardEvent);

    /// Has a client that is [queued for locks](crate::Transactions::lock) ask again. Returns false if
    /// it no longer waits for them.
    fn on_locks_available(&self, _: ClientId) -> bool {
        false
    }

    /// Sends the reply to a step, if its stream is still open.
    fn on_step_reply(&self, _: Origin, _: TransactionId, _: StepReply) {}

    /// Tells a gateway that a key to which it has subscribed may have changed.
    fn on_key_changed(&self, _: Origin, _: LockId) {}

    /// Receives an entry's part of the stream for Redis replicas. Called for every entry.
    fn replicate(&self, stream_bytes: &[u8]);

    /// Receives the next effects of an entry, or none for a batch that needed no entry.
    fn invalidate_caches(&self, effects: &[Effect]);

    /// Publishes an [`Effect::Notify`] or [`Effect::Publish`], and ignores other effects. Every
    /// replica applies the entry; `is_proposer` is set on the one that proposed it.
    fn publish_effect(&self, effect: &Effect, is_proposer: bool);

    /// Called before a script runs. If `is_speculative`, nothing about it may be shown yet.
    fn begin_script(self: &Rc<Self>, call: &Call<'_, Self::Client>, is_speculative: bool);

    /// Calls `wait`, during which the current script is suspended and others can run.
    fn suspend_script(&self, wait: impl FnOnce()) {
        wait();
    }

    /// Called after a script has written its reply. Returns `Some` if it was speculative.
    fn end_script(
        &self,
        call: &Call<'_, Self::Client>,
        result: &Result,
    ) -> Option<Self::ScriptCalls>;

    /// Reports a speculative script once its batch is answered, with the keys that it read.
    fn on_script_committed(
        &self,
        call: &Call<'_, Self::Client>,
        calls: Self::ScriptCalls,
        read_keys: &[Vec<u8>],
    );

    fn record_latency(&self, stage: Stage, duration: Duration);

    /// Called when a batch is proposed. Returns its times if it is to be traced.
    fn on_batch_proposed(&self) -> Option<BatchTimes>;

    /// Calls `answer`, which runs or delivers `calls`, and traces them.
    fn trace_batch<'a, T>(
        &self,
        trace: BatchTrace,
        calls: impl Iterator<Item = Call<'a, Self::Client>>,
        answer: impl FnOnce() -> T,
    ) -> T;
}

/// Receives the replies to a sequence of commands, in order, and accounts for them.
pub trait ReplySink<C> {
    /// Returns the buffer to which the client's replies are appended.
    fn take_output(&mut self, client: &C) -> Vec<u8>;

    /// Returns that buffer. Messages that the client has received meanwhile are placed behind it.
    fn return_output(&mut self, client: &C, output: Vec<u8>);

    /// Closes the client and clears `output` if that has become too large.
    fn limit_output(&mut self, client: &C, output: &mut Vec<u8>);

    /// Closes a client because the reply to a write did not fit behind its `buffered_bytes` of
    /// output. The write has taken effect, so an error would mislead it.
    fn on_truncated_write(&mut self, client: &C, buffered_bytes: usize);

    /// Called before each command, with the number of earlier effects that
    /// [`Frontend::invalidate_caches`] has yet to receive.
    fn begin_call(&mut self, client: &C, effect_count: usize);

    fn start_timer(&mut self, call: &Call<'_, C>);

    /// Returns the time since [`ReplySink::start_timer`], if the command is timed individually.
    fn stop_timer(&mut self, call: &Call<'_, C>) -> Option<Duration>;

    /// Runs a node command and appends its reply.
    fn run_node_command(&mut self, call: &Call<'_, C>, output: &mut Vec<u8>);

    fn on_outcome(&mut self, call: &Call<'_, C>, outcome: Outcome<'_>);

    /// Appends the reply to a command or transaction of a batch that has failed.
    fn reject(&mut self, call: &Call<'_, C>, rejection: Rejection, output: &mut Vec<u8>);

    /// Called after each command, with the size of its reply. `EXEC` precedes its commands.
    fn end_call(&mut self, call: &Call<'_, C>, reply_bytes: usize);

    /// Called when the top-level reply that starts at `reply_start` is complete. May remove it.
    /// It is empty if the command has blocked.
    fn end_reply(&mut self, call: &Call<'_, C>, output: &mut Vec<u8>, reply_start: usize);

    /// Ends the sequence, and returns how long it has taken.
    fn finish(self) -> Duration;
}
