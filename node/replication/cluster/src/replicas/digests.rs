//! Detects replica divergence by comparing the state digests of this shard's members.
//!
//! Each replica sends its latest [`DigestReport`] in its pings, at once if it is new, and does the
//! comparison itself. The digest that a quorum of voters reports is taken as correct. Without such a
//! quorum, as in any disagreement between two voters, the faulty replica cannot be identified and an
//! operator has to decide.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use quoris_env::event_log::{Event, EventLog};
use quoris_types::{LogIndex, RaftId};
use serde::{Deserialize, Serialize};

use crate::peers::addresses::event_node;
use crate::topology::groups::Groups;
use crate::topology::view::ClusterView;

/// The digest of a replica's state at one log index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DigestReport {
    index: LogIndex,
    /// 32 hex digits.
    digest: String,
}

/// The last report of each replica.
#[derive(Debug, Default)]
pub(crate) struct DigestReports {
    latest: BTreeMap<RaftId, DigestReport>,
    /// The last comparison in which a digest had a quorum.
    last_decided: DigestComparison,
}

/// The result of comparing the digests reported for one log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DigestComparison {
    /// The log index; 0 if there are no reports.
    pub index: LogIndex,
    /// Replicas whose digest matches the quorum's.
    pub matching: Vec<RaftId>,
    /// Replicas whose digest differs from the quorum's.
    pub diverged: Vec<RaftId>,
    /// Replicas that disagree while no digest has a quorum.
    pub undecided: Vec<RaftId>,
}

impl DigestReports {
    /// Replaces a replica's report. A replica that has restarted reports `None`.
    fn update(&mut self, from: RaftId, report: Option<DigestReport>) {
        match report {
            Some(report) => self.latest.insert(from, report),
            None => self.latest.remove(&from),
        };
    }

    /// Like [`Self::compare_latest`], but a divergence stands until a later round has a quorum.
    /// Otherwise frequent rounds could replace the reports before the caller sees a complete set.
    fn compare(
        &mut self,
        me: RaftId,
        voters: &BTreeSet<RaftId>,
        learners: &BTreeSet<RaftId>,
    ) -> DigestComparison {
        let latest = self.compare_latest(me, voters, learners);
        if !latest.matching.is_empty() {
            self.last_decided.clone_from(&latest);
        }
        if self.last_decided.diverged.is_empty() { latest } else { self.last_decided.clone() }
    }

    /// Like [`Self::compare`], but if the round that `me` has reported has no result, returns
    /// the round on which a quorum agrees.
    fn last_result(
        &mut self,
        me: RaftId,
        voters: &BTreeSet<RaftId>,
        learners: &BTreeSet<RaftId>,
    ) -> DigestComparison {
        let own = self.compare(me, voters, learners);
        if !own.matching.is_empty() || !own.undecided.is_empty() {
            return own;
        }
        let mut others = voters.iter().map(|voter| self.compare_latest(*voter, voters, learners));
        others.find(|other| !other.matching.is_empty()).unwrap_or(own)
    }

    /// Compares the members' reports at the index that `me` reported, or else at the highest index.
    fn compare_latest(
        &self,
        me: RaftId,
        voters: &BTreeSet<RaftId>,
        learners: &BTreeSet<RaftId>,
    ) -> DigestComparison {
        let is_member = |id: &RaftId| voters.contains(id) || learners.contains(id);
        let highest_index = self.latest.values().map(|report| report.index).max();
        let Some(index) = self.latest.get(&me).map(|report| report.index).or(highest_index) else {
            return DigestComparison::default();
        };
        let mut by_digest: BTreeMap<&str, Vec<RaftId>> = BTreeMap::new();
        for (id, report) in &self.latest {
            if report.index == index && is_member(id) {
                by_digest.entry(&report.digest).or_default().push(*id);
            }
        }
        let is_majority = |replicas: &&Vec<RaftId>| {
            replicas.iter().filter(|id| voters.contains(id)).count() * 2 > voters.len()
        };
        let matching = by_digest.values().find(is_majority).cloned().unwrap_or_default();
        let others = by_digest.values().flatten().filter(|id| !matching.contains(id)).copied();
        let (mut diverged, mut undecided) = (Vec::new(), Vec::new());
        if !matching.is_empty() {
            diverged.extend(others);
        } else if by_digest.len() > 1 {
            undecided.extend(others);
        }
        DigestComparison { index, matching, diverged, undecided }
    }
}

/// The latest state digest of each replica of this node's shard.
pub struct Digests {
    view: Rc<ClusterView>,
    groups: Rc<Groups>,
    event_log: Rc<dyn EventLog>,
    reports: RefCell<DigestReports>,
}

impl Digests {
    pub(crate) fn new(
        view: Rc<ClusterView>,
        groups: Rc<Groups>,
        event_log: Rc<dyn EventLog>,
    ) -> Self {
        Self { view, groups, event_log, reports: RefCell::default() }
    }

    /// Records the digest of this node's state at `index`.
    pub(crate) fn on_own_digest(&self, index: LogIndex, digest: u128) {
        let report = DigestReport { index, digest: format!("{digest:032x}") };
        self.update(self.view.raft_id(), Some(report));
    }

    pub(crate) fn own_digest(&self) -> Option<DigestReport> {
        self.reports.borrow().latest.get(&self.view.raft_id()).cloned()
    }

    /// Records the report of a member of this shard, and any divergence that it reveals.
    pub(crate) fn update(&self, from: RaftId, report: Option<DigestReport>) {
        self.reports.borrow_mut().update(from, report);
        self.compare_digests();
    }

    /// Compares the digests currently known for this node's shard.
    pub fn compare_digests(&self) -> DigestComparison {
        self.evaluate(DigestReports::compare)
    }

