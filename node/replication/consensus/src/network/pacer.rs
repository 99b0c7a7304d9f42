//! Decides when to poll openraft for the next append request to a follower.
//!
//! The commit index is piggybacked on the next entries. Without new entries, openraft creates an
//! empty request for it, which costs the leader and the follower as much as a batch does and would
//! make up half of all messages under load. openraft is therefore polled only when the log has
//! unsent entries. For a commit index alone, it is polled [`COMMIT_DELAY`] after the commit, and only
//! once all in-flight requests have been answered.
//!
//! The latter condition also protects the lease. openraft treats the reply to an earlier request
//! with the same last index as an acknowledgment of the later, empty one. It would then count the
//! lease from the send time of a request that the follower may never have received.
//!
//! Replication is *thrifty* (Lamport and Massa, "Cheap Paxos"; Moraru et al., EPaxos): only the
//! followers that the quorum needed for their latest entries get new ones at once. The others get at
//! most one round of requests per [`COMMIT_DELAY`]. If a needed follower slows down, another
//! overtakes it within that delay and takes its place. A learner in another region gets
//! [fewer rounds](ROUNDS_PER_ROUND_TRIP).

use std::future::Future as _;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use quoris_types::LogIndex;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::log::LogBounds;
use crate::types::TypeConfig;

/// How long a commit index waits for entries to be sent with. Longer than it takes to fill a batch,
/// but short for a reader on a follower.
const COMMIT_DELAY: Duration = Duration::from_millis(1);

/// The most rounds that a learner gets per network round trip. More would cost the leader as much as
/// a voter does, and hardly reduce the lag.
const ROUNDS_PER_ROUND_TRIP: u32 = 4;

