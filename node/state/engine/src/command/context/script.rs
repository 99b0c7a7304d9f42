//! The context of the commands that need the Lua interpreter. They run on the leader only, inside a
//! [`SpeculativeEntry`](crate::SpeculativeEntry), and change the state through the
//! write commands that it records.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::Ref;

use quoris_resp::{Span, Writer};

use crate::command::scripting::{Script, ScriptControl, ScriptHost, ScriptParams, Scripting};
use crate::command::{Args, Command};
use crate::error::Result;
use crate::settings::Settings;

/// The view of the engine available to a [`Run::Script`](crate::Run::Script) handler.
pub struct ScriptCx<'e> {
    pub(crate) entry: &'e mut dyn ScriptEntry,
}

/// The speculative entry in which a scripting command runs. Its borrows must end before the
/// interpreter runs.
pub(crate) trait ScriptEntry {
    fn scripting(&self) -> Ref<'_, Scripting>;

    fn settings(&self) -> Ref<'_, Settings>;

    /// Records and executes a write command. Fails with `-OOM` if the entry cannot hold it.
    fn record(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result;

    /// Runs a script, and records the writes that it calls.
    fn run(
        &mut self,
        host: &mut dyn ScriptHost,
        script: &Rc<Script>,
        parameters: ScriptParams<'_>,
        reply: &mut Writer<'_>,
    ) -> Result;
}

impl ScriptCx<'_> {
    pub(crate) fn control(&self) -> Option<Rc<dyn ScriptControl>> {
        self.entry.scripting().control.clone()
    }

    /// Calls `run` with the interpreter.
    pub(crate) fn with_host<T>(
        &mut self,
        run: impl FnOnce(&mut Self, &mut dyn ScriptHost) -> Result<T>,
    ) -> Result<T> {
        let mut host = self.entry.scripting().take_host()?;
        let result = run(self, &mut *host);
        self.entry.scripting().return_host(host);
        result
    }

    /// Like [`ScriptEntry::record`], for an internal command. `arguments` follow its name.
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
        self.entry.record(command, Args::new(&bytes, &spans), reply)
    }
}
