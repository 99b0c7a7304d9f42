//! Matches responses with a client's units, and settles the requests of streams that have ended.

use bytes::Bytes;
use quoris_engine::sessions::{RequestId, SMALL_REPLY_BYTES};
use quoris_engine::transactions::request_id;
use quoris_engine::{Args, CommandError};
use quoris_proto::forwarding::leader_message::Body;
use quoris_proto::forwarding::{self as wire, gateway_message};
use quoris_resp::{Writer, split_reply};
use quoris_shard_api::parse_spans;
use quoris_topology::ShardId;

use super::{Client, Phase, Request};
use crate::gateway::unit::{Effect, Failure, Unit, UnitKind};
use crate::gateway::{Forwarder, Settlement};

/// Once the keys of deferred invalidations take more memory, all keys are invalidated instead.
const INVALIDATION_BYTES_MAX: usize = 64 << 10;

impl Client {
    /// Handles a message from the leader of `shard`.
    #[inline]
    pub fn on_message(&mut self, forwarder: &mut Forwarder, shard: ShardId, body: Body) {
        match body {
            Body::Response(response) => self.on_response(forwarder, shard, response),
            Body::Blocked(wire::Blocked { command }) if self.blocking_command().is_some() => {
                self.on_blocked(&command);
            }
            Body::Stopped(wire::Stopped { position, error }) => {
                if let Some(unit) = self.sent_units().nth(position as usize) {
                    unit.fail(Failure::Other(CommandError::text(error)));
                }
                // Nothing is left in doubt, and a leader that reloads closes its own clients.
                if !self.units.iter().any(Unit::needs_leader) {
                    self.take_request(shard);
                }
            }
            Body::Invalidation(invalidation) => self.invalidate(&invalidation.keys),
            Body::Closed(_) => self.phase = Phase::Closing,
            _ => {}
        }
    }

    /// A `rewritten` command that is not empty replaces the blocking one.
    pub(super) fn on_blocked(&mut self, rewritten: &[u8]) {
        if self.units.get(1).is_some_and(|it| !it.range.is_empty()) {
            self.return_pops(1);
        }
        if !rewritten.is_empty() {
            // A copy, so that the buffer of the whole frame can be freed.
            self.pipeline.commands = Bytes::copy_from_slice(rewritten);
            self.units[0].range = 0..rewritten.len();
        }
        (self.pipeline.held_since, self.pipeline.is_blocked) = (None, true);
        self.pipeline.has_timed_out = false;
    }

    fn on_response(&mut self, forwarder: &mut Forwarder, shard: ShardId, response: wire::Response) {
        let Some((request, stream)) = self.take_request(shard).zip(forwarder.stream(shard)) else {
            return;
        };
        debug_assert!(!request.is_in_doubt, "a stream settles requests before it has responses");
        if response.needs_transaction {
            let first = split_reply(&response.replies);
            let answered = std::iter::successors(first, |(_, rest)| split_reply(rest)).count();
            self.sent_units().nth(answered).into_iter().for_each(|it| it.needs_transaction = true);
        } else if response.replies.is_empty() {
            if response.is_locked {
                // A timeout must not fail the other units, which may need no such lock.
                self.sent_units().skip(1).for_each(|unit| unit.is_sent = false);
            }
            return self.wait_for(shard);
        }
        if response.log_index > 0 && response.replies.len() > SMALL_REPLY_BYTES {
            stream.send(self.id, gateway_message::Body::Release(request.number));
        }
        if let UnitKind::Watch = self.units[0].kind
            && response.replies.starts_with(b"+")
        {
            let command = &self.pipeline.commands[self.units[0].range.clone()];
            let (spans, is_first_part) = (parse_spans(command), !self.has_executed_part());
            let (watch, args) = (self.watch.get_or_insert_default(), Args::new(command, &spans));
            args.from(1).take_while(|_| is_first_part).for_each(|key| watch.add_key(key));
            if !self.pipeline.watched.contains(&shard) {
                self.pipeline.watched.push(shard);
                watch.epochs.push((shard, stream.epoch));
            }
        }
        self.store_replies(request, response.replies);
    }

    /// Stores the replies to the first units of `request`.
    fn store_replies(&mut self, request: Request, replies: Bytes) {
        self.pipeline.held_since = None;
        self.pipeline.failed_leaders.retain(|shard| *shard != request.shard);
        if request.is_part {
            return self
                .pipeline
                .split
                .iter_mut()
                .for_each(|it| it.on_reply(request.shard, &replies));
        }
        self.answer_sent_units(replies);
    }

