//! One attempt of a transaction, from its lock requests to its outcome.

mod job;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quoris_engine::error::WRONG_TYPE;
use quoris_proto::forwarding::step::Kind;
use quoris_proto::forwarding::step_reply::Status;
use quoris_proto::forwarding::{Lock, Part, Step, StepReply, Unit};
use quoris_topology::ShardId;
use tokio::time::Instant;

use self::job::Caller;
pub use self::job::{JobStep, Routes};
use super::group::Group;
use super::plan::{CopyError, CopyResult, Plan, Unmet};
use super::request::{Request, Retry};
use super::{Limits, Output};
use crate::locks::LockId;
use crate::participant::watchers;
use crate::{BYTES_MAX, ClientId, TIME_DIFFERENCE_MS_MAX, TransactionId, encode_home};

/// The limit on the replies of each shard, unless the request is [large](Retry::is_large).
pub(super) const SMALL_BYTES_MAX: usize = 1 << 20;

const TIMES_DIFFER: &str =
    "ERR The times of the shards differ by more than a minute; run cluster-cli doctor";

/// Why an attempt has executed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Conflict,
    Expired,
    /// A shard or the gateway was too slow. The attempt has taken this long.
    TimedOut(Duration),
    /// A request was withdrawn.
    Canceled,
    Unavailable(ShardId),
    /// The stream has ended while the leader had the reads.
    Interrupted(ShardId, TransactionId),
    Paused(ShardId),
    /// The watches or the conditions of these clients have failed.
    WatchFailed(BTreeSet<ClientId>),
    /// See [`CopyError::Declined`].
    Declined,
    /// The client needs the whole values of these keys, which have so many bytes.
    NeedsCopies(ClientId, Vec<(LockId, usize)>),
    /// A script needs keys for which the other commands must be planned again.
    NeedsKeys,
    /// See [`CopyError::Stopped`].
    Stopped(ClientId, usize, String),
    TooLarge,
    Rejected(String),
}

impl Failure {
    /// Whether the next attempt starts with what this one has lacked.
    pub(super) fn is_progress(&self) -> bool {
        use Failure::{Conflict, Expired, NeedsCopies, NeedsKeys, TooLarge};
        matches!(self, Conflict | Expired | NeedsCopies(..) | NeedsKeys | TooLarge)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Locking,
    /// A shard has refused its locks. The other replies are still awaited, because the reads of
    /// repeated attempts would otherwise accumulate on a slow shard.
    Draining(Failure),
    /// A [`CopyJob`](super::CopyJob) is running.
    Computing,
    Preparing,
    Deciding,
    Committing,
    /// The home has no decision. The other writers must confirm that they have executed nothing.
    Aborting(Failure),
    // The attempt has ended.
    Committed,
    Failed(Failure),
    Unknown,
}

/// The attempt's state on one shard.
#[derive(Default)]
struct Peer {
    /// It may hold locks.
    is_involved: bool,
    is_awaited: bool,
    /// Since when it has had no stream.
    lost_at: Option<Instant>,
    /// The time of its grant.
    time_ms: Option<u64>,
    function_version: Option<u64>,
    /// Its lock request, once that has been sent.
    lock: Option<Lock>,
    part: Bytes,
    /// An entry that is not before the one that has executed its part.
    log_index: Option<u64>,
}

pub(super) struct Attempt {
    id: TransactionId,
    pub(super) requests: Vec<Request>,
    /// See [`Group::rivals`].
    rivals: Vec<(ClientId, Vec<ShardId>)>,
    pub(super) plan: Plan,
    pub(super) retry: Retry,
    pub(super) phase: Phase,
    pub(super) started_at: Instant,
    /// When the latest step was sent.
    step_at: Instant,
    /// The shards whose stream has ended during the attempt.
    pub(super) lost_shards: Vec<ShardId>,
    /// Indexed like the shards of the plan.
    peers: Vec<Peer>,
    /// It has released grants while it waited for a slow shard, and asks for them again afterwards.
    has_released: bool,
    caller: Option<Caller>,
    /// A script has read a database without locks.
    has_read_database: bool,
    /// When its job has started.
    computing_since: Option<Instant>,
    /// The remaining limit on the names and copies of undeclared keys.
    spare_bytes: usize,
    causal_time_ms: u64,
    reply_bytes_max: usize,
    pub(super) outputs: VecDeque<Output>,
}

impl Attempt {
    pub(super) fn start(id: TransactionId, group: Group, limits: &Limits, now: Instant) -> Self {
        let Group { requests, shards, rivals, .. } = group;
        debug_assert!(shards.is_sorted_by(|a, b| a < b), "another order of locks could deadlock");
        assert!(
            requests.len() == 1 || requests.iter().all(|it| it.conditions.is_empty()),
            "a request with conditions runs alone"
        );
        let retry = Retry {
            waits: requests.iter().any(|it| it.retry.waits),
            is_exclusive: requests.iter().any(|it| it.retry.is_exclusive),
            extra_time: if requests[0].retry.is_large {
                limits.request_timeout
            } else {
                requests[0].retry.extra_time
            },
            ..requests[0].retry
        };
        // The gateway holds the copies, their values, and the changes.
        let copy_bytes_max = BYTES_MAX.min(limits.reply_bytes_max / 4);
        let reply_bytes_max = match retry.is_large {
            false => SMALL_BYTES_MAX,
            true if requests[0].copied.is_empty() => limits.reply_bytes_max,
            true => copy_bytes_max,
        };
        let undeclared_bytes = requests.iter().map(|it| it.undeclared_bytes).sum();
        let mut attempt = Attempt {
            id,
            plan: Plan::new(&requests, &shards, retry.is_exclusive),
            requests,
            rivals,
            retry,
            phase: Phase::Locking,
            started_at: now,
            step_at: now,
            lost_shards: Vec::new(),
            peers: shards.iter().map(|_| Peer::default()).collect(),
            has_released: false,
            caller: None,
            has_read_database: false,
            computing_since: None,
            spare_bytes: copy_bytes_max.max(SMALL_BYTES_MAX).saturating_sub(undeclared_bytes),
            causal_time_ms: 0,
            reply_bytes_max,
            outputs: VecDeque::new(),
        };
        attempt.advance(now);
        attempt
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Committed | Phase::Failed(_) | Phase::Unknown)
    }

