//! Reconciles a group's membership with a desired membership.
//!
//! The desired membership is stored elsewhere and changes atomically. The group converges to it in
//! steps of one or two log entries, and the current leader computes each step from scratch. If a
//! leader fails between two steps, its successor continues from the current membership.
//!
//! ```text
//!   add as learner ──▶ catch up ──▶ promote ──▶ (if unwanted) demote ──▶ remove
//!                                               a leader transfers leadership first
//! ```
//!
//! # Availability
//!
//! A change of voters (joint consensus) needs a quorum of the old voters *and* of the new ones.
//! Promoting a node that is unreachable or lagging could stall the group. Only members that have
//! responded recently and have nearly the whole log are therefore promoted
//! ([`MembershipView::ready`]); the others remain learners.
//!
//! Promoting a node as early as possible does not always help: a group of two stops when either
//! fails, and a group of four tolerates no more failures than a group of three. While some desired
//! voters are unavailable, only as many are promoted as increase the [`fault_tolerance`]. In
//! particular, a failed voter that is no longer desired is swapped with its replacement in one
//! step.
//!
//! For the same reason, voters that have been unreachable for a long time are demoted if that
//! increases the fault tolerance: when two of five nodes have failed, the remaining three can then
//! tolerate one more failure. Demoted nodes are promoted again when they return.
//!
//! Voters that are to remain as learners keep their votes until a majority of the desired voters is
//! ready. A switch to a site that has become unreachable therefore leaves the group as it is.

use std::collections::BTreeSet;
use std::fmt;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{ChangeMembers, Instant as _};
use quoris_types::{LogIndex, RaftId};
use tokio::time::Instant;

use super::GroupHandle;
use crate::types::error::GroupError;
use crate::types::raft_state::RaftState;

/// A member with at most this replication lag counts as caught up.
const LAG_BYTES_MAX: u64 = 8 << 20;

/// A member that has not responded for this many election timeouts is not ready.
const UNRESPONSIVE_ELECTION_TIMEOUTS: u32 = 3;

/// The membership that a group should converge to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredMembership {
    pub voters: BTreeSet<RaftId>,
    pub learners: BTreeSet<RaftId>,
    /// Voters and learners that have not been seen yet. They are not added until they appear.
    pub never_seen: BTreeSet<RaftId>,
}

impl DesiredMembership {
    /// Returns the current membership without the nodes for which `is_leaving` is true. If no voter
    /// remains, the learners become the voters.
    pub fn current_without(
        state: &RaftState,
        is_leaving: impl Fn(RaftId) -> bool,
    ) -> DesiredMembership {
        let remaining = |nodes: &BTreeSet<RaftId>| -> BTreeSet<RaftId> {
            nodes.iter().copied().filter(|node| !is_leaving(*node)).collect()
        };
        let (mut voters, mut learners) = (remaining(&state.voters), remaining(&state.learners));
        if voters.is_empty() {
            std::mem::swap(&mut voters, &mut learners);
        }
        DesiredMembership { voters, learners, ..DesiredMembership::default() }
    }

    /// Whether the group has this membership and no change is in progress.
    pub fn is_satisfied_by(&self, state: &RaftState) -> bool {
        let is_equal = self.voters == state.voters && self.learners == state.learners;
        is_equal && !state.is_joint
    }
}

/// The leader's view of the members and their health.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MembershipView {
    /// The leader.
    me: RaftId,
    voters: BTreeSet<RaftId>,
    learners: BTreeSet<RaftId>,
    /// The group is in joint consensus and needs quorums of both voter sets.
    is_joint: bool,
    /// Members that respond and are caught up. Always includes the leader.
    ready: BTreeSet<RaftId>,
    /// Members that have been unreachable for a long time.
    lost: BTreeSet<RaftId>,
}

/// One step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipStep {
    /// Completes a joint consensus that is in progress.
    LeaveJoint,
    AddLearner(RaftId),
    /// Makes these nodes the voters and all other members learners.
    SetVoters(BTreeSet<RaftId>),
    /// Transfers leadership, because this node is no longer a desired voter.
    TransferLeader(RaftId),
    /// Removes these learners.
    Remove(BTreeSet<RaftId>),
}

