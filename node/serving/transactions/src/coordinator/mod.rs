//! The gateway's side of the protocol.
//!
//! Requests wait in a queue while they conflict with a running transaction of this gateway. Those
//! that can start together are *merged* into one transaction, in the order of their arrival, which
//! is the group commit of this protocol. If that fails for a reason that may concern only one of
//! them, each is retried alone.

mod attempt;
mod group;
mod method;
mod plan;
mod request;
mod waiters;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use quoris_engine::CommandError;
use quoris_engine::transactions::{ShardRequest, ShardResponse};
use quoris_proto::forwarding::step::Kind;
use quoris_proto::forwarding::{Step, StepReply, Unit};
use quoris_resp::encoded::is_null;
use quoris_topology::ShardId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::attempt::{Attempt, Failure, Phase, SMALL_BYTES_MAX};
pub use self::attempt::{JobStep, Routes};
use self::group::Group;
pub use self::plan::{CopyError, CopyJob, CopyResult, CopyUnit};
pub use self::request::{Options, Refusal, Request};
use self::waiters::Waiters;
use crate::locks::LockId;
use crate::{BYTES_MAX, ClientId, TransactionId};

/// How often timeouts are checked, and the grants of slow transactions are renewed.
const TICK_INTERVAL: Duration = Duration::from_millis(50);
const RUNNING_MAX: usize = 32;
/// Only this many of the oldest waiting requests keep later ones from overtaking them.
const PROTECTED_MAX: usize = 16;
/// A request with no more undeclared keys can always be retried.
const FEW_UNDECLARED_BYTES_MAX: usize = 64 << 10;

/// Carries out a request of a job for one of its clients, with [`Coordinator::on_job_step`].
pub type SendRequest =
    Box<dyn Fn(ClientId, ShardRequest) -> Pin<Box<dyn Future<Output = Option<ShardResponse>>>>>;

/// The current configuration and memory of the gateway.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// How long a first attempt that holds locks waits for a shard.
    pub step_timeout: Duration,
    /// `standalone-timeout`.
    pub request_timeout: Duration,
    pub reply_bytes_max: usize,
}

/// The result of a request. It has had no effect, except where that is stated.
#[derive(Debug)]
pub enum Outcome {
    /// It was executed.
    Done {
        /// It is less than that of all units only for a [run of pops](Options::is_pop_run).
        unit_count: usize,
        /// One per executed unit, or `None` if they were too large to be recovered.
        replies: Option<Vec<u8>>,
        /// The shards that have written, each with a log index at or after the write.
        writes: Vec<(ShardId, u64)>,
        /// The shard whose log has its pub/sub messages, if there are any.
        publisher: Option<ShardId>,
    },
    /// It may have been executed, or may still be.
    Unknown,
    /// The blocking command has found nothing, and awaits an [`Output::Wake`]. Later attempts use
    /// the given command, if there is one.
    Blocked(Option<Vec<u8>>),
    /// Submit it again after a delay.
    Unavailable(ShardId),
    /// Like [`Outcome::Unavailable`], but the wait has no time limit.
    Paused(ShardId),
    /// Like [`Outcome::Unavailable`], unless its reads have stopped the leader.
    Interrupted(Interruption),
    /// It was canceled, or it is divisible and must be divided.
    Returned,
    /// A watched key has changed, or a condition does not hold.
    WatchFailed,
    TooLarge,
    TimedOut,
    /// The unit with this index gets the error. Any others must be submitted again.
    Rejected(usize, CommandError),
}

/// The loss of a leader that had the reads of a request.
#[derive(Clone, Copy, Debug)]
pub struct Interruption {
    pub shard: ShardId,
    pub id: TransactionId,
    /// The transaction also had the reads of other clients.
    pub was_merged: bool,
}

/// An action that the caller must perform.
pub enum Output {
    /// Send it on the current stream, if there is one.
    Send(ShardId, TransactionId, Step),
    /// Run the job, and call [`Coordinator::on_computed`].
    Compute(TransactionId, CopyJob),
    Finished(Box<Request>, Outcome),
    /// The blocked client must submit its command again.
    Wake(ClientId),
    /// The client's blocking command has timed out, unless an attempt in flight serves it.
    TimedOut(ClientId),
}

impl Output {
    fn to_stream(shard: ShardId, kind: Kind) -> Self {
        Output::Send(shard, 0, Step { causal_time_ms: 0, kind: Some(kind) })
    }
}