    /// The time from the start of its job to its latest step.
    pub(super) fn computing_time(&self) -> Option<Duration> {
        Some(self.step_at - self.computing_since?)
    }

    /// Whether the decision has not been sent, so that the coordinator may abort on its own.
    fn is_undecided(&self) -> bool {
        matches!(
            self.phase,
            Phase::Locking | Phase::Draining(_) | Phase::Computing | Phase::Preparing
        )
    }

    /// Whether the next stream to `shard` must keep the replies of its part.
    pub(super) fn is_in_doubt(&self, shard: ShardId) -> bool {
        !self.is_undecided() && self.index_of(shard).is_some_and(|at| self.peers[at].is_involved)
    }

    /// Whether a large request must wait for this large attempt, which bounds their memory. One that
    /// waits for a slow shard delays only the requests for that shard.
    pub(super) fn delays_large(&self, request: &Request, limits: &Limits, now: Instant) -> bool {
        let awaited = self.select(|it| it.is_awaited);
        now - self.step_at < limits.step_timeout
            || awaited.is_empty()
            || awaited.iter().any(|at| request.shards.contains(&self.plan.shards[*at].id))
    }

    /// The writers, each with an entry that is not before its part.
    pub(super) fn writes(&self) -> Vec<(ShardId, u64)> {
        let peers = self.plan.shards.iter().zip(&self.peers);
        peers.filter_map(|(shard, peer)| Some((shard.id, peer.log_index?))).collect()
    }

