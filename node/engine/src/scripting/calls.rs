//! Implements `redis.call`: resolves and checks a command, then runs it in the script's context.

use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};

use quoris_resp::{Protocol, Writer};

use super::here::{self, Here};
use super::rules::refusals::NOT_ALLOWED;
use super::rules::{self, ASKS_NODE, FOLLOWER, NO_WRITES, Slots};
use super::{Attendant, Caller, Calls, Parameters, ReadsBecause, ScriptFlags, Scripting};
use crate::command::{Args, Command, CommandTable, Run};
use crate::context::{Lookups, ReadCx, WriteCx};
use crate::effects::Effect;
use crate::error::{CommandError, OUT_OF_MEMORY, Result};
use crate::keyspace::Keyspace;
use crate::rng::Rng;
use crate::settings::Settings;
use crate::spec::Flags;
use crate::version::REDIS_8_8;

const REPLY_TOO_LARGE: CommandError =
    CommandError::fixed("OOM The command ran, but its reply exceeds the script's memory limit");

/// The [`ScriptContext`] of a script that runs on backend `W`.
pub(crate) struct Calling<W> {
    world: W,
    /// The database, which `SELECT` changes for the rest of the script.
    db: u16,
    seed: u64,
    slots: Slots,
    /// The ACL user, or `None` if unrestricted.
    caller: Option<Rc<Caller>>,
    /// Present if the node observes the calls.
    attendant: Option<Rc<dyn Attendant>>,
}

/// The context of a script that runs in a log entry.
pub(crate) type Writing<'c, 'e> = Calling<Entry<'c, 'e>>;
/// The context of a script that runs as a read.
pub(crate) type Reading<'c, 'e> = Calling<&'c ReadCx<'e>>;

/// Where a script runs: in a log entry or as a read.
pub(crate) trait World {
    /// Whether the script runs in a log entry.
    const IS_ENTRY: bool;

    /// Returns a read-only view of the engine.
    fn place(&self) -> Place<'_>;

    /// Returns the ACL user, or `None` if unrestricted.
    fn caller(&self) -> Option<Rc<Caller>>;

    fn draw(&mut self) -> u64;

    /// Returns the error for write commands, if they are not allowed.
    fn refusal(&self) -> Option<CommandError>;

    /// Returns whether commands that allocate must be rejected with `OOM`.
    fn is_full(&self) -> bool;

    /// Records the keys that a command is about to read, for client-side caching.
    fn note_read(&mut self, command: &'static Command, args: &Args<'_>);

    /// Executes a write command that has passed all checks.
    ///
    /// # Errors
    /// Returns the command's error.
    fn write(
        &mut self,
        db: u16,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result;

    /// Publishes a message that has passed all checks.
    fn publish(&mut self, message: Effect);

    /// Executes a command that needs node-local state.
    ///
    /// # Errors
    /// Returns the command's error. Always fails in a log entry.
    fn ask(&mut self, db: u16, args: Args<'_>, reply: &mut Writer<'_>) -> Result;

    /// Returns whether the script was aborted so that it can be rerun as a read.
    fn is_given_up(&self) -> bool;
}

/// The engine state that a script can read.
pub(crate) struct Place<'p> {
    keyspace: &'p Keyspace,
    settings: &'p Settings,
    scripting: &'p Scripting,
    table: &'p CommandTable,
    now_ms: u64,
    expiry_ms: u64,
    version: u32,
    lookups: &'p Lookups,
    touches: bool,
}

/// The backend of a script that runs in a log entry.
pub(crate) struct Entry<'c, 'e> {
    cx: &'c mut WriteCx<'e>,
    /// Hit and miss counters that are discarded, since the script runs on every replica.
    lookups: Lookups,
    flags: ScriptFlags,
    /// The entry's change count when the script started.
    changes_before: u64,
    has_published: bool,
}

