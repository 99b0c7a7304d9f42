//! Completes a committed batch that this node proposed, and writes its replies.
//!
//! A batch holds the commands (items) of one log entry, grouped by client. [`apply_batch`] runs them
//! through the engine with the entry's [`Stamp`], the timestamp and random seed that the leader
//! assigned. They write their replies directly to the output buffers of the sessions that sent them,
//! which is why this loop is here and not in [`quoris_shard`]. The entry is suspended around a node
//! command, such as `INFO` in a transaction, which may borrow the engine itself.
//!
//! A batch with scripts was executed before it was proposed. [`deliver_batch`] hands out its stored
//! results instead.

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::effects::{Effect, Effects};
use quoris_engine::spec::Flags;
use quoris_engine::{
    Engine, EntryApplier, PREFETCH_BATCH, PrefetchTarget, ReadParams, Result, Stamp,
};
use quoris_resp::{Protocol, Writer};
use tokio::time::Instant;

use crate::batch::{Batch, Item, ItemKind};
use crate::blocking::{Waiter, is_null_reply, may_block};
use crate::client_limits::LARGE_OUTPUT_BYTES;
use crate::command_timer::CommandTimer;
use crate::dispatch::{OUTPUT_PAUSE_BYTES, apply_reply_mode};
use crate::frontend::publish_effect;
use crate::gateway::Gateway;
use crate::observe::ExecutedCommand;
use crate::scripts::execute::Execution;
use crate::session::{CloseState, Session};
use crate::tracking::Writers;
use crate::transactions::run_queued_node_command;

/// Runs a batch that this node proposed, and appends the replies to its sessions' outputs. Returns
/// the effects of the entry and, for client-side caching, which client caused them.
pub(crate) fn apply_batch(
    gateway: &Rc<Gateway>,
    stamp: Stamp,
    batch: &Batch,
) -> (Effects, Writers) {
    let mut runner = BatchRunner::new(gateway, batch);
    let mut engine = gateway.shard.engine.borrow_mut();
    let mut applier = engine.begin_entry(stamp, gateway.shard.interests.get());
    let (mut start, mut writers) = (0, Writers::new());
    for range in &batch.client_ranges {
        let (session, end) = (&range.session, range.end as usize);
        let mut output = gateway.take_output(session);
        for index in start..end {
            if index.is_multiple_of(PREFETCH_BATCH) {
                let items = &batch.items[index..batch.items.len().min(index + PREFETCH_BATCH)];
                prefetch(gateway, applier.engine(), batch, items);
            }
            let (item, reply_start) = (&batch.items[index], output.len());
            runner.run_internal_commands(&mut applier, index);
            if gateway.tracking.is_on() {
                gateway.tracking.begin_item(applier.effect_count());
            }
            if matches!(item.kind, ItemKind::Exec(_)) {
                applier.begin_atomic();
            }
            let command = runner.command(item, session);
            if item.kind == ItemKind::Node {
                // Release the engine, because the command may borrow it.
                let suspended = applier.suspend();
                drop(engine);
                runner.run_node_command(&command, session, &mut output);
                engine = gateway.shard.engine.borrow_mut();
                applier = engine.resume(suspended);
            } else if let Some(result) = runner.run_item(&mut applier, item, &command, &mut output)
            {
                let reply = (&mut output, reply_start);
                runner.complete_item(applier.engine(), (item, &command), session, result, reply);
            }
            let was_exec = runner.exec.is_some() || matches!(item.kind, ItemKind::Exec(_));
            runner.finish_reply(item, &command, &mut output, reply_start);
            if was_exec && runner.exec.is_none() {
                applier.end_atomic();
            }
            if output.len() > OUTPUT_PAUSE_BYTES {
                gateway.check_output(session, &mut output);
            }
        }
        return_output(gateway, session, output);
        start = end;
        if gateway.tracking.is_on() {
            writers.push((applier.effect_count(), session.id));
        }
    }
    runner.finish();
    (applier.finish(), writers)
}

