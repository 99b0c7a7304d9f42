//! Answers a committed batch that this node proposed.
//!
//! [`Service::run_batch`] feeds its items to the engine's apply loop without parsing them again.
//! They write their replies directly to the output buffers of their clients. The entry is suspended
//! around a node command, such as `INFO` in a transaction, which may query the shard.
//!
//! A batch with scripts was executed before it was proposed. [`Service::deliver_batch`] hands out
//! its stored results instead.

use std::collections::BTreeMap;

use quoris_engine::effects::{Effect, Effects};
use quoris_engine::sessions::RequestMarker;
use quoris_engine::{
    Engine, EntryApplier, EntrySource, PREFETCH_BATCH, PrefetchTarget, Result, Stamp, Step,
};
use quoris_resp::{Protocol, Writer, encode_command};
use quoris_shard_api::{Call, Client, Frontend, ItemKind, ReplySink};

use super::batch::{Execution, Item, ItemResult};
use super::replies::Replies;
use super::{Batch, Service};
use crate::clients::Clients as _;

impl<F: Frontend> Service<F> {
    /// Applies a batch and appends the replies to its clients' outputs. Returns the effects of the
    /// entry, and how many of them the frontend has received.
    pub(super) fn run_batch(&self, stamp: Stamp, batch: &Batch<F>) -> (Effects, usize) {
        let frontend = self.frontend();
        let mut source = BatchSource::new(Replies::new(self, &frontend, batch));
        let mut engine = self.engine.borrow_mut();
        let mut entry = engine.begin_entry(stamp, self.interests());
        loop {
            entry.run_steps(&mut source);
            let Some(Running::Item(call)) = source.running.take() else { break };
            let suspended = entry.suspend();
            drop(engine);
            source.replies.run_node_command(&call, &suspended.effects().list);
            source.end_item(&call);
            engine = self.engine.borrow_mut();
            entry = engine.resume(suspended);
        }
        let reported = source.replies.finish();
        (entry.finish(), reported)
    }

    /// Appends the replies of a batch that has been executed to its clients' outputs, and runs its
    /// remaining node commands. Returns how many of the entry's `effects` the frontend has received.
    pub(super) fn deliver_batch(
        &self,
        batch: &Batch<F>,
        execution: Execution<F::ScriptCalls>,
        effects: &[Effect],
    ) -> usize {
        let frontend = self.frontend();
        let mut replies = Replies::new(self, &frontend, batch);
        let (mut items, mut ranges) = (execution.items.into_iter(), execution.replies.into_iter());
        let (mut stored, mut stored_start, mut effect_count) = (Vec::new(), 0, 0);
        let mut withdrawn_pops = BTreeMap::new();
        while let Some(client) =
            replies.next_client(|_| (stored, stored_start) = (ranges.next().unwrap_or_default(), 0))
        {
            let (call, executed) = (replies.next_call(client), items.next().expect("it has run"));
            let Some(executed) = executed else {
                if call.command.may_block(&call.args) {
                    let pops = withdrawn_pops.entry(client.id()).or_insert((client, Vec::new()));
                    encode_command(pops.1.push_mut(Vec::new()), call.args.from(0));
                }
                continue;
            };
            replies.begin_call(client, effect_count);
            // The replies of a client that was evicted have been discarded.
            let reply = stored.get(stored_start..executed.reply_end).unwrap_or_default();
            let limit = self.accountant.output_bytes_max();
            let mut writer = Writer::new(&mut replies.output, client.protocol()).with_limit(limit);
            if reply.len() <= writer.remaining() {
                writer.raw(reply);
            } else {
                replies.sink.on_truncated_write(client, replies.reply_start);
            }
            (stored_start, effect_count) = (executed.reply_end, executed.effect_count);
            if let Some((calls, read_keys)) = executed.script {
                frontend.on_script_committed(&call, calls, &read_keys);
            }
            match executed.result {
                // Exclusive, so that no notification is derived from the batch's final state.
                Some(result) => replies.complete(&self.engine.borrow_mut(), &call, result),
                None if call.kind == ItemKind::Node => {
                    replies.run_node_command(&call, &effects[..effect_count])
                }
                // Its client has closed.
                None if call.kind == ItemKind::Read => {}
                None => replies.write_fixed_reply(&call),
            }
            replies.end_call(&call);
        }
        for (client, pops) in withdrawn_pops.into_values() {
            self.blocked.end_first_attempt(client.id());
            client.on_pops_withdrawn(&pops);
        }
        replies.finish()
    }
}

