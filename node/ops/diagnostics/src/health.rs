//! Cluster health, evaluated from the nodes' live Raft state.
//!
//! A cluster is healthy if a write would commit now on every shard and in the topology group, and
//! every replica is receiving the log. The evidence is the *probe*, a no-op entry that each leader
//! commits when it receives `CLUSTER HEALTH`. A leader of an old term or without a quorum cannot
//! commit it. The leader recorded in the topology is no evidence, because it is only a routing
//! hint.
//!
//! [`GroupStatus`] evaluates one Raft group for a whole cluster. [`readiness`] evaluates one node
//! for `/readyz`.

pub use quoris_topology::health::{GroupHealth, NodeHealth, UnreachablePeer};

use crate::{
    status::ClusterStatus,
    table::format_count,
    view::{Member, Shard},
};

/// A replica that has more committed entries than this left to apply is not ready.
const LAG_ENTRIES_MAX: u64 = 1000;

/// One Raft group, as its members have reported it.
pub struct GroupStatus<'a> {
    reports: Vec<(&'a Member, &'a GroupHealth)>,
}

impl<'a> GroupStatus<'a> {
    /// The group of a shard.
    pub fn shard(status: &'a ClusterStatus, shard: &'a Shard) -> Self {
        let report = |member: &'a Member| Some((member, &status.health(&member.id)?.shard));
        Self { reports: shard.replicas().filter_map(report).collect() }
    }

    /// The topology group, of which every node is a voter or a learner.
    pub fn topology(status: &'a ClusterStatus) -> Self {
        let report = |member: &'a Member| Some((member, &status.health(&member.id)?.topology));
        Self { reports: status.view.members().filter_map(report).collect() }
    }

    /// Whether any member has reported its state.
    pub fn is_known(&self) -> bool {
        !self.reports.is_empty()
    }

    /// The leader that has just committed its probe, and its report.
    pub fn confirmed_leader(&self) -> Option<(&'a Member, &'a GroupHealth)> {
        let confirmed = self.reports.iter().filter(|(_, state)| state.probe.is_some());
        confirmed.max_by_key(|(_, state)| state.term).copied()
    }

    /// The ID of the leader in the highest term that has one. It may lack a quorum.
    pub fn leader(&self) -> Option<&'a str> {
        let with_leader = self.reports.iter().filter(|(_, state)| state.leader.is_some());
        with_leader.max_by_key(|(_, state)| state.term)?.1.leader.as_deref()
    }

    /// Whether any member reports that its leader has a quorum. This proves less than a probe.
    pub fn has_quorum(&self) -> bool {
        self.reports.iter().any(|(_, state)| state.has_quorum)
    }

    /// Whether the member has received the leader's probe.
    pub fn replicates_to(&self, id: &str) -> bool {
        let members = self.confirmed_leader().and_then(|(_, state)| state.probe.as_ref());
        members.is_some_and(|members| members.iter().any(|member| member == id))
    }

    /// Whether the member reports that it has lost part of its state.
    pub fn has_lost_state(&self, id: &str) -> bool {
        self.reports.iter().any(|(member, state)| member.id == id && state.has_lost_state)
    }

    /// The IDs of the voters, according to the leader or else the most advanced member.
    pub fn voters(&self) -> &'a [String] {
        let newest = self.reports.iter().max_by_key(|(member, state)| {
            (state.probe.is_some(), state.term, state.leader.as_ref() == Some(&member.id))
        });
        newest.map_or(&[], |(_, state)| &state.voters)
    }
}

/// The reason a node cannot work as a replica, whatever the state of its peers. Completes a
/// sentence that starts with the node's name.
pub fn local_fault(health: &NodeHealth) -> Option<String> {
    if let Some(fault) = health.fault() {
        return Some(format!("cannot write its log: {fault}"));
    }
    let stopping = health.is_stopping.then(|| "is about to stop or to reload its data".to_owned());
    health.unavailable.clone().or(stopping)
}