    /// Returns the result of the last verification for `INFO` and `CLUSTER INFO`, even if this node
    /// has skipped that round or has not finished it.
    pub fn last_result(&self) -> DigestComparison {
        self.evaluate(DigestReports::last_result)
    }

    fn evaluate(
        &self,
        compare: fn(
            &mut DigestReports,
            RaftId,
            &BTreeSet<RaftId>,
            &BTreeSet<RaftId>,
        ) -> DigestComparison,
    ) -> DigestComparison {
        let Some(group) = self.groups.shard_group() else { return DigestComparison::default() };
        let raft_state = group.watch();
        let raft_state = raft_state.borrow();
        let mut reports = self.reports.borrow_mut();
        compare(&mut reports, self.view.raft_id(), &raft_state.voters, &raft_state.learners)
    }

    /// Writes a divergence to the event log.
    pub fn record_divergence(&self, comparison: &DigestComparison) {
        let topology = self.view.topology();
        let event_nodes = |nodes: &[RaftId]| {
            nodes.iter().filter_map(|id| topology.node_by_raft_id(*id)).map(event_node).collect()
        };
        let (diverged, undecided) =
            (event_nodes(&comparison.diverged), event_nodes(&comparison.undecided));
        self.event_log.record(Event::ReplicaDivergence {
            index: comparison.index,
            diverged,
            undecided,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(me: RaftId, voters: RaftId, reports: &[(RaftId, u64, &str)]) -> DigestComparison {
        let mut digests = DigestReports::default();
        for (from, index, digest) in reports {
            digests.update(
                *from,
                Some(DigestReport { index: LogIndex(*index), digest: (*digest).to_owned() }),
            );
        }
        digests.compare(me, &(1..=voters).collect(), &BTreeSet::from([9]))
    }

    #[test]
    fn node_that_skipped_a_round_shows_its_result() {
        let mut digests = DigestReports::default();
        for (from, index) in [(1, 5), (2, 7), (3, 7)] {
            digests.update(from, Some(DigestReport { index: LogIndex(index), digest: "a".into() }));
        }
        let result = digests.last_result(1, &BTreeSet::from([1, 2, 3]), &BTreeSet::new());
        assert_eq!((result.index, result.matching), (LogIndex(7), vec![2, 3]));
    }

    /// Case name, number of voters, reports and expected result.
    type TestCase =
        (&'static str, RaftId, &'static [(RaftId, u64, &'static str)], DigestComparison);

    #[test]
    fn digest_of_voter_quorum_wins() {
        let comparison = |index, matching: &[RaftId], diverged: &[RaftId], undecided: &[RaftId]| {
            DigestComparison {
                index,
                matching: matching.to_vec(),
                diverged: diverged.to_vec(),
                undecided: undecided.to_vec(),
            }
        };
        let table: [TestCase; 10] = [
            ("nothing is known", 3, &[], comparison(LogIndex(0), &[], &[], &[])),
            ("one has reported", 3, &[(2, 7, "a")], comparison(LogIndex(7), &[], &[], &[])),
            (
                "all are equal",
                3,
                &[(1, 7, "a"), (2, 7, "a"), (3, 7, "a")],
                comparison(LogIndex(7), &[1, 2, 3], &[], &[]),
            ),
            (
                "two are enough",
                3,
                &[(2, 7, "a"), (3, 7, "a")],
                comparison(LogIndex(7), &[2, 3], &[], &[]),
            ),
            (
                "this node has diverged",
                3,
                &[(1, 7, "b"), (2, 7, "a"), (3, 7, "a")],
                comparison(LogIndex(7), &[2, 3], &[1], &[]),
            ),
            (
                "not yet decided",
                3,
                &[(1, 7, "b"), (2, 7, "a")],
                comparison(LogIndex(7), &[], &[], &[2, 1]),
            ),
            (
                "two cannot decide",
                2,
                &[(1, 7, "a"), (2, 7, "b")],
                comparison(LogIndex(7), &[], &[], &[1, 2]),
            ),
            (
                "reports for another index are ignored",
                3,
                &[(1, 7, "a"), (2, 8, "b"), (3, 8, "b")],
                comparison(LogIndex(7), &[], &[], &[]),
            ),
            (
                "a learner does not count towards the quorum",
                3,
                &[(1, 7, "a"), (2, 7, "b"), (9, 7, "a")],
                comparison(LogIndex(7), &[], &[], &[1, 9, 2]),
            ),
            (
                "non-members are ignored",
                3,
                &[(1, 7, "a"), (5, 7, "b"), (6, 7, "b")],
                comparison(LogIndex(7), &[], &[], &[]),
            ),
        ];
        for (case, voters, reports, expected) in table {
            assert_eq!(compare(1, voters, reports), expected, "{case}");
        }
        let diverged_learner = compare(1, 2, &[(1, 7, "a"), (2, 7, "a"), (9, 7, "b")]);
        assert_eq!(diverged_learner.diverged, [9]);
    }

    #[test]
    fn divergence_stands_until_a_later_round_has_a_quorum() {
        let mut reports = DigestReports::default();
        let mut report = |from, index, digest: &str| {
            let (index, digest) = (LogIndex(index), digest.to_owned());
            reports.update(from, Some(DigestReport { index, digest }));
            reports.compare(1, &(1..=3).collect(), &BTreeSet::new()).diverged
        };
        assert!(report(1, 7, "a").is_empty() && report(2, 7, "b").is_empty());
        assert_eq!(report(3, 7, "a"), [2]);
        assert_eq!(report(1, 8, "c"), [2]);
        assert!(report(2, 8, "c").is_empty());
    }
}
