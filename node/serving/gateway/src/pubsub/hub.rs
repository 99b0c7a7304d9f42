//! This node's subscriber tables and local message delivery.
//!
//! Other nodes forward only the messages in which this node has announced an *interest*: a channel
//! or pattern with subscribers. Each change of interest has a sequence number, which those nodes
//! acknowledge.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_cluster::Route;
use quoris_engine::acl::Permissions;
use quoris_resp::Writer;
use quoris_types::RaftId;
use tokio::time::Instant;

use super::holds::Holds;
use super::patterns::ChannelMatcher;
use super::source::{Change, Names, Source};
use super::{Message, Publisher, pattern_matches};
use crate::clients::Clients;
use crate::routing::Routes;
use crate::session::{CloseState, Confirmation, HoldReason, Kind, Session};

/// The pattern that is announced for [`Hub::set_receive_all`].
const WILDCARD: &[u8] = b"*";

/// All subscriptions of a node's clients.
pub struct Hub {
    pub(super) clients: Rc<Clients>,
    /// The subscribers by name, one table per [`Kind`]. No entry is empty.
    tables: [RefCell<BTreeMap<Rc<[u8]>, Subscribers>>; 3],
    receives_all: Cell<bool>,
    /// The number of the latest change of interest.
    sequence: Cell<u64>,
    /// The nodes that have opened a stream to this one since it started.
    pub(super) sources: RefCell<BTreeMap<RaftId, Rc<RefCell<Source>>>>,
    pub(super) holds: Holds,
}

/// One client's subscription to one name.
pub(super) struct Subscriber {
    pub(super) session: Rc<Session>,
    /// The change of interest that announced it.
    pub(super) sequence: u64,
    pub(super) since: Instant,
}

/// The subscribers of one channel or pattern.
#[derive(Default)]
struct Subscribers {
    /// By client ID. They are boxed because most names have one, and a node of the map has room for
    /// eleven.
    clients: BTreeMap<u64, Box<Subscriber>>,
}

impl Subscribers {
    fn sessions(&self) -> impl Iterator<Item = &Rc<Session>> {
        self.clients.values().map(|subscriber| &subscriber.session)
    }

    #[cold]
    fn close_for_slow_pattern(&self) {
        for client in self.sessions().filter(|it| it.transport.close_state() != CloseState::Now) {
            tracing::warn!(client = client.id, "closing a subscriber whose pattern is too slow");
            client.transport.kill();
        }
    }
}

