//! The clients of a gateway that are blocked on keys of several shards.
//!
//! Each attempt subscribes to its keys before it locks them, so it misses no later change. A change
//! wakes the oldest client that pops from the key, which wakes the next one unless it finds nothing.
//! Stream readers have independent positions, so they are all woken.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quoris_engine::spec::Group;
use quoris_proto::forwarding::step::Kind;
use quoris_topology::ShardId;
use tokio::time::Instant;

use super::Output;
use super::method::Method;
use super::request::Request;
use crate::ClientId;
use crate::locks::LockId;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Its attempt is due or running.
    Trying,
    /// A key has changed since its attempt was submitted.
    Signaled,
    Parked,
}

struct Waiter {
    since: Instant,
    keys: Vec<(LockId, ShardId)>,
    /// The database and the type, if any element serves it.
    pops: Option<(u16, Group)>,
    deadline: Option<Instant>,
    state: State,
}

#[derive(Default)]
pub(super) struct Waiters {
    by_client: BTreeMap<ClientId, Waiter>,
    by_key: BTreeMap<LockId, BTreeSet<(Instant, ClientId)>>,
    deadlines: BTreeSet<(Instant, ClientId)>,
}

impl Waiters {
    /// Records an attempt, if the request is a blocking command.
    pub(super) fn on_submit(&mut self, request: &Request, outputs: &mut VecDeque<Output>) {
        let Some((since, view)) = request.options.blocks_since.zip(request.calls().next()) else {
            return;
        };
        let (client, group) = (request.options.client, view.call.command.spec.group);
        let keys: Vec<_> = request.awaited_keys().iter().map(|key| (key.id, key.shard)).collect();
        if self.by_client.get(&client).is_some_and(|it| it.keys != keys) {
            self.remove(client, outputs);
        }
        keys.iter().for_each(|key| self.by_key.entry(key.0).or_default().extend([(since, client)]));
        let pops = (group != Group::Stream && view.call.method != Method::Copy)
            .then_some((view.call.db, group));
        let deadline = request.deadline();
        self.by_client.insert(client, Waiter { since, keys, pops, deadline, state: State::Trying });
    }

    /// Records that an attempt has found nothing.
    pub(super) fn park(&mut self, client: ClientId, outputs: &mut VecDeque<Output>) {
        let Some(waiter) = self.by_client.get_mut(&client) else { return };
        self.deadlines.extend(waiter.deadline.map(|at| (at, client)));
        if std::mem::replace(&mut waiter.state, State::Parked) == State::Signaled {
            self.wake(client, outputs);
        }
    }

    /// Returns whether the client was parked.
    pub(super) fn wake(&mut self, client: ClientId, outputs: &mut VecDeque<Output>) -> bool {
        self.by_client.get_mut(&client).is_some_and(|waiter| waiter.wake(client, outputs))
    }

    pub(super) fn wake_all(&mut self, outputs: &mut VecDeque<Output>) {
        let mut waiters: Vec<_> = self.by_client.iter_mut().collect();
        waiters.sort_by_key(|(_, waiter)| waiter.since);
        for (client, waiter) in waiters {
            waiter.wake(*client, outputs);
        }
    }

    pub(super) fn on_key_changed(&mut self, key: LockId, outputs: &mut VecDeque<Output>) {
        let mut woken = Vec::new();
        for (_, client) in self.by_key.get(&key).into_iter().flatten() {
            let waiter = self.by_client.get_mut(client).expect("the indexes agree");
            if waiter.pops.is_none_or(|it| !woken.contains(&it)) && waiter.wake(*client, outputs) {
                woken.extend(waiter.pops);
            }
        }
    }

    /// Removes a client. If it may leave elements behind, the next ones take its turn.
    pub(super) fn remove(&mut self, client: ClientId, outputs: &mut VecDeque<Output>) {
        let Some(waiter) = self.by_client.remove(&client) else { return };
        waiter.deadline.map(|at| self.deadlines.remove(&(at, client)));
        for (key, shard) in waiter.keys {
            let Some(clients) = self.by_key.get_mut(&key) else { continue };
            clients.remove(&(waiter.since, client));
            if clients.is_empty() {
                self.by_key.remove(&key);
                outputs.push_back(Output::to_stream(shard, Kind::Unsubscribe(key)));
            } else if waiter.state != State::Parked && waiter.pops.is_some() {
                self.on_key_changed(key, outputs);
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Returns a client whose timeout has passed.
    pub(super) fn pop_timed_out(&mut self, now: Instant) -> Option<ClientId> {
        self.next_deadline().filter(|at| *at <= now)?;
        self.deadlines.pop_first().map(|(_, client)| client)
    }
}

impl Waiter {
    fn wake(&mut self, client: ClientId, outputs: &mut VecDeque<Output>) -> bool {
        let was_parked = std::mem::replace(&mut self.state, State::Signaled) == State::Parked;
        outputs.extend(was_parked.then_some(Output::Wake(client)));
        was_parked
    }
}

#[cfg(test)]
impl Waiters {
    pub(super) fn check_invariants(&self) {
        let mut by_key = BTreeMap::<_, BTreeSet<_>>::new();
        for (client, Waiter { keys, since, .. }) in &self.by_client {
            keys.iter()
                .for_each(|key| by_key.entry(key.0).or_default().extend([(*since, *client)]));
        }
        assert_eq!(self.by_key, by_key);
    }
}
