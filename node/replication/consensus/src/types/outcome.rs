//! Reports what became of proposals that this node did not apply.
//!
//! A proposal is identified by its *tag*, an ID that the proposer chose. On success, the state
//! machine receives the tag with the entry. Otherwise the tag is reported with an [`Outcome`].
//!
//! Clients rely on the distinction between the two outcomes: only a proposal that provably never
//! reached the log may be retried. openraft returns `ForwardToLeader` before it assigns a log
//! index, so that is the only definite rejection. An entry that was appended and then truncated may
//! survive on another node and be committed by the next leader, and a responder that is dropped
//! without a result carries no information. Both count as unknown.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use openraft::OptionalSend;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::raft::responder::Responder;
use quoris_types::{LogIndex, RaftId};

use crate::types::{LogId, TypeConfig};

/// The outcome of a proposal whose tag never reached the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The proposal never reached any log and may be retried, at the leader if one is known.
    NotAppended {
        /// The leader as far as this node knows; never this node itself.
        leader: Option<RaftId>,
    },
    /// The proposal may have been committed, or may be committed later. It must not be retried on
    /// the client's behalf.
    Unknown,
}

/// Receives the tag and outcome of every proposal that did not succeed. Called on the node thread,
/// and never from within [`GroupHandle::propose`](crate::GroupHandle::propose).
pub type OutcomeCallback = Arc<dyn Fn(u64, Outcome) + Send + Sync>;

/// `(index, tag)` pairs of committed entries that have not been applied yet, in log order.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommittedTags(Arc<Mutex<VecDeque<(LogIndex, u64)>>>);

impl CommittedTags {
    fn push(&self, index: LogIndex, tag: u64) {
        let mut queue = self.0.lock().expect("the mutex is not poisoned");
        debug_assert!(queue.back().is_none_or(|(last, _)| *last < index), "commits are in order");
        queue.push_back((index, tag));
    }

    /// Whether no proposal of this node is waiting to be applied.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().expect("the mutex is not poisoned").is_empty()
    }

    /// Removes and returns the tag of the entry at `index`. Must be called in log order.
    pub(crate) fn take(&self, index: LogIndex) -> Option<u64> {
        let mut queue = self.0.lock().expect("the mutex is not poisoned");
        while let Some(&(entry_index, tag)) = queue.front() {
            if entry_index > index {
                return None;
            }
            queue.pop_front();
            if entry_index == index {
                return Some(tag);
            }
        }
        None
    }
}

/// The openraft responder of one proposal, which reports its outcome.
pub struct ProposalResponder<T> {
    pending: Option<PendingProposal>,
    result: std::marker::PhantomData<fn(T)>,
}

/// The state of a responder that has not received a result yet.
struct PendingProposal {
    tag: u64,
    me: RaftId,
    tags: CommittedTags,
    on_outcome: OutcomeCallback,
}

impl<T> ProposalResponder<T> {
    pub(crate) fn new(
        tag: u64,
        me: RaftId,
        tags: CommittedTags,
        on_outcome: OutcomeCallback,
    ) -> Self {
        let pending = PendingProposal { tag, me, tags, on_outcome };
        Self { pending: Some(pending), result: std::marker::PhantomData }
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for ProposalResponder<T> {
    fn on_commit(&mut self, log_id: LogId) {
        if let Some(pending) = &self.pending {
            pending.tags.push(LogIndex(log_id.index), pending.tag);
        }
    }

    fn on_complete(mut self, result: T) {
        let Some(pending) = self.pending.take() else { return };
        let result: &dyn Any = &result;
        match result.downcast_ref::<ClientWriteResult<TypeConfig>>() {
            // The state machine has applied the entry with its tag.
            Some(Ok(_)) => {}
            Some(Err(ClientWriteError::ForwardToLeader(forward))) => {
                let leader = forward.leader_id.filter(|leader| *leader != pending.me);
                (pending.on_outcome)(pending.tag, Outcome::NotAppended { leader });
            }
            _ => (pending.on_outcome)(pending.tag, Outcome::Unknown),
        }
    }
}

impl<T> Drop for ProposalResponder<T> {
    fn drop(&mut self) {
        if let Some(pending) = self.pending.take() {
            (pending.on_outcome)(pending.tag, Outcome::Unknown);
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::errors::{ForwardReason, ForwardToLeader};

    use super::*;

    type Result = ClientWriteResult<TypeConfig>;

    fn outcomes_after(finish: impl FnOnce(ProposalResponder<Result>)) -> Vec<(u64, Outcome)> {
        let outcomes = Arc::new(Mutex::new(Vec::new()));
        let on_outcome: OutcomeCallback = {
            let outcomes = Arc::clone(&outcomes);
            Arc::new(move |tag, outcome| outcomes.lock().unwrap().push((tag, outcome)))
        };
        finish(ProposalResponder::new(9, 1, CommittedTags::default(), on_outcome));
        Arc::try_unwrap(outcomes).ok().unwrap().into_inner().unwrap()
    }

    fn forward(leader_id: Option<RaftId>, reason: ForwardReason) -> ForwardToLeader<TypeConfig> {
        ForwardToLeader { leader_id, leader_node: None, reason }
    }

    #[test]
    fn rejection_before_append_is_not_appended() {
        let rejections = [
            (forward(Some(2), ForwardReason::NotLeader), Some(2)),
            (forward(None, ForwardReason::LeaseExpired), None),
            (forward(Some(3), ForwardReason::LeadershipTransfer), Some(3)),
            // A node never redirects to itself.
            (forward(Some(1), ForwardReason::NotLeader), None),
        ];
        for (error, leader) in rejections {
            let outcomes = outcomes_after(|responder| {
                responder.on_complete(Err(ClientWriteError::ForwardToLeader(error)))
            });
            assert_eq!(outcomes, [(9, Outcome::NotAppended { leader })]);
        }
    }

    #[test]
    fn discarded_entry_and_dropped_responder_are_unknown() {
        let discarded =
            ClientWriteError::LogEntryDiscarded(forward(Some(2), ForwardReason::NotLeader));
        let outcomes = outcomes_after(|responder| responder.on_complete(Err(discarded)));
        assert_eq!(outcomes, [(9, Outcome::Unknown)]);
        assert_eq!(outcomes_after(drop), [(9, Outcome::Unknown)]);
    }

    #[test]
    fn tags_are_found_by_index_and_stale_ones_skipped() {
        let tags = CommittedTags::default();
        for (index, tag) in [(3, 30), (4, 40), (7, 70)] {
            tags.push(LogIndex(index), tag);
        }
        assert_eq!(tags.take(LogIndex(4)), Some(40));
        assert_eq!(tags.take(LogIndex(5)), None);
        assert_eq!(tags.take(LogIndex(7)), Some(70));
        assert_eq!(tags.take(LogIndex(8)), None);
    }
}
