//! Implements `redis.call`: resolves and checks a command, then runs it in the script's context.

use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};

use quoris_resp::{Protocol, Writer};

use super::emulated::{self, EmulatedCommand};
use super::rules::rejections::NOT_ALLOWED;
use super::rules::{self, NO_WRITES, NODE_LOCAL_COMMAND, READ_ONLY_REPLICA, SlotRestriction};
use super::{
    Caller, ReadOnlyReason, ScriptContext, ScriptFlags, ScriptHooks, ScriptParams, Scripting,
};
use crate::command::{Args, Command, CommandTable, Run};
use crate::context::{LookupStats, ReadCx, WriteCx};
use crate::effects::Effect;
use crate::error::{CommandError, OUT_OF_MEMORY, Result};
use crate::keyspace::Keyspace;
use crate::rng::Rng;
use crate::settings::Settings;
use crate::spec::Flags;
use crate::version::REDIS_8_8_BEHAVIOR;

const REPLY_TOO_LARGE: CommandError =
    CommandError::fixed("OOM The command ran, but its reply exceeds the script's memory limit");

/// The [`ScriptContext`] of a script that runs on backend `W`.
pub(crate) struct Dispatcher<W> {
    backend: W,
    /// The database, which `SELECT` changes for the rest of the script.
    db: u16,
    seed: u64,
    slots: SlotRestriction,
    /// The ACL user, or `None` if unrestricted.
    caller: Option<Rc<Caller>>,
    /// Present if the node observes the calls.
    hooks: Option<Rc<dyn ScriptHooks>>,
}

/// The context of a script that runs in a log entry.
pub(crate) type WriteDispatcher<'c, 'e> = Dispatcher<WriteBackend<'c, 'e>>;
/// The context of a script that runs as a read.
pub(crate) type ReadDispatcher<'c, 'e> = Dispatcher<&'c ReadCx<'e>>;

/// Where a script runs: in a log entry or as a read.
pub(crate) trait Backend {
    /// Whether the script runs in a log entry.
    const IN_LOG_ENTRY: bool;

    /// Returns a read-only view of the engine.
    fn view(&self) -> EngineView<'_>;

    /// Returns the ACL user, or `None` if unrestricted.
    fn caller(&self) -> Option<Rc<Caller>>;

    fn next_random(&mut self) -> u64;

    /// Returns the error for write commands, if they are not allowed.
    fn write_rejection(&self) -> Option<CommandError>;

    /// Returns whether commands that allocate must be rejected with `OOM`.
    fn is_out_of_memory(&self) -> bool;

    /// Records the keys that a command is about to read, for client-side caching.
    fn track_read(&mut self, command: &'static Command, args: &Args<'_>);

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
    fn call_node(&mut self, db: u16, args: Args<'_>, reply: &mut Writer<'_>) -> Result;

    /// Returns whether the script was aborted so that it can be rerun as a read.
    fn is_aborted(&self) -> bool;
}

/// The engine state that a script can read.
pub(crate) struct EngineView<'p> {
    keyspace: &'p Keyspace,
    settings: &'p Settings,
    scripting: &'p Scripting,
    table: &'p CommandTable,
    now_ms: u64,
    expiry_cutoff_ms: u64,
    version: u32,
    lookups: &'p LookupStats,
    updates_access: bool,
}

/// The backend of a script that runs in a log entry.
pub(crate) struct WriteBackend<'c, 'e> {
    cx: &'c mut WriteCx<'e>,
    /// Hit and miss counters that are discarded, since the script runs on every replica.
    lookups: LookupStats,
    flags: ScriptFlags,
    /// The entry's change count when the script started.
    changes_before: u64,
    has_published: bool,
}

impl<'c, 'e> WriteDispatcher<'c, 'e> {
    pub(crate) fn new(
        cx: &'c mut WriteCx<'e>,
        parameters: &ScriptParams<'_>,
        flags: ScriptFlags,
    ) -> Self {
        let (db, changes_before) = (cx.db, cx.effects.changes + cx.effects.expired);
        let lookups = LookupStats::default();
        let backend = WriteBackend { cx, lookups, flags, changes_before, has_published: false };
        Dispatcher::with_backend(backend, db, parameters)
    }
}

