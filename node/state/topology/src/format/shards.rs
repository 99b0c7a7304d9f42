//! `CLUSTER SHARDS`: every shard with its slots and all its nodes.
//!
//! In the protocol a shard is the map `{slots: [start, end, start, end…],
//! nodes: [node…], id: id}` (the id as in Valkey 9.1, last) and a node is the map
//! that [`View::shard_node`] lists. If the shard has standbys in other sites, they follow as
//! `distant-nodes`.

use alloc::string::ToString;
use alloc::vec::Vec;

use quoris_types::SlotRange;

use super::{Field, Liveness, View};
use crate::id::ShardId;
use crate::node::Node;

/// One shard in the reply to `CLUSTER SHARDS`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardEntry {
    /// Empty if the shard owns no slots.
    pub slots: Vec<SlotRange>,
    /// The members, master first.
    pub nodes: Vec<ShardNode>,
    pub id: ShardId,
    /// The standbys that clients of this node should not use.
    pub distant_nodes: Vec<ShardNode>,
}

/// The fields of one node's map. Disabled ports are omitted.
pub type ShardNode = Vec<(&'static str, Field)>;

impl<'a> View<'a> {
    /// The shards of `CLUSTER SHARDS`, in the order in which they joined.
    pub fn shards(&self) -> Vec<ShardEntry> {
        let ranges: Vec<_> = self.topology.slot_ranges().collect();
        let entries = self.topology.shards().iter().map(|shard| {
            let owned = ranges.iter().filter(|(_, owner)| owner.id == shard.id);
            let master = self.master_of(shard).map(|node| self.shard_node(node, "master"));
            let replicas = self.replicas_of(shard).map(|node| self.shard_node(node, "replica"));
            let standbys = shard.standbys.iter().filter_map(|node| self.topology.node(*node));
            let distant = standbys.filter(|node| !self.is_listed(node));
            ShardEntry {
                slots: owned.map(|(range, _)| *range).collect(),
                nodes: master.into_iter().chain(replicas).collect(),
                id: shard.id,
                distant_nodes: distant.map(|node| self.shard_node(node, "replica")).collect(),
            }
        });
        entries.collect()
    }

    fn shard_node(&self, node: &'a Node, role: &'static str) -> ShardNode {
        let health = self.health_of(node);
        let state = match health.liveness {
            Liveness::Failed => "fail",
            _ if role == "replica" && health.offset == 0 => "loading",
            _ => "online",
        };
        let text = |value: &str| Field::Text(value.into());
        let mut fields = Vec::from([("id", Field::Text(node.id.to_string()))]);
        for (name, port) in [("port", node.port), ("tls-port", node.tls_port)] {
            if port != 0 {
                fields.push((name, Field::Integer(port.into())));
            }
        }
        fields.push(("ip", text(&node.host)));
        fields.push(("endpoint", text(node.endpoint(self.preferred))));
        fields.extend(node.announced_hostname().map(|hostname| ("hostname", text(hostname))));
        fields.push(("role", text(role)));
        fields.push(("replication-offset", Field::Integer(health.offset)));
        fields.push(("health", text(state)));
        fields.extend(node.zone.as_deref().map(|zone| ("availability-zone", text(zone))));
        fields.extend((!node.site.is_initial()).then(|| ("site", text(node.site.as_str()))));
        fields.extend(self.topology.is_standby(node.id).then(|| ("standby", text("yes"))));
        fields
    }
}
