//! Log entries of the topology group (the Raft group that replicates cluster metadata) and the
//! results of applying them.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use derive_more::Display;
use quoris_types::colocation::{Colocation, RULES_MAX, Scope};
use quoris_types::feed::Feeds;
use quoris_types::{Epoch, ReplyCode, Slot, SlotRange, Term};
use serde::{Deserialize, Serialize};

use crate::colocation::ColocationReport;
use crate::dictionaries::DICTIONARIES_BYTES_MAX;
use crate::functions::Functions;
use crate::id::{JobId, NodeId, ShardId};
use crate::indexes::{INDEXES_BYTES_MAX, INDEXES_MAX, IndexChange};
use crate::migration::{InvalidTransition, MigrationSpec, Side, Step};
use crate::node::{Address, AddressError, Node};
use crate::plan::Plan;
use crate::recovery::{Completion, PoisonCommand};
use crate::settings::{SETTINGS_BYTES_MAX, SettingsChange};
use crate::site::{SITES_MAX, Site};
use crate::users::{USERS_BYTES_MAX, UserChange};

/// One entry of the topology group's log.
///
/// Variant and field names are part of the log format. A new field or variant needs a new [cluster
/// version](quoris_types::version).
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
    /// Adds a node to the existing shard given by [`Node::shard`], as a standby unless it is in the
    /// primary site.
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
    /// Makes the nodes of this site the desired voters, and all others standbys.
    SwitchSite(Site),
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
    /// Sets directives on all nodes.
    SetSettings(SettingsChange),
    /// Creates, changes or drops search indexes or dictionaries.
    SetIndexes(IndexChange),
    /// Replaces the definitions of the change feeds with their next version.
    SetFeeds(Feeds),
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
    /// Raises the cluster version. Ignored if that or a later version is already recorded.
    RaiseVersion {
        version: u32,
        /// The nodes whose data directories refuse older releases. The change is rejected if the
        /// cluster has another node.
        prepared: Vec<NodeId>,
    },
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
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ChangeError {
    #[display("the cluster is already formed")]
    AlreadyFormed,
    #[display("the cluster is not formed yet")]
    NotFormed,
    #[display("{_0}")]
    InvalidPlan(String),
    #[display("{_0}")]
    InvalidAddress(AddressError),
    #[display("unknown node {_0}")]
    UnknownNode(NodeId),
    #[display("unknown shard {_0}")]
    UnknownShard(ShardId),
    #[display("node {_0} is already in the cluster")]
    NodeExists(NodeId),
    #[display("node {_0} was permanently removed from the cluster; reset it to give it a new ID")]
    RemovedNode(NodeId),
    #[display("the IDs of nodes {_0} and {_1} start with the same 16 digits")]
    RaftIdCollision(NodeId, NodeId),
    #[display("shard {_0} is already in the cluster")]
    ShardExists(ShardId),
    #[display("the cluster already has as many shards as slots")]
    TooManyShards,
    #[display("shard {_0} already has the maximum number of members")]
    ShardFull(ShardId),
    #[display(
        "shard {_0} has not elected its first leader yet; start its first node or \
         forget that node"
    )]
    ShardNotBootstrapped(ShardId),
    #[display("node {node} is not a member of shard {shard}")]
    NotAMember { node: NodeId, shard: ShardId },
    #[display("node {leader} is already the leader of shard {shard} in term {term}")]
    ConflictingLeader { shard: ShardId, term: Term, leader: NodeId },
    #[display(
        "node {node} is the last member of shard {shard}, which owns slots or takes \
         part in a migration"
    )]
    LastMember { node: NodeId, shard: ShardId },
    #[display("node {_0} is the last member of its shard; remove the shard's standbys first")]
    LastPrimary(NodeId),
    #[display("shard {shard} has no node in site {site}")]
    IncompleteSite { shard: ShardId, site: Site },
    #[display("the first node of a shard must be in the primary site, not in {_0}")]
    StandbyShard(Site),
    #[display("a cluster can have {SITES_MAX} sites")]
    TooManySites,
    #[display("node {_0} is the only node in the cluster")]
    LastNode(NodeId),
    #[display("another member of shard {_0} was removed at the same time")]
    ConcurrentRemoval(ShardId),
    #[display("no slots specified")]
    NoSlots,
    #[display("a slot is specified more than once")]
    DuplicateSlots,
    #[display("slot {slot} is owned by shard {shard}")]
    SlotAlreadyOwned { slot: Slot, shard: ShardId },
    #[display("slot {slot} is not owned by shard {shard}")]
    SlotNotOwned { slot: Slot, shard: ShardId },
    #[display("slot {slot} is part of migration {job}")]
    SlotMigrating { slot: Slot, job: JobId },
    #[display(
        "slot {_0} has moved, and cannot move again before the standby sites have it; see \
         `cluster-cli site list` and `cluster-cli site release`"
    )]
    SlotRetained(Slot),
    #[display("{_0}")]
    InvalidVoters(String),
    #[display("shard {_0} is both source and target")]
    SameShard(ShardId),
    #[display("shard {_0} has no members")]
    EmptyShard(ShardId),
    #[display("a different migration with ID {_0} already exists")]
    JobExists(JobId),
    #[display("unknown migration {_0}")]
    UnknownJob(JobId),
    #[display("migration {job} {cause}")]
    InvalidStep { job: JobId, cause: InvalidTransition },
    #[display("migration {_0} has no outcome yet")]
    UndecidedJob(JobId),
    #[display("function version conflict: the current version is {version}")]
    FunctionVersionConflict { version: u64 },
    #[display("ACL version conflict: the current version is {version}")]
    UserVersionConflict { version: u64 },
    #[display("the names and rules of all users exceed the limit of {USERS_BYTES_MAX} bytes")]
    UsersTooLarge,
    #[display("the directive was changed at the same time")]
    SettingsConflict,
    #[display("the cluster's settings exceed the limit of {SETTINGS_BYTES_MAX} bytes")]
    SettingsTooLarge,
    #[display("the indexes were changed at the same time")]
    IndexConflict,
    #[display(
        "a cluster can have {INDEXES_MAX} indexes, whose definitions total {INDEXES_BYTES_MAX} bytes"
    )]
    TooManyIndexes,
    #[display(
        "the dictionaries of a cluster are limited to {DICTIONARIES_BYTES_MAX} bytes in total"
    )]
    DictionariesTooLarge,
    #[display("the feeds were changed at the same time")]
    FeedConflict,
    #[display("another recovery has completed generation {generation}")]
    GenerationConflict { generation: u64 },
    #[display("the colocation rule for {_0} is being changed")]
    ColocationPending(Scope),
    #[display("it overlaps the colocation rule for {_0}")]
    RuleOverlap(Scope),
    #[display("a cluster can have {RULES_MAX} colocation rules")]
    TooManyRules,
    #[display("migration {_0} has not finished")]
    MigrationInProgress(JobId),
    #[display("node {_0} has joined in the meantime")]
    UnpreparedNode(NodeId),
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

impl core::error::Error for ChangeError {}