impl<'c, 'e> Writing<'c, 'e> {
    pub(crate) fn new(
        cx: &'c mut WriteCx<'e>,
        parameters: &Parameters<'_>,
        flags: ScriptFlags,
    ) -> Self {
        let (db, changes_before) = (cx.db, cx.effects.changes + cx.effects.expired);
        let lookups = Lookups::default();
        let entry = Entry { cx, lookups, flags, changes_before, has_published: false };
        Calling::in_world(entry, db, parameters)
    }
}

impl<'c, 'e> Reading<'c, 'e> {
    pub(crate) fn new(cx: &'c ReadCx<'e>, parameters: &Parameters<'_>) -> Self {
        Calling::in_world(cx, cx.db, parameters)
    }
}

/// How a call is executed.
enum Called {
    /// A command of the engine.
    Command(&'static Command),
    /// A connection or node command that is emulated for scripts.
    Here(Here),
    /// A command that the node implements.
    OfNode,
}

impl<W: World> Calling<W> {
    fn in_world(mut world: W, db: u16, parameters: &Parameters<'_>) -> Self {
        let (seed, caller) = (world.draw(), world.caller());
        let Place { settings, scripting, .. } = world.place();
        let slots = Slots::new(settings, parameters.keys());
        let attendant = scripting.attendant.clone().filter(|attendant| attendant.is_attentive());
        Calling { world, db, seed, slots, caller, attendant }
    }

    fn run(&mut self, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
        let called = match self.find(&args) {
            Ok(called) => called,
            Err(error) => {
                if let Some(attendant) = &self.attendant {
                    attendant.refused(&args, &error);
                }
                return Err(error);
            }
        };
        let db = self.db;
        if let Some(attendant) = &self.attendant {
            attendant.begins(&args, db);
        }
        let result = match called {
            Called::Command(command) => self.run_command(command, args, reply),
            Called::Here(here) => self.run_here(here, &args, reply),
            Called::OfNode => self.world.ask(db, args, reply),
        };
        if let Some(attendant) = &self.attendant {
            attendant.ended(&args, db, &result);
        }
        result
    }

    fn find(&self, args: &Args<'_>) -> Result<Called> {
        if self.world.is_given_up() {
            return Err(ASKS_NODE);
        }
        if W::IS_ENTRY && here::asks_for_usage(args) {
            self.check_rights(args)?;
            return Ok(Called::Here(Here::Usage));
        }
        if let Some(here) = Here::find(args)? {
            self.check_rights(args)?;
            return match self.world.refusal() {
                Some(refusal) if matches!(here, Here::Publish { .. }) => Err(refusal),
                _ => Ok(Called::Here(here)),
            };
        }
        let place = self.world.place();
        let found = rules::find(place.table, place.settings, args, W::IS_ENTRY)?;
        self.check_rights(args)?;
        let Some(command) = found else { return Ok(Called::OfNode) };
        if command.writes()
            && let Some(refusal) = self.world.refusal()
        {
            return Err(refusal);
        }
        let needs_room = command.spec.flags.has(Flags::DENYOOM)
            || place.version < REDIS_8_8 && rules::needed_room(command);
        if needs_room && self.world.is_full() {
            return Err(OUT_OF_MEMORY);
        }
        self.slots.check(place.settings, command, args)?;
        place.keyspace.slots().check(command, args)?;
        Ok(Called::Command(command))
    }

    /// Checks a call against the caller's ACL permissions.
    #[inline]
    fn check_rights(&self, args: &Args<'_>) -> Result {
        match &self.caller {
            None => Ok(()),
            Some(caller) => caller.check(&self.world.place().scripting.catalogue(), args),
        }
    }

    fn run_command(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        match command.run {
            Run::Write(_) => self.world.write(self.db, command, args, reply),
            Run::Read(handler) => {
                self.world.note_read(command, &args);
                let rng = RefCell::new(Rng::new(self.world.draw()));
                let Place {
                    keyspace,
                    settings,
                    scripting,
                    table,
                    now_ms,
                    expiry_ms,
                    version,
                    lookups,
                    touches,
                } = self.world.place();
                let db = self.db;
                let cx = ReadCx {
                    keyspace,
                    settings,
                    scripting,
                    table,
                    db,
                    now_ms,
                    expiry_ms,
                    version,
                    rng,
                    lookups,
                    touches,
                    in_script: true,
                };
                handler(&cx, args, reply)
            }
            Run::Container(_) | Run::Node => Err(NOT_ALLOWED),
        }
    }

