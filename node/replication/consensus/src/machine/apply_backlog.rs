//! Detects members that have the log but are still applying it, such as after a restart.
//!
//! Such a member counts toward the quorum, but as the leader it could serve no client until it has
//! finished. Followers therefore report a backlog in their append replies, and leadership is only
//! transferred to a follower without one.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quoris_types::LogIndex;
use tokio::time::Instant;

/// A member has a backlog if a committed entry has not been applied within this time.
pub(crate) const APPLY_DELAY_MAX: Duration = Duration::from_millis(100);

/// Samples how long this node takes to apply committed entries. All clones share the sample.
#[derive(Clone, Debug, Default)]
pub(crate) struct ApplyBacklog(Arc<Mutex<Option<Sample>>>);

#[derive(Clone, Copy, Debug)]
struct Sample {
    committed: LogIndex,
    deadline: Instant,
}

impl ApplyBacklog {
    /// Called with the commit index of each append request. After a start, the node has a backlog
    /// until it has applied the first one.
    pub(crate) fn observe_commit(
        &self,
        committed: LogIndex,
        now: Instant,
        has_applied: impl Fn(LogIndex) -> bool,
    ) {
        let mut sample = self.sample();
        let deadline = match *sample {
            None => now,
            Some(previous) if has_applied(previous.committed) => now + APPLY_DELAY_MAX,
            Some(_) => return,
        };
        *sample = Some(Sample { committed, deadline });
    }

    pub(crate) fn exists(&self, has_applied: impl Fn(LogIndex) -> bool) -> bool {
        self.sample().is_none_or(|sample| {
            !has_applied(sample.committed) && Instant::now() >= sample.deadline
        })
    }

    fn sample(&self) -> MutexGuard<'_, Option<Sample>> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn backlog_exists_after_a_start_and_while_a_commit_is_overdue() {
        let backlog = ApplyBacklog::default();
        let applied = |last| move |index| index <= LogIndex(last);
        assert!(backlog.exists(applied(0)));
        backlog.observe_commit(LogIndex(10), Instant::now(), applied(0));
        backlog.observe_commit(LogIndex(11), Instant::now(), applied(9));
        assert!(backlog.exists(applied(9)));
        backlog.observe_commit(LogIndex(20), Instant::now(), applied(10));
        assert!(!backlog.exists(applied(10)));
        tokio::time::advance(APPLY_DELAY_MAX).await;
        backlog.observe_commit(LogIndex(30), Instant::now(), applied(19));
        assert!(backlog.exists(applied(19)));
        assert!(!backlog.exists(applied(20)));
    }
}
