//! Routes commands by slot, using the local topology and the node's membership state.

use quoris_consensus::RaftId;
use quoris_topology::{Routing, SLOT_COUNT, Slot};

use super::Cluster;

/// The routing decision for a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// Execute the command on this node.
    Local,
    /// Redirect the client. The target is never this node.
    Moved {
        /// The host advertised to clients.
        host: String,
        port: u16,
    },
    /// The shard has no known leader. Hold the command briefly.
    LeaderUnknown,
    /// Reply with this `CLUSTERDOWN` error.
    Down(String),
}

impl Cluster {
    /// Caches whether the cluster is down because `cluster-require-full-coverage` is set and a slot
    /// has no owner. Counting slots is too slow to do per request.
    pub(super) fn update_coverage(&self) {
        let is_complete = usize::from(self.topology.borrow().assigned_slot_count()) == SLOT_COUNT;
        self.is_down.set(self.options().require_full_coverage && !is_complete);
    }

    /// Whether there is one shard, so that commands may have keys of different slots.
    pub fn is_single_shard(&self) -> bool {
        self.topology.borrow().shards().len() == 1
    }

    /// Whether this node's shard owns the slot.
    pub fn owns(&self, slot: Slot) -> bool {
        let topology = self.topology.borrow();
        let own_shard = topology.node(self.bootstrap_config.node_id()).map(|node| node.shard);
        let owner = topology.shard_of(slot).map(|shard| shard.id);
        owner.is_some()
            && owner == own_shard
            && !self.is_down.get()
            && self.membership_error().is_none()
    }

    /// Routes a command for `slot`. `is_leader` is true if this node leads its own shard.
    /// `readonly` is true if the connection is in `READONLY` mode and the command is read-only.
    /// `tls` selects the port in redirects.
    pub fn route(&self, slot: Slot, is_leader: bool, readonly: bool, tls: bool) -> Route {
        if let Some(error) = self.membership_error() {
            return Route::Down(error.to_owned());
        }
        let topology = self.topology.borrow();
        let hints = self.hints.borrow();
        let me = self.bootstrap_config.node_id();
        let routing = Routing::new(&topology, &hints, me, self.options().preferred_endpoint, tls);
        match routing.down_if(self.is_down.get()).route(slot, is_leader, readonly) {
            quoris_topology::Route::Local => Route::Local,
            quoris_topology::Route::Moved(redirect) => {
                Route::Moved { host: redirect.host.to_owned(), port: redirect.port }
            }
            quoris_topology::Route::LeaderUnknown(_) => Route::LeaderUnknown,
            quoris_topology::Route::Down(down) => Route::Down(down.to_string()),
        }
    }

    /// Returns a peer's advertised host and its TLS or plaintext client port. `None` for this node
    /// or an unknown one.
    pub fn client_address(&self, node: RaftId, tls: bool) -> Option<(String, u16)> {
        let topology = self.topology.borrow();
        let node = topology.node_by_raft_id(node)?;
        if node.id == self.bootstrap_config.node_id() {
            return None;
        }
        Some((node.endpoint(self.options().preferred_endpoint).to_owned(), node.client_port(tls)))
    }
}
