//! Builds the bootstrap [`Plan`] of a cluster (its initial nodes, shards and slots) from a list of
//! empty nodes.
//!
//! Members of one shard are placed on different hosts where possible. Nodes are grouped by host and
//! assigned to shards round-robin, so a host with `n` nodes has at most `ceil(n / s)` members in
//! any of `s` shards, which is optimal. Each shard's first leader is then chosen on the host that
//! has the fewest leaders so far.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quoris_types::{SLOT_COUNT, SlotRange};

use crate::id::{ClusterId, NodeId, ShardId};
use crate::node::{Address, Node};
use crate::plan::{Plan, PlanError, PlannedShard, SHARD_MEMBERS_MAX, Secret, choose_voters};
use crate::site::Site;

/// Parameters of [`Plan::new`].
pub struct PlanOptions<'a> {
    pub cluster_id: ClusterId,
    /// The shared secret that authenticates nodes on the cluster bus.
    pub secret: Option<Secret>,
    /// Followers per shard; 2 makes shards of three.
    pub replicas_per_shard: usize,
    /// Generates a random ID for each shard; this crate has no source of randomness.
    pub new_shard_id: &'a mut dyn FnMut() -> ShardId,
}

impl Plan {
    /// Plans a cluster like `redis-cli --cluster create`: equal slot ranges in order, with the
    /// first listed nodes preferred as leaders.
    ///
    /// # Errors
    /// Returns an error if the nodes cannot be split into whole shards, or if an ID or address is
    /// invalid or duplicated.
    pub fn new(nodes: Vec<(NodeId, Address)>, options: PlanOptions<'_>) -> Result<Self, PlanError> {
        let per_shard = 1 + options.replicas_per_shard;
        let shard_count = shard_count(nodes.len(), per_shard)?;
        let assignment = assign_to_shards(&nodes, shard_count);
        let shard_ids: Vec<ShardId> = (0..shard_count).map(|_| (options.new_shard_id)()).collect();
        let shards = shard_ids.iter().zip(split_slots_evenly(shard_count)).zip(&assignment);
        let shards = shards
            .map(|((id, slots), indexes)| PlannedShard {
                id: *id,
                slots: [slots].into(),
                members: indexes.iter().map(|index| nodes[*index].0).collect(),
            })
            .collect();
        let shard_index_of = |index| assignment.iter().position(|indexes| indexes.contains(&index));
        let nodes = nodes.into_iter().enumerate().map(|(index, (id, address))| {
            let shard =
                shard_ids[shard_index_of(index).expect("every node was assigned to a shard")];
            Node::new(id, shard, address)
        });
        let mut plan = Self {
            format: Plan::FORMAT,
            cluster_id: options.cluster_id,
            cluster_version: quoris_types::version::NEWEST,
            secret: options.secret,
            is_encrypted: true,
            nodes: nodes.collect(),
            shards,
            topology_voters: Vec::new(),
            invitee: None,
        };
        plan.topology_voters = choose_voters(&plan.nodes);
        plan.validate()?;
        Ok(plan)
    }

    /// Returns the plan of a new node: a cluster with one shard and one member. The host may be
    /// empty.
    ///
    /// # Errors
    /// Returns an error if the address is invalid.
    pub fn single_node(
        cluster_id: ClusterId,
        node: NodeId,
        shard: ShardId,
        address: Address,
    ) -> Result<Self, PlanError> {
        let options = PlanOptions {
            cluster_id,
            secret: None,
            replicas_per_shard: 0,
            new_shard_id: &mut || shard,
        };
        Self::new([(node, address)].into(), options)
    }
}

impl Node {
    pub fn new(id: NodeId, shard: ShardId, address: Address) -> Self {
        let Address { host, hostname, port, bus_port, tls_port, zone } = address;
        Self { id, host, hostname, port, bus_port, tls_port, zone, shard, site: Site::default() }
    }
}

fn shard_count(nodes: usize, per_shard: usize) -> Result<usize, PlanError> {
    if nodes == 0 {
        return Err(PlanError::NoNodes);
    }
    if per_shard > SHARD_MEMBERS_MAX {
        return Err(PlanError::TooManyReplicas(per_shard - 1));
    }
    if nodes < per_shard {
        return Err(PlanError::TooFewNodes { nodes, per_shard });
    }
    if !nodes.is_multiple_of(per_shard) {
        return Err(PlanError::UnevenNodes { nodes, per_shard });
    }
    match nodes / per_shard {
        count if count > SLOT_COUNT => Err(PlanError::TooManyShards(count)),
        count => Ok(count),
    }
}

/// Splits all slots into `count` nearly equal ranges, rounding like `redis-cli`: 0-5460, 5461-10922
/// and 10923-16383 for three.
pub fn split_slots_evenly(count: usize) -> Vec<SlotRange> {
    let total = SLOT_COUNT;
    assert!((1..=total).contains(&count), "the shard count must be between 1 and the slot count");
    let start = |index: usize| (2 * index * total + count) / (2 * count);
    (0..count)
        .map(|index| SlotRange::new(start(index) as u16, (start(index + 1) - 1) as u16))
        .collect::<Result<_, _>>()
        .expect("each range has at least one slot")
}

/// Returns the node indexes of each shard, starting with its first leader.
fn assign_to_shards(nodes: &[(NodeId, Address)], shard_count: usize) -> Vec<Vec<usize>> {
    let mut hosts: Vec<(&str, Vec<usize>)> = Vec::new();
    for (index, (_, address)) in nodes.iter().enumerate() {
        match hosts.iter_mut().find(|(host, _)| *host == address.host) {
            Some((_, indexes)) => indexes.push(index),
            None => hosts.push((&address.host, [index].into())),
        }
    }
    let mut assignment = alloc::vec![Vec::new(); shard_count];
    for (position, index) in hosts.into_iter().flat_map(|(_, indexes)| indexes).enumerate() {
        assignment[position % shard_count].push(index);
    }
    let mut leaders_per_host: BTreeMap<&str, usize> = BTreeMap::new();
    for indexes in &mut assignment {
        let host = |index: usize| nodes[index].1.host.as_str();
        let leader_count = |index: usize| leaders_per_host.get(host(index)).copied().unwrap_or(0);
        let leader_position = (0..indexes.len())
            .min_by_key(|candidate| leader_count(indexes[*candidate]))
            .expect("every shard was assigned a node");
        *leaders_per_host.entry(host(indexes[leader_position])).or_default() += 1;
        indexes[..=leader_position].rotate_right(1);
    }
    assignment
}