impl<'c, 'e> ReadDispatcher<'c, 'e> {
    pub(crate) fn new(cx: &'c ReadCx<'e>, parameters: &ScriptParams<'_>) -> Self {
        Dispatcher::with_backend(cx, cx.db, parameters)
    }
}

/// How a call is executed.
enum CallTarget {
    /// A command of the engine.
    Command(&'static Command),
    /// A connection or node command that is emulated for scripts.
    Emulated(EmulatedCommand),
    /// A command that the node implements.
    Node,
}

impl<W: Backend> Dispatcher<W> {
    fn with_backend(mut backend: W, db: u16, parameters: &ScriptParams<'_>) -> Self {
        let (seed, caller) = (backend.next_random(), backend.caller());
        let EngineView { settings, scripting, .. } = backend.view();
        let slots = SlotRestriction::new(settings, parameters.keys());
        let hooks = scripting.hooks.clone().filter(|hooks| hooks.is_observing());
        Dispatcher { backend, db, seed, slots, caller, hooks }
    }

    fn run(&mut self, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
        let target = match self.resolve_and_check(&args) {
            Ok(target) => target,
            Err(error) => {
                if let Some(hooks) = &self.hooks {
                    hooks.on_rejected(&args, &error);
                }
                return Err(error);
            }
        };
        let db = self.db;
        if let Some(hooks) = &self.hooks {
            hooks.before_command(&args, db);
        }
        let result = match target {
            CallTarget::Command(command) => self.run_command(command, args, reply),
            CallTarget::Emulated(emulated) => self.run_emulated(emulated, &args, reply),
            CallTarget::Node => self.backend.call_node(db, args, reply),
        };
        if let Some(hooks) = &self.hooks {
            hooks.after_command(&args, db, &result);
        }
        result
    }

    fn resolve_and_check(&self, args: &Args<'_>) -> Result<CallTarget> {
        if self.backend.is_aborted() {
            return Err(NODE_LOCAL_COMMAND);
        }
        if W::IN_LOG_ENTRY && emulated::is_memory_usage(args) {
            self.check_permissions(args)?;
            return Ok(CallTarget::Emulated(EmulatedCommand::MemoryUsage));
        }
        if let Some(emulated) = EmulatedCommand::find(args)? {
            self.check_permissions(args)?;
            return match self.backend.write_rejection() {
                Some(rejection) if matches!(emulated, EmulatedCommand::Publish { .. }) => {
                    Err(rejection)
                }
                _ => Ok(CallTarget::Emulated(emulated)),
            };
        }
        let view = self.backend.view();
        let found = rules::resolve_call(view.table, view.settings, args, W::IN_LOG_ENTRY)?;
        self.check_permissions(args)?;
        let Some(command) = found else { return Ok(CallTarget::Node) };
        if command.is_write()
            && let Some(rejection) = self.backend.write_rejection()
        {
            return Err(rejection);
        }
        let is_denied_on_oom = command.spec.flags.has(Flags::DENYOOM)
            || view.version < REDIS_8_8_BEHAVIOR && rules::was_denyoom(command);
        if is_denied_on_oom && self.backend.is_out_of_memory() {
            return Err(OUT_OF_MEMORY);
        }
        self.slots.check(view.settings, command, args)?;
        view.keyspace.slots().check(command, args)?;
        Ok(CallTarget::Command(command))
    }

    /// Checks a call against the caller's ACL permissions.
    #[inline]
    fn check_permissions(&self, args: &Args<'_>) -> Result {
        match &self.caller {
            None => Ok(()),
            Some(caller) => caller.check(&self.backend.view().scripting.catalog(), args),
        }
    }

