//! This node's view of a group's leadership and membership.

use std::collections::BTreeSet;

use quoris_types::{RaftId, Term};

/// This node's role in a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Receives the log without a vote.
    Learner,
    /// Receives the log and votes.
    Follower,
    Candidate,
    Leader,
    /// The group has not started yet, or has stopped.
    #[default]
    Stopped,
}

/// Role, leader, term and membership, similar to etcd's soft state. Changes rarely.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftState {
    pub role: Role,
    /// The leader known to this node, if any.
    pub leader: Option<RaftId>,
    /// The newest term that this node knows of.
    pub term: Term,
    /// Whether this node is the leader and has applied an entry of its own term, so that it can
    /// serve reads and announce its leadership.
    pub is_ready_leader: bool,
    pub voters: BTreeSet<RaftId>,
    pub learners: BTreeSet<RaftId>,
    /// Whether the group is in joint consensus. `voters` is then the union of the old and new
    /// voters.
    pub is_joint: bool,
    /// The error that stopped the group on this node, if any. Never cleared.
    pub fault: Option<String>,
}
