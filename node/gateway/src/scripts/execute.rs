//! Executes the batches that contain scripts, before their entries are proposed.
//!
//! All items of such a batch run in a [`Speculation`]. Nothing that they produce may reach a client
//! before the entry commits, so their replies and results are stored in an [`Execution`], which
//! [`deliver_batch`](crate::apply::deliver_batch) hands out afterwards.

use std::rc::Rc;

use quoris_engine::scripting::ReadOnlyReason;
use quoris_engine::{CommandError, Result};
use quoris_resp::Writer;
use quoris_shard::{Speculation, SpeculationEnd};
use tokio::time::Instant;

use super::{HeldCalls, ReadOnlyVariant, ScriptCall, ScriptFiber};
use crate::apply::{ItemResult, read_params};
use crate::batch::{Batch, Item, ItemKind};
use crate::command_timer::CommandTimer;
use crate::dispatch::OUTPUT_PAUSE_BYTES;
use crate::frontend::deliver_read_batch;
use crate::gateway::Gateway;
use crate::session::{CloseState, Session};
use crate::transactions::run_queued_node_command;

/// The results of the items of a batch.
#[derive(Default)]
pub(crate) struct Execution {
    /// The replies of each client range.
    pub(crate) replies: Vec<Vec<u8>>,
    /// One element per item.
    pub(crate) items: Vec<ExecutedItem>,
    /// The index and error of a script that was stopped after it had written. The batch ends there
    /// and is not proposed.
    pub(crate) stopped_script: Option<(usize, CommandError)>,
}

/// The result of one item.
pub(crate) struct ExecutedItem {
    /// `None` if the item does not depend on the engine, and runs when the batch is delivered.
    pub(crate) result: Option<ItemResult>,
    /// The end of its reply in the replies of its client range.
    pub(crate) reply_end: usize,
    /// The number of effects of the entry after the item.
    pub(crate) effect_count: usize,
    /// The keys that a script read, for client-side caching.
    pub(crate) script_reads: Vec<Vec<u8>>,
    /// `Some` for a scripting command.
    pub(crate) calls: Option<HeldCalls>,
}

/// Executes each batch that has reserved its position in the log. Runs until dropped.
pub(crate) async fn run(gateway: Rc<Gateway>) {
    loop {
        let speculation = gateway.shard.begin_speculation().await;
        let tag = speculation.tag();
        // The batch is missing if it has timed out.
        let Some(batch) = gateway.pending_batches.borrow_mut().begin_execution(tag) else {
            continue;
        };
        let batch = Rc::new(batch);
        let executed = execute(&gateway, Rc::clone(&batch), speculation).await;
        let mut batch = Rc::into_inner(batch).expect("the fiber has ended");
        // A speculation that is dropped reports its batch as not appended.
        let end = executed.and_then(|(speculation, execution)| {
            let is_complete = execution.items.len() == batch.items.len();
            batch.execution = Some(execution);
            is_complete.then(|| speculation.finish())
        });
        gateway.pending_batches.borrow_mut().end_execution(tag, batch);
        if end == Some(SpeculationEnd::Read) {
            deliver_read_batch(&gateway, tag);
        }
    }
}

/// Runs the batch on a fiber. Returns `None` if no fiber can be created.
async fn execute(
    gateway: &Rc<Gateway>,
    batch: Rc<Batch>,
    mut speculation: Speculation,
) -> Option<(Speculation, Execution)> {
    let fiber_gateway = Rc::clone(gateway);
    let fiber = ScriptFiber::new(gateway, move || {
        let execution = Executor::new(&fiber_gateway, &batch, &mut speculation).run();
        (speculation, execution)
    });
    let mut fiber = fiber
        .inspect_err(|error| tracing::warn!(%error, "failed to allocate a stack for scripts"))
        .ok()?;
    Some(match fiber.run_slice() {
        Some(executed) => executed,
        None => fiber.finish().await,
    })
}

struct Executor<'a> {
    gateway: &'a Rc<Gateway>,
    batch: &'a Batch,
    speculation: &'a mut Speculation,
    now_ms: u64,
    timer: CommandTimer<'a>,
    /// The number of commands of the current transaction that have not run yet.
    queued_left: u32,
    execution: Execution,
}

impl<'a> Executor<'a> {
    fn new(gateway: &'a Rc<Gateway>, batch: &'a Batch, speculation: &'a mut Speculation) -> Self {
        let now = Instant::now();
        let (now_ms, timer) = (gateway.shard.time_ms_at(now), CommandTimer::new(gateway, now));
        let execution = Execution {
            replies: Vec::with_capacity(batch.client_ranges.len()),
            items: Vec::with_capacity(batch.items.len()),
            stopped_script: None,
        };
        Executor { gateway, batch, speculation, now_ms, timer, queued_left: 0, execution }
    }

