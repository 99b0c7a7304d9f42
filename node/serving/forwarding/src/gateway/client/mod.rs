//! The commands of one client, from their dispatch until their replies are delivered.
//!
//! The caller [pushes](Client::push) the units of a pipeline and [starts](Client::start) them. After
//! that, and after every event, it [polls](Client::poll) until no effect is left, and then waits as
//! the [`Status`] says.

mod receive;
mod send;
mod transaction;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quoris_engine::CommandError;
use quoris_engine::error::REPLY_TOO_LARGE;
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::gateway_message::Body;
use quoris_proto::forwarding::unblock::Reason;
use quoris_resp::Protocol;
use quoris_shard_api::UnblockReason;
use quoris_topology::ShardId;
use quoris_transactions::coordinator::Interruption;
use quoris_types::size_class;
use tokio::time::Instant;

pub use self::send::{Environment, Route, Target};
use super::Forwarder;
use super::split::Split;
use super::unit::{Effect, Failure, Unit, UnitKind, Watch};
use crate::{ClientId, PAYLOAD_BYTES_MAX};

/// No further units are collected beyond this size or number.
const PIPELINE_BYTES_MAX: usize = 256 << 10;
const PIPELINE_UNITS_MAX: usize = 1024;
/// The number for a client that waits for a distant leader, and so has few requests per second.
const LONG_PIPELINE_UNITS_MAX: usize = 8192;

/// A buffer with more unused capacity is shrunk, because only its length counts as client memory.
const SPARE_BYTES_MAX: usize = 16 << 10;

/// The event that a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Idle,
    /// The responses to its requests.
    Sent {
        may_block: bool,
    },
    /// Data for its blocking command, on whichever node leads.
    Blocked,
    /// A leader, or [`Client::resume`].
    Held,
    /// It must read its output, and then be polled.
    Throttled,
}

/// Whether a client may send its next request, once it has none outstanding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// It has no units, or is collecting them.
    #[default]
    Idle,
    Ready,
    /// This shard has no stream, or its leader cannot serve the first unit yet.
    Held(ShardId),
    Throttled,
    /// The reply to its split command has no memory.
    Postponed,
    /// Its blocking command has keys on several shards, and waits for one to change.
    Parked,
    Closing,
}

/// A request without a response.
#[derive(Clone, Copy)]
struct Request {
    shard: ShardId,
    number: u64,
    /// It is a part of a split command. Otherwise it has the units that are marked as sent.
    is_part: bool,
    /// Its stream has ended. The next one reveals its outcome.
    is_in_doubt: bool,
}

/// The client's proxy on the current stream to a shard.
struct RemoteProxy {
    shard: ShardId,
    has_settings: bool,
}

/// The state that is reset for each pipeline.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Pipeline {
    commands: Bytes,
    protocol: Protocol,
    started_at: Option<Instant>,
    /// The version of the ACL users with which the units were checked.
    acl_version: u64,
    /// The [`Forwarder::generation`] in which the first unit was last routed.
    generation: u64,
    /// Since when it has been unable to reach a leader that serves it.
    held_since: Option<Instant>,
    /// The shards whose leader has failed with a request in flight since their last reply.
    failed_leaders: Vec<ShardId>,
    /// The progress of the first unit, if that concerns several shards.
    split: Option<Box<Split>>,
    /// Why its blocking command ends unless it has been served.
    unblock: Option<UnblockReason>,
    is_blocked: bool,
    /// `CLIENT CACHING` applies to the first unit.
    has_caching_override: bool,
    /// The shards on which the client watched keys before the first unit.
    watched: Vec<ShardId>,
    /// How often the limit on the units of a transaction across shards is halved.
    divisions: u32,
    /// Such a transaction was returned, so the next ones take no units that need copies.
    excludes_copies: bool,
    /// The shard whose stream has ended while its leader had the reads of such a transaction.
    interrupted: Option<Interruption>,
    /// It has waited for too long. Its remaining units run only if they need not wait.
    has_timed_out: bool,
    /// How many transactions across shards have timed out since the last one that completed.
    transaction_timeouts: u8,
    /// How many of its requests could have more than [`PIPELINE_UNITS_MAX`] units.
    long_requests: u8,
    /// A [`Failure`] has been delivered.
    has_failed: bool,
    /// Its only unit is a `WATCH`.
    is_watch: bool,
}

