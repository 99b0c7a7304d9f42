//! Which data commands this node may run: those for the slots of its shard, unless it replicates
//! from a Redis master.
//!
//! The routes are backed by the topology, this node's copy of the cluster metadata: see
//! [`quoris_cluster`].

pub(crate) mod cross_slot;
pub(crate) mod min_replicas;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use quoris_cluster::{Cluster, Route};
use quoris_engine::commands::check_sort_pattern_slots;
use quoris_engine::error::RULE_CHANGING;
use quoris_engine::keyspace::Placement;
use quoris_engine::{Args, CommandError, Slot, SlotSet};
use quoris_proto::forwarding as wire;
use quoris_shard_api::{CommandInfo, Keys};
use quoris_types::RaftId;

use crate::registry::node_error;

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
    /// The first and the last slot of each of their ranges.
    owned_bounds: RefCell<Vec<u32>>,
    is_single_shard: Cell<bool>,
    /// The colocation rules in the shard's log.
    placement: RefCell<Arc<Placement>>,
    /// Caches [`Placement::is_plain`].
    is_plain: Cell<bool>,
    master_link: Cell<Option<MasterLink>>,
    /// `replica-serve-stale-data`.
    pub(crate) serves_stale_data: Cell<bool>,
}

impl Routing {
    pub(crate) fn new(routes: Rc<dyn Routes>) -> Self {
        Routing {
            assigned_slots: RefCell::new(routes.owned_slots()),
            owned_slots: RefCell::new(routes.owned_slots()),
            owned_bounds: RefCell::new(bounds_of(&routes.owned_slots())),
            is_single_shard: Cell::new(routes.is_single_shard()),
            routes: RefCell::new(routes),
            placement: RefCell::default(),
            is_plain: Cell::new(true),
            master_link: Cell::new(None),
            serves_stale_data: Cell::new(true),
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
    pub(crate) fn refresh_owned_slots(
        &self,
        placement: Arc<Placement>,
        serves: impl Fn(Slot) -> bool,
    ) {
        self.is_plain.set(placement.is_plain());
        self.placement.replace(placement);
        let owned = self.assigned_slots.borrow().iter().filter(|slot| serves(*slot)).collect();
        *self.owned_bounds.borrow_mut() = bounds_of(&owned);
        *self.owned_slots.borrow_mut() = owned;
    }

    /// Whether both the topology and the shard's log assign `slot` to this shard. Commands for it
    /// skip further routing checks.
    #[inline]
    pub fn owns(&self, slot: Slot) -> bool {
        self.owned_slots.borrow().contains(slot)
    }

    /// Whether the slot of every key is its hash slot, and no rule is about to change that.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        self.is_plain.get()
    }

    /// Like [`Routing::owns`], for a key that the client may access now.
    #[inline(never)]
    pub(crate) fn owns_key(&self, addressing: Addressing, db: u16, key: &[u8]) -> bool {
        let mut slots = KeySlots::new(self, addressing);
        slots.add_key(db, key);
        matches!(slots.slot(), Ok(Some(slot)) if self.owns(slot))
    }

    /// Whether the shard owns exactly the slots of these inclusive ranges, and has this version of
    /// the colocation rules.
    pub(crate) fn has_ownership(&self, ownership: &wire::Ownership) -> bool {
        let placement = self.placement.borrow();
        *self.owned_bounds.borrow() == ownership.slot_ranges
            && placement.colocation().version == ownership.colocation_version
            && !placement.is_relocating()
    }

    /// Whether the shard has the complete data of `slots` under this version of the colocation rules,
    /// and no keys are moving.
    pub fn has_all_keys(&self, slots: &SlotSet, colocation_version: u64) -> bool {
        let placement = self.placement.borrow();
        slots.is_subset(&self.owned_slots.borrow())
            && placement.colocation().version == colocation_version
            && placement.colocation().moving().is_none()
            && !placement.is_relocating()
            && self.replica_rejection(/* writes */ false).is_none()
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
            MasterLink::Down if !writes && !self.serves_stale_data.get() => {
                Some(node_error::MASTER_DOWN)
            }
            MasterLink::Down | MasterLink::Up => writes.then_some(node_error::READ_ONLY),
        }
    }
}

