//! The state of a client of the standalone port: its commands that wait for a leader's reply.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use quoris_engine::{CommandError, Slot};
use quoris_shard_api::{Transaction, UnblockReason};
use quoris_topology::{Epoch, ShardId};
use quoris_types::size_class;
use tokio::time::Instant;

use crate::split::Split;
use crate::users::User;

/// A command, transaction or ready reply. Each produces one reply to the client.
pub(crate) struct Unit {
    /// Its RESP commands in [`Standalone::commands`]. Empty for [`UnitKind::Reply`].
    pub(crate) range: Range<usize>,
    pub(crate) kind: UnitKind,
    /// It is part of the latest request.
    pub(crate) is_sent: bool,
    /// It can have more than one key.
    pub(crate) may_cross_slots: bool,
    /// Present once it has been found to concern several shards.
    pub(crate) split: Option<Box<Split>>,
}

impl Unit {
    /// Replaces it with its reply.
    pub(crate) fn answer(&mut self, reply: Vec<u8>) {
        (self.kind, self.split) = (UnitKind::Reply(reply), None);
    }
}

/// Where a client has watched keys since it last unwatched.
#[derive(Clone, Copy)]
pub(crate) struct Watch {
    /// The epoch of the stream that carried the first `WATCH`. No other stream has that key.
    pub(crate) epoch: u64,
    /// `None` if the cluster had one shard.
    pub(crate) slot: Option<WatchedSlot>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct WatchedSlot {
    pub(crate) slot: Slot,
    pub(crate) colocation_version: u64,
}

/// A client's proxy on the leader of one shard.
pub(crate) struct RemoteProxy {
    pub(crate) shard: ShardId,
    /// The epoch of the stream in which it was created.
    pub(crate) epoch: u64,
    /// The user in its settings. `None` if the settings must be sent again.
    pub(crate) user: Option<Rc<User>>,
}

pub(crate) enum UnitKind {
    Read,
    Write,
    /// A command that may block.
    Blocking {
        writes: bool,
    },
    /// `WATCH`, with the slot by which it was routed.
    Watch(Option<WatchedSlot>),
    /// A node command that concerns the leader. The session table does not record it, so it is sent
    /// again only if `is_repeatable`.
    Node {
        is_repeatable: bool,
    },
    Transaction(Box<ForwardedTransaction>),
    /// A reply that the gateway has produced itself.
    Reply(Vec<u8>),
}

impl UnitKind {
    /// The watched keys of a transaction.
    #[inline]
    pub(crate) fn watch(&self) -> Option<Watch> {
        match self {
            Self::Transaction(transaction) => transaction.watch,
            _ => None,
        }
    }

    /// Whether it may change the state of the shard.
    pub(crate) fn writes(&self) -> bool {
        match self {
            Self::Write => true,
            Self::Read | Self::Watch(_) | Self::Reply(_) => false,
            Self::Blocking { writes } => *writes,
            Self::Node { is_repeatable } => !is_repeatable,
            Self::Transaction(transaction) => transaction.writes,
        }
    }
}

pub(crate) struct ForwardedTransaction {
    /// The number of its commands that the leader runs.
    pub(crate) command_count: usize,
    pub(crate) writes: bool,
    pub(crate) watch: Option<Watch>,
    /// The queued commands and where each gets its reply, unless the leader answers all.
    pub(crate) parts: Option<(Box<Transaction>, Vec<Part>)>,
}

/// Where a command of a transaction gets its reply.
pub(crate) enum Part {
    Leader,
    /// A node command, which the gateway runs after the transaction has committed.
    Gateway,
    /// A message that is published through the log. The gateway counts the receivers.
    Publish,
    Error(CommandError),
}

/// Where a client's units are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Status {
    /// It has none, or they have not been sent.
    #[default]
    Unsent,
    /// The next are sent once the client has read its output.
    Throttled,
    /// A request is on the current stream.
    Sent,
    /// A request was on a stream that has ended. The next stream reveals its outcome.
    InDoubt,
}

#[derive(Default)]
pub struct Standalone {
    /// Collects the commands of `units` while the client's input is dispatched.
    pub(crate) buffer: Vec<u8>,
    /// The contents of `buffer` afterwards.
    pub(crate) commands: Bytes,
    pub(crate) units: VecDeque<Unit>,
    pub(crate) status: Status,
    /// When `units` were dispatched.
    pub(crate) started_at: Option<Instant>,
    /// The version of the ACL users with which they were checked.
    pub(crate) acl_version: u64,
    /// Since when they have been unable to reach a leader that serves them.
    pub(crate) held_since: Option<Instant>,
    /// How many leaders have failed with a request in flight since the last reply.
    pub(crate) leader_failures: u8,
    /// The number of the latest request.
    pub(crate) number: u64,
    /// The shard of the latest request, or of the one that is held.
    pub(crate) shard: Option<ShardId>,
    /// The topology with which it was chosen.
    pub(crate) topology_epoch: Epoch,
    /// `CLIENT CACHING` applies to the first unit.
    pub(crate) has_caching_override: bool,
    /// The client watched keys when `units` were dispatched.
    pub(crate) keeps_watches: bool,
    pub(crate) watch: Option<Watch>,
    /// Why its blocking command ends unless it has been served.
    pub(crate) unblock: Option<UnblockReason>,
    /// Its latest proxy in each shard.
    pub(crate) proxies: Vec<RemoteProxy>,
}

impl Standalone {
    /// Adds a unit whose commands `encode` appends.
    pub(crate) fn push(
        &mut self,
        kind: UnitKind,
        may_cross_slots: bool,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        let start = self.buffer.len();
        encode(&mut self.buffer);
        self.units.push_back(Unit {
            range: start..self.buffer.len(),
            kind,
            is_sent: false,
            may_cross_slots,
            split: None,
        });
    }

    /// Returns the encoded command if the client waits for a blocking one.
    pub(crate) fn blocking_command(&self) -> Option<&[u8]> {
        let unit = self.units.front().filter(|it| matches!(it.kind, UnitKind::Blocking { .. }))?;
        self.commands.get(unit.range.clone())
    }

    /// The progress of the first unit, if it concerns several shards.
    #[inline]
    pub(crate) fn split(&mut self) -> Option<&mut Split> {
        self.units.front_mut()?.split.as_deref_mut()
    }

    pub(super) fn memory_usage(&self) -> usize {
        let split = self.units.front().and_then(|unit| unit.split.as_ref());
        split.map_or(0, |split| split.bytes())
            + self.buffer.capacity()
            + size_class(self.commands.len())
            + self.units.capacity() * size_of::<Unit>()
    }
}