    fn run_command(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        match command.run {
            Run::Write(_) => self.backend.write(self.db, command, args, reply),
            Run::Read(handler) => {
                self.backend.track_read(command, &args);
                let rng = RefCell::new(Rng::new(self.backend.next_random()));
                let EngineView {
                    keyspace,
                    settings,
                    scripting,
                    table,
                    now_ms,
                    expiry_cutoff_ms: expiry_ms,
                    version,
                    lookups,
                    updates_access: touches,
                } = self.backend.view();
                let db = self.db;
                let cx = ReadCx {
                    keyspace,
                    settings,
                    scripting,
                    table,
                    db,
                    now_ms,
                    expiry_cutoff_ms: expiry_ms,
                    version,
                    rng,
                    lookups,
                    updates_access: touches,
                    in_script: true,
                };
                handler(&cx, args, reply)
            }
            Run::Container(_) | Run::Node => Err(NOT_ALLOWED),
        }
    }

    fn run_emulated(
        &mut self,
        emulated: EmulatedCommand,
        args: &Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        match emulated {
            EmulatedCommand::Echo | EmulatedCommand::Ping => emulated::echo(args, reply),
            EmulatedCommand::Time => emulated::time(self.backend.view().now_ms, reply),
            EmulatedCommand::Select => {
                self.db = emulated::select(args, self.backend.view().keyspace.database_count())?;
                reply.ok();
            }
            EmulatedCommand::Publish { sharded } => {
                let (channel, message) = emulated::publish_args(args);
                self.backend.publish(Effect::Publish { channel, message, sharded });
                // The number of subscribers is not known while the entry is applied.
                reply.integer(0);
            }
            EmulatedCommand::Wait => emulated::wait(args, reply)?,
            EmulatedCommand::WaitAof => emulated::wait_aof(args, reply)?,
            EmulatedCommand::RoutingHint => reply.ok(),
            EmulatedCommand::MemoryUsage => {
                let EngineView { keyspace, expiry_cutoff_ms: expiry_ms, .. } = self.backend.view();
                let entry = keyspace.database(self.db).get(&keyspace.key(args.get(2)));
                let is_live = |expire_at_ms: u64| expire_at_ms > expiry_ms;
                let entry = entry.filter(|entry| entry.expire_at_ms().is_none_or(is_live));
                emulated::memory_usage(entry, reply);
            }
        }
        Ok(())
    }
}

impl<W: Backend> ScriptContext for Dispatcher<W> {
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

    fn may_write(&self) -> bool {
        W::IN_LOG_ENTRY
    }

    fn permits(&self, args: &Args<'_>) -> Option<bool> {
        let catalog = self.backend.view().scripting.catalog();
        match &self.caller {
            Some(caller) => caller.permits(&catalog, args),
            None => catalog.find(args).map(|_| true),
        }
    }

    fn seed(&self) -> u64 {
        self.seed
    }

    fn now_ms(&self) -> u64 {
        self.backend.view().now_ms
    }

    fn uses_17_digit_numbers(&self) -> bool {
        self.backend.view().version < REDIS_8_8_BEHAVIOR
    }

    fn steps_max(&self) -> u64 {
        self.backend.view().settings.script_steps_max
    }

    fn on_error_reply(&self, error: &str, from_command: bool) {
        if let Some(hooks) = &self.hooks {
            hooks.on_error_reply(error, from_command);
        }
    }
}

impl WriteBackend<'_, '_> {
    fn has_written(&self) -> bool {
        self.changes_before != self.cx.effects.changes + self.cx.effects.expired
    }
}

impl Backend for WriteBackend<'_, '_> {
    const IN_LOG_ENTRY: bool = true;

    fn view(&self) -> EngineView<'_> {
        EngineView {
            keyspace: self.cx.keyspace,
            settings: self.cx.settings,
            scripting: self.cx.scripting,
            table: self.cx.table,
            now_ms: self.cx.now_ms,
            expiry_cutoff_ms: self.cx.now_ms,
            version: self.cx.version,
            lookups: &self.lookups,
            updates_access: true,
        }
    }

    fn caller(&self) -> Option<Rc<Caller>> {
        self.cx.scripting.callers.current()
    }

    fn next_random(&mut self) -> u64 {
        self.cx.rng.next_u64()
    }

    fn write_rejection(&self) -> Option<CommandError> {
        self.flags.has(ScriptFlags::NO_WRITES).then_some(NO_WRITES)
    }

    /// A script that has already written is allowed to finish.
    fn is_out_of_memory(&self) -> bool {
        self.cx.settings.out_of_memory
            && !self.flags.has(ScriptFlags::ALLOW_OOM)
            && !self.has_written()
    }

