//! Dispatch for the standalone port: collects the commands that the leader must run.
//!
//! They take the place of the open batch. Once a command has been collected, later commands and
//! ready replies follow it as they would follow a write.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use quoris_engine::spec::{Group, ScriptRole, Traits};
use quoris_engine::{Args, Run, error, options};
use quoris_forwarding::gateway::{Client, Effect, ForwardedTransaction, Part, UnitKind};
use quoris_resp::{encode_command, parse_i64};
use quoris_shard_api::{ItemKind, Keys, Request, Transaction};
use quoris_types::version::PIPELINED_POPS;

use super::checks::{Checked, Refusal};
use super::flush::Indexes;
use super::run::{Runner, StepResult};
use super::script_cache::encode_as_eval;
use crate::clients::parking::PAUSE;
use crate::forwarding::{awaits_all_nodes, defer_completion};
use crate::gateway::chunk::ParsedCommand;
use crate::registry::node_error;
use crate::registry::{CommandEntry, MultiRole, Pipelining};
use crate::session::ConnectionState;

impl Runner<'_> {
    /// Collects a command of a standalone client. Returns `None` if this node runs it itself.
    #[inline(never)]
    pub(super) fn forward_command(
        &mut self,
        client: &RefCell<Client>,
        (parsed, entry): (&ParsedCommand, &CommandEntry),
        input: &[u8],
        output: &mut Vec<u8>,
    ) -> Checked<Option<StepResult>> {
        let args = parsed.args(input);
        let kind = match entry.command.run {
            _ if entry.may_block(&args) && !entry.has_handler => {
                let writes = entry.command.is_write();
                if writes && self.session.pipeline.may_have_left() {
                    return Ok(Some(self.reject_abandoned_pop(entry, output)));
                }
                UnitKind::Blocking { writes }
            }
            Run::Read(_) if !entry.has_handler && self.reads_locally(parsed, entry, &args) => {
                let cluster = &self.gateway.cluster;
                cluster.placement.count_from_gateway(cluster.view.raft_id(), 1);
                return Ok(None);
            }
            Run::Read(_) if !entry.has_handler => UnitKind::Read,
            Run::Write(..) | Run::Script(_) if !self.gateway.is_cluster_wide(entry) => {
                UnitKind::Write
            }
            _ if entry.multi_role == MultiRole::Watch && !self.session.is_in_multi() => {
                UnitKind::Watch
            }
            // A script across shards runs on its gateway, which need not be a leader.
            _ if entry.has_role(ScriptRole::Kills)
                && (self.state.is_running_script
                    || self.gateway.service.has_waiting_script()
                    || self.gateway.sibling_for(entry, self.session).is_some()) =>
            {
                return Ok(None);
            }
            _ if entry.runs_on_leader() => UnitKind::Node,
            _ if entry.command.spec.group == Group::PubSub => {
                return self.wait_for_subscriptions().map(|()| None);
            }
            _ => return self.wait_for_own_writes(entry).map(|()| None),
        };
        let mut is_pipelined = matches!(kind, UnitKind::Read | UnitKind::Write);
        let is_pop = matches!(kind, UnitKind::Blocking { writes: true })
            && self.gateway.cluster.versions.active() >= PIPELINED_POPS;
        if entry.uses_interpreter {
            self.wait_for_own_messages()?;
            self.wait_for_script_flush()?;
        }
        let may_follow = is_pipelined || self.pop_count > 0;
        self.wait_to_forward(may_follow, kind.writes(), entry.pauses_as_write)?;
        if parsed.end - parsed.start > Client::UNIT_BYTES_MAX {
            return Err(Refusal::Reject(node_error::TOO_LARGE_TO_FORWARD));
        }
        if entry.has_role(ScriptRole::Flushes)
            && options::check_flush_mode(&args, 2, error::SYNTAX).is_ok()
        {
            self.flush_gateways()?;
        }
        if let Some(indexes) = self.indexes_to_drop(entry, &args)? {
            indexes.drop_after_reply(self.session);
            is_pipelined = false;
        }
        if is_pop {
            self.count_pop();
        } else if is_pipelined && !self.has_joined_batch {
            client.borrow_mut().reserve(input.len() - parsed.start);
        }
        let script = self.script_to_inline(entry, &args, self.session.options.db.get());
        self.collect(client, entry, kind, |out| match (script, parsed.encoded(input)) {
            (Some(script), _) => encode_as_eval(out, entry, &script, &args),
            (None, Some((bytes, _))) => out.extend_from_slice(bytes),
            (None, None) => encode_command(out, args.from(0)),
        });
        Ok(Some(if is_pipelined || is_pop {
            StepResult::Next
        } else {
            StepResult::ParkAfter(ConnectionState::Batch)
        }))
    }

    /// Whether this node serves a read as the leader, without a proxy.
    fn reads_locally(
        &mut self,
        parsed: &ParsedCommand,
        entry: &CommandEntry,
        args: &Args<'_>,
    ) -> bool {
        !self.has_joined_batch
            && self.leader_state().has_lease
            && self.gateway.forwarder.borrow().allows_local_reads()
            && entry.read_variant.is_none()
            && !self.state.is_running_script
            && !self.session.tracking.tracks_reads()
            && (self.gateway.routing.is_single_shard()
                || self.owns_only_key(entry, args, parsed.prepared.map(|key| key.slot)))
    }

    /// Parks a command that cannot be collected yet. Unless `may_follow` is set, it must be the first.
    #[inline]
    fn wait_to_forward(&self, may_follow: bool, writes: bool, pauses_as_write: bool) -> Checked {
        if self.has_joined_batch && (!may_follow || self.is_batch_full()) {
            return Err(Refusal::AFTER_BATCH);
        }
        if self.gateway.forwarder.borrow().is_draining() {
            return Err(Refusal::until(&PAUSE));
        }
        self.check_pause(writes, pauses_as_write)
    }

    pub(super) fn collect(
        &mut self,
        client: &RefCell<Client>,
        entry: &CommandEntry,
        kind: UnitKind,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        let client = &mut *client.borrow_mut();
        if !std::mem::replace(&mut self.has_joined_batch, true) {
            let tracking = self.session.tracking.settings_mut();
            let has_caching_override =
                tracking.is_some_and(|mut it| std::mem::take(&mut it.has_caching_override));
            client.begin(self.session.options.protocol.get(), has_caching_override);
        }
        let may_cross_slots =
            matches!(entry.keys, Keys::Several(_)) || entry.multi_role == MultiRole::Exec;
        let db = self.session.options.db.get();
        let commands = client.push(kind, db, encode);
        if may_cross_slots && self.gateway.routing.is_single_shard() {
            self.gateway.record_if_cross_slot(commands, db);
        }
        self.command_count += 1;
        self.last_command = Some(entry.command_index);
    }

    /// Whether no further command may follow those in the open batch, or those collected.
    pub(super) fn is_batch_full(&self) -> bool {
        match self.session.standalone() {
            Some(client) => client.borrow().is_full(|| self.gateway.clients.admits_long_pipeline()),
            None => self.gateway.service.make_room(true).is_err(),
        }
    }

    /// Adds an encoded reply behind the client's commands in the open batch, or those collected.
    pub(super) fn submit_reply(&self, reply: &[u8]) {
        match self.session.standalone() {
            Some(client) => {
                client.borrow_mut().push(
                    UnitKind::Answered(Effect::reply(reply.to_vec())),
                    0,
                    |_| {},
                );
            }
            None => self.gateway.service.submit_reply(self.session, reply),
        }
    }

    /// A `SELECT` between the commands of a request, which its gateway has answered. If this shard lacks
    /// the database, the request ends, and the next one gets the error.
    pub(super) fn select_for_proxy(&mut self, args: &Args<'_>) -> StepResult {
        let count = i64::from(self.gateway.config.borrow().databases());
        let Some(db) = parse_i64(&args[1]).filter(|db| (0..count).contains(db)) else {
            return StepResult::ParkAndRetry(ConnectionState::Ready);
        };
        self.session.options.db.set(db as u16);
        self.invalidate_leader_state();
        StepResult::Next
    }

    /// `EXEC` of a standalone client, whose conditions are valid.
    pub(super) fn forward_transaction(
        &mut self,
        client: &RefCell<Client>,
        (entry, args): (&CommandEntry, &Args<'_>),
        indexes: Option<Indexes>,
        output: &mut Vec<u8>,
    ) -> Checked<StepResult> {
        let queued = self.session.multi.queued().expect("EXEC was preceded by MULTI");
        let transaction = &*queued;
        let watch = client.borrow().watch().cloned();
        let has_checks = watch.is_some() || args.len() > 1;
        let is_local = !has_checks && !transaction.needs_data() && !self.observes_data(transaction);
        // The leader checks watched keys only at the start of a request, and later commands must
        // see the effect of node commands such as `SELECT`.
        let has_barrier = self.is_barrier(transaction) || indexes.is_some();
        let publishes = self.has_queued(|_, it| it.pipelining == Pipelining::AfterCommit);
        if publishes {
            self.wait_for_subscriptions()?;
        }
        // A message in the log would precede every change of the client's own subscriptions.
        let logs_messages = publishes
            && transaction.writes()
            && !self.has_queued(|_, it| it.has_trait(Traits::CHANGES_SUBSCRIPTIONS));
        if transaction.has_scripts || logs_messages {
            self.wait_for_own_messages()?;
        }
        if transaction.has_scripts {
            self.wait_for_script_flush()?;
        }
        let may_follow =
            !(is_local || has_checks || has_barrier || client.borrow().keeps_watches());
        self.wait_to_forward(may_follow, transaction.writes(), transaction.pauses_as_write)?;
        if transaction.has_scripts && self.has_queued(|_, it| it.has_role(ScriptRole::Flushes)) {
            self.flush_gateways()?;
        }
        if !is_local && transaction.bytes() > Client::UNIT_BYTES_MAX {
            return Err(Refusal::Reject(node_error::TOO_LARGE_TO_FORWARD));
        }
        drop(queued);
        let transaction = self.session.multi.take().expect("the transaction is still queued");
        if is_local && !awaits_all_nodes(self.gateway, self.session, &transaction) {
            self.count_call(entry);
            return Ok(self.start_read_only(transaction, entry, args, output));
        }
        let parts: Vec<_> = transaction
            .requests()
            .map(|(kind, it)| self.part_of(&transaction, kind, &it, logs_messages))
            .collect();
        if is_local {
            self.count_call(entry);
            self.gateway.instruments.monitor_exec(self.session, entry, *args);
            defer_completion(self.gateway, self.session, (*transaction, parts), Bytes::new());
            return Ok(StepResult::ParkAfter(ConnectionState::AsyncCommand {
                completes_after_eof: true,
            }));
        }
        let mut commands = Vec::new();
        let command_count = self.encode_transaction((&transaction, &parts), args, &mut commands);
        self.has_deferred_message |= publishes && !logs_messages;
        let has_local_parts = parts.iter().any(|part| !matches!(part, Part::Leader));
        let forwarded = ForwardedTransaction {
            command_count,
            writes: transaction.writes(),
            watch,
            parts: has_local_parts.then(|| Box::new((*transaction, parts))),
        };
        let kind = UnitKind::Transaction(Box::new(forwarded));
        self.collect(client, entry, kind, |out| out.append(&mut commands));
        if let Some(indexes) = indexes {
            indexes.drop_after_reply(self.session);
        }
        self.gateway.unwatch(self.session);
        Ok(if has_barrier || command_count == 0 {
            StepResult::ParkAfter(ConnectionState::Batch)
        } else {
            StepResult::Next
        })
    }

    fn observes_data(&self, transaction: &Transaction) -> bool {
        let registry = &self.gateway.registry;
        transaction.requests().any(|(_, it)| registry.entry(it.command_index).observes_leader())
    }

    /// Decides where a queued command runs.
    fn part_of(
        &self,
        transaction: &Transaction,
        kind: ItemKind,
        request: &Request<'_>,
        logs_messages: bool,
    ) -> Part {
        let entry = self.gateway.registry.entry(request.command_index);
        match self.recheck_permissions(request) {
            Some(error) => Part::Error(error),
            _ if kind != ItemKind::Node => Part::Leader,
            _ if entry.has_trait(Traits::PUBLISHES) && logs_messages => Part::Publish,
            // The leader encodes all replies in one protocol.
            _ if entry.has_trait(Traits::SETS_PROTOCOL) && request.args.len() > 1 => {
                Part::Error(node_error::NOT_IN_EXEC)
            }
            // It would run after the reads, which would then never be invalidated.
            _ if entry.has_trait(Traits::ENABLES_TRACKING)
                && transaction.needs_data()
                && matches!(&*request.args.keyword(2), b"on" | b"yes") =>
            {
                Part::Error(node_error::NOT_IN_EXEC)
            }
            // Only the leader could answer it, and no replica could repeat the reply.
            _ if entry.observes_leader() && (transaction.writes() || entry.runs_on_leader()) => {
                Part::Error(node_error::NOT_IN_EXEC)
            }
            _ if entry.observes_leader() => Part::Leader,
            _ => Part::Gateway,
        }
    }

    /// Appends the transaction that the leader runs, and returns the number of its replies.
    fn encode_transaction(
        &self,
        (transaction, parts): (&Transaction, &[Part]),
        exec: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> usize {
        let (mut db, mut count) = (self.session.options.db.get(), 0);
        let mut inlined = BTreeSet::new();
        encode_command(out, [&b"MULTI"[..]].into_iter());
        for ((_, request), part) in transaction.requests().zip(parts) {
            if !matches!(part, Part::Leader | Part::Publish) {
                continue;
            }
            if std::mem::replace(&mut db, request.db) != request.db {
                encode_command(out, [b"SELECT", db.to_string().as_bytes()].into_iter());
            }
            let (args, entry) = (request.args, self.gateway.registry.entry(request.command_index));
            // One copy is enough, and more could make the request arbitrarily large.
            let script = self.script_to_inline(entry, &args, db);
            match (part, script.filter(|it| inlined.insert((it.sha, entry.command_index)))) {
                (_, Some(script)) => encode_as_eval(out, entry, &script, &args),
                (Part::Publish, _) => {
                    encode_command(
                        out,
                        [PUBLISH_COMMAND, &args[0], &args[1], &args[2]].into_iter(),
                    );
                }
                _ => encode_command(out, args.from(0)),
            }
            count += 1;
        }
        encode_command(out, exec.from(0));
        count
    }
}

/// The internal write that publishes a message through the log.
pub(crate) const PUBLISH_COMMAND: &[u8] = b"quoris.publish";
