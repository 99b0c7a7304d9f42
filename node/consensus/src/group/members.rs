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

use std::collections::BTreeSet;
use std::fmt;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{ChangeMembers, Instant as _};
use tokio::time::Instant;

use super::{GroupError, GroupHandle, Standing};
use crate::types::RaftId;

/// A member with at most this replication lag counts as caught up.
const LAG_BYTES_MAX: u64 = 8 << 20;

/// A member that has not responded for this many election timeouts is not ready.
const SILENCE_MAX: u32 = 3;

/// A member that has not responded for this many election timeouts is considered lost.
const ABSENCE_MIN: u32 = 30;

/// The membership that a group should converge to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    pub voters: BTreeSet<RaftId>,
    pub learners: BTreeSet<RaftId>,
    /// Voters and learners that have not been seen yet. They are not added until they appear.
    pub absent: BTreeSet<RaftId>,
}

impl Wanted {
    /// Returns the current membership without the nodes for which `leaves` is true. If no voter
    /// remains, the learners become the voters.
    pub fn without(standing: &Standing, leaves: impl Fn(RaftId) -> bool) -> Wanted {
        let rest = |of: &BTreeSet<RaftId>| -> BTreeSet<RaftId> {
            of.iter().copied().filter(|node| !leaves(*node)).collect()
        };
        let (mut voters, mut learners) = (rest(&standing.voters), rest(&standing.learners));
        if voters.is_empty() {
            std::mem::swap(&mut voters, &mut learners);
        }
        Wanted { voters, learners, ..Wanted::default() }
    }

    /// Whether the group has this membership and no change is in progress.
    pub fn is_met(&self, standing: &Standing) -> bool {
        let is_equal = self.voters == standing.voters && self.learners == standing.learners;
        is_equal && !standing.is_changing
    }
}

/// The leader's view of the members and their health.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Picture {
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
pub enum Step {
    /// Completes a joint consensus that is in progress.
    Finish,
    AddLearner(RaftId),
    /// Makes these nodes the voters and all other members learners.
    SetVoters(BTreeSet<RaftId>),
    /// Transfers leadership, because this node is no longer a desired voter.
    HandOver(RaftId),
    /// Removes these learners.
    Remove(BTreeSet<RaftId>),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |nodes: &BTreeSet<RaftId>| {
            let names: Vec<_> = nodes.iter().map(|node| format!("{node:016x}")).collect();
            names.join(", ")
        };
        match self {
            Self::Finish => f.write_str("completed the pending change of voters"),
            Self::AddLearner(node) => write!(f, "added learner {node:016x}"),
            Self::SetVoters(voters) => write!(f, "set the voters to {}", names(voters)),
            Self::HandOver(heir) => write!(f, "transferred leadership to {heir:016x} because this node is leaving"),
            Self::Remove(nodes) => write!(f, "removed {}", names(nodes)),
        }
    }
}

impl GroupHandle {
    /// Takes one step towards `desired` and returns it once it is committed. Returns `None` if no
    /// step is possible now. The caller must poll, because members catch up, fail and return
    /// without notification. `since` is the time at which this node became the leader.
    ///
    /// # Errors
    /// [`GroupError::NotLeader`], or [`GroupError::Refused`] if the group rejects the change.
    pub async fn approach(
        &self,
        wanted: &Wanted,
        since: Instant,
    ) -> Result<Option<Step>, GroupError> {
        let Some(step) = next_step(&self.picture(since), wanted) else { return Ok(None) };
        match &step {
            Step::Finish => self.change(ChangeMembers::AddVoterIds(BTreeSet::new())).await?,
            Step::AddLearner(node) => self.add_learner(*node).await?,
            Step::SetVoters(voters) => self.change_voters(voters.clone(), true).await?,
            Step::HandOver(heir) => self.transfer_leader(*heir).await?,
            Step::Remove(nodes) => self.change(ChangeMembers::RemoveNodes(nodes.clone())).await?,
        }
        Ok(Some(step))
    }