/// Counts of attempts since the node started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    /// Includes those that have only read.
    pub committed: u64,
    /// Attempts that found a key locked.
    pub conflicts: u64,
    /// Attempts that failed for another reason.
    pub aborted: u64,
    /// The size of the replies and copies that the shards have sent for them.
    pub received_bytes: u64,
}

/// The transactions of one gateway.
#[derive(Default)]
pub struct Coordinator {
    last_id: TransactionId,
    queue: VecDeque<Request>,
    /// A queued request may be able to start.
    should_schedule: bool,
    running: BTreeMap<TransactionId, Attempt>,
    waiters: Waiters,
    /// The clients whose requests are canceled if they are slow.
    leaving: BTreeSet<ClientId>,
    next_tick: Option<Instant>,
    outputs: VecDeque<Output>,
    task: Option<Waker>,
    stats: Stats,
}

impl Coordinator {
    /// `seed` is random, so that no two gateways use an ID at the same time.
    pub fn new(seed: u64) -> Self {
        Coordinator { last_id: 1 << 63 | seed >> 2, ..Coordinator::default() }
    }

    /// Queues a request. `shards` is [`Request::find_shards`], and each must have a stream. A client
    /// has one request at a time.
    pub fn submit(&mut self, mut request: Request, shards: Vec<ShardId>, now: Instant) {
        request.submitted_at = Some(now);
        request.complete(shards);
        self.waiters.on_submit(&request, &mut self.outputs);
        match request.size_bytes() {
            bytes if bytes > BYTES_MAX => self.finish(request, Outcome::TooLarge),
            bytes => {
                let is_large = bytes > SMALL_BYTES_MAX;
                (request.retry.is_large, request.retry.is_alone) = (is_large, is_large);
                self.queue.push_back(request);
                self.should_schedule = true;
            }
        }
        self.wake_task();
    }

    /// Ends the client's request early, unless it has passed its commit point.
    pub fn cancel(&mut self, client: ClientId) {
        let is_own = |request: &Request| request.options.client == client;
        self.dequeue(|request, _| is_own(request).then_some(Outcome::Returned));
        self.update_all(|attempt| {
            if let Some(request) = attempt.requests.iter_mut().find(|it| is_own(it)) {
                request.is_canceled = true;
                attempt.cancel();
            }
        });
    }

    /// Like [`Coordinator::cancel`], once the request has taken longer than the step timeout.
    pub fn cancel_if_slow(&mut self, client: ClientId) {
        self.leaving.insert(client);
    }

    /// Forgets that the client is blocked. It gets an [`Output::Wake`].
    pub fn stop_waiting(&mut self, client: ClientId) {
        self.waiters.remove(client, &mut self.outputs);
        self.outputs.push_back(Output::Wake(client));
        self.wake_task();
    }

    pub fn on_reply(&mut self, shard: ShardId, id: TransactionId, reply: StepReply, now: Instant) {
        self.stats.received_bytes += reply.data.as_ref().map_or(0, Bytes::len) as u64;
        self.update(id, |attempt| attempt.on_reply(shard, reply, now));
    }

    /// Starts a step of the job of an [`Output::Compute`], which has one at a time. The channel closes
    /// without a response if the attempt ends.
    pub fn on_job_step(
        &mut self,
        id: TransactionId,
        step: JobStep,
        routes: Routes<'_>,
        now: Instant,
    ) -> oneshot::Receiver<ShardResponse> {
        let (sender, receiver) = oneshot::channel();
        self.update(id, |attempt| attempt.on_job_step(step, sender, routes, now));
        receiver
    }

    /// Takes the result of an [`Output::Compute`].
    pub fn on_computed(
        &mut self,
        id: TransactionId,
        result: Result<CopyResult, CopyError>,
        routes: Routes<'_>,
        now: Instant,
    ) {
        self.update(id, |attempt| attempt.on_computed(result, routes, now));
    }

    /// Wakes the clients that are blocked on a key, or on any.
    pub fn on_key_changed(&mut self, key: Option<LockId>) {
        match key {
            Some(key) => self.waiters.on_key_changed(key, &mut self.outputs),
            None => self.waiters.wake_all(&mut self.outputs),
        }
        self.wake_task();
    }

    pub fn on_stream_lost(&mut self, shard: ShardId, now: Instant) {
        self.outputs.retain(|it| !matches!(it, Output::Send(to, ..) if *to == shard));
        self.update_all(|attempt| attempt.on_stream_lost(shard, now));
        let unavailable = || Outcome::Unavailable(shard);
        self.dequeue(|request, _| request.shards.contains(&shard).then(unavailable));
        self.on_key_changed(None);
    }

