//! Sets of locks, and the queue in which a leader grants them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quoris_types::Slot;
use tokio::time::Instant;

use crate::{ClientId, TransactionId};

/// A key's slot in the high 16 bits, and a hash of its name. Keys with the same ID share a lock,
/// which includes equal names in different databases. Gateways and leaders must agree on it.
pub type LockId = u64;

#[inline]
pub fn lock_id(slot: Slot, name: &[u8]) -> LockId {
    u64::from(slot.number()) << 48 | NameHash::of(name).0
}

/// The part of a [`LockId`] that does not depend on the colocation rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NameHash(u64);

impl NameHash {
    #[inline]
    pub fn of(name: &[u8]) -> Self {
        NameHash(xxhash_rust::xxh3::xxh3_64(name) >> 16)
    }

    pub(crate) fn of_lock(id: LockId) -> Self {
        NameHash(id & u64::MAX >> 16)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Shared = 0,
    Exclusive = 1,
}

impl Mode {
    #[inline]
    pub fn exclusive_if(condition: bool) -> Self {
        if condition { Mode::Exclusive } else { Mode::Shared }
    }
}

/// A key of a lock request or of a prepared part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockedKey<'a> {
    pub mode: Mode,
    pub db: u16,
    pub name: &'a [u8],
}

impl<'a> LockedKey<'a> {
    /// Appends the mode (u8), the database (u16), the length (u32) and the name. Numbers are
    /// little-endian.
    #[inline]
    pub fn encode(self, out: &mut Vec<u8>) {
        out.push(self.mode as u8);
        out.extend_from_slice(&self.db.to_le_bytes());
        out.extend_from_slice(&(self.name.len() as u32).to_le_bytes());
        out.extend_from_slice(self.name);
    }

    #[inline]
    pub fn decode_all(mut bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let (&[mode, low, high, len @ ..], rest) = bytes.split_first_chunk::<7>()?;
            let name;
            (name, bytes) = rest.split_at_checked(u32::from_le_bytes(len) as usize)?;
            let (mode, db) = (Mode::exclusive_if(mode != 0), u16::from_le_bytes([low, high]));
            Some(LockedKey { mode, db, name })
        })
    }
}

/// The scope of one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Key(LockId),
    Slot(Slot),
    Shard,
}

/// The locks of one request. Those of a transaction cover only keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockSet {
    /// Sorted, and indexed by mode.
    keys: [Vec<LockId>; 2],
    /// The first and the last ID of each slot or shard.
    ranges: Vec<(LockId, LockId, Mode)>,
}

impl FromIterator<(Target, Mode)> for LockSet {
    fn from_iter<I: IntoIterator<Item = (Target, Mode)>>(locks: I) -> Self {
        let (mut set, mut locks) = (LockSet::default(), locks.into_iter());
        while let Some((target, mode)) = locks.next() {
            match target {
                Target::Key(id) => {
                    set.keys[mode as usize].reserve(1 + locks.size_hint().0);
                    set.keys[mode as usize].push(id);
                }
                Target::Slot(slot) => {
                    let first = u64::from(slot.number()) << 48;
                    set.ranges.push((first, first | u64::MAX >> 16, mode));
                }
                Target::Shard => set.ranges.push((0, u64::MAX, mode)),
            }
        }
        set.keys.iter_mut().for_each(|ids| ids.sort_unstable());
        set
    }
}

impl LockSet {
    /// Whether it conflicts with the locks of a transaction.
    pub fn conflicts_with(&self, transaction: &LockSet) -> bool {
        let ([shared, exclusive], [their_shared, their_exclusive]) =
            (&self.keys, &transaction.keys);
        let overlaps = |&(first, last, mode): &(LockId, LockId, Mode)| {
            let has_key = |ids: &[LockId]| {
                ids.get(ids.partition_point(|id| *id < first)).is_some_and(|id| *id <= last)
            };
            has_key(their_exclusive) || mode == Mode::Exclusive && has_key(their_shared)
        };
        intersect(exclusive, their_exclusive)
            || intersect(exclusive, their_shared)
            || intersect(shared, their_exclusive)
            || self.ranges.iter().any(overlaps)
    }