/// The items of a batch as the steps of its entry. It interrupts the entry at a node command, which
/// is then the running item.
struct BatchSource<'a, F: Frontend> {
    replies: Replies<'a, F>,
    /// The index of the next internal command.
    next_internal: usize,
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
            next_internal: 0,
            running: None,
            ends_transaction: false,
            request: None,
            discarded_reply: Vec::new(),
        }
    }

    /// Returns the next internal command, if it precedes the next item.
    #[inline]
    fn take_internal(&mut self) -> Option<&'a Item> {
        let (position, item) = self.replies.batch.internal_commands.get(self.next_internal)?;
        (*position as usize == self.replies.next_item).then(|| {
            self.next_internal += 1;
            item
        })
    }

    /// Returns the step that starts or ends a forwarded request, if the next command needs one.
    fn switch_request(&mut self) -> Option<Step<'static>> {
        let batch = self.replies.batch;
        let internal = batch.internal_commands.get(self.next_internal);
        let is_internal =
            internal.is_some_and(|(position, _)| *position as usize == self.replies.next_item);
        let is_recorded = !is_internal && batch.items[self.replies.next_item].is_recorded;
        let request =
            batch.client_ranges[self.replies.next_range - 1].request.filter(|_| is_recorded);
        (std::mem::replace(&mut self.request, request) != request).then_some(Step::Request(request))
    }

    /// Prefetches the memory that the next sixteen items will access.
    fn prefetch(&self, engine: &Engine) {
        let Replies { service, batch, .. } = self.replies;
        let items = &batch.items[self.replies.next_item..];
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
        self.ends_transaction = self.replies.end_call(call);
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
            let client = self.replies.next_client(|range| {
                if batch.request_term.is_some() {
                    service.set_running(batch.client_ranges.get(range).and_then(|it| it.request));
                }
            })?;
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
            if self.replies.next_item.is_multiple_of(PREFETCH_BATCH) {
                self.prefetch(entry.engine());
            }
            let call = self.replies.next_call(client);
            let (command, args, db) = (call.command.command, call.args, call.db);
            self.replies.begin_call(client, entry.effect_count());
            match call.kind {
                ItemKind::Write | ItemKind::BlockedWrite => {
                    self.replies.sink.start_timer(&call);
                    self.running = Some(Running::Item(call));
                    let reply = Writer::new(&mut self.replies.output, client.protocol())
                        .with_limit(self.output_bytes_max);
                    return Some(Step::Write { db, command, args, reply });
                }
                // The reply would be discarded.
                ItemKind::Read if client.is_closed() && self.request.is_none() => {
                    self.end_item(&call)
                }
                ItemKind::Read | ItemKind::BlockedRead => {
                    self.replies.sink.start_timer(&call);
                    let now_ms = self.replies.read_time_ms();
                    let params = frontend.read_params(client, call.command, db, now_ms);
                    self.running = Some(Running::Item(call));
                    let reply = Writer::new(&mut self.replies.output, client.protocol())
                        .with_limit(service.accountant.output_bytes_max());
                    return Some(Step::Read { params, command, args, reply });
                }
                ItemKind::Node => {
                    self.running = Some(Running::Item(call));
                    return None;
                }
                ItemKind::ReadyReply | ItemKind::Exec(_) => {
                    self.replies.write_fixed_reply(&call);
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
            self.replies.sink.on_truncated_write(call.client, self.replies.reply_start);
        }
        let duration = self.replies.sink.stop_timer(&call);
        let result = ItemResult { result, would_block: entry.would_block(), duration };
        self.replies.complete(entry.engine(), &call, result);
        self.end_item(&call);
    }
}
