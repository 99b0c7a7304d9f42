//! `CLUSTER SHARDS`: every shard with its slots and all its nodes.
//!
//! In the protocol a shard is the map `{slots: [start, end, start, end…],
//! nodes: [node…], id: id}` (the id as in Valkey 9.1, last) and a node is the map
//! that [`ShardNode::fields`] lists.

use alloc::string::ToString;
use alloc::vec::Vec;

use quoris_types::SlotRange;

use super::{Field, Liveness, View};
use crate::id::{NodeId, ShardId};
use crate::node::Node;

/// One shard in the reply to `CLUSTER SHARDS`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardEntry<'a> {
    /// Empty if the shard owns no slots.
    pub slots: Vec<SlotRange>,
    /// The members, master first.
    pub nodes: Vec<ShardNode<'a>>,
    pub id: ShardId,
}

/// One node of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardNode<'a> {
    pub id: NodeId,
    /// Port without TLS, 0 if it has none.
    pub port: u16,
    /// Port with TLS, 0 if it has none.
    pub tls_port: u16,
    /// The host that peers connect to.
    pub ip: &'a str,
    /// The host that clients should connect to.
    pub endpoint: &'a str,
    /// `cluster-announce-hostname`.
    pub hostname: Option<&'a str>,
    /// `master` or `replica`.
    pub role: &'static str,
    /// The applied log index.
    pub offset: u64,
    /// `online`, `loading` or `fail`.
    pub health: &'static str,
    /// `cluster-zone`, which Valkey calls the availability zone.
    pub zone: Option<&'a str>,
}

impl ShardNode<'_> {
    /// Returns the fields of the map reply. Disabled ports are omitted.
    pub fn fields(&self) -> Vec<(&'static str, Field)> {
        let text = |value: &str| Field::Text(value.into());
        let mut fields = Vec::from([("id", Field::Text(self.id.to_string()))]);
        for (name, port) in [("port", self.port), ("tls-port", self.tls_port)] {
            if port != 0 {
                fields.push((name, Field::Integer(port.into())));
            }
        }
        fields.push(("ip", text(self.ip)));
        fields.push(("endpoint", text(self.endpoint)));
        fields.extend(self.hostname.map(|hostname| ("hostname", text(hostname))));
        fields.push(("role", text(self.role)));
        fields.push(("replication-offset", Field::Integer(self.offset)));
        fields.push(("health", text(self.health)));
        fields.extend(self.zone.map(|zone| ("availability-zone", text(zone))));
        fields
    }
}

impl<'a> View<'a> {
    /// The shards of `CLUSTER SHARDS`, in the order in which they joined.
    pub fn shards(&self) -> Vec<ShardEntry<'a>> {
        let ranges: Vec<_> = self.topology.slot_ranges().collect();
        let entries = self.topology.shards().iter().map(|shard| {
            let owned = ranges.iter().filter(|(_, owner)| owner.id == shard.id);
            let master = self.master_of(shard).map(|node| self.shard_node(node, "master"));
            let replicas = self.replicas_of(shard).map(|node| self.shard_node(node, "replica"));
            ShardEntry {
                slots: owned.map(|(range, _)| *range).collect(),
                nodes: master.into_iter().chain(replicas).collect(),
                id: shard.id,
            }
        });
        entries.collect()
    }

    fn shard_node(&self, node: &'a Node, role: &'static str) -> ShardNode<'a> {
        let health = self.health_of(node);
        ShardNode {
            id: node.id,
            port: node.port,
            tls_port: node.tls_port,
            ip: &node.host,
            endpoint: node.endpoint(self.preferred),
            hostname: node.announced_hostname(),
            role,
            offset: health.offset,
            health: match health.liveness {
                Liveness::Failed => "fail",
                _ if role == "replica" && health.offset == 0 => "loading",
                _ => "online",
            },
            zone: node.zone.as_deref(),
        }
    }
}