    #[inline]
    pub fn has(&self, id: LockId, mode: Mode) -> bool {
        self.keys[mode as usize].binary_search(&id).is_ok()
    }

    pub fn covers(&self, id: LockId) -> bool {
        self.has(id, Mode::Exclusive) || self.has(id, Mode::Shared)
    }

    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.keys.iter().flatten().filter_map(|id| Slot::new((id >> 48) as u16))
    }
}

fn intersect(first: &[LockId], second: &[LockId]) -> bool {
    let (short, long) = if first.len() < second.len() { (first, second) } else { (second, first) };
    short.iter().any(|id| long.binary_search(id).is_ok())
}

/// Transactions sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    Transaction(TransactionId),
    /// A client with an ordinary request, which holds its locks only until that is dispatched.
    Client(ClientId),
    /// A task of the shard, such as a migration.
    Task(u64),
}

impl Owner {
    pub(crate) fn is_transaction(self) -> bool {
        matches!(self, Owner::Transaction(_))
    }
}

/// The result of asking for locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Granted,
    /// The owner is notified when it should ask again.
    Queued,
    /// A lock belongs to an overdue part. The request is not queued, so that it delays no requests
    /// for its other keys.
    Stuck,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Behind(Owner),
    HeldSince(Instant),
    Stuck,
}

/// How long a request for a slot or the shard at first delays later transactions while it waits.
const WITHDRAWAL_DELAY: Duration = Duration::from_millis(100);

/// The number of a ticket that delays no other. It gets a new one when its blocker has ended.
const WITHDRAWN: u64 = u64::MAX;

struct Ticket {
    /// Its position in the order of arrival.
    number: u64,
    locks: LockSet,
    state: State,
    /// When it got its number.
    since: Instant,
    /// It doubles with each withdrawal, so that slow transactions cannot starve the request.
    withdrawal_delay: Duration,
}

impl Ticket {
    fn is_held(&self) -> bool {
        !matches!(self.state, State::Behind(_))
    }
}

/// Grants all locks of a request together, once no earlier request conflicts with it. The log orders
/// ordinary requests, so they conflict only with transactions.
///
/// Gateways merge their transactions, so there are few, and the table compares their sets instead of
/// indexing every key.
#[derive(Default)]
pub(crate) struct LockTable {
    tickets: BTreeMap<Owner, Ticket>,
    last_number: u64,
    /// The owners that have stopped waiting, and why.
    pub(crate) resumed: Vec<(Owner, Access)>,
}

impl LockTable {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    pub(crate) fn locks_of(&self, owner: Owner) -> Option<&LockSet> {
        self.tickets.get(&owner).map(|ticket| &ticket.locks)
    }

    pub(crate) fn is_holder(&self, owner: Owner) -> bool {
        self.tickets.get(&owner).is_some_and(Ticket::is_held)
    }

    /// Whether another transaction holds a lock that conflicts with those of `owner`.
    pub(crate) fn has_conflicting_holder(&self, owner: Owner) -> bool {
        let (own, mut others) = (&self.tickets[&owner], self.tickets.range(..Owner::Client(0)));
        others.any(|(other, it)| {
            *other != owner && it.is_held() && own.locks.conflicts_with(&it.locks)
        })
    }

    /// Whether a transaction holds the key, or waits for it.
    pub(crate) fn is_locked(&self, id: LockId) -> bool {
        self.tickets.range(..Owner::Client(0)).any(|(_, ticket)| ticket.locks.covers(id))
    }

