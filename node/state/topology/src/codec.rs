//! Binary encoding of topology changes and snapshots.
//!
//! ```text
//! byte 0     format version, 1
//! byte 1..   JSON: a Change, or a snapshot of the whole topology
//! ```
//!
//! The payload is JSON because it is small and rarely written, and because an operator repairing a
//! cluster can read it. An unknown field or variant is an error: a node that skipped part of an
//! entry would diverge from its peers. A new field or variant must therefore not be written before
//! [`Topology::cluster_version`] has reached the version that introduces it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use derive_more::Display;
use quoris_types::colocation::Colocation;
use quoris_types::feed::Feeds;
use quoris_types::{Epoch, SLOT_COUNT, SlotRange};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::change::Change;
use crate::departure::Departure;
use crate::functions::Functions;
use crate::id::{ClusterId, NodeId};
use crate::indexes::Indexes;
use crate::migration::{Migration, Phase};
use crate::node::{Address, Node};
use crate::recovery::{Fence, PoisonCommand};
use crate::settings::ClusterSettings;
use crate::site::Site;
use crate::slot_map::SlotMap;
use crate::topology::{FINISHED_JOBS_MAX, Shard, Topology};
use crate::users::Users;

/// The newest format that this release can read.
pub const FORMAT_VERSION: u8 = 1;

/// The maximum size of an encoded change that the decoder accepts.
pub const CHANGE_BYTES_MAX: usize = 4 << 20;

/// The maximum size of an encoded snapshot that the decoder accepts.
pub const SNAPSHOT_BYTES_MAX: usize = 64 << 20;

/// An error decoding a change or a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub enum DecodeError {
    /// The input is empty.
    #[display("decode topology: input is empty")]
    Empty,
    /// This release does not support the format version.
    #[display("decode topology: unsupported format {_0}; this release reads {FORMAT_VERSION}")]
    Version(u8),
    /// The input exceeds the size limit.
    #[display("decode topology: input is too large ({bytes} bytes)")]
    TooLong { bytes: usize },
    /// The payload is not valid JSON or does not match the schema.
    #[display("decode topology: {_0}")]
    Json(String),
    /// The snapshot violates an invariant, which the text describes.
    #[display("decode topology: {_0}")]
    Inconsistent(&'static str),
}

impl core::error::Error for DecodeError {}

fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = vec![FORMAT_VERSION];
    let json = serde_json::to_vec(value).expect("all map keys are strings");
    bytes.extend_from_slice(&json);
    bytes
}

fn decode<T: DeserializeOwned>(bytes: &[u8], bytes_max: usize) -> Result<T, DecodeError> {
    if bytes.len() > bytes_max {
        return Err(DecodeError::TooLong { bytes: bytes.len() });
    }
    match bytes.split_first() {
        None => Err(DecodeError::Empty),
        Some((&FORMAT_VERSION, json)) => {
            serde_json::from_slice(json).map_err(|error| DecodeError::Json(format!("{error}")))
        }
        Some((&version, _)) => Err(DecodeError::Version(version)),
    }
}

impl Change {
    /// Encodes the change as a log entry payload.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    /// Returns an error if the input is empty, too large, malformed or in an unsupported format.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode(bytes, CHANGE_BYTES_MAX)
    }
}

/// The serialized form of a [`Topology`], with the slot map stored as ranges.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TopologySnapshot {
    cluster: Option<ClusterId>,
    #[serde(default = "crate::version::first", skip_serializing_if = "crate::version::is_first")]
    cluster_version: u32,
    epoch: Epoch,
    nodes: Vec<Node>,
    /// The IDs of permanently removed nodes.
    removed: BTreeSet<NodeId>,
    departures: Vec<Departure>,
    shards: Vec<Shard>,
    #[serde(default, skip_serializing_if = "Site::is_initial")]
    primary_site: Site,
    /// Each slot range with the index of its owner in `shards`.
    slots: Vec<(SlotRange, usize)>,
    voters: Vec<NodeId>,
    migrations: Vec<Migration>,
    /// Recent migrations that both shards have cleaned up after.
    finished: Vec<Migration>,
    functions: Option<Functions>,
    users: Option<Users>,
    #[serde(default, skip_serializing_if = "ClusterSettings::is_empty")]
    settings: ClusterSettings,
    #[serde(default, skip_serializing_if = "Indexes::is_initial")]
    indexes: Indexes,
    #[serde(default, skip_serializing_if = "Feeds::is_initial")]
    feeds: Feeds,
    colocation: Colocation,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    previous_colocation: Option<Colocation>,
    fence: Fence,
    recoveries: Vec<(u64, u64)>,
    lost_addresses: Vec<(NodeId, Address)>,
    skipped: Vec<PoisonCommand>,
}

/// Serializes a topology as a string that holds its [snapshot](Topology::snapshot).
impl Serialize for Topology {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&String::from_utf8_lossy(&self.snapshot()))
    }
}

impl<'de> Deserialize<'de> for Topology {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::restore(String::deserialize(deserializer)?.as_bytes()).map_err(D::Error::custom)
    }
}

impl Topology {
    /// Serializes the whole topology. Equal topologies produce identical bytes.
    pub fn snapshot(&self) -> Vec<u8> {
        let snapshot = TopologySnapshot {
            cluster: self.cluster,
            cluster_version: self.cluster_version,
            epoch: self.epoch,
            nodes: self.nodes.values().cloned().collect(),
            removed: self.removed.clone(),
            departures: self.departures.clone(),
            shards: self.shards.clone(),
            primary_site: self.primary_site.clone(),
            slots: self.slots.ranges(),
            voters: self.voters.clone(),
            migrations: self.migrations.clone(),
            finished: self.finished.clone(),
            functions: self.functions().cloned(),
            users: self.users().map(|users| Users::clone(users)),
            settings: self.settings.clone(),
            indexes: self.indexes().clone(),
            feeds: self.feeds().clone(),
            colocation: self.colocation.clone(),
            previous_colocation: self.previous_colocation.clone(),
            fence: self.fence.clone(),
            recoveries: self.recoveries.clone(),
            lost_addresses: self.lost_addresses.clone(),
            skipped: self.skipped.clone(),
        };
        encode(&snapshot)
    }

