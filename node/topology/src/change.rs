//! Log entries of the topology group (the Raft group that replicates cluster metadata) and the
//! results of applying them.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use quoris_types::colocation::{Colocation, RULES_MAX, Scope};
use quoris_types::{Epoch, ReplyCode, Slot, SlotRange, Term};
use serde::{Deserialize, Serialize};

use crate::colocation::ColocationReport;
use crate::functions::Functions;
use crate::id::{JobId, NodeId, ShardId};
use crate::migration::{InvalidTransition, MigrationSpec, Side, Step};
use crate::node::{Address, AddressError, Node};
use crate::plan::Plan;
use crate::recovery::{Completion, PoisonCommand};
use crate::users::{USERS_BYTES_MAX, UserChange};

/// One entry of the topology group's log.
///
/// Variant and field names are part of the log format. A new field or variant needs a new [format
/// version](crate::codec::FORMAT_VERSION).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Change {
    /// Initializes the topology from a bootstrap plan: the initial nodes, shards and slots. Created
    /// by [`Change::form`].
    Form(Box<Plan>),
    /// Records a node's current address.
    SetAddress { node: NodeId, address: Address },
    /// Records a shard's leader. Ignored if a higher term is already recorded.
    SetLeader {
        shard: ShardId,
        node: NodeId,
        /// The term in which the node was elected.
        term: Term,
    },
    /// Adds a node to the existing shard given by [`Node::shard`].
    AddNode(Node),
    /// Creates the shard given by [`Node::shard`], with this node as its only member and no slots.
    AddShard(Node),
    /// Removes a node permanently; its ID cannot be reused. A shard without slots is removed with
    /// its last node.
    RemoveNode {
        node: NodeId,
        /// The other members of its shard that the proposer relied on. The change is rejected if
        /// one of them has been removed, so concurrent removals cannot together remove a quorum.
        remaining: Vec<NodeId>,
    },
    /// Records which node replaces a current or removed member. Does not change the membership.
    SetSuccessor { node: NodeId, successor: NodeId },
    /// Assigns unowned slots to a shard.
    AssignSlots { shard: ShardId, slots: Vec<SlotRange> },
    /// Unassigns slots that the shard owns.
    ReleaseSlots { shard: ShardId, slots: Vec<SlotRange> },
    /// Sets the desired voters of the topology group.
    SetVoters {
        /// One to five nodes.
        voters: Vec<NodeId>,
    },
    /// Replaces the function libraries that every shard must load.
    SetFunctions(Functions),
    /// Records that a shard has loaded a version of the function libraries. Ignored if a later
    /// version is already recorded for it.
    FollowFunctions {
        shard: ShardId,
        /// The [`Functions::version`] that the shard has loaded.
        version: u64,
    },
    /// Creates, updates or deletes ACL users.
    SetUsers(UserChange),
    /// Starts to add or remove a colocation rule, or cancels the opposite change.
    Colocate { scope: Scope, is_enabled: bool },
    /// Records that a shard has applied the current version of the colocation rules.
    FollowColocation { shard: ShardId, report: ColocationReport },
    /// Replaces the colocation rules with a shard's newer ones, which a disaster recovery has lost.
    AdoptColocation(Colocation),
    /// Starts migrations atomically: either all of them start or none does.
    StartMigrations {
        specs: Vec<MigrationSpec>,
        /// Unix time in milliseconds.
        at_ms: u64,
    },
    /// Applies a state transition to a migration.
    AdvanceMigration {
        id: JobId,
        step: Step,
        /// Unix time in milliseconds.
        at_ms: u64,
    },
    /// Records that the source or target shard has cleaned up after a migration completed or was
    /// cancelled.
    SettleMigration { id: JobId, side: Side },
    /// Completes a disaster recovery.
    Recover {
        completion: Completion,
        /// Unix time in milliseconds.
        at_ms: u64,
    },
    /// Makes all replicas of a shard skip a command in its log.
    SkipCommand(PoisonCommand),
}

impl Change {
    /// Creates the change that initializes a cluster. The plan's secret is omitted, because the log
    /// and its snapshots are readable by anyone with access to a data directory.
    pub fn form(plan: &Plan) -> Self {
        Self::Form(Box::new(plan.without_secret()))
    }
}

/// The result of applying a [`Change`]. It is the same on every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// The change took effect.
    Applied {
        /// The cluster's epoch after the change. Only client-visible changes advance it.
        epoch: Epoch,
    },
    /// The change was already in effect or is stale.
    Unchanged,
    /// The change is invalid in the current state. Nothing was modified.
    Rejected(ChangeError),
}

/// The reason why a [`Change`] was rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the Display implementation describes each variant")]
pub enum ChangeError {
    AlreadyFormed,
    NotFormed,
    InvalidPlan(String),
    InvalidAddress(AddressError),
    UnknownNode(NodeId),
    UnknownShard(ShardId),
    NodeExists(NodeId),
    RemovedNode(NodeId),
    RaftIdCollision(NodeId, NodeId),
    ShardExists(ShardId),
    TooManyShards,
    ShardFull(ShardId),
    ShardNotBootstrapped(ShardId),
    NotAMember { node: NodeId, shard: ShardId },
    ConflictingLeader { shard: ShardId, term: Term, leader: NodeId },
    LastMember { node: NodeId, shard: ShardId },
    LastNode(NodeId),
    ConcurrentRemoval(ShardId),
    NoSlots,
    DuplicateSlots,
    SlotAlreadyOwned { slot: Slot, shard: ShardId },
    SlotNotOwned { slot: Slot, shard: ShardId },
    SlotMigrating { slot: Slot, job: JobId },
    InvalidVoters(String),
    SameShard(ShardId),
    EmptyShard(ShardId),
    JobExists(JobId),
    UnknownJob(JobId),
    InvalidStep { job: JobId, cause: InvalidTransition },
    UndecidedJob(JobId),
    FunctionVersionConflict { version: u64 },
    UserVersionConflict { version: u64 },
    UsersTooLarge,
    GenerationConflict { generation: u64 },
    ColocationPending(Scope),
    RuleOverlap(Scope),
    TooManyRules,
    MigrationInProgress(JobId),
}

