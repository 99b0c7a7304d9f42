//! The replicated cluster state (nodes, shards, slot ownership, migration jobs, function libraries,
//! ACL users, settings, search indexes, change feeds and colocation rules) and its accessors.
//!
//! These invariants are checked when a snapshot is decoded, and in debug builds after a change:
//!
//! - A node is a replica of exactly the shard that its record names: a member if it is in the primary
//!   site, and otherwise a standby.
//! - Every owner in the slot map is in the shard list.
//! - Every shard has members, and its leader is one of its replicas.
//! - No slot is part of two migrations, and only its migration changes its owner.
//! - No shard's function version is newer than the cluster's.
//! - No removed node is listed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use quoris_types::colocation::Colocation;
use quoris_types::feed::Feeds;
use quoris_types::{Epoch, Slot, SlotRange, Term};
use serde::{Deserialize, Serialize};

use crate::colocation::ColocationReport;
use crate::departure::Departure;
use crate::functions::Functions;
use crate::id::{ClusterId, JobId, NodeId, ShardId};
use crate::indexes::Indexes;
use crate::migration::Migration;
use crate::node::{Address, Node};
use crate::plan::Plan;
use crate::recovery::{Fence, PoisonCommand};
use crate::settings::ClusterSettings;
use crate::site::Site;
use crate::slot_map::SlotMap;
use crate::users::Users;

/// The number of finished slot migration jobs kept as history.
pub const FINISHED_JOBS_MAX: usize = 64;

/// A shard's membership, leader and versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shard {
    pub id: ShardId,
    /// The desired voters, which are its nodes in the primary site, in the order in which they joined.
    pub members: Vec<NodeId>,
    /// Its nodes in the other sites. They vote or lead only while the primary site changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<NodeId>,
    /// The last leader that announced itself, if it is still a replica.
    pub leader: Option<NodeId>,
    /// The highest term in which a leader announced itself.
    pub term: Term,
    /// The cluster's epoch when this shard's leader or slots last changed.
    pub config_epoch: Epoch,
    /// The version of the [function libraries](Topology::functions) that the shard has loaded; 0
    /// for none.
    pub function_version: u64,
    /// The last version of the [colocation rules](Topology::colocation) that the shard has reported.
    pub colocation: ColocationReport,
}

impl Shard {
    pub(crate) fn new(id: ShardId, members: Vec<NodeId>, config_epoch: Epoch) -> Self {
        Self {
            id,
            members,
            standbys: Vec::new(),
            leader: None,
            term: Term(0),
            config_epoch,
            function_version: 0,
            colocation: ColocationReport::default(),
        }
    }

    /// Iterates over the members and then the standbys.
    pub fn replicas(&self) -> impl DoubleEndedIterator<Item = NodeId> + Clone {
        self.members.iter().chain(&self.standbys).copied()
    }

    pub fn has_replica(&self, node: NodeId) -> bool {
        self.replicas().any(|replica| replica == node)
    }

    /// Returns the node to report as master: the leader or, if none is recorded, the first member,
    /// which bootstraps the group and is likely to be elected.
    pub fn nominal_leader(&self) -> Option<NodeId> {
        self.leader.or_else(|| self.members.first().copied())
    }

    /// Whether the shard has ever had a leader. Until then, it is unknown whether its first node
    /// will bootstrap the group.
    pub fn is_bootstrapped(&self) -> bool {
        self.term > Term(0)
    }
}

/// The state of the topology group, the cluster-wide Raft group: everything that all nodes agree
/// on.
///
/// Only [`Topology::apply`] modifies it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    /// `None` until the bootstrap plan has been applied.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) cluster_version: u32,
    pub(crate) epoch: Epoch,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    /// The IDs of permanently removed nodes.
    pub(crate) removed: BTreeSet<NodeId>,
    /// Recently removed or replaced nodes.
    pub(crate) departures: Vec<Departure>,
    pub(crate) shards: Vec<Shard>,
    pub(crate) primary_site: Site,
    pub(crate) slots: SlotMap,
    /// The desired voters of the topology group.
    pub(crate) voters: Vec<NodeId>,
    pub(crate) migrations: Vec<Migration>,
    pub(crate) finished: Vec<Migration>,
    pub(crate) functions: Option<Arc<Functions>>,
    pub(crate) users: Option<Arc<Users>>,
    pub(crate) settings: ClusterSettings,
    pub(crate) indexes: Arc<Indexes>,
    pub(crate) feeds: Arc<Feeds>,
    pub(crate) colocation: Colocation,
    /// The rules before the change whose keys are moving, if it can be undone.
    pub(crate) previous_colocation: Option<Colocation>,
    pub(crate) fence: Fence,
    pub(crate) recoveries: Vec<(u64, u64)>,
    pub(crate) lost_addresses: Vec<(NodeId, Address)>,
    pub(crate) skipped: Vec<PoisonCommand>,
}

impl Topology {
    /// Returns the empty state before the first change.
    pub fn unformed() -> Self {
        Self::default()
    }

    pub fn feeds(&self) -> &Feeds {
        &self.feeds
    }

    /// Builds the topology that a valid bootstrap plan describes. Shards get consecutive config
    /// epochs starting at 1, like the masters of a new Redis Cluster.
    pub fn from_plan(plan: &Plan) -> Self {
        let mut topology = Self::unformed();
        topology.cluster = Some(plan.cluster_id);
        topology.cluster_version = plan.cluster_version;
        topology.epoch = Epoch(plan.shards.len() as u64);
        topology.nodes = plan.nodes.iter().map(|node| (node.id, node.clone())).collect();
        topology.voters.clone_from(&plan.topology_voters);
        for (index, shard) in plan.shards.iter().enumerate() {
            topology.shards.push(Shard::new(
                shard.id,
                shard.members.clone(),
                Epoch(index as u64 + 1),
            ));
            for slot in shard.slots.iter().flat_map(|range| range.slots()) {
                topology.slots.set(slot, Some(index));
            }
        }
        topology.primary_site = plan.primary_site();
        topology.assign_roles(plan.primary_site());
        topology
    }

