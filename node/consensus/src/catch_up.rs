//! Decides when a follower that has just started or joined has applied the entries that it missed.
//!
//! The target is the higher of the first two commit indexes that it receives. One is not enough:
//! openraft builds a request before its retry delay, so the first can predate this node's start.

use std::sync::{Arc, Mutex, MutexGuard};

use quoris_types::{LogIndex, Term};

/// The index that this node must apply. All clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatchUpTarget(Arc<Mutex<Option<Target>>>);

#[derive(Clone, Copy, Debug)]
struct Target {
    /// The term of the first request.
    term: Term,
    index: LogIndex,
    is_confirmed: bool,
}

impl CatchUpTarget {
    /// Called with the leader's term and commit index of each append request.
    pub(crate) fn observe_commit(&self, term: Term, index: LogIndex) {
        match &mut *self.target() {
            target @ None => *target = Some(Target { term, index, is_confirmed: false }),
            Some(target) if !target.is_confirmed => {
                (target.index, target.is_confirmed) = (target.index.max(index), true);
            }
            // After a quorum restart or a disaster recovery, the log can be shorter.
            Some(target) if term > target.term => target.index = target.index.min(index),
            Some(_) => {}
        }
    }

    /// Whether a leader has made contact, and `applied` may be behind its commit index of that time.
    pub(crate) fn is_pending(&self, applied: Option<LogIndex>) -> bool {
        self.target().is_some_and(|target| !target.is_confirmed || applied < Some(target.index))
    }

    fn target(&self) -> MutexGuard<'_, Option<Target>> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_ignores_an_outdated_request_and_follows_a_shorter_log() {
        for requests in [[5, 10, 20], [10, 5, 20], [10, 10, 5]] {
            let target = CatchUpTarget::default();
            let is_pending = |applied| target.is_pending(Some(LogIndex(applied)));
            assert!(!is_pending(0));
            for commit in requests {
                target.observe_commit(Term(1), LogIndex(commit));
                assert!(is_pending(9), "{requests:?}");
            }
            assert!(!is_pending(10), "{requests:?}");
            target.observe_commit(Term(2), LogIndex(3));
            assert!(is_pending(2) && !is_pending(3), "{requests:?}");
        }
    }
}
