//! Dispatch of the commands between `MULTI` and `EXEC`, and of `EXEC` itself.

use quoris_engine::scripting::ReadsBecause;
use quoris_engine::spec::Flags;
use quoris_engine::{Args, CommandError, Run, Slot, error};
use quoris_resp::{Writer, encode_command, parse_i64};

use super::chunk::Found;
use super::route::slot_of;
use super::run::{Runner, Step, Verdict};
use super::{OUTPUT_PAUSE, silence};
use crate::commands::config::{SETTING_COMMAND, as_replicated_write};
use crate::flush;
use crate::registry::{Entry, Handler, Keys, NodeCx, Role};
use crate::replies;
use crate::scripts::AsRead;
use crate::session::Hold;
use crate::transactions::{Conditions, Transaction, WatchedKey, may_touch, run_node};
use crate::turn::{Kind, Request, spans_of};

/// The result of checking watched keys or conditions at `EXEC`.
enum Judgement {
    /// The transaction runs.
    Unchanged,
    /// `EXEC` replies with null.
    Changed,
    /// The result is not known yet.
    Wait(Hold),
}

/// Whether a command that is read-only when queued is still read-only at `EXEC`. A function may be
/// replaced by one that writes in the meantime.
fn stays(entry: &Entry, as_read: AsRead) -> bool {
    as_read.because == ReadsBecause::Follows || entry.command.spec.name != "fcall"
}

