//! `CLUSTER SLOTS`: ranges with the nodes that serve them.
//!
//! In the protocol an entry is `[start, end, node, node…]` with the master first, and a node is
//! `[endpoint or null, port, id, metadata]`. The metadata map holds the addresses that are not
//! already given as the endpoint, and the zone.

use alloc::vec::Vec;

use quoris_types::SlotRange;

use super::{Liveness, View};
use crate::id::NodeId;
use crate::node::{EndpointType, Node};

/// A slot range and the nodes that serve it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotsEntry<'a> {
    pub range: SlotRange,
    /// The master, followed by its replicas.
    pub nodes: Vec<SlotsNode<'a>>,
}

/// One node of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotsNode<'a> {
    /// The host that clients should connect to. `None` is encoded as null.
    pub endpoint: Option<&'a str>,
    /// The TLS or plaintext port, matching the client's connection.
    pub port: u16,
    pub id: NodeId,
    /// `ip` and `hostname`, unless used as the endpoint, and `availability-zone`.
    pub metadata: Vec<(&'static str, &'a str)>,
}

impl<'a> View<'a> {
    /// Returns the entries of `CLUSTER SLOTS` in slot order. As in Redis, replicas that have failed
    /// or have no data yet are omitted. So are those of other sites.
    pub fn slots(&self) -> Vec<SlotsEntry<'a>> {
        let entries = self.topology.slot_ranges().filter_map(|(range, shard)| {
            let master = self.master_of(shard)?;
            let replicas = self.replicas_of(shard).filter(|replica| self.can_serve(replica));
            let nodes = core::iter::once(master).chain(replicas);
            Some(SlotsEntry { range, nodes: nodes.map(|node| self.slots_node(node)).collect() })
        });
        entries.collect()
    }

    fn can_serve(&self, replica: &Node) -> bool {
        let health = self.health_of(replica);
        let is_local = self.topology.node(self.myself).is_none_or(|it| it.site == replica.site);
        is_local && health.liveness != Liveness::Failed && health.offset != 0
    }

    fn slots_node(&self, node: &'a Node) -> SlotsNode<'a> {
        let endpoint = match self.preferred {
            EndpointType::UnknownEndpoint => None,
            preferred => Some(node.endpoint(preferred)),
        };
        let mut metadata = Vec::new();
        if self.preferred != EndpointType::Ip {
            metadata.push(("ip", node.host.as_str()));
        }
        if self.preferred != EndpointType::Hostname {
            metadata.extend(node.announced_hostname().map(|hostname| ("hostname", hostname)));
        }
        metadata.extend(node.zone.as_deref().map(|zone| ("availability-zone", zone)));
        SlotsNode { endpoint, port: node.client_port(self.tls), id: node.id, metadata }
    }
}
