//! The clients of a gateway that are blocked on keys of several shards.
//!
//! Each attempt subscribes to its keys before it locks them, so it misses no later change. The
//! clients that need the same thing from a key form a *queue*, and an attempt that finds nothing
//! stands for all of them. A queue is *empty* from such an attempt until its key changes.
//!
//! **Invariant:** a queue that is not empty, and has a parked client, also has a woken one.
//!
//! A new pop whose queues are all empty parks without an attempt. A change can still be in transit,
//! so it times out only after an attempt that was submitted later has found nothing in all of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quoris_engine::commands::streams;
use quoris_engine::spec::Group;
use quoris_proto::forwarding::step::Kind;
use quoris_topology::ShardId;
use tokio::time::Instant;

use super::Output;
use super::method::{Inspection, Method};
use super::request::{CallView, Request};
use crate::ClientId;
use crate::locks::LockId;

/// Orders the submissions and the changes that a gateway sees.
type EventNumber = u64;

/// The kind of data that a blocked client waits for, with its database.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Demand {
    ListElement(u16),
    SortedSetMember(u16),
    /// An entry that was not delivered to this consumer group.
    StreamEntry(u16, Box<[u8]>),
    /// No other client's attempt tells whether it would be served.
    Individual(ClientId),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Its request has been submitted without a wakeup.
    New,
    /// Its next attempt is due or running.
    Woken,
    Parked,
}

struct Waiter {
    since: Instant,
    /// Distinct.
    keys: Vec<(LockId, ShardId)>,
    demand: Demand,
    deadline: Option<Instant>,
    state: State,
    submitted_at: EventNumber,
    /// One of its own attempts has found nothing.
    has_tried: bool,
}

#[derive(Default)]
struct Queue {
    clients: BTreeSet<(Instant, ClientId)>,
    changed_at: EventNumber,
    /// When the latest attempt that has found nothing was submitted.
    checked_at: EventNumber,
    /// That attempt may have ignored a value of another type, which would fail a new client.
    may_have_other_type: bool,
    woken_count: usize,
    /// The woken clients that have left since the last wakeup. The next one is for twice as many, so
    /// that a backlog takes few transactions.
    served_count: usize,
}

#[derive(Default)]
pub(super) struct Waiters {
    by_client: BTreeMap<ClientId, Waiter>,
    queues: BTreeMap<LockId, BTreeMap<Demand, Queue>>,
    deadlines: BTreeSet<(Instant, ClientId)>,
    last_event: EventNumber,
}

impl Demand {
    fn of(CallView { call, options, args, .. }: CallView<'_>) -> Self {
        let group_name = || streams::parse_stream_read(&args)?.group.map(|(name, _)| name.into());
        match (call.method, call.command.spec.group) {
            (Method::Inspect(Inspection::ReadGroup), _) => {
                Demand::StreamEntry(call.db, group_name().unwrap_or_default())
            }
            (Method::Inspect(_), Group::List) => Demand::ListElement(call.db),
            (Method::Inspect(_), Group::SortedSet) => Demand::SortedSetMember(call.db),
            _ => Demand::Individual(options.client),
        }
    }
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.checked_at > self.changed_at
    }
}

impl Waiters {
    /// Records a request, if it is a blocking command.
    pub(super) fn on_submit(&mut self, request: &Request, outputs: &mut VecDeque<Output>) {
        let Some((since, view)) = request.options.blocks_since.zip(request.calls().next()) else {
            return;
        };
        let mut keys: Vec<_> = request.awaited_keys().iter().map(|it| (it.id, it.shard)).collect();
        keys.sort_unstable();
        keys.dedup_by_key(|(id, _)| *id);
        self.last_event += 1;
        let (client, submitted_at) = (request.options.client, self.last_event);
        if let Some(waiter) = self.by_client.get_mut(&client)
            && waiter.state == State::Woken
            && waiter.keys == keys
        {
            return waiter.submitted_at = submitted_at;
        }
        self.remove(client, outputs);
        let (demand, deadline, state) = (Demand::of(view), request.deadline(), State::New);
        for (key, _) in &keys {
            let queue = self.queues.entry(*key).or_default().entry(demand.clone()).or_default();
            queue.clients.insert((since, client));
        }
        let waiter =
            Waiter { since, keys, demand, deadline, state, submitted_at, has_tried: false };
        self.by_client.insert(client, waiter);
    }

    /// Whether a request may park without an attempt. A consumer must update its idle time.
    pub(super) fn may_skip_attempt(&self, request: &Request) -> bool {
        let is_new_pop = |it: &&Waiter| {
            !request.options.has_blocked
                && matches!(it.demand, Demand::ListElement(_) | Demand::SortedSetMember(_))
        };
        let waiter = request.options.blocks_since.and(self.by_client.get(&request.options.client));
        waiter.filter(is_new_pop).is_some_and(|waiter| {
            self.queues_of(waiter).all(|queue| queue.is_empty() && !queue.may_have_other_type)
        })
    }

    /// Records that the client's attempt has found nothing.
    pub(super) fn on_checked(&mut self, client: ClientId, may_have_other_type: bool) {
        let Some(waiter) = self.by_client.get_mut(&client) else { return };
        waiter.has_tried = true;
        let checked_at = waiter.submitted_at;
        self.update_queues(client, |queue| {
            if checked_at > queue.checked_at {
                (queue.checked_at, queue.may_have_other_type) = (checked_at, may_have_other_type);
                queue.served_count = 0;
            }
        });
    }

    pub(super) fn park(&mut self, client: ClientId, outputs: &mut VecDeque<Output>) {
        let Some(waiter) = self.by_client.get(&client) else { return };
        let (keys, demand) = (waiter.keys.clone(), waiter.demand.clone());
        self.deadlines.extend(waiter.deadline.map(|at| (at, client)));
        self.set_state(client, State::Parked);
        for (key, _) in keys {
            self.wake_next(key, &demand, outputs);
        }
    }

