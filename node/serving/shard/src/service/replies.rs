//! Passes the replies of a batch to the frontend in order, whether the batch is being applied, was
//! executed before its proposal, or has failed.

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::effects::Effect;
use quoris_engine::spec::Flags;
use quoris_engine::{Engine, Result};
use quoris_resp::Writer;
use quoris_shard_api::{Call, Client, Frontend, ItemKind, Outcome, ReplySink, is_null_reply};
use quoris_types::latency::Stage;
use tokio::time::Instant;

use super::batch::ItemResult;
use super::{Batch, Service};

/// A position in the items of a batch, and the output of the client there.
pub(super) struct Replies<'a, F: Frontend> {
    pub(super) service: &'a Service<F>,
    pub(super) frontend: &'a Rc<F>,
    pub(super) batch: &'a Batch<F>,
    pub(super) sink: F::Sink<'a>,
    /// The index of the next item and of the next client range.
    pub(super) next_item: usize,
    pub(super) next_range: usize,
    /// The current client, and the index after its last item.
    client: Option<&'a Rc<F::Client>>,
    client_end: usize,
    /// That client's output buffer, and the offset of the current reply in it.
    pub(super) output: Vec<u8>,
    pub(super) reply_start: usize,
    /// The number of the entry's effects that the frontend has received.
    reported_effects: usize,
    now_ms: u64,
    /// The transaction in progress, if any.
    exec: Option<ExecProgress<'a, F::Client>>,
}

/// Progress of a running transaction.
struct ExecProgress<'a, C> {
    exec: Call<'a, C>,
    /// Offset of the `EXEC` reply in the output buffer.
    reply_start: usize,
    /// Number of queued commands that have not run yet.
    remaining: u32,
}

impl<'a, F: Frontend> Replies<'a, F> {
    #[inline]
    pub(super) fn new(service: &'a Service<F>, frontend: &'a Rc<F>, batch: &'a Batch<F>) -> Self {
        let now = Instant::now();
        Replies {
            service,
            frontend,
            batch,
            sink: frontend.reply_sink(now),
            next_item: 0,
            next_range: 0,
            client: None,
            client_end: 0,
            output: Vec::new(),
            reply_start: 0,
            reported_effects: 0,
            now_ms: service.clock.time_ms_at(now),
            exec: None,
        }
    }