    /// The transactions whose replies the next stream to `shard` must keep in its session.
    pub fn in_doubt(&self, shard: ShardId) -> impl Iterator<Item = TransactionId> {
        self.running.iter().filter(move |(_, it)| it.is_in_doubt(shard)).map(|(id, _)| *id)
    }

    pub fn is_running(&self, id: TransactionId) -> bool {
        self.running.contains_key(&id)
    }

    pub fn on_stream_opened(&mut self, shard: ShardId) {
        self.update_all(|attempt| attempt.on_stream_opened(shard));
    }

    /// The shard has discarded the gateway's session, or was removed.
    pub fn on_session_lost(&mut self, shard: ShardId) {
        self.update_all(|attempt| attempt.on_session_lost(shard));
    }

    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Returns the next action. While this is pending, it is also due at the
    /// [next deadline](Coordinator::next_deadline).
    pub fn poll(&mut self, cx: &Context<'_>, limits: &Limits, now: Instant) -> Poll<Output> {
        self.task = None;
        // The clients that are answered now can submit their next requests first.
        if self.outputs.is_empty() {
            if self.next_tick.take_if(|at| *at <= now).is_some() {
                self.tick(limits, now);
            }
            while std::mem::take(&mut self.should_schedule) {
                self.schedule(limits, now);
            }
        }
        if self.outputs.is_empty() {
            self.waiters.check_deadlines(now, &mut self.outputs);
        }
        if let Some(output) = self.outputs.pop_front() {
            return Poll::Ready(output);
        }
        if !self.running.is_empty() {
            self.next_tick.get_or_insert(now + TICK_INTERVAL);
        }
        self.task = Some(cx.waker().clone());
        Poll::Pending
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.next_tick.into_iter().chain(self.waiters.next_deadline()).min()
    }

    fn tick(&mut self, limits: &Limits, now: Instant) {
        self.update_all(|attempt| attempt.check_timeouts(limits, now));
        let requests = self.running.values().flat_map(|it| &it.requests).chain(&self.queue);
        let overdue =
            requests.filter(|it| it.submitted_at.is_some_and(|at| now - at >= limits.step_timeout));
        let clients = overdue.map(|it| it.options.client).filter(|it| self.leaving.remove(it));
        clients.collect::<Vec<_>>().into_iter().for_each(|client| self.cancel(client));
        let slow = self.running.values().filter(|it| now - it.started_at >= TICK_INTERVAL);
        let shards: BTreeSet<_> = slow.flat_map(|it| &it.plan.shards).map(|it| it.id).collect();
        self.outputs
            .extend(shards.into_iter().map(|it| Output::to_stream(it, Kind::Renew(Unit {}))));
        self.should_schedule = true;
    }

    /// Starts the requests that conflict with no running transaction, and with no older request
    /// that waits for one.
    fn schedule(&mut self, limits: &Limits, now: Instant) {
        self.dequeue(|it, waiters| {
            if it.is_overdue(limits, now) {
                return Some(Outcome::TimedOut);
            }
            waiters.may_skip_attempt(it).then_some(Outcome::Blocked(None))
        });
        // A transaction that waits for a failed shard must not delay the requests for others.
        let is_active = |it: &&Attempt| now - it.started_at < limits.step_timeout;
        let active: Vec<_> = self.running.values().filter(is_active).collect();
        let large: Vec<_> = self.running.values().filter(|it| it.retry.is_large).collect();
        let (mut groups, mut protected) = (Vec::<Group>::new(), Vec::<usize>::new());
        for mut request in std::mem::take(&mut self.queue) {
            let ahead = active.iter().map(|it| &it.plan.locks);
            let mut ahead = ahead.chain(protected.iter().map(|at| &self.queue[*at].locks));
            if ahead.any(|locks| request.locks.conflicts_with(locks)) {
                protected.extend((protected.len() < PROTECTED_MAX).then_some(self.queue.len()));
                request.has_waited = true;
                self.queue.push_back(request);
                continue;
            }
            let waits_for_memory = || {
                groups.iter().any(|it| it.requests[0].retry.is_large)
                    || large.iter().any(|it| it.delays_large(&request, limits, now))
            };
            let has_room = active.len() + groups.len() < RUNNING_MAX
                && !(request.retry.is_large && waits_for_memory());
            match group::choose(&groups, &request) {
                Some(at) if at < groups.len() => groups[at].add(request),
                Some(at) if has_room => {
                    groups.push(Group::default());
                    groups[at].add(request);
                }
                _ => {
                    groups.iter_mut().for_each(|group| group.add_rival(&request));
                    self.queue.push_back(request);
                }
            }
        }
        for group in groups {
            self.last_id += 1;
            let attempt = Attempt::start(self.last_id, group, limits, now);
            self.running.insert(self.last_id, attempt);
            self.update(self.last_id, |_| {});
        }
    }