    /// Decodes the output of [`snapshot`](Self::snapshot).
    ///
    /// # Errors
    /// Returns an error if the input cannot be decoded or the topology violates an invariant.
    pub fn restore(bytes: &[u8]) -> Result<Self, DecodeError> {
        let snapshot: TopologySnapshot = decode(bytes, SNAPSHOT_BYTES_MAX)?;
        if snapshot.shards.len() > SLOT_COUNT {
            return Err(DecodeError::Inconsistent("there are more shards than slots"));
        }
        let topology = Self {
            cluster: snapshot.cluster,
            cluster_version: snapshot.cluster_version,
            epoch: snapshot.epoch,
            slots: slot_map_from_ranges(&snapshot.slots, snapshot.shards.len())?,
            nodes: snapshot.nodes.into_iter().map(|node| (node.id, node)).collect(),
            removed: snapshot.removed,
            departures: snapshot.departures,
            shards: snapshot.shards,
            primary_site: snapshot.primary_site,
            voters: snapshot.voters,
            migrations: snapshot.migrations,
            finished: snapshot.finished,
            functions: snapshot.functions.map(Arc::new),
            users: snapshot.users.map(Arc::new),
            settings: snapshot.settings,
            indexes: Arc::new(snapshot.indexes),
            feeds: Arc::new(snapshot.feeds),
            colocation: snapshot.colocation,
            previous_colocation: snapshot.previous_colocation,
            fence: snapshot.fence,
            recoveries: snapshot.recoveries,
            lost_addresses: snapshot.lost_addresses,
            skipped: snapshot.skipped,
        };
        topology.check_invariants()?;
        Ok(topology)
    }

    pub(crate) fn check_invariants(&self) -> Result<(), DecodeError> {
        let require = |condition: bool, error: &'static str| {
            if condition { Ok(()) } else { Err(DecodeError::Inconsistent(error)) }
        };
        let mut shard_by_node = BTreeMap::new();
        let mut shards = BTreeSet::new();
        for shard in &self.shards {
            require(shards.insert(shard.id), "duplicate shard")?;
            require(!shard.members.is_empty(), "a shard has no members")?;
            for replica in shard.replicas() {
                require(
                    shard_by_node.insert(replica, shard.id).is_none(),
                    "a node belongs to two shards",
                )?;
                let has_own_role = self.is_standby(replica) == shard.standbys.contains(&replica);
                require(has_own_role, "the role of a node is not that of its site")?;
            }
            let is_replica = |leader| shard.has_replica(leader);
            require(shard.leader.is_none_or(is_replica), "a leader is not a member")?;
            let is_valid_version = shard.function_version <= self.function_version();
            require(is_valid_version, "a shard's function version is newer than the cluster's")?;
        }
        require(
            shard_by_node.len() == self.nodes.len(),
            "a member is unknown, or a node has no shard",
        )?;
        for node in self.nodes.values() {
            require(
                shard_by_node.get(&node.id) == Some(&node.shard),
                "a node is not a member of its own shard",
            )?;
        }
        let is_removed = |node: &NodeId| self.was_removed(node.raft_id());
        require(!self.nodes.keys().any(is_removed), "a removed node is still listed")?;
        let is_known = |voter| self.nodes.contains_key(voter);
        require(self.voters.iter().all(is_known), "a voter is unknown")?;
        require(!self.voters.iter().any(|it| self.is_standby(*it)), "a voter is a standby")?;
        require(self.finished.len() <= FINISHED_JOBS_MAX, "too many finished migrations")?;
        self.find_migration_inconsistency().map_or(Ok(()), |error| require(false, error))
    }

    fn find_migration_inconsistency(&self) -> Option<&'static str> {
        let mut migrating = SlotMap::default();
        for job in &self.migrations {
            // A shard can be removed once it has settled a canceled job.
            let sides = [(job.from, job.source_settled), (job.to, job.target_settled)];
            if sides.iter().any(|(shard, has_settled)| !has_settled && self.shard(*shard).is_none())
            {
                return Some("a migration has an unknown shard");
            }
            let owner = if job.phase == Phase::Moved { job.to } else { job.from };
            for slot in job.slots().filter(|_| job.locks_slots()) {
                if migrating.owner(slot).is_some() {
                    return Some("a slot is part of two migrations");
                }
                if self.shard_of(slot).is_none_or(|shard| shard.id != owner) {
                    return Some("a migrating slot has the wrong owner");
                }
                migrating.set(slot, Some(0));
            }
        }
        let is_settled = |job: &Migration| job.is_settled();
        let is_in_wrong_list =
            self.migrations.iter().any(is_settled) || !self.finished.iter().all(is_settled);
        is_in_wrong_list.then_some("a migration is in the wrong list")
    }
}

fn slot_map_from_ranges(
    ranges: &[(SlotRange, usize)],
    shard_count: usize,
) -> Result<SlotMap, DecodeError> {
    let mut map = SlotMap::default();
    for (range, index) in ranges {
        if *index >= shard_count {
            return Err(DecodeError::Inconsistent("a slot has an unknown owner"));
        }
        for slot in range.slots() {
            if map.owner(slot).is_some() {
                return Err(DecodeError::Inconsistent("a slot has two owners"));
            }
            map.set(slot, Some(*index));
        }
    }
    Ok(map)
}
