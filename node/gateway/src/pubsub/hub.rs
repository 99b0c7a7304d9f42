//! This node's subscriber tables and local message delivery.
//!
//! Other nodes forward only the messages in which this node has announced an *interest*: a channel
//! or pattern with subscribers. Each change of interest has a sequence number, which those nodes
//! acknowledge.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::Route;
use quoris_engine::acl::Permissions;
use quoris_resp::Writer;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::interest::Interest;
use super::patterns::ChannelMatcher;
use super::{Message, Publisher, pattern_matches};
use crate::clients::Clients;
use crate::routing::Routes;
use crate::session::{CloseState, Confirmation, Kind, Session};

/// Changes of the number of subscribers are collected for this long, and then announced together.
const COUNT_DELAY: Duration = Duration::from_millis(10);

/// All subscriptions of a node's clients.
pub struct Hub {
    clients: Rc<Clients>,
    /// The subscribers by name, one table per [`Kind`].
    tables: [RefCell<BTreeMap<Rc<[u8]>, Subscribers>>; 3],
    pub(super) interest: Interest,
    /// The names whose number of subscribers has yet to be announced, by [`Kind`].
    recounted: [RefCell<BTreeSet<Rc<[u8]>>>; 3],
    count_changed: Notify,
}

/// The subscribers of one channel or pattern.
#[derive(Default)]
pub(super) struct Subscribers {
    /// Sequence number of the interest update that announced it to other nodes.
    pub(super) sequence: u64,
    /// Number of subscriptions awaiting confirmation.
    pending_count: u32,
    /// The subscribers, by client ID.
    clients: BTreeMap<u64, Rc<Session>>,
}

impl Subscribers {
    fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.pending_count == 0
    }

    #[cold]
    fn close_for_slow_pattern(&self) {
        for client in
            self.clients.values().filter(|it| it.transport.close_state() != CloseState::Now)
        {
            tracing::warn!(client = client.id, "closing a subscriber whose pattern is too slow");
            client.transport.kill();
        }
    }
}

/// Subscriptions that have been announced to other nodes but not yet confirmed to the client.
pub struct Announcement {
    hub: Rc<Hub>,
    kind: Kind,
    names: Vec<Rc<[u8]>>,
    sequence: u64,
}

impl Announcement {
    /// Waits until all nodes with a stream to this one have acknowledged it, or the timeout.
    pub async fn wait_for_acks(&self) {
        self.hub.interest.wait_for_acks(self.sequence).await;
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        self.hub.withdraw(self.kind, &self.names);
    }
}

impl Hub {
    pub(crate) fn new(clients: Rc<Clients>) -> Self {
        Hub {
            clients,
            tables: Default::default(),
            interest: Interest::default(),
            recounted: Default::default(),
            count_changed: Notify::new(),
        }
    }

    /// Keeps the other nodes informed of the numbers of subscribers. Runs until dropped.
    pub(crate) async fn announce_subscriber_counts(self: Rc<Self>) {
        loop {
            self.count_changed.notified().await;
            sleep(COUNT_DELAY).await;
            for kind in Kind::ALL {
                let (table, mut by_count) =
                    (self.tables[kind as usize].borrow(), BTreeMap::<_, Vec<_>>::new());
                for name in self.recounted[kind as usize].take() {
                    if let Some(subscribers) = table.get(&name) {
                        by_count.entry(subscribers.clients.len()).or_default().push(name);
                    }
                }
                for (count, names) in by_count {
                    self.interest.broadcast(kind, &names, Some(count));
                }
            }
        }
    }

    fn on_count_changed(&self, kind: Kind, name: &Rc<[u8]>) {
        if !self.interest.has_no_peers() {
            self.recounted[kind as usize].borrow_mut().insert(Rc::clone(name));
            self.count_changed.notify_one();
        }
    }

