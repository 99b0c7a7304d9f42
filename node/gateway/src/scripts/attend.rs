//! Hooks for the commands that scripts call. They are counted and monitored like the client's own,
//! and read-only scripts can also call node commands.
//!
//! Reading the clock twice would add a tenth to the cost of a short call. Only one cheap call is
//! therefore timed, and the script's following cheap calls are assumed to take as long.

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

/// Number of cheap calls that share one measurement.
const TOGETHER: usize = 16;

/// The node's script hooks. Only one script runs at a time.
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

/// Error accounting for a script's reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Told {
    /// The reply is or contains an error.
    has_error: bool,
    /// The error has already been counted.
    is_counted: bool,
}

/// The running script's client and call timing.
struct Script {
    gateway: Rc<Gateway>,
    session: Rc<Session>,
    /// Registry index of the command being called.
    number: Option<u16>,
    /// Start of that call, if it is timed.
    since: Option<Instant>,
    /// The measured duration that is attributed to each cheap call.
    each: Duration,
    cheap: [u16; TOGETHER],
    len: usize,
}

impl Script {
    /// Records the accumulated cheap calls in the statistics.
    fn close(&mut self) {
        for run in self.cheap[..self.len].chunk_by(|one, next| one == next) {
            self.gateway.stats.ran(run[0], run.len() as u64, self.each * run.len() as u32);
        }
        self.len = 0;
    }
}

impl Gateway {
    /// Attaches the hooks to a script that `session` is starting.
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

    /// Detaches the hooks after the script has ended.
    pub(crate) fn dismiss(&self) -> Told {
        let calls = &self.scripts.calls;
        if let Some(mut script) = calls.script.take() {
            script.close();
        }
        calls.told.take()
    }

    /// Counts a script's failure and error reply, unless the error was already counted.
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
        // These would change how the client's replies are delivered.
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
        // As in a transaction, commands must not block.
        let (outside, mark) = (session.in_exec.replace(true), reply.mark());
        let outcome = handler(&mut NodeCx { gateway: &gateway, session: &session }, args, reply);
        session.in_exec.set(outside);
        match outcome? {
            Outcome::Done | Outcome::Pushed => {
                // Some commands, such as `CLIENT REPLY OFF`, write no reply.
                if reply.mark() == mark {
                    reply.null();
                }
                Ok(())
            }
            Outcome::Close | Outcome::Later(_) | Outcome::Write(_) => Err(replies::NOT_IN_EXEC),
        }
    }
}
