//! Checks and executes a connection's commands, one at a time.

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::scripting::ReadsBecause;
use quoris_engine::spec::Flags;
use quoris_engine::{Args, Command, CommandError, Run, error};
use quoris_resp::{Writer, encode_command};
use tokio::time::Instant;

use super::admission::LARGE_REQUEST;
use super::chunk::Found;
use super::route::slot_of;
use super::silence;
use crate::blocking::{Waiter, is_nothing, may_wait};
use crate::commands;
use crate::flush;
use crate::gateway::Gateway;
use crate::observe::Ran;
use crate::registry::{Entry, Keys, NodeCx, Outcome, Role};
use crate::replies;
use crate::scripts::AsRead;
use crate::session::{Hold, Session};
use crate::tally::Tally;
use crate::turn::{Batch, Request, spans_of};

/// How the pipeline continues after a command.
pub(super) enum Step {
    /// The command was consumed; continue with the next one.
    Next,
    /// The command did not run. Park the connection and retry the command later.
    Stop(Hold),
    /// The command was consumed. Park the connection before the next one.
    Done(Hold),
    /// Close the connection after the reply.
    Close,
}

/// Whether a command can run on this node now.
pub(super) enum Verdict {
    Here,
    Refuse(CommandError),
    Wait(Hold),
}

/// A snapshot of this node's leadership, cached while a connection's input is processed.
#[derive(Clone, Copy)]
pub(super) struct Standing {
    pub(super) leads: bool,
    /// The leader lease is valid, so reads are linearizable.
    pub(super) reads: bool,
    /// Something in the selected database may be due to expire.
    pub(super) has_pending_expiry: bool,
}

/// Runs the commands that a connection has received by `now`.
pub(super) struct Runner<'a> {
    pub(super) gateway: &'a Rc<Gateway>,
    pub(super) session: &'a Rc<Session>,
    pub(super) now: Instant,
    pub(super) now_ms: u64,
    standing: Option<Standing>,
    /// A write of this pipeline is in the open batch.
    pub(super) has_batch: bool,
    pub(super) tally: Tally<'a>,
    pub(super) ran: u64,
    pub(super) last: Option<u16>,
}

impl<'a> Runner<'a> {
    pub(super) fn new(gateway: &'a Rc<Gateway>, session: &'a Rc<Session>, now: Instant) -> Self {
        Runner {
            gateway,
            session,
            now,
            now_ms: gateway.shard.ms_at(now),
            standing: None,
            has_batch: false,
            tally: Tally::new(gateway, now),
            ran: 0,
            last: None,
        }
    }

    pub(super) fn has_batch(&self) -> bool {
        self.has_batch
    }

    /// Updates the statistics. Returns `true` if the connection must wait for the open batch.
    pub(super) fn finish(mut self) -> bool {
        self.tally.close();
        let session = self.session;
        session.commands.set(session.commands.get() + self.ran);
        if self.last.is_some() {
            session.last_command.set(self.last);
        }
        if self.has_batch {
            self.gateway.observe.traces.joined(self.now);
            self.gateway.flusher.wake();
        }
        self.has_batch
    }