    /// Whether `permissions` allow all of the client's subscriptions.
    pub(crate) fn allows_subscriptions(session: &Session, permissions: &Permissions) -> bool {
        let subscriptions = session.subscriptions.borrow();
        let Some(subscribed) = &*subscriptions else { return true };
        [Kind::Channel, Kind::Pattern, Kind::Shard].into_iter().all(|kind| {
            let is_pattern = kind == Kind::Pattern;
            subscribed.names(kind).iter().all(|name| permissions.allows_channel(name, is_pattern))
        })
    }

    /// Announces upcoming subscriptions to the other nodes. Returns `None` if there is nothing to
    /// wait for, because there are no peers or all have already acknowledged these names.
    pub fn announce(self: &Rc<Self>, kind: Kind, names: &[Rc<[u8]>]) -> Option<Announcement> {
        if self.interest.has_no_peers() {
            return None;
        }
        let mut table = self.tables[kind as usize].borrow_mut();
        let is_new = |name: &&Rc<[u8]>| !table.contains_key(*name);
        let new_names: Vec<Rc<[u8]>> = names.iter().filter(is_new).cloned().collect();
        let known = names.iter().filter_map(|name| table.get(name));
        let mut sequence = known.map(|subscribers| subscribers.sequence).max().unwrap_or(0);
        if new_names.is_empty() && self.interest.is_acknowledged(sequence) {
            return None;
        }
        let announced = self.interest.broadcast(kind, &new_names, Some(1));
        for name in names {
            let subscribers = table.entry(Rc::clone(name)).or_default();
            subscribers.sequence =
                if subscribers.sequence == 0 { announced } else { subscribers.sequence };
            sequence = sequence.max(subscribers.sequence);
            subscribers.pending_count += 1;
        }
        Some(Announcement { hub: Rc::clone(self), kind, names: names.to_vec(), sequence })
    }

    /// Sets whether the other nodes forward every cluster-wide message, regardless of local
    /// subscribers.
    pub fn set_receive_all(&self, is_on: bool) {
        let wildcard: [Rc<[u8]>; 1] = [Rc::from(&b"*"[..])];
        if !is_on {
            return self.withdraw(Kind::Pattern, &wildcard);
        }
        let count = self.subscriber_count(Kind::Pattern, b"*");
        let sequence = self.interest.broadcast(Kind::Pattern, &wildcard, Some(count));
        let mut table = self.tables[Kind::Pattern as usize].borrow_mut();
        let [name] = wildcard;
        let subscribers = table.entry(name).or_default();
        (subscribers.sequence, subscribers.pending_count) =
            (sequence, subscribers.pending_count + 1);
    }

    /// Releases one pending subscription for each name, and announces the names that have no
    /// subscribers left.
    fn withdraw(&self, kind: Kind, names: &[Rc<[u8]>]) {
        let mut removed = Vec::new();
        let mut table = self.tables[kind as usize].borrow_mut();
        for name in names {
            let Some(subscribers) = table.get_mut(name) else { continue };
            subscribers.pending_count -= 1;
            if subscribers.is_empty() {
                table.remove(name);
                removed.push(Rc::clone(name));
            }
        }
        self.interest.broadcast(kind, &removed, None);
    }

    /// Subscribes a client and writes a confirmation for each name.
    pub fn subscribe(
        &self,
        session: &Rc<Session>,
        kind: Kind,
        names: &[Rc<[u8]>],
        reply: &mut Writer<'_>,
    ) {
        if session.transport.close_state() == CloseState::Now {
            // A transaction can run after its client has disconnected, and nothing would
            // unsubscribe it.
            return;
        }
        let mut subscriptions = session.subscriptions.borrow_mut();
        let subscribed = subscriptions.get_or_insert_default();
        let mut table = self.tables[kind as usize].borrow_mut();
        let mut new_names = Vec::new();
        for name in names {
            // All subscribers share one copy of the name.
            let known = table.get_key_value(name).map(|(known, _)| Rc::clone(known));
            let name = known.unwrap_or_else(|| {
                new_names.push(Rc::clone(name));
                table.insert(Rc::clone(name), Subscribers::default());
                Rc::clone(name)
            });
            if subscribed.add(kind, &name) {
                let subscribers =
                    table.get_mut(&name).expect("the name was just inserted if it was missing");
                subscribers.clients.insert(session.id, Rc::clone(session));
                self.on_count_changed(kind, &name);
            }
            Confirmation { kind, is_subscribe: true }.write(
                Some(&name),
                subscribed.confirmation_count(kind),
                reply,
            );
        }
        let sequence = self.interest.broadcast(kind, &new_names, Some(1));
        for name in new_names {
            table.get_mut(&name).expect("the name was inserted above").sequence = sequence;
        }
    }

