//! Adds and removes nodes: `CLUSTER INVITE` and `CLUSTER FORGET`.
//!
//! Both only change the topology, so any node can propose them. The Raft group leaders then
//! reconcile their configurations with it ([`members`](super::members)). An *invitation* is a
//! [`Plan`] that describes the current nodes, shards and slots to the joining node. It is derived
//! from the topology, so a lost one can be requested again. An unused invitation leaves an
//! unreachable node in the topology, which can be forgotten like any other.

use futures::future::join_all;
use quoris_topology::format::Liveness;
use quoris_topology::{
    Address, Change, Node, NodeId, Plan, Secret, Shard, ShardId, Site, Topology,
};
use quoris_types::ReplyCode;

use crate::cluster::Cluster;
use crate::gossip::ping;
use crate::membership::NoRequireJoin;
use crate::topology::proposals::CommitError;

/// The shard that a new node joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardChoice {
    /// An existing shard.
    Shard(ShardId),
    /// The shard with the fewest members.
    Smallest,
    /// A new shard with this ID, with the node as its first member and no slots.
    New(ShardId),
}

/// Why a node cannot be added or removed.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("Unknown node {0}")]
    Unknown(String),
    #[error("this node has not joined its cluster yet; send the command to a member")]
    NotJoined,
    #[error(transparent)]
    NoRequireJoin(#[from] NoRequireJoin),
    #[error("node {0} was removed in the meantime")]
    Removed(NodeId),
    #[error("the cluster has no shards")]
    NoShards,
    #[error("node {0} is already in shard {1}")]
    InOtherShard(NodeId, ShardId),
    #[error("node {0} is already in site {1}")]
    InOtherSite(NodeId, Site),
    #[error(
        "shard {shard} has no quorum: {alive} of its {count} voters are reachable and have their \
         data"
    )]
    NoQuorum { shard: ShardId, alive: usize, count: usize },
    #[error("node {node} holds the only complete copy of shard {shard}, which owns slots")]
    OnlyCopy { node: NodeId, shard: ShardId },
    #[error(
        "without node {node}, shard {shard} would have no quorum: {alive} of its {count} other \
         voters are reachable and have their data"
    )]
    QuorumNeeded { node: NodeId, shard: ShardId, alive: usize, count: usize },
    #[error(transparent)]
    Commit(#[from] CommitError),
}

impl Cluster {
    /// Adds a node to the topology and returns its invitation. `local_host` is a host of this node,
    /// used if it does not know its own address yet. `hash_seed` is the cluster's seed. Without a
    /// `site`, the node joins the primary one.
    ///
    /// # Errors
    /// Returns the reason why the node cannot join.
    pub async fn invite(
        &self,
        (node, address): (NodeId, Address),
        (choice, site): (ShardChoice, Option<Site>),
        local_host: String,
        hash_seed: [u8; 16],
    ) -> Result<Plan, MembershipError> {
        if self.membership.awaits_join() {
            return Err(MembershipError::NotJoined);
        }
        self.membership.check_requires_join()?;
        if let Some(plan) = self.bootstrap_plan_for(node) {
            return Ok(plan);
        }
        // A node accepts clients shortly before its topology group has applied the plan and
        // recorded the first leader, without which a shard admits no member.
        let awaits_election = |shard: &Shard| shard.members.len() == 1 && !shard.is_bootstrapped();
        let is_ready = |topology: &Topology| {
            self.view.is_formed()
                && !topology.shard(self.view.shard_id()).is_some_and(awaits_election)
        };
        self.proposer.wait_for_topology(is_ready).await?;
        self.ensure_host_recorded(local_host).await?;
        let topology = self.view.topology();
        let is_added = |topology: &Topology| topology.node(node).is_some();
        let mut is_known = is_added(&topology);
        if !is_known {
            let site = site.clone().unwrap_or_else(|| topology.primary_site().clone());
            let change = change_for_new_node(&topology, (node, address.clone()), choice, site)?;
            match self.proposer.commit_change(&change).await {
                // An earlier request has added it, and the local topology lags.
                Err(error) if error.is_refusal(ReplyCode::NodeExists) => is_known = true,
                result => result?,
            }
            self.proposer.wait_for_topology(is_added).await?;
        }
        if is_known && let Some(existing) = self.view.topology().node(node) {
            if site.is_some_and(|site| site != existing.site) {
                return Err(MembershipError::InOtherSite(node, existing.site.clone()));
            }
            self.proposer.commit_change(&change_for_known_node(existing, address, choice)?).await?;
        }
        let secret = Secret(self.view.bootstrap_config().secret().reveal().to_owned());
        let plan = Plan::invitation(
            &self.view.topology(),
            node,
            (secret, self.view.bootstrap_config().is_bus_encrypted()),
            hash_seed,
        );
        plan.ok_or(MembershipError::Removed(node))
    }