    /// Wakes all clients, because changes may have been missed or their keys may have moved.
    pub(super) fn wake_all(&mut self, outputs: &mut VecDeque<Output>) {
        self.last_event += 1;
        for queue in self.queues.values_mut().flat_map(BTreeMap::values_mut) {
            queue.changed_at = self.last_event;
        }
        let clients: BTreeSet<_> = self.by_client.iter().map(|(id, it)| (it.since, *id)).collect();
        clients.into_iter().for_each(|(_, client)| self.wake(client, outputs));
    }

    pub(super) fn on_key_changed(&mut self, key: LockId, outputs: &mut VecDeque<Output>) {
        let Some(queues) = self.queues.get_mut(&key) else { return };
        self.last_event += 1;
        queues.values_mut().for_each(|queue| queue.changed_at = self.last_event);
        for demand in queues.keys().cloned().collect::<Vec<_>>() {
            self.wake_next(key, &demand, outputs);
        }
    }

    pub(super) fn remove(&mut self, client: ClientId, outputs: &mut VecDeque<Output>) {
        let Some(waiter) = self.by_client.remove(&client) else { return };
        waiter.deadline.map(|at| self.deadlines.remove(&(at, client)));
        let was_woken = usize::from(waiter.state == State::Woken);
        for &(key, shard) in &waiter.keys {
            let queues = self.queues.get_mut(&key).expect("the indexes agree");
            let queue = queues.get_mut(&waiter.demand).expect("the indexes agree");
            queue.clients.remove(&(waiter.since, client));
            queue.woken_count -= was_woken;
            queue.served_count += if queue.is_empty() { 0 } else { was_woken };
            if queue.clients.is_empty() {
                queues.remove(&waiter.demand);
            }
            if queues.is_empty() {
                self.queues.remove(&key);
                outputs.push_back(Output::to_stream(shard, Kind::Unsubscribe(key)));
            }
        }
        for (key, _) in waiter.keys {
            self.wake_next(key, &waiter.demand, outputs);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Reports the clients whose timeout has passed, or wakes them if they still need an attempt.
    pub(super) fn check_deadlines(&mut self, now: Instant, outputs: &mut VecDeque<Output>) {
        while self.next_deadline().is_some_and(|at| at <= now)
            && let Some((_, client)) = self.deadlines.pop_first()
        {
            let waiter = &self.by_client[&client];
            let checks = || self.queues_of(waiter).map(|queue| queue.checked_at);
            let is_covered = |at| at > waiter.submitted_at && checks().all(|it| it == at);
            if waiter.has_tried || checks().next().is_some_and(is_covered) {
                outputs.push_back(Output::TimedOut(client));
            } else {
                self.wake(client, outputs);
            }
        }
    }

    /// Restores the invariant for one queue, if that exists.
    fn wake_next(&mut self, key: LockId, demand: &Demand, outputs: &mut VecDeque<Output>) {
        let queue = self.queues.get_mut(&key).and_then(|queues| queues.get_mut(demand));
        let Some(queue) = queue.filter(|it| !it.is_empty() && it.woken_count == 0) else { return };
        let count = (2 * std::mem::take(&mut queue.served_count)).max(1);
        let clients = queue.clients.iter().map(|(_, client)| *client);
        let parked = clients.filter(|client| self.by_client[client].state == State::Parked);
        for client in parked.take(count).collect::<Vec<_>>() {
            self.wake(client, outputs);
        }
    }

    fn wake(&mut self, client: ClientId, outputs: &mut VecDeque<Output>) {
        if self.by_client[&client].state == State::Parked {
            self.set_state(client, State::Woken);
            outputs.push_back(Output::Wake(client));
        }
    }

    fn set_state(&mut self, client: ClientId, state: State) {
        let waiter = self.by_client.get_mut(&client).expect("the client is a waiter");
        match (std::mem::replace(&mut waiter.state, state), state) {
            (State::Woken, _) => self.update_queues(client, |queue| queue.woken_count -= 1),
            (_, State::Woken) => self.update_queues(client, |queue| queue.woken_count += 1),
            _ => {}
        }
    }

    fn update_queues(&mut self, client: ClientId, change: impl Fn(&mut Queue)) {
        let Waiter { keys, demand, .. } = &self.by_client[&client];
        for (key, _) in keys {
            let queue = self.queues.get_mut(key).and_then(|queues| queues.get_mut(demand));
            change(queue.expect("the indexes agree"));
        }
    }

    fn queues_of<'a>(&'a self, waiter: &'a Waiter) -> impl Iterator<Item = &'a Queue> {
        waiter.keys.iter().map(|(key, _)| &self.queues[key][&waiter.demand])
    }
}

#[cfg(test)]
impl Waiters {
    pub(super) fn check_invariants(&self) {
        let queues = || self.queues.values().flat_map(BTreeMap::values);
        for (client, waiter) in &self.by_client {
            assert!(self.queues_of(waiter).all(|it| it.clients.contains(&(waiter.since, *client))));
        }
        let key_count: usize = self.by_client.values().map(|it| it.keys.len()).sum();
        assert_eq!(queues().map(|it| it.clients.len()).sum::<usize>(), key_count);
        for queue in queues() {
            let count = |state| {
                queue.clients.iter().filter(|(_, it)| self.by_client[it].state == state).count()
            };
            assert_eq!(queue.woken_count, count(State::Woken));
            let is_served = queue.is_empty() || queue.woken_count > 0;
            assert!(is_served || count(State::Parked) == 0, "a wakeup was lost");
        }
    }
}
