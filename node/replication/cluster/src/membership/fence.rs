//! The fence of a disaster recovery, and safe mode.
//!
//! The node's *fence* is stored durably and includes that of the topology. Raft calls from the nodes
//! in it are rejected, and the replies to their pings carry it. A node that finds itself in a fence
//! is *fenced*: it restarts, and then neither serves, votes nor accepts entries. Its files remain.
//!
//! Lost nodes that return may still form a quorum of their shard. A node that has started therefore
//! serves as a leader only after the *fence check*, which is its first round of pings.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use quoris_env::Exit;
use quoris_env::event_log::Event;
use quoris_storage::{Meta, MetaError};
use quoris_topology::recovery::{Fence, PoisonCommand};
use quoris_topology::{Address, NodeId};
use quoris_types::RaftId;
use tokio::time::Instant;

use super::Membership;
use crate::peers::addresses::display_address;
use crate::topology::view::RoutingChange;

/// Metadata key of the fence, as JSON.
const FENCE_KEY: &[u8] = b"cluster/fence";

/// Lost nodes are pinged once in this many ping intervals.
pub(crate) const LOST_PING_INTERVALS: u32 = 5;

/// The recovery state of this node.
pub(crate) struct RecoveryState {
    fence: RefCell<Fence>,
    is_fence_checked: Cell<bool>,
    /// The run that has prepared the current generation since this node started.
    run: Cell<Option<u64>>,
    /// The command at which the node has stopped in safe mode.
    poison: RefCell<Option<PoisonCommand>>,
    /// The client addresses of nodes that were recovered separately, and the time of their last
    /// message.
    split_from: RefCell<BTreeMap<String, Instant>>,
}

impl RecoveryState {
    pub(crate) fn load(meta: &Meta, has_peers: bool) -> Self {
        let fence = meta.get(FENCE_KEY).and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let fence = RefCell::new(fence.unwrap_or_default());
        let (run, poison, split_from) = Default::default();
        Self { fence, is_fence_checked: Cell::new(!has_peers), run, poison, split_from }
    }
}

impl Membership {
    /// The newest generation that this node knows of.
    pub fn generation(&self) -> u64 {
        self.recovery.fence.borrow().generation
    }

    /// Whether a recovery has started on this node and is not in its topology yet.
    pub fn is_recovery_pending(&self) -> bool {
        self.generation() > self.view.topology().fence().generation
    }

    /// Whether a recovery has declared this node lost.
    pub fn is_fenced(&self) -> bool {
        self.is_lost(self.view.raft_id())
    }

    /// Whether the peers have had their chance to fence this node since it started.
    #[inline]
    pub fn is_fence_checked(&self) -> bool {
        self.recovery.is_fence_checked.get()
    }

    pub(crate) fn finish_fence_check(&self) {
        if !self.recovery.is_fence_checked.replace(true) {
            self.view.notify_routing_change(RoutingChange::Leaders);
        }
    }

    pub(crate) fn is_lost(&self, node: RaftId) -> bool {
        self.recovery.fence.borrow().excludes(node)
    }

    /// The fence to send to `node`, if it concerns that node.
    pub(crate) fn fence_for(&self, node: RaftId) -> Option<Fence> {
        self.is_lost(node).then(|| self.recovery.fence.borrow().clone())
    }

    pub(crate) fn split_from(&self) -> Vec<String> {
        let timing = self.timing;
        let max_age = (timing.ping_interval() * LOST_PING_INTERVALS + timing.connect_timeout()) * 2;
        let mut nodes = self.recovery.split_from.borrow_mut();
        nodes.retain(|_, seen_at| seen_at.elapsed() < max_age);
        nodes.keys().cloned().collect()
    }

    /// Notes a message from a node that was recovered separately.
    pub(crate) fn record_split(&self, address: &Address) {
        let node = display_address(address);
        if !self.split_from().contains(&node) {
            tracing::error!(node, "the cluster is split: a node was recovered separately");
        }
        self.recovery.split_from.borrow_mut().insert(node, Instant::now());
    }

    /// The command at which this node has stopped in safe mode.
    pub fn poison(&self) -> Option<PoisonCommand> {
        self.recovery.poison.borrow().clone()
    }

    #[inline]
    pub fn is_in_safe_mode(&self) -> bool {
        self.recovery.poison.borrow().is_some()
    }

    /// Enters or leaves safe mode, in which the node serves no data and does not lead its shard.
    pub fn set_poison(&self, poison: Option<PoisonCommand>) {
        if let Some(PoisonCommand { index, text, .. }) = &poison {
            tracing::error!(
                index = index.0,
                command = text,
                "entering safe mode because a log entry cannot be applied; run `cluster-cli doctor`"
            );
            self.event_log.record(Event::SafeMode { index: *index, command: text.clone() });
        }
        *self.recovery.poison.borrow_mut() = poison;
        self.update_suspension();
        self.view.notify_routing_change(RoutingChange::Topology);
    }

    /// Keeps a fenced node from leading, and a node in safe mode from leading its shard.
    pub(crate) fn update_suspension(&self) {
        if let Some((shard, topology)) = self.groups.shard_group().zip(self.groups.topology_group())
        {
            shard.set_suspended(self.is_fenced() || self.is_in_safe_mode());
            topology.set_suspended(self.is_fenced());
        }
    }

    /// Makes the cluster bus reject the nodes in the fence.
    pub(crate) fn enforce_fence(&self) {
        self.registry.fence(self.recovery.fence.borrow().lost.iter().map(NodeId::raft_id));
    }

    /// Adds a fence from the topology or from a peer to this node's own.
    pub(crate) fn learn_fence(&self, fence: &Fence) {
        if let Err(error) = self.extend_fence(fence) {
            tracing::error!(%error, "failed to store the nodes that were declared lost");
        }
    }

    /// The fence takes effect even if it cannot be stored.
    fn extend_fence(&self, fence: &Fence) -> Result<(), MetaError> {
        let was_fenced = self.is_fenced();
        if !self.recovery.fence.borrow_mut().merge(fence) {
            return Ok(());
        }
        self.enforce_fence();
        self.view.notify_change();
        self.view.notify_routing_change(RoutingChange::Topology);
        let bytes = serde_json::to_vec(&*self.recovery.fence.borrow());
        let stored = self.meta.put_durable(FENCE_KEY, &bytes.expect("a fence serializes as JSON"));
        if self.is_fenced() && !was_fenced {
            let generation = self.generation();
            tracing::error!(generation, "this node was declared lost; its data directory is kept");
            self.event_log.record(Event::Fenced { generation });
            self.on_removed();
            // Ends this node's leadership and its streams to other lost nodes.
            self.stop.request(Exit::Restart);
        }
        stored
    }

    pub(crate) fn fence(&self) -> Fence {
        self.recovery.fence.borrow().clone()
    }

    /// Whether `run` has prepared `generation` since this node started.
    pub(crate) fn is_prepared(&self, generation: u64, run: u64) -> bool {
        (generation, Some(run)) == (self.generation(), self.recovery.run.get())
    }

    /// Adopts the fence with which `run` starts a new generation.
    pub(crate) fn begin_generation(&self, fence: &Fence, run: u64) -> Result<(), MetaError> {
        self.extend_fence(fence)?;
        self.recovery.run.set(Some(run));
        Ok(())
    }
}