    /// Unsubscribes a client from `names`, or from everything of this kind, and confirms each. A
    /// client without subscriptions gets one confirmation with a null name.
    pub fn unsubscribe(
        &self,
        session: &Session,
        kind: Kind,
        names: Option<&[&[u8]]>,
        reply: &mut Writer<'_>,
    ) {
        let confirmation = Confirmation { kind, is_subscribe: false };
        let targets: Vec<Rc<[u8]>> = match (names, &*session.subscriptions.borrow()) {
            (Some(names), _) => names.iter().map(|name| Rc::from(*name)).collect(),
            (None, Some(subscribed)) => subscribed.names(kind),
            (None, None) => Vec::new(),
        };
        if targets.is_empty() {
            let count = session
                .subscriptions
                .borrow()
                .as_ref()
                .map_or(0, |subscribed| subscribed.confirmation_count(kind));
            confirmation.write(None, count, reply);
        }
        self.remove(session, kind, &targets, |name, count| {
            confirmation.write(Some(name), count, reply)
        });
    }

    /// Removes all of a client's subscriptions without confirmations.
    pub fn unsubscribe_all(&self, session: &Session) {
        if !session.is_subscriber() {
            return;
        }
        for kind in Kind::ALL {
            let names =
                session.subscriptions.borrow().as_ref().map(|subscribed| subscribed.names(kind));
            self.remove(session, kind, &names.unwrap_or_default(), |_, _| {});
        }
    }

    fn remove(
        &self,
        session: &Session,
        kind: Kind,
        names: &[Rc<[u8]>],
        mut on_removed: impl FnMut(&[u8], usize),
    ) {
        let mut subscriptions = session.subscriptions.borrow_mut();
        let mut table = self.tables[kind as usize].borrow_mut();
        let mut removed = Vec::new();
        for name in names {
            let mut count = 0;
            if let Some(subscribed) = &mut *subscriptions {
                if subscribed.remove(kind, name)
                    && let Some(subscribers) = table.get_mut(name)
                {
                    subscribers.clients.remove(&session.id);
                    self.on_count_changed(kind, name);
                    if subscribers.is_empty() {
                        table.remove(name);
                        removed.push(Rc::clone(name));
                    }
                }
                count = subscribed.confirmation_count(kind);
            }
            on_removed(name, count);
        }
        if subscriptions.as_ref().is_some_and(|subscribed| subscribed.is_empty()) {
            *subscriptions = None;
        }
        self.interest.broadcast(kind, &removed, None);
    }

    /// Delivers a message to this node's subscribers and returns the number of deliveries. `kind`
    /// is [`Kind::Shard`] for `SPUBLISH`, otherwise [`Kind::Channel`].
    pub(crate) fn deliver(
        &self,
        kind: Kind,
        (channel, payload): (&[u8], &[u8]),
        mut publisher: Option<Publisher<'_>>,
    ) -> usize {
        self.deliver_to(kind, (channel, payload), &mut publisher, |_| true)
    }

