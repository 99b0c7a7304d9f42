//! Collects this node's [`NodeHealth`] for `CLUSTER HEALTH`, from its two Raft groups (its shard
//! and the topology group) and the cluster bus.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use quoris_consensus::{AddressBook as _, GroupHandle, RaftId};
use quoris_topology::health::{GroupHealth, NodeHealth, UnreachablePeer};
use quoris_topology::{Node, NodeId};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{Cluster, pings};

/// Below the three seconds that `cluster-cli` and the dashboard wait for a reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The groups that a node leads without a quorum. Pings carry this, because such a leader keeps
/// sending heartbeats and the members that receive them cannot tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumLoss {
    shard: bool,
    topology: bool,
}

impl Cluster {
    /// The state of both groups, without sending anything: no probe results and no unreachable
    /// peers.
    pub fn raft_health(&self) -> NodeHealth {
        let topology = self.topology();
        let shard = topology.shard(self.bootstrap_config.shard().id);
        let shard_voters = shard.iter().flat_map(|shard| &shard.members).map(NodeId::raft_id);
        let topology_voters = topology.voters().iter().map(NodeId::raft_id);
        NodeHealth {
            shard: self
                .group_health(self.shard_group(), &shard_voters.collect(), |loss| loss.shard),
            topology: self.group_health(
                self.topology_group(),
                &topology_voters.collect(),
                |loss| loss.topology,
            ),
            poison: self.poison(),
            is_recovery_pending: self.is_recovery_pending() && !self.is_fenced(),
            duplicates: self.cloned_peers(),
            split_from: self.split_from(),
            is_rotating_secret: self.secret_versions().1.len() > 1,
            ..NodeHealth::default()
        }
    }

    /// Like [`Cluster::raft_health`], but commits a no-op entry in each group that this node leads,
    /// and tests bus connections. Takes at most two seconds.
    pub async fn probe_health(self: &Rc<Self>) -> NodeHealth {
        let probe = async |group: Option<GroupHandle>| {
            let members = group?.probe_replication(PROBE_TIMEOUT).await?;
            Some(members.into_iter().map(|member| self.member_name(member)).collect())
        };
        let (shard, topology, unreachable) = tokio::join!(
            probe(self.shard_group()),
            probe(self.topology_group()),
            self.probe_peers()
        );
        let mut health = NodeHealth { unreachable, ..self.raft_health() };
        (health.shard.probe, health.topology.probe) = (shard, topology);
        health
    }

    pub(super) fn quorum_loss(&self) -> QuorumLoss {
        let has_lost_quorum = |group: GroupHandle| group.is_leader() && !group.has_quorum();
        QuorumLoss {
            shard: self.shard_group().is_some_and(has_lost_quorum),
            topology: self.topology_group().is_some_and(has_lost_quorum),
        }
    }

    fn group_health(
        &self,
        group: Option<GroupHandle>,
        desired_voters: &BTreeSet<RaftId>,
        has_lost_quorum: fn(&QuorumLoss) -> bool,
    ) -> GroupHealth {
        let Some(group) = group else { return GroupHealth::default() };
        let raft_state = group.watch().borrow().clone();
        let leader = group.live_leader();
        let has_quorum = match leader.and_then(|leader| self.node_id(leader)) {
            _ if group.is_leader() => group.has_quorum(),
            Some(leader) => !self.health.borrow().quorum_loss(leader).is_some_and(has_lost_quorum),
            None => false,
        };
        GroupHealth {
            term: raft_state.term,
            leader: leader.map(|leader| self.member_name(leader)),
            has_quorum,
            voters: raft_state.voters.iter().map(|voter| self.member_name(*voter)).collect(),
            is_reconfiguring: raft_state.is_joint || raft_state.voters != *desired_voters,
            lag_entries: group.lag_entries(),
            has_lost_state: group.is_recovering(),
            fault: raft_state.fault,
            probe: None,
        }
    }

    /// Pings the peers that this node needs for an election or a topology change, and those whose
    /// last ping failed. For the others the periodic pings are recent enough, and a large cluster
    /// is spared a quadratic number of messages.
    async fn probe_peers(self: &Rc<Self>) -> Vec<UnreachablePeer> {
        let topology = self.topology();
        let is_reachable = |node: NodeId| self.health.borrow().is_reachable(node);
        let topology_leader = self.topology_group().and_then(|group| group.leader());
        let others = || topology.nodes().filter(|node| node.id != self.bootstrap_config.node_id());
        let to_ping = others().filter(|node| {
            node.shard == self.bootstrap_config.shard().id
                || Some(node.id.raft_id()) == topology_leader
                || !is_reachable(node.id)
        });
        let requests = to_ping.map(async |node| {
            // A peer that is known to be down must not delay every probe.
            let time_limit = if is_reachable(node.id) { PROBE_TIMEOUT } else { PROBE_TIMEOUT / 4 };
            let result = timeout(time_limit, pings::ping(Rc::clone(self), node.id)).await;
            result.is_err().then_some(node.id)
        });
        let timed_out: Vec<NodeId> = join_all(requests).await.into_iter().flatten().collect();
        let unreachable =
            others().filter(|node| timed_out.contains(&node.id) || !is_reachable(node.id));
        let peer = |node: &Node| UnreachablePeer {
            id: node.id.to_string(),
            bus: self.addresses.bus_address(node.id.raft_id()).unwrap_or_default(),
        };
        unreachable.map(peer).collect()
    }

    fn member_name(&self, member: RaftId) -> String {
        self.node_id(member).map_or_else(|| format!("{member:016x}"), |id| id.to_string())
    }
}