/// Appends the replies of a batch that has been executed to its sessions' outputs, and runs its
/// remaining node commands. Publishes the messages among the entry's `effects` in order with those
/// commands. Returns which client caused which effects.
pub(crate) fn deliver_batch(
    gateway: &Rc<Gateway>,
    batch: &Batch,
    execution: Execution,
    effects: &[Effect],
) -> Writers {
    let mut runner = BatchRunner::new(gateway, batch);
    let mut items = batch.items.iter().zip(execution.items);
    let (mut start, mut effect_count, mut writers) = (0, 0, Writers::new());
    for (range, replies) in batch.client_ranges.iter().zip(execution.replies) {
        let (session, mut stored_start) = (&range.session, 0);
        let mut output = gateway.take_output(session);
        for (item, executed) in items.by_ref().take(range.end as usize - start) {
            if gateway.tracking.is_on() {
                gateway.tracking.begin_item(effect_count);
            }
            let reply_start = output.len();
            // The replies of a client that was evicted have been discarded.
            let stored = replies.get(stored_start..executed.reply_end).unwrap_or_default();
            Writer::new(&mut output, session.protocol.get()).raw(stored);
            effects[effect_count..executed.effect_count]
                .iter()
                .for_each(|it| publish_effect(gateway, it));
            (stored_start, effect_count) = (executed.reply_end, executed.effect_count);
            let command = runner.command(item, session);
            if let Some(calls) = executed.calls {
                gateway.monitor_script(&command);
                calls.report(gateway, session);
            }
            if session.tracks_reads.get() {
                gateway.track_script_reads(session, &executed.script_reads);
            }
            match executed.result {
                Some(result) => {
                    // Exclusive, so that no notification is derived from the batch's final state.
                    let (engine, reply) =
                        (gateway.shard.engine.borrow_mut(), (&mut output, reply_start));
                    runner.complete_item(&engine, (item, &command), session, result, reply);
                }
                None if item.kind == ItemKind::Node => {
                    runner.run_node_command(&command, session, &mut output)
                }
                None => write_fixed_reply(item, &command, &mut output),
            }
            runner.finish_reply(item, &command, &mut output, reply_start);
            if output.len() > OUTPUT_PAUSE_BYTES {
                gateway.check_output(session, &mut output);
            }
        }
        gateway.recycle_buffer(replies);
        return_output(gateway, session, output);
        start = range.end as usize;
        if gateway.tracking.is_on() {
            writers.push((effect_count, session.id));
        }
    }
    runner.finish();
    writers
}

/// Writes the reply of an item that has no command to run.
fn write_fixed_reply(item: &Item, command: &ExecutedCommand<'_>, output: &mut Vec<u8>) {
    let mut reply = Writer::new(output, command.session.protocol.get());
    match item.kind {
        ItemKind::ReadyReply => reply.raw(&command.args[0]),
        ItemKind::Exec(count) => reply.array(count as usize),
        _ => {}
    }
}

#[inline]
fn return_output(gateway: &Gateway, session: &Session, output: Vec<u8>) {
    let (capacity, is_large) = (output.capacity(), output.len() > LARGE_OUTPUT_BYTES);
    gateway.restore_output(session, output);
    if is_large {
        gateway.count_output(session, capacity);
    }
}

/// Returns the context of a read in a batch.
pub(crate) fn read_params(
    gateway: &Gateway,
    item: &Item,
    session: &Session,
    now_ms: u64,
) -> ReadParams {
    gateway.read_params(session, gateway.registry.entry(item.command_index), item.db, now_ms)
}

/// Prefetches the memory that up to sixteen items will access.
fn prefetch(gateway: &Gateway, engine: &Engine, batch: &Batch, items: &[Item]) {
    if items.len() < 2 {
        return;
    }
    let mut upcoming = [None; PREFETCH_BATCH];
    for (item, upcoming) in items.iter().zip(&mut upcoming) {
        let group = gateway.registry.entry(item.command_index).command.spec.group;
        *upcoming = PrefetchTarget::new(item.db, group, &batch.args(item));
    }
    engine.prefetch(&upcoming);
}

/// State for running the items of one batch.
struct BatchRunner<'a> {
    gateway: &'a Rc<Gateway>,
    batch: &'a Batch,
    now_ms: u64,
    /// The limit of a client's output buffer for the replies to writes.
    output_bytes_max: usize,
    timer: CommandTimer<'a>,
    /// The transaction in progress, if any.
    exec: Option<ExecProgress<'a>>,
    /// How many of the batch's internal commands have run.
    internal_cursor: usize,
}

