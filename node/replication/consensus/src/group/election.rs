//! The election quarantine after a restart.
//!
//! With every acknowledgment, a follower *promises* not to vote for some time, which grants the
//! leader its lease. A restarted node neither votes nor campaigns until any such promise has
//! expired; see [`crate::leadership::election_gate`].

use std::collections::BTreeSet;
use std::time::Duration;

use quoris_types::RaftId;
use tokio::sync::watch;

use crate::leadership::election_gate::ElectionGate;
use crate::log::VoteStore;
use crate::machine::adapter::Raft;
use crate::types::Vote;
use crate::types::raft_state::{RaftState, Role};

/// Whether a node with this stored `vote` may have granted a lease to another node. A node without
/// a vote has never acknowledged a leader. A sole voter has no other leader, unless its last vote
/// was for another node, which may have been removed from the voters and still be leading.
pub(super) fn may_have_promised(
    me: RaftId,
    vote: Option<&Vote>,
    voters: &BTreeSet<RaftId>,
) -> bool {
    let Some(vote) = vote else { return false };
    let is_sole_voter = voters.iter().eq([&me]);
    !(is_sole_voter && vote.leader_id.voted_for == me)
}

/// After a restart with a shorter timeout: once the leases granted under the previous one have
/// expired, records the new one, so that the next restart does not wait for them again.
pub(super) async fn record_shorter_promise(
    vote_store: VoteStore,
    promised: Duration,
    timeout: Duration,
    mut raft_state: watch::Receiver<RaftState>,
) {
    tracing::info!(
        ?promised,
        "the election timeout was shortened: earlier leases are still honored"
    );
    let stopped = raft_state.wait_for(|state| state.role == Role::Stopped);
    if tokio::time::timeout(promised, stopped).await.is_err() {
        // A failure stops the group, which reports it.
        let _ = vote_store.save_promise(timeout).await;
    }
}

/// Lets the node campaign and vote.
pub(super) fn lift_quarantine(raft: &Raft, election_gate: &ElectionGate) {
    election_gate.lift_quarantine();
    raft.runtime_config().elect(election_gate.may_campaign());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quarantine_is_skipped_only_without_possible_lease() {
        let table = [
            (None, vec![], false),
            (None, vec![1, 2, 3], false),
            (Some(Vote::new_committed(4, 1)), vec![1], false),
            (Some(Vote::new(4, 1)), vec![1], false),
            (Some(Vote::new_committed(4, 2)), vec![1], true),
            (Some(Vote::new_committed(4, 1)), vec![1, 2, 3], true),
            (Some(Vote::new_committed(4, 2)), vec![1, 2, 3], true),
            (Some(Vote::new_committed(4, 2)), vec![2], true),
        ];
        for (vote, voters, promised) in table {
            let voters = voters.into_iter().collect();
            assert_eq!(
                may_have_promised(1, vote.as_ref(), &voters),
                promised,
                "{vote:?} {voters:?}"
            );
        }
    }
}
