//! Executes the batches that contain scripts, before their entries are proposed.
//!
//! All items of such a batch run in a [`Speculation`]. Nothing that they produce may reach a client
//! before the entry commits, so their replies and results are stored in an [`Execution`], which
//! [`Service::deliver_batch`] hands out afterwards.
//!
//! The size of a script's writes and reply is not known in advance. Once an entry is [full](Speculation::is_full),
//! the executor therefore stops before the next script or transaction. That part of the batch is
//! committed and answered, keys are evicted, and the remainder is executed as the next entry.

use std::ops::Range;
use std::rc::Rc;

use quoris_consensus::Outcome;
use quoris_engine::error::OUT_OF_MEMORY;
use quoris_engine::scripting::ReadOnlyReason;
use quoris_engine::sessions::RequestMarker;
use quoris_engine::spec::{Flags, Group, Traits};
use quoris_engine::{Args, CommandError, PREFETCH_BATCH, PrefetchTarget, PreparedKey, Result};
use quoris_resp::{Protocol, Writer, parse_i64, split_reply};
use quoris_shard_api::{
    Call, Client as _, ClientId, Frontend, ItemKind, ReadOnlyVariant, ReplySink as _, error,
    parse_spans,
};
use quoris_types::latency::Stage;
use tokio::time::Instant;

use super::StopReason;
use super::fiber::ScriptFiber;
use super::run::Setting;
use crate::clients::Clients as _;
use crate::service::admission::BudgetScope;
use crate::service::batch::{ExecutedItem, Execution, Item, ItemResult};
use crate::service::{Batch, Service};
use crate::speculation::{Speculation, SpeculationEnd};

impl<F: Frontend> Service<F> {
    /// Executes each batch that has reserved its position in the log. Runs until dropped.
    pub(in crate::service) async fn execute_script_batches(self: Rc<Self>) {
        loop {
            let speculation = self.shard.speculator.begin(|| self.interests()).await;
            let tag = speculation.tag();
            // The batch is missing if it has timed out.
            let Some(batch) = self.pending_batches.borrow_mut().begin_execution(tag) else {
                continue;
            };
            let batch = Rc::new(batch);
            let executed = self.execute(Rc::clone(&batch), speculation).await;
            let mut batch = Rc::into_inner(batch).expect("the fiber has ended");
            let Some((speculation, execution, stop)) = executed else {
                self.pending_batches.borrow_mut().end_execution(tag, batch);
                continue;
            };
            batch.execution = Some(execution);
            self.pending_batches.borrow_mut().end_execution(tag, batch);
            match stop {
                // This reports the batch as not appended.
                Stop::Discarded => drop(speculation),
                Stop::EntryFull => {
                    speculation.finish_part();
                    self.prepare_remainder(tag).await;
                }
                Stop::Complete => {
                    if speculation.finish() == SpeculationEnd::Read {
                        self.deliver_read_batch(tag);
                    }
                }
            }
        }
    }

    /// Waits for the outcome of a part of a batch. Then makes room for the remainder, or gives up
    /// its reservation if the part has failed.
    async fn prepare_remainder(&self, tag: u64) {
        let sequencer = &self.shard.sequencer;
        sequencer.drain().await;
        let is_answered = self.pending_batches.borrow().get(tag).map(|it| it.execution.is_none());
        if is_answered != Some(true) {
            if is_answered.is_some() {
                // The state was replaced or has become invalid.
                self.fail_batch(tag, Outcome::Unknown);
            }
            return sequencer.fill_reservation(None);
        }
        loop {
            let has_more = self.eviction.evict_for_scripts();
            sequencer.submit_evictions();
            if !has_more {
                break;
            }
            sequencer.drain().await;
        }
    }

    /// Runs the batch on a fiber. Returns `None` if no fiber can be created.
    async fn execute(
        self: &Rc<Self>,
        batch: Rc<Batch<F>>,
        mut speculation: Speculation,
    ) -> Option<(Speculation, Execution<F::ScriptCalls>, Stop)> {
        let service = Rc::clone(self);
        let fiber = ScriptFiber::new(Rc::clone(self), move || {
            let frontend = service.frontend();
            let (execution, stop) =
                Executor::new(&service, &frontend, &mut speculation).run(&batch);
            (speculation, execution, stop)
        });
        let mut fiber = fiber
            .inspect_err(|error| tracing::warn!(%error, "failed to allocate a stack for scripts"))
            .ok()?;
        Some(match fiber.run_slice() {
            Some(executed) => executed,
            None => fiber.finish().await,
        })
    }
}