    fn run_here(&mut self, here: Here, args: &Args<'_>, reply: &mut Writer<'_>) -> Result {
        match here {
            Here::Echo | Here::Ping => here::echo(args, reply),
            Here::Time => here::time(self.world.place().now_ms, reply),
            Here::Select => {
                self.db = here::select(args, self.world.place().keyspace.database_count())?;
                reply.ok();
            }
            Here::Publish { sharded } => {
                let (channel, message) = here::published(args);
                self.world.publish(Effect::Publish { channel, message, sharded });
                // The number of subscribers is not known while the entry is applied.
                reply.integer(0);
            }
            Here::Wait => here::wait(args, reply)?,
            Here::WaitForLog => here::wait_for_log(args, reply)?,
            Here::Route => reply.ok(),
            Here::Usage => {
                let Place { keyspace, expiry_ms, .. } = self.world.place();
                let entry = keyspace.database(self.db).get(&keyspace.key(args.get(2)));
                let is_live = |at: u64| at > expiry_ms;
                let entry = entry.filter(|entry| entry.expire_at_ms().is_none_or(is_live));
                here::usage(entry, reply);
            }
        }
        Ok(())
    }
}

impl<W: World> Calls for Calling<W> {
    fn call(&mut self, args: Args<'_>, protocol: Protocol, limit: usize, reply: &mut Vec<u8>) {
        let mark = reply.len();
        let mut writer = Writer::new(reply, protocol).with_limit(mark + limit);
        let result = self.run(args, &mut writer);
        // The writer only truncates when it has to grow, and its capacity differs between replicas.
        let fits = !writer.is_truncated() && writer.mark() - mark <= limit;
        if let Err(error) = if fits { result } else { Err(REPLY_TOO_LARGE) } {
            reply.truncate(mark);
            Writer::new(reply, protocol).error(error.as_str());
        }
    }

    fn writes(&self) -> bool {
        W::IS_ENTRY
    }

    fn permits(&self, args: &Args<'_>) -> Option<bool> {
        let catalogue = self.world.place().scripting.catalogue();
        match &self.caller {
            Some(caller) => caller.may(&catalogue, args),
            None => catalogue.find(args).map(|_| true),
        }
    }

    fn seed(&self) -> u64 {
        self.seed
    }

    fn now_ms(&self) -> u64 {
        self.world.place().now_ms
    }

    fn has_exact_numbers(&self) -> bool {
        self.world.place().version < REDIS_8_8
    }

    fn steps_max(&self) -> u64 {
        self.world.place().settings.script_steps_max
    }

    fn answers(&self, error: &str, is_known: bool) {
        if let Some(attendant) = &self.attendant {
            attendant.answers(error, is_known);
        }
    }
}

impl Entry<'_, '_> {
    fn has_written(&self) -> bool {
        self.changes_before != self.cx.effects.changes + self.cx.effects.expired
    }
}

impl World for Entry<'_, '_> {
    const IS_ENTRY: bool = true;

    fn place(&self) -> Place<'_> {
        Place {
            keyspace: self.cx.keyspace,
            settings: self.cx.settings,
            scripting: self.cx.scripting,
            table: self.cx.table,
            now_ms: self.cx.now_ms,
            expiry_ms: self.cx.now_ms,
            version: self.cx.version,
            lookups: &self.lookups,
            touches: true,
        }
    }

    fn caller(&self) -> Option<Rc<Caller>> {
        self.cx.scripting.callers.now()
    }

    fn draw(&mut self) -> u64 {
        self.cx.rng.next_u64()
    }

    fn refusal(&self) -> Option<CommandError> {
        self.flags.has(ScriptFlags::NO_WRITES).then_some(NO_WRITES)
    }

    /// A script that has already written is allowed to finish.
    fn is_full(&self) -> bool {
        self.cx.settings.out_of_memory
            && !self.flags.has(ScriptFlags::ALLOW_OOM)
            && !self.has_written()
    }