impl Hub {
    pub(crate) fn new(clients: Rc<Clients>) -> Self {
        Hub {
            clients,
            tables: Default::default(),
            receives_all: Cell::new(false),
            sequence: Cell::new(0),
            sources: RefCell::default(),
            holds: Holds::new(HoldReason::Subscribe),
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

    /// Has the other nodes informed of the number of subscribers of `name`.
    fn announce(&self, kind: Kind, name: &Rc<[u8]>, change: Change) {
        // The interest in the wildcard does not depend on its subscribers alone.
        let change = if **name == *WILDCARD { Change::Updated } else { change };
        self.sequence.update(|sequence| sequence + 1);
        for source in self.sources.borrow().values() {
            source.borrow_mut().announce(kind, name, change);
        }
    }

    /// Holds the client's output until the other nodes know the current subscriptions. Its later
    /// commands still run.
    pub fn hold_until_announced(&self, session: &Rc<Session>) {
        let sources = self.sources.borrow();
        for source in sources.values().map(|it| it.borrow()).filter(|it| it.has_stream()) {
            if source.is_distant {
                source.acks.skip(self.sequence());
            } else {
                self.holds.hold(session, &source.acks, self.sequence());
            }
        }
    }

    pub(super) fn sequence(&self) -> u64 {
        self.sequence.get()
    }

    /// Sets whether the other nodes forward every cluster-wide message, regardless of local
    /// subscribers.
    pub fn set_receive_all(&self, is_on: bool) {
        self.receives_all.set(is_on);
        self.announce(Kind::Pattern, &WILDCARD.into(), Change::Updated);
    }

    /// The names whose messages this node needs.
    pub(super) fn interest(&self) -> Names {
        let of_kind = |kind| self.names(kind, None).into_iter().map(move |name| (kind, name));
        let wildcard = self.receives_all.get().then(|| (Kind::Pattern, WILDCARD.into()));
        Kind::ALL.into_iter().flat_map(of_kind).chain(wildcard).collect()
    }

    /// The number of subscribers of a name, if this node needs its messages.
    pub(super) fn interest_in(&self, kind: Kind, name: &[u8]) -> Option<usize> {
        let is_forced = self.receives_all.get() && (kind, name) == (Kind::Pattern, WILDCARD);
        Some(self.subscriber_count(kind, name)).filter(|count| *count > 0 || is_forced)
    }

    /// Disconnects the clients that have a subscription for which `is_affected` holds.
    pub(super) fn close_subscribers(
        &self,
        reason: &str,
        is_affected: impl Fn(Kind, &[u8], &Subscriber) -> bool,
    ) {
        let mut count = 0_usize;
        for kind in Kind::ALL {
            for (name, subscribers) in &*self.tables[kind as usize].borrow() {
                for it in subscribers.clients.values().filter(|it| is_affected(kind, name, it)) {
                    count += usize::from(it.session.transport.close_state() != CloseState::Now);
                    it.session.transport.kill();
                }
            }
        }
        if count > 0 {
            tracing::warn!(count, reason, "closed subscribers that may have missed messages");
        }
    }

    /// Disconnects the subscribers of a message that this node cannot deliver. Without its `channel`,
    /// that may be any for which `is_receiver` holds.
    pub(super) fn close_receivers(
        &self,
        kind: Kind,
        channel: Option<&[u8]>,
        is_receiver: impl Fn(&Subscriber) -> bool,
    ) {
        self.close_subscribers("a message is too large", |subscribed, name, subscriber| {
            let matches = |channel| match (subscribed, kind) {
                (Kind::Pattern, Kind::Channel) => {
                    ChannelMatcher::new(channel).matches(name) != Some(false)
                }
                _ => subscribed == kind && name == channel,
            };
            is_receiver(subscriber) && channel.is_none_or(matches)
        });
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
        let since = Instant::now();
        for name in names {
            // All subscribers share one copy of the name.
            let name = Rc::clone(table.get_key_value(name).map_or(name, |(known, _)| known));
            if subscribed.add(kind, &name) {
                let subscribers = table.entry(Rc::clone(&name)).or_default();
                let is_first = subscribers.clients.is_empty();
                self.announce(kind, &name, if is_first { Change::Added } else { Change::Updated });
                let entry =
                    Subscriber { session: Rc::clone(session), sequence: self.sequence(), since };
                subscribers.clients.insert(session.id, Box::new(entry));
            }
            Confirmation { kind, is_subscribe: true }.write(
                Some(&name),
                subscribed.confirmation_count(kind),
                reply,
            );
        }
        self.hold_until_announced(session);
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
        for name in names {
            let mut count = 0;
            if let Some(subscribed) = &mut *subscriptions {
                if subscribed.remove(kind, name)
                    && let Some(subscribers) = table.get_mut(name)
                {
                    subscribers.clients.remove(&session.id);
                    let is_last = subscribers.clients.is_empty();
                    self.announce(
                        kind,
                        name,
                        if is_last { Change::Removed } else { Change::Updated },
                    );
                    if is_last {
                        table.remove(name);
                    }
                }
                count = subscribed.confirmation_count(kind);
            }
            on_removed(name, count);
        }
        if subscriptions.as_ref().is_some_and(|subscribed| subscribed.is_empty()) {
            *subscriptions = None;
        }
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
        is_receiver: impl Fn(&Subscriber) -> bool,
    ) -> usize {
        let message_type: &[u8] = if kind == Kind::Shard { b"smessage" } else { b"message" };
        let mut sent = 0;
        let mut send_to = |subscribers: &Subscribers, elements: &[&[u8]]| {
            let mut message = Message::new(elements);
            let clients = subscribers.clients.values();
            sent += clients
                .filter(|client| {
                    is_receiver(client) && message.send(&self.clients, &client.session, publisher)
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
        let matches = |name: &&Rc<[u8]>| pattern.is_none_or(|it| pattern_matches(it, name));
        table.keys().filter(matches).cloned().collect()
    }

    /// Returns the number of names that have subscribers.
    pub fn len(&self, kind: Kind) -> usize {
        self.tables[kind as usize].borrow().len()
    }

    pub(super) fn is_empty(&self) -> bool {
        Kind::ALL.into_iter().all(|kind| self.len(kind) == 0)
    }

    /// Whether any client subscribes to a cluster-wide channel or a pattern.
    pub(crate) fn has_subscribers(&self) -> bool {
        self.len(Kind::Channel) + self.len(Kind::Pattern) > 0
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
            let clients: Vec<_> =
                table.get(&name).into_iter().flat_map(Subscribers::sessions).cloned().collect();
            drop(table);
            for session in clients.iter().filter(|session| !session.is_standalone()) {
                self.clients.push(session, |reply| {
                    self.unsubscribe(session, Kind::Shard, Some(&[&name]), reply);
                });
            }
        }
    }
}
