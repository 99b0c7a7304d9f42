//! Receives the replies that the shard produces for batches and blocked clients, and reports their
//! commands to the statistics and the instrumentation.

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::Result;
use quoris_resp::Writer;
use quoris_shard_api::{Call, Outcome, Rejection, ReplySink, Writers};
use tokio::time::Instant;

use crate::clients::{LARGE_OUTPUT_BYTES, OUTPUT_PAUSE_BYTES};
use crate::command_timer::CommandTimer;
use crate::gateway::Gateway;
use crate::node_error;
use crate::observe::ExecutedCommand;
use crate::session::{Session, apply_reply_mode};
use crate::transactions::run_queued_node_command;

/// The gateway's [`ReplySink`].
pub struct Replies<'a> {
    gateway: &'a Rc<Gateway>,
    timer: CommandTimer<'a>,
    /// Collected only while a client has tracking enabled.
    writers: Writers,
}

impl<'a> Replies<'a> {
    #[inline]
    pub(crate) fn new(gateway: &'a Rc<Gateway>, now: Instant) -> Self {
        Replies {
            gateway,
            timer: CommandTimer::new(&gateway.stats, &gateway.instruments, now),
            writers: Writers::new(),
        }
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
    fn return_output(&mut self, session: &Session, output: Vec<u8>, effect_count: usize) {
        let (capacity, is_large) = (output.capacity(), output.len() > LARGE_OUTPUT_BYTES);
        self.gateway.clients.restore_output(session, output);
        if is_large {
            self.gateway.clients.count_output(session, capacity);
        }
        if self.gateway.tracking.is_on() {
            self.writers.push((effect_count, session.id));
        }
    }

    fn take_buffer(&mut self) -> Vec<u8> {
        self.gateway.clients.take_buffer()
    }

    fn recycle_buffer(&mut self, buffer: Vec<u8>) {
        self.gateway.clients.recycle_buffer(buffer);
    }

    fn send(&mut self, call: &Call<'_, Session>, reply: &[u8]) {
        self.gateway.clients.reply(call.client, |writer| writer.raw(reply));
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
    fn begin_call(&mut self, effect_count: usize) {
        if self.gateway.tracking.is_on() {
            self.gateway.tracking.begin_item(effect_count);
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
        run_queued_node_command(self.gateway, call.client, entry, call.args, output);
    }

    fn run_node_command_early(&mut self, call: &Call<'_, Session>, output: &mut Vec<u8>) {
        // A `SELECT` of this transaction has not reached the session yet.
        let db = call.client.options.db.replace(call.db);
        self.run_node_command(call, output);
        call.client.options.db.set(db);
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
                if call.client.tracks_reads.get() {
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
    }

    fn begin_transaction(&mut self, session: &Session) {
        session.in_exec.set(true);
    }

    fn end_transaction(&mut self, exec: &Call<'_, Session>) {
        exec.client.leave_exec();
        self.gateway.instruments.monitor_exec(exec.client, exec.command, exec.args);
    }

    #[inline]
    fn end_reply(&mut self, session: &Session, output: &mut Vec<u8>, reply_start: usize) {
        if output.len() != reply_start {
            apply_reply_mode(session, output, reply_start);
        }
    }

    #[inline]
    fn finish(mut self, batch: Option<(usize, Instant)>) -> Writers {
        self.timer.flush();
        if let Some((call_count, received_at)) = batch {
            let latency = self.timer.last_read_at().saturating_duration_since(received_at);
            self.gateway.stats.record_commit(call_count as u64, latency);
        }
        self.gateway.tracking.end_items();
        self.writers
    }
}
