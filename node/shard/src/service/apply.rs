//! Answers a committed batch that this node proposed.
//!
//! [`Service::run_batch`] feeds its items to the engine's apply loop without parsing them again.
//! They write their replies directly to the output buffers of their clients. The entry is suspended
//! around a node command, such as `INFO` in a transaction, which may query the shard.
//!
//! A batch with scripts was executed before it was proposed. [`Service::deliver_batch`] hands out
//! its stored results instead.

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::effects::{Effect, Effects};
use quoris_engine::sessions::RequestMarker;
use quoris_engine::spec::Flags;
use quoris_engine::{
    Engine, EntryApplier, EntrySource, PREFETCH_BATCH, PrefetchTarget, Result, Stamp, Step,
};
use quoris_resp::{Protocol, Writer};
use quoris_shard_api::{
    Call, Client, Frontend, ItemKind, Outcome, ReplySink, Writers, is_null_reply,
};
use tokio::time::Instant;

use super::batch::{Execution, Item, ItemResult};
use super::{Batch, Service};
use crate::clients::Clients as _;

impl<F: Frontend> Service<F> {
    /// Applies a batch and appends the replies to its clients' outputs. Returns the effects of the
    /// entry and which client caused them.
    pub(super) fn run_batch(&self, stamp: Stamp, batch: &Batch<F>) -> (Effects, Writers) {
        let frontend = self.frontend();
        let mut source = BatchSource::new(Replies::new(self, &frontend, batch));
        let mut engine = self.engine.borrow_mut();
        let mut entry = engine.begin_entry(stamp, self.interests());
        loop {
            entry.run_steps(&mut source);
            let Some(Running::Item(call)) = source.running.take() else { break };
            let suspended = entry.suspend();
            drop(engine);
            source.replies.run_node_command(&call, &mut source.output);
            source.end_item(&call);
            engine = self.engine.borrow_mut();
            entry = engine.resume(suspended);
        }
        let writers = source.replies.finish();
        (entry.finish(), writers)
    }

    /// Appends the replies of a batch that has been executed to its clients' outputs, and runs its
    /// remaining node commands. Publishes the messages among the entry's `effects` in order with
    /// those commands. Returns which client caused which effects.
    pub(super) fn deliver_batch(
        &self,
        batch: &Batch<F>,
        execution: Execution<F::ScriptCalls>,
        effects: &[Effect],
    ) -> Writers {
        let frontend = self.frontend();
        let mut replies = Replies::new(self, &frontend, batch);
        let (mut executed_items, mut effect_count) = (execution.items.into_iter(), 0);
        for ((client, items), stored) in batch.clients().zip(execution.replies) {
            let (mut output, mut stored_start) = (replies.sink.take_output(client), 0);
            for (item, executed) in batch.items[items].iter().zip(&mut executed_items) {
                replies.sink.begin_call(effect_count);
                let reply_start = output.len();
                // The replies of a client that was evicted have been discarded.
                let reply = stored.get(stored_start..executed.reply_end).unwrap_or_default();
                let limit = self.accountant.output_bytes_max();
                let mut writer = Writer::new(&mut output, client.protocol()).with_limit(limit);
                if reply.len() <= writer.remaining() {
                    writer.raw(reply);
                } else {
                    replies.sink.on_truncated_write(client, reply_start);
                }
                for effect in &effects[effect_count..executed.effect_count] {
                    frontend.publish_effect(effect, /* is_proposer */ true);
                }
                (stored_start, effect_count) = (executed.reply_end, executed.effect_count);
                let call = self.call(batch, client, item);
                if let Some((calls, read_keys)) = executed.script {
                    frontend.on_script_committed(&call, calls, &read_keys);
                }
                match executed.result {
                    Some(result) => {
                        // Exclusive, so that no notification is derived from the batch's final state.
                        let engine = self.engine.borrow_mut();
                        replies.complete(&engine, &call, result, (&mut output, reply_start));
                    }
                    None if item.kind == ItemKind::Node => {
                        replies.run_node_command(&call, &mut output)
                    }
                    None => write_fixed_reply(&call, &mut output),
                }
                replies.end_call(&call, &mut output, reply_start);
            }
            replies.sink.recycle_buffer(stored);
            replies.sink.return_output(client, output, effect_count);
        }
        replies.finish()
    }
}

/// Writes the reply of an item that has no command to run.
pub(super) fn write_fixed_reply<C: Client>(call: &Call<'_, C>, output: &mut Vec<u8>) {
    let mut reply = Writer::new(output, call.client.protocol());
    match call.kind {
        ItemKind::ReadyReply => reply.raw(&call.args[0]),
        ItemKind::Exec(count) => reply.array(count as usize),
        _ => {}
    }
}

