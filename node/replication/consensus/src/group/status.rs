//! The observable state of a group.

use std::collections::BTreeMap;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::Fatal;
use quoris_types::{LogIndex, LogPosition, RaftId, Term};
use tokio::sync::watch;

use crate::disk::fault::GroupFault;
use crate::leadership::lease::Lease;
use crate::leadership::watchdog::StallHeartbeats;
use crate::machine::adapter::Raft;
use crate::network::followers::Followers;
use crate::types::raft_state::{RaftState, Role};
use crate::types::to_position;

/// A group's Raft state and log positions. The default describes a group that has not started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    pub raft_state: RaftState,
    /// The last index in this node's log.
    pub last_index: Option<LogIndex>,
    /// The last position known to be committed.
    pub committed: Option<LogPosition>,
    /// The last position applied on this node.
    pub applied: Option<LogPosition>,
    /// The last position in this node's newest snapshot.
    pub snapshot: Option<LogPosition>,
    /// The last position purged from this node's log.
    pub purged: Option<LogPosition>,
    /// On a leader, the match position of every other member.
    pub replicated: BTreeMap<RaftId, Option<LogPosition>>,
}

impl GroupStatus {
    pub(super) fn from_raft(raft: &Raft, raft_state: RaftState) -> Self {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let replicated = metrics.replication.iter().flatten();
        Self {
            raft_state,
            last_index: metrics.last_log_index.map(LogIndex),
            committed: metrics.local_committed.map(to_position),
            applied: metrics.last_applied.map(to_position),
            snapshot: metrics.snapshot.map(to_position),
            purged: metrics.purged.map(to_position),
            replicated: replicated
                .filter(|(id, _)| **id != metrics.id)
                .map(|(id, matched)| (*id, matched.map(to_position)))
                .collect(),
        }
    }
}

impl RaftState {
    pub(super) fn from_raft(raft: &Raft, lease: &Lease, fault: Option<String>) -> Self {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let stopped = metrics.running_state.as_ref().err();
        let leader_term = lease.leader_term();
        // openraft reports a new term only once it has stored the vote, which a hung disk prevents.
        let unstored_term =
            lease.deposed_in().borrow().filter(|term| term.0 > metrics.current_term);
        let role = match metrics.state {
            _ if stopped.is_some() || fault.is_some() => Role::Stopped,
            _ if unstored_term.is_some() => Role::Follower,
            ServerState::Learner => Role::Learner,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Leader => Role::Leader,
            ServerState::Shutdown => Role::Stopped,
        };
        let applied_term = metrics.last_applied.map(|applied| applied.leader_id.term);
        let membership = metrics.membership_config.membership();
        Self {
            role,
            leader: metrics
                .current_leader
                .filter(|_| role != Role::Stopped && unstored_term.is_none()),
            term: unstored_term.unwrap_or(Term(metrics.current_term)),
            is_ready_leader: role == Role::Leader
                && leader_term.is_some()
                && leader_term == applied_term.map(Term),
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            is_joint: membership.get_joint_config().len() > 1,
            // A requested shutdown is not a fault.
            fault: fault.or_else(|| {
                stopped.filter(|fatal| **fatal != Fatal::Stopped).map(ToString::to_string)
            }),
        }
    }
}

/// Publishes the [`RaftState`] and updates the watchdog and `followers` until the group stops.
pub(super) async fn publish_state(
    raft: Raft,
    lease: Lease,
    fault: GroupFault,
    (stall_heartbeats, followers): (StallHeartbeats, Followers),
    raft_state: watch::Sender<RaftState>,
) {
    let mut server_metrics = raft.server_metrics();
    let mut data_metrics = raft.data_metrics();
    let mut faults = fault.watch();
    let mut deposed_in = lease.deposed_in();
    loop {
        let state = RaftState::from_raft(&raft, &lease, faults.borrow_and_update().clone());
        let (is_stopped, waits_for_apply) =
            (state.role == Role::Stopped, state.role == Role::Leader && !state.is_ready_leader);
        stall_heartbeats.update(&state, lease.leader_term());
        followers.reset(&state.voters);
        raft_state.send_if_modified(|published| {
            let changed = *published != state;
            *published = state;
            changed
        });
        if is_stopped {
            // openraft does not know of a fault outside its storage calls. As leader it would keep
            // sending heartbeats, so that no other member could be elected.
            let _ = raft.shutdown().await;
            return;
        }
        tokio::select! {
            // openraft drops the sender when it stops.
            changed = server_metrics.changed() => if changed.is_err() { break },
            changed = data_metrics.changed(), if waits_for_apply => if changed.is_err() { break },
            _ = faults.changed() => {}
            _ = deposed_in.changed() => {}
        }
    }
    lease.poison();
    let mut final_state = RaftState::from_raft(&raft, &lease, faults.borrow().clone());
    if final_state.role != Role::Stopped {
        // openraft's task ended without reporting an error.
        final_state.role = Role::Stopped;
        (final_state.leader, final_state.is_ready_leader) = (None, false);
        final_state.fault = Some("the Raft task terminated unexpectedly".to_owned());
    }
    stall_heartbeats.update(&final_state, lease.leader_term());
    raft_state.send_replace(final_state);
}