    #[inline]
    pub(super) fn answer_sent_units(&mut self, mut replies: Bytes) {
        self.pipeline.divisions = self.pipeline.divisions.saturating_sub(1);
        // The replies to leading commands are delivered in one piece.
        let (mut rest, mut count) = (&replies[..], 0);
        let is_plain = |it: &Unit| {
            it.is_sent
                && matches!(it.kind, UnitKind::Read | UnitKind::Write | UnitKind::Blocking { .. })
        };
        while self.units.get(count).is_some_and(is_plain)
            && let Some((_, following)) = split_reply(rest)
        {
            (rest, count) = (following, count + 1);
        }
        if count > 0 {
            let bytes = replies.split_to(replies.len() - rest.len());
            self.units.drain(..count - 1);
            self.units[0].kind = UnitKind::Answered(Effect::Replies { bytes, count });
            self.units[0].is_sent = false;
        }
        for unit in self.units.iter_mut().filter(|unit| unit.is_sent) {
            if replies.is_empty() {
                return;
            }
            let reply = match (&unit.kind, split_reply(&replies)) {
                // `DEBUG PROTOCOL` can add a push message to its reply.
                (UnitKind::Node, _) => std::mem::take(&mut replies),
                (_, Some((reply, _))) => replies.split_to(reply.len()),
                (_, None) => return self.phase = Phase::Closing,
            };
            unit.answer(reply);
        }
    }

    /// Queues an invalidation of `keys`, or of all keys if there are none.
    fn invalidate(&mut self, keys: &[Bytes]) {
        let is_everything = |(keys, bytes): &(Vec<Bytes>, usize)| {
            keys.is_empty() || *bytes > INVALIDATION_BYTES_MAX
        };
        if keys.is_empty() || self.invalidation.as_ref().is_some_and(is_everything) {
            self.invalidation = Some((Vec::new(), 0));
        } else {
            let (pending, bytes) = self.invalidation.get_or_insert_default();
            pending.extend(keys.iter().map(|key| Bytes::copy_from_slice(key)));
            *bytes += size_of_val(keys) + keys.iter().map(Bytes::len).sum::<usize>();
        }
    }

    pub fn on_stream_lost(&mut self, shard: ShardId) {
        self.proxies.retain(|proxy| proxy.shard != shard);
        if self.pipeline.split.as_mut().is_some_and(|split| split.skip(shard)) {
            self.take_request(shard);
            self.stop_waiting_for(shard);
        }
        self.requests.iter_mut().for_each(|it| it.is_in_doubt |= it.shard == shard);
        self.invalidate(&[]);
    }

    /// The request whose outcome the next stream to `shard` must report.
    pub fn request_in_doubt(&self, shard: ShardId) -> Option<wire::RequestId> {
        let request = self.requests.iter().find(|it| it.shard == shard && it.is_in_doubt)?;
        Some(wire::RequestId { client: self.id, number: request.number })
    }

    /// Settles the request in doubt on the shard that has a new stream. `is_fatal` tells whether a
    /// leader has reported a request as the cause of a stall or panic.
    pub fn settle(
        &mut self,
        forwarder: &mut Forwarder,
        settlement: &Settlement,
        is_fatal: impl Fn(RequestId) -> bool,
    ) {
        let Settlement { shard, ref records, has_leader_failed, is_expired, .. } = *settlement;
        debug_assert!(
            self.requests.iter().all(|it| it.shard != shard || it.is_in_doubt),
            "the client has learned that the previous stream has ended"
        );
        if !is_expired {
            // The old leader tracked the keys of recovered replies, and nothing tracked broadcast
            // prefixes in between.
            self.invalidate(&[]);
            self.stop_waiting_for(shard);
        }
        if let Some(it) = self.pipeline.interrupted.take_if(|it| it.shard == shard)
            && !self.is_in_flight()
        {
            if is_fatal(request_id(it.id)) {
                self.fail_sent_units(if it.was_merged {
                    &Failure::NotExecuted
                } else {
                    &Failure::Fatal
                });
            } else if has_leader_failed {
                self.on_leader_failed(shard);
            }
        }
        let is_settled = |it: &mut Request| it.is_in_doubt && it.shard == settlement.shard;
        let Some(request) = self.requests.extract_if(.., is_settled).next() else { return };
        match records.get(&(self.id, request.number)) {
            Some(record) => {
                forwarder.stats.recovered_requests += 1;
                let replies = self.group_replies(record);
                self.store_replies(request, replies.into());
            }
            None if is_expired && self.units.iter().any(|unit| unit.kind.writes()) => {
                self.phase = Phase::Closing;
            }
            None if matches!(self.units[0].kind, UnitKind::Node) => {
                self.units[0].fail(Failure::OutcomeUnknown);
            }
            None => {}
        }
        if is_fatal(RequestId { client: self.id, number: request.number }) {
            self.fail_sent_units(&Failure::Fatal);
        } else if has_leader_failed {
            self.on_leader_failed(shard);
        }
    }

