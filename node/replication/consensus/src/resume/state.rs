//! Tracks whether a resume is unfinished, across changes of leadership.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quoris_types::Term;

const NONE: u64 = 0;

/// Whether the group has resumed, and no leader has [finished](crate::GroupHandle::finish_resume)
/// that yet, as far as this node knows.
///
/// The survivor sets it before it campaigns. A resuming leader announces it ahead of its first entry
/// or snapshot, and only a node with one of these can succeed that leader in an ordinary election.
/// The successor therefore resumes too. Once the leader has finished, each of its append requests
/// clears the state, so a successor that has an acknowledged write does not resume again.
///
/// Holds the newest term in which the group was seen resuming, plus one. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResumeState(Arc<AtomicU64>);

impl ResumeState {
    #[inline]
    pub(crate) fn is_resuming(&self) -> bool {
        self.0.load(Ordering::Relaxed) != NONE
    }

    pub(crate) fn begin(&self, term: Term) {
        self.0.fetch_max(term.0.saturating_add(1), Ordering::Relaxed);
    }

    /// Records that the leader of `term` has finished. Has no effect on a resume in a later term.
    pub(crate) fn finish(&self, term: Term) {
        let finish = |stored: u64| (stored.saturating_sub(1) <= term.0).then_some(NONE);
        let _ = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, finish);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deposed_leader_does_not_finish_a_later_resume() {
        let state = ResumeState::default();
        [Term(5), Term(3)].into_iter().for_each(|term| state.begin(term));
        state.finish(Term(4));
        assert!(state.is_resuming());
        state.finish(Term(5));
        assert!(!state.is_resuming());
    }
}
