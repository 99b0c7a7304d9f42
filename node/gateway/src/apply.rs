//! Applies a committed batch that this node proposed.
//!
//! Its commands write their replies directly to the output buffers of the sessions that sent them,
//! which is why this loop is here and not in [`quoris_shard`].
//!
//! A batch holds the commands (items) of one log entry, grouped by client. They run through the
//! engine with the entry's [`Stamp`], the timestamp and random seed that the leader assigned. An
//! item that borrows the engine itself, such as `INFO` in a transaction, runs *detached*: the entry
//! is suspended around it.

use std::rc::Rc;

use quoris_engine::effects::Effects;
use quoris_engine::scripting::ReadOnlyReason;
use quoris_engine::spec::Flags;
use quoris_engine::{Engine, EntryApplier, PREFETCH_BATCH, PrefetchTarget, ReadParams, Stamp};
use quoris_resp::{Protocol, Writer};
use tokio::time::Instant;

use crate::batch::{Batch, Item, ItemKind};
use crate::blocking::{Waiter, is_null_reply, may_block};
use crate::client_limits::LARGE_OUTPUT_BYTES;
use crate::command_timer::CommandTimer;
use crate::dispatch::{OUTPUT_PAUSE_BYTES, apply_reply_mode};
use crate::gateway::Gateway;
use crate::observe::ExecutedCommand;
use crate::scripts::ReadOnlyVariant;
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
    let now = Instant::now();
    let (now_ms, timer) = (gateway.shard.time_ms_at(now), CommandTimer::new(gateway, now));
    let output_bytes_max = gateway.shard.output_bytes_max();
    let mut runner = BatchRunner {
        gateway,
        batch,
        now_ms,
        output_bytes_max,
        timer,
        exec: None,
        internal_cursor: 0,
    };
    let mut engine = gateway.shard.engine.borrow_mut();
    let mut applier = engine.begin_entry(stamp, gateway.shard.interests.get());
    let (mut start, mut writers) = (0, Writers::new());
    for range in &batch.client_ranges {
        let mut output = gateway.take_output(&range.session);
        let end = range.end as usize;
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
            let detached = match runner.detached_kind(item) {
                None => runner.run_item(&mut applier, item, &range.session, &mut output),
                detached => detached,
            };
            if let Some(detached) = detached {
                // Release the engine, because the command may borrow it.
                let suspended = applier.suspend();
                drop(engine);
                runner.run_detached(detached, item, &range.session, &mut output);
                engine = gateway.shard.engine.borrow_mut();
                applier = engine.resume(suspended);
            }
            let was_exec = runner.exec.is_some() || matches!(item.kind, ItemKind::Exec(_));
            runner.finish_reply(item, &range.session, &mut output, reply_start);
            if was_exec && runner.exec.is_none() {
                applier.end_atomic();
            }
            if output.len() > OUTPUT_PAUSE_BYTES {
                gateway.check_output(&range.session, &mut output);
            }
        }
        let (capacity, is_large) = (output.capacity(), output.len() > LARGE_OUTPUT_BYTES);
        gateway.restore_output(&range.session, output);
        if is_large {
            gateway.count_output(&range.session, capacity);
        }
        start = end;
        if gateway.tracking.is_on() {
            writers.push((applier.effect_count(), range.session.id));
        }
    }
    runner.timer.flush();
    if let Some(received_at) = batch.received_at {
        let latency = runner.timer.last_read_at().saturating_duration_since(received_at);
        gateway.stats.record_commit(batch.items.len() as u64, latency);
    }
    gateway.tracking.end_items();
    (applier.finish(), writers)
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

/// An item that runs while the entry is suspended and the engine is not borrowed.
#[derive(Clone, Copy)]
enum Detached {
    /// A command that the node handles itself.
    Node,
    /// A read-only script.
    Script(ReadOnlyReason),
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

    /// Returns how to run `item` if it is known in advance to need the entry suspended.
    #[inline]
    fn detached_kind(&self, item: &Item) -> Option<Detached> {
        let is_script = || self.gateway.registry.entry(item.command_index).read_variant.is_some();
        match item.kind {
            ItemKind::Node => Some(Detached::Node),
            ItemKind::Read if is_script() => Some(Detached::Script(ReadOnlyReason::Declared)),
            _ => None,
        }
    }

