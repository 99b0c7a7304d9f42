//! Makes a leader's reads see the expiries that are already due by its clock.
//!
//! A read hides only what has expired at the last applied timestamp. Hiding a key by the local
//! clock would not be linearizable: an entry that is still replicating, or the next leader with a
//! slower clock, could extend the key's lifetime afterwards. An expiry is *pending* when the clock
//! has passed it but the last applied timestamp has not. If a read could observe one, the
//! connection waits ([`ConnectionState::Expiry`]) until an entry with the current time has been applied.
//! Followers never wait: they see an expiry when it reaches them through the log.

use quoris_engine::Args;
use quoris_shard_api::Transaction;

use super::run::{RouteDecision, Runner};
use crate::registry::CommandEntry;
use crate::session::ConnectionState;

impl Runner<'_> {
    /// Decides whether a read that may otherwise run here must wait for an expiry.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    pub(super) fn check_expiry(&mut self, entry: &CommandEntry, args: &Args<'_>) -> RouteDecision {
        let needs_check = self.leader_state().has_pending_expiry || entry.read_variant.is_some();
        if needs_check && self.sees_pending_expiry(entry, args, self.session.options.db.get()) {
            return self.wait(ConnectionState::Expiry);
        }
        RouteDecision::Execute
    }

    /// Decides whether a transaction without writes must wait for an expiry.
    pub(super) fn check_transaction_expiry(&mut self, transaction: &Transaction) -> RouteDecision {
        let must_wait = transaction.requests().any(|(_, request)| {
            let entry = self.gateway.registry.entry(request.command_index);
            !entry.has_handler && self.sees_pending_expiry(entry, &request.args, request.db)
        });
        if must_wait { self.wait(ConnectionState::Expiry) } else { RouteDecision::Execute }
    }

    /// Whether this node decides when keys expire.
    pub(super) fn decides_expiry(&mut self) -> bool {
        self.leader_state().is_leader && !self.gateway.expires_by_local_clock()
    }

    #[inline(never)]
    fn sees_pending_expiry(&mut self, entry: &CommandEntry, args: &Args<'_>, db: u16) -> bool {
        // A read pipelined after a write runs at the timestamp of that write's entry.
        !self.has_joined_batch
            && !self.session.waits.time_committed.get()
            && self.decides_expiry()
            && self.gateway.service.may_observe_expiry(entry, args, db, self.state.now_ms)
    }
}
