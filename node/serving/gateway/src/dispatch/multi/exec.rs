//! Dispatch of the commands between `MULTI` and `EXEC`, and of `EXEC` itself.
//!
//! A transaction with writes joins the *open batch*, the commands that become the next log entry.
//! `WATCH` is checked before that, against the applied state, so `EXEC` first waits for any batch
//! in flight that may change a watched key.

use quoris_engine::scripting::ReadOnlyReason;
use quoris_engine::spec::{Flags, Group, ScriptRole};
use quoris_engine::{Args, CommandError, Run};
use quoris_resp::{Writer, encode_command, parse_i64};
use quoris_shard_api::{
    Condition, ItemKind, KeyCheck, Keys, ReadOnlyVariant, Request, Transaction, parse_spans,
};

use super::{SETTING_COMMAND, as_replicated_write, parse_conditions};
use crate::clients::OUTPUT_PAUSE_BYTES;
use crate::dispatch::checks::{Access, Checked, Refusal, Subject};
use crate::dispatch::expiry::EXPIRY;
use crate::dispatch::forward::PUBLISH_COMMAND;
use crate::dispatch::run::{Runner, StepResult};
use crate::gateway::chunk::ParsedCommand;
use crate::observe::ExecutedCommand;
use crate::registry::{CommandEntry, MultiRole, Requirement, node_error};
use crate::session::{ConnectionState, Keeps, Wait, Wakeup, apply_reply_mode};

/// A batch in flight may modify a key that `EXEC` checks.
static WRITE_IN_FLIGHT: Wait =
    Wait { wakeup: Wakeup::Proposal, keeps: Keeps::Timer, detects_eof: false };

/// Whether a command that is read-only when queued is still read-only at `EXEC`. A function may be
/// replaced by one that writes in the meantime.
pub(in crate::dispatch) fn stays_read_only(entry: &CommandEntry, variant: ReadOnlyVariant) -> bool {
    match variant.reason {
        ReadOnlyReason::Declared => {
            !(entry.has_role(ScriptRole::RunsFunction) && entry.command.is_write())
        }
        ReadOnlyReason::NotLeader => true,
        ReadOnlyReason::NoReplicas => false,
    }
}

enum ExecPlan {
    /// With `stamp_ms`, its entry must have that time, so that no checked key expires before it.
    Run { stamp_ms: Option<u64> },
    /// A watched key has changed, or a condition does not hold.
    ReplyNull,
}