/// A client of the standalone port.
#[derive(Default)]
pub struct Client {
    id: ClientId,
    phase: Phase,
    /// Collects the commands of `units` until they start.
    buffer: Vec<u8>,
    units: VecDeque<Unit>,
    pipeline: Pipeline,
    /// At most one per shard.
    requests: Vec<Request>,
    /// The coordinator has the units that are marked as sent.
    is_submitted: bool,
    /// The coordinator counts it as blocked.
    is_waiter: bool,
    /// The limit on the units of its next pipeline is raised.
    is_lengthened: bool,
    last_number: u64,
    proxies: Vec<RemoteProxy>,
    watch: Option<Watch>,
    /// Keys to invalidate, or none for all, and their size. They wait for the replies that have
    /// arrived before them, which may contain the stale values.
    invalidation: Option<(Vec<Bytes>, usize)>,
}

impl Client {
    /// The limit on the size of one command or transaction.
    pub const UNIT_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - PIPELINE_BYTES_MAX;

    pub fn new(id: ClientId) -> Self {
        Client { id, ..Client::default() }
    }

    /// Begins a pipeline, whose first unit is for a leader.
    pub fn begin(&mut self, protocol: Protocol, has_caching_override: bool) {
        debug_assert_eq!(self.phase, Phase::Idle, "a client has one pipeline at a time");
        self.pipeline.protocol = protocol;
        self.pipeline.has_caching_override = has_caching_override;
        if let Some(watch) = &self.watch {
            self.pipeline.watched = watch.shards().collect();
        }
    }

    /// Prepares for a pipeline of about `bytes`.
    pub fn reserve(&mut self, bytes: usize) {
        self.buffer.reserve_exact(bytes.min(SPARE_BYTES_MAX));
    }

    /// Adds a unit in database `db`, and returns the commands that `encode` has appended for it.
    #[inline]
    pub fn push(&mut self, kind: UnitKind, db: u16, encode: impl FnOnce(&mut Vec<u8>)) -> &[u8] {
        let start = self.buffer.len();
        encode(&mut self.buffer);
        self.units.push_back(Unit {
            range: start..self.buffer.len(),
            db,
            kind,
            is_sent: false,
            needs_transaction: false,
        });
        &self.buffer[start..]
    }

    /// Whether no further unit may be added. `has_memory` tells whether a long pipeline is affordable.
    #[inline]
    pub fn is_full(&self, has_memory: impl FnOnce() -> bool) -> bool {
        self.buffer.len() > PIPELINE_BYTES_MAX
            || self.units.len() >= PIPELINE_UNITS_MAX
                && !(self.is_lengthened
                    && self.units.len() < LONG_PIPELINE_UNITS_MAX
                    && has_memory())
    }

    /// Whether it has one request in flight, whose leader is distant.
    pub fn awaits_distant_leader(&self, forwarder: &Forwarder) -> bool {
        matches!(self.requests[..], [request] if forwarder.is_distant(request.shard))
    }

    /// Lets the next pipeline have more units, and returns the bytes of input that can fill it.
    pub fn lengthen_next_pipeline(&mut self) -> usize {
        self.is_lengthened = true;
        PIPELINE_BYTES_MAX
    }

    /// Ends the collection of units. Returns false if there are none.
    #[inline]
    pub fn start(&mut self, forwarder: &Forwarder, now: Instant) -> bool {
        if self.units.is_empty() {
            return false;
        }
        debug_assert!(self.phase == Phase::Idle && !self.is_in_flight(), "a pipeline starts once");
        if self.buffer.capacity() - self.buffer.len() > SPARE_BYTES_MAX {
            self.buffer.shrink_to_fit();
        }
        self.pipeline.commands = std::mem::take(&mut self.buffer).into();
        (self.pipeline.started_at, self.pipeline.acl_version) = (Some(now), forwarder.acl_version);
        (self.phase, self.is_lengthened) = (Phase::Ready, false);
        true
    }

