//! The inputs to [leader placement](crate::operations::balance): what each node reports about
//! itself in its pings, and where the commands of this node's shard come from.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_types::RaftId;
use serde::{Deserialize, Serialize};

use crate::topology::view::ClusterView;

/// A node's report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PlacementStatus {
    /// `replica-priority`.
    pub(crate) priority: u32,
    /// It should not take over the leadership of its shard.
    pub(crate) is_unfit: bool,
    /// Only a priority may move the leader of its shard.
    pub(crate) pins_leader: bool,
}

impl Default for PlacementStatus {
    /// Also the status of a release that reports none.
    fn default() -> Self {
        Self { priority: 100, is_unfit: false, pins_leader: false }
    }
}

impl PlacementStatus {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

pub struct Placement {
    view: Rc<ClusterView>,
    /// Its priority is unused, because that is in the options.
    local: Cell<PlacementStatus>,
    /// Without those that have the default.
    peers: RefCell<BTreeMap<RaftId, PlacementStatus>>,
    /// Since the last [`Placement::take_commands`].
    direct_commands: Cell<u64>,
    commands_by_gateway: RefCell<BTreeMap<RaftId, u64>>,
}

impl Placement {
    pub(crate) fn new(view: Rc<ClusterView>) -> Self {
        let (local, peers, direct_commands, commands_by_gateway) = Default::default();
        Self { view, local, peers, direct_commands, commands_by_gateway }
    }

    /// The `replica-priority` of any node.
    pub fn priority(&self, node: RaftId) -> u32 {
        self.status(node).priority
    }

    /// A standby votes only during a switch of sites, and would hand the leadership back.
    pub(crate) fn is_standby(&self, node: RaftId) -> bool {
        let topology = self.view.topology();
        topology.node_by_raft_id(node).is_some_and(|node| topology.is_standby(node.id))
    }

    /// Whether this node keeps its shard's leader where it is.
    pub fn pins_leader(&self) -> bool {
        self.local.get().pins_leader
    }

    pub(crate) fn status(&self, node: RaftId) -> PlacementStatus {
        if node == self.view.raft_id() {
            return PlacementStatus { priority: self.view.options().priority, ..self.local.get() };
        }
        self.peers.borrow().get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn local_status(&self) -> PlacementStatus {
        self.status(self.view.raft_id())
    }

    pub(crate) fn set_local(&self, status: PlacementStatus) {
        self.local.set(status);
    }

    pub(crate) fn set_peer(&self, node: RaftId, status: PlacementStatus) {
        let mut peers = self.peers.borrow_mut();
        if status.is_default() {
            peers.remove(&node);
        } else {
            peers.insert(node, status);
        }
    }

    /// Counts commands on the cluster port, whose clients follow the leader.
    #[inline]
    pub fn count_direct(&self, commands: u64) {
        self.direct_commands.update(|count| count + commands);
    }

    /// Counts commands or transaction steps that `gateway` has sent to this node's shard.
    pub fn count_from_gateway(&self, gateway: RaftId, commands: u64) {
        *self.commands_by_gateway.borrow_mut().entry(gateway).or_default() += commands;
    }

    /// Returns and resets the direct commands, and those of each gateway.
    pub(crate) fn take_commands(&self) -> (u64, BTreeMap<RaftId, u64>) {
        (self.direct_commands.take(), self.commands_by_gateway.take())
    }
}