    pub(super) fn on_reply(&mut self, shard: ShardId, reply: StepReply, now: Instant) {
        let Some(at) = self.index_of(shard).filter(|at| self.peers[*at].is_awaited) else { return };
        self.causal_time_ms = self.causal_time_ms.max(reply.causal_time_ms);
        let (peer, status, elapsed) = (&mut self.peers[at], reply.status(), now - self.started_at);
        peer.is_awaited = false;
        peer.is_involved = matches!(status, Status::Granted | Status::Prepared);
        match (&self.phase, status) {
            (Phase::Locking, Status::Granted) => {
                (peer.time_ms, peer.function_version) =
                    (Some(reply.time_ms), reply.function_version);
                self.plan.shards[at].reads.replies = reply.data.unwrap_or_default();
            }
            (Phase::Locking, _) if self.all_need_all_shards() => {
                // Releasing grants has not worked, so the next attempt keeps them for longer.
                let needs_time = self.has_released && status == Status::Conflict;
                self.enter(Phase::Draining(if needs_time {
                    Failure::TimedOut(elapsed)
                } else {
                    self.failure_of(at, &reply, elapsed)
                }));
                self.release_grants();
            }
            (Phase::Draining(_), _) => self.release_grants(),
            (Phase::Computing, Status::Granted) => {
                self.peers[at].time_ms.get_or_insert(reply.time_ms);
                let caller = self.caller.as_mut().expect("only a step of the job is awaited");
                caller.replies.insert(at, reply.data.unwrap_or_default());
            }
            (Phase::Preparing, Status::Prepared | Status::Unlocked)
            | (Phase::Aborting(_), Status::Aborted) => {}
            (Phase::Deciding | Phase::Committing, Status::Executed) => {
                self.peers[at].log_index = Some(reply.log_index);
                self.plan.shards[at].part.replies = reply.data.unwrap_or_default();
            }
            // The entry was lost.
            (Phase::Committing | Phase::Aborting(_), Status::Prepared) => self.finish_on(at),
            // A disaster has discarded a part or the decision.
            (Phase::Committing | Phase::Aborting(_), _) => self.enter(Phase::Unknown),
            (Phase::Deciding, _) => {
                self.finish(Phase::Aborting(self.failure_of(at, &reply, elapsed)))
            }
            _ => self.abort(self.failure_of(at, &reply, elapsed)),
        }
        self.advance(now);
    }

    pub(super) fn on_computed(
        &mut self,
        result: Result<CopyResult, CopyError>,
        routes: Routes<'_>,
        now: Instant,
    ) {
        assert_eq!(self.phase, Phase::Computing, "a job has one result");
        match result {
            Ok(result) => {
                self.plan.add_changes(result);
                self.prepare();
            }
            Err(CopyError::Declined) => self.abort(Failure::Declined),
            Err(CopyError::NeedsCopies(client, keys)) => {
                let keys = keys.into_iter().map(|key| &self.plan.copies[key]);
                self.abort(Failure::NeedsCopies(
                    client,
                    keys.map(|it| (it.id, it.remote_bytes)).collect(),
                ));
            }
            Err(CopyError::NeedsKeys(keys)) => {
                self.add_scouted(keys, routes);
                self.abort(Failure::NeedsKeys);
            }
            Err(CopyError::Stopped { client, unit, error }) => {
                self.abort(Failure::Stopped(client, unit, error.as_str().into()));
            }
            Err(CopyError::Rejected(error)) => self.abort(Failure::Rejected(error.as_str().into())),
        }
        self.step_at = now;
        self.advance(now);
    }

    pub(super) fn on_stream_lost(&mut self, shard: ShardId, now: Instant) {
        let Some(at) = self.index_of(shard) else { return };
        self.peers[at].lost_at = Some(now);
        self.lost_shards.push(shard);
        let has_reads =
            matches!(self.phase, Phase::Locking | Phase::Draining(_) | Phase::Computing);
        if has_reads && self.peers[at].is_awaited {
            self.abort(Failure::Interrupted(shard, self.id));
        } else if self.is_undecided() {
            self.abort(Failure::Unavailable(shard));
        }
    }

    pub(super) fn on_stream_opened(&mut self, shard: ShardId) {
        let Some(at) = self.index_of(shard) else { return };
        if self.peers[at].lost_at.take().is_some() && self.peers[at].is_awaited {
            self.finish_on(at);
        }
    }

    /// The shard can no longer tell whether it has executed its part.
    pub(super) fn on_session_lost(&mut self, shard: ShardId) {
        if self.is_in_doubt(shard) {
            self.enter(Phase::Unknown);
        }
    }

