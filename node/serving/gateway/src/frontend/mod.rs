//! The gateway's implementation of [`Frontend`]: the callbacks through which the shard delivers
//! replies and events.

pub(crate) mod flush;
mod replies;

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::effects::Effect;
use quoris_engine::scripting::Caller;
use quoris_engine::{Interests, ReadParams, Result};
use quoris_forwarding::leader::Stream;
use quoris_resp::Protocol;
use quoris_shard_api::{
    BatchTimes, BatchTrace, Call, Client, ClientEvent, ClientId, CommandInfo, ForwardedRequest,
    Frontend, ServiceOptions, ShardEvent, UnblockReason,
};
use quoris_transactions::TransactionId;
use quoris_transactions::locks::LockId;
use quoris_transactions::participant::{Origin, StepReply};
use quoris_types::latency::Stage;
use tokio::time::Instant;

use self::replies::Replies;
use crate::dispatch::LOCKS;
use crate::forwarding::feed;
use crate::gateway::Gateway;
use crate::gateway::scripts::HeldCalls;
use crate::observe::ExecutedCommand;
use crate::pubsub::notifications::KeyEvent;
use crate::registry::node_error;
use crate::session::{CloseState, ConnectionState, HoldReason, Kind, Proxy, Session};

impl Client for Session {
    #[inline]
    fn id(&self) -> ClientId {
        self.id
    }

    #[inline]
    fn protocol(&self) -> Protocol {
        self.options.protocol.get()
    }

    #[inline]
    fn is_open(&self) -> bool {
        self.transport.close_state() == CloseState::Open
            && self.proxy().is_none_or(Proxy::is_attached)
    }

    fn is_reachable(&self) -> bool {
        self.proxy()
            .is_none_or(|proxy| proxy.stream.borrow().serves_blocked_clients(Instant::now()))
    }

    #[inline]
    fn is_closed(&self) -> bool {
        self.transport.close_state() == CloseState::Now
    }

    fn is_readonly(&self) -> bool {
        self.options.readonly.get()
    }

    fn tracks_reads(&self) -> bool {
        self.tracking.tracks_reads()
    }

    fn script_caller(&self) -> Option<Rc<Caller>> {
        self.script_caller()
    }

    #[inline]
    fn forwarded_request(&self) -> Option<ForwardedRequest> {
        self.proxy()?.state.borrow().request()
    }

    fn on_script_withdrawn(&self) {
        self.proxy().inspect(|proxy| proxy.state.borrow_mut().on_script_withdrawn());
    }

    fn on_pops_withdrawn(&self, commands: &[Vec<u8>]) {
        // The gateway of a proxy sends unanswered commands again.
        if self.proxy().is_none() && !self.is_closed() {
            self.return_pops(&commands.concat(), commands.len());
        }
    }
}

impl Frontend for Gateway {
    type Client = Session;
    type Sink<'a> = Replies<'a>;
    type ScriptCalls = HeldCalls;

    #[inline]
    fn options(&self) -> ServiceOptions {
        let config = self.config.borrow();
        ServiceOptions {
            syncs_every_batch: config.syncs_every_write(),
            script_time_limit: config.script_time_limit(),
        }
    }

    #[inline]
    fn interests(&self) -> Interests {
        let is_tracking = self.tracking.is_on();
        let notifications =
            self.notifications.is_enabled() || self.notifications.is_requested_remotely.get();
        Interests { touched: is_tracking, script_reads: is_tracking, notifications }
    }

    #[inline]
    fn read_params(
        &self,
        session: &Session,
        command: &CommandInfo,
        db: u16,
        now_ms: u64,
    ) -> ReadParams {
        self.read_params(session, command, db, now_ms)
    }

    fn reply_room_bytes(&self) -> usize {
        (self.clients.output_budget_bytes() / 2).saturating_sub(self.buffer_bytes())
    }

    fn make_room_for_reply(&self, session: &Session, bytes: usize) {
        // Its buffer can double.
        if 2 * bytes > self.clients.output_bytes_max() {
            self.clients.end_contention(session);
        }
    }

    fn expiry_cutoff_ms(&self, now_ms: u64) -> u64 {
        self.expiry_ms(now_ms)
    }

