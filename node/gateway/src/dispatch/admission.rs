//! Waits for memory, or rejects a write that does not fit.

use quoris_engine::error;
use quoris_shard_api::Admission;

use super::run::{RouteDecision, Runner};
use crate::session::ConnectionState;

impl Runner<'_> {
    /// Decides whether a write may join the batch. `admit` asks the shard; its argument tells
    /// whether the write has waited too long. A write can pass through this check more than once,
    /// and its timeout covers all of them.
    #[inline(never)]
    pub(super) fn admit(&self, admit: impl Fn(bool) -> Admission) -> RouteDecision {
        let is_overdue = &self.session.waits.is_admission_overdue;
        let admission = match admit(false) {
            Admission::Wait if self.has_joined_batch => {
                return RouteDecision::Wait(ConnectionState::Batch);
            }
            Admission::Wait if is_overdue.get() || self.wait_timed_out() => {
                let admission = admit(true);
                is_overdue.set(admission == Admission::Admit);
                admission
            }
            admission => admission,
        };
        match admission {
            Admission::Admit => RouteDecision::Execute,
            Admission::Wait => RouteDecision::Wait(ConnectionState::InFlight),
            Admission::Reject => RouteDecision::Reject(error::OUT_OF_MEMORY),
        }
    }

    /// Delays a script that may write until eviction has caught up.
    #[inline(never)]
    pub(super) fn admit_script(&self) -> RouteDecision {
        self.admit(|is_overdue| {
            let should_wait = !is_overdue && self.gateway.service.has_eviction_backlog();
            if should_wait { Admission::Wait } else { Admission::Admit }
        })
    }

    /// Decides about a write while the shard is out of memory. Waiting slows the clients down to
    /// the rate at which memory is freed.
    #[cold]
    pub(super) fn wait_for_eviction_or_reject(&self) -> RouteDecision {
        if self.gateway.service.is_freeing_memory() && !self.wait_timed_out() {
            RouteDecision::Wait(ConnectionState::InFlight)
        } else {
            RouteDecision::Reject(error::OUT_OF_MEMORY)
        }
    }
}
