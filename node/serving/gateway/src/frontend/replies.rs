//! Receives the replies that the shard produces for batches and blocked clients, and reports their
//! commands to the statistics and the instrumentation.

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::Result;
use quoris_resp::Writer;
use quoris_shard_api::{Call, ItemKind, Outcome, Rejection, ReplySink};
use tokio::time::Instant;

use crate::clients::{LARGE_OUTPUT_BYTES, OUTPUT_PAUSE_BYTES};
use crate::dispatch::flush;
use crate::gateway::Gateway;
use crate::observe::ExecutedCommand;
use crate::observe::command_timer::CommandTimer;
use crate::registry::node_error;
use crate::registry::{MultiRole, Pipelining};
use crate::session::{Session, apply_reply_mode};

/// The gateway's [`ReplySink`].
pub struct Replies<'a> {
    gateway: &'a Rc<Gateway>,
    started_at: Instant,
    timer: CommandTimer<'a>,
}

impl<'a> Replies<'a> {
    #[inline]
    pub(crate) fn new(gateway: &'a Rc<Gateway>, now: Instant) -> Self {
        let timer = CommandTimer::new(&gateway.stats, &gateway.instruments, now);
        Replies { gateway, started_at: now, timer }
    }

    #[inline]
    fn count_failure(&self, call: &Call<'_, Session>, result: Result) {
        if let Err(error) = result {
            self.gateway.stats.record_failed(call.command.command_index);
            self.gateway.stats.count_error(&error);
        }
    }
}

impl ReplySink<Session> for Replies<'_> {
    #[inline]
    fn take_output(&mut self, session: &Session) -> Vec<u8> {
        self.gateway.clients.take_output(session)
    }

    #[inline]
    fn return_output(&mut self, session: &Session, output: Vec<u8>) {
        let (capacity, is_large) = (output.capacity(), output.len() > LARGE_OUTPUT_BYTES);
        self.gateway.clients.restore_output(session, output);
        if is_large {
            self.gateway.clients.count_output(session, capacity);
        }
    }

    #[inline]
    fn limit_output(&mut self, session: &Session, output: &mut Vec<u8>) {
        if output.len() > OUTPUT_PAUSE_BYTES {
            self.gateway.clients.check_output(session, output);
        }
    }

    fn on_truncated_write(&mut self, session: &Session, buffered_bytes: usize) {
        self.gateway.clients.evict_for_oversized_reply(session, buffered_bytes);
    }

    #[inline]
    fn begin_call(&mut self, session: &Session, effect_count: usize) {
        if self.gateway.tracking.is_on() {
            self.gateway.tracking.begin_item(session.id, effect_count);
        }
    }

    #[inline]
    fn start_timer(&mut self, call: &Call<'_, Session>) {
        self.timer.before_item(call.kind, call.command);
    }

    #[inline]
    fn stop_timer(&mut self, call: &Call<'_, Session>) -> Option<Duration> {
        self.timer.after_item(call.kind, call.command)
    }

    fn run_node_command(&mut self, call: &Call<'_, Session>, output: &mut Vec<u8>) {
        let entry = self.gateway.registry.entry(call.command.command_index);
        // The session may lack an earlier `SELECT` of the transaction, or have a later one.
        let db = call.client.options.db.replace(call.db);
        self.gateway.run_at_delivery(call.client, entry, call.args, output);
        if entry.multi_role != MultiRole::Select {
            call.client.options.db.set(db);
        }
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    fn on_outcome(&mut self, call: &Call<'_, Session>, outcome: Outcome<'_>) {
        match outcome {
            Outcome::Done { result, duration } => {
                self.count_failure(call, result);
                self.gateway.after_command(&ExecutedCommand::of(call, duration));
            }
            // The slow log check happens when the client is served.
            Outcome::Blocked => self.gateway.after_command(&ExecutedCommand::of(call, None)),
            Outcome::Served { result, duration, original } => {
                self.count_failure(call, result);
                let executed = ExecutedCommand::of(call, duration);
                self.gateway
                    .instruments
                    .record_served(&ExecutedCommand { args: original, ..executed });
                if call.client.tracking.tracks_reads() {
                    self.gateway.tracking.track_read(&executed);
                }
            }
        }
    }

    fn reject(&mut self, call: &Call<'_, Session>, rejection: Rejection, output: &mut Vec<u8>) {
        let (gateway, session) = (self.gateway, call.client);
        if let Some(proxy) = session.proxy() {
            return proxy.with(|state, stream| state.on_rejected(stream, rejection, output));
        }
        if gateway.registry.entry(call.command.command_index).pipelining == Pipelining::AtDelivery {
            return self.run_node_command(call, output);
        }
        let error = match rejection {
            Rejection::Stopped(error) => error,
            Rejection::Unknown => node_error::OUTCOME_UNKNOWN,
            Rejection::NotAppended { redirect } => redirect
                .and_then(|(leader, slot)| {
                    let address = gateway
                        .routing
                        .routes()
                        .client_address(leader, session.endpoint.is_encrypted);
                    address.map(|(host, port)| node_error::moved(slot, &host, port))
                })
                .unwrap_or(node_error::TRY_AGAIN),
        };
        Writer::new(output, session.options.protocol.get()).error(error.as_str());
        gateway.stats.record_rejected(call.command.command_index);
        gateway.stats.count_error(&error);
    }

    #[inline]
    fn end_call(&mut self, call: &Call<'_, Session>, reply_bytes: usize) {
        self.gateway.instruments.record_reply_size(reply_bytes, &ExecutedCommand::of(call, None));
        if let ItemKind::Exec(_) = call.kind {
            call.client.multi.set_executing(true);
        }
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "the caller has already checked for `EXEC`")]
    fn end_reply(&mut self, call: &Call<'_, Session>, output: &mut Vec<u8>, reply_start: usize) {
        if matches!(call.kind, ItemKind::Exec(_)) && call.client.multi.is_executing() {
            call.client.leave_exec();
            self.gateway.instruments.monitor_exec(call.client, call.command, call.args);
        }
        flush::on_reply(self.gateway, call.client, output, reply_start);
        // `CLIENT REPLY SKIP` is complete without a reply.
        if output.len() != reply_start || call.kind == ItemKind::Node {
            apply_reply_mode(call.client, output, reply_start);
        }
    }

    #[inline]
    fn finish(mut self) -> Duration {
        self.timer.flush();
        self.gateway.tracking.end_items();
        self.timer.last_read_at().saturating_duration_since(self.started_at)
    }
}