    fn note_read(&mut self, command: &'static Command, args: &Args<'_>) {
        if self.cx.interests.script_reads {
            let keys = rules::key_words(command, args).into_iter().map(|word| args[word].to_vec());
            self.cx.effects.script_reads.extend(keys);
        }
    }

    fn write(
        &mut self,
        db: u16,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let mut cx = self.cx.in_database(db);
        cx.in_script = true;
        cx.run(command, args, reply)
    }

    fn publish(&mut self, message: Effect) {
        self.has_published = true;
        self.cx.effects.list.push(message);
    }

    fn ask(&mut self, _: u16, _: Args<'_>, _: &mut Writer<'_>) -> Result {
        self.cx.effects.asks_node = !self.has_written() && !self.has_published;
        Err(ASKS_NODE)
    }

    fn is_given_up(&self) -> bool {
        self.cx.effects.asks_node
    }
}

impl World for &ReadCx<'_> {
    const IS_ENTRY: bool = false;

    fn place(&self) -> Place<'_> {
        Place {
            keyspace: self.keyspace,
            settings: self.settings,
            scripting: self.scripting,
            table: self.table,
            now_ms: self.now_ms,
            expiry_ms: self.expiry_ms,
            version: self.version,
            lookups: self.lookups,
            touches: self.touches,
        }
    }

    fn caller(&self) -> Option<Rc<Caller>> {
        self.scripting.reads.caller.borrow().clone()
    }

    fn draw(&mut self) -> u64 {
        self.rng.borrow_mut().next_u64()
    }

    fn refusal(&self) -> Option<CommandError> {
        Some(match self.scripting.reads.because() {
            ReadsBecause::Stated => NO_WRITES,
            ReadsBecause::Follows => FOLLOWER,
            ReadsBecause::AsksNode => ASKS_NODE,
        })
    }

    fn is_full(&self) -> bool {
        false
    }

    fn note_read(&mut self, command: &'static Command, args: &Args<'_>) {
        self.scripting.reads.note(command, args);
    }

    fn write(&mut self, _: u16, _: &'static Command, _: Args<'_>, _: &mut Writer<'_>) -> Result {
        Err(NO_WRITES)
    }

    fn publish(&mut self, _: Effect) {
        unreachable!("a read publishes nothing");
    }

    fn ask(&mut self, db: u16, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
        match &self.scripting.attendant {
            Some(attendant) => attendant.run(args, db, reply),
            None => Err(NOT_ALLOWED),
        }
    }

    fn is_given_up(&self) -> bool {
        false
    }
}

/// State of a script that runs as a read, including the keys it read for client-side caching.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    is_wanted: Cell<bool>,
    because: Cell<ReadsBecause>,
    caller: RefCell<Option<Rc<Caller>>>,
    /// A set, because a long-running script may read the same key many times.
    keys: RefCell<BTreeSet<Vec<u8>>>,
}

impl Reads {
    /// Resets the state for a new script. Keys are recorded only if `is_wanted`.
    pub(crate) fn begin(&self, is_wanted: bool, because: ReadsBecause, caller: Option<Rc<Caller>>) {
        self.is_wanted.set(is_wanted);
        self.because.set(because);
        *self.caller.borrow_mut() = caller;
        self.keys.take();
    }

    /// Why the script that runs as a read cannot write.
    pub(crate) fn because(&self) -> ReadsBecause {
        self.because.get()
    }

    /// Resets the state and returns the keys that were read.
    pub(crate) fn end(&self) -> Vec<Vec<u8>> {
        self.is_wanted.set(false);
        self.because.take();
        self.caller.take();
        self.keys.take().into_iter().collect()
    }

    fn note(&self, command: &'static Command, args: &Args<'_>) {
        if !self.is_wanted.get() {
            return;
        }
        let mut keys = self.keys.borrow_mut();
        for word in rules::key_words(command, args) {
            if !keys.contains(&args[word]) {
                keys.insert(args[word].to_vec());
            }
        }
    }
}
