//! Checks and executes a connection's commands, one at a time.
//!
//! Reads and node commands (those that the gateway handles itself) run immediately. Writes join the
//! *open batch*, which becomes the next log entry. To *park* a connection is to stop running its
//! commands until a condition holds.

use std::rc::Rc;

use quoris_engine::scripting::ReadOnlyReason;
use quoris_engine::spec::{Channels, Flags, Traits};
use quoris_engine::{Args, CommandError, Run};
use quoris_resp::Protocol;
use quoris_shard_api::{
    ItemKind, Keys, LeaderState, NoRoom, ReadOnlyVariant, Request, ServiceState,
};
use tokio::time::Instant;

use super::checks::{Access, Checked, Refusal, Subject};
use super::multi::exec::stays_read_only;
use crate::gateway::Gateway;
use crate::gateway::chunk::ParsedCommand;
use crate::observe::command_timer::CommandTimer;
use crate::registry::{CommandEntry, DirectAccess, MultiRole, node_error};
use crate::routing::first_hash_slot;
use crate::routing::min_replicas::Followers;
use crate::session::{ConnectionState, Keeps, Session, Wait, Wakeup};

/// The shard has too many batches in flight.
static BACKLOG: Wait = Wait { wakeup: Wakeup::Proposal, keeps: Keeps::Timer, detects_eof: false };

/// How the pipeline continues after a command.
pub(super) enum StepResult {
    /// The command was consumed; continue with the next one.
    Next,
    /// The command did not run. Park the connection and retry the command later.
    ParkAndRetry(ConnectionState),
    /// The command was consumed. Park the connection before the next one.
    ParkAfter(ConnectionState),
    /// Close the connection after the reply.
    Close,
}

/// Runs the commands that a connection has received by `now`.
pub(super) struct Runner<'a> {
    pub(super) gateway: &'a Rc<Gateway>,
    pub(super) session: &'a Rc<Session>,
    pub(super) now: Instant,
    /// The state of the shard at `now`.
    pub(super) state: ServiceState,
    leader_state: Option<LeaderState>,
    /// Nothing about the connection or the node keeps a command from [running directly](super::checks).
    pub(super) is_unconstrained: bool,
    /// A write of this pipeline is in the open batch.
    pub(super) has_joined_batch: bool,
    /// The number of blocking pops at the end of its commands in that batch.
    pub(super) pop_count: u16,
    /// The estimated size of the replies to its reads in that batch.
    pub(super) batched_reply_bytes: usize,
    /// The gateway publishes a message once the forwarded commands are answered. A later message
    /// that travels through the log would overtake it.
    pub(super) has_deferred_message: bool,
    pub(super) timer: CommandTimer<'a>,
    pub(super) command_count: u64,
    /// The registry index of the last command.
    pub(super) last_command: Option<u16>,
}

impl<'a> Runner<'a> {
    pub(super) fn new(gateway: &'a Rc<Gateway>, session: &'a Rc<Session>, now: Instant) -> Self {
        Runner {
            gateway,
            session,
            now,
            state: gateway.service.state(now),
            leader_state: None,
            is_unconstrained: false,
            has_joined_batch: false,
            pop_count: 0,
            batched_reply_bytes: 0,
            has_deferred_message: false,
            timer: CommandTimer::new(&gateway.stats, &gateway.instruments, now)
                .omitting_polls(session.labels.is_observer()),
            command_count: 0,
            last_command: None,
        }
    }

    pub(super) fn has_joined_batch(&self) -> bool {
        self.has_joined_batch
    }

    /// Updates the statistics. Returns `true` if the connection must wait for the open batch.
    pub(super) fn finish(mut self) -> bool {
        self.timer.flush();
        let session = self.session;
        session.activity.count_commands(self.command_count, self.last_command);
        session.activity.count_polls(self.timer.poll_count());
        if session.standalone().is_some() {
            return self.has_joined_batch;
        }
        let placement = &self.gateway.cluster.placement;
        match session.proxy() {
            Some(proxy) => placement.count_from_gateway(proxy.gateway_id, self.command_count),
            None => placement.count_direct(self.command_count),
        }
        if self.has_joined_batch {
            self.gateway.instruments.traces.on_batch_joined(self.now);
            self.gateway.clients.flusher.wake();
        }
        self.has_joined_batch
    }

