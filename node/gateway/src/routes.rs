//! Slot routing as the dispatcher sees it.
//!
//! The implementation is backed by the topology: see [`quoris_cluster`].

use quoris_cluster::{Cluster, Route};
use quoris_consensus::RaftId;
use quoris_engine::{SLOT_COUNT, Slot};

/// Routing queries against the topology.
pub trait Routes {
    /// Whether there is one shard, so that commands may have keys of different slots.
    fn is_single_shard(&self) -> bool;

    /// Whether this node's shard owns the slot.
    fn owns(&self, slot: Slot) -> bool;

    /// Decides where a command for `slot` runs. `is_leader`: this node leads its shard. `readonly`:
    /// the command is a read on a `READONLY` connection. `tls`: redirections use TLS ports.
    fn decide(&self, slot: Slot, is_leader: bool, readonly: bool, tls: bool) -> Route;

    /// Returns a node's client address, with its TLS port if `tls` is set.
    fn client_address(&self, node: RaftId, tls: bool) -> Option<(String, u16)>;
}

impl Routes for Cluster {
    fn is_single_shard(&self) -> bool {
        self.is_single_shard()
    }

    fn owns(&self, slot: Slot) -> bool {
        self.owns(slot_of(slot))
    }

    fn decide(&self, slot: Slot, is_leader: bool, readonly: bool, tls: bool) -> Route {
        self.route(slot_of(slot), is_leader, readonly, tls)
    }

    fn client_address(&self, node: RaftId, tls: bool) -> Option<(String, u16)> {
        self.client_address(node, tls)
    }
}

fn slot_of(slot: Slot) -> quoris_topology::Slot {
    quoris_topology::Slot::new(slot.number()).expect("both crates use the same slot range")
}

/// A set of slots, one bit each.
#[derive(Clone, Debug)]
pub(crate) struct SlotSet(Box<[u64; SLOT_COUNT / 64]>);

impl SlotSet {
    /// Returns the slots that `routes` assigns to this node's shard.
    pub(crate) fn owned(routes: &dyn Routes) -> Self {
        let mut set = SlotSet(Box::new([0; SLOT_COUNT / 64]));
        for slot in (0..SLOT_COUNT as u16).filter_map(Slot::new) {
            if routes.owns(slot) {
                set.0[slot.index() / 64] |= 1 << (slot.index() % 64);
            }
        }
        set
    }

    /// Returns the subset of slots for which `keep` is true.
    pub(crate) fn filtered(&self, keep: impl Fn(Slot) -> bool) -> Self {
        let mut set = SlotSet(Box::new([0; SLOT_COUNT / 64]));
        for slot in (0..SLOT_COUNT as u16).filter_map(Slot::new) {
            if self.contains(slot) && keep(slot) {
                set.0[slot.index() / 64] |= 1 << (slot.index() % 64);
            }
        }
        set
    }

    #[inline]
    pub(crate) fn contains(&self, slot: Slot) -> bool {
        self.0[slot.index() / 64] & (1 << (slot.index() % 64)) != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Even;

    impl Routes for Even {
        fn is_single_shard(&self) -> bool {
            false
        }

        fn owns(&self, slot: Slot) -> bool {
            slot.number().is_multiple_of(2)
        }

        fn decide(&self, _: Slot, _: bool, _: bool, _: bool) -> Route {
            Route::LeaderUnknown
        }

        fn client_address(&self, _: RaftId, _: bool) -> Option<(String, u16)> {
            None
        }
    }

    #[test]
    fn slot_set_matches_routes() {
        let set = SlotSet::owned(&Even);
        for number in 0..SLOT_COUNT as u16 {
            let slot = Slot::new(number).unwrap();
            assert_eq!(set.contains(slot), number % 2 == 0, "slot {number}");
        }
    }
}
