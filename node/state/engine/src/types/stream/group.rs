//! A consumer group: its read position and its pending entries list (PEL).
//!
//! Each pending entry is indexed twice, by the group and by its owning consumer, so that either can
//! be iterated in ID order. An owner is an index into the group's consumer slots, which clients
//! cannot observe. An entry released by `XNACK` ([`Group::release`]) has no owner until a consumer
//! claims it.

use core::ops::RangeBounds;
use core::sync::atomic::AtomicI64;
use core::sync::atomic::Ordering::Relaxed;

use triomphe::Arc;

use super::StreamId;
use super::claim_order::{ClaimKey, ClaimOrder};
use crate::types::segments::Segments;
use crate::types::{CowMap, CowSet, LazyFreeable};

/// The owner of a released entry.
const NO_OWNER: u32 = u32::MAX;

/// The delivery count saturates here.
pub const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// A delivered entry that was not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// Last delivery time, in milliseconds since the Unix epoch.
    pub delivered_at_ms: i64,
    pub deliveries: u64,
    /// Index of the owning consumer slot, or `NO_OWNER`.
    owner: u32,
}

impl Pending {
    /// Returns the delivery count after one more delivery.
    pub fn next_delivery_count(&self) -> u64 {
        self.deliveries.saturating_add(1).min(DELIVERIES_MAX.max(self.deliveries))
    }
}

#[derive(Clone, Debug)]
pub struct Consumer {
    name: Arc<[u8]>,
    /// Time of the last logged attempt to read or claim, in milliseconds since the Unix epoch.
    pub seen_at_ms: i64,
    /// Time of the last attempt that this node has answered without a log entry, or `i64::MIN`. It
    /// is not part of the replicated state.
    pub polled_at_ms: PollTime,
    /// Time of the last successful read or claim, or -1.
    pub active_at_ms: i64,
    pending: CowSet<StreamId>,
}

/// A time that reads may set. It is atomic only because clones, which another thread may drop, share
/// their consumers.
#[derive(Debug)]
pub struct PollTime(AtomicI64);

impl PollTime {
    pub fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }

    pub fn set(&self, at_ms: i64) {
        self.0.store(at_ms, Relaxed);
    }
}

impl Clone for PollTime {
    fn clone(&self) -> Self {
        PollTime(AtomicI64::new(self.get()))
    }
}

impl Consumer {
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The ids of its pending entries, in ascending order.
    pub fn pending(&self) -> &CowSet<StreamId> {
        &self.pending
    }
}

impl LazyFreeable for Consumer {
    fn allocation_count(&self) -> usize {
        1 + self.pending.len() / 12
    }
}

impl LazyFreeable for Group {
    fn allocation_count(&self) -> usize {
        Group::allocation_count(self)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The last id that was delivered.
    pub last_id: StreamId,
    /// How many entries the group has read since the stream was created, if that is known.
    pub entries_read: Option<i64>,
    pending: CowMap<StreamId, Pending>,
    released: Released,
    /// Lazily built index of the pending entries, in the order in which they become claimable.
    claim_order: ClaimOrder,
    /// Consumer slots. Those of removed consumers are `None` and listed in `free_slots`.
    consumers: Segments<Option<Consumer>>,
    free_slots: Segments<u32>,
    by_name: CowMap<Arc<[u8]>, u32>,
    /// The total length of the consumers' names.
    name_bytes: usize,
}

/// The pending entries without an owner, in release order.
#[derive(Clone, Debug, Default)]
struct Released {
    positions: CowMap<StreamId, u64>,
    order: CowMap<u64, StreamId>,
}

impl Released {
    /// Moves an entry to the end of the order and returns its position.
    fn push(&mut self, id: StreamId) -> u64 {
        self.remove(id);
        let position = self.order.last_key_value().map_or(0, |(last, _)| last + 1);
        self.positions.insert(id, position);
        self.order.insert(position, id);
        position
    }