/// The items of a batch as the steps of its entry. It interrupts the entry at a node command, which
/// is then the running item.
struct BatchSource<'a, F: Frontend> {
    replies: Replies<'a, F>,
    /// The index of the next item, of the next client range and of the next internal command.
    next_item: usize,
    next_range: usize,
    next_internal: usize,
    /// The client whose items are running, and the index after its last one.
    client: Option<&'a Rc<F::Client>>,
    client_end: usize,
    /// That client's output buffer, and the offset of the current reply in it.
    output: Vec<u8>,
    reply_start: usize,
    /// The limit of an output buffer for the replies to writes.
    output_bytes_max: usize,
    running: Option<Running<'a, F::Client>>,
    /// The last item has completed a transaction, which the engine has yet to learn.
    ends_transaction: bool,
    /// The request whose replies the engine is recording.
    request: Option<RequestMarker>,
    discarded_reply: Vec<u8>,
}

enum Running<'a, C> {
    Item(Call<'a, C>),
    /// A command that the shard has added, and that has no client.
    Internal,
}

impl<'a, F: Frontend> BatchSource<'a, F> {
    #[inline]
    fn new(replies: Replies<'a, F>) -> Self {
        BatchSource {
            output_bytes_max: replies.service.accountant.output_bytes_max(),
            replies,
            next_item: 0,
            next_range: 0,
            next_internal: 0,
            client: None,
            client_end: 0,
            output: Vec::new(),
            reply_start: 0,
            running: None,
            ends_transaction: false,
            request: None,
            discarded_reply: Vec::new(),
        }
    }

    /// Returns the client of the next item, and switches to its output buffer if necessary.
    #[inline]
    fn next_client(&mut self, entry: &EntryApplier<'_>) -> Option<&'a Rc<F::Client>> {
        if self.next_item == self.client_end {
            if let Some(client) = self.client.take() {
                let output = std::mem::take(&mut self.output);
                self.replies.sink.return_output(client, output, entry.effect_count());
            }
            let range = self.replies.batch.client_ranges.get(self.next_range);
            if self.replies.batch.request_term.is_some() {
                self.replies.service.set_running(range.and_then(|range| range.request));
            }
            let range = range?;
            self.next_range += 1;
            (self.client, self.client_end) = (Some(&range.client), range.end as usize);
            self.output = self.replies.sink.take_output(&range.client);
        }
        self.client
    }

    /// Returns the next internal command, if it precedes the next item.
    #[inline]
    fn take_internal(&mut self) -> Option<&'a Item> {
        let (position, item) = self.replies.batch.internal_commands.get(self.next_internal)?;
        (*position as usize == self.next_item).then(|| {
            self.next_internal += 1;
            item
        })
    }

    /// Returns the step that starts or ends a forwarded request, if the next command needs one.
    fn switch_request(&mut self) -> Option<Step<'static>> {
        let batch = self.replies.batch;
        let internal = batch.internal_commands.get(self.next_internal);
        let is_internal =
            internal.is_some_and(|(position, _)| *position as usize == self.next_item);
        let is_recorded = !is_internal && batch.items[self.next_item].is_recorded;
        let request = batch.client_ranges[self.next_range - 1].request.filter(|_| is_recorded);
        (std::mem::replace(&mut self.request, request) != request).then_some(Step::Request(request))
    }

    /// Prefetches the memory that the next sixteen items will access.
    fn prefetch(&self, engine: &Engine) {
        let Replies { service, batch, .. } = self.replies;
        let items = &batch.items[self.next_item..];
        if items.len() < 2 {
            return;
        }
        let mut targets = [None; PREFETCH_BATCH];
        for (item, target) in items.iter().zip(&mut targets) {
            let group = service.command(item.command_index).command.spec.group;
            *target = PrefetchTarget::new(item.db, group, item.prepared, || batch.args(item));
        }
        engine.prefetch(&targets);
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    fn end_item(&mut self, call: &Call<'a, F::Client>) {
        self.ends_transaction = self.replies.end_call(call, &mut self.output, self.reply_start);
    }
}