impl Runner<'_> {
    /// Queues a command after MULTI.
    pub(in crate::dispatch) fn queue_command(
        &mut self,
        parsed: &ParsedCommand,
        entry: &CommandEntry,
        input: &[u8],
        output: &mut Vec<u8>,
    ) -> StepResult {
        if entry.has(Flags::NO_MULTI) {
            return self.reject_in_multi(Some(entry), &node_error::NO_MULTI, output);
        }
        if self.gateway.is_cluster_wide(entry) {
            return self.reject_in_multi(Some(entry), &node_error::NOT_IN_EXEC, output);
        }
        let args = parsed.args(input);
        // Only the leader can tell whether a forwarded script writes.
        let variant =
            self.read_only_variant(entry, &args).filter(|_| self.session.standalone().is_none());
        let kind = match entry.command.run {
            Run::Read(_) => ItemKind::Read,
            Run::Write(..) | Run::Script(_)
                if variant.is_some_and(|script| stays_read_only(entry, script)) =>
            {
                ItemKind::Read
            }
            Run::Write(..) | Run::Script(_) => ItemKind::Write,
            Run::Node | Run::Container(_) => ItemKind::Node,
        };
        let decision = match kind {
            ItemKind::Node if entry.keys == Keys::None => Ok(()),
            ItemKind::Node => self.route_shard_channel(entry, &args),
            // It is routed at `EXEC`, on the leader.
            _ if self.session.standalone().is_some() || self.session.proxy().is_some() => Ok(()),
            _ => {
                let access = Access::of(entry, kind == ItemKind::Write);
                let access = Access { reads: false, has_scripts: false, ..access };
                self.check::<false>(Subject::Command { entry, parsed, input }, access)
            }
        };
        let pauses_as_write = entry.pauses_as_write && variant.is_none();
        match decision.and_then(|()| self.check_pause(kind == ItemKind::Write, pauses_as_write)) {
            Ok(()) => {}
            Err(Refusal::Reject(error)) => {
                return self.reject_in_multi(Some(entry), &error, output);
            }
            Err(Refusal::Wait(reason)) => return StepResult::ParkAndRetry(reason),
        }
        let preparation = self.gateway.prepare_for_exec(self.session, entry);
        if self.has_joined_batch && (preparation.is_some() || self.is_batch_full()) {
            return StepResult::ParkAndRetry(ConnectionState::Batch);
        }
        if self.add_to_transaction(parsed, entry, input, kind, pauses_as_write) {
            self.gateway.clients.close_on_query_buffer_limit(self.session);
            return StepResult::ParkAfter(ConnectionState::Ready);
        }
        self.last_command = Some(entry.command_index);
        if self.session.proxy().is_none() {
            self.reply_in_order(output, |reply| reply.simple("QUEUED"));
        }
        if let Some(preparation) = preparation {
            self.session.set_async_command(preparation);
            return StepResult::ParkAfter(ConnectionState::AsyncCommand {
                completes_after_eof: true,
            });
        }
        StepResult::Next
    }

    /// Adds a command to the transaction. Returns `true` if that exceeds the query buffer limit.
    fn add_to_transaction(
        &self,
        parsed: &ParsedCommand,
        entry: &CommandEntry,
        input: &[u8],
        kind: ItemKind,
        pauses_as_write: bool,
    ) -> bool {
        let (args, encoded) = (parsed.args(input), parsed.encoded(input));
        let mut transaction = self.session.multi.queued_mut().expect("the session is inside MULTI");
        let db = transaction.selected_db.unwrap_or_else(|| self.session.options.db.get());
        let (command_index, prepared) = (entry.command_index, parsed.prepared);
        let request = Request { args, encoded, command_index, db, prepared };
        let config = self.gateway.config.borrow();
        if entry.multi_role == MultiRole::ConfigSet
            && !self.session.is_standalone()
            && let Some(command) =
                as_replicated_write(&config, self.gateway.cluster.view.topology().settings(), &args)
        {
            let mut bytes = Vec::new();
            encode_command(&mut bytes, command.iter().map(Vec::as_slice));
            let spans = parse_spans(&bytes);
            let command_index =
                self.gateway.registry.index_of(&command[0]).expect("the command is registered");
            let args = Args::new(&bytes, &spans);
            let request = Request { args, encoded: None, command_index, db, prepared: None };
            transaction.push(&request, ItemKind::Write);
        } else if entry.multi_role != MultiRole::Select || self.session.proxy().is_none() {
            // The gateway of a proxy answers `SELECT` itself.
            transaction.push(&request, kind);
        }
        if let Some(proxy) = self.session.proxy().filter(|_| args.get(0) == PUBLISH_COMMAND) {
            proxy.state.borrow_mut().on_publish();
        }
        transaction.has_scripts |= entry.uses_interpreter;
        transaction.has_leader_only_read |= entry.is_leader_only_read;
        transaction.pauses_as_write |= pauses_as_write;
        transaction.is_denyoom |= kind == ItemKind::Write
            && (entry.has(Flags::DENYOOM)
                || entry.uses_interpreter && self.gateway.service.is_denyoom_script(entry, &args));
        transaction.needs_budget |= kind == ItemKind::Write && entry.needs_budget;
        if entry.multi_role == MultiRole::Select {
            let db_count = config.databases() as u16;
            let number = parse_i64(&args[1]).and_then(|number| u16::try_from(number).ok());
            match number.filter(|number| *number < db_count) {
                Some(number) => transaction.selected_db = Some(number),
                // Its gateway has more databases, and would report this `SELECT` as successful.
                None if self.session.proxy().is_some() => transaction.mark_aborted(),
                None => {}
            }
        }
        self.gateway.service.note_allocation(parsed.end - parsed.start);
        transaction.bytes() > self.gateway.clients.query_bytes_max()
    }

    /// Rejects a command after `MULTI` and marks the transaction, so that `EXEC` fails with
    /// `EXECABORT`.
    pub(in crate::dispatch) fn reject_in_multi(
        &mut self,
        entry: Option<&CommandEntry>,
        error: &CommandError,
        output: &mut Vec<u8>,
    ) -> StepResult {
        if entry.is_some_and(|entry| entry.multi_role == MultiRole::Exec) {
            return self.abort_with_error(entry, &node_error::exec_aborted(error), output);
        }
        if let Some(mut transaction) = self.session.multi.queued_mut() {
            transaction.mark_aborted();
        }
        if let Some(entry) = entry {
            self.gateway.stats.record_rejected(entry.command_index);
        }
        self.gateway.stats.count_error(error);
        if self.session.proxy().is_none() {
            self.reply_in_order(output, |reply| reply.error(error.as_str()));
        }
        StepResult::Next
    }

    /// Like `reject_in_multi`, for an unknown command or the wrong arity.
    pub(in crate::dispatch) fn reject_unknown_in_multi(
        &mut self,
        args: &Args<'_>,
        output: &mut Vec<u8>,
    ) -> StepResult {
        let (error, command_index) = self.gateway.registry.lookup_error(args);
        let entry = command_index.map(|number| self.gateway.registry.entry(number));
        self.reject_in_multi(entry, &error, output)
    }

    /// Discards the transaction and replies with `-EXECABORT`, naming `cause`.
    pub(super) fn abort_with_cause(
        &mut self,
        entry: &CommandEntry,
        cause: &quoris_engine::CommandError,
        output: &mut Vec<u8>,
    ) -> StepResult {
        self.abort_with_error(Some(entry), &node_error::exec_aborted(cause), output)
    }

    /// Discards the transaction and replies to `EXEC` with an error.
    pub(in crate::dispatch) fn abort_with_error(
        &mut self,
        entry: Option<&CommandEntry>,
        error: &CommandError,
        output: &mut Vec<u8>,
    ) -> StepResult {
        if self.ends_forwarded_request(error) {
            return StepResult::ParkAndRetry(ConnectionState::Ready);
        }
        self.gateway.discard_transaction(self.session);
        if let Some(entry) = entry {
            self.gateway.stats.record_rejected(entry.command_index);
        }
        self.gateway.stats.count_error(error);
        self.reply_in_order(output, |reply| reply.error(error.as_str()));
        StepResult::Next
    }

    /// EXEC after MULTI.
    pub(in crate::dispatch) fn confirm_and_exec(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
        output: &mut Vec<u8>,
    ) -> StepResult {
        // `CONFIG SET` may have been queued as an internal command.
        let is_administrative =
            self.has_queued(|_, it| it.has(Flags::ADMIN) || it.has(Flags::INTERNAL));
        if is_administrative
            && let Some(step) = self.confirm_users(entry, Requirement::Quorum, output)
        {
            return step;
        }
        self.exec(entry, args, output)
    }

    /// Whether any command of the transaction matches.
    pub(in crate::dispatch) fn has_queued(
        &self,
        matches: impl Fn(ItemKind, &CommandEntry) -> bool,
    ) -> bool {
        let registry = &self.gateway.registry;
        self.session.multi.queued().is_some_and(|transaction| {
            transaction.requests().any(|(kind, it)| matches(kind, registry.entry(it.command_index)))
        })
    }

    fn exec(&mut self, entry: &CommandEntry, args: &Args<'_>, output: &mut Vec<u8>) -> StepResult {
        if self.session.multi.queued().is_some_and(|it| it.is_aborted()) {
            self.gateway.instruments.monitor_exec(self.session, entry, *args);
            // This `EXEC` counts as a failed call, not as a rejected one.
            self.count_call(entry);
            self.gateway.stats.record_failed(entry.command_index);
            return self.abort_with_error(None, &node_error::EXEC_ABORT, output);
        }
        let conditions = match parse_conditions(args, self.session.options.db.get()) {
            Ok(conditions) => conditions,
            Err(error) => return self.abort_with_cause(entry, &error, output),
        };
        if let Err(error) = self.check_logins() {
            return self.abort_with_cause(entry, &error, output);
        }
        if self.has_queued(|_, it| it.command.spec.group == Group::Search) {
            return self.exec_searches(entry, args, output);
        }
        let indexes = match self.indexes_to_drop_in_exec() {
            Ok(indexes) => indexes,
            Err(Refusal::Wait(reason)) => return StepResult::ParkAndRetry(reason),
            Err(Refusal::Reject(error)) => return self.abort_with_cause(entry, &error, output),
        };
        if let Some(client) = self.session.standalone() {
            return self
                .forward_transaction(client, (entry, args), indexes, output)
                .unwrap_or_else(|refusal| self.refuse(entry, refusal, output));
        }
        let plan = match self.check_exec(&conditions, output) {
            Ok(plan) => plan,
            Err(Refusal::Wait(reason)) => return StepResult::ParkAndRetry(reason),
            Err(Refusal::Reject(error)) => {
                return match error.code() {
                    "READONLY" | "NOREPLICAS" | "OOM" | "WRONGTYPE" => {
                        self.abort_with_cause(entry, &error, output)
                    }
                    _ => self.abort_with_error(Some(entry), &error, output),
                };
            }
        };
        let transaction = self.session.multi.take().expect("the transaction is still queued");
        // If a script is withdrawn, its transaction across shards checks the watched keys again.
        if !(transaction.has_scripts && self.session.proxy().is_some()) {
            self.gateway.unwatch(self.session);
        }
        self.count_call(entry);
        let ExecPlan::Run { stamp_ms } = plan else {
            self.gateway.instruments.monitor_exec(self.session, entry, *args);
            #[expect(
                clippy::redundant_closure_for_method_calls,
                reason = "generic over the lifetime"
            )]
            self.reply_in_order(output, |reply| reply.null_array());
            return StepResult::Next;
        };
        if !transaction.writes() && !self.has_joined_batch {
            return self.start_read_only(transaction, entry, args, output);
        }
        self.join_batch(&transaction, entry, args);
        let is_barrier = indexes.is_some() || self.is_barrier(&transaction);
        if let Some(indexes) = indexes {
            indexes.drop_after_reply(self.session);
        }
        if let Some(stamp_ms) = stamp_ms {
            self.gateway.service.propose_at(stamp_ms);
        } else if !is_barrier {
            return StepResult::Next;
        }
        StepResult::ParkAfter(ConnectionState::Batch)
    }

    /// Checks the queued transaction, its watched keys and its conditions, and reserves its memory.
    fn check_exec(&mut self, conditions: &[Condition], output: &[u8]) -> Checked<ExecPlan> {
        let (service, queued) = (&self.gateway.service, self.session.multi.queued());
        let transaction = queued.as_deref().expect("EXEC was preceded by MULTI");
        let has_checks = service.watch_status(self.session.id).is_some() || !conditions.is_empty();
        let (writes, is_denyoom) = (transaction.writes(), transaction.is_denyoom);
        let has_scripts = writes && transaction.has_scripts;
        let access = Access { writes, reads: !writes, is_denyoom, has_scripts };
        self.check::<false>(Subject::Transaction { transaction, conditions, has_checks }, access)?;
        self.check_pause(writes, transaction.pauses_as_write)?;
        // The connection's own writes in the open batch may change a checked key.
        if self.has_joined_batch
            && (has_checks || transaction.has_leader_only_read && self.session.proxy().is_some())
        {
            return Err(Refusal::AFTER_BATCH);
        }
        if writes || self.has_joined_batch {
            self.prepare_to_join_batch(output, || {
                transaction.requests().any(|(_, request)| service.waits_for_index(&request))
            })?;
        }
        let mut stamp_ms = None;
        if has_checks {
            let (now_ms, decides_expiry) = (service.now_ms(), self.decides_expiry());
            let check =
                service.check_keys(self.session.id, conditions, writes, decides_expiry, now_ms);
            match check.map_err(Refusal::Reject)? {
                KeyCheck::Passed { has_ttl } => stamp_ms = (writes && has_ttl).then_some(now_ms),
                KeyCheck::Failed => return Ok(ExecPlan::ReplyNull),
                // Writes that might touch a key could keep arriving forever. Aborting is always safe.
                _ if self.wait_timed_out() => return Ok(ExecPlan::ReplyNull),
                KeyCheck::WriteInFlight => return Err(Refusal::until(&WRITE_IN_FLIGHT)),
                KeyCheck::ExpiryPending => return Err(Refusal::until(&EXPIRY)),
            }
        }
        self.admit(|is_overdue| service.admit_transaction(transaction, is_overdue))?;
        Ok(ExecPlan::Run { stamp_ms })
    }

    /// Adds a transaction to the open batch. `entry` and `args` are those of its `EXEC`.
    fn join_batch(&mut self, transaction: &Transaction, entry: &CommandEntry, args: &Args<'_>) {
        let (command_index, db) = (entry.command_index, self.session.options.db.get());
        let exec = Request { args: *args, encoded: None, command_index, db, prepared: None };
        let recheck = |request: &Request<'_>| self.recheck_permissions(request);
        self.gateway.service.submit_transaction(self.session, transaction, &exec, &recheck);
        self.has_joined_batch = true;
    }

    /// Runs a read-only transaction immediately, without a log entry. `entry` and `args` are those
    /// of its `EXEC`.
    pub(in crate::dispatch) fn start_read_only(
        &mut self,
        transaction: Box<Transaction>,
        entry: &CommandEntry,
        args: &Args<'_>,
        output: &mut Vec<u8>,
    ) -> StepResult {
        if !transaction.has_scripts {
            self.exec_read_only(&transaction, output);
            self.gateway.instruments.monitor_exec(self.session, entry, *args);
            return StepResult::Next;
        }
        let (command_index, mut request) = (entry.command_index, Vec::new());
        encode_command(&mut request, args.from(0));
        self.invalidate_leader_state();
        self.run_on_fiber(output, move |runner, output| {
            runner.exec_read_only(&transaction, output);
            let (entry, spans) =
                (runner.gateway.registry.entry(command_index), parse_spans(&request));
            runner.gateway.instruments.monitor_exec(
                runner.session,
                entry,
                Args::new(&request, &spans),
            );
        })
    }

    fn exec_read_only(&mut self, transaction: &Transaction, output: &mut Vec<u8>) {
        let reply_start = output.len();
        Writer::new(output, self.session.options.protocol.get()).array(transaction.len());
        self.session.multi.set_executing(true);
        for (kind, request) in transaction.requests() {
            let entry = self.gateway.registry.entry(request.command_index);
            if let Some(error) = self.recheck_permissions(&request) {
                self.gateway.stats.record_rejected(request.command_index);
                self.gateway.stats.count_error(&error);
                Writer::new(output, self.session.options.protocol.get()).error(error.as_str());
            } else if kind == ItemKind::Read {
                self.execute_queued_read(request.db, entry, request.args, output);
            } else {
                self.timer.before_command(entry);
                let (session, args, db) = (self.session, request.args, request.db);
                self.gateway.run_at_delivery(session, entry, args, output);
                let duration = self.timer.after_command(entry);
                self.gateway.after_command(&ExecutedCommand { session, entry, args, db, duration });
            }
            if output.len() > OUTPUT_PAUSE_BYTES {
                self.gateway.clients.check_output(self.session, output);
            }
        }
        self.session.leave_exec();
        apply_reply_mode(self.session, output, reply_start);
        self.invalidate_leader_state();
    }

    /// Returns the ACL error for a queued command that the client may no longer run.
    pub(in crate::dispatch) fn recheck_permissions(
        &self,
        request: &Request<'_>,
    ) -> Option<CommandError> {
        let registry = &self.gateway.registry;
        let mut entry = registry.entry(request.command_index);
        if entry.has(Flags::INTERNAL) && entry.command.spec.name == SETTING_COMMAND {
            // The client sent CONFIG SET, so that is the permission it needs.
            let is_config_set = |entry: &&CommandEntry| entry.multi_role == MultiRole::ConfigSet;
            entry =
                registry.entries().iter().find(is_config_set).expect("CONFIG SET is registered");
        }
        self.gateway.acl.denial_in_exec(self.session, entry, &request.args)
    }

    pub(in crate::dispatch) fn count_call(&mut self, entry: &CommandEntry) {
        self.count_command(entry);
        self.timer.before_command(entry);
        self.timer.after_command(entry);
    }
}