    /// Returns the reason to wait. `owner` keeps its position only for the locks of its ticket.
    fn blocker(&self, owner: Owner, locks: &LockSet) -> Option<State> {
        let own = self.tickets.get(&owner).filter(|ticket| ticket.locks == *locks);
        let number = own.map_or(u64::MAX, |ticket| ticket.number);
        let rivals = self.tickets.iter();
        let rivals = rivals.take_while(|(it, _)| owner.is_transaction() || it.is_transaction());
        let conflicts = rivals.filter(|(it, ticket)| match it {
            _ if ticket.number >= number => false,
            Owner::Transaction(_) => locks.conflicts_with(&ticket.locks),
            Owner::Client(_) | Owner::Task(_) => ticket.locks.conflicts_with(locks),
        });
        let (other, ticket) =
            conflicts.max_by_key(|(_, it)| (it.state == State::Stuck, it.number))?;
        Some(if ticket.state == State::Stuck { State::Stuck } else { State::Behind(*other) })
    }

    pub(crate) fn is_available(&self, owner: Owner, locks: &LockSet) -> bool {
        self.blocker(owner, locks).is_none()
    }

    /// Takes the locks or queues for them, in place of any others of `owner`.
    pub(crate) fn request(&mut self, owner: Owner, locks: LockSet, now: Instant) -> Access {
        debug_assert!(!owner.is_transaction() || locks.ranges.is_empty(), "it locks only keys");
        let state = self.blocker(owner, &locks).unwrap_or(State::HeldSince(now));
        if state == State::Stuck {
            return Access::Stuck;
        }
        if self.locks_of(owner) != Some(&locks) {
            self.release(owner, now);
            self.last_number += 1;
            let (number, withdrawal_delay) = (self.last_number, WITHDRAWAL_DELAY);
            self.tickets
                .insert(owner, Ticket { number, locks, state, since: now, withdrawal_delay });
        }
        if matches!(state, State::Behind(_)) { Access::Queued } else { Access::Granted }
    }

    /// Adds locks to those that a transaction holds, or returns false if it would have to wait.
    ///
    /// It passes the later requests that wait, which check the earlier tickets again before they get
    /// their locks. An earlier request would not.
    pub(crate) fn extend(&mut self, owner: Owner, locks: &LockSet) -> bool {
        debug_assert!(self.is_holder(owner) && locks.ranges.is_empty(), "it has only keys");
        let number = self.tickets[&owner].number;
        let mut rivals = self.tickets.iter().filter(|(other, _)| **other != owner);
        if rivals
            .any(|(_, it)| (it.number < number || it.is_held()) && it.locks.conflicts_with(locks))
        {
            return false;
        }
        let held = &mut self.tickets.get_mut(&owner).expect("it is a holder").locks;
        for (ids, added) in held.keys.iter_mut().zip(&locks.keys) {
            match added[..] {
                [] => {}
                [id] => ids.insert(ids.partition_point(|it| *it < id), id),
                _ => {
                    ids.extend(added);
                    #[expect(clippy::stable_sort_primitive, reason = "it merges the sorted runs")]
                    ids.sort();
                }
            }
        }
        true
    }

    pub(crate) fn release(&mut self, owner: Owner, now: Instant) {
        if self.tickets.remove(&owner).is_some() {
            self.reconsider(|blocker| blocker == owner, now);
        }
    }

    /// Removes the requests that wait for the locks of `owner`, and queues no further ones.
    pub(crate) fn mark_stuck(&mut self, owner: Owner, now: Instant) {
        if let Some(ticket) = self.tickets.get_mut(&owner).filter(|it| it.state != State::Stuck) {
            ticket.state = State::Stuck;
            self.reconsider(|_| true, now);
        }
    }

    /// Lets later transactions pass the requests for a slot or the shard that have waited too long.
    /// One slow transaction would otherwise delay all keys.
    pub(crate) fn withdraw_overdue(&mut self, now: Instant) {
        let mut withdrawn = Vec::new();
        for (owner, ticket) in &mut self.tickets {
            let delays_range =
                !(ticket.locks.ranges.is_empty() || ticket.is_held() || ticket.number == WITHDRAWN);
            if delays_range && now - ticket.since >= ticket.withdrawal_delay {
                (ticket.number, ticket.withdrawal_delay) = (WITHDRAWN, 2 * ticket.withdrawal_delay);
                withdrawn.push(*owner);
            }
        }
        self.reconsider(|blocker| withdrawn.contains(&blocker), now);
    }