    /// Finishes the queued requests that get an outcome.
    fn dequeue(&mut self, outcome_of: impl Fn(&Request, &Waiters) -> Option<Outcome>) {
        if self.queue.iter().all(|request| outcome_of(request, &self.waiters).is_none()) {
            return;
        }
        for request in std::mem::take(&mut self.queue) {
            match outcome_of(&request, &self.waiters) {
                Some(outcome) => self.finish(request, outcome),
                None => self.queue.push_back(request),
            }
        }
        self.wake_task();
    }

    fn update_all(&mut self, change: impl Fn(&mut Attempt)) {
        let ids: Vec<_> = self.running.keys().copied().collect();
        ids.into_iter().for_each(|id| self.update(id, &change));
    }

    fn update(&mut self, id: TransactionId, change: impl FnOnce(&mut Attempt)) {
        let Some(attempt) = self.running.get_mut(&id) else { return };
        change(attempt);
        self.outputs.append(&mut attempt.outputs);
        if attempt.has_ended()
            && let Some(attempt) = self.running.remove(&id)
        {
            self.should_schedule = true;
            self.conclude(attempt);
        }
        self.wake_task();
    }

    fn conclude(&mut self, mut attempt: Attempt) {
        let requests = std::mem::take(&mut attempt.requests);
        let computing_time = attempt.computing_time();
        match attempt.phase {
            Phase::Failed(failure) => {
                let Stats { conflicts, aborted, .. } = &mut self.stats;
                *(if failure == Failure::Conflict { conflicts } else { aborted }) += 1;
                if let Failure::WatchFailed(clients) = &failure {
                    self.dequeue(|Request { options, .. }, _| {
                        (clients.contains(&options.client) && !options.watched.is_empty())
                            .then_some(Outcome::WatchFailed)
                    });
                }
                let was_merged = requests.len() > 1;
                // A long script would otherwise time out whenever it has to start again.
                let computing_time = computing_time.filter(|_| failure.is_progress());
                for mut request in requests.into_iter().rev() {
                    if let Some(submitted_at) = &mut request.submitted_at {
                        *submitted_at += computing_time.unwrap_or_default();
                    }
                    if !request.copied.is_empty() || !request.undeclared.is_empty() {
                        request.complete(request.find_shards());
                    }
                    let lost = attempt.lost_shards.iter().find(|it| request.shards.contains(it));
                    match (after_failure(&mut request, &failure, was_merged), lost) {
                        (Some(outcome), _) => self.finish(request, outcome),
                        // Its watched keys and its proxy were on that stream.
                        (None, Some(&shard)) => {
                            self.finish(request, Outcome::Unavailable(shard));
                        }
                        (None, _) if self.has_room_for(&request) => self.queue.push_front(request),
                        (None, _) if failure == Failure::TooLarge => {
                            self.finish(request, Outcome::TooLarge);
                        }
                        (None, _) => self.finish(request, Outcome::TimedOut),
                    }
                }
            }
            Phase::Committed => {
                self.stats.committed += 1;
                let (writes, plan) = (attempt.writes(), &mut attempt.plan);
                let publisher = plan.home.filter(|_| plan.publishes).map(|at| plan.shards[at].id);
                for mut request in requests {
                    let Options { client, blocks_since, .. } = request.options;
                    plan.run_lens.get(&client).inspect(|len| request.truncate_run(**len));
                    let unit_count = request.unit_count();
                    let outcome = match plan.replies(&request) {
                        _ if unit_count == 0 => Outcome::Returned,
                        Some(reply) if blocks_since.is_some() && is_null(&reply) => {
                            self.waiters.on_checked(client, plan.has_found_other_type);
                            Outcome::Blocked(plan.rewritten.remove(&client))
                        }
                        replies => {
                            Outcome::Done { unit_count, replies, writes: writes.clone(), publisher }
                        }
                    };
                    self.finish(request, outcome);
                }
                debug_assert!(!plan.has_answers(), "each answer belongs to a call");
            }
            _ => requests.into_iter().for_each(|request| self.finish(request, Outcome::Unknown)),
        }
    }