/// How the command of an item ended.
pub(crate) struct ItemResult {
    /// An error that has yet to be counted.
    pub(crate) result: Result,
    /// A blocking write found no data.
    pub(crate) would_block: bool,
    /// The execution time, if it was measured individually.
    pub(crate) duration: Option<Duration>,
}

/// Progress of a running transaction.
struct ExecProgress<'a> {
    /// The `EXEC` item.
    exec_item: &'a Item,
    /// Offset of the `EXEC` reply in the output buffer.
    reply_start: usize,
    /// Number of queued commands that have not run yet.
    remaining: u32,
}

impl<'a> BatchRunner<'a> {
    #[inline]
    fn new(gateway: &'a Rc<Gateway>, batch: &'a Batch) -> Self {
        let now = Instant::now();
        BatchRunner {
            gateway,
            batch,
            now_ms: gateway.shard.time_ms_at(now),
            output_bytes_max: gateway.shard.output_bytes_max(),
            timer: CommandTimer::new(gateway, now),
            exec: None,
            internal_cursor: 0,
        }
    }

    #[inline]
    fn finish(&mut self) {
        self.timer.flush();
        if let Some(received_at) = self.batch.received_at {
            let latency = self.timer.last_read_at().saturating_duration_since(received_at);
            self.gateway.stats.record_commit(self.batch.items.len() as u64, latency);
        }
        self.gateway.tracking.end_items();
    }

    /// Runs the internal commands (added by the gateway, without a client or reply) that precede
    /// item `index`, as the other replicas do from the payload.
    #[inline]
    fn run_internal_commands(&mut self, applier: &mut EntryApplier<'_>, index: usize) {
        while let Some((_, internal_item)) = self
            .batch
            .internal_commands
            .get(self.internal_cursor)
            .filter(|(before, _)| *before as usize == index)
        {
            let (command, args) = (
                self.gateway.registry.entry(internal_item.command_index).command,
                self.batch.args(internal_item),
            );
            let mut discarded = Vec::new();
            let mut reply = Writer::new(&mut discarded, Protocol::Resp2);
            // Internal commands cannot fail, and a failure would be the same on every replica.
            let _ = applier.run(0, command, args, &mut reply);
            self.internal_cursor += 1;
        }
    }

