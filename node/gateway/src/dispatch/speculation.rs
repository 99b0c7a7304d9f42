//! Keeps reads from observing the uncommitted writes of a batch with scripts.
//!
//! A read whose keys that batch has not written runs at once. Any other waits
//! ([`ParkReason::Speculation`]) and runs before the next such batch.

use quoris_engine::Args;
use quoris_engine::commands::sort_pattern_acl_error;

use super::run::{RouteDecision, Runner};
use crate::batch::Request;
use crate::registry::{CommandEntry, Keys};
use crate::session::ParkReason;
use crate::transactions::Transaction;

impl Runner<'_> {
    /// Whether the engine holds uncommitted writes that this connection's next read could see. A
    /// read that follows a pipelined write runs in that write's entry instead.
    #[inline]
    pub(super) fn is_speculative(&self) -> bool {
        !self.gateway.shard.engine.is_committed() && !self.has_joined_batch
    }

    /// Whether a read might depend on an uncommitted write.
    pub(super) fn may_observe_speculation(&self, entry: &CommandEntry, args: &Args<'_>) -> bool {
        let engine = &self.gateway.shard.engine;
        let is_written = |index: usize| !engine.is_key_committed(args, index);
        match entry.keys {
            _ if entry.read_variant.is_some() => true,
            Keys::None => true,
            Keys::One(index) => is_written(index.into()),
            Keys::Several(_) => {
                sort_pattern_acl_error(entry.command, args).is_some()
                    || entry.any_key(args, is_written)
            }
        }
    }

    /// Decides whether a transaction must wait before it reads. `has_checks` is set if it has
    /// watched keys or conditions.
    pub(super) fn check_transaction_speculation(
        &mut self,
        transaction: &Transaction,
        has_checks: bool,
    ) -> RouteDecision {
        let may_observe = |(_, request): (_, Request<'_>)| {
            let entry = self.gateway.registry.entry(request.command_index);
            match entry.handler {
                Some(_) => entry.observes_data,
                None => self.may_observe_speculation(entry, &request.args),
            }
        };
        let must_wait = !self.gateway.shard.engine.is_committed()
            && (has_checks
                || !transaction.writes()
                    && !self.has_joined_batch
                    && transaction.requests().any(may_observe));
        if must_wait { self.wait(ParkReason::Speculation) } else { RouteDecision::Execute }
    }
}
