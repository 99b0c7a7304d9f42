//! Forces a new membership on a group that has lost its quorum for good, like etcd's
//! `--force-new-cluster`.
//!
//! The node hands openraft the request that a leader of a much higher term would send: one entry
//! that makes this node the only voter. A membership takes effect as soon as it is in the log, so
//! the node then elects itself and commits its whole log. It does not have to restart.
//!
//! This breaks Raft's guarantees. Entries that only the lost members had are gone, and the caller
//! must ensure that those members never take part again.

use std::collections::BTreeSet;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{EntryPayload, RaftLogReader as _};
use quoris_types::{LogPosition, RaftId, Term};

use super::{GroupHandle, stopped_error};
use crate::types::error::GroupError;
use crate::types::{Entry, LogId, Membership, NO_LEADER, Vote, to_log_id, to_position};

impl GroupHandle {
    /// Returns the last position in this node's log, and the voter sets of its latest membership.
    ///
    /// # Errors
    /// [`GroupError::Stopped`].
    pub async fn log_end_and_voters(
        &self,
    ) -> Result<(Option<LogPosition>, Vec<BTreeSet<RaftId>>), GroupError> {
        let read = self.0.raft.with_raft_state(|state| {
            let membership = state.membership_state.effective().membership();
            (state.log_ids.last().copied().map(to_position), membership.get_joint_config().clone())
        });
        self.0.scope.run(read).await.map_err(stopped_error)
    }

    /// Returns the time of the last batch in this node's log, which may not be committed or applied.
    pub async fn last_batch_time_ms(&self) -> Option<u64> {
        let (mut store, end) = (self.0.store.clone(), self.0.store.bounds().end());
        // Elections and changes of membership add only a few entries.
        for index in (0..end.0).rev().take(64) {
            let entry = store.try_get_log_entries(index..=index).await.ok()?.pop()?;
            if let EntryPayload::Normal(batch) = entry.payload {
                return Some(batch.stamp.now_ms);
            }
        }
        None
    }

    /// Makes this node the only voter as of `term`, and starts an election. A node that has lost
    /// state continues with what is left. Idempotent for the same `term`.
    ///
    /// # Errors
    /// [`GroupError::Refused`] if the node has seen a later term, [`GroupError::Storage`] or
    /// [`GroupError::Stopped`].
    pub async fn force_membership(
        &self,
        term: Term,
        learners: BTreeSet<RaftId>,
    ) -> Result<(), GroupError> {
        if self.log_end_and_voters().await?.0.is_none_or(|last| last.term < term) {
            // An empty request deposes any leader, so that the log stops growing.
            self.append_in_term(term, None, Vec::new()).await?;
            let last = self.log_end_and_voters().await?.0;
            let voters = vec![BTreeSet::from([self.0.me])];
            let entry = Entry {
                log_id: LogId::new_term_index(term.0, last.map_or(0, |last| last.index.next().0)),
                payload: EntryPayload::Membership(Membership::new_with_defaults(voters, learners)),
            };
            self.append_in_term(term, last, vec![entry]).await?;
        }
        let storage_error = |source| GroupError::Storage { operation: "sync the log", source };
        self.sync().await.map_err(storage_error)?;
        if self.is_recovering() {
            self.0.integrity.end_recovery().await.map_err(storage_error)?;
        }
        if !self.is_leader() && self.0.election_gate.may_campaign() {
            self.0.scope.run(self.0.raft.trigger().elect(false)).await.map_err(stopped_error)?;
        }
        Ok(())
    }

    async fn append_in_term(
        &self,
        term: Term,
        previous: Option<LogPosition>,
        entries: Vec<Entry>,
    ) -> Result<(), GroupError> {
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(term.0, NO_LEADER),
            prev_log_id: previous.map(to_log_id),
            leader_commit: None,
            entries,
        };
        match self.0.scope.run(self.0.raft.append_entries(request)).await.map_err(stopped_error)? {
            AppendEntriesResponse::Success => Ok(()),
            response => Err(GroupError::Refused(format!("term {term} was rejected: {response}"))),
        }
    }
}