impl<F: Frontend> EntrySource for BatchSource<'_, F> {
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    fn next_step(&mut self, entry: &EntryApplier<'_>) -> Option<Step<'_>> {
        let Replies { service, frontend, batch, .. } = self.replies;
        loop {
            if std::mem::take(&mut self.ends_transaction) {
                return Some(Step::EndTransaction);
            }
            let client = self.next_client(entry)?;
            if batch.request_term.is_some()
                && let Some(step) = self.switch_request()
            {
                return Some(step);
            }
            if let Some(item) = self.take_internal() {
                self.running = Some(Running::Internal);
                let command = service.command(item.command_index).command;
                let reply = Writer::new(&mut self.discarded_reply, Protocol::Resp2);
                return Some(Step::Write { db: 0, command, args: batch.args(item), reply });
            }
            if self.next_item.is_multiple_of(PREFETCH_BATCH) {
                self.prefetch(entry.engine());
            }
            let call = service.call(batch, client, &batch.items[self.next_item]);
            let (command, args, db) = (call.command.command, call.args, call.db);
            self.next_item += 1;
            self.reply_start = self.output.len();
            self.replies.sink.begin_call(entry.effect_count());
            match call.kind {
                ItemKind::Write | ItemKind::BlockedWrite => {
                    self.replies.sink.start_timer(&call);
                    self.running = Some(Running::Item(call));
                    let reply = Writer::new(&mut self.output, client.protocol())
                        .with_limit(self.output_bytes_max);
                    return Some(Step::Write { db, command, args, reply });
                }
                // The reply would be discarded.
                ItemKind::Read if client.is_closed() && self.request.is_none() => {
                    self.end_item(&call)
                }
                ItemKind::Read | ItemKind::BlockedRead => {
                    self.replies.sink.start_timer(&call);
                    // Reads inside a transaction use the entry's timestamp.
                    let now_ms = if self.replies.exec.is_some() { 0 } else { self.replies.now_ms };
                    let params = frontend.read_params(client, call.command, db, now_ms);
                    self.running = Some(Running::Item(call));
                    let reply = Writer::new(&mut self.output, client.protocol())
                        .with_limit(service.accountant.output_bytes_max());
                    return Some(Step::Read { params, command, args, reply });
                }
                ItemKind::Node => {
                    self.running = Some(Running::Item(call));
                    return None;
                }
                ItemKind::ReadyReply | ItemKind::Exec(_) => {
                    write_fixed_reply(&call, &mut self.output);
                    self.end_item(&call);
                    if call.kind != ItemKind::ReadyReply {
                        return Some(Step::BeginTransaction);
                    }
                }
            }
        }
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    fn on_result(&mut self, entry: &EntryApplier<'_>, result: Result, is_truncated: bool) {
        // An internal command cannot fail, and a failure would be the same on every replica.
        let Some(Running::Item(call)) = self.running.take() else { return };
        if is_truncated && call.kind.is_logged() {
            self.replies.sink.on_truncated_write(call.client, self.reply_start);
        }
        let duration = self.replies.sink.stop_timer(&call);
        let result = ItemResult { result, would_block: entry.would_block(), duration };
        self.replies.complete(entry.engine(), &call, result, (&mut self.output, self.reply_start));
        self.end_item(&call);
    }
}

/// Completes the commands of one batch in order, and passes their replies to the frontend.
struct Replies<'a, F: Frontend> {
    service: &'a Service<F>,
    frontend: &'a Rc<F>,
    batch: &'a Batch<F>,
    sink: F::Sink<'a>,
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
    fn new(service: &'a Service<F>, frontend: &'a Rc<F>, batch: &'a Batch<F>) -> Self {
        let now = Instant::now();
        let (sink, now_ms) = (frontend.reply_sink(now), service.clock.time_ms_at(now));
        Replies { service, frontend, batch, sink, now_ms, exec: None }
    }

    #[inline]
    fn finish(self) -> Writers {
        let batch = self.batch;
        self.sink.finish(batch.received_at.map(|received_at| (batch.items.len(), received_at)))
    }

    /// Reports a command whose reply starts at `reply_start`, or blocks its client.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    fn complete(
        &mut self,
        engine: &Engine,
        call: &Call<'_, F::Client>,
        ItemResult { result, would_block, duration }: ItemResult,
        (output, reply_start): (&mut Vec<u8>, usize),
    ) {
        if !call.command.has(Flags::BLOCKING) || self.exec.is_some() {
            return self.sink.on_outcome(call, Outcome::Done { result, duration });
        }
        let is_served = if call.kind.is_logged() {
            !would_block
        } else {
            result.is_ok() && !is_null_reply(&output[reply_start..])
        };
        if self.complete_attempt(engine, call, is_served, result, duration) {
            output.truncate(reply_start);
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
        let early_unblock = service.blocked.end_first_attempt(client.id());
        if blocks {
            self.sink.on_outcome(call, Outcome::Blocked);
            service.block(engine, call, (Instant::now(), self.now_ms), early_unblock);
        } else {
            self.sink.on_outcome(call, Outcome::Done { result, duration });
        }
        blocks
    }

    /// Runs a node command of a transaction. The engine must not be borrowed.
    fn run_node_command(&mut self, call: &Call<'_, F::Client>, output: &mut Vec<u8>) {
        self.sink.start_timer(call);
        self.sink.run_node_command(call, output);
        let duration = self.sink.stop_timer(call);
        self.sink.on_outcome(call, Outcome::Done { result: Ok(()), duration });
    }

    /// Ends the command whose reply starts at `reply_start`. Returns true if that completes a
    /// transaction, whose reply ends with that of its last command.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    fn end_call(
        &mut self,
        call: &Call<'a, F::Client>,
        output: &mut Vec<u8>,
        reply_start: usize,
    ) -> bool {
        self.sink.end_call(call, output.len() - reply_start);
        if let ItemKind::Exec(remaining) = call.kind {
            self.exec = Some(ExecProgress { exec: Call { ..*call }, reply_start, remaining });
            self.sink.begin_transaction(call.client);
        } else if let Some(progress) = &mut self.exec {
            progress.remaining -= 1;
        } else {
            self.sink.end_reply(call.client, output, reply_start);
            self.sink.limit_output(call.client, output);
            return false;
        }
        let completed = self.exec.take_if(|progress| progress.remaining == 0);
        if let Some(progress) = &completed {
            self.sink.end_transaction(&progress.exec);
            self.sink.end_reply(call.client, output, progress.reply_start);
        }
        self.sink.limit_output(call.client, output);
        completed.is_some()
    }
}
