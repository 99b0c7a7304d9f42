//! Decides when a follower that has just started or joined has applied the entries that it missed.
//!
//! The target is the higher of the first two commit indexes that it receives and that are in their
//! leader's term. One is not enough: openraft builds a request before its retry delay, so the first
//! can predate this node's start. An index of an earlier term may be too low (Raft, section 8).

use std::sync::{Arc, Mutex, MutexGuard};

use quoris_types::{LogIndex, LogPosition, Term};
use tokio::sync::watch;

use crate::raft_state::RaftState;

/// The index that this node must apply. All clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatchUpTarget(Arc<Mutex<Target>>);

#[derive(Clone, Copy, Debug)]
struct Target {
    /// The term of the last request that has counted toward `index`.
    term: Term,
    index: LogIndex,
    /// How many more requests count toward `index`.
    requests_left: u8,
}

impl Default for Target {
    fn default() -> Self {
        Target { term: Term(0), index: LogIndex(0), requests_left: 2 }
    }
}

impl CatchUpTarget {
    /// Called with the leader's term and commit position of each append request.
    pub(crate) fn observe_commit(&self, term: Term, commit: LogPosition) {
        let mut target = self.target();
        if commit.term != term {
            return;
        }
        if target.requests_left > 0 {
            target.requests_left -= 1;
            // The log of a later term can be shorter, as below.
            let earlier = if term > target.term { LogIndex(0) } else { target.index };
            (target.term, target.index) = (term, earlier.max(commit.index));
        } else if term > target.term {
            // After a quorum restart or a disaster recovery, the log can be shorter.
            target.index = target.index.min(commit.index);
        }
    }

    /// Ends the catch-up once this node has applied an entry as the leader.
    pub(crate) async fn complete_when_leader(self, mut states: watch::Receiver<RaftState>) {
        if states.wait_for(|state| state.is_ready_leader).await.is_ok() {
            *self.target() = Target { requests_left: 0, ..Target::default() };
        }
    }

    /// Whether the target is still unknown, or ahead of `applied`.
    pub(crate) fn is_pending(&self, applied: Option<LogIndex>) -> bool {
        let target = self.target();
        target.requests_left > 0 || applied < Some(target.index)
    }

    fn target(&self) -> MutexGuard<'_, Target> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(term: u64, index: u64) -> LogPosition {
        LogPosition { term: Term(term), index: LogIndex(index) }
    }

    #[test]
    fn target_ignores_an_outdated_request_and_follows_a_shorter_log() {
        for requests in [[5, 10, 20], [10, 5, 20], [10, 10, 5]] {
            let target = CatchUpTarget::default();
            let is_pending = |applied| target.is_pending(Some(LogIndex(applied)));
            assert!(is_pending(100), "no leader has made contact");
            for commit in requests {
                target.observe_commit(Term(1), position(1, commit));
                assert!(is_pending(9), "{requests:?}");
            }
            assert!(!is_pending(10), "{requests:?}");
            target.observe_commit(Term(2), position(1, 1));
            assert!(is_pending(9), "the new leader has not committed an entry yet");
            target.observe_commit(Term(2), position(2, 3));
            assert!(is_pending(2) && !is_pending(3), "{requests:?}");
        }
    }

    #[test]
    fn commit_index_of_an_earlier_term_does_not_count() {
        let target = CatchUpTarget::default();
        let is_pending = |applied| target.is_pending(Some(LogIndex(applied)));
        (0..2).for_each(|_| target.observe_commit(Term(3), position(1, 5)));
        assert!(is_pending(5));
        (0..2).for_each(|_| target.observe_commit(Term(3), position(3, 9)));
        assert!(is_pending(8) && !is_pending(9));
    }
}
