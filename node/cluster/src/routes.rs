//! Where a command for a slot is to be executed, as the topology has it.

use quoris_consensus::RaftId;
use quoris_topology::{Routing, SLOT_COUNT, Slot};

use super::Cluster;

/// What to do with a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// Execute it here.
    Local,
    /// Send the client there. Never this node itself.
    Moved {
        /// The host as clients are to be told.
        host: String,
        /// The port.
        port: u16,
    },
    /// The shard has no leader that is known of: wait a little.
    LeaderUnknown,
    /// Nobody can execute it; the client is told why, in Redis's words.
    Down(String),
}

impl Cluster {
    /// With `cluster-require-full-coverage`, one slot without an owner puts the
    /// whole cluster down. Counting them is too much for every request.
    pub(super) fn judge_coverage(&self) {
        let is_complete = self.topology.borrow().assigned_slot_count() == SLOT_COUNT;
        self.is_down.set(self.options().require_full_coverage && !is_complete);
    }

    /// Whether there is one shard, so that commands may have keys of different slots.
    pub fn is_single_shard(&self) -> bool {
        self.topology.borrow().shards().len() == 1
    }

    /// Whether this node's shard owns the slot.
    pub fn owns(&self, slot: Slot) -> bool {
        let topology = self.topology.borrow();
        let home = topology.node(self.formation.me()).map(|node| node.shard);
        let owner = topology.shard_of(slot).map(|shard| shard.id);
        owner.is_some() && owner == home && !self.is_down.get() && self.refusal().is_none()
    }

    /// Where a command for `slot` goes. `leads`: this node leads its own shard. `readonly`: the
    /// connection has said `READONLY` and the command only reads. `tls`: it is told ports for TLS.
    pub fn route(&self, slot: Slot, leads: bool, readonly: bool, tls: bool) -> Route {
        if let Some(refusal) = self.refusal() {
            return Route::Down(refusal.to_owned());
        }
        let topology = self.topology.borrow();
        let hints = self.hints.borrow();
        let me = self.formation.me();
        let routing = Routing::new(&topology, &hints, me, self.options().preferred, tls);
        match routing.down_if(self.is_down.get()).decide(slot, leads, readonly) {
            quoris_topology::Route::Local => Route::Local,
            quoris_topology::Route::Moved(to) => {
                Route::Moved { host: to.host.to_owned(), port: to.port }
            }
            quoris_topology::Route::LeaderUnknown(_) => Route::LeaderUnknown,
            quoris_topology::Route::Down(down) => Route::Down(down.to_string()),
        }
    }

    /// Where clients reach another node, those who come by TLS or others.
    pub fn client_address(&self, node: RaftId, tls: bool) -> Option<(String, u16)> {
        let topology = self.topology.borrow();
        let node = topology.node_by_raft_id(node)?;
        if node.id == self.formation.me() {
            return None;
        }
        Some((node.endpoint(self.options().preferred).to_owned(), node.client_port(tls)))
    }
}