    async fn change(
        &self,
        change: ChangeMembers<RaftId, openraft::EmptyNode>,
    ) -> Result<(), GroupError> {
        let change = self.0.raft.change_membership(change, true);
        self.changed(self.0.scope.run(change).await)
    }

    fn picture(&self, since: Instant) -> Picture {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let timeout = self.0.timing.election_max;
        let silence = |node: &RaftId| {
            let acked = metrics.heartbeat.as_ref().and_then(|acked| *acked.get(node)?);
            acked.map(|acked| acked.elapsed())
        };
        let keeps_up = |node: &RaftId| {
            let held = metrics.replication.as_ref().and_then(|held| *held.get(node)?);
            held.is_some_and(|held| self.0.store.bytes_after(Some(held.index)) <= LAG_BYTES_MAX)
        };
        let answers =
            |node: &RaftId| silence(node).is_some_and(|time| time < timeout * SILENCE_MAX);
        let is_ready = |node: &RaftId| *node == self.0.me || (answers(node) && keeps_up(node));
        let is_lost = |node: &RaftId| {
            let silence = silence(node).unwrap_or_else(|| since.elapsed());
            *node != self.0.me && silence > timeout * ABSENCE_MIN
        };
        let members = || membership.nodes().map(|(node, _)| *node);
        Picture {
            me: self.0.me,
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            is_joint: membership.get_joint_config().len() > 1,
            ready: members().filter(is_ready).collect(),
            lost: members().filter(is_lost).collect(),
        }
    }
}

fn next_step(now: &Picture, wanted: &Wanted) -> Option<Step> {
    if now.is_joint {
        return Some(Step::Finish);
    }
    let leaves = !wanted.voters.contains(&now.me);
    let mut heirs = now.voters.intersection(&wanted.voters).filter(|node| now.ready.contains(node));
    if let Some(heir) = heirs.next().filter(|_| leaves) {
        return Some(Step::HandOver(*heir));
    }
    let all: BTreeSet<RaftId> = wanted.voters.union(&wanted.learners).copied().collect();
    let is_in = |node: &RaftId| now.voters.contains(node) || now.learners.contains(node);
    if let Some(newcomer) = all.iter().find(|node| !is_in(node) && !wanted.absent.contains(node)) {
        return Some(Step::AddLearner(*newcomer));
    }
    let voters = next_voters(now, wanted);
    if voters != now.voters && spare(&voters, &now.ready).is_some() {
        return Some(Step::SetVoters(voters));
    }
    let gone: BTreeSet<RaftId> = now.learners.difference(&all).copied().collect();
    (!gone.is_empty()).then_some(Step::Remove(gone))
}

/// Computes the next set of voters. The leader stays a voter until it has transferred leadership.
fn next_voters(now: &Picture, wanted: &Wanted) -> BTreeSet<RaftId> {
    let stays = |node: &&RaftId| wanted.voters.contains(node) || **node == now.me;
    let staying: BTreeSet<RaftId> = now.voters.iter().filter(stays).copied().collect();
    let fresh = wanted.voters.difference(&now.voters).filter(|node| now.ready.contains(node));
    let fresh: Vec<RaftId> = fresh.copied().collect();
    if wanted.voters.is_subset(&now.ready) {
        return staying.into_iter().chain(fresh).collect();
    }
    let present: BTreeSet<RaftId> = staying.difference(&now.lost).copied().collect();
    let with = |voters: &BTreeSet<RaftId>, count: usize| -> BTreeSet<RaftId> {
        voters.iter().chain(&fresh[..count]).copied().collect()
    };
    // `max_by_key` picks the last of equal choices, so no node is promoted or demoted without
    // benefit.
    let counts = || (0..=fresh.len()).rev();
    let without_lost = counts().map(|count| with(&present, count));
    let choices = without_lost.chain(counts().map(|count| with(&staying, count)));
    choices.max_by_key(|voters| spare(voters, &now.ready)).unwrap_or_default()
}

