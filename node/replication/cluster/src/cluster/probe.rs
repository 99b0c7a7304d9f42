//! Collects this node's [`NodeHealth`] for `CLUSTER HEALTH`, from its two Raft groups (its shard
//! and the topology group) and the cluster bus.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use quoris_bus::AddressBook as _;
use quoris_consensus::GroupHandle;
use quoris_topology::health::{BusyPeer, GroupHealth, NodeHealth, UnreachablePeer};
use quoris_topology::{Node, NodeId};
use quoris_types::RaftId;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::gossip::ping;
use crate::topology::groups::QuorumLoss;

/// Below the three seconds that `cluster-cli` and the dashboard wait for a reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Spares a large cluster a quadratic number of messages per health check.
const PROBED_PEERS_MAX: usize = 8;

impl Cluster {
    /// The state of both groups, without sending anything: no probe results and no unreachable
    /// peers.
    pub fn raft_health(&self) -> NodeHealth {
        let topology = self.view.topology();
        let shard = topology.shard(self.view.shard_id());
        let shard_voters = shard.iter().flat_map(|shard| &shard.members).map(NodeId::raft_id);
        let topology_voters = topology.voters().iter().map(NodeId::raft_id);
        let is_polling = self.groups.topology_group().is_some_and(|group| group.has_fault());
        let polled_leader = self.proposer.polled_leader().filter(|_| is_polling);
        let lags = self.standbys.lags().into_iter();
        let retaining = topology.migrations().iter().filter(|job| job.awaits_standbys);
        NodeHealth {
            is_standby: self.view.is_standby(),
            standby_lags_ms: lags
                .map(|(id, lag)| (id.to_string(), lag.as_millis() as u64))
                .collect(),
            retaining_migrations: retaining.count(),
            shard: self.group_health(self.groups.shard_group(), &shard_voters.collect(), |loss| {
                loss.shard
            }),
            topology: self.group_health(
                self.groups.topology_group(),
                &topology_voters.collect(),
                |loss| loss.topology,
            ),
            is_stopping: self.groups.shard_group().is_some_and(|group| group.is_stopping()),
            poison: self.membership.poison(),
            is_recovery_pending: self.membership.is_recovery_pending()
                && !self.membership.is_fenced(),
            duplicates: self.copies.cloned_peers(),
            split_from: self.membership.split_from(),
            polled_topology_leader: polled_leader.map(|leader| self.view.member_name(leader)),
            pending_colocation: self.view.topology().colocation().pending.clone(),
            is_rotating_secret: self.view.bootstrap_config().secret_versions().1.len() > 1,
            ..NodeHealth::default()
        }
    }

    /// Like [`Cluster::raft_health`], but commits a no-op entry in each group that this node leads,
    /// and tests bus connections. Takes at most two seconds.
    pub async fn probe_health(&self) -> NodeHealth {
        let probe = async |group: Option<GroupHandle>| {
            let members = group?.probe_replication(PROBE_TIMEOUT).await?;
            Some(members.into_iter().map(|member| self.view.member_name(member)).collect())
        };
        let (shard, topology, unreachable) = tokio::join!(
            probe(self.groups.shard_group()),
            probe(self.groups.topology_group()),
            self.probe_peers()
        );
        let busy_peer = |node: NodeId| {
            let pause = self.peers.liveness().current_pause(node.raft_id())?;
            let seconds = pause.duration().as_secs();
            Some((node.to_string(), BusyPeer { work: pause.description, seconds }))
        };
        let busy = self.view.peer_ids().into_iter().filter_map(busy_peer).collect();
        let mut health = NodeHealth { unreachable, busy, ..self.raft_health() };
        (health.shard.probe, health.topology.probe) = (shard, topology);
        health
    }

    /// The leader of `group`, if this node is in contact with it and it has a quorum.
    /// `has_lost_quorum` selects the group in a peer's report.
    pub(crate) fn leader_with_quorum(
        &self,
        group: &GroupHandle,
        has_lost_quorum: fn(&QuorumLoss) -> bool,
    ) -> Option<RaftId> {
        let leader = group.live_leader()?;
        let has_quorum = if group.is_leader() {
            group.has_quorum()
        } else {
            let leader = self.view.node_id(leader)?;
            !self.monitor.detector().quorum_loss(leader).is_some_and(has_lost_quorum)
        };
        has_quorum.then_some(leader)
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
        let round_trips = group.network_times().into_iter();
        GroupHealth {
            term: raft_state.term,
            leader: leader.map(|leader| self.view.member_name(leader)),
            has_quorum: self.leader_with_quorum(&group, has_lost_quorum).is_some(),
            voters: raft_state.voters.iter().map(|voter| self.view.member_name(*voter)).collect(),
            is_reconfiguring: raft_state.is_joint || raft_state.voters != *desired_voters,
            lag_entries: group.lag_entries(),
            has_lost_state: group.is_recovering(),
            fault: raft_state.fault,
            is_out_of_space: group.is_out_of_space(),
            transfer_obstacle: group.transfer_obstacle(),
            probe: None,
            sync_us: group.recent_sync_time().map(|time| time.as_micros() as u64),
            round_trips_us: round_trips
                .map(|(member, time)| (self.view.member_name(member), time.as_micros() as u64))
                .collect(),
        }
    }

    /// Pings the peers that this node needs for an election or a topology change, those whose last
    /// ping failed, and [`PROBED_PEERS_MAX`] others. For the rest it reports their last ping.
    async fn probe_peers(&self) -> Vec<UnreachablePeer> {
        let topology = self.view.topology();
        let is_reachable = |node: NodeId| self.monitor.detector().is_reachable(node);
        let topology_leader = self.groups.topology_group().and_then(|group| group.leader());
        let others = || topology.nodes().filter(|node| node.id != self.view.local_id());
        let scheduled = self.gossip.scheduled_peers(PROBED_PEERS_MAX);
        let to_ping = others().filter(|node| {
            scheduled.contains(&node.id) || Some(node.id.raft_id()) == topology_leader
        });
        let requests = to_ping.map(async |node| {
            // A peer that is known to be down must not delay every probe.
            let time_limit = if is_reachable(node.id) { PROBE_TIMEOUT } else { PROBE_TIMEOUT / 4 };
            let test = async {
                ping(self.gossip.clone(), node.id).await;
                is_reachable(node.id) && self.peers.has_blocked_port(node.id.raft_id()).await
            };
            timeout(time_limit, test).await.unwrap_or(true).then_some(node.id)
        });
        let failed: Vec<NodeId> = join_all(requests).await.into_iter().flatten().collect();
        let unreachable =
            others().filter(|node| failed.contains(&node.id) || !is_reachable(node.id));
        let peer = |node: &Node| UnreachablePeer {
            id: node.id.to_string(),
            bus: self.addresses.bus_address(node.id.raft_id()).unwrap_or_default(),
        };
        unreachable.map(peer).collect()
    }
}