    pub(super) fn check_timeouts(&mut self, limits: &Limits, now: Instant) {
        let is_lost = |it: &Peer| it.lost_at.is_some_and(|at| now - at >= limits.request_timeout);
        let holds_locks = self.peers.iter().any(|it| it.time_ms.is_some());
        let is_overdue = |it: &Request| it.is_overdue(limits, now);
        let timeout = match self.phase {
            Phase::Computing if self.caller.is_none() => Duration::MAX,
            Phase::Locking | Phase::Computing | Phase::Preparing if self.retry.is_large => {
                Duration::MAX
            }
            _ if self.is_undecided() && self.requests.iter().all(is_overdue) => limits.step_timeout,
            Phase::Draining(_) => limits.request_timeout,
            Phase::Locking if !holds_locks => limits.request_timeout,
            // Other requests wait for the shards that have answered.
            Phase::Locking | Phase::Computing | Phase::Preparing => {
                limits.step_timeout + self.retry.extra_time
            }
            _ => Duration::MAX,
        };
        if now - self.step_at >= timeout {
            self.time_out(holds_locks, now);
        } else if self.peers.iter().any(|it| it.is_awaited && is_lost(it)) {
            self.enter(Phase::Unknown);
        }
    }

    fn time_out(&mut self, holds_locks: bool, now: Instant) {
        if self.phase == Phase::Locking && holds_locks && self.all_need_all_shards() {
            self.has_released = true;
            self.release_grants();
        } else {
            self.abort(Failure::TimedOut(now - self.started_at));
        }
    }

    /// Whether no request could avoid a slow shard by running alone.
    fn all_need_all_shards(&self) -> bool {
        self.requests.iter().all(|it| it.shards.len() == self.peers.len())
    }

    fn release_grants(&mut self) {
        for at in self.select(|it| it.is_involved && !it.is_awaited) {
            (self.peers[at].is_involved, self.peers[at].time_ms) = (false, None);
            self.send(at, Kind::Abort(false));
        }
    }

    /// Withdraws the attempt, unless that is too late.
    pub(super) fn cancel(&mut self) {
        if self.is_undecided() {
            self.abort(Failure::Canceled);
        }
    }

    /// Every change of phase goes through this check of the protocol.
    fn enter(&mut self, next: Phase) {
        use Phase::{
            Aborting, Committed, Committing, Computing, Deciding, Draining, Failed, Locking,
            Preparing, Unknown,
        };
        let has_grants =
            || self.lost_shards.is_empty() && self.peers.iter().all(|it| it.time_ms.is_some());
        let is_answered = || self.peers.iter().all(|it| !it.is_awaited);
        let has_committed = self.plan.home.is_some_and(|at| self.peers[at].log_index.is_some());
        let is_allowed = match (&self.phase, &next) {
            (Locking, Draining(_)) | (Deciding | Committing | Aborting(_), Unknown) => true,
            (Locking, Computing) | (Locking | Computing, Preparing) | (Preparing, Deciding) => {
                has_grants() && is_answered()
            }
            (Preparing, Committed) => has_grants() && is_answered() && self.plan.home.is_none(),
            (Deciding, Committing) | (Committing, Committed) => has_committed && is_answered(),
            (Deciding, Aborting(_)) | (Aborting(_), Failed(_)) => !has_committed && is_answered(),
            (_, Failed(_)) => self.is_undecided(),
            _ => false,
        };
        assert!(is_allowed, "an attempt cannot go from {:?} to {next:?}", self.phase);
        self.phase = next;
    }

    /// Takes the next steps, once all replies to the current one have arrived.
    fn advance(&mut self, now: Instant) {
        while self.peers.iter().all(|it| !it.is_awaited) {
            self.step_at = now;
            match (&self.phase, self.plan.home) {
                (Phase::Locking, _) => self.lock_or_compute(now),
                (Phase::Draining(failure), _) => self.abort(failure.clone()),
                (Phase::Computing, _) if let Some(caller) = self.caller.take() => {
                    self.respond(caller)
                }
                (Phase::Preparing, Some(home)) => {
                    self.enter(Phase::Deciding);
                    let others = self.plan.shards.iter().enumerate();
                    let others = others.filter(|(at, it)| *at != home && it.is_writer);
                    let part = self.part(home, others.flat_map(|it| *it.1.id.as_bytes()).collect());
                    self.request(home, Kind::Decide(part));
                }
                (Phase::Deciding, _) => self.finish(Phase::Committing),
                (Phase::Preparing | Phase::Committing, _) => {
                    self.enter(Phase::Committed);
                    for at in self.select(|it| it.log_index.is_some()) {
                        self.send(at, Kind::Forget(Unit {}));
                    }
                }
                (Phase::Aborting(failure), _) => self.enter(Phase::Failed(failure.clone())),
                _ => return,
            }
        }
    }