/// Pacing state of one replication session: a run of append requests from openraft to one follower.
#[derive(Default)]
pub(super) struct Pacer {
    log_bounds: LogBounds,
    /// The last sent index plus one.
    next_index: LogIndex,
    /// Whether openraft has returned `Pending` since the last request.
    is_drained: bool,
    /// Whether new entries are sent without waiting for `round_due_at`.
    is_urgent: bool,
    /// The network round trip to a learner; zero for a voter.
    learner_network_time: Duration,
    /// The last sent commit index plus one.
    committed_end: LogIndex,
    /// When the delay after the last request ends.
    round_due_at: Option<Instant>,
    /// When the delay of a commit index that has advanced since that request ends.
    commit_due_at: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Pacer {
    pub(super) fn new(log_bounds: LogBounds) -> Self {
        Self { log_bounds, is_urgent: true, ..Self::default() }
    }

    /// Whether to poll openraft for a request now. `is_busy` says that a request is still
    /// unanswered. If the result is false, the task is woken by the timer, by a reply, or by
    /// openraft when there are new entries.
    pub(super) fn should_poll(&mut self, cx: &mut Context<'_>, is_busy: bool) -> bool {
        let has_entries = self.log_bounds.end() > self.next_index;
        if !self.is_drained || has_entries && self.is_urgent {
            return true;
        }
        if is_busy && !has_entries {
            // The reply wakes the task too.
            return false;
        }
        let due_at = if !has_entries && self.log_bounds.committed_end() > self.committed_end {
            Some(*self.commit_due_at.get_or_insert_with(|| Instant::now() + COMMIT_DELAY))
        } else {
            self.round_due_at
        };
        let Some(due_at) = due_at else { return true };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due_at)));
        if timer.deadline() != due_at {
            timer.as_mut().reset(due_at);
        }
        timer.as_mut().poll(cx).is_ready()
    }

    pub(super) fn set_urgent(&mut self, is_urgent: bool) {
        self.is_urgent = is_urgent;
    }

    pub(super) fn set_learner_network_time(&mut self, time: Duration) {
        self.learner_network_time = time;
    }

    /// Records that openraft had no request and has registered the task's waker.
    pub(super) fn on_pending(&mut self) {
        self.is_drained = true;
    }

    pub(super) fn on_sent(&mut self, request: &AppendEntriesRequest<TypeConfig>) {
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        self.next_index = last.map_or(LogIndex::FIRST, |id| LogIndex(id.index + 1));
        self.is_drained = false;
        self.committed_end = LogIndex::after(request.leader_commit.map(|id| LogIndex(id.index)));
        let delay = COMMIT_DELAY.max(self.learner_network_time / ROUNDS_PER_ROUND_TRIP);
        (self.round_due_at, self.commit_due_at) = (Some(Instant::now() + delay), None);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use openraft::EntryPayload;

    use super::*;
    use crate::types::{Entry, LogId, Vote};

    fn request(entries: std::ops::Range<u64>) -> AppendEntriesRequest<TypeConfig> {
        let log_id = |index| LogId::new_term_index(1, index);
        let entry = |index| Entry { log_id: log_id(index), payload: EntryPayload::Blank };
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: entries.start.checked_sub(1).map(log_id),
            leader_commit: None,
            entries: entries.map(entry).collect(),
        }
    }

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn commit_only_request_waits_for_replies_and_delay() {
        let mut cx = Context::from_waker(Waker::noop());
        let log_bounds = LogBounds::default();
        let mut pacer = Pacer::new(log_bounds.clone());
        assert!(pacer.should_poll(&mut cx, false), "a session begins with a request");
        log_bounds.set_last(Some(LogIndex(2)));
        pacer.on_sent(&request(0..3));
        assert!(pacer.should_poll(&mut cx, true), "openraft must be polled to register the waker");
        pacer.on_pending();
        assert!(!pacer.should_poll(&mut cx, false));
        tokio::time::sleep(COMMIT_DELAY * 2).await;
        assert!(!pacer.should_poll(&mut cx, true));
        assert!(pacer.should_poll(&mut cx, false));
    }

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn the_delay_of_a_slow_commit_starts_with_the_commit() {
        let mut cx = Context::from_waker(Waker::noop());
        let log_bounds = LogBounds::default();
        let mut pacer = Pacer::new(log_bounds.clone());
        pacer.on_sent(&request(0..3));
        pacer.on_pending();
        tokio::time::sleep(COMMIT_DELAY * 5).await;
        log_bounds.set_committed(Some(LogId::new_term_index(1, 2)));
        assert!(!pacer.should_poll(&mut cx, false));
        tokio::time::sleep(COMMIT_DELAY * 2).await;
        assert!(pacer.should_poll(&mut cx, false));
    }

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn entries_that_are_not_urgent_wait_for_the_delay_only() {
        for (network_ms, delay_ms) in [(0, 1), (80, 20)] {
            let mut cx = Context::from_waker(Waker::noop());
            let log_bounds = LogBounds::default();
            let mut pacer = Pacer::new(log_bounds.clone());
            pacer.set_urgent(false);
            pacer.set_learner_network_time(Duration::from_millis(network_ms));
            pacer.on_sent(&request(0..3));
            pacer.on_pending();
            log_bounds.set_last(Some(LogIndex(3)));
            tokio::time::sleep(Duration::from_millis(delay_ms - 1)).await;
            assert!(!pacer.should_poll(&mut cx, false));
            tokio::time::sleep(COMMIT_DELAY * 2).await;
            assert!(pacer.should_poll(&mut cx, true));
        }
    }

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn new_entries_are_sent_without_delay() {
        let mut cx = Context::from_waker(Waker::noop());
        let log_bounds = LogBounds::default();
        log_bounds.set_last(Some(LogIndex(2)));
        let mut pacer = Pacer::new(log_bounds.clone());
        pacer.on_sent(&request(0..3));
        pacer.on_pending();
        assert!(!pacer.should_poll(&mut cx, true));
        log_bounds.set_last(Some(LogIndex(3)));
        assert!(pacer.should_poll(&mut cx, true));
        // An empty request implies that all earlier entries have been sent.
        pacer.on_sent(&request(4..4));
        pacer.on_pending();
        assert!(!pacer.should_poll(&mut cx, true));
    }
}