impl Runner<'_> {
    /// Queues a command after MULTI.
    pub(super) fn queue(
        &mut self,
        found: &Found,
        entry: &Entry,
        input: &[u8],
        output: &mut Vec<u8>,
    ) -> Step {
        if entry.has(Flags::NO_MULTI) {
            return self.doom(Some(entry), &replies::NO_MULTI, output);
        }
        if self.gateway.concerns_all_shards(entry) {
            return self.doom(Some(entry), &replies::NOT_IN_EXEC, output);
        }
        let args = found.args(input);
        let first = found.prepared.map(|ready| ready.slot);
        let as_read = self.as_read(entry, &args);
        let kind = match entry.command.run {
            Run::Read(_) => Kind::Read,
            Run::Write(_) if as_read.is_some_and(|it| stays(entry, it)) => Kind::Read,
            Run::Write(_) => Kind::Write,
            Run::Node | Run::Container(_) => Kind::Node,
        };
        let verdict = match kind {
            Kind::Node if entry.keys == Keys::None => Verdict::Here,
            Kind::Node => self.channel_verdict(entry, &args),
            _ => self.verdict_to_queue(entry, &args, first, kind == Kind::Write),
        };
        match verdict {
            Verdict::Here => {}
            Verdict::Refuse(error) => return self.doom(Some(entry), &error, output),
            Verdict::Wait(hold) => return Step::Stop(hold),
        }
        let is_held = entry.is_held && as_read.is_none();
        if self.gateway.is_paused(kind == Kind::Write, is_held) {
            return Step::Stop(Hold::Paused);
        }
        if self.has_batch && self.gateway.turn.borrow().is_full() {
            return Step::Stop(Hold::Batch);
        }
        // All keys of a command share a slot, except with a single shard, where it does not matter.
        let slot = match kind {
            Kind::Node => None,
            _ => first.or_else(|| slot_of(entry, &args, None, true).ok().flatten()),
        };
        if self.push(found, entry, input, (kind, slot), is_held) {
            self.gateway.close_greedy(self.session);
            return Step::Done(Hold::Free);
        }
        self.last = Some(entry.number);
        self.say(output, |reply| reply.simple("QUEUED"));
        Step::Next
    }

    /// Adds a command to the transaction. Returns `true` if that exceeds the query buffer limit.
    fn push(
        &self,
        found: &Found,
        entry: &Entry,
        input: &[u8],
        (kind, slot): (Kind, Option<Slot>),
        is_held: bool,
    ) -> bool {
        let (args, encoded) = (found.args(input), found.encoded(input));
        let mut transaction = self.session.transaction.borrow_mut();
        let transaction = transaction.as_mut().expect("the session is inside MULTI");
        let db = transaction.selects.unwrap_or_else(|| self.session.db.get());
        let (number, prepared) = (entry.number, found.prepared);
        let request = Request { args, encoded, number, db, prepared };
        let config = self.gateway.config.borrow();
        if entry.role == Role::ConfigSet
            && let Some(words) = as_replicated_write(&config, &args)
        {
            let mut bytes = Vec::new();
            encode_command(&mut bytes, words.iter().map(Vec::as_slice));
            let spans = spans_of(&bytes);
            let number = self.gateway.registry.number_of(&words[0]).expect("the command is registered");
            let args = Args::new(&bytes, &spans);
            let request = Request { args, encoded: None, number, db, prepared: None };
            transaction.push(&request, Kind::Write, None);
        } else {
            transaction.push(&request, kind, slot);
        }
        transaction.is_held |= is_held;
        transaction.needs_room |= kind == Kind::Write && entry.has(Flags::DENYOOM);
        transaction.needs_budget |= kind == Kind::Write && entry.needs_budget;
        if entry.role == Role::Select {
            let count = config.databases() as u16;
            let number = parse_i64(&args[1]).and_then(|number| u16::try_from(number).ok());
            transaction.selects = number.filter(|number| *number < count).or(transaction.selects);
        }
        self.gateway.shard.note_allocation(found.end - found.start);
        transaction.bytes() > self.gateway.query_bytes_max()
    }

    /// Rejects a command after `MULTI` and marks the transaction, so that `EXEC` fails with
    /// `EXECABORT`.
    pub(super) fn doom(
        &mut self,
        entry: Option<&Entry>,
        error: &CommandError,
        output: &mut Vec<u8>,
    ) -> Step {
        if entry.is_some_and(|entry| entry.role == Role::Exec) {
            return self.abort(entry, &replies::exec_aborted(error), output);
        }
        if let Some(transaction) = &mut *self.session.transaction.borrow_mut() {
            transaction.doom();
        }
        if let Some(entry) = entry {
            self.gateway.stats.rejected(entry.number);
        }
        self.gateway.count_error(error);
        self.say(output, |reply| reply.error(error.as_str()));
        Step::Next
    }

    /// Like `reject_in_multi`, for an unknown command or the wrong arity.
    pub(super) fn doom_unknown(&mut self, args: &Args<'_>, output: &mut Vec<u8>) -> Step {
        let (error, number) = self.gateway.registry.refusal(args);
        let entry = number.map(|number| self.gateway.registry.entry(number));
        self.doom(entry, &error, output)
    }

    /// Discards the transaction and replies to `EXEC` with an error.
    fn abort(&mut self, entry: Option<&Entry>, error: &CommandError, output: &mut Vec<u8>) -> Step {
        self.gateway.leave_transaction(self.session);
        if let Some(entry) = entry {
            self.gateway.stats.rejected(entry.number);
        }
        self.gateway.count_error(error);
        self.say(output, |reply| reply.error(error.as_str()));
        Step::Next
    }

    /// EXEC after MULTI.
    pub(super) fn exec(&mut self, entry: &Entry, args: &Args<'_>, output: &mut Vec<u8>) -> Step {
        let kept = self.session.transaction.borrow();
        let transaction = kept.as_ref().expect("EXEC was preceded by MULTI");
        if transaction.is_doomed() {
            drop(kept);
            self.gateway.observed_exec(self.session, entry, *args);
            // This `EXEC` counts as a failed call, not as a rejected one.
            self.count(entry);
            self.gateway.stats.failed(entry.number);
            return self.abort(None, &replies::EXEC_ABORT, output);
        }
        let watches = self.session.watching.borrow().is_some();
        let (writes, is_held) = (transaction.writes(), transaction.is_held);
        let needs_room = transaction.needs_room;
        let conditions = match Conditions::parse(args, self.session.db.get()) {
            Ok(conditions) => conditions,
            Err(error) => {
                drop(kept);
                return self.abort(Some(entry), &replies::exec_aborted(&error), output);
            }
        };
        let verdict = match self.verdict_on(transaction, watches || !conditions.are_none()) {
            Verdict::Here => self.verdict_on_conditions(&conditions, transaction.slot(), writes),
            other => other,
        };
        let verdict = match verdict {
            Verdict::Here if !writes => self.verdict_on_expiry_in(transaction),
            other => other,
        };
        drop(kept);
        match verdict {
            Verdict::Here if needs_room && self.gateway.shard.is_out_of_memory() => {
                let error = replies::exec_aborted(&error::OUT_OF_MEMORY);
                return self.abort(Some(entry), &error, output);
            }
            Verdict::Here => {}
            Verdict::Refuse(error) if error.code() == "READONLY" => {
                return self.abort(Some(entry), &replies::exec_aborted(&error), output);
            }
            Verdict::Refuse(error) => return self.abort(Some(entry), &error, output),
            Verdict::Wait(hold) => return Step::Stop(hold),
        }
        if self.gateway.is_paused(writes, is_held) {
            return Step::Stop(Hold::Paused);
        }
        if (writes || self.has_batch) && self.gateway.turn.borrow().is_full() {
            if self.has_batch {
                return Step::Stop(Hold::Batch);
            }
            flush::end_batch(self.gateway);
        }
        let now_ms = self.gateway.shard.now_ms();
        let mut ends_batch = false;
        if watches {
            match self.judge(writes, now_ms) {
                Judgement::Unchanged => {}
                Judgement::Changed => {
                    self.gateway.observed_exec(self.session, entry, *args);
                    return self.exec_changed(entry, output);
                }
                Judgement::Wait(hold) => return Step::Stop(hold),
            }
            let watching = self.session.watching.borrow();
            ends_batch = writes && watching.as_ref().is_some_and(|watching| watching.expires());
        }
        if !conditions.are_none() {
            match self.judge_conditions(&conditions, writes, now_ms) {
                Ok((Judgement::Unchanged, expire)) => ends_batch |= writes && expire,
                Ok((Judgement::Changed, _)) => return self.exec_changed(entry, output),
                Ok((Judgement::Wait(hold), _)) => return Step::Stop(hold),
                Err(error) => {
                    return self.abort(Some(entry), &replies::exec_aborted(&error), output);
                }
            }
        }
        match self.admit_transaction() {
            Verdict::Here => {}
            Verdict::Refuse(error) => {
                return self.abort(Some(entry), &replies::exec_aborted(&error), output);
            }
            Verdict::Wait(hold) => return Step::Stop(hold),
        }
        let transaction = self.session.transaction.take().expect("the transaction is still queued");
        self.gateway.unwatch(self.session);
        self.count(entry);
        if !writes && !self.has_batch {
            self.exec_here(&transaction, output);
            self.gateway.observed_exec(self.session, entry, *args);
            return Step::Next;
        }
        self.act_for_client();
        let mut turn = self.gateway.turn.borrow_mut();
        let first = turn.items.len();
        let refused = |request: &Request<'_>| self.refused_now(request);
        turn.exec(self.session, &transaction, (entry.number, &args[0]), refused);
        drop(turn);
        self.has_batch = true;
        self.gateway.try_behind(first);
        if ends_batch {
            // Stamp the entry with the time of the check, so that no watched key expires in
            // between.
            flush::end_batch_at(self.gateway, now_ms);
        }
        // Later commands must see the effect of node commands such as `SELECT`.
        if ends_batch || transaction.asks_node() { Step::Done(Hold::Batch) } else { Step::Next }
    }

    /// Checks whether any watched key has changed.
    fn judge(&self, writes: bool, now_ms: u64) -> Judgement {
        let watching = self.session.watching.borrow();
        let Some(watching) = &*watching else { return Judgement::Unchanged };
        if watching.is_changed()
            || watching.has_expired(&self.gateway.shard.engine.borrow(), now_ms)
        {
            return Judgement::Changed;
        }
        if self.has_batch {
            return Judgement::Wait(Hold::Batch);
        }
        if !writes || !self.may_change(watching.keys()) {
            return Judgement::Unchanged;
        }
        // Writes that might touch the key could keep arriving forever. Aborting is always safe.
        if self.has_waited_too_long() {
            Judgement::Changed
        } else {
            Judgement::Wait(Hold::InFlight)
        }
    }

    /// Whether a write that is open or in flight may change one of the keys.
    fn may_change(&self, keys: &[WatchedKey]) -> bool {
        let (pending, turn) = (self.gateway.pending.borrow(), self.gateway.turn.borrow());
        let mut under_way = pending.batches().chain(std::iter::once(&*turn));
        let may_touch = |batch| may_touch(batch, &self.gateway.registry, keys);
        pending.has_stranded() || under_way.any(may_touch)
    }

    /// Routes by the keys of the `EXEC` conditions. With several shards they must all be in one
    /// slot, which is the transaction's if it has one.
    fn verdict_on_conditions(
        &mut self,
        conditions: &Conditions,
        slot: Option<Slot>,
        writes: bool,
    ) -> Verdict {
        let Some(first) = conditions.slots().next() else { return Verdict::Here };
        let is_single_shard = self.gateway.is_single_shard.get();
        if !is_single_shard && !conditions.slots().all(|other| other == slot.unwrap_or(first)) {
            return Verdict::Refuse(replies::CROSS_SLOT);
        }
        if slot.is_some() {
            return Verdict::Here;
        }
        let standing = self.standing();
        self.decide_slot(first, writes, true, standing)
    }

    /// Evaluates the `EXEC` conditions. Also returns whether the result depends on an expiration
    /// time.
    fn judge_conditions(
        &mut self,
        conditions: &Conditions,
        writes: bool,
        now_ms: u64,
    ) -> Result<(Judgement, bool), CommandError> {
        if self.has_batch {
            return Ok((Judgement::Wait(Hold::Batch), false));
        }
        let decides_expiry = self.decides_expiry();
        let engine = self.gateway.shard.engine.borrow();
        let wait = if writes && self.may_change(conditions.keys()) {
            Some(Hold::InFlight)
        } else {
            (decides_expiry && conditions.has_pending_expiry(&engine, now_ms))
                .then_some(Hold::Expiry)
        };
        if let Some(hold) = wait {
            // As with watched keys, aborting the transaction is always safe.
            let too_long = self.has_waited_too_long();
            return Ok((if too_long { Judgement::Changed } else { Judgement::Wait(hold) }, false));
        }
        let (hold, expire) = conditions.hold(&engine, self.gateway.expiry_ms(now_ms))?;
        Ok((if hold { Judgement::Unchanged } else { Judgement::Changed }, expire))
    }

    /// Answers EXEC with null, because a watched key has changed or a condition does not hold.
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "the method is not generic over the writer's lifetime"
    )]
    fn exec_changed(&mut self, entry: &Entry, output: &mut Vec<u8>) -> Step {
        self.gateway.leave_transaction(self.session);
        self.count(entry);
        self.say(output, |reply| reply.null_array());
        Step::Next
    }

    /// Runs a read-only transaction immediately, without a log entry.
    fn exec_here(&mut self, transaction: &Transaction, output: &mut Vec<u8>) {
        let mark = output.len();
        Writer::new(output, self.session.protocol.get()).array(transaction.len());
        self.session.in_exec.set(true);
        for (kind, request) in transaction.requests() {
            let entry = self.gateway.registry.entry(request.number);
            if let Some(error) = self.refused_now(&request) {
                self.gateway.stats.rejected(request.number);
                self.gateway.count_error(&error);
                Writer::new(output, self.session.protocol.get()).error(error.as_str());
            } else if kind == Kind::Read {
                self.read_in(request.db, entry, request.args, output);
            } else {
                self.tally.before(entry);
                run_node(self.gateway, self.session, entry, request.args, output);
                self.tally.after(entry);
            }
            if output.len() > OUTPUT_PAUSE {
                self.gateway.check_output(self.session, output);
            }
        }
        self.session.leave_exec();
        silence(self.session, output, mark);
        self.forget_standing();
    }

    /// Returns the ACL error for a queued command that the client may no longer run.
    fn refused_now(&self, request: &Request<'_>) -> Option<CommandError> {
        let registry = &self.gateway.registry;
        let mut entry = registry.entry(request.number);
        if entry.has(Flags::INTERNAL) && entry.command.spec.name == SETTING_COMMAND {
            // The client sent CONFIG SET, so that is the permission it needs.
            let is_config_set = |entry: &&Entry| entry.role == Role::ConfigSet;
            entry = registry.entries().iter().find(is_config_set).expect("CONFIG SET is registered");
        }
        self.gateway.refused_in_exec(self.session, entry, &request.args)
    }

    fn count(&mut self, entry: &Entry) {
        self.ran += 1;
        self.last = Some(entry.number);
        self.tally.before(entry);
        self.tally.after(entry);
    }

    /// Runs a session-only command that follows a pipelined write. Its reply is sent in order with
    /// the batch's.
    pub(super) fn instant(&mut self, entry: &Entry, handler: Handler, args: Args<'_>) -> Step {
        if self.gateway.turn.borrow().is_full() {
            return Step::Stop(Hold::Batch);
        }
        self.count(entry);
        let mut text = Vec::new();
        let mut reply = Writer::new(&mut text, self.session.protocol.get());
        let mut cx = NodeCx { gateway: self.gateway, session: self.session };
        if let Err(error) = handler(&mut cx, args, &mut reply) {
            reply.error(error.as_str());
            self.gateway.stats.failed(entry.number);
            self.gateway.count_error(&error);
        }
        self.gateway.turn.borrow_mut().say(self.session, |reply| reply.raw(&text));
        Step::Next
    }

    /// Writes a reply, or queues it in the open batch if it follows a pipelined write.
    fn say(&self, output: &mut Vec<u8>, write: impl FnOnce(&mut Writer<'_>)) {
        if self.has_batch {
            self.gateway.turn.borrow_mut().say(self.session, write);
        } else {
            let mark = output.len();
            write(&mut Writer::new(output, self.session.protocol.get()));
            silence(self.session, output, mark);
        }
    }
}
