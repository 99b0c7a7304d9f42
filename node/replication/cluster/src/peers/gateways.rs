//! The standalone and Sentinel ports of all nodes, as reported in pings.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;

use quoris_topology::NodeId;
use serde::{Deserialize, Serialize};

/// A plaintext and a TLS port; 0 means disabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortPair {
    pub plain: u16,
    pub tls: u16,
}

impl PortPair {
    /// Returns the port for a client that does or does not use TLS, or else the other one.
    pub fn for_client(self, uses_tls: bool) -> Option<u16> {
        let ports = if uses_tls { [self.tls, self.plain] } else { [self.plain, self.tls] };
        ports.into_iter().find(|port| *port != 0)
    }
}

/// A node's standalone and Sentinel ports, and the readiness of its standalone port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayStatus {
    pub standalone: PortPair,
    pub replica: PortPair,
    pub sentinel: PortPair,
    /// Since when its standalone port has been ready, in Unix milliseconds by its own clock.
    pub ready_since_ms: Option<u64>,
    /// The newest Sentinel master that it knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master: Option<MasterTerm>,
    /// The successor that it proposes, while that master is not ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vote: Option<NodeId>,
}

/// A choice of the Sentinel master. The greatest one prevails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MasterTerm {
    pub epoch: u64,
    /// Within an epoch, a node that has just restarted does not displace the master.
    pub ready_since_ms: Reverse<Option<u64>>,
    pub node: NodeId,
}

/// The last known status of each node that has such ports.
#[derive(Debug, Default)]
pub struct Gateways {
    local: Cell<Option<GatewayStatus>>,
    peers: RefCell<BTreeMap<NodeId, GatewayStatus>>,
}

impl Gateways {
    pub fn local(&self) -> Option<GatewayStatus> {
        self.local.get()
    }

    pub fn of_peer(&self, node: NodeId) -> Option<GatewayStatus> {
        self.peers.borrow().get(&node).copied()
    }

    /// Whether some peer has a Sentinel port.
    pub fn has_sentinel_peer(&self) -> bool {
        self.peers.borrow().values().any(|status| status.sentinel != PortPair::default())
    }

    /// Returns whether the status has changed.
    pub(crate) fn set_local(&self, status: GatewayStatus) -> bool {
        self.local.replace(Some(status)) != Some(status)
    }

    pub(crate) fn set_peer(&self, node: NodeId, status: Option<GatewayStatus>) {
        let mut peers = self.peers.borrow_mut();
        match status {
            Some(status) => peers.insert(node, status),
            None => peers.remove(&node),
        };
    }

    pub(crate) fn retain_peers(&self, is_member: impl Fn(NodeId) -> bool) {
        self.peers.borrow_mut().retain(|node, _| is_member(*node));
    }
}