    /// Returns `None` until the cluster is formed.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Returns the number of client-visible changes; see [`Epoch`].
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Iterates over all nodes in ID order.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.nodes.values()
    }

    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id)
    }

    pub fn node_by_raft_id(&self, raft_id: u64) -> Option<&Node> {
        let (_, node) = self.nodes.range(NodeId::first_with_raft_id(raft_id)..).next()?;
        (node.id.raft_id() == raft_id).then_some(node)
    }

    /// Whether a node with this Raft ID was permanently removed. The ID is never reused, because a
    /// new node would not know the votes and acknowledgments of the old one.
    pub fn was_removed(&self, raft_id: u64) -> bool {
        let mut candidates = self.removed.range(NodeId::first_with_raft_id(raft_id)..);
        candidates.next().is_some_and(|node| node.raft_id() == raft_id)
    }

    /// Whether the cluster has, or has ever had, more than one node.
    pub fn has_had_peers(&self) -> bool {
        self.nodes.len() > 1 || !self.removed.is_empty()
    }

    /// All shards, in the order in which they joined.
    pub fn shards(&self) -> &[Shard] {
        &self.shards
    }

    pub fn shard(&self, id: ShardId) -> Option<&Shard> {
        self.shards.iter().find(|shard| shard.id == id)
    }

    /// Returns the shard that the node is a member of.
    pub fn shard_of_node(&self, node: NodeId) -> Option<&Shard> {
        self.shard(self.node(node)?.shard)
    }

    /// The shard that owns a slot, in constant time.
    pub fn shard_of(&self, slot: Slot) -> Option<&Shard> {
        self.slots.owner(slot).map(|index| &self.shards[index])
    }

    /// Iterates over the owned slot ranges and their owners, in slot order. Scans the whole slot
    /// map.
    pub fn slot_ranges(&self) -> impl Iterator<Item = (SlotRange, &Shard)> {
        self.slots.ranges().into_iter().map(|(range, index)| (range, &self.shards[index]))
    }

    /// Returns the slots of one shard. Scans the whole slot map.
    pub fn slots_of(&self, shard: ShardId) -> Vec<SlotRange> {
        let owned = self.slot_ranges().filter(|(_, owner)| owner.id == shard);
        owned.map(|(range, _)| range).collect()
    }

    /// Like [`Topology::slots_of`], as the first and the last slot of each range.
    pub fn slot_bounds(&self, shard: ShardId) -> Vec<u32> {
        let bounds = self.slots_of(shard).into_iter().flat_map(|it| [it.start(), it.end()]);
        bounds.map(|slot| slot.number().into()).collect()
    }

    pub fn assigned_slot_count(&self) -> u16 {
        self.slots.assigned_count()
    }

    /// Returns the desired voters of the topology group.
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// Returns the migration jobs that are running or still being cleaned up, oldest first.
    pub fn migrations(&self) -> &[Migration] {
        &self.migrations
    }

    /// Returns the last [`FINISHED_JOBS_MAX`] jobs that both shards have cleaned up after, oldest
    /// first.
    pub fn finished_migrations(&self) -> &[Migration] {
        &self.finished
    }

    /// Returns the cluster's function libraries, or `None` if they were never changed.
    pub fn functions(&self) -> Option<&Functions> {
        self.functions.as_deref()
    }

    /// Returns the version of the function libraries; 0 for none.
    pub fn function_version(&self) -> u64 {
        self.functions().map_or(0, |functions| functions.version)
    }

    /// Returns the directives that were set for the whole cluster.
    pub fn settings(&self) -> &ClusterSettings {
        &self.settings
    }

    /// Returns the definitions of the search indexes.
    pub fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    /// Returns the cluster's ACL users, or `None` if they were never changed.
    pub fn users(&self) -> Option<&Arc<Users>> {
        self.users.as_ref()
    }

    /// Returns the version of the ACL users; 0 for none.
    pub fn user_version(&self) -> u64 {
        self.users().map_or(0, |users| users.version)
    }

    /// Returns the migration job that currently locks the slot against other jobs.
    pub fn migration_of(&self, slot: Slot) -> Option<&Migration> {
        let mut active = self.migrations.iter().filter(|job| job.locks_slots());
        active.find(|job| job.slots.iter().any(|range| range.contains(slot)))
    }

    /// Returns the fence of the last completed recovery.
    pub fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Returns the generation and the Unix time in milliseconds of each completed recovery.
    pub fn recoveries(&self) -> &[(u64, u64)] {
        &self.recoveries
    }

    /// Returns the last addresses of the nodes that were most recently declared lost, at most
    /// [`LOST_ADDRESSES_MAX`](crate::recovery::LOST_ADDRESSES_MAX).
    pub fn lost_addresses(&self) -> &[(NodeId, Address)] {
        &self.lost_addresses
    }

    /// Returns the commands that replicas must not apply, oldest first.
    pub fn skipped_commands(&self) -> &[PoisonCommand] {
        &self.skipped
    }

    /// Looks up an active or finished job.
    pub fn migration(&self, id: JobId) -> Option<&Migration> {
        self.migrations.iter().chain(&self.finished).find(|job| job.id == id)
    }
}
