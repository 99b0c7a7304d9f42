//! One client's subscriptions. Most clients have none, so the session stores them boxed.

use std::collections::BTreeSet;
use std::rc::Rc;

use quoris_resp::Writer;

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `SUBSCRIBE`: a cluster-wide channel.
    Channel,
    /// `PSUBSCRIBE`: all cluster-wide channels that match a pattern.
    Pattern,
    /// `SSUBSCRIBE`: a channel of the shard that owns its slot.
    Shard,
}

impl Kind {
    pub(crate) const ALL: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::Shard];
}

/// The names that a client has subscribed to, by kind.
#[derive(Debug, Default)]
pub struct Subscriptions {
    names: [BTreeSet<Rc<[u8]>>; 3],
    /// The sum of [`retained_name_bytes`].
    bytes: usize,
}

/// The memory that is charged for a channel or key name that the node keeps for a client. It is
/// copied into several tables, and may be sent to other nodes.
pub(crate) fn retained_name_bytes(name: &[u8]) -> usize {
    4 * name.len() + 256
}

impl Subscriptions {
    /// Returns `false` if the client was already subscribed.
    pub(crate) fn add(&mut self, kind: Kind, name: &Rc<[u8]>) -> bool {
        let is_new = self.names[kind as usize].insert(Rc::clone(name));
        self.bytes += usize::from(is_new) * retained_name_bytes(name);
        is_new
    }

    /// Returns `false` if the client was not subscribed.
    pub(crate) fn remove(&mut self, kind: Kind, name: &[u8]) -> bool {
        let existed = self.names[kind as usize].remove(name);
        self.bytes -= usize::from(existed) * retained_name_bytes(name);
        existed
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn len(&self, kind: Kind) -> usize {
        self.names[kind as usize].len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }

    /// Returns the names of one kind in sorted order.
    pub(crate) fn names(&self, kind: Kind) -> Vec<Rc<[u8]>> {
        self.names[kind as usize].iter().cloned().collect()
    }

    /// Returns the count for a confirmation message. Channels and patterns are counted together.
    pub(crate) fn confirmation_count(&self, kind: Kind) -> usize {
        match kind {
            Kind::Channel | Kind::Pattern => self.len(Kind::Channel) + self.len(Kind::Pattern),
            Kind::Shard => self.len(Kind::Shard),
        }
    }
}

/// The confirmation of a subscribe or unsubscribe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    pub(crate) kind: Kind,
    pub(crate) is_subscribe: bool,
}

impl Confirmation {
    const fn message_type(self) -> &'static [u8] {
        match (self.kind, self.is_subscribe) {
            (Kind::Channel, true) => b"subscribe",
            (Kind::Channel, false) => b"unsubscribe",
            (Kind::Pattern, true) => b"psubscribe",
            (Kind::Pattern, false) => b"punsubscribe",
            (Kind::Shard, true) => b"ssubscribe",
            (Kind::Shard, false) => b"sunsubscribe",
        }
    }

    /// Writes the confirmation. `name` is `None` if the client unsubscribed without having
    /// subscriptions.
    pub(crate) fn write(self, name: Option<&[u8]>, count: usize, reply: &mut Writer<'_>) {
        reply.push(3);
        reply.bulk(self.message_type());
        reply.bulk_or_null(name);
        reply.count(count);
    }
}