/// The protocol to which a queued `HELLO` switches. It runs when the batch is delivered, but the
/// replies that follow it are encoded before. With options it may fail, so its result is unknown.
fn protocol_after<C>(call: &Call<'_, C>) -> Option<Protocol> {
    match (call.command.has_trait(Traits::SETS_PROTOCOL), call.args.len(), call.args.try_get(1)?) {
        (true, 2, b"2") => Some(Protocol::Resp2),
        (true, 2, b"3") => Some(Protocol::Resp3),
        _ => None,
    }
}

/// Why the execution of a batch has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// All items have run.
    Complete,
    /// The remaining items need another entry.
    EntryFull,
    /// A script was stopped after an irreversible write, or aborted.
    Discarded,
}

struct RunningTransaction {
    /// The entry's number of writes before it.
    writes_before: u64,
    /// The error of its remaining writes, after one has failed for memory or was stopped.
    error: Option<CommandError>,
    /// Its writes have just been undone, so the replies of its earlier commands are void.
    must_restart: bool,
}

struct Executor<'a, F: Frontend> {
    service: &'a Service<F>,
    frontend: &'a F,
    sink: F::Sink<'a>,
    speculation: &'a mut Speculation,
    now_ms: u64,
    transaction: Option<RunningTransaction>,
    /// The protocol of the current client's next reply.
    protocol: Protocol,
    /// The current request is left to its gateway: a script needs a transaction across shards, or a pop
    /// behind another one has found nothing.
    is_withdrawn: bool,
    /// The last client whose pop has run.
    popping_client: Option<ClientId>,
    /// The last client whose pop has found nothing. Its later pops do not run.
    blocked_client: Option<ClientId>,
    /// Whether a script that may write has run.
    has_run_script: bool,
    execution: Execution<F::ScriptCalls>,
}

impl<'a, F: Frontend> Executor<'a, F> {
    fn new(service: &'a Service<F>, frontend: &'a Rc<F>, speculation: &'a mut Speculation) -> Self {
        let now = Instant::now();
        let (now_ms, sink) = (service.clock.time_ms_at(now), frontend.reply_sink(now));
        let execution = Execution { replies: Vec::new(), items: Vec::new(), stopped_script: None };
        Executor {
            service,
            frontend,
            sink,
            speculation,
            now_ms,
            transaction: None,
            protocol: Protocol::Resp2,
            is_withdrawn: false,
            popping_client: None,
            blocked_client: None,
            has_run_script: false,
            execution,
        }
    }