    fn lock_or_compute(&mut self, now: Instant) {
        if self.has_released {
            // Waiting out of order could deadlock, and two slow shards must not take turns.
            (self.retry.waits, self.retry.extra_time) = (false, 2 * (now - self.started_at));
        }
        let read_bytes: usize = self.plan.shards.iter().map(|it| it.reads.replies.len()).sum();
        // One shard at a time also keeps the sum of large replies within the limit.
        let (waits, unlocked) =
            (self.retry.waits || self.retry.is_large, self.select(|it| !it.is_involved));
        let used_bytes = if self.retry.is_large { read_bytes } else { 0 };
        for &at in unlocked.iter().take(if waits { 1 } else { usize::MAX }) {
            let reply_bytes_max = self.reply_bytes_max.saturating_sub(used_bytes) as u64;
            let lock = self.peers[at].lock.take().unwrap_or_else(|| self.lock(at));
            let lock = self.peers[at].lock.insert(Lock { waits, reply_bytes_max, ..lock }).clone();
            self.request(at, Kind::Lock(lock));
        }
        if !unlocked.is_empty() {
            return;
        }
        let times_ms: Vec<_> = self.peers.iter().filter_map(|it| it.time_ms).collect();
        match self.plan.compute(&self.requests, &times_ms) {
            Ok(None) => self.prepare(),
            Ok(Some(mut job)) => {
                self.enter(Phase::Computing);
                self.computing_since = Some(now);
                let mut versions = self.peers.iter().map(|it| it.function_version);
                job.function_version = versions.try_fold(0, |max, it| Some(it?.max(max)));
                self.requests.iter_mut().for_each(|it| it.count_copies(&job.keys));
                self.outputs.push_back(Output::Compute(self.id, job));
            }
            Err(Unmet::False) => {
                self.abort(Failure::WatchFailed([self.requests[0].options.client].into()));
            }
            Err(Unmet::WrongType) => self.abort(Failure::Rejected(WRONG_TYPE.as_str().into())),
        }
    }

    fn lock(&mut self, at: usize) -> Lock {
        let (empty, shard) = (self.empty_lock(), &mut self.plan.shards[at]);
        let awaited = self.requests.iter().flat_map(Request::awaited_keys);
        let own = self.requests.iter().map(|it| (it.options.client, &it.options.watched));
        let all = own.chain(self.rivals.iter().map(|(client, shards)| (*client, shards)));
        let mut watchers = all.filter(|it| it.1.contains(&shard.id)).map(|it| it.0);
        Lock {
            keys: std::mem::take(&mut shard.keys).into(),
            reads: std::mem::take(&mut shard.reads.commands).into_bytes().into(),
            watcher: watchers.next().unwrap_or(0),
            other_watchers: watchers.collect(),
            subscriptions: awaited.filter(|key| key.shard == shard.id).map(|key| key.id).collect(),
            ..empty
        }
    }

    /// A lock request without keys, reads or watchers.
    fn empty_lock(&self) -> Lock {
        let first = &self.requests[0];
        let client_if = |condition| if condition { first.options.client } else { 0 };
        Lock {
            colocation_version: first.colocation_version,
            acl_version: first.options.acl_version,
            writes: self.requests.iter().any(Request::writes),
            no_touch: first.options.no_touch,
            extra_time_ms: self.retry.extra_time.as_millis().try_into().unwrap_or(u32::MAX),
            tracker: client_if(first.options.is_tracked),
            noloop_client: client_if(first.options.noloop),
            ..Lock::default()
        }
    }

