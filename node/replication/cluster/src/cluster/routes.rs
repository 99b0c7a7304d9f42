//! Routes commands by slot, using the local topology and the node's membership state.

use quoris_topology::{Route, Routing, Slot};

use crate::cluster::Cluster;

impl Cluster {
    /// Whether this node's shard owns the slot.
    pub fn owns(&self, slot: Slot) -> bool {
        self.owns_all([slot].into_iter())
    }

    /// Whether it [owns](Self::owns) each of `slots`.
    pub fn owns_all(&self, slots: impl Iterator<Item = Slot>) -> bool {
        let topology = self.view.topology();
        let is_member = !self.view.is_down() && self.membership.membership_error().is_none();
        let own_shard = topology.node(self.view.local_id()).filter(|_| is_member);
        let mut owners = slots.map(|slot| topology.shard_of(slot).zip(own_shard));
        owners.all(|it| it.is_some_and(|(owner, node)| owner.id == node.shard))
    }

    /// Routes a command for `slot`. `is_leader` is true if this node leads its own shard.
    /// `readonly` is true if the connection is in `READONLY` mode and the command is read-only.
    /// `tls` selects the port in redirects.
    pub fn route(&self, slot: Slot, is_leader: bool, readonly: bool, tls: bool) -> Route {
        if let Some(error) = self.membership.membership_error() {
            return Route::Down(error.to_owned());
        }
        let topology = self.view.topology();
        let hints = self.leaders.hints();
        let me = self.view.local_id();
        let routing =
            Routing::new(&topology, &hints, me, self.view.options().preferred_endpoint, tls);
        routing.down_if(self.view.is_down()).route(slot, is_leader, readonly)
    }
}