    /// Bounds the memory of the undeclared keys that wait for another attempt. One request always may.
    fn has_room_for(&self, request: &Request) -> bool {
        let queued_bytes = || self.queue.iter().map(|it| it.undeclared_bytes).sum::<usize>();
        request.undeclared_bytes <= FEW_UNDECLARED_BYTES_MAX || queued_bytes() < BYTES_MAX / 4
    }

    fn finish(&mut self, request: Request, outcome: Outcome) {
        let (client, is_blocked) = (request.options.client, matches!(outcome, Outcome::Blocked(_)));
        let outcome = match outcome {
            Outcome::Unavailable(_) | Outcome::TooLarge if request.options.is_divisible => {
                Outcome::Returned
            }
            outcome => outcome,
        };
        self.leaving.remove(&client);
        self.outputs.push_back(Output::Finished(Box::new(request), outcome));
        if is_blocked {
            self.waiters.park(client, &mut self.outputs);
        } else {
            self.waiters.remove(client, &mut self.outputs);
        }
    }

    fn wake_task(&mut self) {
        let has_work = self.should_schedule || !self.outputs.is_empty();
        self.task.take_if(|_| has_work).into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
impl Coordinator {
    /// Holds once [`Coordinator::poll`] is pending. `submitted` are the clients that have no outcome,
    /// in ascending order.
    pub(crate) fn check_invariants(&self, submitted: &[ClientId]) {
        let requests = self.running.values().flat_map(|it| &it.requests).chain(&self.queue);
        let mut clients: Vec<_> = requests.map(|it| it.options.client).collect();
        clients.sort_unstable();
        assert_eq!(clients, submitted, "each request is either queued or running");
        assert!(self.queue.is_empty() || !self.running.is_empty(), "the queue waits for nothing");
        self.waiters.check_invariants();
    }
}

/// Returns the outcome of a request whose attempt has failed, or prepares it for another one.
fn after_failure(request: &mut Request, failure: &Failure, was_merged: bool) -> Option<Outcome> {
    let (retry, has_copies) = (&mut request.retry, !request.copied.is_empty());
    let Options { client, is_divisible, .. } = request.options;
    match failure {
        _ if request.is_canceled => return Some(Outcome::Returned),
        Failure::Declined if is_divisible && has_copies => return Some(Outcome::Returned),
        Failure::Stopped(stopped, unit, error) if *stopped == client => {
            return Some(request.rejection(*unit, error));
        }
        Failure::NeedsCopies(needing, keys) if *needing == client => {
            retry.is_large |= keys.iter().map(|(_, bytes)| bytes).sum::<usize>() > SMALL_BYTES_MAX;
            request.whole_copies.extend(keys.iter().map(|(id, _)| id));
        }
        Failure::Canceled
        | Failure::Declined
        | Failure::Stopped(..)
        | Failure::NeedsCopies(..)
        | Failure::NeedsKeys => {}
        Failure::WatchFailed(clients) if clients.contains(&client) => {
            return Some(Outcome::WatchFailed);
        }
        Failure::WatchFailed(_) => retry.follows_failed_watch = true,
        Failure::Conflict => (retry.waits, request.has_waited) = (true, true),
        Failure::Expired => retry.is_exclusive = true,
        &Failure::Interrupted(shard, id) if request.shards.contains(&shard) => {
            return Some(Outcome::Interrupted(Interruption { shard, id, was_merged }));
        }
        Failure::TimedOut(elapsed) => (retry.is_alone, retry.extra_time) = (true, 2 * *elapsed),
        // The requests can share the copy of a large value.
        Failure::TooLarge if has_copies && !is_divisible && !retry.is_large => {
            retry.is_large = true
        }
        _ if was_merged => retry.is_alone = true,
        _ if is_divisible => return Some(Outcome::Returned),
        Failure::Paused(shard) => return Some(Outcome::Paused(*shard)),
        Failure::TooLarge if !retry.is_large => (retry.is_alone, retry.is_large) = (true, true),
        Failure::TooLarge => return Some(Outcome::TooLarge),
        Failure::Unavailable(shard) | Failure::Interrupted(shard, _) => {
            return Some(Outcome::Unavailable(*shard));
        }
        Failure::Rejected(error) => return Some(request.rejection(0, error)),
    }
    None
}
