//! The cluster bootstrap plan, which `cluster-cli create` sends to every node.
//!
//! `CLUSTER FORM` carries it as JSON:
//!
//! ```json
//! {"format": 1, "cluster_id": "40 hex", "cluster_version": 2, "secret": "hex",
//!  "nodes": [{"id": "40 hex", "host": "127.0.0.1", "port": 7000,
//!             "bus_port": 17000, "shard": "40 hex"}],
//!  "shards": [{"id": "40 hex", "slots": [[0, 16383]], "members": ["40 hex"]}],
//!  "topology_voters": ["40 hex"]}
//! ```
//!
//! In transit the plan is encrypted for its recipient; see [`PlanKey`].
//!
//! Order is significant: the first node bootstraps the topology group (the Raft group that stores
//! cluster metadata), and the first member of each shard bootstraps that shard's group. The plan
//! contains the cluster bus secret, which is never stored in the replicated topology; see
//! [`Plan::without_secret`].

mod error;
mod invitation;
mod planner;
mod sealed;
mod voters;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::fmt;

use quoris_types::{SLOT_COUNT, SlotRange};
use serde::{Deserialize, Serialize};

pub use error::{PlanError, PlanWarning};
pub use invitation::Invitee;
pub use planner::{PlanOptions, split_slots_evenly};
pub use sealed::PlanKey;
pub use voters::{choose_voters, revise_voters};

use crate::id::{ClusterId, NodeId, ShardId};
use crate::node::Node;
use crate::site::Site;
use crate::slot_map::SlotMap;

/// A shard has at most this many members.
pub const SHARD_MEMBERS_MAX: usize = 5;

/// The topology group has at most this many voters.
pub const TOPOLOGY_VOTERS_MAX: usize = 5;

/// The complete initial configuration of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Always [`Plan::FORMAT`].
    pub format: u32,
    pub cluster_id: ClusterId,
    /// The version at which a new cluster starts, or the current one in an invitation.
    #[serde(default = "crate::version::first", skip_serializing_if = "crate::version::is_first")]
    pub cluster_version: u32,
    /// The shared secret that authenticates nodes on the cluster bus.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Secret>,
    /// Whether the bus uses TLS unless configured otherwise.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_encrypted: bool,
    /// All nodes. The first one bootstraps the topology group.
    pub nodes: Vec<Node>,
    /// All shards. The first member of each bootstraps its group.
    pub shards: Vec<PlannedShard>,
    /// The nodes that vote in the topology group; the others are learners.
    pub topology_voters: Vec<NodeId>,
    /// Set if the plan is an invitation to join a running cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invitee: Option<Invitee>,
}

/// One shard of a [`Plan`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedShard {
    pub id: ShardId,
    pub slots: Vec<SlotRange>,
    /// Its nodes in all sites, starting with the intended first leader.
    pub members: Vec<NodeId>,
}