    /// Sends what can be sent, and returns the next effect.
    pub fn poll(&mut self, forwarder: &mut Forwarder, env: &impl Environment) -> Option<Effect> {
        if self.phase == Phase::Closing {
            self.disconnect(forwarder);
            return Some(Effect::Close);
        }
        if let Some(split) = &mut self.pipeline.split {
            if split.bytes() > env.reply_bytes_max() {
                self.answer_first(Effect::Error(REPLY_TOO_LARGE));
            } else if let Some(estimated_bytes) = split.take_estimate() {
                return Some(Effect::Reserve { used_bytes: split.bytes(), estimated_bytes });
            }
        }
        while self.phase != Phase::Idle && !self.is_in_flight() {
            if self.pipeline.acl_version != forwarder.acl_version && self.pipeline.unblock.is_none()
            {
                self.recheck_permissions(forwarder, env);
            }
            if let Some(effect) = self.pop_answer(forwarder) {
                return Some(effect);
            }
            match self.phase {
                Phase::Postponed | Phase::Parked => break,
                Phase::Held(_) if self.pipeline.has_timed_out => self.abandon_sent_units(forwarder),
                Phase::Held(_) if self.pipeline.generation == forwarder.generation => break,
                _ if env.is_output_full() => {
                    (self.phase, self.pipeline.is_blocked) = (Phase::Throttled, false);
                    break;
                }
                _ => self.send_next(forwarder, env),
            }
        }
        if self.is_waiter && !self.is_submitted && self.phase != Phase::Parked {
            self.is_waiter = false;
            forwarder.coordinator.stop_waiting(self.id);
        }
        let is_held = self.is_held();
        if is_held {
            self.pipeline.held_since.get_or_insert_with(|| env.now());
        }
        forwarder.set_held(self.id, is_held.then_some(self.pipeline.commands.len()));
        if self.invalidation.is_none() || self.has_undelivered_replies() {
            return None;
        }
        self.invalidation.take().map(|(keys, _)| Effect::Invalidate(keys))
    }

    /// Removes the first unit, unless that has to be sent.
    #[inline]
    fn pop_answer(&mut self, forwarder: &mut Forwarder) -> Option<Effect> {
        let pipeline = &mut self.pipeline;
        if self.units.is_empty() {
            (self.phase, *pipeline) = (Phase::Idle, Pipeline::default());
            self.units.shrink_to(16);
            return Some(Effect::Finished);
        }
        let Unit { kind, range, db, .. } =
            self.units.pop_front_if(|it| !it.needs_leader() || pipeline.unblock.is_some())?;
        (self.phase, pipeline.split, pipeline.has_caching_override) = (Phase::Ready, None, false);
        let effect = match (kind, pipeline.unblock.take()) {
            (UnitKind::Answered(effect), _) => effect,
            (UnitKind::Local, _) => {
                let command = pipeline.commands.slice(range);
                Effect::Run { command, db, follows_failure: pipeline.has_failed }
            }
            (_, Some(UnblockReason::Timeout)) => Effect::NullArray,
            (_, Some(UnblockReason::Error(error))) => Effect::Error(error),
            _ if pipeline.is_blocked || forwarder.is_draining() => Effect::CloseAfterReplies,
            _ => Effect::Withdrawn,
        };
        if matches!(effect, Effect::Fail(_)) {
            pipeline.has_failed = true;
            forwarder.stats.failed_commands += 1;
        }
        if pipeline.is_watch && matches!(effect, Effect::Fail(_) | Effect::Error(_)) {
            self.watch.get_or_insert_default().has_failed = true;
        }
        Some(effect)
    }

    fn answer_first(&mut self, effect: Effect) {
        (self.units[0].kind, self.pipeline.split) = (UnitKind::Answered(effect), None);
    }