impl fmt::Display for MembershipStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |nodes: &BTreeSet<RaftId>| {
            let names: Vec<_> = nodes.iter().map(|node| format!("{node:016x}")).collect();
            names.join(", ")
        };
        match self {
            Self::LeaveJoint => f.write_str("completed the pending change of voters"),
            Self::AddLearner(node) => write!(f, "added learner {node:016x}"),
            Self::SetVoters(voters) => write!(f, "set the voters to {}", names(voters)),
            Self::TransferLeader(target) => {
                write!(f, "transferred leadership to {target:016x} because this node is leaving")
            }
            Self::Remove(nodes) => write!(f, "removed {}", names(nodes)),
        }
    }
}

impl GroupHandle {
    /// Takes one step towards `desired` and returns it once it is committed. Returns `None` if no
    /// step is possible now. The caller must poll, because members catch up, fail and return
    /// without notification. `leader_since` is the time at which this node became the leader.
    ///
    /// # Errors
    /// [`GroupError::NotLeader`], or [`GroupError::Refused`] if the group rejects the change or
    /// the disk is full.
    pub async fn reconcile_membership(
        &self,
        desired: &DesiredMembership,
        leader_since: Instant,
    ) -> Result<Option<MembershipStep>, GroupError> {
        let Some(step) = next_step(&self.membership_view(leader_since), desired) else {
            return Ok(None);
        };
        // Failing to store the membership would stop the group.
        if self.0.election_gate.is_disk_full() && !matches!(step, MembershipStep::TransferLeader(_))
        {
            return Err(GroupError::Refused("the disk is full".to_owned()));
        }
        let change = async |members: ChangeMembers<RaftId, openraft::EmptyNode>| {
            let change = self.0.raft.change_membership(members, true);
            self.map_change_result(self.0.scope.run(change).await)
        };
        match &step {
            MembershipStep::LeaveJoint => {
                change(ChangeMembers::AddVoterIds(BTreeSet::new())).await?
            }
            MembershipStep::AddLearner(node) => self.add_learner(*node).await?,
            MembershipStep::SetVoters(voters) => self.change_voters(voters.clone(), true).await?,
            MembershipStep::TransferLeader(target) => self.transfer_leader(*target).await?,
            MembershipStep::Remove(nodes) => {
                change(ChangeMembers::RemoveNodes(nodes.clone())).await?
            }
        }
        Ok(Some(step))
    }

    fn membership_view(&self, leader_since: Instant) -> MembershipView {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let timeout = self.0.timing.election_max;
        let since_last_ack = |node: &RaftId| {
            let acked = metrics.heartbeat.as_ref().and_then(|acked| *acked.get(node)?);
            acked.map(|acked| acked.elapsed())
        };
        let is_caught_up = |node: &RaftId| {
            let matched = metrics.replication.as_ref().and_then(|matched| *matched.get(node)?);
            matched.is_some_and(|matched| {
                self.0.store.bytes_after(Some(LogIndex(matched.index))) <= LAG_BYTES_MAX
            })
        };
        let is_responsive = |node: &RaftId| {
            since_last_ack(node).is_some_and(|time| time < timeout * UNRESPONSIVE_ELECTION_TIMEOUTS)
        };
        let is_ready =
            |node: &RaftId| *node == self.0.me || (is_responsive(node) && is_caught_up(node));
        let is_lost = |node: &RaftId| {
            let since_last_ack = since_last_ack(node).unwrap_or_else(|| leader_since.elapsed());
            let limit = self.0.timing.voter_replacement_timeout();
            *node != self.0.me
                && self.0.peers.liveness().has_timed_out(since_last_ack, limit, |it| it == *node)
        };
        let members = || membership.nodes().map(|(node, _)| *node);
        MembershipView {
            me: self.0.me,
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            is_joint: membership.get_joint_config().len() > 1,
            ready: members().filter(is_ready).collect(),
            lost: members().filter(is_lost).collect(),
        }
    }
}