    /// Checks, routes and executes one command.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    pub(super) fn step(&mut self, found: &Found, input: &[u8], output: &mut Vec<u8>) -> Step {
        let args = found.args(input);
        let Some(number) = found.number else { return self.refuse_unknown(&args, output) };
        let entry = self.gateway.registry.entry(number);
        if !self.session.is_free.get()
            && let Some(step) = self.check_client(entry, &args, output)
        {
            return step;
        }
        if self.session.is_subscriber.get()
            && let Some(error) = commands::pubsub::refusal(self.session, entry)
        {
            return self.refuse(entry, &error, output);
        }
        if self.gateway.shard.loading.refuses() && needs_data(self.gateway, entry) {
            return self.refuse(entry, &replies::LOADING, output);
        }
        if self.gateway.scripts.is_running()
            && !entry.has(Flags::ALLOW_BUSY)
            && let Some(step) = self.while_script_runs(found, entry, args, output)
        {
            return step;
        }
        if self.session.is_in_multi() {
            match entry.role {
                Role::Queued | Role::Select | Role::ConfigSet => {
                    return self.queue(found, entry, input, output);
                }
                Role::Exec => return self.exec(entry, &args, output),
                Role::Instant | Role::Free | Role::Watch => {}
            }
        }
        let as_read = self.as_read(entry, &args);
        let writes = match entry.command.run {
            Run::Read(_) if entry.handler.is_none() => false,
            Run::Write(_) if self.gateway.concerns_all_shards(entry) => {
                return self.node_command(entry, args, output);
            }
            Run::Write(_) => as_read.is_none(),
            _ => return self.node_command(entry, args, output),
        };
        match self.verdict_to_run(entry, &args, found.prepared.map(|ready| ready.slot), writes) {
            Verdict::Here => {}
            Verdict::Refuse(error) => return self.refuse(entry, &error, output),
            Verdict::Wait(hold) => return Step::Stop(hold),
        }
        if self.gateway.is_paused(writes, entry.is_held && as_read.is_none()) {
            return Step::Stop(Hold::Paused);
        }
        if self.has_batch && as_read.is_some() {
            // Run the script after the batch: it can yield there, but not inside an entry.
            return Step::Stop(Hold::Batch);
        }
        if (writes || self.has_batch) && self.gateway.turn.borrow().is_full() {
            if self.has_batch {
                return Step::Stop(Hold::Batch);
            }
            flush::end_batch(self.gateway);
        }
        let request_bytes = found.end - found.start;
        if writes && (entry.needs_budget || request_bytes > LARGE_REQUEST) {
            match self.admit_command(entry, &args, request_bytes) {
                Verdict::Here => {}
                Verdict::Refuse(error) => return self.refuse(entry, &error, output),
                Verdict::Wait(hold) => return Step::Stop(hold),
            }
        }
        self.ran += 1;
        self.last = Some(number);
        if let Some(as_read) = as_read {
            return self.script(entry, as_read, args, output);
        }
        if !writes && !self.has_batch {
            return self.read(entry, args, output);
        }
        let request = Request {
            args,
            encoded: found.encoded(input),
            number,
            db: self.session.db.get(),
            prepared: found.prepared,
        };
        if writes && entry.as_read.is_some() {
            self.act_for_client();
        }
        let mut turn = self.gateway.turn.borrow_mut();
        let join = if writes { Batch::write } else { Batch::ride };
        let first = turn.items.len();
        join(&mut turn, self.session, &request);
        drop(turn);
        self.has_batch = true;
        if writes {
            self.gateway.try_behind(first);
        }
        if may_wait(entry, &args) {
            self.gateway.begin_to_try(self.session);
            return Step::Done(Hold::Batch);
        }
        Step::Next
    }

    /// Returns the read-only variant to run instead of a scripting command. That applies if the
    /// script is declared or called read-only, or if this node is a follower or a replica of an
    /// upstream master.
    #[inline]
    pub(super) fn as_read(&self, entry: &Entry, args: &Args<'_>) -> Option<AsRead> {
        let command = entry.as_read?;
        let is_stated = !entry.command.writes()
            || self.gateway.shard.engine.borrow().is_reading_script(entry.command, args);
        if is_stated {
            return Some(AsRead { command, because: ReadsBecause::Stated });
        }
        let follows = self.gateway.shard.joined().is_some_and(|group| !group.is_leader());
        (follows && self.may_run_here(entry, args) || self.gateway.upstream.is_on())
            .then_some(AsRead { command, because: ReadsBecause::Follows })
    }

    /// Whether a follower runs this script itself: a leader is known, and the script has no keys or
    /// the connection is `READONLY`.
    #[cold]
    fn may_run_here(&self, entry: &Entry, args: &Args<'_>) -> bool {
        let has_keys = || !matches!(slot_of(entry, args, None, true), Ok(None));
        self.gateway.shard.group().leader().is_some()
            && (self.session.readonly.get() || !has_keys())
    }

    /// Discards the cached [`LeaderState`] after a command that may have changed it.
    pub(super) fn forget_standing(&mut self) {
        self.standing = None;
    }

    pub(super) fn standing(&mut self) -> Standing {
        let Runner { gateway, session, now, now_ms, .. } = *self;
        *self.standing.get_or_insert_with(|| {
            let group = gateway.shard.joined().expect("the group starts before the first client");
            let leads = gateway.takes_writes(&group) && gateway.shard.is_fit();
            let has_pending_expiry =
                gateway.shard.engine.borrow().has_pending_expiry(session.db.get(), now_ms);
            Standing { leads, reads: leads && group.can_read(now), has_pending_expiry }
        })
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    fn read(&mut self, entry: &Entry, args: Args<'_>, output: &mut Vec<u8>) -> Step {
        let (mark, db) = (output.len(), self.session.db.get());
        let time = self.run_read(db, entry, args, output);
        if entry.has(Flags::BLOCKING) && is_nothing(&output[mark..]) && may_wait(entry, &args) {
            output.truncate(mark);
            return self.wait_for_entries(entry, args);
        }
        self.gateway.observed(&Ran { session: self.session, entry, args, db, time });
        silence(self.session, output, mark);
        Step::Next
    }

    #[cold]
    fn wait_for_entries(&mut self, entry: &Entry, args: Args<'_>) -> Step {
        // The slow log check happens when the client is served.
        let (session, db) = (self.session, self.session.db.get());
        self.gateway.observed(&Ran { session, entry, args, db, time: None });
        let engine = self.gateway.shard.engine.borrow();
        let expiry_ms = self.gateway.expiry_ms(self.now_ms);
        let waiter = Waiter::new(entry, &args, db, (&engine, self.now, expiry_ms));
        self.gateway.let_wait(self.session, waiter, None);
        Step::Done(Hold::Blocked)
    }

    pub(super) fn read_in(&mut self, db: u16, entry: &Entry, args: Args<'_>, output: &mut Vec<u8>) {
        let time = self.run_read(db, entry, args, output);
        self.gateway.observed(&Ran { session: self.session, entry, args, db, time });
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    fn run_read(
        &mut self,
        db: u16,
        entry: &Entry,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) -> Option<Duration> {
        if let Some(command) = entry.as_read {
            return self.read_script(db, entry, command, args, output);
        }
        let limit = self.gateway.shard.output_bytes_max();
        let mut reply = Writer::new(output, self.session.protocol.get()).with_limit(limit);
        let at = self.gateway.read_at(self.session, entry, db, self.now_ms);
        self.tally.before(entry);
        let result = self.gateway.shard.engine.borrow().read(at, entry.command, args, &mut reply);
        let time = self.tally.after(entry);
        if let Err(error) = result {
            self.gateway.stats.failed(entry.number);
            self.gateway.count_error(&error);
        }
        time
    }

    /// Runs a read-only script to completion, without yielding.
    fn read_script(
        &mut self,
        db: u16,
        entry: &Entry,
        command: &'static Command,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) -> Option<Duration> {
        // Leadership may have changed since the script was queued.
        let because = self.as_read(entry, &args).map_or(ReadsBecause::Follows, |it| it.because);
        self.tally.before(entry);
        self.gateway.observed_ahead(self.session, entry, args, db);
        let at = self.gateway.read_at(self.session, entry, db, self.now_ms);
        self.gateway.read_script(
            self.session,
            (entry, AsRead { command, because }),
            at,
            args,
            output,
        );
        self.tally.after(entry)
    }

    fn node_command(&mut self, entry: &Entry, args: Args<'_>, output: &mut Vec<u8>) -> Step {
        let Some(handler) = entry.handler else { return Step::Next };
        if self.has_batch {
            return match entry.role {
                // `MONITOR` must show commands in order, so do not run ahead of the batch.
                Role::Instant if !self.gateway.observe.is_monitored() => {
                    self.instant(entry, handler, args)
                }
                _ => Step::Stop(Hold::Batch),
            };
        }
        let takes_keys = entry.takes_keys();
        let verdict = match entry.role {
            _ if entry.keys == Keys::None => Verdict::Here,
            Role::Watch if self.session.is_in_multi() => Verdict::Here,
            Role::Watch => self.verdict_to_run(entry, &args, None, false),
            _ if takes_keys => self.verdict(entry, &args, None, true),
            _ => self.channel_verdict(entry, &args),
        };
        match verdict {
            Verdict::Here => {}
            Verdict::Refuse(error) => return self.refuse(entry, &error, output),
            Verdict::Wait(hold) => return Step::Stop(hold),
        }
        if self.gateway.is_paused(takes_keys, entry.is_held) {
            return Step::Stop(Hold::Paused);
        }
        self.ran += 1;
        self.last = Some(entry.number);
        self.session.last_command.set(self.last);
        let db = self.session.db.get();
        let mark = output.len();
        let limit = self.gateway.shard.output_bytes_max();
        let mut reply = Writer::new(output, self.session.protocol.get()).with_limit(limit);
        let mut cx = NodeCx { gateway: self.gateway, session: self.session };
        self.tally.before(entry);
        let outcome = handler(&mut cx, args, &mut reply);
        let outcome = if reply.is_truncated() { Err(error::REPLY_TOO_LARGE) } else { outcome };
        let time = self.tally.after(entry);
        self.gateway.observed(&Ran { session: self.session, entry, args, db, time });
        // The command may have changed this node's leadership state.
        self.standing = None;
        match outcome {
            Ok(Outcome::Done) => {
                silence(self.session, output, mark);
                Step::Next
            }
            Ok(Outcome::Pushed) => {
                let end = output.len();
                silence(self.session, output, end);
                Step::Next
            }
            Ok(Outcome::Close) => Step::Close,
            Ok(Outcome::Later(future)) => {
                *self.session.later.borrow_mut() = Some(future);
                Step::Done(Hold::Later)
            }
            Ok(Outcome::Write(words)) => {
                self.write_internal(&words);
                Step::Next
            }
            Err(error) => {
                output.truncate(mark);
                Writer::new(output, self.session.protocol.get()).error(error.as_str());
                self.gateway.stats.failed(entry.number);
                self.gateway.count_error(&error);
                silence(self.session, output, mark);
                Step::Next
            }
        }
    }

    /// Adds an internal write to the open batch on the client's behalf.
    fn write_internal(&mut self, words: &[Vec<u8>]) {
        let number = self.gateway.registry.number_of(&words[0]);
        let number = number.expect("handlers only name registered commands");
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words.iter().map(Vec::as_slice));
        let spans = spans_of(&bytes);
        let request = Request {
            args: Args::new(&bytes, &spans),
            encoded: Some((&bytes, &spans)),
            number,
            db: self.session.db.get(),
            prepared: None,
        };
        self.gateway.turn.borrow_mut().write(self.session, &request);
        self.has_batch = true;
    }

    pub(super) fn refuse(
        &mut self,
        entry: &Entry,
        error: &CommandError,
        output: &mut Vec<u8>,
    ) -> Step {
        // A rejected `EXEC` always replies with `EXECABORT`, even without `MULTI`.
        if self.session.is_in_multi() || entry.role == Role::Exec {
            return self.doom(Some(entry), error, output);
        }
        if self.has_batch {
            return Step::Stop(Hold::Batch);
        }
        self.gateway.stats.rejected(entry.number);
        self.write_error(error, output);
        Step::Next
    }

    #[cold]
    fn refuse_unknown(&mut self, args: &Args<'_>, output: &mut Vec<u8>) -> Step {
        if self.session.is_in_multi() {
            return self.doom_unknown(args, output);
        }
        if self.has_batch {
            return Step::Stop(Hold::Batch);
        }
        if is_http(&args[0]) {
            let (client, peer) = (self.session.id, self.session.peer);
            if self.gateway.unauthenticated.may_warn(self.now) {
                tracing::warn!(client, %peer, "closing a client that speaks HTTP: possible cross-protocol attack");
            }
            return Step::Close;
        }
        let (error, number) = self.gateway.registry.refusal(args);
        if let Some(entry) = number.map(|number| self.gateway.registry.entry(number)) {
            return self.refuse(entry, &error, output);
        }
        self.write_error(&error, output);
        Step::Next
    }

    fn write_error(&mut self, error: &CommandError, output: &mut Vec<u8>) {
        let mark = output.len();
        Writer::new(output, self.session.protocol.get()).error(error.as_str());
        self.gateway.count_error(error);
        silence(self.session, output, mark);
    }
}

/// Whether a command must be rejected while the data is loading.
#[cold]
fn needs_data(gateway: &Gateway, entry: &Entry) -> bool {
    let is_reading = gateway.shard.loading.is_reading();
    !entry.has(Flags::LOADING) || is_reading && entry.keys != Keys::None
}

/// Detects an HTTP request, in which a web page could smuggle commands. Redis uses the same test.
fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