    /// Checks again, in the order of arrival, the requests whose blocker matches.
    fn reconsider(&mut self, matches: impl Fn(Owner) -> bool, now: Instant) {
        let is_affected = |it: &Ticket| matches!(it.state, State::Behind(owner) if matches(owner));
        let affected = self.tickets.iter().filter(|(_, ticket)| is_affected(ticket));
        let affected: BTreeSet<_> = affected.map(|(owner, it)| (it.number, *owner)).collect();
        for (number, owner) in affected {
            if let Some(ticket) = self.tickets.get_mut(&owner).filter(|_| number == WITHDRAWN) {
                self.last_number += 1;
                (ticket.number, ticket.since) = (self.last_number, now);
            }
            let state = self.blocker(owner, &self.tickets[&owner].locks);
            if state == Some(State::Stuck) {
                self.tickets.remove(&owner);
                self.resumed.push((owner, Access::Stuck));
            } else if let Some(ticket) = self.tickets.get_mut(&owner) {
                ticket.state = state.unwrap_or(State::HeldSince(now));
                self.resumed.extend(state.is_none().then_some((owner, Access::Granted)));
            }
        }
    }

    /// Each client in the table, and since when it holds its locks.
    pub(crate) fn clients(&self) -> impl Iterator<Item = (ClientId, Option<Instant>)> {
        self.tickets.iter().filter_map(|(owner, ticket)| match (*owner, ticket.state) {
            (Owner::Client(client), State::HeldSince(since)) => Some((client, Some(since))),
            (Owner::Client(client), _) => Some((client, None)),
            _ => None,
        })
    }
}

#[cfg(test)]
impl LockTable {
    pub(crate) fn transactions(&self) -> impl Iterator<Item = Owner> {
        self.tickets.range(..Owner::Client(0)).map(|(owner, _)| *owner)
    }