    #[inline]
    fn reply_sink(self: &Rc<Self>, now: Instant) -> Replies<'_> {
        Replies::new(self, now)
    }

    #[inline]
    fn on_client_event(&self, session: &Rc<Session>, event: ClientEvent) {
        match event {
            ClientEvent::BatchAnswered { log_index } => {
                if let Some(index) = log_index {
                    session.writes.record_index(index);
                }
                self.resume_after_batch(session);
            }
            ClientEvent::Blocked { memory_bytes } => {
                let memory_bytes = u32::try_from(memory_bytes).unwrap_or(u32::MAX);
                session.set_state(ConnectionState::Blocked { memory_bytes });
                session.transport.wake_if_stalled();
            }
            ClientEvent::Unblocked(reason) => self.resume_blocked_client(session, reason),
        }
    }

    #[inline]
    fn on_event(&self, event: ShardEvent) {
        match event {
            ShardEvent::FlushNeeded => self.clients.flusher.wake(),
            ShardEvent::ProposalSettled => self.parked.resume_in_flight(),
            ShardEvent::ScriptYielded if self.busy_error(Instant::now()).is_none() => {}
            ShardEvent::ScriptYielded | ShardEvent::ScriptEnded => {
                self.parked.resume_after_script()
            }
            ShardEvent::StateReplaced => {
                self.redis_replicas.restart();
                self.tracking.invalidate_all();
                self.close_standalone_subscribers(|_| true);
                self.pubsub.backlog.borrow_mut().discard_through(self.service.applied_index());
                feed::report_delivery(self);
            }
            ShardEvent::LeadershipLost => {
                self.close_inbound_streams();
                self.tracking.invalidate_all();
            }
            ShardEvent::SlotsMigrated if !self.tracking.is_on() => {}
            ShardEvent::SlotsMigrated => self.tracking.invalidate_all(),
            ShardEvent::RaftStateChanged => self.on_leader_change(),
            ShardEvent::BlockedWithoutLeader => self.redirect_blocked_clients(),
            ShardEvent::ReplicationStreamChanged => self.redis_replicas.restart(),
        }
    }

    fn on_locks_available(&self, client: ClientId) -> bool {
        self.clients.get_any(client).is_some_and(|session| session.resume(&LOCKS))
    }

    fn on_step_reply(&self, origin: Origin, id: TransactionId, reply: StepReply) {
        self.with_stream(origin, |stream| stream.send_step_reply(id, reply));
    }

    fn on_key_changed(&self, origin: Origin, key: LockId) {
        self.with_stream(origin, |stream| stream.send_key_changed(key));
    }

    #[inline]
    fn replicate(&self, stream_bytes: &[u8]) {
        self.redis_replicas.feed(stream_bytes);
    }

    #[inline]
    fn invalidate_caches(&self, effects: &[Effect]) {
        if self.tracking.is_on() {
            self.tracking.invalidate(effects);
        }
    }

    fn publish_effect(&self, effect: &Effect, is_proposer: bool) {
        match effect {
            Effect::Notify { class, event, db, key, subkeys, .. } => {
                let event = KeyEvent { name: event, db: *db, key, subkeys };
                self.notifications.notify(*class, event);
                if self.notifications.is_requested_remotely.get() {
                    feed::notify(self, *class, event);
                }
            }
            Effect::Publish { channel, message, sharded } => {
                let kind = if *sharded { Kind::Shard } else { Kind::Channel };
                let proposed_at = self.service.applied_index().filter(|_| is_proposer);
                self.pubsub.publish_logged(kind, (channel, message), proposed_at);
                feed::publish(self, kind, (channel, message));
                feed::report_delivery(self);
            }
            _ => {}
        }
    }

    fn begin_script(self: &Rc<Self>, call: &Call<'_, Session>, is_speculative: bool) {
        if !is_speculative {
            self.instruments.monitor_script(&ExecutedCommand::of(call, None));
        }
        self.enter_script(call.client, is_speculative.then(HeldCalls::default));
    }

    fn suspend_script(&self, wait: impl FnOnce()) {
        self.script_hooks.suspend(wait);
    }

    fn end_script(&self, call: &Call<'_, Session>, result: &Result) -> Option<HeldCalls> {
        self.exit_script(call.command.command_index, result)
    }

    fn on_script_committed(
        &self,
        call: &Call<'_, Session>,
        calls: HeldCalls,
        read_keys: &[Vec<u8>],
    ) {
        self.instruments.monitor_script(&ExecutedCommand::of(call, None));
        calls.report(self, call.client);
        if call.client.tracking.tracks_reads() {
            self.tracking.track_script_reads(call.client, read_keys);
        }
    }

    #[inline]
    fn record_latency(&self, stage: Stage, duration: Duration) {
        self.stats.record_latency(stage, duration);
    }

    #[inline]
    fn on_batch_proposed(&self) -> Option<BatchTimes> {
        self.instruments.traces.on_batch_proposed()
    }

    fn trace_batch<'a, T>(
        &self,
        trace: BatchTrace,
        calls: impl Iterator<Item = Call<'a, Session>>,
        answer: impl FnOnce() -> T,
    ) -> T {
        self.instruments.traced(trace, calls, answer)
    }
}

