//! Runs one script, and controls the one that is running.

use std::io;
use std::rc::{Rc, Weak};

use quoris_engine::scripting::{MEMORY_LIMIT_MAX, ScriptControl};
use quoris_engine::spec::ScriptRole;
use quoris_engine::{Args, Command, Result};
use quoris_resp::{Writer, encode_command};
use quoris_shard_api::{
    Call, Client as _, CommandInfo, FiberResult, Frontend, ReadOnlyVariant, RunningScript, Scripts,
    StopScriptError, error,
};
use tokio::time::Instant;

use super::StopReason;
use super::fiber::ScriptFiber;
use crate::service::Service;

/// Where a script runs, and whether its request can still be undone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setting {
    /// Outside a log entry.
    Read,
    /// Only to [find its keys](super::scout). The frontend does not learn of it.
    Scouting,
    /// In a speculation.
    Speculative,
    /// In a speculation, after a write of its transaction that cannot be undone.
    Irreversible,
}

/// The result of a script. Its reply has been written.
pub(super) struct ScriptEnd<F: Frontend> {
    pub(super) result: Result,
    /// `None` if it has completed or was aborted.
    pub(super) stop_reason: Option<StopReason>,
    /// `Some` if it was speculative.
    pub(super) calls: Option<F::ScriptCalls>,
}

impl<F: Frontend> Service<F> {
    /// Calls `run`, which executes the command and writes to `reply`. Must be called on a
    /// [`ScriptFiber`].
    pub(super) fn run_script(
        &self,
        call: &Call<'_, F::Client>,
        setting: Setting,
        mut reply: Writer<'_>,
        run: impl FnOnce(&mut Writer<'_>) -> Result,
    ) -> ScriptEnd<F> {
        let (scripts, frontend) = (&self.scripts, self.frontend());
        let frontend = Some(frontend).filter(|_| setting != Setting::Scouting);
        let (is_speculative, can_undo) =
            (setting != Setting::Read, setting != Setting::Irreversible);
        let is_function = call.command.has_role(ScriptRole::RunsFunction);
        if is_function {
            encode_command(&mut scripts.function_request.borrow_mut(), call.args.from(0));
        }
        frontend.as_ref().inspect(|it| it.begin_script(call, is_speculative));
        scripts.current.set(Some(RunningScript { started_at: Instant::now(), is_function }));
        scripts.is_forwarded.set(call.client.forwarded_request().is_some());
        scripts.was_reversible.set(can_undo);
        let mark = reply.mark();
        let mut result = run(&mut reply);
        scripts.current.set(None);
        if is_function {
            let mut request = scripts.function_request.borrow_mut();
            request.clear();
            request.shrink_to(1 << 10);
        }
        let (stop_reason, is_aborted) = (scripts.stop_reason.take(), scripts.is_aborted.get());
        if stop_reason == Some(StopReason::Withdrawn) && !is_aborted {
            call.client.on_script_withdrawn();
            return ScriptEnd {
                result: Ok(()),
                stop_reason,
                calls: frontend.and_then(|it| it.end_script(call, &Ok(()))),
            };
        }
        // A fiber that is dropped can outlive the host.
        if stop_reason.is_some() && !scripts.fiber_control.is_fiber_killed() {
            self.accountant.measure();
        }
        let is_out_of_memory = |error: &quoris_engine::CommandError| {
            error.as_str().starts_with(quoris_engine::error::OUT_OF_MEMORY.as_str())
        };
        let replacement = match stop_reason {
            _ if is_aborted => Some(error::SCRIPT_ABORTED),
            Some(StopReason::TimeLimit) => Some(error::SCRIPT_TIME_LIMIT),
            Some(StopReason::OutOfMemory) => Some(error::SCRIPT_OUT_OF_MEMORY),
            Some(StopReason::OutOfMemoryOnOnlyCopy) => Some(error::SCRIPT_INCOMPLETE),
            Some(StopReason::CannotWithdraw) => Some(error::SCRIPT_CANNOT_LEAVE_SLOT),
            Some(StopReason::Killed) if result.is_ok() => Some(error::SCRIPT_KILLED),
            // The engine does not know which limit has rejected a write.
            None if result.as_ref().is_err_and(is_out_of_memory)
                && self.shard.admission.is_limited_by_disk() =>
            {
                Some(error::NO_DISK_SPACE)
            }
            Some(StopReason::Killed | StopReason::Withdrawn) | None => None,
        };
        if let Some(error) = replacement {
            reply.rewind(mark);
            reply.error(error.as_str());
            result = Err(error);
        }
        let calls = frontend.and_then(|it| it.end_script(call, &result));
        ScriptEnd { result, stop_reason, calls }
    }

    /// The encoded request of the running script if it is a function, and otherwise nothing.
    pub fn running_function_request(&self) -> Vec<u8> {
        self.scripts.function_request.borrow().clone()
    }

    /// Writes the `engines` field of `FUNCTION STATS`.
    pub fn write_function_engines(&self, reply: &mut Writer<'_>) {
        self.engine.metadata().write_function_engines(reply);
    }

    /// Ends `script`. With `persistence none`, discarding its writes may need a reply from the
    /// followers.
    ///
    /// # Errors
    /// Returns why it was not stopped.
    pub async fn kill_script(&self, script: RunningScript) -> Result<(), StopScriptError> {
        self.stop_script(script, StopReason::Killed).await
    }

    /// Ends a script or function that waits for another shard. Returns false if there is none.
    pub fn kill_waiting_script(&self, is_function: bool) -> bool {
        self.scripts.copies.kill_waiting(is_function)
    }

    /// Ends `script`, unless its writes could not be undone.
    pub(super) async fn stop_script(
        &self,
        script: RunningScript,
        reason: StopReason,
    ) -> std::result::Result<(), StopScriptError> {
        let is_running = || self.scripts.current.get() == Some(script);
        let needs_reload = is_running() && self.engine.metadata().has_irreversible_writes();
        let can_stop = !needs_reload || self.group.get().confirm_safe_restart().await;
        if !is_running() {
            return Err(StopScriptError::NotRunning);
        }
        if !can_stop {
            return Err(StopScriptError::OnlyCopy);
        }
        self.scripts.stop(reason);
        Ok(())
    }

    /// Runs a script as a read at `now_ms`. Also returns the keys that it read, if its client tracks
    /// them.
    pub(super) fn run_read_script(
        &self,
        call: &Call<'_, F::Client>,
        variant: ReadOnlyVariant,
        (now_ms, setting): (u64, Setting),
        reply: Writer<'_>,
    ) -> (Vec<Vec<u8>>, ScriptEnd<F>) {
        let (engine, client) = (self.engine.borrow(), call.client);
        let params = self.frontend().read_params(client, call.command, call.db, now_ms);
        engine.begin_script_reads(client.tracks_reads(), variant.reason, client.script_caller());
        let end = self.run_script(call, setting, reply, |reply| {
            engine.read(params, variant.command, call.args, reply)
        });
        if end.stop_reason.is_some() && setting == Setting::Read {
            // A script that was stopped must not run again.
            engine.end_expiry_probe();
        }
        (engine.end_script_reads(), end)
    }
}

impl<F: Frontend> Scripts<F::Client> for Service<F> {
    fn is_read_only_script(&self, command: &CommandInfo, args: &Args<'_>) -> bool {
        self.engine.metadata().is_read_only_script(command.command, args)
    }

