//! Decides from the members' reports whether a group must resume, and from which member.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quoris_types::{RaftId, Term};

use crate::types::{LogId, Membership, StoredMembership};

/// A member's report of its own state.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaReport {
    pub(crate) term: Term,
    /// The end of its log.
    pub(crate) last: Option<LogId>,
    /// The newest membership that it has stored durably.
    pub(crate) membership: StoredMembership,
    pub(crate) is_recovering: bool,
    /// It leads, or has recently heard from a leader.
    pub(crate) has_leader: bool,
    /// It has decided that the group resumes from its log.
    pub(crate) is_survivor: bool,
}

pub(super) type Reports = BTreeMap<RaftId, ReplicaReport>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// There is a leader, an ordinary election may succeed, or no quorum has reported.
    Wait,
    /// A quorum has restarted, but a voter that may have the data has not reported.
    WaitForSurvivors,
    /// This node's log lacks the newest membership. The node can neither lead nor vote for an empty
    /// one, so it must discard its state.
    Discard,
    /// This member has the most recent log, which may be empty.
    ResumeFrom(RaftId),
}

pub(super) fn newest_membership(reports: &Reports) -> StoredMembership {
    let memberships = reports.values().map(|report| &report.membership);
    memberships.max_by_key(|membership| membership.log_id()).cloned().unwrap_or_default()
}

/// Whether the voters for which `is_included` holds are a majority of each voter set.
pub(super) fn is_quorum(membership: &Membership, is_included: impl Fn(RaftId) -> bool) -> bool {
    let mut voter_sets = membership.get_joint_config().iter();
    voter_sets.all(|set| set.iter().filter(|voter| is_included(**voter)).count() * 2 > set.len())
}

/// `reports` includes that of `me`. `has_waited` is set once missing voters count as lost.
pub(super) fn decide(me: RaftId, reports: &Reports, has_waited: bool) -> Decision {
    let newest = newest_membership(reports);
    let (membership, own) = (newest.membership(), &reports[&me]);
    let may_be_intact = |voter| {
        reports.get(&voter).is_none_or(|report| !report.is_recovering && report.last.is_some())
    };
    // The members of a new group are empty too, but are not recovering.
    if !reports.values().any(|report| report.is_recovering)
        || reports.values().any(|report| report.has_leader && report.term >= own.term)
        || is_quorum(membership, may_be_intact)
        || !is_quorum(membership, |voter| reports.contains_key(&voter))
    {
        return Decision::Wait;
    }
    if !has_waited && membership.voter_ids().any(|voter| !reports.contains_key(&voter)) {
        return Decision::WaitForSurvivors;
    }
    let is_outdated =
        |report: &ReplicaReport| report.last.is_some() && report.last < *newest.log_id();
    if is_outdated(own) {
        return Decision::Discard;
    }
    // A node without a stored membership does not take part.
    let candidates = membership.voter_ids().filter_map(|voter| {
        let report = reports.get(&voter).filter(|report| !is_outdated(report))?;
        report.membership.log_id().map(|_| (report.last, Reverse(voter)))
    });
    candidates.max().map_or(Decision::Wait, |(_, Reverse(best))| Decision::ResumeFrom(best))
}

#[cfg(test)]
mod tests {
    use super::Decision::{Discard, ResumeFrom, Wait, WaitForSurvivors};
    use super::*;

    /// A membership whose entry has index 5.
    fn membership(voter_sets: &[&[RaftId]]) -> StoredMembership {
        let voter_sets = voter_sets.iter().map(|set| set.iter().copied().collect()).collect();
        let id = LogId::new_term_index(1, 5);
        StoredMembership::new(Some(id), Membership::new_with_defaults(voter_sets, []))
    }

    fn restarted() -> ReplicaReport {
        let membership = membership(&[&[1, 2, 3]]);
        ReplicaReport { membership, is_recovering: true, ..ReplicaReport::default() }
    }

    fn intact(index: u64) -> ReplicaReport {
        let last = Some(LogId::new_term_index(1, index));
        ReplicaReport { last, is_recovering: false, ..restarted() }
    }

    #[test]
    fn node_one_resumes_only_after_a_quorum_has_restarted() {
        let blank = ReplicaReport::default;
        let leader = ReplicaReport { has_leader: true, ..intact(9) };
        let catching_up = |index| ReplicaReport { is_recovering: true, ..intact(index) };
        let in_term_two = ReplicaReport { term: Term(2), ..restarted() };
        let joint =
            || ReplicaReport { membership: membership(&[&[1, 2, 3], &[1, 4, 5]]), ..restarted() };
        let table = [
            ("one restart", vec![restarted(), intact(9), intact(8)], [Wait; 2]),
            ("one restart, one node missing", vec![restarted(), intact(9)], [Wait; 2]),
            ("alone", vec![restarted()], [Wait; 2]),
            ("the leader survives", vec![restarted(), restarted(), leader.clone()], [Wait; 2]),
            ("a deposed leader", vec![in_term_two, restarted(), leader], [ResumeFrom(3); 2]),
            ("a survivor", vec![restarted(), restarted(), intact(9)], [ResumeFrom(3); 2]),
            ("the longest log", vec![intact(8), catching_up(9), restarted()], [ResumeFrom(2); 2]),
            ("no survivor", vec![restarted(), restarted(), restarted()], [ResumeFrom(1); 2]),
            ("a missing node", vec![restarted(), restarted()], [WaitForSurvivors, ResumeFrom(1)]),
            ("this node is outdated", vec![intact(4), restarted(), restarted()], [Discard; 2]),
            ("another is outdated", vec![restarted(), intact(4), restarted()], [ResumeFrom(1); 2]),
            ("a new group", vec![intact(5), blank(), blank()], [Wait; 2]),
            ("an interrupted bootstrap", vec![restarted(), blank(), blank()], [ResumeFrom(1); 2]),
            ("no quorum of the new voters", vec![joint(), joint(), joint()], [Wait; 2]),
        ];
        for (case, reports, expected) in table {
            let reports = (1..).zip(reports).collect();
            assert_eq!([false, true].map(|waited| decide(1, &reports, waited)), expected, "{case}");
        }
    }
}
