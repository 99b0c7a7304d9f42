//! Runs ordinary data commands without repeating the checks that depend only on the connection and
//! the node. Such commands cannot change the result of those checks, so it is computed once per
//! pipeline, and again after any other command.
//!
//! Everything else, including every rejection, is left to [`Runner::run_command`].

use quoris_engine::spec::Flags;
use quoris_shard_api::Keys;

use super::run::{RouteDecision, Runner, StepResult};
use crate::chunk::ParsedCommand;
use crate::registry::DirectAccess;

impl Runner<'_> {
    /// Runs a read or adds a command to the open batch, and returns true, if no special case applies.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    pub(super) fn run_directly(
        &mut self,
        parsed: &ParsedCommand,
        input: &[u8],
        output: &mut Vec<u8>,
    ) -> bool {
        let Some(command_index) = parsed.command_index else { return false };
        let (gateway, entry) = (self.gateway, self.gateway.registry.entry(command_index));
        let Some(access) = entry.direct_access else { return false };
        if !(self.is_unconstrained || self.check_constraints()) {
            return false;
        }
        let (writes, slot) = (access == DirectAccess::Write, parsed.prepared.map(|key| key.slot));
        let is_admitted = if writes {
            !(entry.needs_admission(parsed.end - parsed.start)
                || entry.has(Flags::DENYOOM) && gateway.service.is_out_of_memory())
        } else {
            !self.leader_state().has_pending_expiry
                && (!self.has_joined_batch || self.admit_batched_read(entry, &parsed.args(input)))
        };
        let is_owned = gateway.routing.is_single_shard()
            || matches!(entry.keys, Keys::One(_))
                && self.owns_only_key(entry, &parsed.args(input), slot);
        let joins_batch = writes || self.has_joined_batch;
        if !is_admitted || !is_owned || joins_batch && self.prepare_to_join_batch(output).is_some()
        {
            return false;
        }
        // A follower can time out in the middle of a pipeline.
        debug_assert!(
            matches!(
                self.route_to_run(entry, &parsed.args(input), slot, writes),
                RouteDecision::Execute
            ) || !gateway.min_replicas.is_met()
        );
        self.command_count += 1;
        self.last_command = Some(command_index);
        if joins_batch {
            self.submit(
                &parsed.request(input, command_index, self.session.options.db.get()),
                writes,
            );
            true
        } else {
            matches!(self.execute_read(entry, parsed.args(input), output), StepResult::Next)
        }
    }

    /// Updates and returns `is_unconstrained`.
    #[inline(never)]
    fn check_constraints(&mut self) -> bool {
        let Runner { gateway, session, state, .. } = *self;
        self.is_unconstrained = session.auth.is_unrestricted()
            && session.standalone().is_none()
            && !(session.is_subscriber() || session.is_in_multi())
            && !(state.is_loading || state.is_running_script || state.is_speculative)
            && session.waits.read_retry_at.get().is_none()
            && !gateway.routing.has_master()
            && gateway.min_replicas.is_met()
            && !gateway.parked.is_paused(/* writes */ true, /* pauses_as_write */ true)
            && self.leader_state().has_lease;
        self.is_unconstrained
    }
}