/// How a client finds the shard of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Addressing {
    /// By its hash slot, so it cannot use colocated keys.
    HashSlots,
    /// It also applies the colocation rules.
    Colocation,
    /// Likewise, to restore lost slots. A change of the rules may be waiting for those.
    Recovery,
    /// Through a gateway, which has decided whether the keys may have different slots.
    Gateway,
}

/// Finds the slot by which a command or transaction is routed.
pub(crate) struct KeySlots<'a> {
    routing: &'a Routing,
    addressing: Addressing,
    /// That of the first key, or for a gateway of a key that this shard does not own.
    slot: Option<Slot>,
    error: Option<CommandError>,
}

impl<'a> KeySlots<'a> {
    pub(crate) fn new(routing: &'a Routing, addressing: Addressing) -> Self {
        KeySlots { routing, addressing, slot: None, error: None }
    }

    /// Whether further keys cannot change the result.
    fn is_complete(&self) -> bool {
        self.error.is_some() || self.slot.is_some() && self.routing.is_single_shard()
    }

    pub(crate) fn add_key(&mut self, db: u16, key: &[u8]) {
        if self.is_complete() {
            return;
        }
        if self.routing.is_single_shard() {
            self.slot = Some(Slot::of_key(key));
            return;
        }
        let placement = self.routing.placement.borrow();
        let colocated = placement.colocation().colocated_slot(db, key);
        let slot = colocated.unwrap_or_else(|| Slot::of_key(key));
        let first = self.slot.get_or_insert(slot);
        self.error = match self.addressing {
            it if it != Addressing::Recovery && placement.is_blocked(db, key) => {
                Some(RULE_CHANGING)
            }
            Addressing::HashSlots if colocated.is_some() => Some(node_error::COLOCATED_KEY),
            Addressing::Gateway if !self.routing.owns(slot) => return *first = slot,
            Addressing::Gateway => None,
            _ => (*first != slot).then_some(node_error::CROSS_SLOT),
        };
    }

    pub(crate) fn add_command(&mut self, entry: &CommandInfo, args: &Args<'_>, db: u16) {
        if self.is_complete() {
            return;
        }
        let mut has_keys = false;
        for_each_key(entry, args, |index| {
            has_keys = true;
            self.add_key(db, args.get(index));
        });
        if self.is_complete() || self.routing.is_single_shard() {
            return;
        }
        let placement = Arc::clone(&self.routing.placement.borrow());
        let colocation = placement.colocation();
        if has_keys {
            self.error = check_sort_pattern_slots(colocation, db, entry.command, args).err();
        } else if entry.command.covers_moving_keys(&placement, db) {
            self.error = Some(RULE_CHANGING);
        } else if runs_script(entry)
            && (colocation.database_slot(db).is_some() || placement.is_blocked(db, b""))
        {
            // In a colocated database, a script may access keys without declaring any.
            self.add_key(db, b"");
        }
    }

    /// Returns the slot, or `None` if there are no keys.
    ///
    /// # Errors
    /// [`RULE_CHANGING`] if the request must wait, or why the client may not use these keys.
    pub(crate) fn slot(self) -> Result<Option<Slot>, CommandError> {
        self.error.map_or(Ok(self.slot), Err)
    }
}

/// Whether it is `EVAL`, `FCALL` or one of their variants.
pub(crate) fn runs_script(entry: &CommandInfo) -> bool {
    entry.uses_interpreter && entry.keys != Keys::None
}

fn bounds_of(slots: &SlotSet) -> Vec<u32> {
    let bounds = slots.ranges().flat_map(|range| [range.start(), range.end()]);
    bounds.map(|slot| slot.number().into()).collect()
}

/// Calls `visit` with the argument index of each key.
#[inline]
pub(crate) fn for_each_key(entry: &CommandInfo, args: &Args<'_>, mut visit: impl FnMut(usize)) {
    match entry.keys {
        Keys::None => {}
        Keys::One(index) if usize::from(index) < args.len() => visit(index.into()),
        _ => {
            entry.any_key(args, |index| {
                visit(index);
                false
            });
        }
    }
}

/// Returns the hash slot of a command's first key or shard channel, if it has one.
pub(crate) fn first_hash_slot(entry: &CommandInfo, args: &Args<'_>) -> Option<Slot> {
    let mut first = None;
    for_each_key(entry, args, |index| first = first.or(Some(index)));
    first.map(|index| Slot::of_key(args.get(index)))
}