    fn on_leader_failed(&mut self, shard: ShardId) {
        // A command that has blocked has run without harm, and can outlive any number of leaders.
        if self.pipeline.is_blocked {
            return;
        }
        if self.pipeline.failed_leaders.contains(&shard) {
            self.fail_sent_units(&Failure::LeadersFailed);
        } else {
            self.pipeline.failed_leaders.push(shard);
        }
    }

    /// Converts stored replies, which are one per command, to one per unit. If they were not stored,
    /// fails the executed units instead.
    fn group_replies(&mut self, executed: &wire::Executed) -> Vec<u8> {
        let (mut grouped, mut stored) = (Vec::new(), executed.replies.as_deref());
        let mut reply = Writer::new(&mut grouped, self.pipeline.protocol);
        let mut commands_left = executed.command_count as usize;
        for unit in self.units.iter_mut().filter(|unit| unit.is_sent) {
            if commands_left == 0 {
                break;
            }
            let transaction =
                if let UnitKind::Transaction(it) = &unit.kind { Some(it) } else { None };
            let count = transaction.map_or(1, |transaction| transaction.command_count);
            commands_left = commands_left.saturating_sub(count);
            let rest =
                stored.and_then(|it| (0..count).try_fold(it, |it, _| Some(split_reply(it)?.1)));
            if let Some((stored, rest)) = stored.zip(rest) {
                transaction.inspect(|_| reply.array(count));
                reply.raw(&stored[..stored.len() - rest.len()]);
            } else {
                if transaction.is_some_and(|transaction| transaction.parts.is_some()) {
                    // Its node commands, such as `SELECT`, have not run.
                    self.phase = Phase::Closing;
                }
                unit.fail(Failure::ReplyLost);
            }
            stored = rest;
        }
        grouped
    }

    /// Fails the unexecuted units of a request that could stop the next leader.
    fn fail_sent_units(&mut self, failure: &Failure) {
        self.pipeline.failed_leaders.clear();
        let has_other_parts = self.has_executed_part() || self.is_in_flight();
        for unit in self.sent_units() {
            let is_partial = has_other_parts && unit.kind.writes();
            unit.fail(if is_partial { Failure::OutcomeUnknown } else { failure.clone() });
        }
    }

    /// Routes the commands for a removed shard again, whose stream is closed. Its writes in doubt can
    /// no longer be settled.
    pub fn on_shard_removed(&mut self, forwarder: &mut Forwarder, shard: ShardId) {
        if self.request_in_doubt(shard).is_some()
            && self.pipeline.split.as_ref().is_none_or(|it| !it.is_broadcast())
            && self.sent_units().any(|unit| unit.kind.writes())
        {
            self.time_out(forwarder);
        }
        self.take_request(shard);
        self.stop_waiting_for(shard);
    }

    pub(super) fn wait_for(&mut self, shard: ShardId) {
        if self.phase == Phase::Ready {
            self.phase = Phase::Held(shard);
        }
    }

    fn stop_waiting_for(&mut self, shard: ShardId) {
        if self.phase == Phase::Held(shard) {
            self.phase = Phase::Ready;
        }
    }

    fn take_request(&mut self, shard: ShardId) -> Option<Request> {
        let index = self.requests.iter().position(|it| it.shard == shard)?;
        Some(self.requests.swap_remove(index))
    }

    pub(super) fn sent_units(&mut self) -> impl Iterator<Item = &mut Unit> {
        self.units.iter_mut().filter(|unit| unit.is_sent)
    }
}
