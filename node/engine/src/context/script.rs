//! The context of the commands that need the Lua interpreter. They run on the leader only, inside a
//! [`SpeculativeEntry`], and change the state through the write commands that it records.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Ref, RefCell};

use quoris_resp::{Span, Writer};

use crate::command::{Args, Command};
use crate::engine::Engine;
use crate::error::{CommandError, Result};
use crate::scripting::{Caller, ScriptHooks, ScriptHost};
use crate::speculation::SpeculativeEntry;

/// An upper bound of the bytes that the payload needs for an argument, in addition to its text.
const ARGUMENT_OVERHEAD_BYTES: usize = 16;
/// An upper bound of the bytes of `MULTI`, `EXEC` and `SELECT` around a recorded command.
const COMMAND_OVERHEAD_BYTES: usize = 96;

pub(crate) const ENTRY_TOO_LARGE: CommandError =
    CommandError::fixed("OOM The writes of the script exceed its memory limit");

/// The view of the engine available to a [`Run::Script`](crate::Run::Script) handler.
pub struct ScriptCx<'e> {
    pub(crate) engine: &'e RefCell<Engine>,
    pub(crate) entry: &'e mut SpeculativeEntry,
    pub(crate) db: u16,
    /// The ACL user, or `None` if unrestricted.
    pub(crate) caller: Option<Rc<Caller>>,
}

impl<'e> ScriptCx<'e> {
    /// Borrows the engine. The borrow must end before the interpreter runs.
    pub(crate) fn engine(&self) -> Ref<'e, Engine> {
        self.engine.borrow()
    }

    pub(crate) fn hooks(&self) -> Option<Rc<dyn ScriptHooks>> {
        self.engine().scripting.hooks.clone()
    }

    /// Calls `run` with the interpreter.
    pub(crate) fn with_host<T>(
        &mut self,
        run: impl FnOnce(&mut Self, &mut dyn ScriptHost) -> Result<T>,
    ) -> Result<T> {
        let mut host = self.engine().scripting.take_host()?;
        let result = run(self, &mut *host);
        self.engine().scripting.return_host(host);
        result
    }

    /// Records and executes a write command.
    ///
    /// # Errors
    /// The command's error, or `-OOM` if the entry cannot hold the command.
    pub(crate) fn write(
        &mut self,
        db: u16,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let left = self.entry.script_bytes_left.checked_sub(recorded_bytes(&args));
        self.entry.script_bytes_left = left.ok_or(ENTRY_TOO_LARGE)?;
        self.entry.write(&mut self.engine.borrow_mut(), db, command, args, reply)
    }

    /// Like [`ScriptCx::write`], for an internal command. `arguments` follow its name.
    pub(crate) fn write_internal<'a>(
        &mut self,
        command: &'static Command,
        arguments: impl IntoIterator<Item = &'a [u8]>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let mut bytes = Vec::from(command.spec.name);
        let mut spans = alloc::vec![Span { start: 0, len: bytes.len() as u32 }];
        for argument in arguments {
            spans.push(Span { start: bytes.len() as u32, len: argument.len() as u32 });
            bytes.extend_from_slice(argument);
        }
        self.write(self.db, command, Args::new(&bytes, &spans), reply)
    }
}

/// An upper bound of the bytes that recording a command adds to the payload.
pub(crate) fn recorded_bytes(args: &Args<'_>) -> usize {
    let argument_bytes = args.from(0).map(|arg| arg.len() + ARGUMENT_OVERHEAD_BYTES);
    COMMAND_OVERHEAD_BYTES + argument_bytes.sum::<usize>()
}