/// Chooses the most urgent step toward `desired`, or `None` if none is needed or safe now.
fn next_step(current: &MembershipView, desired: &DesiredMembership) -> Option<MembershipStep> {
    if current.is_joint {
        return Some(MembershipStep::LeaveJoint);
    }
    let is_leaving = !desired.voters.contains(&current.me);
    let mut targets =
        current.voters.intersection(&desired.voters).filter(|node| current.ready.contains(node));
    if let Some(target) = targets.next().filter(|_| is_leaving) {
        return Some(MembershipStep::TransferLeader(*target));
    }
    let desired_members: BTreeSet<RaftId> =
        desired.voters.union(&desired.learners).copied().collect();
    let is_member =
        |node: &RaftId| current.voters.contains(node) || current.learners.contains(node);
    if let Some(missing) =
        desired_members.iter().find(|node| !is_member(node) && !desired.never_seen.contains(node))
    {
        return Some(MembershipStep::AddLearner(*missing));
    }
    let voters = next_voters(current, desired);
    if voters != current.voters && fault_tolerance(&voters, &current.ready).is_some() {
        let mut promoted = voters.difference(&current.voters);
        debug_assert!(promoted.all(|node| current.ready.contains(node)), "new voters are ready");
        return Some(MembershipStep::SetVoters(voters));
    }
    let removable: BTreeSet<RaftId> =
        current.learners.difference(&desired_members).copied().collect();
    (!removable.is_empty()).then_some(MembershipStep::Remove(removable))
}

/// Computes the next set of voters. The leader stays a voter until it has transferred leadership.
///
/// If some desired voters are not ready, every number of promotions is tried, with and without the
/// lost voters, and the set with the highest fault tolerance wins.
fn next_voters(current: &MembershipView, desired: &DesiredMembership) -> BTreeSet<RaftId> {
    let is_retained = |node: &&RaftId| desired.voters.contains(node) || **node == current.me;
    let retained: BTreeSet<RaftId> = current.voters.iter().filter(is_retained).copied().collect();
    let promotable =
        desired.voters.difference(&current.voters).filter(|node| current.ready.contains(node));
    let promotable: Vec<RaftId> = promotable.copied().collect();
    let is_takeover_possible = fault_tolerance(&desired.voters, &current.ready).is_some();
    if !is_takeover_possible && !current.voters.is_disjoint(&desired.learners) {
        return current.voters.clone();
    }
    if desired.voters.is_subset(&current.ready) {
        return retained.into_iter().chain(promotable).collect();
    }
    let not_lost: BTreeSet<RaftId> = retained.difference(&current.lost).copied().collect();
    let with_promoted = |voters: &BTreeSet<RaftId>, count: usize| -> BTreeSet<RaftId> {
        voters.iter().chain(&promotable[..count]).copied().collect()
    };
    // `max_by_key` picks the last of equal choices, so no node is promoted or demoted without
    // benefit.
    let counts = || (0..=promotable.len()).rev();
    let without_lost = counts().map(|count| with_promoted(&not_lost, count));
    let choices = without_lost.chain(counts().map(|count| with_promoted(&retained, count)));
    choices.max_by_key(|voters| fault_tolerance(voters, &current.ready)).unwrap_or_default()
}