impl ChangeError {
    /// The code of a rejection on which the proposer or its client acts.
    pub fn code(&self) -> Option<ReplyCode> {
        match self {
            Self::NodeExists(_) => Some(ReplyCode::NodeExists),
            Self::ShardNotBootstrapped(_) => Some(ReplyCode::ShardNotBootstrapped),
            Self::LastMember { .. } => Some(ReplyCode::LastMember),
            Self::ConcurrentRemoval(_) => Some(ReplyCode::ConcurrentRemoval),
            Self::UserVersionConflict { .. } => Some(ReplyCode::UserVersionConflict),
            Self::GenerationConflict { .. } => Some(ReplyCode::Superseded),
            _ => None,
        }
    }
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AlreadyFormed => f.write_str("the cluster is already formed"),
            Self::NotFormed => f.write_str("the cluster is not formed yet"),
            Self::InvalidPlan(error) | Self::InvalidVoters(error) => f.write_str(error),
            Self::InvalidAddress(error) => error.fmt(f),
            Self::UnknownNode(node) => write!(f, "unknown node {node}"),
            Self::UnknownShard(shard) => write!(f, "unknown shard {shard}"),
            Self::NodeExists(node) => write!(f, "node {node} is already in the cluster"),
            Self::RemovedNode(node) => write!(
                f,
                "node {node} was permanently removed from the cluster; reset it to give it a \
                 new ID"
            ),
            Self::RaftIdCollision(first, second) => {
                write!(f, "the IDs of nodes {first} and {second} start with the same 16 digits")
            }
            Self::ShardExists(shard) => write!(f, "shard {shard} is already in the cluster"),
            Self::TooManyShards => f.write_str("the cluster already has as many shards as slots"),
            Self::ShardFull(shard) => {
                write!(f, "shard {shard} already has the maximum number of members")
            }
            Self::ShardNotBootstrapped(shard) => write!(
                f,
                "shard {shard} has not elected its first leader yet; start its first node or \
                 forget that node"
            ),
            Self::NotAMember { node, shard } => {
                write!(f, "node {node} is not a member of shard {shard}")
            }
            Self::ConflictingLeader { shard, term, leader } => {
                write!(f, "node {leader} is already the leader of shard {shard} in term {term}")
            }
            Self::LastMember { node, shard } => {
                write!(
                    f,
                    "node {node} is the last member of shard {shard}, which owns slots or takes \
                     part in a migration"
                )
            }
            Self::LastNode(node) => write!(f, "node {node} is the only node in the cluster"),
            Self::ConcurrentRemoval(shard) => {
                write!(f, "another member of shard {shard} was removed at the same time")
            }
            Self::NoSlots => f.write_str("no slots specified"),
            Self::DuplicateSlots => f.write_str("a slot is specified more than once"),
            Self::SlotAlreadyOwned { slot, shard } => {
                write!(f, "slot {slot} is owned by shard {shard}")
            }
            Self::SlotNotOwned { slot, shard } => {
                write!(f, "slot {slot} is not owned by shard {shard}")
            }
            Self::SlotMigrating { slot, job } => {
                write!(f, "slot {slot} is part of migration {job}")
            }
            Self::SameShard(shard) => write!(f, "shard {shard} is both source and target"),
            Self::EmptyShard(shard) => write!(f, "shard {shard} has no members"),
            Self::JobExists(job) => write!(f, "a different migration with ID {job} already exists"),
            Self::UnknownJob(job) => write!(f, "unknown migration {job}"),
            Self::InvalidStep { job, cause: InvalidTransition::Decided(phase) } => {
                write!(f, "migration {job} is already {phase}")
            }
            Self::InvalidStep { job, cause: InvalidTransition::WrongAttempt(attempt) } => {
                write!(f, "migration {job} is in attempt {attempt}")
            }
            Self::FunctionVersionConflict { version } => {
                write!(f, "function version conflict: the current version is {version}")
            }
            Self::UserVersionConflict { version } => {
                write!(f, "ACL version conflict: the current version is {version}")
            }
            Self::UsersTooLarge => {
                write!(
                    f,
                    "the names and rules of all users exceed the limit of {USERS_BYTES_MAX} bytes"
                )
            }
            Self::GenerationConflict { generation } => {
                write!(f, "another recovery has completed generation {generation}")
            }
            Self::ColocationPending(scope) => {
                write!(f, "the colocation rule for {scope} is being changed")
            }
            Self::RuleOverlap(scope) => write!(f, "it overlaps the colocation rule for {scope}"),
            Self::TooManyRules => write!(f, "a cluster can have {RULES_MAX} colocation rules"),
            Self::MigrationInProgress(job) => write!(f, "migration {job} has not finished"),
            Self::UndecidedJob(job) => write!(f, "migration {job} has no outcome yet"),
        }
    }
}

impl core::error::Error for ChangeError {}