/// Returns how many more voters may fail, or `None` if the ready voters are not a quorum.
fn spare(voters: &BTreeSet<RaftId>, ready: &BTreeSet<RaftId>) -> Option<usize> {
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
    fn picture(voters: &[RaftId], learners: &[RaftId], ready: &[RaftId]) -> Picture {
        Picture {
            me: voters[0],
            voters: set(voters),
            learners: set(learners),
            is_joint: false,
            ready: set(ready),
            lost: BTreeSet::new(),
        }
    }

    fn voters(wanted: &[RaftId]) -> Wanted {
        Wanted { voters: set(wanted), ..Wanted::default() }
    }

    #[test]
    fn each_situation_has_its_next_step() {
        let to = |nodes: &[RaftId]| Some(Step::SetVoters(set(nodes)));
        let table: [(&str, Picture, &[RaftId], Option<Step>); 19] = [
            ("converged", picture(&[1, 2, 3], &[], &[1, 2, 3]), &[1, 2, 3], None),
            ("new member", picture(&[1], &[], &[1]), &[1, 2], Some(Step::AddLearner(2))),
            ("learner is lagging", picture(&[1], &[2], &[1]), &[1, 2], None),
            ("learner has caught up", picture(&[1], &[2], &[1, 2]), &[1, 2], to(&[1, 2])),
            ("two would be worse than one", picture(&[1], &[2, 3], &[1, 2]), &[1, 2, 3], None),
            ("both learners are ready", picture(&[1], &[2, 3], &[1, 2, 3]), &[1, 2, 3], to(&[1, 2, 3])),
            (
                "three of five",
                picture(&[1], &[2, 3, 4, 5], &[1, 2, 3, 4]),
                &[1, 2, 3, 4, 5],
                to(&[1, 2, 3]),
            ),
            ("a dead voter is kept", picture(&[1, 2, 3], &[4], &[1, 2, 4]), &[1, 2, 3, 4], None),
            ("or replaced", picture(&[1, 2, 3], &[4], &[1, 2, 4]), &[1, 2, 4], to(&[1, 2, 4])),
            ("or removed", picture(&[1, 2, 3], &[], &[1, 2]), &[1, 2], to(&[1, 2])),
            (
                "a demoted voter is removed",
                picture(&[1, 2], &[3], &[1, 2, 3]),
                &[1, 2],
                Some(Step::Remove(set(&[3]))),
            ),
            (
                "the leader leaves",
                picture(&[1, 2, 3], &[], &[1, 3]),
                &[2, 3],
                Some(Step::HandOver(3)),
            ),
            ("no transfer target", picture(&[1], &[2], &[1]), &[2], None),
            ("target is promoted first", picture(&[1], &[2], &[1, 2]), &[2], to(&[1, 2])),
            ("quorum would be lost", picture(&[1, 2, 3], &[], &[1, 2]), &[1, 3], None),
            (
                "a lost voter is replaced",
                Picture { lost: set(&[3]), ..picture(&[1, 2, 3], &[4], &[1, 2, 4]) },
                &[1, 2, 3, 4],
                to(&[1, 2, 4]),
            ),
            (
                "a lost voter has no replacement",
                Picture { lost: set(&[3]), ..picture(&[1, 2, 3], &[], &[1, 2]) },
                &[1, 2, 3],
                None,
            ),
            (
                "two of five are lost",
                Picture { lost: set(&[4, 5]), ..picture(&[1, 2, 3, 4, 5], &[], &[1, 2, 3]) },
                &[1, 2, 3, 4, 5],
                to(&[1, 2, 3]),
            ),
            (
                "joint consensus",
                Picture { is_joint: true, ..picture(&[1, 2, 3], &[], &[1]) },
                &[1],
                Some(Step::Finish),
            ),
        ];
        for (case, now, wanted, expected) in table {
            assert_eq!(next_step(&now, &voters(wanted)), expected, "{case}");
        }
        let listeners = Wanted { voters: set(&[1]), learners: set(&[2, 3]), ..Wanted::default() };
        let now = picture(&[1], &[2, 3], &[1, 2, 3]);
        assert_eq!(next_step(&now, &listeners), None, "desired learners are not promoted");
        let now = picture(&[1, 2], &[3], &[1, 2, 3]);
        let leaving = Wanted { learners: set(&[3]), ..voters(&[2]) };
        assert_eq!(next_step(&now, &leaving), Some(Step::HandOver(2)));
        let invited = Wanted { absent: set(&[2]), ..voters(&[1, 2, 3]) };
        let now = picture(&[1], &[], &[1]);
        assert_eq!(next_step(&now, &invited), Some(Step::AddLearner(3)), "node 2 is absent");
    }

    /// A group whose nodes fail and return between the steps.
    #[derive(Debug)]
    struct Group {
        now: Picture,
        alive: BTreeSet<RaftId>,
        /// No failed node counts as lost yet.
        is_patient: bool,
    }

    impl Group {
        fn has_majority(&self) -> bool {
            spare(&self.now.voters, &self.alive).is_some()
        }

        /// Takes one step, after electing a new leader if the current one has failed or is no
        /// longer a voter.
        fn step(&mut self, wanted: &Wanted) -> Option<Step> {
            let mut electable = self.now.voters.intersection(&self.alive);
            if !self.alive.contains(&self.now.me) || !self.now.voters.contains(&self.now.me) {
                self.now.me = *electable.next()?;
            }
            self.now.ready = self.alive.clone();
            if self.is_patient {
                self.now.lost.clear();
            } else {
                self.now.lost = (1..8).filter(|node| !self.alive.contains(node)).collect();
            }
            let step = next_step(&self.now, wanted)?;
            match &step {
                Step::Finish => self.now.is_joint = false,
                Step::AddLearner(node) => drop(self.now.learners.insert(*node)),
                Step::SetVoters(voters) => {
                    let all: BTreeSet<_> =
                        self.now.voters.union(&self.now.learners).copied().collect();
                    self.now.learners = all.difference(voters).copied().collect();
                    self.now.voters.clone_from(voters);
                }
                Step::HandOver(heir) => self.now.me = *heir,
                Step::Remove(nodes) => self.now.learners.retain(|node| !nodes.contains(node)),
            }
            Some(step)
        }
    }

    proptest! {
        /// For any failures between steps, a step keeps a live quorum and does not reduce fault
        /// tolerance, unless voters are being removed. Once all nodes are alive, the group
        /// converges to the desired membership.
        #[test]
        fn no_step_costs_a_majority(
            first in prop::collection::btree_set(1_u64..8, 1..6),
            wishes in prop::collection::vec(
                (
                    prop::collection::btree_set(1_u64..8, 1..6),
                    prop::collection::btree_set(1_u64..8, 0..3),
                    any::<bool>(),
                ),
                1..12,
            ),
        ) {
            let me = *first.iter().next().expect("it is not empty");
            let (learners, ready) = (BTreeSet::new(), first.clone());
            let now = Picture { me, voters: first, learners, is_joint: false, ready, lost: BTreeSet::new() };
            let mut group = Group { now, alive: (1..8).collect(), is_patient: true };
            for (wanted, dead, is_patient) in wishes {
                group.is_patient = is_patient;
                let wanted = Wanted { voters: wanted, ..Wanted::default() };
                group.alive = (1..8).filter(|node| !dead.contains(node)).collect();
                for _ in 0..4 {
                    if !group.has_majority() {
                        break;
                    }
                    let before = group.now.voters.clone();
                    let could_bear = spare(&before, &group.alive);
                    let step = group.step(&wanted);
                    prop_assert!(group.has_majority(), "{step:?} from {before:?}");
                    let bears = spare(&group.now.voters, &group.alive);
                    let is_smaller = before.iter().any(|node| !wanted.voters.contains(node));
                    prop_assert!(bears >= could_bear || is_smaller, "{step:?} from {before:?}");
                }
                group.alive = (1..8).collect();
                let steps = (0..40).take_while(|_| group.step(&wanted).is_some()).count();
                prop_assert!(steps < 40, "the membership does not converge: {group:?}");
                prop_assert_eq!(&group.now.voters, &wanted.voters);
                prop_assert!(group.now.learners.is_empty());
            }
        }
    }
}