    /// Replaces the pops from index `first` on, none of which has run, with their return to the
    /// connection.
    #[cold]
    fn return_pops(&mut self, first: usize) {
        let (start, count) = (self.units[first].range.start, self.units.len() - first);
        let commands = self.pipeline.commands.slice(start..);
        self.units.truncate(first + 1);
        let unit = &mut self.units[first];
        unit.kind = UnitKind::Answered(Effect::Return { commands, count });
        (unit.range, unit.is_sent) = (start..start, false);
    }

    #[cold]
    fn recheck_permissions(&mut self, forwarder: &Forwarder, env: &impl Environment) {
        self.pipeline.acl_version = forwarder.acl_version;
        for unit in self.units.iter_mut().filter(|it| !matches!(it.kind, UnitKind::Answered(_))) {
            if let Some(error) = env.denial(&self.pipeline.commands[unit.range.clone()]) {
                unit.kind = UnitKind::Answered(Effect::Error(error));
            }
        }
    }

    /// Lets a held client try again, or fails its held units and returns true if it has been held
    /// for `timeout`.
    pub fn retry(&mut self, forwarder: &mut Forwarder, now: Instant, timeout: Duration) -> bool {
        // A leader may still execute a request on a current stream.
        let has_timed_out = self.requests.iter().all(|it| it.is_in_doubt)
            && self.pipeline.held_since.is_some_and(|since| now - since >= timeout);
        if has_timed_out {
            (self.pipeline.has_timed_out, self.pipeline.held_since) = (true, None);
            if self.pipeline.interrupted.take().is_some() {
                // The units of a transaction need not all depend on the shard.
                self.sent_units().for_each(|unit| unit.is_sent = false);
                self.phase = Phase::Ready;
            }
            self.abandon_sent_units(forwarder);
        } else if matches!(self.phase, Phase::Held(shard) if forwarder.stream(shard).is_some()) {
            self.phase = Phase::Ready;
        }
        has_timed_out
    }

    /// Fails all units, and abandons the requests in doubt.
    fn time_out(&mut self, forwarder: &mut Forwarder) {
        self.abandon_sent_units(forwarder);
        self.units.iter_mut().for_each(|unit| unit.fail(Failure::NotExecuted));
    }

    /// Like [`Client::time_out`], but the units for other shards remain.
    fn abandon_sent_units(&mut self, forwarder: &mut Forwarder) {
        let may_have_run = self.is_in_flight() || self.has_executed_part();
        for unit in self.units.iter_mut().filter(|unit| unit.is_sent) {
            let is_unknown = may_have_run && unit.kind.writes();
            forwarder.has_unfenced_write |= is_unknown
                && self.requests.iter().any(|it| it.is_in_doubt && it.shard == forwarder.own_shard);
            unit.fail(if is_unknown { Failure::OutcomeUnknown } else { Failure::NotExecuted });
        }
        self.requests.retain(|it| !it.is_in_doubt);
    }

    /// Refuses an [`Effect::Reserve`]. The command discards its parts, and starts again at
    /// [`Client::resume`].
    pub fn postpone(&mut self) {
        if let Some(split) = &mut self.pipeline.split {
            split.restart();
            self.phase = Phase::Postponed;
        }
    }

    /// Continues a postponed command, or answers it with `error`. Returns false if there is none.
    pub fn resume(&mut self, error: Option<CommandError>) -> bool {
        let is_postponed = self.phase == Phase::Postponed;
        if is_postponed {
            self.phase = Phase::Ready;
            error.into_iter().for_each(|error| self.units[0].fail(Failure::Other(error)));
        }
        is_postponed
    }

    /// Ends the blocking command unless it has been served. Returns false if there is none. The
    /// client need not be polled.
    pub fn unblock(&mut self, forwarder: &mut Forwarder, reason: UnblockReason) -> bool {
        if self.blocking_command().is_none() {
            return false;
        }
        if self.pipeline.unblock.is_none()
            && let Some(stream) = self.requests.first().and_then(|it| forwarder.stream(it.shard))
        {
            let reason = Some(match &reason {
                UnblockReason::Timeout => Reason::Timeout(true),
                UnblockReason::Error(error) => Reason::Error(error.as_str().to_owned()),
                _ => Reason::Disconnected(true),
            });
            stream.unblock_early(self.id, wire::Unblock { reason: reason.clone() });
            stream.send(self.id, Body::Unblock(wire::Unblock { reason }));
        }
        if self.phase == Phase::Parked {
            forwarder.coordinator.stop_waiting(self.id);
        } else if self.is_submitted && reason != UnblockReason::Timeout {
            if self.pipeline.is_blocked {
                forwarder.coordinator.cancel(self.id);
            } else {
                // A client that has closed only its side still gets an element that is there.
                forwarder.coordinator.cancel_if_slow(self.id);
            }
        }
        self.pipeline.unblock.get_or_insert(reason);
        true
    }

