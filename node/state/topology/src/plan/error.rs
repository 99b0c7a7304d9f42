//! Errors and warnings from validating a cluster's bootstrap plan (its initial nodes, shards and
//! slots), with messages for the operator.

use alloc::string::String;

use derive_more::Display;
use quoris_types::{SLOT_COUNT, Slot};

use super::{SHARD_MEMBERS_MAX, TOPOLOGY_VOTERS_MAX};
use crate::id::{NodeId, ShardId};
use crate::node::AddressError;

/// The reason why a plan is invalid or cannot be built.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum PlanError {
    #[display("invalid plan JSON: {_0}")]
    Json(String),
    #[display("this release does not support plan format {_0}")]
    Format(u64),
    #[display("the plan is not sealed with this node's current key; fetch the key again")]
    DecryptionFailed,
    #[display("the plan has no nodes")]
    NoNodes,
    #[display("the plan has no shards")]
    NoShards,
    #[display("node {_0} is listed twice")]
    DuplicateNode(NodeId),
    #[display(
        "the IDs of nodes {_0} and {_1} start with the same 16 digits, so their \
         Raft IDs collide; give one of them a new data directory"
    )]
    RaftIdCollision(NodeId, NodeId),
    #[display("node {_0}: {_1}")]
    InvalidAddress(NodeId, AddressError),
    #[display("nodes {} and {} both have the address {address}", nodes[0], nodes[1])]
    DuplicateAddress { address: String, nodes: [NodeId; 2] },
    #[display("shard {_0} is listed twice")]
    DuplicateShard(ShardId),
    #[display("shard {_0} has no members")]
    EmptyShard(ShardId),
    #[display("shard {shard} has {members} members; the maximum is {SHARD_MEMBERS_MAX}")]
    TooManyMembers { shard: ShardId, members: usize },
    #[display("shard {shard} has the member {node}, which is not a node of the plan")]
    UnknownMember { shard: ShardId, node: NodeId },
    #[display("shard {shard} has the member {node}, which belongs to another shard")]
    MemberOfOtherShard { shard: ShardId, node: NodeId },
    #[display("shard {shard} lists its member {node} twice")]
    DuplicateMember { shard: ShardId, node: NodeId },
    #[display("node {_0} is not a member of the shard that it names")]
    NodeWithoutShard(NodeId),
    #[display("slot {slot} is assigned to both shard {} and shard {}", shards[0], shards[1])]
    DuplicateSlot { slot: Slot, shards: [ShardId; 2] },
    #[display("{count} slots are not assigned to any shard, starting with slot {first}")]
    UncoveredSlots { first: Slot, count: u16 },
    #[display("the topology group needs 1 to {TOPOLOGY_VOTERS_MAX} voters, not {_0}")]
    VoterCount(usize),
    #[display("the topology voter {_0} is not a node of the plan")]
    UnknownVoter(NodeId),
    #[display("the topology voter {_0} is listed twice")]
    DuplicateVoter(NodeId),
    #[display("the first node, {_0}, bootstraps the topology group and must be a voter")]
    FirstNodeMustVote(NodeId),
    #[display("the invitation is for node {_0}, which is not among its nodes")]
    UnknownInvitee(NodeId),
    #[display("the hash seed of an invitation must be 32 hexadecimal digits")]
    InvalidSeed,
    #[display("{nodes} nodes are too few for one shard of {per_shard}")]
    TooFewNodes { nodes: usize, per_shard: usize },
    #[display(
        "{nodes} nodes cannot be split into shards of {per_shard}: add {} or leave out {}",
        per_shard - nodes % per_shard,
        nodes % per_shard
    )]
    UnevenNodes { nodes: usize, per_shard: usize },
    #[display("{_0} replicas are too many: a shard has at most {SHARD_MEMBERS_MAX} members")]
    TooManyReplicas(usize),
    #[display("{_0} shards are too many for {SLOT_COUNT} slots")]
    TooManyShards(usize),
}

impl core::error::Error for PlanError {}

/// A property of a valid plan that reduces fault tolerance or wastes a node.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub enum PlanWarning {
    /// The shard has an even number of members, and tolerates no more failures than with one fewer.
    #[display(
        "shard {shard} has {members} members, but tolerates no more failures than with {}",
        members - 1
    )]
    EvenShard { shard: ShardId, members: usize },
    /// The shard loses its quorum if this host fails.
    #[display("shard {shard} does not survive the loss of host {host}")]
    HostHoldsMajority { shard: ShardId, host: String },
}