    fn is_denyoom_script(&self, command: &CommandInfo, args: &Args<'_>) -> bool {
        self.engine.metadata().is_denyoom_script(command.command, args)
    }

    fn run_on_fiber(self: Rc<Self>, body: Box<dyn FnOnce() -> Vec<u8>>) -> io::Result<FiberResult> {
        let mut fiber = ScriptFiber::new(self, body)?;
        Ok(match fiber.run_slice() {
            Some(reply) => FiberResult::Done(reply),
            None => FiberResult::Yielded(Box::pin(fiber.finish())),
        })
    }

    fn read_script(
        &self,
        call: &Call<'_, F::Client>,
        variant: ReadOnlyVariant,
        now_ms: u64,
        output: &mut Vec<u8>,
    ) -> Vec<Vec<u8>> {
        let reply = Writer::new(output, call.client.protocol())
            .with_limit(self.accountant.output_bytes_max());
        self.run_read_script(call, variant, (now_ms, Setting::Read), reply).0
    }

    fn is_running_script(&self) -> bool {
        self.scripts.is_running()
    }

    fn running_script(&self) -> Option<RunningScript> {
        self.scripts.current.get()
    }

    fn has_waiting_script(&self) -> bool {
        self.scripts.copies.killable_script().is_some()
    }

    fn allows_denied_script_commands(&self) -> bool {
        self.engine.borrow().settings().allow_denied_script_commands
    }
}

/// The engine's reference to the service that owns it.
pub(in crate::service) struct Control<F: Frontend>(pub(in crate::service) Weak<Service<F>>);

impl<F: Frontend> ScriptControl for Control<F> {
    fn script_memory_limit(&self) -> usize {
        self.0.upgrade().map_or(MEMORY_LIMIT_MAX, |it| it.accountant.script_memory_limit())
    }

    fn admits_writes(&self, bytes: usize, ignores_maxmemory: bool) -> bool {
        let service = self.0.upgrade();
        service.is_none_or(|it| it.shard.admission.admits_script_writes(bytes, ignores_maxmemory))
    }

    fn has_oversized_element(&self, command: &Command, args: &Args<'_>) -> bool {
        args.from(1).map(<[u8]>::len).sum::<usize>() > CommandInfo::LARGE_REQUEST_BYTES
            && self.0.upgrade().is_some_and(|it| it.has_oversized_element(command, args))
    }

    fn roll_back(&self) {
        let Some(service) = self.0.upgrade() else { return };
        let needs_reload = service.engine.metadata().has_irreversible_writes();
        service.scripts.stop(if !needs_reload || service.scripts.confirm_reload() {
            StopReason::OutOfMemory
        } else {
            StopReason::OutOfMemoryOnOnlyCopy
        });
    }

    fn withdraw(&self) -> bool {
        let service = self.0.upgrade().filter(|it| it.scripts.is_forwarded.get());
        let Some(service) = service.filter(|_| !self.was_stopped()) else { return false };
        let scripts = &service.scripts;
        if service.engine.metadata().has_irreversible_writes() {
            if scripts.confirm_reload() {
                scripts.stop(StopReason::CannotWithdraw);
            }
            return false;
        }
        if scripts.was_reversible.get() {
            scripts.stop(StopReason::Withdrawn);
        }
        scripts.was_reversible.get()
    }

    fn was_stopped(&self) -> bool {
        let service = self.0.upgrade();
        service
            .is_some_and(|it| it.scripts.is_aborted.get() || it.scripts.stop_reason.get().is_some())
    }
}