    /// Runs an item inside the entry. Returns `Some` if it turns out that it must run detached
    /// instead.
    #[inline]
    fn run_item(
        &mut self,
        applier: &mut EntryApplier<'_>,
        item: &Item,
        session: &Rc<Session>,
        output: &mut Vec<u8>,
    ) -> Option<Detached> {
        let entry = self.gateway.registry.entry(item.command_index);
        let reply_start = output.len();
        let mut reply = Writer::new(output, session.protocol.get());
        let args = self.batch.args(item);
        let is_retry = matches!(item.kind, ItemKind::BlockedWrite | ItemKind::BlockedRead);
        if is_retry {
            self.timer.before_retry();
        }
        let mut reply_info = None;
        let result = match item.kind {
            ItemKind::Write | ItemKind::BlockedWrite => {
                self.timer.before_command(entry);
                if entry.read_variant.is_some() {
                    self.gateway.monitor_script(session, entry, args, item.db);
                    self.gateway.enter_script(session);
                }
                let mut reply = reply.with_limit(self.output_bytes_max);
                let result = applier.run(item.db, entry.command, args, &mut reply);
                if reply.is_truncated() {
                    // The write has taken effect, so an error would mislead the client.
                    self.gateway.evict_for_oversized_reply(session, reply_start);
                }
                if entry.read_variant.is_some() {
                    reply_info = Some(self.gateway.exit_script());
                    if applier.needs_node_state() {
                        output.truncate(reply_start);
                        return Some(Detached::Script(ReadOnlyReason::NeedsNodeState));
                    }
                }
                result
            }
            // The connection is closing, so the reply would be discarded.
            ItemKind::Read if session.close_state() == CloseState::Now => return None,
            ItemKind::Read | ItemKind::BlockedRead => {
                self.timer.before_command(entry);
                let mut reply = reply.with_limit(self.gateway.shard.output_bytes_max());
                applier.read(self.read_params(item, session), entry.command, args, &mut reply)
            }
            ItemKind::ReadyReply => {
                reply.raw(&args[0]);
                return None;
            }
            ItemKind::Exec(count) => {
                reply.array(count as usize);
                return None;
            }
            ItemKind::Node => unreachable!("node commands run while the entry is suspended"),
        };
        let duration = if is_retry {
            Some(self.timer.after_retry(entry))
        } else {
            self.timer.after_command(entry)
        };
        let executed = ExecutedCommand { session, entry, args, db: item.db, duration };
        if entry.has(Flags::BLOCKING) && self.exec.is_none() {
            let is_served = match item.kind {
                ItemKind::Read | ItemKind::BlockedRead => {
                    result.is_ok() && !is_null_reply(&output[reply_start..])
                }
                _ => !applier.would_block(),
            };
            let stays_blocked = if is_retry {
                self.after_retry(session, &executed, is_served)
            } else {
                self.after_first_attempt(
                    applier.engine(),
                    session,
                    &executed,
                    (is_served, result.is_err()),
                )
            };
            if stays_blocked {
                output.truncate(reply_start);
                return None;
            }
        }
        if let Some(reply_info) = reply_info {
            self.gateway.count_script(item.command_index, &result, reply_info);
        } else if let Err(error) = result {
            self.gateway.stats.record_failed(item.command_index);
            self.gateway.count_error(&error);
        }
        if session.tracks_reads.get() && item.kind == ItemKind::Write {
            self.gateway.track_script_reads(session, applier.script_reads());
        }
        if !is_retry {
            self.gateway.after_command(&executed);
        }
        None
    }

    /// Returns the context of a read. Reads inside a transaction use the entry's timestamp.
    fn read_params(&self, item: &Item, session: &Session) -> ReadParams {
        let entry = self.gateway.registry.entry(item.command_index);
        let now_ms = if self.exec.is_some() { 0 } else { self.now_ms };
        self.gateway.read_params(session, entry, item.db, now_ms)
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

    /// Runs an item that requires the engine not to be borrowed.
    fn run_detached(
        &mut self,
        detached: Detached,
        item: &Item,
        session: &Rc<Session>,
        output: &mut Vec<u8>,
    ) {
        let entry = self.gateway.registry.entry(item.command_index);
        let args = self.batch.args(item);
        match detached {
            Detached::Node => {
                self.timer.before_command(entry);
                run_queued_node_command(self.gateway, session, entry, args, output);
            }
            Detached::Script(reason) => {
                if reason != ReadOnlyReason::NeedsNodeState {
                    self.timer.before_command(entry);
                    self.gateway.monitor_script(session, entry, args, item.db);
                }
                let command = entry.read_variant.expect("the command is a script");
                let (params, variant) =
                    (self.read_params(item, session), ReadOnlyVariant { command, reason });
                self.gateway.read_script(session, (entry, variant), params, args, output);
            }
        }
        let duration = self.timer.after_command(entry);
        self.gateway.after_command(&ExecutedCommand {
            session,
            entry,
            args,
            db: item.db,
            duration,
        });
    }

    /// Completes the reply that starts at `reply_start`. The `EXEC` reply ends with that of its
    /// last command.
    #[inline]
    fn finish_reply(
        &mut self,
        item: &'a Item,
        session: &Session,
        output: &mut Vec<u8>,
        reply_start: usize,
    ) {
        let (entry, args) =
            (self.gateway.registry.entry(item.command_index), self.batch.args(item));
        let executed = ExecutedCommand { session, entry, args, db: item.db, duration: None };
        self.gateway.record_reply_size(output.len() - reply_start, &executed);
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