/// A string that is redacted in `Debug` output, so that it cannot reach a log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl Secret {
    /// Creates a cluster secret by hex-encoding random bytes.
    pub fn from_random(random: [u8; 32]) -> Self {
        Self(hex::encode(random))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

impl Plan {
    /// The version of the JSON form, which `INFO cluster` reports as `quoris_plan_format`.
    pub const FORMAT: u32 = 1;

    /// Reads the JSON form and validates it.
    ///
    /// # Errors
    /// Returns an error if the JSON is malformed or the plan is invalid.
    pub fn from_json(json: &[u8]) -> Result<Self, PlanError> {
        let invalid = |error| PlanError::Json(format!("{error}"));
        // The format decides which fields are known, so it is checked first.
        let fields: serde_json::Value = serde_json::from_slice(json).map_err(invalid)?;
        if let Some(format) = fields["format"].as_u64().filter(|it| *it != u64::from(Self::FORMAT))
        {
            return Err(PlanError::Format(format));
        }
        let plan: Self = serde_json::from_slice(json).map_err(invalid)?;
        plan.validate()?;
        Ok(plan)
    }

    /// Serializes the plan as single-line JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all map keys are strings")
    }

    /// Returns a copy that is safe to store in the replicated log.
    #[must_use]
    pub fn without_secret(&self) -> Self {
        Self { secret: None, ..self.clone() }
    }

    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The site of the topology voters.
    pub fn primary_site(&self) -> Site {
        let voter = self.topology_voters.first().and_then(|voter| self.node(*voter));
        voter.map(|voter| voter.site.clone()).unwrap_or_default()
    }

    /// Checks that every node is in exactly one shard, every slot is assigned once, IDs and
    /// addresses are unique, and all voters are nodes of the plan. Returns warnings for the
    /// operator.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn validate(&self) -> Result<Vec<PlanWarning>, PlanError> {
        self.check_nodes()?;
        self.check_members()?;
        self.check_slots()?;
        self.check_voters()?;
        self.check_invitee()?;
        Ok(self.shards.iter().flat_map(|shard| self.shard_warnings(shard)).collect())
    }

    fn check_nodes(&self) -> Result<(), PlanError> {
        if self.nodes.is_empty() {
            return Err(PlanError::NoNodes);
        }
        let mut raft_ids = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for node in &self.nodes {
            match raft_ids.insert(node.id.raft_id(), node.id) {
                Some(other) if other == node.id => return Err(PlanError::DuplicateNode(node.id)),
                Some(other) => return Err(PlanError::RaftIdCollision(other, node.id)),
                None => {}
            }
            let is_single_node = self.nodes.len() == 1;
            let address = node.address();
            let result =
                if is_single_node { address.check_allowing_empty_host() } else { address.check() };
            result.map_err(|error| PlanError::InvalidAddress(node.id, error))?;
            // In a running cluster, a node may reuse the address of a former node.
            if self.invitee.is_some() {
                continue;
            }
            for port in [node.port, node.tls_port, node.bus_port] {
                let previous = addresses.insert((&node.host, port), node.id);
                if let Some(other) = previous.filter(|other| port != 0 && *other != node.id) {
                    let address = format!("{}:{port}", node.host);
                    return Err(PlanError::DuplicateAddress { address, nodes: [other, node.id] });
                }
            }
        }
        Ok(())
    }

    fn check_members(&self) -> Result<(), PlanError> {
        match self.shards.len() {
            0 => return Err(PlanError::NoShards),
            count if count > SLOT_COUNT => {
                return Err(PlanError::TooManyShards(count));
            }
            _ => {}
        }
        let nodes = self.nodes.iter().map(|node| (node.id, node)).collect();
        let primary_site = self.primary_site();
        let mut shards = BTreeSet::new();
        let mut seen_members = BTreeSet::new();
        for shard in &self.shards {
            if !shards.insert(shard.id) {
                return Err(PlanError::DuplicateShard(shard.id));
            }
            check_shard_members(shard, &nodes, &primary_site, &mut seen_members)?;
        }
        match self.nodes.iter().find(|node| !seen_members.contains(&node.id)) {
            Some(node) => Err(PlanError::NodeWithoutShard(node.id)),
            None => Ok(()),
        }
    }

    fn check_slots(&self) -> Result<(), PlanError> {
        let mut map = SlotMap::default();
        for (index, shard) in self.shards.iter().enumerate() {
            for slot in shard.slots.iter().flat_map(|range| range.slots()) {
                if let Some(owner) = map.owner(slot) {
                    let shards = [self.shards[owner].id, shard.id];
                    return Err(PlanError::DuplicateSlot { slot, shards });
                }
                map.set(slot, Some(index));
            }
        }
        let mut uncovered = SlotRange::ALL.slots().filter(|slot| map.owner(*slot).is_none());
        match uncovered.next().filter(|_| self.invitee.is_none()) {
            Some(first) => {
                Err(PlanError::UncoveredSlots { first, count: 1 + uncovered.count() as u16 })
            }
            None => Ok(()),
        }
    }

    fn check_voters(&self) -> Result<(), PlanError> {
        let site = self.primary_site();
        check_voters(&self.topology_voters, |id| self.node(id).is_some_and(|it| it.site == site))?;
        let first = self.nodes[0].id;
        if self.invitee.is_none() && !self.topology_voters.contains(&first) {
            return Err(PlanError::FirstNodeMustVote(first));
        }
        Ok(())
    }

    fn check_invitee(&self) -> Result<(), PlanError> {
        let Some(invitee) = &self.invitee else { return Ok(()) };
        if self.node(invitee.node).is_none() {
            return Err(PlanError::UnknownInvitee(invitee.node));
        }
        invitee.seed().map(drop).ok_or(PlanError::InvalidSeed)
    }

    fn shard_warnings(&self, shard: &PlannedShard) -> Vec<PlanWarning> {
        let member_count = shard.members.len();
        let mut warnings = vec![];
        if member_count.is_multiple_of(2) {
            warnings.push(PlanWarning::EvenShard { shard: shard.id, members: member_count });
        }
        let mut per_host: BTreeMap<&str, usize> = BTreeMap::new();
        for node in shard.members.iter().filter_map(|id| self.node(*id)) {
            *per_host.entry(&node.host).or_default() += 1;
        }
        let critical_host = per_host
            .into_iter()
            .find(|(_, count)| member_count > 1 && member_count - count <= member_count / 2);
        if let Some((host, _)) = critical_host {
            warnings.push(PlanWarning::HostHoldsMajority { shard: shard.id, host: host.into() });
        }
        warnings
    }
}

/// Validates one shard's members. `seen_members` accumulates across shards.
fn check_shard_members(
    planned: &PlannedShard,
    nodes: &BTreeMap<NodeId, &Node>,
    primary_site: &Site,
    seen_members: &mut BTreeSet<NodeId>,
) -> Result<(), PlanError> {
    let shard = planned.id;
    let is_primary = |id: &&NodeId| nodes.get(id).is_none_or(|node| node.site == *primary_site);
    match planned.members.iter().filter(is_primary).count() {
        0 => return Err(PlanError::EmptyShard(shard)),
        1..=SHARD_MEMBERS_MAX => {}
        members => return Err(PlanError::TooManyMembers { shard, members }),
    }
    for &node in &planned.members {
        match nodes.get(&node) {
            None => return Err(PlanError::UnknownMember { shard, node }),
            Some(record) if record.shard != shard => {
                return Err(PlanError::MemberOfOtherShard { shard, node });
            }
            Some(_) if !seen_members.insert(node) => {
                return Err(PlanError::DuplicateMember { shard, node });
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Validates topology voters. Also used for [`SetVoters`](crate::Change::SetVoters).
pub(crate) fn check_voters(
    voters: &[NodeId],
    is_known: impl Fn(NodeId) -> bool,
) -> Result<(), PlanError> {
    if voters.is_empty() || voters.len() > TOPOLOGY_VOTERS_MAX {
        return Err(PlanError::VoterCount(voters.len()));
    }
    let mut seen = BTreeSet::new();
    for &voter in voters {
        if !is_known(voter) {
            return Err(PlanError::UnknownVoter(voter));
        }
        if !seen.insert(voter) {
            return Err(PlanError::DuplicateVoter(voter));
        }
    }
    Ok(())
}
