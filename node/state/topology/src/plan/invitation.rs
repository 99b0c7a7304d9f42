//! Invitations, with which a node joins a running cluster.
//!
//! An invitation is a [`Plan`] (a list of nodes, shards and slots) that describes the current
//! cluster and names one [`Invitee`]. The node handles it like the bootstrap plan of a new cluster,
//! except that the Raft groups already exist and are not bootstrapped again. The one exception is a
//! new shard whose first member is the invitee. [`Plan::invitation`] sets
//! [`Invitee::bootstraps_shard`] in that case; the invitee never infers it.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{Plan, PlannedShard, Secret};
use crate::id::NodeId;
use crate::topology::{Shard, Topology};

/// The recipient of an invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Invitee {
    pub node: NodeId,
    /// Whether the node must bootstrap its shard's Raft group.
    pub bootstraps_shard: bool,
    /// The cluster-wide seed for hashing keys, as 32 hex digits.
    pub hash_seed: Secret,
}

impl Invitee {
    /// Decodes the hash seed. Returns `None` if it is malformed.
    pub fn seed(&self) -> Option<[u8; 16]> {
        hex::FromHex::from_hex(&self.hash_seed.0).ok()
    }
}

impl Plan {
    /// Builds the invitation for a node, or returns `None` if the node is not in the topology yet.
    /// `secret` and `is_encrypted` are the cluster bus settings.
    pub fn invitation(
        topology: &Topology,
        node: NodeId,
        (secret, is_encrypted): (Secret, bool),
        hash_seed: [u8; 16],
    ) -> Option<Self> {
        let cluster_id = topology.cluster_id()?;
        let own_shard = topology.shard_of_node(node)?;
        let to_planned = |shard: &Shard| PlannedShard {
            id: shard.id,
            slots: topology.slots_of(shard.id),
            members: shard.replicas().collect(),
        };
        let hash_seed = hex::encode(hash_seed);
        Some(Self {
            format: Plan::FORMAT,
            cluster_id,
            cluster_version: topology.cluster_version(),
            secret: Some(secret),
            is_encrypted,
            nodes: topology.nodes().cloned().collect(),
            shards: topology.shards().iter().map(to_planned).collect::<Vec<_>>(),
            topology_voters: topology.voters().into(),
            invitee: Some(Invitee {
                node,
                bootstraps_shard: own_shard.members == [node] && !own_shard.is_bootstrapped(),
                hash_seed: Secret(hash_seed),
            }),
        })
    }
}