    /// Runs all items, or stops early if the batch must be discarded.
    fn run(mut self) -> Execution {
        let (gateway, batch) = (self.gateway, self.batch);
        let mut internal_commands = batch.internal_commands.iter().peekable();
        let mut index = 0;
        'batch: for range in &batch.client_ranges {
            let mut output = gateway.take_buffer();
            while index < range.end as usize {
                while let Some((_, item)) =
                    internal_commands.next_if(|(at, _)| *at as usize == index)
                {
                    let command = gateway.registry.entry(item.command_index).command;
                    self.speculation.configure(command, batch.args(item));
                }
                let executed = self.run_item(index, &range.session, &mut output);
                if self.execution.stopped_script.is_some() || gateway.scripts.is_aborted.get() {
                    break 'batch;
                }
                self.execution.items.push(executed);
                if output.len() > OUTPUT_PAUSE_BYTES {
                    gateway.check_output(&range.session, &mut output);
                }
                index += 1;
            }
            gateway.shard.note_allocation(output.len());
            self.execution.replies.push(output);
        }
        self.timer.flush();
        self.execution
    }

    fn run_item(
        &mut self,
        index: usize,
        session: &Rc<Session>,
        output: &mut Vec<u8>,
    ) -> ExecutedItem {
        let (gateway, item) = (self.gateway, &self.batch.items[index]);
        let entry = gateway.registry.entry(item.command_index);
        let (mut script_reads, mut calls) = (Vec::new(), None);
        let result = match item.kind {
            ItemKind::Exec(_) | ItemKind::ReadyReply => None,
            ItemKind::Node if !entry.observes_data && entry.command.spec.name != "info" => None,
            ItemKind::Read if session.close_state() == CloseState::Now => None,
            ItemKind::Node => Some(self.timed(item, |executor| {
                // A `SELECT` of this transaction has not reached the session yet.
                let (args, db) = (executor.batch.args(item), session.db.replace(item.db));
                run_queued_node_command(gateway, session, entry, args, output);
                session.db.set(db);
                Ok(())
            })),
            _ if entry.uses_interpreter => {
                gateway.scripts.held_calls.replace(Some(HeldCalls::default()));
                let result = self.timed(item, |executor| {
                    script_reads = executor.run_script(index, session, output);
                    Ok(())
                });
                calls = gateway.scripts.held_calls.take();
                Some(result)
            }
            _ => Some(self.timed(item, |executor| executor.run_command(item, session, output))),
        };
        self.track_transaction(item);
        let effect_count = self.speculation.entry().effect_count();
        ExecutedItem { result, reply_end: output.len(), effect_count, script_reads, calls }
    }

    fn timed(&mut self, item: &Item, run: impl FnOnce(&mut Self) -> Result) -> ItemResult {
        let entry = self.gateway.registry.entry(item.command_index);
        self.timer.before_item(item.kind, entry);
        let result = run(self);
        let duration = self.timer.after_item(item.kind, entry);
        ItemResult { result, would_block: self.speculation.entry().would_block(), duration }
    }

    /// Runs a write or a read of the engine.
    fn run_command(&mut self, item: &Item, session: &Session, output: &mut Vec<u8>) -> Result {
        let (gateway, args) = (self.gateway, self.batch.args(item));
        let command = gateway.registry.entry(item.command_index).command;
        let reply_start = output.len();
        let mut reply = Writer::new(output, session.protocol.get())
            .with_limit(gateway.shard.output_bytes_max());
        if !item.kind.is_logged() {
            let params = read_params(gateway, item, session, self.read_time_ms());
            return gateway.shard.engine.borrow().read(params, command, args, &mut reply);
        }
        let result = self.speculation.run((item.db, None), command, args, &mut reply);
        if reply.is_truncated() {
            gateway.evict_for_oversized_reply(session, reply_start);
        }
        result
    }

    /// Runs a scripting command and counts its errors. Returns the keys that it read, if the client
    /// tracks them.
    fn run_script(
        &mut self,
        index: usize,
        session: &Rc<Session>,
        output: &mut Vec<u8>,
    ) -> Vec<Vec<u8>> {
        let (gateway, item) = (self.gateway, &self.batch.items[index]);
        let entry = gateway.registry.entry(item.command_index);
        let call = ScriptCall { session, entry, args: self.batch.args(item), db: item.db };
        if let (ItemKind::Read, Some(command)) = (item.kind, entry.read_variant) {
            let variant = ReadOnlyVariant { command, reason: ReadOnlyReason::Declared };
            let params = read_params(gateway, item, session, self.read_time_ms());
            return gateway.read_script(call, variant, params, output);
        }
        let (result, is_stopped) = gateway.run_script(call, output, |reply| {
            self.speculation.run(
                (item.db, session.script_caller()),
                entry.command,
                call.args,
                reply,
            )
        });
        if let Err(error) = result
            && is_stopped
            && self.speculation.entry().has_script_written()
        {
            self.execution.stopped_script = Some((index, error));
        }
        let keys = self.speculation.entry().take_script_reads();
        // Many short scripts must not hold the node thread either.
        gateway.scripts.fiber_control.yield_if_due();
        keys
    }

    /// Reads inside a transaction use the entry's timestamp.
    fn read_time_ms(&self) -> u64 {
        if self.queued_left > 0 { 0 } else { self.now_ms }
    }

    /// Opens or closes a transaction after `item`.
    fn track_transaction(&mut self, item: &Item) {
        match (item.kind, self.queued_left) {
            (ItemKind::Exec(count @ 1..), _) => {
                self.queued_left = count;
                self.speculation.entry().begin_atomic();
            }
            (_, 0) => {}
            (_, left) => {
                self.queued_left = left - 1;
                if left == 1 {
                    self.speculation.end_atomic();
                }
            }
        }
    }
}