    /// Drops all commands, and has the proxies removed.
    pub fn disconnect(&mut self, forwarder: &mut Forwarder) {
        forwarder.set_held(self.id, None);
        if self.is_submitted || self.is_waiter {
            forwarder.coordinator.cancel(self.id);
            forwarder.coordinator.stop_waiting(self.id);
        }
        for proxy in std::mem::replace(self, Client::new(self.id)).proxies {
            if let Some(stream) = forwarder.stream(proxy.shard) {
                stream.unblock_early(self.id, wire::Unblock::default());
                stream.send(self.id, Body::Closed(wire::Closed {}));
            }
        }
    }

    #[inline]
    pub fn status(&self) -> Status {
        match self.phase {
            Phase::Idle => Status::Idle,
            Phase::Throttled => Status::Throttled,
            _ if self.pipeline.is_blocked => Status::Blocked,
            _ if self.is_held() || !self.is_in_flight() => Status::Held,
            _ => Status::Sent { may_block: self.blocking_command().is_some() },
        }
    }

    /// Whether it waits for a leader.
    #[inline]
    pub fn is_held(&self) -> bool {
        matches!(self.phase, Phase::Held(_)) || self.requests.iter().any(|it| it.is_in_doubt)
    }

    /// Whether a leader may have executed a command whose reply has not arrived.
    #[inline]
    pub fn is_in_flight(&self) -> bool {
        self.is_submitted || !self.requests.is_empty()
    }

    fn has_executed_part(&self) -> bool {
        self.pipeline.split.as_ref().is_some_and(|split| split.bytes() > 0)
    }

    fn has_undelivered_replies(&self) -> bool {
        let has_reply =
            |unit: &Unit| matches!(unit.kind, UnitKind::Answered(_)) && !unit.range.is_empty();
        self.is_submitted || self.has_executed_part() || self.units.iter().any(has_reply)
    }

    /// When its units were dispatched.
    pub fn started_at(&self) -> Option<Instant> {
        self.pipeline.started_at
    }

    /// Returns the encoded command if the client waits for a blocking one.
    #[inline]
    pub fn blocking_command(&self) -> Option<&[u8]> {
        let unit = self.units.front().filter(|it| matches!(it.kind, UnitKind::Blocking { .. }))?;
        self.pipeline.commands.get(unit.range.clone())
    }

    pub fn watch(&self) -> Option<&Watch> {
        self.watch.as_ref()
    }

    /// Forgets the watched keys. The leader does so at the start of the next pipeline.
    pub fn unwatch(&mut self) {
        self.watch = None;
    }

    /// Whether the leader has watched keys during the pipeline that is being collected.
    pub fn keeps_watches(&self) -> bool {
        !self.pipeline.watched.is_empty()
    }

    #[inline]
    pub fn memory_usage(&self) -> usize {
        self.pipeline.split.as_ref().map_or(0, |split| split.bytes())
            + self.buffer.capacity()
            + size_class(self.pipeline.commands.len())
            + self.units.capacity() * size_of::<Unit>()
    }
}

#[cfg(test)]
impl Client {
    pub(super) fn check_invariants(&self, forwarder: &Forwarder) {
        // A new stream asks only for the requests of the clients that the forwarder lists.
        assert_eq!(self.is_held(), forwarder.held.contains_key(&self.id));
        assert_eq!(self.phase == Phase::Idle, self.units.is_empty());
        for request in &self.requests {
            assert_eq!(request.is_in_doubt, !forwarder.is_connected(request.shard));
        }
    }
}