impl Gateway {
    fn with_stream(&self, origin: Origin, send: impl FnOnce(&mut Stream)) {
        let streams = self.inbound_streams.borrow();
        let stream = streams.get(&origin.session).map(|it| it.borrow_mut());
        if let Some(mut stream) = stream.filter(|it| it.origin() == origin && !it.is_closed()) {
            send(&mut stream);
        }
    }

    /// Resumes a connection whose batch has been answered. If the client has blocked meanwhile, only
    /// sends the replies to its earlier commands.
    #[inline]
    fn resume_after_batch(&self, session: &Rc<Session>) {
        match session.state() {
            ConnectionState::Batch if session.transport.is_held_for(HoldReason::Flush) => {
                session.set_state(ConnectionState::AsyncCommand { completes_after_eof: true });
                session.transport.wake();
            }
            ConnectionState::Batch | ConnectionState::FirstAttempt if !session.is_closed() => {
                session.set_state(ConnectionState::Ready)
            }
            ConnectionState::Blocked { .. } if session.transport.output_bytes() > 0 => {}
            _ => return,
        }
        self.clients.flusher.mark_dirty(session);
    }

    /// Resumes a blocked client. Without a reason it was served; otherwise this writes its reply.
    fn resume_blocked_client(&self, session: &Rc<Session>, reason: Option<UnblockReason>) {
        let reason = match (session.proxy(), reason) {
            (Some(proxy), Some(UnblockReason::OutcomeUnknown)) => {
                return proxy.stream.borrow_mut().close();
            }
            // After an empty response, the gateway closes its client only if the command has blocked.
            (Some(proxy), Some(UnblockReason::Disconnected)) => {
                proxy.with(|state, stream| state.on_blocked(stream, None));
                None
            }
            // After an empty response, the gateway sends the command again.
            (Some(_), Some(UnblockReason::RoleChange)) => None,
            (Some(_), Some(UnblockReason::Error(error))) if node_error::is_redirection(&error) => {
                None
            }
            (_, reason) => reason,
        };
        let closes =
            matches!(reason, Some(UnblockReason::RoleChange | UnblockReason::Disconnected));
        let error = match reason {
            None | Some(UnblockReason::Disconnected) => None,
            Some(UnblockReason::Timeout) => {
                #[expect(
                    clippy::redundant_closure_for_method_calls,
                    reason = "generic over the lifetime"
                )]
                self.clients.reply(session, |reply| reply.null_array());
                None
            }
            Some(UnblockReason::Error(error)) => Some(error),
            Some(UnblockReason::OutcomeUnknown) => Some(node_error::OUTCOME_UNKNOWN),
            // The connection closes too, so that the client looks for the new leader.
            Some(UnblockReason::RoleChange) => Some(node_error::UNBLOCKED_BY_ROLE_CHANGE),
        };
        if let Some(error) = error {
            self.clients.reply(session, |reply| reply.error(error.as_str()));
            self.stats.count_error(&error);
        }
        if closes {
            session.transport.close_after_reply();
        }
        if matches!(session.state(), ConnectionState::Blocked { .. }) {
            session.set_state(ConnectionState::Ready);
        }
        if session.input_bytes() > 0 {
            session.input.set_has_commands(true);
        }
        self.clients.flusher.mark_dirty(session);
    }
}
