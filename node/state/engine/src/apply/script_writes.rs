//! Admits the writes of a script and records them in its [`SpeculativeEntry`].

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Ref, RefCell};

use quoris_resp::{Protocol, Writer};

use crate::apply::engine::{Engine, ReadParams};
use crate::apply::speculation::SpeculativeEntry;
use crate::apply::transactions::ScratchKeys;
use crate::command::context::{ReadCx, ScriptCx, ScriptEntry};
use crate::command::copies::Copies;
use crate::command::scripting::{
    Backend, Caller, Dispatcher, NO_WRITES, Script, ScriptFlags, ScriptHost, ScriptParams,
    Scripting, WRITE_SCRIPT_IN_RO_COMMAND, insert_keys,
};
use crate::command::spec::{Flags, Polling};
use crate::command::{Args, Command};
use crate::commands::scripts::effects::PUBLISH;
use crate::error::{CommandError, OUT_OF_MEMORY, Result};
use crate::settings::Settings;

/// The node admits the writes of scripts again after this many bytes.
const ADMISSION_PERIOD_BYTES: usize = 256 << 10;
/// A request that has written is checked against the process limit after this many bytes …
const REQUEST_PERIOD_BYTES: usize = 1 << 20;
/// … or this many writes, each of which may convert a compact collection.
const REQUEST_PERIOD_WRITES: usize = 1024;
/// The unchecked bytes at which even a first write that does not allocate needs admission. Above
/// [`ADMISSION_PERIOD_BYTES`], so that scripts can normally delete keys on a full node.
const DEFERRED_ADMISSION_BYTES: usize = 4 * ADMISSION_PERIOD_BYTES;
/// Estimated bytes that a command allocates beyond its arguments and its budget charges, for
/// example for a stream node or by converting a compact collection.
const UNCHARGED_GROWTH_BYTES: usize = 4 << 10;

/// An upper bound of the bytes that the payload needs for an argument, in addition to its text.
const ARGUMENT_OVERHEAD_BYTES: usize = 16;
/// An upper bound of the bytes of `MULTI`, `EXEC` and `SELECT` around a recorded command.
const COMMAND_OVERHEAD_BYTES: usize = 96;

const ENTRY_TOO_LARGE: CommandError =
    CommandError::fixed("OOM The writes of the script exceed its memory limit");

/// An upper bound of the bytes that recording a command adds to the payload.
fn recorded_bytes(args: &Args<'_>) -> usize {
    let argument_bytes = args.from(0).map(|arg| arg.len() + ARGUMENT_OVERHEAD_BYTES);
    COMMAND_OVERHEAD_BYTES + argument_bytes.sum::<usize>()
}

/// One scripting command of a speculative entry.
pub(super) struct ScriptRequest<'e> {
    pub(super) engine: &'e RefCell<Engine>,
    pub(super) entry: &'e mut SpeculativeEntry,
    pub(super) db: u16,
    /// The ACL user, or `None` if unrestricted.
    pub(super) caller: Option<Rc<Caller>>,
}

impl ScriptRequest<'_> {
    /// Records and executes a write command.
    ///
    /// # Errors
    /// The command's error, or `-OOM` if the entry cannot hold the command.
    fn write(
        &mut self,
        db: u16,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let left = self.entry.script_bytes_left.checked_sub(recorded_bytes(&args));
        self.entry.script_bytes_left = left.ok_or(ENTRY_TOO_LARGE)?;
        let mut engine = self.engine.borrow_mut();
        let Some(copies) = engine.scripting.copies.clone() else {
            return self.entry.write(&mut engine, db, command, args, reply);
        };
        copies.run(
            &mut ScratchKeys { engine: &mut engine, entry: self.entry, db, in_script: true },
            command,
            args,
            reply,
        )
    }
}

impl ScriptEntry for ScriptRequest<'_> {
    fn scripting(&self) -> Ref<'_, Scripting> {
        Ref::map(self.engine.borrow(), |engine| &engine.scripting)
    }

    fn settings(&self) -> Ref<'_, Settings> {
        Ref::map(self.engine.borrow(), Engine::settings)
    }

    fn record(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        self.write(self.db, command, args, reply)
    }

    fn run(
        &mut self,
        host: &mut dyn ScriptHost,
        script: &Rc<Script>,
        parameters: ScriptParams<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        if self.entry.is_script_read_only && script.flags.declares_writes() {
            return Err(WRITE_SCRIPT_IN_RO_COMMAND);
        }
        let (db, caller) = (self.db, self.caller.clone());
        let backend = WriteBackend { cx: self, flags: script.flags, has_changed_data: false };
        let mut dispatcher = Dispatcher::with_backend(backend, db, caller, &parameters);
        host.run(script, parameters, &mut dispatcher, reply)
    }
}

/// The backend of a script that may write.
struct WriteBackend<'c, 'e> {
    cx: &'c mut ScriptRequest<'e>,
    flags: ScriptFlags,
    has_changed_data: bool,
}

