//! Runs one script with its hooks and statistics.

use std::rc::Rc;

use quoris_engine::scripting::ReadOnlyReason;
use quoris_engine::{Args, Command, ReadParams, Result};
use quoris_resp::{Writer, encode_command};
use tokio::time::Instant;

use super::{CurrentScript, StopReason};
use crate::gateway::Gateway;
use crate::node_error;
use crate::observe::ExecutedCommand;
use crate::registry::CommandEntry;
use crate::session::Session;

/// The read-only variant of a scripting command, and why it is used.
#[derive(Clone, Copy)]
pub(crate) struct ReadOnlyVariant {
    pub(crate) command: &'static Command,
    pub(crate) reason: ReadOnlyReason,
}

/// A request of a scripting command.
#[derive(Clone, Copy)]
pub(crate) struct ScriptCall<'a> {
    pub(crate) session: &'a Rc<Session>,
    pub(crate) entry: &'a CommandEntry,
    pub(crate) args: Args<'a>,
    pub(crate) db: u16,
}

impl Gateway {
    /// Calls `run`, which executes the command and appends its reply to `output`. Must be called on
    /// a [`ScriptFiber`](super::ScriptFiber). Returns the command's result, and whether the script
    /// was stopped.
    pub(crate) fn run_script(
        self: &Rc<Self>,
        ScriptCall { session, entry, args, db }: ScriptCall<'_>,
        output: &mut Vec<u8>,
        run: impl FnOnce(&mut Writer<'_>) -> Result,
    ) -> (Result, bool) {
        let scripts = &self.scripts;
        let is_function = entry.command.spec.name.starts_with("fcall");
        if is_function {
            encode_command(&mut scripts.function_request.borrow_mut(), args.from(0));
        }
        if scripts.held_calls.borrow().is_none() {
            self.monitor_script(&ExecutedCommand { session, entry, args, db, duration: None });
        }
        scripts.current.set(Some(CurrentScript { started_at: Instant::now(), is_function }));
        self.enter_script(session);
        let mut reply = Writer::new(output, session.protocol.get());
        let mark = reply.mark();
        let mut result = run(&mut reply);
        let reply_info = self.exit_script();
        scripts.current.set(None);
        if is_function {
            let mut request = scripts.function_request.borrow_mut();
            request.clear();
            request.shrink_to(1 << 10);
        }
        let (stop_reason, is_aborted) = (scripts.stop_reason.take(), scripts.is_aborted.get());
        let replacement = match stop_reason {
            _ if is_aborted => Some(node_error::SCRIPT_ABORTED),
            Some(StopReason::TimeLimit) => Some(node_error::SCRIPT_TIME_LIMIT),
            Some(StopReason::Killed) | None => None,
        };
        if let Some(error) = replacement {
            reply.rewind(mark);
            reply.error(error.as_str());
            result = Err(error);
        }
        self.count_script(entry.command_index, &result, reply_info);
        (result, is_aborted || stop_reason.is_some())
    }

    /// Runs a script as a read and appends its reply. Returns the keys that it read, if the client
    /// tracks them.
    pub(crate) fn read_script(
        self: &Rc<Self>,
        call: ScriptCall<'_>,
        variant: ReadOnlyVariant,
        params: ReadParams,
        output: &mut Vec<u8>,
    ) -> Vec<Vec<u8>> {
        let (engine, session) = (self.shard.engine.borrow(), call.session);
        engine.begin_script_reads(
            session.tracks_reads.get(),
            variant.reason,
            session.script_caller(),
        );
        // The error is in the reply and has been counted.
        let _ = self.run_script(call, output, |reply| {
            engine.read(params, variant.command, call.args, reply)
        });
        engine.end_script_reads()
    }
}
