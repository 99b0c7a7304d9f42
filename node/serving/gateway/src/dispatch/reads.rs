//! Runs the reads that need no log entry, and the writes that find nothing to change.

use std::time::Duration;

use quoris_engine::scripting::ReadOnlyReason;
use quoris_engine::spec::Flags;
use quoris_engine::{Args, Command, CommandError, Polled};
use quoris_resp::Writer;
use quoris_shard_api::{Call, ItemKind, ReadOnlyVariant, is_null_reply};

use super::admission::MEMORY;
use super::expiry::EXPIRY;
use super::run::{Runner, StepResult};
use crate::observe::ExecutedCommand;
use crate::registry::CommandEntry;
use crate::session::{ConnectionState, apply_reply_mode};

impl Runner<'_> {
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    /// Runs a top-level read. Blocks the client if it is an `XREAD BLOCK` that finds nothing. Returns
    /// `None`, without a reply, if it `is_probed` and has met a [pending expiry](super::expiry).
    pub(super) fn execute_read(
        &mut self,
        entry: &CommandEntry,
        args: Args<'_>,
        is_probed: bool,
        output: &mut Vec<u8>,
    ) -> Option<StepResult> {
        let (reply_start, db) = (output.len(), self.session.options.db.get());
        if is_probed {
            self.gateway.service.begin_expiry_probe(self.state.now_ms);
        }
        let (duration, result) = self.timed_read(db, entry, args, output);
        if is_probed && self.gateway.service.end_expiry_probe() {
            output.truncate(reply_start);
            return None;
        }
        if let Err(error) = result {
            if self.postpone_read(&error) {
                output.truncate(reply_start);
                return Some(StepResult::ParkAndRetry(ConnectionState::Waiting(&MEMORY)));
            }
            self.count_failure(entry, &error);
        }
        if entry.has(Flags::BLOCKING)
            && is_null_reply(&output[reply_start..])
            && entry.may_block(&args)
        {
            output.truncate(reply_start);
            return Some(self.block(entry, args));
        }
        self.gateway.after_command(&ExecutedCommand {
            session: self.session,
            entry,
            args,
            db,
            duration,
        });
        apply_reply_mode(self.session, output, reply_start);
        Some(StepResult::Next)
    }

    #[cold]
    pub(super) fn wait_for_expiry(
        &mut self,
        entry: &CommandEntry,
        output: &mut Vec<u8>,
    ) -> StepResult {
        self.refuse(entry, self.wait(&EXPIRY), output)
    }

    /// Answers a write that finds nothing as a read, or blocks its client. Returns `None` if the write
    /// must join the open batch.
    pub(super) fn poll(
        &mut self,
        entry: &CommandEntry,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) -> Option<StepResult> {
        let Runner { gateway, session, .. } = *self;
        if entry.command.spec.polling.is_none()
            || self.has_joined_batch
            || (session.pipeline.may_have_left() || self.follows_forwarded_reply(output))
                && entry.may_block(&args)
            || !self.leader_state().has_lease
        {
            return None;
        }
        let (reply_start, db) = (output.len(), session.options.db.get());
        let params = gateway.read_params(session, entry, db, self.state.now_ms);
        let mut reply = Writer::new(output, session.options.protocol.get());
        let Polled { result, would_block } =
            gateway.service.poll(entry, &args, &params, &mut reply)?;
        self.count_command(entry);
        self.timer.before_command(entry);
        let duration = self.timer.after_command(entry);
        if let Err(error) = result {
            self.count_failure(entry, &error);
        } else if would_block {
            output.truncate(reply_start);
            return Some(self.block(entry, args));
        }
        gateway.after_command(&ExecutedCommand { session, entry, args, db, duration });
        apply_reply_mode(session, output, reply_start);
        Some(StepResult::Next)
    }

    /// Only the first command of a forwarded request may block.
    fn follows_forwarded_reply(&self, output: &[u8]) -> bool {
        !output.is_empty() && self.session.proxy().is_some()
    }

    #[cold]
    fn block(&mut self, entry: &CommandEntry, args: Args<'_>) -> StepResult {
        // The slow log check happens when the client is served.
        let (session, db) = (self.session, self.session.options.db.get());
        self.gateway.after_command(&ExecutedCommand { session, entry, args, db, duration: None });
        let call = Call { client: session, command: entry, kind: ItemKind::Read, args, db };
        self.gateway.service.block_read(&call, self.now, self.state.now_ms);
        StepResult::ParkAfter(self.session.state())
    }

    /// Runs a read of a read-only transaction.
    pub(super) fn execute_queued_read(
        &mut self,
        db: u16,
        entry: &CommandEntry,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) {
        let (duration, result) = self.timed_read(db, entry, args, output);
        if let Err(error) = result {
            self.count_failure(entry, &error);
        }
        self.gateway.after_command(&ExecutedCommand {
            session: self.session,
            entry,
            args,
            db,
            duration,
        });
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    /// Writes the reply of a read. Returns its duration if it was timed individually.
    fn timed_read(
        &mut self,
        db: u16,
        entry: &CommandEntry,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) -> (Option<Duration>, quoris_engine::Result) {
        if let Some(command) = entry.read_variant {
            // The errors of a script are counted as it runs.
            return (self.timed_read_script(db, entry, command, args, output), Ok(()));
        }
        let limit = self.gateway.service.output_bytes_max();
        let mut reply = Writer::new(output, self.session.options.protocol.get()).with_limit(limit);
        let params = self.gateway.read_params(self.session, entry, db, self.state.now_ms);
        self.timer.before_command(entry);
        let result = self.gateway.service.read(entry, &args, &params, &mut reply);
        (self.timer.after_command(entry), result)
    }

    pub(super) fn count_failure(&self, entry: &CommandEntry, error: &CommandError) {
        self.gateway.stats.record_failed(entry.command_index);
        self.gateway.stats.count_error(error);
    }

    /// Runs a read-only script. Must be called on a fiber.
    fn timed_read_script(
        &mut self,
        db: u16,
        entry: &CommandEntry,
        command: &'static Command,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) -> Option<Duration> {
        // Leadership may have changed since the script was queued.
        let reason = self
            .read_only_variant(entry, &args)
            .map_or(ReadOnlyReason::NotLeader, |script| script.reason);
        self.timer.before_command(entry);
        let call = Call { client: self.session, command: entry, kind: ItemKind::Read, args, db };
        let variant = ReadOnlyVariant { command, reason };
        let keys = self.gateway.service.read_script(&call, variant, self.state.now_ms, output);
        self.gateway.tracking.track_script_reads(self.session, &keys);
        self.timer.after_command(entry)
    }
}