    fn remove(&mut self, id: StreamId) {
        if let Some(position) = self.positions.remove(&id) {
            self.order.remove(&position);
        }
    }
}

impl Group {
    /// A group without consumers.
    pub fn new(last_id: StreamId, entries_read: Option<i64>) -> Self {
        Group { last_id, entries_read, ..Group::default() }
    }

    /// The pending entries, in ascending order of their ids.
    pub fn pending(&self) -> &CowMap<StreamId, Pending> {
        &self.pending
    }

    /// The consumers, in the order of their names.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &Consumer> {
        self.by_name.values().map(|&slot| self.consumer_at(slot))
    }

    pub fn consumer_count(&self) -> usize {
        self.by_name.len()
    }

    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.by_name.get(name).map(|&slot| self.consumer_at(slot))
    }

    pub fn consumer_mut(&mut self, name: &[u8]) -> Option<&mut Consumer> {
        let slot = *self.by_name.get(name)?;
        self.consumers.get_mut(slot as usize).as_mut()
    }

    /// Returns the owner of a pending entry, or `None` if it was released.
    pub fn owner(&self, pending: &Pending) -> Option<&Consumer> {
        (pending.owner != NO_OWNER).then(|| self.consumer_at(pending.owner))
    }

    /// Iterates over the IDs of the released entries in release order.
    pub fn released(&self) -> impl ExactSizeIterator<Item = StreamId> {
        self.released.order.values().copied()
    }

    fn consumer_at(&self, slot: u32) -> &Consumer {
        self.consumers.get(slot as usize).as_ref().expect("a slot in use has its consumer")
    }

    /// Creates a consumer. Returns false if the name is taken.
    pub fn add_consumer(&mut self, name: &[u8], now_ms: i64) -> bool {
        if self.by_name.contains_key(name) {
            return false;
        }
        let consumer = Consumer {
            name: name.into(),
            seen_at_ms: now_ms,
            polled_at_ms: PollTime(AtomicI64::new(i64::MIN)),
            active_at_ms: -1,
            pending: CowSet::default(),
        };
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.consumers.push(None);
            self.consumers.len() as u32 - 1
        });
        self.by_name.insert(consumer.name.clone(), slot);
        *self.consumers.get_mut(slot as usize) = Some(consumer);
        self.name_bytes += name.len();
        true
    }

    /// Removes a consumer with its pending entries, and returns it.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<Consumer> {
        let slot = self.by_name.remove(name)?;
        self.name_bytes -= name.len();
        let consumer =
            self.consumers.get_mut(slot as usize).take().expect("a named slot is in use");
        self.free_slots.push(slot);
        for id in consumer.pending.iter() {
            self.remove_from_claim_order(*id);
            self.pending.remove(id);
        }
        Some(consumer)
    }

    /// Estimates the number of allocations. Pending entries are in two trees whose nodes hold about
    /// 24 elements in two allocations.
    pub(super) fn allocation_count(&self) -> usize {
        1 + self.pending.len() / 6 + self.consumers.len()
    }

    /// Assigns an entry to an existing consumer, replacing any previous owner.
    pub fn deliver(&mut self, id: StreamId, consumer: &[u8], at_ms: i64, deliveries: u64) {
        self.remove_from_claim_order(id);
        let owner = self.by_name[consumer];
        let pending = Pending { delivered_at_ms: at_ms, deliveries, owner };
        let previous = self.pending.insert(id, pending);
        if let Some(previous) = previous.filter(|previous| previous.owner != owner) {
            self.remove_from_owner(id, previous.owner);
        }
        self.owner_mut(owner).pending.insert(id);
        self.claim_order.insert(ClaimKey::Delivered(at_ms), id);
    }

    /// Makes an entry pending without an owner, so that any consumer can claim it immediately.
    pub fn release(&mut self, id: StreamId, deliveries: u64) {
        self.remove_from_claim_order(id);
        let pending = Pending { delivered_at_ms: 0, deliveries, owner: NO_OWNER };
        if let Some(previous) = self.pending.insert(id, pending) {
            self.remove_from_owner(id, previous.owner);
        }
        let position = self.released.push(id);
        self.claim_order.insert(ClaimKey::Released(position), id);
    }

    /// Removes an entry from its owner's index.
    fn remove_from_owner(&mut self, id: StreamId, owner: u32) {
        if owner == NO_OWNER {
            self.released.remove(id);
        } else {
            self.owner_mut(owner).pending.remove(&id);
        }
    }

    fn owner_mut(&mut self, slot: u32) -> &mut Consumer {
        self.consumers.get_mut(slot as usize).as_mut().expect("a slot in use has its consumer")
    }

    /// Records another delivery of a pending entry to its owner.
    pub fn deliver_again(&mut self, id: StreamId, at_ms: i64) {
        self.remove_from_claim_order(id);
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.delivered_at_ms = at_ms;
            pending.deliveries = pending.next_delivery_count();
            self.claim_order.insert(ClaimKey::Delivered(at_ms), id);
        }
    }

    /// Removes an entry from the PEL and returns whether it was pending.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        self.remove_from_claim_order(id);
        let Some(pending) = self.pending.remove(&id) else { return false };
        self.remove_from_owner(id, pending.owner);
        true
    }

    fn claim_key(&self, id: StreamId, pending: &Pending) -> ClaimKey {
        match pending.owner {
            NO_OWNER => ClaimKey::Released(self.released.positions[&id]),
            _ => ClaimKey::Delivered(pending.delivered_at_ms),
        }
    }

    /// Removes an entry from the claim order. Must be called before it is modified or acknowledged.
    #[inline]
    fn remove_from_claim_order(&mut self, id: StreamId) {
        if self.claim_order.is_built()
            && let Some(pending) = self.pending.get(&id)
        {
            self.claim_order.remove(self.claim_key(id, pending), id);
        }
    }

    pub(super) fn claim_order(&self) -> &ClaimOrder {
        &self.claim_order
    }

    /// Takes the claim order, building it if necessary. Return it with [`Group::set_claim_order`].
    pub(super) fn take_claim_order(&mut self) -> ClaimOrder {
        if self.claim_order.is_built() {
            return core::mem::take(&mut self.claim_order);
        }
        self.pending.iter().map(|(&id, pending)| (self.claim_key(id, pending), id)).collect()
    }

    /// Installs a claim order to maintain. The default value disables it until it is next needed.
    pub(super) fn set_claim_order(&mut self, order: ClaimOrder) {
        self.claim_order = order;
    }

    /// The pending entries of a range, of all consumers or of one.
    pub fn pending_in<'a>(
        &'a self,
        range: impl RangeBounds<StreamId> + Clone + 'a,
        consumer: Option<&'a Consumer>,
    ) -> impl Iterator<Item = (StreamId, &'a Pending)> {
        let includes_all = consumer.is_none();
        let group_entries = self.pending.range(range.clone()).take_while(move |_| includes_all);
        let consumer_entries =
            consumer.into_iter().flat_map(move |c| c.pending.range(range.clone()));
        let consumer_entries = consumer_entries.map(|id| (*id, &self.pending[id]));
        group_entries.map(|(id, pending)| (*id, pending)).chain(consumer_entries)
    }

    /// Estimates the heap memory used, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let pending = size_of::<(StreamId, Pending)>() + size_of::<StreamId>();
        let slots = self.consumers.len() * size_of::<Option<Consumer>>();
        let by_name = self.by_name.len() * size_of::<(Arc<[u8]>, u32)>();
        let released = 2 * self.released.order.len() * size_of::<(StreamId, u64)>();
        let order = self.claim_order.len() * size_of::<(ClaimKey, StreamId)>();
        // The nodes of the trees are about three quarters full.
        (self.pending.len() * pending + by_name + released + order) * 4 / 3
            + slots
            + self.name_bytes
    }
}
