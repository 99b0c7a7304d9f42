//! Errors and warnings from validating a cluster's bootstrap plan (its initial nodes, shards and
//! slots), with messages for the operator.

use alloc::string::String;
use core::fmt;

use quoris_types::{SLOT_COUNT, Slot};

use super::{SHARD_MEMBERS_MAX, TOPOLOGY_VOTERS_MAX};
use crate::id::{NodeId, ShardId};
use crate::node::AddressError;

/// The reason why a plan is invalid or cannot be built.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the Display implementation describes each variant")]
pub enum PlanError {
    Json(String),
    Format(Option<u64>),
    DecryptionFailed,
    NoNodes,
    NoShards,
    DuplicateNode(NodeId),
    RaftIdCollision(NodeId, NodeId),
    InvalidAddress(NodeId, AddressError),
    DuplicateAddress { address: String, nodes: [NodeId; 2] },
    DuplicateShard(ShardId),
    EmptyShard(ShardId),
    TooManyMembers { shard: ShardId, members: usize },
    UnknownMember { shard: ShardId, node: NodeId },
    MemberOfOtherShard { shard: ShardId, node: NodeId },
    DuplicateMember { shard: ShardId, node: NodeId },
    NodeWithoutShard(NodeId),
    DuplicateSlot { slot: Slot, shards: [ShardId; 2] },
    UncoveredSlots { first: Slot, count: u16 },
    VoterCount(usize),
    UnknownVoter(NodeId),
    DuplicateVoter(NodeId),
    FirstNodeMustVote(NodeId),
    UnknownInvitee(NodeId),
    InvalidSeed,
    TooFewNodes { nodes: usize, per_shard: usize },
    UnevenNodes { nodes: usize, per_shard: usize },
    TooManyReplicas(usize),
    TooManyShards(usize),
}

impl fmt::Display for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Json(error) => write!(f, "invalid plan JSON: {error}"),
            Self::Format(None) => f.write_str(
                "the plan is from a development build; create a new cluster with this release, \
                 and copy the data with `cluster-cli import`",
            ),
            Self::Format(Some(format)) => {
                write!(f, "this release does not support plan format {format}")
            }
            Self::DecryptionFailed => f.write_str(
                "the plan is not sealed with this node's current key; fetch the key again",
            ),
            Self::NoNodes => f.write_str("the plan has no nodes"),
            Self::NoShards => f.write_str("the plan has no shards"),
            Self::DuplicateNode(node) => write!(f, "node {node} is listed twice"),
            Self::RaftIdCollision(first_id, second_id) => write!(
                f,
                "the IDs of nodes {first_id} and {second_id} start with the same 16 digits, so their \
                 Raft IDs collide; give one of them a new data directory"
            ),
            Self::InvalidAddress(node, error) => write!(f, "node {node}: {error}"),
            Self::DuplicateAddress { address, nodes: [first_id, second_id] } => {
                write!(f, "nodes {first_id} and {second_id} both have the address {address}")
            }
            Self::DuplicateShard(shard) => write!(f, "shard {shard} is listed twice"),
            Self::EmptyShard(shard) => write!(f, "shard {shard} has no members"),
            Self::TooManyMembers { shard, members } => {
                write!(f, "shard {shard} has {members} members; the maximum is {SHARD_MEMBERS_MAX}")
            }
            Self::UnknownMember { shard, node } => {
                write!(f, "shard {shard} has the member {node}, which is not a node of the plan")
            }
            Self::MemberOfOtherShard { shard, node } => {
                write!(f, "shard {shard} has the member {node}, which belongs to another shard")
            }
            Self::DuplicateMember { shard, node } => {
                write!(f, "shard {shard} lists its member {node} twice")
            }
            Self::NodeWithoutShard(node) => {
                write!(f, "node {node} is not a member of the shard that it names")
            }
            Self::DuplicateSlot { slot, shards: [first_id, second_id] } => {
                write!(f, "slot {slot} is assigned to both shard {first_id} and shard {second_id}")
            }
            Self::UncoveredSlots { first, count } => {
                write!(f, "{count} slots are not assigned to any shard, starting with slot {first}")
            }
            Self::VoterCount(count) => {
                write!(f, "the topology group needs 1 to {TOPOLOGY_VOTERS_MAX} voters, not {count}")
            }
            Self::UnknownVoter(node) => {
                write!(f, "the topology voter {node} is not a node of the plan")
            }
            Self::DuplicateVoter(node) => write!(f, "the topology voter {node} is listed twice"),
            Self::FirstNodeMustVote(node) => {
                write!(
                    f,
                    "the first node, {node}, bootstraps the topology group and must be a voter"
                )
            }
            Self::UnknownInvitee(node) => {
                write!(f, "the invitation is for node {node}, which is not among its nodes")
            }
            Self::InvalidSeed => {
                f.write_str("the hash seed of an invitation must be 32 hexadecimal digits")
            }
            Self::TooFewNodes { nodes, per_shard } => {
                write!(f, "{nodes} nodes are too few for one shard of {per_shard}")
            }
            Self::UnevenNodes { nodes, per_shard } => write!(
                f,
                "{nodes} nodes cannot be split into shards of {per_shard}: add {} or leave out {}",
                per_shard - nodes % per_shard,
                nodes % per_shard
            ),
            Self::TooManyReplicas(replicas) => write!(
                f,
                "{replicas} replicas are too many: a shard has at most {SHARD_MEMBERS_MAX} members"
            ),
            Self::TooManyShards(shards) => {
                write!(f, "{shards} shards are too many for {SLOT_COUNT} slots")
            }
        }
    }
}

impl core::error::Error for PlanError {}

/// A property of a valid plan that reduces fault tolerance or wastes a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlanWarning {
    /// The shard has an even number of members, and tolerates no more failures than with one fewer.
    EvenShard { shard: ShardId, members: usize },
    /// The shard loses its quorum if this host fails.
    HostHoldsMajority { shard: ShardId, host: String },
}

impl fmt::Display for PlanWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EvenShard { shard, members } => write!(
                f,
                "shard {shard} has {members} members, but tolerates no more failures than with {}",
                members - 1
            ),
            Self::HostHoldsMajority { shard, host } => {
                write!(f, "shard {shard} does not survive the loss of host {host}")
            }
        }
    }
}