    /// Like [`Hub::deliver`], to the subscribers for which `is_receiver` holds.
    #[inline]
    pub(super) fn deliver_to(
        &self,
        kind: Kind,
        (channel, payload): (&[u8], &[u8]),
        publisher: &mut Option<Publisher<'_>>,
        is_receiver: impl Fn(&Session) -> bool,
    ) -> usize {
        let message_type: &[u8] = if kind == Kind::Shard { b"smessage" } else { b"message" };
        let mut sent = 0;
        let mut send_to = |subscribers: &Subscribers, elements: &[&[u8]]| {
            let mut message = Message::new(elements);
            let clients = subscribers.clients.values();
            sent += clients
                .filter(|client| {
                    is_receiver(client) && message.send(&self.clients, client, publisher)
                })
                .count();
        };
        if let Some(subscribers) = self.tables[kind as usize].borrow().get(channel) {
            send_to(subscribers, &[message_type, channel, payload]);
        }
        if kind == Kind::Channel {
            let mut matcher = ChannelMatcher::new(channel);
            for (pattern, subscribers) in &*self.tables[Kind::Pattern as usize].borrow() {
                match matcher.matches(pattern) {
                    Some(true) => send_to(subscribers, &[b"pmessage", pattern, channel, payload]),
                    Some(false) => {}
                    None => subscribers.close_for_slow_pattern(),
                }
            }
        }
        sent
    }

    /// Returns the number of deliveries that [`Hub::deliver`] would attempt.
    pub(crate) fn receiver_count(&self, kind: Kind, channel: &[u8]) -> usize {
        let patterns = self.tables[Kind::Pattern as usize].borrow();
        let mut matcher = ChannelMatcher::new(channel);
        let matching = patterns
            .iter()
            .filter(|(pattern, _)| kind == Kind::Channel && matcher.matches(pattern) == Some(true));
        let by_pattern: usize = matching.map(|(_, subscribers)| subscribers.clients.len()).sum();
        self.subscriber_count(kind, channel) + by_pattern
    }

    /// Returns the sorted names that have subscribers, optionally filtered by `pattern`.
    pub fn names(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<Rc<[u8]>> {
        let table = self.tables[kind as usize].borrow();
        let subscribed = table.iter().filter(|(_, subscribers)| !subscribers.clients.is_empty());
        let matching = subscribed
            .filter(|(name, _)| pattern.is_none_or(|pattern| pattern_matches(pattern, name)));
        matching.map(|(name, _)| Rc::clone(name)).collect()
    }

    /// Returns the number of names that have subscribers.
    pub fn len(&self, kind: Kind) -> usize {
        let table = self.tables[kind as usize].borrow();
        table.values().filter(|subscribers| !subscribers.clients.is_empty()).count()
    }

    /// Whether any client subscribes to a cluster-wide channel or a pattern.
    pub(crate) fn has_subscribers(&self) -> bool {
        let kinds = [Kind::Channel, Kind::Pattern];
        let has_clients = |subscribers: &Subscribers| !subscribers.clients.is_empty();
        kinds.into_iter().any(|kind| self.tables[kind as usize].borrow().values().any(has_clients))
    }

    pub fn subscriber_count(&self, kind: Kind, name: &[u8]) -> usize {
        self.tables[kind as usize]
            .borrow()
            .get(name)
            .map_or(0, |subscribers| subscribers.clients.len())
    }

    /// Unsubscribes cluster clients from shard channels whose slots have migrated. The confirmation
    /// prompts them to find the new owner.
    pub(crate) fn unsubscribe_migrated(&self, routes: &dyn Routes) {
        for name in self.names(Kind::Shard, None) {
            let slot = quoris_engine::Slot::of_key(&name);
            if !matches!(routes.route_slot(slot, false, true, false), Route::Moved { .. }) {
                continue;
            }
            let table = self.tables[Kind::Shard as usize].borrow();
            let clients =
                table.get(&name).map(|subscribers| subscribers.clients.clone()).unwrap_or_default();
            drop(table);
            for session in clients.values().filter(|session| !session.is_standalone()) {
                self.clients.push(session, |reply| {
                    self.unsubscribe(session, Kind::Shard, Some(&[&name]), reply);
                });
            }
        }
    }

    /// Visits every name that has a current or pending subscriber, with the number of current ones.
    pub(super) fn for_each_name(&self, mut visit: impl FnMut(Kind, &Rc<[u8]>, usize)) {
        for kind in Kind::ALL {
            self.tables[kind as usize]
                .borrow()
                .iter()
                .for_each(|(name, it)| visit(kind, name, it.clients.len()));
        }
    }
}
