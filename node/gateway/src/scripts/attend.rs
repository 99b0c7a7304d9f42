//! What scripts call is counted and shown as if their clients had called it, and the node's own
//! commands run for those that only read.
//!
//! Reading the clock twice for each call would cost a tenth of a short one. So one cheap call is timed,
//! and the next ones of the same script are taken to be like it.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use quoris_engine::scripting::{Attendant, MEMORY_LIMIT_MAX, refusals};
use quoris_engine::spec::Flags;
use quoris_engine::{Args, CommandError, Result, Run};
use quoris_resp::Writer;
use quoris_shard::Shard;
use tokio::time::Instant;

use crate::gateway::Gateway;
use crate::observe::{Ran, Source};
use crate::registry::{NodeCx, Outcome};
use crate::replies;
use crate::session::Session;

/// How many cheap calls are taken to be like the first of them.
const TOGETHER: usize = 16;

/// Who attends to the scripts of a node. One runs at a time.
pub(crate) struct Calls {
    /// Dangling for an engine outside a node.
    shard: Weak<Shard>,
    script: RefCell<Option<Script>>,
    told: Cell<Told>,
}

impl Calls {
    pub(super) fn new(shard: Weak<Shard>) -> Self {
        Calls { shard, script: RefCell::default(), told: Cell::default() }
    }
}

/// What is known of a script's answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Told {
    /// There is an error in it, or it is one.
    has_error: bool,
    /// That has been counted.
    is_counted: bool,
}

/// The script that runs.
struct Script {
    gateway: Rc<Gateway>,
    session: Rc<Session>,
    /// The command that it has called, in the registry.
    number: Option<u16>,
    /// When that began, if it is timed.
    since: Option<Instant>,
    /// How long each of the cheap calls took.
    each: Duration,
    cheap: [u16; TOGETHER],
    len: usize,
}

impl Script {
    /// Counts the cheap calls.
    fn close(&mut self) {
        for run in self.cheap[..self.len].chunk_by(|one, next| one == next) {
            self.gateway.stats.ran(run[0], run.len() as u64, self.each * run.len() as u32);
        }
        self.len = 0;
    }
}

impl Gateway {
    /// A client's script begins.
    pub(crate) fn attend(self: &Rc<Self>, session: &Rc<Session>) {
        let calls = &self.scripts.calls;
        calls.told.take();
        *calls.script.borrow_mut() = Some(Script {
            gateway: Rc::clone(self),
            session: Rc::clone(session),
            number: None,
            since: None,
            each: Duration::ZERO,
            cheap: [0; TOGETHER],
            len: 0,
        });
    }

    /// It has ended.
    pub(crate) fn dismiss(&self) -> Told {
        let calls = &self.scripts.calls;
        if let Some(mut script) = calls.script.take() {
            script.close();
        }
        calls.told.take()
    }

    /// Counts how a script that is this command in the registry went.
    pub(crate) fn count_script(&self, number: u16, result: &Result, told: Told) {
        if result.is_err() || told.has_error {
            self.stats.failed(number);
        }
        if let Err(error) = result
            && !told.is_counted
        {
            self.count_error(error);
        }
    }
}

impl Attendant for Calls {
    fn script_memory_limit(&self) -> usize {
        self.shard.upgrade().map_or(MEMORY_LIMIT_MAX, |shard| shard.script_memory_limit())
    }

    fn is_attentive(&self) -> bool {
        self.script.borrow().is_some()
    }

    fn begins(&self, args: &Args<'_>, _: u16) {
        let Some(script) = &mut *self.script.borrow_mut() else { return };
        let entry = script.gateway.registry.find(args);
        script.number = entry.map(|entry| entry.number);
        let is_like_the_last = script.len > 0
            && entry.is_some_and(|entry| entry.is_cheap)
            && !script.gateway.observe.times_each();
        script.since = (!is_like_the_last).then(Instant::now);
    }

    fn ended(&self, args: &Args<'_>, db: u16, result: &Result) {
        let mut place = self.script.borrow_mut();
        let Some(script) = &mut *place else { return };
        let Some(number) = script.number else {
            drop(place);
            return if let Err(error) = result {
                self.refused(args, error)
            };
        };
        let gateway = Rc::clone(&script.gateway);
        let entry = gateway.registry.entry(number);
        let time = script.since.map(|since| since.elapsed());
        if entry.is_cheap && !gateway.observe.times_each() {
            script.each = time.unwrap_or(script.each);
            script.cheap[script.len] = number;
            script.len += 1;
            if script.len == TOGETHER {
                script.close();
            }
        } else {
            gateway.stats.ran(number, 1, time.unwrap_or_default());
        }
        if let Err(error) = result {
            gateway.stats.failed(number);
            gateway.count_error(error);
        }
        if gateway.observe.wants(time) {
            let session = Rc::clone(&script.session);
            drop(place);
            let ran = Ran { session: &session, entry, args: *args, db, time };
            gateway.tell_of(&ran, Source::Script);
        }
    }

    fn refused(&self, args: &Args<'_>, error: &CommandError) {
        let Some(script) = &*self.script.borrow() else { return };
        let registry = &script.gateway.registry;
        let number = match registry.find(args) {
            Some(entry) => Some(entry.number),
            None => registry.refusal(args).1,
        };
        if let Some(number) = number {
            script.gateway.stats.rejected(number);
        }
        script.gateway.count_error(error);
        script.gateway.note_denied_script(&script.session, args, error);
    }

    fn answers(&self, error: &str, is_known: bool) {
        self.told.set(Told { has_error: true, is_counted: true });
        if let Some(script) = &*self.script.borrow()
            && !is_known
        {
            script.gateway.stats.error(error.split(' ').next().unwrap_or_default());
        }
    }

    fn run(&self, args: Args<'_>, db: u16, reply: &mut Writer<'_>) -> Result {
        let place = self.script.borrow();
        let script = place.as_ref().ok_or(refusals::NOT_ALLOWED)?;
        let (gateway, session) = (Rc::clone(&script.gateway), Rc::clone(&script.session));
        drop(place);
        let Some(entry) = gateway.registry.find(&args) else {
            let (error, _) = gateway.registry.refusal(&args);
            let is_arity = error.as_str().contains("wrong number of arguments");
            return Err(if is_arity { refusals::ARITY } else { refusals::UNKNOWN });
        };
        let engine = gateway.shard.engine.borrow();
        // Behind these, the client would be answered in another way.
        let changes_client =
            entry.has(Flags::PUBSUB) || matches!(entry.command.spec.name, "monitor" | "multi");
        if entry.has(Flags::NOSCRIPT) && (changes_client || !engine.settings().scripts_call_all) {
            return Err(refusals::NOT_ALLOWED);
        }
        if let (Run::Read(_), None) = (entry.command.run, entry.handler) {
            let at = gateway.read_at(&session, entry, db, gateway.shard.now_ms());
            return engine.read(at, entry.command, args, reply);
        }
        drop(engine);
        let handler = entry.handler.ok_or(refusals::NOT_ALLOWED)?;
        // Nothing waits in a script, as in a transaction.
        let (outside, mark) = (session.in_exec.replace(true), reply.mark());
        let outcome = handler(&mut NodeCx { gateway: &gateway, session: &session }, args, reply);
        session.in_exec.set(outside);
        match outcome? {
            Outcome::Done | Outcome::Pushed => {
                // Such as CLIENT REPLY OFF.
                if reply.mark() == mark {
                    reply.null();
                }
                Ok(())
            }
            Outcome::Close | Outcome::Later(_) | Outcome::Write(_) => Err(replies::NOT_IN_EXEC),
        }
    }
}