    fn prepare(&mut self) {
        let times_ms = self.peers.iter().filter_map(|it| it.time_ms);
        let bounds = times_ms.clone().min().zip(times_ms.max());
        let differ = bounds.is_some_and(|(min, max)| max - min > TIME_DIFFERENCE_MS_MAX);
        if differ && self.requests.iter().any(Request::writes) {
            return self.abort(Failure::Rejected(TIMES_DIFFER.into()));
        }
        for (peer, shard) in self.peers.iter_mut().zip(&mut self.plan.shards) {
            peer.part = std::mem::take(&mut shard.part.commands).into_bytes().into();
        }
        if self.peers.iter().map(|it| it.part.len()).sum::<usize>() > BYTES_MAX {
            return self.abort(Failure::TooLarge);
        }
        // The next script with one of these keys may also read the database. It must find the parts,
        // so an empty one keeps each lock until the decision.
        if self.has_read_database && self.plan.home.is_some() {
            for (peer, shard) in self.peers.iter().zip(&mut self.plan.shards) {
                shard.is_writer |= peer.lock.as_ref().is_some_and(|it| !it.keys.is_empty());
            }
        }
        self.enter(Phase::Preparing);
        for at in 0..self.peers.len() {
            match self.plan.home {
                Some(home) if home == at => {}
                Some(home) if self.plan.shards[at].is_writer => {
                    // A message is in the home's part, wherever the keys of its unit are.
                    let is_separable =
                        !self.plan.publishes && self.requests.iter().all(Request::is_separable);
                    let part = self.part(at, encode_home(self.plan.shards[home].id, is_separable));
                    self.request(at, Kind::Prepare(part));
                }
                _ => self.request(at, Kind::Unlock(Unit {})),
            }
        }
    }

    fn part(&mut self, at: usize, peers: Vec<u8>) -> Part {
        let commands = std::mem::take(&mut self.peers[at].part);
        Part {
            commands,
            peers: peers.into(),
            growth_bytes: self.plan.shards[at].growth_bytes.max(0) as u64,
            is_divisible: self.requests.len() > 1 || self.requests[0].options.is_divisible,
            allows_oom: self.plan.allows_oom,
            is_exempt: self.plan.allows_oom && !self.requests.iter().any(Request::has_denyoom_part),
        }
    }

    fn abort(&mut self, failure: Failure) {
        assert!(self.is_undecided(), "only the home can abort after the decision was sent");
        self.enter(Phase::Failed(failure));
        for at in self.select(|it| it.is_involved) {
            self.send(at, Kind::Abort(false));
        }
    }

    /// Passes the home's outcome on to the other writers.
    fn finish(&mut self, phase: Phase) {
        self.enter(phase);
        self.select(|it| it.is_involved).into_iter().for_each(|at| self.finish_on(at));
    }

    /// Sends a step that can be repeated. On the home, it settles a decision in doubt.
    fn finish_on(&mut self, at: usize) {
        assert!(!self.is_undecided(), "only a decision needs to be confirmed");
        let commits = self.phase == Phase::Committing;
        self.request(at, if commits { Kind::Commit(Unit {}) } else { Kind::Abort(true) });
    }

    fn request(&mut self, at: usize, kind: Kind) {
        (self.peers[at].is_involved, self.peers[at].is_awaited) = (true, true);
        self.send(at, kind);
    }

    fn send(&mut self, at: usize, kind: Kind) {
        if self.peers[at].lost_at.is_none() {
            let step = Step { causal_time_ms: self.causal_time_ms, kind: Some(kind) };
            self.outputs.push_back(Output::Send(self.plan.shards[at].id, self.id, step));
        }
    }

    fn select(&self, matches: impl Fn(&Peer) -> bool) -> Vec<usize> {
        (0..self.peers.len()).filter(|at| matches(&self.peers[*at])).collect()
    }

    fn index_of(&self, shard: ShardId) -> Option<usize> {
        self.plan.shards.iter().position(|it| it.id == shard)
    }

    fn failure_of(&self, at: usize, reply: &StepReply, elapsed: Duration) -> Failure {
        let shard = self.plan.shards[at].id;
        match (reply.status(), &reply.data) {
            (Status::Conflict, _) => Failure::Conflict,
            (Status::Revoked, _) => Failure::TimedOut(elapsed),
            (Status::Paused, _) => Failure::Paused(shard),
            (Status::Expired, _) => Failure::Expired,
            (Status::WatchFailed, _) => {
                let watchers: Vec<_> = self.peers[at].lock.iter().flat_map(watchers).collect();
                Failure::WatchFailed(match &reply.failed_watchers[..] {
                    [] => watchers.into_iter().collect(),
                    all => {
                        all.iter().filter_map(|it| watchers.get(*it as usize)).copied().collect()
                    }
                })
            }
            (Status::TooLarge, _) => Failure::TooLarge,
            (Status::Rejected, Some(text)) => {
                Failure::Rejected(String::from_utf8_lossy(text).into())
            }
            _ => Failure::Unavailable(shard),
        }
    }
}