    /// Runs the items of one entry.
    fn run(mut self, batch: &Batch<F>) -> (Execution<F::ScriptCalls>, Stop) {
        let (service, mut stop) = (self.service, Stop::Complete);
        // The budgets in the batch predate the entries that have been applied since it was formed.
        if batch.memory_budget.is_some() {
            self.renew_budget();
        }
        self.execution.replies.reserve(batch.client_ranges.len());
        self.execution.items.reserve(batch.items.len());
        let (mut prefetched_items, mut reply_bytes) = (0, 0);
        'batch: for ((client, mut indexes), range) in batch.clients().zip(&batch.client_ranges) {
            let mut output = Vec::new();
            self.protocol = client.protocol();
            service.set_running(range.request);
            while let Some(first) = indexes.next() {
                if self.blocked_client == Some(client.id())
                    || range.request.is_some() && self.has_left_after_pop(client)
                {
                    self.execution.items.push(None);
                    continue;
                }
                if let ItemKind::Exec(count) = batch.items[first].kind {
                    indexes.start += count as usize;
                }
                let request = first..indexes.start;
                if self.should_end_entry(&batch.items[request.clone()], reply_bytes + output.len())
                {
                    stop = Stop::EntryFull;
                    break;
                }
                if first >= prefetched_items {
                    prefetched_items = first + self.prefetch(batch, &batch.items[first..]);
                }
                let (reply_start, write_count) =
                    (output.len(), self.speculation.entry().write_count());
                self.run_request(
                    batch,
                    client,
                    request.clone(),
                    range.request.is_some(),
                    &mut output,
                );
                if self.is_discarded() {
                    stop = Stop::Discarded;
                    break 'batch;
                }
                if std::mem::take(&mut self.is_withdrawn) {
                    // The client's later commands must not overtake it.
                    output.truncate(reply_start);
                    self.execution.items.truncate(first);
                    self.execution.items.resize_with(indexes.end, || None);
                    break;
                }
                if let Some(marker) = range.request {
                    let has_written = self.speculation.entry().write_count() > write_count;
                    self.record_replies(
                        &batch.items[request],
                        marker,
                        has_written,
                        &output,
                        reply_start,
                    );
                }
                self.sink.limit_output(client, &mut output);
            }
            service.accountant.note_allocation(output.len());
            reply_bytes += output.len();
            self.execution.replies.push(output);
            if stop == Stop::EntryFull {
                break;
            }
        }
        service.frontend().record_latency(Stage::Apply, self.sink.finish());
        (self.execution, stop)
    }

    /// Whether a proxy whose pop has run is closed or unblocked. Its further pops are then left to its
    /// gateway, because the client might not receive their elements.
    fn has_left_after_pop(&self, client: &F::Client) -> bool {
        self.popping_client == Some(client.id())
            && (!client.is_open() || self.service.blocked.is_unblocked_early(client.id()))
    }

    /// Whether the request `next` and those after it belong in another entry. `reply_bytes` is the size of
    /// the stored replies.
    ///
    /// Evictions will precede them. That is only safe after a script, because an `EXEC` that depends
    /// on [watched keys](crate::service::watch) never joins a batch behind one.
    fn should_end_entry(&mut self, next: &[Item], reply_bytes: usize) -> bool {
        let has_script = next.iter().any(|item| {
            item.kind == ItemKind::Write
                && self.service.command(item.command_index).uses_interpreter
        });
        let is_atomic = has_script || matches!(next[0].kind, ItemKind::Exec(_));
        let should_end = is_atomic && self.has_run_script && self.speculation.is_full(reply_bytes);
        self.has_run_script |= has_script;
        should_end
    }

    fn is_discarded(&self) -> bool {
        self.execution.stopped_script.is_some() || self.service.scripts.is_aborted.get()
    }

    /// Runs one command, or an `EXEC` and its commands.
    fn run_request(
        &mut self,
        batch: &Batch<F>,
        client: &Rc<F::Client>,
        indexes: Range<usize>,
        is_forwarded: bool,
        output: &mut Vec<u8>,
    ) {
        if indexes.len() > 1 {
            let error = self
                .is_denied_by_oom(batch, indexes.clone())
                .then(|| self.service.shard.admission.rejection());
            let entry = self.speculation.entry();
            entry.begin_atomic();
            self.transaction = Some(RunningTransaction {
                writes_before: entry.write_count(),
                error,
                must_restart: false,
            });
        }
        let (reply_start, protocol, mut remaining) = (output.len(), self.protocol, indexes.clone());
        while let Some(index) = remaining.next().filter(|_| !self.is_discarded()) {
            let item = &batch.items[index];
            let call = self.service.call(batch, client, item);
            let executed = self.run_item(index, &call, is_forwarded && item.is_recorded, output);
            self.execution.items.push(Some(executed));
            let Some(transaction) = &mut self.transaction else { return };
            if self.is_withdrawn {
                assert!(self.speculation.undo(), "a script is withdrawn only if that is possible");
                break;
            }
            if std::mem::take(&mut transaction.must_restart) {
                output.truncate(reply_start);
                self.execution.items.truncate(indexes.start);
                (self.protocol, remaining) = (protocol, indexes.clone());
            }
            self.sink.limit_output(client, output);
        }
        if self.transaction.take().is_some() {
            self.speculation.end_atomic();
        }
    }

    /// Whether the shard has become too full for a transaction since it was admitted. Otherwise
    /// only its scripts would fail.
    fn is_denied_by_oom(&self, batch: &Batch<F>, indexes: Range<usize>) -> bool {
        let engine = self.service.engine.metadata();
        let writes = batch.items[indexes].iter().filter(|item| item.kind == ItemKind::Write);
        let mut writes = writes.map(|item| (self.service.command(item.command_index), item));
        engine.settings().out_of_memory
            && writes.clone().any(|(it, _)| it.uses_interpreter)
            && writes.any(|(it, item)| {
                it.has(Flags::DENYOOM) || engine.is_denyoom_script(it.command, &batch.args(item))
            })
    }

    /// Records the replies to the forwarded `items`, which have just run.
    fn record_replies(
        &mut self,
        items: &[Item],
        marker: RequestMarker,
        has_written: bool,
        output: &[u8],
        mut reply_start: usize,
    ) {
        let entry = self.speculation.entry();
        let executed = &self.execution.items[self.execution.items.len() - items.len()..];
        for (item, executed) in items.iter().zip(executed.iter().flatten()) {
            if item.is_recorded && !(marker.may_block && entry.would_block()) {
                // The reply to a write may have been truncated.
                let reply = output.get(reply_start..executed.reply_end).and_then(split_reply);
                entry.record_reply(marker, reply.map(|(reply, _)| reply), has_written);
            }
            reply_start = executed.reply_end;
        }
    }

    /// Starts the entry with a budget for the memory that is available now.
    fn renew_budget(&mut self) {
        let (service, mut request) = (self.service, Vec::new());
        service.encode_budget(service.current_budget(BudgetScope::Atomic), &mut request);
        let spans = parse_spans(&request);
        let command = service.command(service.budget_command).command;
        self.speculation.configure(command, Args::new(&request, &spans));
    }

    /// Prefetches the keys of the first of `items`, including those that scripts declare. Returns
    /// the number of items that this covers, which is at least one.
    fn prefetch(&self, batch: &Batch<F>, items: &[Item]) -> usize {
        let engine = self.service.engine.borrow();
        let (mut targets, mut target_count, mut item_count) = ([None; PREFETCH_BATCH], 0, 0);
        // Returns whether there is no room for another target.
        let mut add = |target| {
            targets[target_count] = target;
            target_count += 1;
            target_count == PREFETCH_BATCH
        };
        for item in items {
            item_count += 1;
            let (info, args) = (self.service.command(item.command_index), batch.args(item));
            let group = info.command.spec.group;
            let is_full = if info.uses_interpreter {
                // The arguments are the script, the number of keys, and the keys.
                let key_count = args.try_get(2).and_then(parse_i64).unwrap_or(0).max(0);
                (3..args.len()).take(key_count as usize).any(|index| {
                    let key = PreparedKey::new(engine.keyspace().hasher(), index, args.get(index));
                    add(PrefetchTarget::new(item.db, group, Some(key), || args))
                })
            } else {
                add(PrefetchTarget::new(item.db, group, item.prepared, || args))
            };
            if is_full {
                break;
            }
        }
        engine.prefetch(&targets[..target_count]);
        item_count
    }

    /// Runs one item. With `is_recorded`, its reply is needed even if its client has closed.
    fn run_item(
        &mut self,
        index: usize,
        call: &Call<'_, F::Client>,
        is_recorded: bool,
        output: &mut Vec<u8>,
    ) -> ExecutedItem<F::ScriptCalls> {
        let mut script = None;
        let write_count = self.speculation.entry().write_count();
        let depends_on_engine = match call.kind {
            ItemKind::Exec(_) | ItemKind::ReadyReply => false,
            ItemKind::Node => {
                self.protocol = protocol_after(call).unwrap_or(self.protocol);
                call.command.observes_data || call.command.has_trait(Traits::REPORTS_SHARD)
            }
            ItemKind::Read => !call.client.is_closed() || is_recorded,
            ItemKind::Write | ItemKind::BlockedWrite | ItemKind::BlockedRead => true,
        };
        // Later requests of the batch depend on the state of the connection, so that still changes.
        let has_effect = call.kind == ItemKind::Write
            || call.kind == ItemKind::Node && call.command.command.spec.group != Group::Connection;
        let rejection =
            self.transaction.as_ref().filter(|_| has_effect).and_then(|it| it.error.clone());
        let result = (depends_on_engine || rejection.is_some()).then(|| {
            self.sink.start_timer(call);
            // The errors of node commands and scripts are counted as they run.
            let mut result = Ok(());
            if let Some(error) = rejection {
                Writer::new(output, self.protocol).error(error.as_str());
                result = Err(error);
            } else if call.kind == ItemKind::Node {
                self.service.engine.borrow().probe_request(
                    call.db,
                    call.command.command,
                    &call.args,
                );
                self.sink.run_node_command(call, output);
            } else if call.command.uses_interpreter {
                script = self.run_script(index, call, output);
            } else {
                result = self.run_command(call, output);
                if let Some(transaction) = &self.transaction
                    && call.kind == ItemKind::Write
                    && result == Err(OUT_OF_MEMORY)
                {
                    let has_written = write_count > transaction.writes_before;
                    if !self.fail_transaction(OUT_OF_MEMORY)
                        && has_written
                        && self.service.scripts.confirm_reload()
                    {
                        self.execution.stopped_script =
                            Some((index, error::TRANSACTION_OUT_OF_MEMORY));
                    }
                }
            }
            let would_block = self.speculation.entry().would_block();
            let is_withdrawn_pop = self.end_pop(call, would_block);
            self.is_withdrawn |= is_withdrawn_pop;
            // Stopping the timer counts the call, which the gateway will repeat.
            let duration = if is_withdrawn_pop { None } else { self.sink.stop_timer(call) };
            ItemResult { result, would_block, duration }
        });
        let effect_count = self.speculation.entry().effect_count();
        ExecutedItem { result, reply_end: output.len(), effect_count, script }
    }

    /// Notes the result of a call if it is the first attempt of a pop. Returns whether it must be
    /// withdrawn, because a proxy cannot block while its request has replies.
    fn end_pop(&mut self, call: &Call<'_, F::Client>, would_block: bool) -> bool {
        if call.kind != ItemKind::Write
            || self.transaction.is_some()
            || !call.command.may_block(&call.args)
        {
            return false;
        }
        let client = call.client.id();
        let follows_pop = self.popping_client.replace(client) == Some(client);
        if would_block {
            self.blocked_client = Some(client);
        }
        would_block && follows_pop && call.client.forwarded_request().is_some()
    }

    /// Makes the remaining writes of the current transaction, if any, fail with `error`. Returns
    /// whether its earlier writes could be undone, in which case they fail too.
    #[cold]
    fn fail_transaction(&mut self, error: CommandError) -> bool {
        let Some(transaction) = &mut self.transaction else { return false };
        transaction.error = Some(error);
        transaction.must_restart = self.speculation.undo();
        self.service.accountant.measure();
        transaction.must_restart
    }

    /// Runs a write or a read of the engine.
    fn run_command(&mut self, call: &Call<'_, F::Client>, output: &mut Vec<u8>) -> Result {
        let (service, command, reply_start) = (self.service, call.command.command, output.len());
        let mut reply =
            Writer::new(output, self.protocol).with_limit(service.accountant.output_bytes_max());
        if !call.kind.is_logged() {
            let params =
                self.frontend.read_params(call.client, call.command, call.db, self.read_time_ms());
            let engine = service.engine.borrow();
            engine.probe_request(call.db, command, &call.args);
            return engine.read(params, command, call.args, &mut reply);
        }
        let result = self.speculation.run((call.db, None), command, call.args, &mut reply);
        if reply.is_truncated() {
            self.sink.on_truncated_write(call.client, reply_start);
        }
        result
    }

    /// Runs a scripting command. Returns its calls and the keys that it read.
    fn run_script(
        &mut self,
        index: usize,
        call: &Call<'_, F::Client>,
        output: &mut Vec<u8>,
    ) -> Option<(F::ScriptCalls, Vec<Vec<u8>>)> {
        let service = self.service;
        let reply =
            Writer::new(output, self.protocol).with_limit(service.accountant.output_bytes_max());
        let can_undo = self.transaction.is_none() || self.speculation.entry().can_undo();
        let setting = if can_undo { Setting::Speculative } else { Setting::Irreversible };
        if let (ItemKind::Read, Some(command)) = (call.kind, call.command.read_variant) {
            let variant = ReadOnlyVariant { command, reason: ReadOnlyReason::Declared };
            let (keys, end) =
                service.run_read_script(call, variant, (self.read_time_ms(), setting), reply);
            self.is_withdrawn = end.stop_reason == Some(StopReason::Withdrawn);
            return end.calls.zip(Some(keys));
        }
        let end = service.run_script(call, setting, reply, |reply| {
            let db_and_caller = (call.db, call.client.script_caller());
            self.speculation.run(db_and_caller, call.command.command, call.args, reply)
        });
        self.is_withdrawn = end.stop_reason == Some(StopReason::Withdrawn);
        if let Err(error) = end.result
            && (end.stop_reason.is_some() || service.scripts.is_aborted.get())
            && self.speculation.entry().has_script_written()
            && !self.fail_transaction(error.clone())
            && end.stop_reason != Some(StopReason::OutOfMemoryOnOnlyCopy)
        {
            self.execution.stopped_script = Some((index, error));
        }
        let keys = self.speculation.entry().take_script_reads();
        // Many short scripts must not hold the node thread either.
        service.scripts.fiber_control.yield_if_due();
        end.calls.zip(Some(keys))
    }

    /// Reads inside a transaction use the entry's timestamp.
    fn read_time_ms(&self) -> u64 {
        if self.transaction.is_some() { 0 } else { self.now_ms }
    }
}