/// The conditions that a readiness probe ignores, from its `exclude` parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Exclusions {
    /// The state of the topology group, which is not needed to serve keys.
    pub topology: bool,
    /// A leader that serves reads but rejects writes, for example at `maxmemory`.
    pub writes: bool,
}

/// Why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    #[error("was removed from its cluster")]
    Removed,
    #[error("has not joined its cluster")]
    NotJoined,
    /// A condition that the node has described itself.
    #[error("{0}")]
    Reported(String),
    #[error("has no contact with a leader of {0}")]
    NoLeader(&'static str),
    #[error("has no quorum in {0}")]
    NoQuorum(&'static str),
    #[error("is {} entries behind", format_count(*.0))]
    Behind(u64),
    #[error("is not a voter of its shard yet")]
    NotVoter,
}

/// Whether the node with this ID is ready: it has no [`local_fault`], has caught up, votes in its
/// shard unless it is a standby, follows or is a leader with a quorum there and in the topology group, and accepts
/// writes if it leads its shard.
///
/// # Errors
/// The first unmet condition, worded as in [`local_fault`].
pub fn readiness(id: &str, health: &NodeHealth, exclude: Exclusions) -> Result<(), NotReady> {
    let without_topology;
    let health = if exclude.topology {
        without_topology = NodeHealth { topology: GroupHealth::default(), ..health.clone() };
        &without_topology
    } else {
        health
    };
    if let Some(fault) = local_fault(health) {
        return Err(NotReady::Reported(fault));
    }
    if let Some(reason) = health.rejects_writes.as_ref().filter(|_| !exclude.writes) {
        return Err(NotReady::Reported(reason.clone()));
    }
    let topology = (!exclude.topology).then_some(("the topology group", &health.topology));
    for (name, group) in [("its shard", &health.shard)].into_iter().chain(topology) {
        if group.leader.is_none() {
            return Err(NotReady::NoLeader(name));
        }
        if !group.has_quorum {
            return Err(NotReady::NoQuorum(name));
        }
    }
    if health.shard.lag_entries > LAG_ENTRIES_MAX {
        return Err(NotReady::Behind(health.shard.lag_entries));
    }
    if !health.is_standby && !health.shard.voters.iter().any(|voter| voter == id) {
        return Err(NotReady::NotVoter);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::fixture::{healthy_view, status_from_view};

    #[test]
    fn readiness_names_the_first_unmet_condition() {
        let status = status_from_view(healthy_view());
        let id = &status.nodes[1].member.id;
        let unready_reason = |checks_all: bool, change: fn(&mut NodeHealth)| {
            let mut health = status.health(id).expect("the node responded").clone();
            change(&mut health);
            readiness(id, &health, Exclusions { topology: !checks_all, writes: !checks_all })
                .err()
                .map(|reason| reason.to_string())
                .unwrap_or_default()
        };
        assert_eq!(unready_reason(true, |_| {}), "");
        assert!(unready_reason(true, |health| health.shard.leader = None).contains("no contact"));
        assert_eq!(
            unready_reason(true, |health| health.shard.has_quorum = false),
            "has no quorum in its shard"
        );
        assert!(unready_reason(true, |health| health.shard.voters.clear()).contains("not a voter"));
        assert!(
            unready_reason(true, |health| health.shard.lag_entries = 5000)
                .contains("5,000 entries behind")
        );
        assert!(
            unready_reason(true, |health| health.topology.has_quorum = false)
                .contains("topology group")
        );
        assert_eq!(unready_reason(false, |health| health.topology.has_quorum = false), "");
        let stop_topology = |health: &mut NodeHealth| health.topology.fault = Some("full".into());
        assert_eq!(unready_reason(true, stop_topology), "cannot write its log: full");
        assert_eq!(unready_reason(false, stop_topology), "");
        assert_eq!(
            unready_reason(true, |health| health.rejects_writes = Some("is full".into())),
            "is full"
        );
        assert_eq!(
            unready_reason(false, |health| health.rejects_writes = Some("is full".into())),
            ""
        );
    }
}
