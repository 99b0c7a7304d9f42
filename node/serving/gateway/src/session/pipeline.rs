//! The constraints that a connection's earlier commands place on its next ones.

use std::cell::Cell;

use quoris_types::RaftId;

use super::Session;

#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    may_have_left: Cell<bool>,
    has_slow_response: Cell<bool>,
    pop_streak: Cell<u16>,
    /// The size and the node of the longest queue to which the latest input has published.
    longest_relay_queue: Cell<Option<(usize, RaftId)>>,
}

impl Pipeline {
    /// Whether commands have waited for a leader, a pause, a script or a slow response after the end
    /// of the input. The client may be long gone, so its pipeline ends at the next blocking pop.
    pub(crate) fn may_have_left(&self) -> bool {
        self.may_have_left.get()
    }

    pub(crate) fn on_eof_while_waiting(&self) {
        self.may_have_left.set(true);
    }

    /// Records that forwarded commands or a read-only script took longer than the node timeout.
    pub(crate) fn on_slow_response(&self) {
        self.has_slow_response.set(true);
    }

    /// Whether the connection has yet to check if the client has closed during a slow response.
    #[inline]
    pub(crate) fn needs_eof_check(&self) -> bool {
        self.has_slow_response.get()
    }

    pub(crate) fn end_eof_check(&self, has_ended: bool) {
        self.has_slow_response.set(false);
        self.may_have_left.set(has_ended);
    }

    /// The number of blocking pops that have joined a batch since one was withdrawn.
    pub(crate) fn pop_streak(&self) -> u16 {
        self.pop_streak.get()
    }

    pub(crate) fn count_pop(&self) {
        self.pop_streak.update(|streak| streak.saturating_add(1));
    }

    /// The node with the longest queue to which the latest input has published.
    #[inline]
    pub(crate) fn slowest_receiver(&self) -> Option<RaftId> {
        self.longest_relay_queue.get().map(|(_, node)| node)
    }

    pub(crate) fn record_receiver(&self, node: RaftId, queue_bytes: usize) {
        self.longest_relay_queue.update(|longest| longest.max(Some((queue_bytes, node))));
    }

    #[inline]
    pub(crate) fn clear_receivers(&self) {
        self.longest_relay_queue.set(None);
    }
}

impl Session {
    /// Puts `count` pops that were dispatched but have not run before the rest of the input.
    pub(crate) fn return_pops(&self, commands: &[u8], count: usize) {
        self.pipeline.pop_streak.set(0);
        self.activity.uncount_commands(count as u64);
        self.input.prepend(commands);
    }
}
