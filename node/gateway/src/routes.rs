//! Slot routing as the dispatcher sees it.
//!
//! The implementation is backed by the topology, this node's copy of the cluster metadata: see
//! [`quoris_cluster`].

use quoris_cluster::{Cluster, Route};
use quoris_engine::{Slot, SlotSet};
use quoris_types::RaftId;

/// Routing queries against the topology.
pub trait Routes {
    /// Whether there is one shard, so that commands may have keys of different slots.
    fn is_single_shard(&self) -> bool;

    /// Whether this node's shard owns the slot.
    fn owns(&self, slot: Slot) -> bool;

    /// Returns the slots that this node's shard owns.
    fn owned_slots(&self) -> SlotSet {
        Slot::all().filter(|slot| self.owns(*slot)).collect()
    }

    /// Decides where a command for `slot` runs. `is_leader`: this node leads its shard. `readonly`:
    /// the command is a read on a `READONLY` connection. `tls`: redirections use TLS ports.
    fn route_slot(&self, slot: Slot, is_leader: bool, readonly: bool, tls: bool) -> Route;

    /// Returns a node's client address, with its TLS port if `tls` is set.
    fn client_address(&self, node: RaftId, tls: bool) -> Option<(String, u16)>;
}

impl Routes for Cluster {
    fn is_single_shard(&self) -> bool {
        self.view.is_single_shard()
    }

    fn owns(&self, slot: Slot) -> bool {
        self.owns(slot)
    }

    fn route_slot(&self, slot: Slot, is_leader: bool, readonly: bool, tls: bool) -> Route {
        self.route(slot, is_leader, readonly, tls)
    }

    fn client_address(&self, node: RaftId, tls: bool) -> Option<(String, u16)> {
        self.view.client_address(node, tls)
    }
}