/// Returns how many more voters may fail, or `None` if the ready voters are not a quorum.
fn fault_tolerance(voters: &BTreeSet<RaftId>, ready: &BTreeSet<RaftId>) -> Option<usize> {
    let majority = voters.len() / 2 + 1;
    voters.intersection(ready).count().checked_sub(majority)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn set(nodes: &[RaftId]) -> BTreeSet<RaftId> {
        nodes.iter().copied().collect()
    }

    /// The first voter is the leader.
    fn view(voters: &[RaftId], learners: &[RaftId], ready: &[RaftId]) -> MembershipView {
        MembershipView {
            me: voters[0],
            voters: set(voters),
            learners: set(learners),
            is_joint: false,
            ready: set(ready),
            lost: BTreeSet::new(),
        }
    }

    fn voters(desired: &[RaftId]) -> DesiredMembership {
        DesiredMembership { voters: set(desired), ..DesiredMembership::default() }
    }

    #[test]
    fn next_step_matches_each_situation() {
        let set_voters = |nodes: &[RaftId]| Some(MembershipStep::SetVoters(set(nodes)));
        let table: [(&str, MembershipView, &[RaftId], Option<MembershipStep>); 19] = [
            ("converged", view(&[1, 2, 3], &[], &[1, 2, 3]), &[1, 2, 3], None),
            ("new member", view(&[1], &[], &[1]), &[1, 2], Some(MembershipStep::AddLearner(2))),
            ("learner is lagging", view(&[1], &[2], &[1]), &[1, 2], None),
            ("learner has caught up", view(&[1], &[2], &[1, 2]), &[1, 2], set_voters(&[1, 2])),
            ("two voters are no better than one", view(&[1], &[2, 3], &[1, 2]), &[1, 2, 3], None),
            (
                "both learners are ready",
                view(&[1], &[2, 3], &[1, 2, 3]),
                &[1, 2, 3],
                set_voters(&[1, 2, 3]),
            ),
            (
                "four ready of five: only three vote",
                view(&[1], &[2, 3, 4, 5], &[1, 2, 3, 4]),
                &[1, 2, 3, 4, 5],
                set_voters(&[1, 2, 3]),
            ),
            ("a dead voter is kept", view(&[1, 2, 3], &[4], &[1, 2, 4]), &[1, 2, 3, 4], None),
            (
                "a dead voter is replaced",
                view(&[1, 2, 3], &[4], &[1, 2, 4]),
                &[1, 2, 4],
                set_voters(&[1, 2, 4]),
            ),
            (
                "a dead voter is removed",
                view(&[1, 2, 3], &[], &[1, 2]),
                &[1, 2],
                set_voters(&[1, 2]),
            ),
            (
                "a demoted voter is removed",
                view(&[1, 2], &[3], &[1, 2, 3]),
                &[1, 2],
                Some(MembershipStep::Remove(set(&[3]))),
            ),
            (
                "the leader leaves",
                view(&[1, 2, 3], &[], &[1, 3]),
                &[2, 3],
                Some(MembershipStep::TransferLeader(3)),
            ),
            ("no transfer target", view(&[1], &[2], &[1]), &[2], None),
            ("target is promoted first", view(&[1], &[2], &[1, 2]), &[2], set_voters(&[1, 2])),
            ("quorum would be lost", view(&[1, 2, 3], &[], &[1, 2]), &[1, 3], None),
            (
                "a lost voter is replaced",
                MembershipView { lost: set(&[3]), ..view(&[1, 2, 3], &[4], &[1, 2, 4]) },
                &[1, 2, 3, 4],
                set_voters(&[1, 2, 4]),
            ),
            (
                "a lost voter has no replacement",
                MembershipView { lost: set(&[3]), ..view(&[1, 2, 3], &[], &[1, 2]) },
                &[1, 2, 3],
                None,
            ),
            (
                "two of five are lost",
                MembershipView { lost: set(&[4, 5]), ..view(&[1, 2, 3, 4, 5], &[], &[1, 2, 3]) },
                &[1, 2, 3, 4, 5],
                set_voters(&[1, 2, 3]),
            ),
            (
                "joint consensus",
                MembershipView { is_joint: true, ..view(&[1, 2, 3], &[], &[1]) },
                &[1],
                Some(MembershipStep::LeaveJoint),
            ),
        ];
        for (case, current, desired, expected) in table {
            assert_eq!(next_step(&current, &voters(desired)), expected, "{case}");
        }
        let with_learners = DesiredMembership {
            voters: set(&[1]),
            learners: set(&[2, 3]),
            ..DesiredMembership::default()
        };
        let current = view(&[1], &[2, 3], &[1, 2, 3]);
        assert_eq!(next_step(&current, &with_learners), None, "desired learners are not promoted");
        let current = view(&[1, 2], &[3], &[1, 2, 3]);
        let leaving = DesiredMembership { learners: set(&[3]), ..voters(&[2]) };
        assert_eq!(next_step(&current, &leaving), Some(MembershipStep::TransferLeader(2)));
        let with_absent = DesiredMembership { never_seen: set(&[2]), ..voters(&[1, 2, 3]) };
        let current = view(&[1], &[], &[1]);
        assert_eq!(
            next_step(&current, &with_absent),
            Some(MembershipStep::AddLearner(3)),
            "node 2 is absent"
        );
    }

    #[test]
    fn voters_hand_over_to_learners_only_once_a_majority_of_those_is_ready() {
        let desired = DesiredMembership { learners: set(&[1, 2, 3]), ..voters(&[4, 5, 6]) };
        let step = |ready: &[RaftId]| next_step(&view(&[1, 2, 3], &[4, 5, 6], ready), &desired);
        assert_eq!(step(&[1, 2, 3]), None);
        assert_eq!(step(&[1, 2, 3, 4]), None);
        assert_eq!(step(&[1, 2, 3, 4, 5]), Some(MembershipStep::SetVoters(set(&[1, 4, 5]))));
    }

    /// A group whose nodes fail and return between the steps.
    #[derive(Debug)]
    struct Group {
        view: MembershipView,
        alive: BTreeSet<RaftId>,
        /// No failed node counts as lost yet.
        failures_are_recent: bool,
    }

    impl Group {
        fn has_quorum(&self) -> bool {
            fault_tolerance(&self.view.voters, &self.alive).is_some()
        }

        /// Takes one step, after electing a new leader if the current one has failed or is no
        /// longer a voter.
        fn step(&mut self, desired: &DesiredMembership) -> Option<MembershipStep> {
            let mut electable = self.view.voters.intersection(&self.alive);
            if !self.alive.contains(&self.view.me) || !self.view.voters.contains(&self.view.me) {
                self.view.me = *electable.next()?;
            }
            self.view.ready = self.alive.clone();
            if self.failures_are_recent {
                self.view.lost.clear();
            } else {
                self.view.lost = (1..8).filter(|node| !self.alive.contains(node)).collect();
            }
            let step = next_step(&self.view, desired)?;
            match &step {
                MembershipStep::LeaveJoint => self.view.is_joint = false,
                MembershipStep::AddLearner(node) => drop(self.view.learners.insert(*node)),
                MembershipStep::SetVoters(voters) => {
                    let members: BTreeSet<_> =
                        self.view.voters.union(&self.view.learners).copied().collect();
                    self.view.learners = members.difference(voters).copied().collect();
                    self.view.voters.clone_from(voters);
                }
                MembershipStep::TransferLeader(target) => self.view.me = *target,
                MembershipStep::Remove(nodes) => {
                    self.view.learners.retain(|node| !nodes.contains(node))
                }
            }
            Some(step)
        }
    }

    proptest! {
        /// For any failures between steps, a step keeps a live quorum and does not reduce fault
        /// tolerance, unless voters are being removed. Once all nodes are alive, the group
        /// converges to the desired membership.
        #[test]
        fn no_step_loses_quorum(
            first in prop::collection::btree_set(1_u64..8, 1..6),
            rounds in prop::collection::vec(
                (
                    prop::collection::btree_set(1_u64..8, 1..6),
                    prop::collection::btree_set(1_u64..8, 0..3),
                    any::<bool>(),
                ),
                1..12,
            ),
        ) {
            let me = *first.iter().next().expect("the set is not empty");
            let (learners, ready) = (BTreeSet::new(), first.clone());
            let current = MembershipView { me, voters: first, learners, is_joint: false, ready, lost: BTreeSet::new() };
            let mut group = Group { view: current, alive: (1..8).collect(), failures_are_recent: true };
            for (desired, dead, failures_are_recent) in rounds {
                group.failures_are_recent = failures_are_recent;
                let desired = DesiredMembership { voters: desired, ..DesiredMembership::default() };
                group.alive = (1..8).filter(|node| !dead.contains(node)).collect();
                for _ in 0..4 {
                    if !group.has_quorum() {
                        break;
                    }
                    let before = group.view.voters.clone();
                    let tolerance_before = fault_tolerance(&before, &group.alive);
                    let step = group.step(&desired);
                    prop_assert!(group.has_quorum(), "{step:?} from {before:?}");
                    let tolerance_after = fault_tolerance(&group.view.voters, &group.alive);
                    let removes_voters = before.iter().any(|node| !desired.voters.contains(node));
                    prop_assert!(tolerance_after >= tolerance_before || removes_voters, "{step:?} from {before:?}");
                }
                group.alive = (1..8).collect();
                let steps = (0..40).take_while(|_| group.step(&desired).is_some()).count();
                prop_assert!(steps < 40, "the membership does not converge: {group:?}");
                prop_assert_eq!(&group.view.voters, &desired.voters);
                prop_assert!(group.view.learners.is_empty());
            }
        }
    }
}