    /// Checks, routes and executes one command.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    pub(super) fn run(
        &mut self,
        parsed: &ParsedCommand,
        input: &[u8],
        output: &mut Vec<u8>,
    ) -> StepResult {
        if let Some(command_index) = parsed.command_index
            && let entry = self.gateway.registry.entry(command_index)
            && let Some(access) = entry.direct_access()
            && (self.is_unconstrained || self.check_constraints())
        {
            let writes = access == DirectAccess::Write;
            return match self.run_data_command::<true>(parsed, entry, writes, input, output) {
                Ok(step) => step,
                Err(refusal) => self.refuse(entry, refusal, output),
            };
        }
        self.run_command(parsed, input, output)
    }

    #[inline(never)]
    fn run_command(
        &mut self,
        parsed: &ParsedCommand,
        input: &[u8],
        output: &mut Vec<u8>,
    ) -> StepResult {
        self.is_unconstrained = false;
        let args = parsed.args(input);
        if self.pop_count > 0 && !self.may_follow_pop(parsed, &args) {
            return StepResult::ParkAndRetry(ConnectionState::FirstAttempt);
        }
        let Some(command_index) = parsed.command_index else {
            return self.reject_unknown(&args, output);
        };
        let entry = self.gateway.registry.entry(command_index);
        if entry.multi_role == MultiRole::Select
            && self.session.proxy().is_some()
            && !self.session.is_in_multi()
        {
            return self.select_for_proxy(&args);
        }
        if !self.session.auth.is_unrestricted()
            && let Some(step) = self.check_acl(entry, &args, output)
        {
            return step;
        }
        if entry.command.spec.min_engine_version > 0
            && let Err(error) = self.check_version(entry)
        {
            return self.reject(entry, &error, output);
        }
        if self.session.is_subscriber()
            && let Some(error) = subscribed_mode_error(self.session, entry)
        {
            return self.reject(entry, &error, output);
        }
        if self.state.is_loading && needs_data(self.gateway, self.session, entry) {
            return self.reject(entry, &node_error::LOADING, output);
        }
        if self.state.is_running_script
            && !entry.has(Flags::ALLOW_BUSY)
            && let Some(step) = self.dispatch_during_script(parsed, entry, input, output)
        {
            return step;
        }
        if self.session.is_in_multi() {
            match entry.multi_role {
                MultiRole::Queued | MultiRole::Select | MultiRole::ConfigSet => {
                    return self.queue_command(parsed, entry, input, output);
                }
                MultiRole::Exec => return self.confirm_and_exec(entry, &args, output),
                MultiRole::SessionOnly | MultiRole::NotQueued | MultiRole::Watch => {}
            }
        }
        if let Some(step) = self.hold_if_administrative(entry, &args, output) {
            return step;
        }
        if let Some(client) = self.session.standalone() {
            match self.forward_command(client, (parsed, entry), input, output) {
                Ok(None) => {}
                Ok(Some(step)) => return step,
                Err(refusal) => return self.refuse(entry, refusal, output),
            }
        }
        let may_write = match entry.command.run {
            Run::Read(_) if !entry.has_handler => false,
            Run::Write(..) | Run::Script(_) if !self.gateway.is_cluster_wide(entry) => true,
            _ => return self.run_node_command(parsed, entry, input, output),
        };
        self.run_data_command::<false>(parsed, entry, may_write, input, output)
            .unwrap_or_else(|refusal| self.refuse(entry, refusal, output))
    }

    /// Rejects a command that is newer than the shard's engine version, before it is queued,
    /// forwarded or proposed.
    #[inline(never)]
    fn check_version(&self, entry: &CommandEntry) -> quoris_engine::Result {
        entry.command.check_version(self.gateway.service.engine_version())?;
        // The version never decreases once the node has a committed topology.
        if self.gateway.cluster.view.is_formed() {
            entry.activate();
        }
        Ok(())
    }

    /// Runs a read, or adds a command to the open batch. See [`super::checks`] for `IS_DIRECT`.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    fn run_data_command<const IS_DIRECT: bool>(
        &mut self,
        parsed: &ParsedCommand,
        entry: &CommandEntry,
        may_write: bool,
        input: &[u8],
        output: &mut Vec<u8>,
    ) -> Checked<StepResult> {
        let variant =
            if IS_DIRECT { None } else { self.read_only_variant(entry, &parsed.args(input)) };
        let writes = may_write && variant.is_none();
        self.check::<IS_DIRECT>(
            Subject::Command { entry, parsed, input },
            Access::of(entry, writes),
        )?;
        if !IS_DIRECT {
            self.check_pause(writes, entry.pauses_as_write && variant.is_none())?;
            if self.has_joined_batch && self.waits_for_batch(entry, variant) {
                // The command needs no entry, or one of its own. This ends a forwarded request.
                return Err(Refusal::AFTER_BATCH);
            }
        }
        if !writes && (!IS_DIRECT || self.has_joined_batch) {
            self.admit_read(entry, &parsed.args(input))?;
        }
        if !(writes || self.has_joined_batch) {
            self.count_command(entry);
            let args = parsed.args(input);
            // Commands that run during a script read no keys, and must leave its probe alone.
            let is_probed = !IS_DIRECT
                && entry.reads_unnamed_keys(&args)
                && !self.state.is_running_script
                && self.checks_expiry();
            return Ok(match variant {
                Some(_) => self.run_script(entry, args, is_probed, output),
                None => self
                    .execute_read(entry, args, is_probed, output)
                    .unwrap_or_else(|| self.wait_for_expiry(entry, output)),
            });
        }
        if !IS_DIRECT && let Some(step) = self.poll(entry, parsed.args(input), output) {
            return Ok(step);
        }
        let indexes =
            if IS_DIRECT { None } else { self.indexes_to_drop(entry, &parsed.args(input))? };
        let request = parsed.request(input, entry.command_index, self.session.options.db.get());
        self.prepare_to_join_batch(output, || self.gateway.service.waits_for_index(&request))?;
        let may_block = !IS_DIRECT && entry.may_block(&request.args);
        if writes && may_block && self.session.pipeline.may_have_left() {
            return Ok(self.reject_abandoned_pop(entry, output));
        }
        if writes && entry.needs_admission(parsed.end - parsed.start) {
            let (service, bytes) = (&self.gateway.service, parsed.end - parsed.start);
            self.admit(|is_overdue| service.admit(&request, bytes, is_overdue))?;
        }
        self.count_command(entry);
        if writes && may_block {
            self.submit_pop(&request);
            return Ok(StepResult::Next);
        }
        self.submit(&request, variant.map_or(writes, |it| !stays_read_only(entry, it)));
        Ok(if may_block {
            StepResult::ParkAfter(ConnectionState::FirstAttempt)
        } else if let Some(indexes) = indexes {
            indexes.drop_after_reply(self.session);
            StepResult::ParkAfter(ConnectionState::Batch)
        } else {
            StepResult::Next
        })
    }

    /// Counts a command for `CLIENT LIST`.
    #[inline]
    pub(super) fn count_command(&mut self, entry: &CommandEntry) {
        self.command_count += 1;
        self.last_command = Some(entry.command_index);
    }

    #[cold]
    pub(super) fn refuse(
        &mut self,
        entry: &CommandEntry,
        refusal: Refusal,
        output: &mut Vec<u8>,
    ) -> StepResult {
        match refusal {
            Refusal::Reject(error) => self.reject(entry, &error, output),
            Refusal::Wait(reason) => StepResult::ParkAndRetry(reason),
        }
    }

    /// Whether a read cannot follow the connection's writes into their batch.
    fn waits_for_batch(&self, entry: &CommandEntry, variant: Option<ReadOnlyVariant>) -> bool {
        match variant {
            Some(it) => it.reason != ReadOnlyReason::Declared || self.session.proxy().is_some(),
            None => entry.is_leader_only_read && self.session.proxy().is_some(),
        }
    }

    /// Ends the pipeline at the blocking pop of a client that may have left. Had the pop blocked, the
    /// commands behind it would not have run.
    #[cold]
    pub(super) fn reject_abandoned_pop(
        &mut self,
        entry: &CommandEntry,
        output: &mut Vec<u8>,
    ) -> StepResult {
        if self.has_joined_batch {
            return StepResult::ParkAndRetry(ConnectionState::Batch);
        }
        self.reject(entry, &node_error::CLOSED_WHILE_WAITING, output);
        StepResult::Close
    }

    /// Adds a command to the open batch.
    #[inline]
    pub(super) fn submit(&mut self, request: &Request<'_>, writes: bool) {
        let kind = if writes { ItemKind::Write } else { ItemKind::Read };
        self.gateway.service.submit(self.session, request, kind);
        self.has_joined_batch = true;
    }

    /// Returns the read-only variant to run instead of a scripting command. That applies if the
    /// script is declared or called read-only, or if this node is a follower or a replica of an
    /// upstream master, or has too few followers.
    #[inline]
    pub(super) fn read_only_variant(
        &self,
        entry: &CommandEntry,
        args: &Args<'_>,
    ) -> Option<ReadOnlyVariant> {
        let command = entry.read_variant?;
        let is_declared =
            !entry.command.is_write() || self.gateway.service.is_read_only_script(entry, args);
        if is_declared {
            return Some(ReadOnlyVariant { command, reason: ReadOnlyReason::Declared });
        }
        let min_replicas = &self.gateway.min_replicas;
        if !min_replicas.is_met() && min_replicas.followers() == Followers::TooFew {
            return Some(ReadOnlyVariant { command, reason: ReadOnlyReason::NoReplicas });
        }
        (self.may_run_on_follower(entry, args) || self.gateway.routing.has_master())
            .then_some(ReadOnlyVariant { command, reason: ReadOnlyReason::NotLeader })
    }

    /// Whether this node runs the script as a follower: another leader is known, and the script has no keys or
    /// the connection is `READONLY`.
    fn may_run_on_follower(&self, entry: &CommandEntry, args: &Args<'_>) -> bool {
        if self.leader_state.is_some_and(|state| state.is_leader) {
            return false;
        }
        let has_keys = || first_hash_slot(entry, args).is_some();
        let replica = self.gateway.service.replica_state();
        !replica.is_elected
            && replica.knows_leader
            && (self.session.options.readonly.get() || !has_keys())
    }

    /// Proposes the open batch if it is full. Fails if the connection must wait before its next
    /// command can join.
    #[inline]
    pub(super) fn prepare_to_join_batch(
        &self,
        output: &[u8],
        waits_for_index: impl FnOnce() -> bool,
    ) -> Checked {
        if !self.has_joined_batch && !output.is_empty() && self.session.proxy().is_some() {
            // These replies are not in the log, so the request must end before anything is.
            return Err(Refusal::Wait(ConnectionState::Ready));
        }
        match self.gateway.service.make_room(self.has_joined_batch) {
            Ok(()) => Ok(()),
            Err(NoRoom::BatchFull) => Err(Refusal::AFTER_BATCH),
            Err(NoRoom::IndexBacklog) if !waits_for_index() => Ok(()),
            Err(NoRoom::Backlog | NoRoom::IndexBacklog) => Err(Refusal::until(&BACKLOG)),
        }
    }

    /// Discards the cached [`LeaderState`] after a command that may have changed it.
    pub(super) fn invalidate_leader_state(&mut self) {
        self.leader_state = None;
    }

    pub(super) fn leader_state(&mut self) -> LeaderState {
        let Runner { gateway, session, now, state, .. } = *self;
        *self.leader_state.get_or_insert_with(|| {
            gateway.service.leader_state(now, state.now_ms, session.options.db.get())
        })
    }

    pub(super) fn reject(
        &mut self,
        entry: &CommandEntry,
        error: &CommandError,
        output: &mut Vec<u8>,
    ) -> StepResult {
        if self.ends_forwarded_request(error) {
            return StepResult::ParkAndRetry(ConnectionState::Ready);
        }
        // A rejected `EXEC` always replies with `EXECABORT`, even without `MULTI`.
        if self.session.is_in_multi() || entry.multi_role == MultiRole::Exec {
            return self.reject_in_multi(Some(entry), error, output);
        }
        if self.postpones_error(error) {
            return StepResult::ParkAndRetry(ConnectionState::Batch);
        }
        self.gateway.stats.record_rejected(entry.command_index);
        self.write_error(error, output);
        StepResult::Next
    }

    /// Whether a proxy's request ends before a command that would get `error`. Its gateway then
    /// sends that command again.
    pub(super) fn ends_forwarded_request(&self, error: &CommandError) -> bool {
        self.session.proxy().is_some()
            && (self.has_joined_batch || node_error::is_redirection(error) || self.state.is_loading)
    }

    #[cold]
    fn reject_unknown(&mut self, args: &Args<'_>, output: &mut Vec<u8>) -> StepResult {
        if self.session.is_in_multi() {
            return self.reject_unknown_in_multi(args, output);
        }
        let (error, command_index) = self.gateway.registry.lookup_error(args);
        if self.postpones_error(&error) || self.has_joined_batch && is_http(&args[0]) {
            return StepResult::ParkAndRetry(ConnectionState::Batch);
        }
        if is_http(&args[0]) {
            let (client, peer) = (self.session.id, self.session.endpoint.peer);
            if self.gateway.clients.unauthenticated.may_warn(self.now) {
                tracing::warn!(client, %peer, "closing a client that speaks HTTP: possible cross-protocol attack");
            }
            return StepResult::Close;
        }
        if let Some(entry) =
            command_index.map(|command_index| self.gateway.registry.entry(command_index))
        {
            return self.reject(entry, &error, output);
        }
        self.write_error(&error, output);
        StepResult::Next
    }

    pub(super) fn write_error(&mut self, error: &CommandError, output: &mut Vec<u8>) {
        self.gateway.stats.count_error(error);
        self.reply_in_order(output, |reply| reply.error(error.as_str()));
    }
}

/// Whether a command must be rejected while the data is loading.
#[cold]
fn needs_data(gateway: &Gateway, session: &Session, entry: &CommandEntry) -> bool {
    let is_reading = gateway.service.replica_state().is_reading_snapshot;
    // Standalone subscribers receive messages from the log, which is being replayed.
    let subscribes = matches!(entry.command.spec.channels, Channels::All | Channels::Patterns);
    let reads_log = session.is_standalone() && subscribes;
    !entry.has(Flags::LOADING) || is_reading && entry.keys != Keys::None || reads_log
}

/// Detects an HTTP request, in which a web page could smuggle commands. Redis uses the same test.
pub(crate) fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}

/// Returns the error for a command that a subscribed RESP2 client may not run, because it could not
/// distinguish the reply from a message.
#[cold]
fn subscribed_mode_error(session: &Session, entry: &CommandEntry) -> Option<CommandError> {
    if session.options.protocol.get() == Protocol::Resp3
        || entry.has_trait(Traits::CHANGES_SUBSCRIPTIONS)
        || entry.has_trait(Traits::ALLOW_SUBSCRIBED)
    {
        return None;
    }
    Some(CommandError::text(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        entry.full_name()
    )))
}
