//! Routes a command by its hash slot.
//!
//! Invariant: a node never redirects a client to itself, which would make the client loop forever.
//! That could otherwise happen when a node has just lost leadership or has not yet noticed its
//! election. In that case the leader is reported as unknown.
//!
//! Routing uses only the cluster *topology*. The shard's own log decides whether it owns the slot
//! or is still handing it over or receiving it; see [`migration`](crate::migration).

use alloc::string::{String, ToString};

use derive_more::Display;
use quoris_types::Slot;

use crate::id::NodeId;
use crate::leaders::LeaderHints;
use crate::node::{EndpointType, Node};
use crate::topology::{Shard, Topology};

/// The routing decision for a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// Execute the command on this node.
    Local,
    /// Redirect the client. The target is never this node.
    Moved {
        /// The host advertised to clients, which may be `?` or empty.
        host: String,
        port: u16,
    },
    /// The shard has no known leader. Hold the command briefly.
    LeaderUnknown,
    /// Reply with this `CLUSTERDOWN` error.
    Down(String),
}

/// The cause of a `CLUSTERDOWN` error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
pub enum Down {
    /// No shard owns the slot.
    #[display("CLUSTERDOWN Hash slot not served")]
    SlotNotServed,
    /// Some slot has no owner, and `cluster-require-full-coverage` is on.
    #[display("CLUSTERDOWN The cluster is down")]
    Cluster,
}

/// Routes commands for one node and one client transport. Created once per event loop iteration.
#[derive(Debug, Clone, Copy)]
pub struct Routing<'a> {
    topology: &'a Topology,
    /// Leader notifications that may be newer than the topology.
    hints: &'a LeaderHints,
    myself: Option<&'a Node>,
    endpoint_type: EndpointType,
    is_tls: bool,
    is_down: bool,
}

impl<'a> Routing<'a> {
    /// Creates a router for the node `myself`. `is_tls` selects the port that redirects advertise.
    pub fn new(
        topology: &'a Topology,
        hints: &'a LeaderHints,
        myself: NodeId,
        endpoint_type: EndpointType,
        is_tls: bool,
    ) -> Self {
        let myself = topology.node(myself);
        Self { topology, hints, myself, endpoint_type, is_tls, is_down: false }
    }

    /// Rejects every command while `down` is true. Used with `cluster-require-full-coverage` when a
    /// slot has no owner.
    #[must_use]
    pub fn down_if(self, down: bool) -> Self {
        Self { is_down: down, ..self }
    }

    /// Routes a command for `slot`. `is_leader` is true if this node leads its own shard.
    /// `readonly` is true if the connection is in `READONLY` mode *and* the command is read-only.
    pub fn route(&self, slot: Slot, is_leader: bool, readonly: bool) -> Route {
        let Some(owner) = self.topology.shard_of(slot) else {
            return Route::Down(Down::SlotNotServed.to_string());
        };
        if self.is_down {
            return Route::Down(Down::Cluster.to_string());
        }
        let is_own_shard = self.myself.is_some_and(|node| node.shard == owner.id);
        if is_own_shard && (is_leader || readonly) { Route::Local } else { self.redirect(owner) }
    }

    fn redirect(&self, owner: &Shard) -> Route {
        let leader = self.hints.leader_of(owner).and_then(|leader| self.topology.node(leader));
        match leader.filter(|leader| !self.is_myself(leader)) {
            Some(leader) => Route::Moved {
                host: leader.endpoint(self.endpoint_type).into(),
                port: leader.client_port(self.is_tls),
            },
            None => Route::LeaderUnknown,
        }
    }

    /// Compares by ID and by address. A peer recorded at this node's address has moved and not yet
    /// announced its new one.
    fn is_myself(&self, other: &Node) -> bool {
        self.myself.is_some_and(|myself| {
            let port = |node: &Node| node.client_port(self.is_tls);
            myself.id == other.id || (myself.host == other.host && port(myself) == port(other))
        })
    }
}
