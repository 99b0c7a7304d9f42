//! Which data commands this node may run: those for the slots of its shard, unless it replicates
//! from a Redis master.
//!
//! The routes are backed by the topology, this node's copy of the cluster metadata: see
//! [`quoris_cluster`].

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use quoris_cluster::{Cluster, Route};
use quoris_engine::commands::check_sort_pattern_slots;
use quoris_engine::{Args, CommandError, Slot, SlotSet};
use quoris_shard_api::{CommandInfo, Keys};
use quoris_types::RaftId;

use crate::node_error;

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

/// The state of the connection to the Redis master named by `REPLICAOF`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterLink {
    Down,
    /// A full resync is in progress.
    Syncing,
    Up,
}

/// The current routes, and what the fast path caches of them.
pub struct Routing {
    routes: RefCell<Rc<dyn Routes>>,
    /// The slots that the topology assigns to this shard.
    assigned_slots: RefCell<SlotSet>,
    /// The assigned slots that the shard's log also serves.
    owned_slots: RefCell<SlotSet>,
    is_single_shard: Cell<bool>,
    master_link: Cell<Option<MasterLink>>,
}

impl Routing {
    pub(crate) fn new(routes: Rc<dyn Routes>) -> Self {
        Routing {
            assigned_slots: RefCell::new(routes.owned_slots()),
            owned_slots: RefCell::new(routes.owned_slots()),
            is_single_shard: Cell::new(routes.is_single_shard()),
            routes: RefCell::new(routes),
            master_link: Cell::new(None),
        }
    }

    pub fn routes(&self) -> Rc<dyn Routes> {
        Rc::clone(&self.routes.borrow())
    }

    /// Installs new routes. The caller refreshes the owned slots.
    pub(crate) fn set_routes(&self, routes: Rc<dyn Routes>) {
        *self.assigned_slots.borrow_mut() = routes.owned_slots();
        self.is_single_shard.set(routes.is_single_shard());
        *self.routes.borrow_mut() = routes;
    }

    /// Recomputes the owned slots. `serves` tells whether the shard's log serves a slot.
    pub(crate) fn refresh_owned_slots(&self, serves: impl Fn(Slot) -> bool) {
        let owned = self.assigned_slots.borrow().iter().filter(|slot| serves(*slot)).collect();
        *self.owned_slots.borrow_mut() = owned;
    }

    /// Whether both the topology and the shard's log assign `slot` to this shard. Commands for it
    /// skip further routing checks.
    #[inline]
    pub fn owns(&self, slot: Slot) -> bool {
        self.owned_slots.borrow().contains(slot)
    }

    #[inline]
    pub(crate) fn is_single_shard(&self) -> bool {
        self.is_single_shard.get()
    }

    /// Returns `None` if there is no Redis master.
    pub fn master_link(&self) -> Option<MasterLink> {
        self.master_link.get()
    }

    pub fn set_master_link(&self, link: Option<MasterLink>) {
        self.master_link.set(link);
    }

    /// Whether this node replicates from a Redis master.
    #[inline]
    pub fn has_master(&self) -> bool {
        self.master_link.get().is_some()
    }

    /// Returns the error for a data command that cannot run because of the Redis master.
    #[inline]
    pub(crate) fn replica_rejection(&self, writes: bool) -> Option<CommandError> {
        match self.master_link.get()? {
            MasterLink::Syncing => Some(node_error::LOADING),
            MasterLink::Down | MasterLink::Up => writes.then_some(node_error::READ_ONLY),
        }
    }
}

/// Returns the common slot of a command's keys, or `None` if it has no keys.
pub(crate) fn common_slot(
    entry: &CommandInfo,
    args: &Args<'_>,
    first_slot: Option<Slot>,
    is_single_shard: bool,
) -> Result<Option<Slot>, CommandError> {
    match (entry.keys, first_slot) {
        (Keys::None, _) => return Ok(None),
        (Keys::One(_), Some(_)) => return Ok(first_slot),
        _ => {}
    }
    let mut key_indexes = Vec::new();
    for spec in entry.command.spec.key_specs.iter().flatten() {
        // A malformed command fails in its handler, with the handler's error message.
        let _ = spec.find_in(args.len(), |index| args.get(index), &mut key_indexes);
    }
    let mut slots = key_indexes.iter().map(|index| Slot::of_key(args.get(*index)));
    let Some(slot) = slots.next() else { return Ok(first_slot) };
    if !is_single_shard {
        if slots.any(|other| other != slot) {
            return Err(node_error::CROSS_SLOT);
        }
        check_sort_pattern_slots(entry.command, args)?;
    }
    Ok(Some(slot))
}