    /// Returns the command of an item, without a duration.
    #[inline]
    fn command(&self, item: &Item, session: &'a Session) -> ExecutedCommand<'a> {
        let (entry, args) =
            (self.gateway.registry.entry(item.command_index), self.batch.args(item));
        ExecutedCommand { session, entry, args, db: item.db, duration: None }
    }

    /// Runs an item inside the entry. Returns `None` if it has no command to complete.
    #[inline]
    fn run_item(
        &mut self,
        applier: &mut EntryApplier<'_>,
        item: &Item,
        command: &ExecutedCommand<'_>,
        output: &mut Vec<u8>,
    ) -> Option<ItemResult> {
        let ExecutedCommand { session, entry, args, .. } = *command;
        let reply_start = output.len();
        let result = match item.kind {
            ItemKind::Write | ItemKind::BlockedWrite => {
                self.timer.before_item(item.kind, entry);
                let mut reply =
                    Writer::new(output, session.protocol.get()).with_limit(self.output_bytes_max);
                let result = applier.run(item.db, entry.command, args, &mut reply);
                if reply.is_truncated() {
                    // The write has taken effect, so an error would mislead the client.
                    self.gateway.evict_for_oversized_reply(session, reply_start);
                }
                result
            }
            // The connection is closing, so the reply would be discarded.
            ItemKind::Read if session.close_state() == CloseState::Now => return None,
            ItemKind::Read | ItemKind::BlockedRead => {
                self.timer.before_item(item.kind, entry);
                let limit = self.gateway.shard.output_bytes_max();
                let mut reply = Writer::new(output, session.protocol.get()).with_limit(limit);
                // Reads inside a transaction use the entry's timestamp.
                let now_ms = if self.exec.is_some() { 0 } else { self.now_ms };
                let params = read_params(self.gateway, item, session, now_ms);
                applier.read(params, entry.command, args, &mut reply)
            }
            ItemKind::ReadyReply | ItemKind::Exec(_) | ItemKind::Node => {
                write_fixed_reply(item, command, output);
                return None;
            }
        };
        let duration = self.timer.after_item(item.kind, entry);
        Some(ItemResult { result, would_block: applier.would_block(), duration })
    }

    /// Reports a command whose reply starts at `reply_start`, or blocks its client.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    fn complete_item(
        &self,
        engine: &Engine,
        (item, command): (&Item, &ExecutedCommand<'_>),
        session: &Rc<Session>,
        ItemResult { result, would_block, duration }: ItemResult,
        (output, reply_start): (&mut Vec<u8>, usize),
    ) {
        let executed = ExecutedCommand { duration, ..*command };
        if command.entry.has(Flags::BLOCKING) && self.exec.is_none() {
            let is_served = if item.kind.is_logged() {
                !would_block
            } else {
                result.is_ok() && !is_null_reply(&output[reply_start..])
            };
            let stays_blocked = if item.kind.is_retry() {
                self.after_retry(session, &executed, is_served)
            } else {
                self.after_first_attempt(engine, session, &executed, (is_served, result.is_err()))
            };
            if stays_blocked {
                return output.truncate(reply_start);
            }
        }
        if let Err(error) = result {
            self.gateway.stats.record_failed(item.command_index);
            self.gateway.count_error(&error);
        }
        if !item.kind.is_retry() {
            self.gateway.after_command(&executed);
        }
    }

    /// Handles the result of a retry for a blocked client. Returns `true` if it stays blocked.
    fn after_retry(
        &self,
        session: &Rc<Session>,
        executed: &ExecutedCommand<'_>,
        is_served: bool,
    ) -> bool {
        if is_served {
            self.gateway.after_blocked_command(executed);
            self.gateway.resume_blocked_client(session);
        } else {
            self.gateway.on_attempt_failed(session);
        }
        !is_served
    }

    /// Handles the first attempt of a blocking command. Returns `true` if the client blocks, in
    /// which case the reply must be discarded.
    fn after_first_attempt(
        &self,
        engine: &Engine,
        session: &Rc<Session>,
        executed: &ExecutedCommand<'_>,
        (is_served, failed): (bool, bool),
    ) -> bool {
        let (entry, args, db) = (executed.entry, executed.args, executed.db);
        let wants_to_block = !is_served && !failed && may_block(entry, &args);
        let blocks = wants_to_block && session.close_state() == CloseState::Open;
        let early_end = self.gateway.finish_first_attempt(session);
        if blocks {
            // The slow log check happens when the client is served.
            self.gateway.after_command(&ExecutedCommand { duration: None, ..*executed });
            let now = (engine, Instant::now(), self.gateway.expiry_ms(self.now_ms));
            self.gateway.block_client(session, Waiter::new(entry, &args, db, now), early_end);
        }
        blocks
    }

    /// Runs a node command of a transaction. The engine must not be borrowed.
    fn run_node_command(
        &mut self,
        command: &ExecutedCommand<'_>,
        session: &Rc<Session>,
        output: &mut Vec<u8>,
    ) {
        self.timer.before_command(command.entry);
        run_queued_node_command(self.gateway, session, command.entry, command.args, output);
        let duration = self.timer.after_command(command.entry);
        self.gateway.after_command(&ExecutedCommand { duration, ..*command });
    }

    /// Completes the reply that starts at `reply_start`. The `EXEC` reply ends with that of its
    /// last command.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    fn finish_reply(
        &mut self,
        item: &'a Item,
        command: &ExecutedCommand<'_>,
        output: &mut Vec<u8>,
        reply_start: usize,
    ) {
        let session = command.session;
        self.gateway.record_reply_size(output.len() - reply_start, command);
        if let ItemKind::Exec(count) = item.kind {
            self.exec = Some(ExecProgress { exec_item: item, reply_start, remaining: count });
            session.in_exec.set(true);
        } else if let Some(exec) = &mut self.exec {
            exec.remaining -= 1;
        } else {
            return apply_reply_mode(session, output, reply_start);
        }
        if let Some(exec) = self.exec.take_if(|exec| exec.remaining == 0) {
            session.leave_exec();
            let entry = self.gateway.registry.entry(exec.exec_item.command_index);
            self.gateway.monitor_exec(session, entry, self.batch.args(exec.exec_item));
            apply_reply_mode(session, output, exec.reply_start);
        }
    }
}