    /// Returns the client of the next item, and switches to its output buffer if necessary. Must be
    /// called until it returns `None`. `on_switch` receives the index of the new client range.
    #[inline]
    pub(super) fn next_client(
        &mut self,
        on_switch: impl FnOnce(usize),
    ) -> Option<&'a Rc<F::Client>> {
        if self.next_item == self.client_end {
            if let Some(client) = self.client.take() {
                self.sink.return_output(client, std::mem::take(&mut self.output));
            }
            on_switch(self.next_range);
            let range = self.batch.client_ranges.get(self.next_range)?;
            self.next_range += 1;
            (self.client, self.client_end) = (Some(&range.client), range.end as usize);
            self.output = self.sink.take_output(&range.client);
        }
        self.client
    }

    /// Advances to the next item, which belongs to `client`.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    pub(super) fn next_call(&mut self, client: &'a Rc<F::Client>) -> Call<'a, F::Client> {
        let call = self.service.call(self.batch, client, &self.batch.items[self.next_item]);
        self.next_item += 1;
        self.reply_start = self.output.len();
        call
    }

    /// Starts an item of a committed batch, whose entry has had `effect_count` effects before it.
    #[inline]
    pub(super) fn begin_call(&mut self, client: &F::Client, effect_count: usize) {
        self.sink.begin_call(client, effect_count - self.reported_effects);
    }

    /// Reads inside a transaction use the entry's timestamp.
    #[inline]
    pub(super) fn read_time_ms(&self) -> u64 {
        if self.exec.is_some() { 0 } else { self.now_ms }
    }

    /// Ends a committed batch. Returns the number of effects that the frontend has received.
    #[inline]
    pub(super) fn finish(self) -> usize {
        let duration = self.sink.finish();
        // Scripts have run before the commit.
        if !self.batch.has_scripts {
            self.frontend.record_latency(Stage::Apply, duration);
        }
        self.reported_effects
    }

    /// Reports a command whose reply has been written, or blocks its client.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    pub(super) fn complete(
        &mut self,
        engine: &Engine,
        call: &Call<'_, F::Client>,
        ItemResult { result, would_block, duration }: ItemResult,
    ) {
        if !call.command.has(Flags::BLOCKING) || self.exec.is_some() {
            return self.sink.on_outcome(call, Outcome::Done { result, duration });
        }
        let is_served = if call.kind.is_logged() {
            !would_block
        } else {
            result.is_ok() && !is_null_reply(&self.output[self.reply_start..])
        };
        if self.complete_attempt(engine, call, is_served, result, duration) {
            self.output.truncate(self.reply_start);
        }
    }

    /// Handles the result of a blocking command. Returns true if its client is blocked, in which
    /// case the reply must be discarded.
    fn complete_attempt(
        &mut self,
        engine: &Engine,
        call: &Call<'_, F::Client>,
        is_served: bool,
        result: Result,
        duration: Option<Duration>,
    ) -> bool {
        let (service, client) = (self.service, call.client);
        if call.kind.is_retry() {
            if is_served {
                service.on_served(&mut self.sink, call, result, duration);
            } else {
                service.on_attempt_failed(client.id());
            }
            return !is_served;
        }
        let blocks =
            !is_served && result.is_ok() && call.command.may_block(&call.args) && client.is_open();
        let is_followed = is_served && service.blocked.advance_first_attempt(client.id());
        let arrival =
            if is_followed { None } else { service.blocked.end_first_attempt(client.id()) };
        if blocks {
            self.sink.on_outcome(call, Outcome::Blocked);
            service.block(engine, call, (Instant::now(), self.now_ms), arrival);
        } else {
            self.sink.on_outcome(call, Outcome::Done { result, duration });
        }
        blocks
    }

    /// Writes the reply of an item that has no command to run.
    #[inline]
    pub(super) fn write_fixed_reply(&mut self, call: &Call<'_, F::Client>) {
        let mut reply = Writer::new(&mut self.output, call.client.protocol());
        match call.kind {
            ItemKind::Exec(count) => reply.array(count as usize),
            _ => reply.raw(&call.args[0]),
        }
    }

    /// Runs a node command, after reporting the entry's earlier `effects`: a message must not
    /// overtake their notifications and invalidations. The engine must not be borrowed.
    pub(super) fn run_node_command(&mut self, call: &Call<'_, F::Client>, effects: &[Effect]) {
        let first = std::mem::replace(&mut self.reported_effects, effects.len());
        self.service.report_effects(self.frontend, &effects[first..], /* is_proposer */ true);
        if self.exec.is_none() {
            // Those for the client itself precede the reply.
            self.sink.return_output(call.client, std::mem::take(&mut self.output));
            self.output = self.sink.take_output(call.client);
            self.reply_start = self.output.len();
        }
        self.sink.start_timer(call);
        self.sink.run_node_command(call, &mut self.output);
        let duration = self.sink.stop_timer(call);
        self.sink.on_outcome(call, Outcome::Done { result: Ok(()), duration });
    }

    /// Ends the current item. Returns true if that completes a transaction, whose reply ends with
    /// that of its last command.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    pub(super) fn end_call(&mut self, call: &Call<'a, F::Client>) -> bool {
        let (output, reply_start) = (&mut self.output, self.reply_start);
        self.sink.end_call(call, output.len() - reply_start);
        if let ItemKind::Exec(remaining) = call.kind {
            self.exec = Some(ExecProgress { exec: Call { ..*call }, reply_start, remaining });
        } else if let Some(progress) = &mut self.exec {
            progress.remaining -= 1;
        } else {
            self.sink.end_reply(call, output, reply_start);
            self.sink.limit_output(call.client, output);
            return false;
        }
        let completed = self.exec.take_if(|progress| progress.remaining == 0);
        if let Some(progress) = &completed {
            self.sink.end_reply(&progress.exec, output, progress.reply_start);
        }
        self.sink.limit_output(call.client, output);
        completed.is_some()
    }
}
