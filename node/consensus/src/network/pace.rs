//! Decides when to poll openraft for the next append request to a follower.
//!
//! The commit index is piggybacked on the next entries. Without new entries, openraft creates an
//! empty request for it, which costs the leader and the follower as much as a batch does and would
//! make up half of all messages under load. openraft is therefore polled only when the log has
//! unsent entries. For a commit index alone, it is polled after [`COMMIT_DELAY`], and only once all
//! in-flight requests have been answered.
//!
//! The latter condition also protects the lease. openraft treats the reply to an earlier request
//! with the same last index as an acknowledgment of the later, empty one. It would then count the
//! lease from the send time of a request that the follower may never have received.

use std::future::Future as _;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::log::Reach;
use crate::types::TypeConfig;

/// How long a commit index waits for entries to be sent with. Longer than it takes to fill a batch,
/// but short for a reader on a follower.
const PATIENCE: Duration = Duration::from_millis(1);

/// Pacing state of one session.
pub(super) struct Pace {
    reach: Reach,
    /// The last sent index plus one.
    sent: u64,
    /// Whether openraft has returned `Pending` since the last request.
    asked: bool,
    /// Expires when openraft may be polled without new entries.
    patience: Option<Pin<Box<Sleep>>>,
}

impl Pace {
    pub(super) fn new(reach: Reach) -> Self {
        Self { reach, sent: 0, asked: false, patience: None }
    }

    /// Whether to poll openraft for a request now. If not, the task is woken by the timer, by a
    /// reply, or by openraft when there are new entries.
    pub(super) fn poll_turn(&mut self, cx: &mut Context<'_>, is_busy: bool) -> bool {
        if !self.asked || self.reach.end() > self.sent {
            return true;
        }
        // The reply wakes the task too.
        !is_busy && self.patience.as_mut().is_none_or(|it| it.as_mut().poll(cx).is_ready())
    }

    /// Records that openraft had no request and has registered the task's waker.
    pub(super) fn asked(&mut self) {
        self.asked = true;
    }

    pub(super) fn sent(&mut self, request: &AppendEntriesRequest<TypeConfig>) {
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        self.sent = last.map_or(0, |id| id.index + 1);
        self.asked = false;
        let end = Instant::now() + PATIENCE;
        match &mut self.patience {
            Some(patience) => patience.as_mut().reset(end),
            None => self.patience = Some(Box::pin(sleep_until(end))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use openraft::EntryPayload;

    use super::*;
    use crate::types::{Entry, LogId, Vote};

    fn request(entries: std::ops::Range<u64>) -> AppendEntriesRequest<TypeConfig> {
        let at = |index| LogId::new_term_index(1, index);
        let entry = |index| Entry { log_id: at(index), payload: EntryPayload::Blank };
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: entries.start.checked_sub(1).map(at),
            leader_commit: None,
            entries: entries.map(entry).collect(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_commit_waits_for_all_replies_and_a_moment_more() {
        let mut cx = Context::from_waker(Waker::noop());
        let reach = Reach::default();
        let mut pace = Pace::new(reach.clone());
        assert!(pace.poll_turn(&mut cx, false), "a session begins with a request");
        reach.set(Some(2));
        pace.sent(&request(0..3));
        assert!(pace.poll_turn(&mut cx, true), "openraft must be polled to register the waker");
        pace.asked();
        assert!(!pace.poll_turn(&mut cx, false));
        tokio::time::sleep(PATIENCE * 2).await;
        assert!(!pace.poll_turn(&mut cx, true));
        assert!(pace.poll_turn(&mut cx, false));
    }

    #[tokio::test(start_paused = true)]
    async fn new_entries_wait_for_nothing() {
        let mut cx = Context::from_waker(Waker::noop());
        let reach = Reach::default();
        reach.set(Some(2));
        let mut pace = Pace::new(reach.clone());
        pace.sent(&request(0..3));
        pace.asked();
        assert!(!pace.poll_turn(&mut cx, true));
        reach.set(Some(3));
        assert!(pace.poll_turn(&mut cx, true));
        // An empty request implies that all earlier entries have been sent.
        pace.sent(&request(4..4));
        pace.asked();
        assert!(!pace.poll_turn(&mut cx, true));
    }
}
