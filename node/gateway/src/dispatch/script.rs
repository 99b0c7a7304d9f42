//! Dispatch of read-only scripts, and of other commands while such a script runs.

use quoris_engine::{Args, Run};
use tokio::time::Instant;

use super::apply_reply_mode;
use super::chunk::ParsedCommand;
use super::run::{RouteDecision, Runner, StepResult};
use crate::observe::ExecutedCommand;
use crate::registry::CommandEntry;
use crate::scripts::{FirstSlice, ReadOnlyVariant, ScriptCall, ScriptOutput};
use crate::session::ParkReason;

impl Runner<'_> {
    /// Runs a read-only script. Parks the connection if the script needs more than one time slice.
    pub(super) fn run_script(
        &mut self,
        entry: &CommandEntry,
        variant: ReadOnlyVariant,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) -> StepResult {
        let db = self.session.db.get();
        let params = self.gateway.read_params(self.session, entry, db, self.now_ms);
        self.timer.before_command(entry);
        let call = ScriptCall::new(&args, entry, variant, params);
        self.gateway.monitor_script(self.session, entry, args, db);
        match self.gateway.start_script(self.session, call, Instant::now()) {
            FirstSlice::Finished(ScriptOutput { reply, result, reply_info, keys }) => {
                let duration = self.timer.after_command(entry);
                self.gateway.count_script(entry.command_index, &result, reply_info);
                self.gateway.track_script_reads(self.session, &keys);
                self.gateway.after_command(&ExecutedCommand {
                    session: self.session,
                    entry,
                    args,
                    db,
                    duration,
                });
                let reply_start = output.len();
                output.extend_from_slice(&reply);
                apply_reply_mode(self.session, output, reply_start);
                StepResult::Next
            }
            FirstSlice::Yielded(future) => {
                *self.session.async_command.borrow_mut() = Some(future);
                StepResult::ParkAfter(ParkReason::AsyncCommand)
            }
        }
    }

    /// Handles a command while a script is running. Routing errors are returned immediately;
    /// otherwise the command waits, or gets `BUSY` after the threshold.
    #[cold]
    pub(super) fn dispatch_during_script(
        &mut self,
        parsed: &ParsedCommand,
        entry: &CommandEntry,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) -> Option<StepResult> {
        if self.has_joined_batch {
            return Some(StepResult::ParkAndRetry(ParkReason::Batch));
        }
        if let Run::Read(_) | Run::Write(_) = entry.command.run
            && !self.session.is_in_multi()
        {
            let first_slot = parsed.prepared.map(|key| key.slot);
            match self.route_command(entry, &args, first_slot, entry.command.is_write()) {
                RouteDecision::Reject(error) => return Some(self.reject(entry, &error, output)),
                RouteDecision::Wait(ParkReason::Leader) => {
                    return Some(StepResult::ParkAndRetry(ParkReason::Leader));
                }
                // No entries are applied while the script runs, so do not wait for the lease.
                RouteDecision::Execute | RouteDecision::Wait(_) => {}
            }
        }
        Some(match self.gateway.busy_error(self.now) {
            Some(error) => self.reject(entry, &error, output),
            None => StepResult::ParkAndRetry(ParkReason::Script),
        })
    }
}