    /// The plan that formed the cluster, if `node` is in it but seems not to have received it. That
    /// needs no quorum, which a cluster whose creation was interrupted may not have.
    fn bootstrap_plan_for(&self, node: NodeId) -> Option<Plan> {
        let plan = self.view.bootstrap_config().plan();
        let is_planned = plan.invitee.is_none() && plan.node(node).is_some();
        let is_missing = node != self.view.local_id() && !self.monitor.has_seen_peer(node);
        (is_planned && is_missing && self.view.topology().node(node).is_some())
            .then(|| plan.clone())
    }

    /// Records that `successor` is to replace `node`, so that the replacement can be resumed.
    ///
    /// # Errors
    /// Returns the reason if the change is rejected or times out.
    pub async fn set_successor(&self, node: NodeId, successor: NodeId) -> Result<(), CommitError> {
        self.proposer.commit_change(&Change::SetSuccessor { node, successor }).await
    }

    /// Removes a node permanently, provided that its shard keeps a quorum or owns no slots.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn forget(&self, node: NodeId) -> Result<(), MembershipError> {
        // Each repetition follows the removal of another member.
        loop {
            let topology = self.view.topology();
            let Some(existing) = topology.node(node) else {
                let was_removed = topology.was_removed(node.raft_id());
                return if was_removed {
                    Ok(())
                } else {
                    Err(MembershipError::Unknown(node.to_string()))
                };
            };
            let shard = topology.shard(existing.shard).expect("a node has a shard");
            let may_vote =
                !topology.is_standby(node) || self.leaders.voters_of(shard).contains(&node);
            if may_vote && !topology.slots_of(shard.id).is_empty() {
                // Ping again, because a member may have failed since the last round.
                let me = self.view.local_id();
                let others = shard.members.iter().filter(|member| **member != me);
                join_all(others.map(|member| ping(self.gossip.clone(), *member))).await;
                self.check_quorum_without(shard, node)?;
            }
            let remaining =
                shard.members.iter().copied().filter(|member| *member != node).collect();
            match self.proposer.commit_change(&Change::RemoveNode { node, remaining }).await {
                Err(error) if error.is_refusal(ReplyCode::ConcurrentRemoval) => {}
                result => result?,
            }
            let has_removal = |topology: &Topology| {
                shard.replicas().any(|replica| topology.node(replica).is_none())
            };
            self.proposer.wait_for_topology(has_removal).await?;
        }
    }

    /// Records `local_host` as this node's host if it has none. A standalone node may not know its
    /// address, but joining nodes need it.
    async fn ensure_host_recorded(&self, local_host: String) -> Result<(), CommitError> {
        let me = self.view.local_id();
        let mut address = self.own_address.address();
        if !address.host.is_empty() {
            return Ok(());
        }
        address.host = local_host;
        self.proposer.commit_change(&Change::SetAddress { node: me, address }).await?;
        self.proposer
            .wait_for_topology(|topology| {
                topology.node(me).is_some_and(|node| !node.host.is_empty())
            })
            .await
    }

    /// Checks that a quorum of the shard's voters can vote, both with and without `node`.
    fn check_quorum_without(&self, shard: &Shard, node: NodeId) -> Result<(), MembershipError> {
        let can_vote = |member: &NodeId| {
            let health = self.monitor.health_of(*member);
            let was_seen = *member == self.view.local_id() || health.pong_received_ms > 0;
            // A node that has lost its state advertises offset 0 until it has caught up.
            was_seen && health.liveness == Liveness::Alive && health.offset > 0
        };
        let voters = self.leaders.voters_of(shard);
        let alive = voters.iter().filter(|member| can_vote(member)).count();
        let (shard, count) = (shard.id, voters.len());
        if alive * 2 <= count {
            return Err(MembershipError::NoQuorum { shard, alive, count });
        }
        let others: Vec<_> = voters.into_iter().filter(|member| *member != node).collect();
        let alive = others.iter().filter(|member| can_vote(member)).count();
        match others.len() {
            0 => Err(MembershipError::OnlyCopy { node, shard }),
            count if alive * 2 <= count => {
                Err(MembershipError::QuorumNeeded { node, shard, alive, count })
            }
            _ => Ok(()),
        }
    }
}

fn change_for_new_node(
    topology: &Topology,
    (node, address): (NodeId, Address),
    choice: ShardChoice,
    site: Site,
) -> Result<Change, MembershipError> {
    let shard = match choice {
        ShardChoice::New(shard) | ShardChoice::Shard(shard) => shard,
        ShardChoice::Smallest => {
            let node_count = |shard: &&Shard| topology.replicas_in(shard, &site).count();
            topology.shards().iter().min_by_key(node_count).ok_or(MembershipError::NoShards)?.id
        }
    };
    let node = Node { site, ..Node::new(node, shard, address) };
    let is_first = matches!(choice, ShardChoice::New(_));
    Ok(if is_first { Change::AddShard(node) } else { Change::AddNode(node) })
}

/// Returns the change for a node that was invited before. Its address may have changed since.
fn change_for_known_node(
    existing: &Node,
    address: Address,
    choice: ShardChoice,
) -> Result<Change, MembershipError> {
    match choice {
        ShardChoice::Shard(shard) if shard != existing.shard => {
            Err(MembershipError::InOtherShard(existing.id, existing.shard))
        }
        _ => Ok(Change::SetAddress { node: existing.id, address }),
    }
}