    fn track_read(&mut self, command: &'static Command, args: &Args<'_>) {
        if self.cx.interests.script_reads {
            let keys =
                rules::key_indexes(command, args).into_iter().map(|index| args[index].to_vec());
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

    fn call_node(&mut self, _: u16, _: Args<'_>, _: &mut Writer<'_>) -> Result {
        self.cx.effects.needs_node_state = !self.has_written() && !self.has_published;
        Err(NODE_LOCAL_COMMAND)
    }

    fn is_aborted(&self) -> bool {
        self.cx.effects.needs_node_state
    }
}

impl Backend for &ReadCx<'_> {
    const IN_LOG_ENTRY: bool = false;

    fn view(&self) -> EngineView<'_> {
        EngineView {
            keyspace: self.keyspace,
            settings: self.settings,
            scripting: self.scripting,
            table: self.table,
            now_ms: self.now_ms,
            expiry_cutoff_ms: self.expiry_cutoff_ms,
            version: self.version,
            lookups: self.lookups,
            updates_access: self.updates_access,
        }
    }

    fn caller(&self) -> Option<Rc<Caller>> {
        self.scripting.reads.caller.borrow().clone()
    }

    fn next_random(&mut self) -> u64 {
        self.rng.borrow_mut().next_u64()
    }

    fn write_rejection(&self) -> Option<CommandError> {
        Some(match self.scripting.reads.read_only_reason() {
            ReadOnlyReason::Declared => NO_WRITES,
            ReadOnlyReason::NotLeader => READ_ONLY_REPLICA,
            ReadOnlyReason::NeedsNodeState => NODE_LOCAL_COMMAND,
        })
    }

    fn is_out_of_memory(&self) -> bool {
        false
    }

    fn track_read(&mut self, command: &'static Command, args: &Args<'_>) {
        self.scripting.reads.track(command, args);
    }

    fn write(&mut self, _: u16, _: &'static Command, _: Args<'_>, _: &mut Writer<'_>) -> Result {
        Err(NO_WRITES)
    }

    fn publish(&mut self, _: Effect) {
        unreachable!("a read publishes nothing");
    }

    fn call_node(&mut self, db: u16, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
        match &self.scripting.hooks {
            Some(hooks) => hooks.run(args, db, reply),
            None => Err(NOT_ALLOWED),
        }
    }

    fn is_aborted(&self) -> bool {
        false
    }
}

/// State of a script that runs as a read, including the keys it read for client-side caching.
#[derive(Debug, Default)]
pub(crate) struct ReadScriptState {
    tracks_keys: Cell<bool>,
    read_only_reason: Cell<ReadOnlyReason>,
    caller: RefCell<Option<Rc<Caller>>>,
    /// A set, because a long-running script may read the same key many times.
    keys: RefCell<BTreeSet<Vec<u8>>>,
}

impl ReadScriptState {
    /// Resets the state for a new script. Keys are recorded only if `track_keys` is set.
    pub(crate) fn begin(
        &self,
        track_keys: bool,
        reason: ReadOnlyReason,
        caller: Option<Rc<Caller>>,
    ) {
        self.tracks_keys.set(track_keys);
        self.read_only_reason.set(reason);
        *self.caller.borrow_mut() = caller;
        self.keys.take();
    }

    /// Why the script that runs as a read cannot write.
    pub(crate) fn read_only_reason(&self) -> ReadOnlyReason {
        self.read_only_reason.get()
    }

    /// Resets the state and returns the keys that were read.
    pub(crate) fn end(&self) -> Vec<Vec<u8>> {
        self.tracks_keys.set(false);
        self.read_only_reason.take();
        self.caller.take();
        self.keys.take().into_iter().collect()
    }

    fn track(&self, command: &'static Command, args: &Args<'_>) {
        if !self.tracks_keys.get() {
            return;
        }
        let mut keys = self.keys.borrow_mut();
        for index in rules::key_indexes(command, args) {
            if !keys.contains(&args[index]) {
                keys.insert(args[index].to_vec());
            }
        }
    }
}
