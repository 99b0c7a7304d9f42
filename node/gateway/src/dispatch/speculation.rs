//! Keeps reads from observing the uncommitted writes of a batch with scripts.
//!
//! A read whose keys that batch has not written runs at once. Any other waits
//! ([`ConnectionState::Speculation`]) and runs before the next such batch.

use quoris_shard_api::{Request, Transaction};

use super::run::{RouteDecision, Runner};
use crate::session::ConnectionState;

impl Runner<'_> {
    /// Whether the engine holds uncommitted writes that this connection's next read could see. A
    /// read that follows a pipelined write runs in that write's entry instead.
    #[inline]
    pub(super) fn is_speculative(&self) -> bool {
        self.state.is_speculative && !self.has_joined_batch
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
            if entry.has_handler {
                entry.observes_data
            } else {
                self.gateway.service.may_observe_speculation(entry, &request.args)
            }
        };
        let must_wait = self.state.is_speculative
            && (has_checks
                || !transaction.writes()
                    && !self.has_joined_batch
                    && transaction.requests().any(may_observe));
        if must_wait { self.wait(ConnectionState::Speculation) } else { RouteDecision::Execute }
    }
}