impl Backend for WriteBackend<'_, '_> {
    fn view<T>(&self, db: u16, seed: u64, read: impl FnOnce(&ReadCx<'_>) -> T) -> T {
        let params = ReadParams { db, now_ms: 0, expiry_cutoff_ms: 0, seed, updates_access: true };
        read(&ReadCx { in_script: true, ..self.cx.engine.borrow().read_cx(params) })
    }

    fn next_random(&mut self) -> u64 {
        self.cx.entry.script_rng.next_u64()
    }

    fn engine_version(&self) -> u32 {
        self.cx.engine.borrow().last_stamp.engine_version
    }

    fn write_rejection(&self) -> Option<CommandError> {
        let is_read_only = self.cx.entry.is_script_read_only;
        (is_read_only || self.flags.has(ScriptFlags::NO_WRITES)).then_some(NO_WRITES)
    }

    fn read_copies(
        &mut self,
        (copies, db): (&Copies, u16),
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let (engine, entry) = (&mut *self.cx.engine.borrow_mut(), &mut *self.cx.entry);
        copies.run(&mut ScratchKeys { engine, entry, db, in_script: true }, command, args, reply)
    }

    /// As in Redis, `maxmemory` can reject only the first write of a script or transaction. One that
    /// keeps writing is checked periodically against the process limit, and rolled back there.
    fn admits(&mut self, command: &Command, args: &Args<'_>) -> bool {
        if self.cx.entry.request.has_failed {
            return false;
        }
        let allocates = command.spec.flags.has(Flags::DENYOOM);
        let allows_oom = self.flags.has(ScriptFlags::ALLOW_OOM);
        let engine = self.cx.engine.borrow();
        // A script with a shebang does not even start on a full shard.
        let is_exempt =
            allows_oom || self.has_changed_data && self.flags.has(ScriptFlags::NO_SHEBANG);
        self.cx.entry.is_denyoom |= allocates && !is_exempt;
        if allocates && engine.settings.out_of_memory && !is_exempt {
            return false;
        }
        let control = engine.scripting.control.as_ref();
        if control.is_some_and(|control| control.has_oversized_element(command, args))
            || !engine.feeds.admits_script_write(self.cx.db, command, args)
        {
            drop(engine);
            self.roll_back_request();
            return false;
        }
        let is_admitted = |bytes, ignores_maxmemory| {
            control.is_none_or(|it| it.admits_writes(bytes, ignores_maxmemory))
        };
        let (entry, mut total_bytes) =
            (&mut *self.cx.entry, engine.scripting.unchecked_bytes.get());
        if allocates {
            let bytes = recorded_bytes(args);
            entry.request.unchecked_bytes += bytes + REQUEST_PERIOD_BYTES / REQUEST_PERIOD_WRITES;
            total_bytes += bytes + UNCHARGED_GROWTH_BYTES;
        }
        if !entry.request.has_written {
            let period = if allocates { ADMISSION_PERIOD_BYTES } else { DEFERRED_ADMISSION_BYTES };
            if total_bytes >= period && !is_admitted(core::mem::take(&mut total_bytes), allows_oom)
            {
                drop(engine);
                self.roll_back_request();
                return false;
            }
            entry.request.unchecked_bytes = 0;
        } else if allocates && entry.request.unchecked_bytes >= REQUEST_PERIOD_BYTES {
            // The writes are in the keyspace and in the entry, whose buffer grows by doubling.
            if !is_admitted(4 * entry.request.unchecked_bytes, /* ignores_maxmemory */ true) {
                drop(engine);
                self.roll_back_request();
                return false;
            }
            entry.request.unchecked_bytes = 0;
        }
        engine.scripting.unchecked_bytes.set(total_bytes);
        true
    }

    fn track_read(&mut self, command: &'static Command, args: &Args<'_>) {
        if let Some(keys) = &mut self.cx.entry.script_reads {
            insert_keys(keys, command, args);
        }
    }

    fn write(
        &mut self,
        db: u16,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        self.cx.entry.has_script_written = true;
        self.has_changed_data = true;
        // A script that only pops from absent keys needs no entry. Among copies, an absent key may
        // not have been loaded yet.
        if matches!(command.spec.polling, Some(Polling::AbsentSources))
            && self.cx.scripting().copies.is_none()
        {
            let params =
                ReadParams { db, now_ms: 0, expiry_cutoff_ms: 0, seed: 0, updates_access: false };
            if let Some(polled) = self.cx.engine.borrow().poll(params, command, args, reply) {
                return polled.result;
            }
        }
        // Every entry has a minimum budget, so the budget does not bound a series of scripts.
        let charged_before = self.cx.entry.charged_bytes();
        let result = self.cx.write(db, command, args, reply);
        let charged = self.cx.entry.charged_bytes() - charged_before;
        self.cx.engine.borrow().scripting.unchecked_bytes.update(|bytes| bytes + charged);
        match &result {
            Err(error) if [OUT_OF_MEMORY, ENTRY_TOO_LARGE].contains(error) => {
                self.roll_back_request()
            }
            _ => self.cx.entry.request.has_written = true,
        }
        result
    }

    fn publish(&mut self, args: &Args<'_>) -> Result {
        self.cx.entry.has_script_written = true;
        let mut discarded = Vec::new();
        let reply = &mut Writer::new(&mut discarded, Protocol::Resp2);
        ScriptCx { entry: self.cx }
            .write_internal(&PUBLISH, args.from(0), reply)
            .inspect_err(|_| self.roll_back_request())
    }

    /// Fails the whole request, unless the refused write leaves it without an effect. That is not
    /// known in a transaction, whose later commands may write.
    #[cold]
    fn roll_back_request(&mut self) {
        let control = self.cx.scripting().control.clone();
        let is_in_transaction = self.cx.entry.is_nested() || self.cx.scripting().copies.is_some();
        if (self.cx.entry.request.has_written || is_in_transaction)
            && !self.cx.entry.request.has_failed
            && let Some(control) = control
        {
            self.cx.entry.has_script_written = true;
            self.cx.entry.request.has_failed = true;
            self.cx.engine.borrow_mut().has_irreversible_writes = !self.cx.entry.can_undo();
            control.roll_back();
        }
    }
}