    /// It compares keys itself, so that it also checks [`LockSet::conflicts_with`].
    pub(crate) fn check_invariants(&self) {
        for (owner, ticket) in &self.tickets {
            if let State::Behind(blocker) = ticket.state {
                let is_earlier = |it: &Ticket| it.number < ticket.number;
                assert!(
                    self.tickets.get(&blocker).is_some_and(is_earlier),
                    "{owner:?} is not resumed"
                );
                continue;
            }
            let exclusive = &ticket.locks.keys[Mode::Exclusive as usize];
            for (other, it) in self.tickets.iter().filter(|it| it.0 != owner && it.1.is_held()) {
                let has_transaction = owner.is_transaction() || other.is_transaction();
                let shares_key = exclusive.iter().any(|id| it.locks.covers(*id));
                assert!(!(has_transaction && shares_key), "{owner:?} and {other:?} hold one key");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Access::{Granted, Queued, Stuck};
    use super::Owner::{Client, Task, Transaction};
    use super::*;

    /// Each letter is a key, which is exclusive in upper case.
    fn locks(letters: &str) -> LockSet {
        let lock = |letter: u8| {
            let name = [letter.to_ascii_lowercase()];
            let mode = Mode::exclusive_if(letter.is_ascii_uppercase());
            (Target::Key(lock_id(Slot::of_key(&name), &name)), mode)
        };
        letters.bytes().map(lock).collect()
    }

    #[test]
    fn a_reader_does_not_overtake_a_waiting_writer() {
        let (mut table, now) = (LockTable::default(), Instant::now());
        assert_eq!(table.request(Transaction(9), locks("ab"), now), Granted);
        assert_eq!(table.request(Transaction(8), locks("b"), now), Granted);
        assert_eq!(table.request(Client(1), locks("B"), now), Queued);
        assert_eq!(table.request(Transaction(7), locks("b"), now), Queued);
        assert!(table.is_available(Client(2), &locks("bC")));
        table.release(Transaction(8), now);
        assert_eq!(table.resumed, []);
        table.release(Transaction(9), now);
        assert_eq!(table.resumed.pop(), Some((Client(1), Granted)));
        assert!(table.is_available(Client(1), &locks("B")));
        table.release(Client(1), now);
        assert_eq!(table.resumed, [(Transaction(7), Granted)]);
    }

    #[test]
    fn requests_behind_a_stuck_part_delay_no_other_keys() {
        let (mut table, now) = (LockTable::default(), Instant::now());
        table.request(Transaction(1), locks("A"), now);
        table.request(Transaction(2), locks("AB"), now);
        assert_eq!(table.request(Client(1), locks("b"), now), Queued);
        table.mark_stuck(Transaction(1), now);
        assert_eq!(table.resumed, [(Transaction(2), Stuck), (Client(1), Granted)]);
        assert_eq!(table.request(Client(2), locks("aC"), now), Stuck);
        assert_eq!(table.request(Transaction(3), locks("C"), now), Granted);
    }

    #[test]
    fn a_request_for_the_shard_lets_others_pass_a_slow_transaction() {
        let (mut table, start) = (LockTable::default(), Instant::now());
        let shard = LockSet::from_iter([(Target::Shard, Mode::Exclusive)]);
        table.request(Transaction(1), locks("A"), start);
        assert_eq!(table.request(Task(1), shard, start), Queued);
        assert_eq!(table.request(Transaction(2), locks("B"), start), Queued);
        let now = start + WITHDRAWAL_DELAY;
        table.withdraw_overdue(now);
        assert_eq!(std::mem::take(&mut table.resumed), [(Transaction(2), Granted)]);
        assert_eq!(table.request(Transaction(3), locks("C"), now), Granted);
        // It now waits for those that have passed it, and delays others for twice as long.
        table.release(Transaction(1), now);
        table.withdraw_overdue(now + WITHDRAWAL_DELAY);
        assert_eq!(table.request(Transaction(4), locks("D"), now), Queued);
        table.release(Transaction(3), now);
        assert_eq!(table.resumed, []);
        table.release(Transaction(2), now);
        assert_eq!(table.resumed, [(Task(1), Granted)]);
        table.check_invariants();
    }

    #[test]
    fn an_extension_passes_only_later_requests_that_wait() {
        let (mut table, now) = (LockTable::default(), Instant::now());
        table.request(Transaction(1), locks("A"), now);
        assert_eq!(table.request(Transaction(2), locks("AB"), now), Queued);
        table.request(Transaction(3), locks("c"), now);
        table.request(Transaction(4), locks("d"), now);
        assert_eq!(table.request(Transaction(5), locks("DE"), now), Queued);
        for (keys, is_granted) in [("b", false), ("D", false), ("Cd", true), ("E", true)] {
            assert_eq!(table.extend(Transaction(3), &locks(keys)), is_granted, "{keys}");
        }
        table.release(Transaction(4), now);
        assert_eq!(table.resumed, []);
        table.check_invariants();
    }

    #[test]
    fn slots_and_shards_cover_their_keys() {
        let (mut table, now) = (LockTable::default(), Instant::now());
        let slot = |key, mode| LockSet::from_iter([(Target::Slot(Slot::of_key(key)), mode)]);
        table.request(Transaction(1), locks("a"), now);
        assert!(table.is_available(Client(1), &slot(b"a", Mode::Shared)));
        assert!(!table.is_available(Client(1), &slot(b"a", Mode::Exclusive)));
        assert!(table.is_available(Client(1), &slot(b"b", Mode::Exclusive)));
        let shard = LockSet::from_iter([(Target::Shard, Mode::Exclusive)]);
        assert_eq!(table.request(Task(1), shard, now), Queued);
        assert_eq!(table.request(Transaction(2), locks("z"), now), Queued);
    }
}
