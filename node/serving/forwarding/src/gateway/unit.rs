//! The units of a client's pipeline, and the effects that they end in.

use std::ops::Range;

use bytes::Bytes;
use quoris_engine::CommandError;
use quoris_shard_api::Transaction;
use quoris_topology::ShardId;
use quoris_transactions::locks::NameHash;

/// A transaction that watches more keys is not merged with others.
const WATCHED_NAMES_MAX: usize = 64;

/// A command, transaction or ready reply. Each produces one reply to the client.
pub(super) struct Unit {
    /// Its RESP commands among those of its pipeline.
    pub(super) range: Range<usize>,
    pub(super) db: u16,
    pub(super) kind: UnitKind,
    /// It is part of the latest request.
    pub(super) is_sent: bool,
    /// A leader has returned it, because a script needs keys of other slots.
    pub(super) needs_transaction: bool,
}

impl Unit {
    #[inline]
    pub(super) fn needs_leader(&self) -> bool {
        !matches!(self.kind, UnitKind::Local | UnitKind::Answered(_))
    }

    /// Stores the leader's reply.
    pub(super) fn answer(&mut self, reply: Bytes) {
        let parts =
            if let UnitKind::Transaction(it) = &mut self.kind { it.parts.take() } else { None };
        self.kind = UnitKind::Answered(match parts {
            Some(parts) => Effect::Complete(parts, reply),
            None => Effect::reply(reply),
        });
    }

    /// Answers it with an error instead of sending it.
    pub(super) fn fail(&mut self, failure: Failure) {
        if self.needs_leader() {
            self.kind = UnitKind::Answered(Effect::Fail(failure));
        }
    }
}

/// Where a client has watched keys since it last unwatched.
#[derive(Clone, Default)]
pub struct Watch {
    /// For each shard, the epoch of the stream that carried its first `WATCH`. No other stream has
    /// that key.
    pub(super) epochs: Vec<(ShardId, u64)>,
    key_count: usize,
    /// The first [`WATCHED_NAMES_MAX`] keys.
    names: Vec<NameHash>,
    /// A `WATCH` has failed. The client may have sent `EXEC` without waiting for that reply.
    pub(super) has_failed: bool,
}

impl Watch {
    /// A key counts each time that it was watched, because only the leader keeps the names.
    pub fn key_count(&self) -> usize {
        self.key_count
    }

    pub(super) fn add_key(&mut self, name: &[u8]) {
        self.key_count += 1;
        self.names.extend((self.key_count <= WATCHED_NAMES_MAX).then(|| NameHash::of(name)));
    }

    /// All its keys, unless they are too many.
    pub(super) fn names(&self) -> Option<Vec<NameHash>> {
        (self.key_count == self.names.len()).then(|| self.names.clone())
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.epochs.iter().map(|(shard, _)| *shard)
    }
}

pub enum UnitKind {
    Read,
    Write,
    /// A command that may block. It begins its pipeline, or is a write behind others of this kind.
    Blocking {
        writes: bool,
    },
    Watch,
    /// A node command that concerns the leader. The session table does not record it, so it is not
    /// sent again.
    Node,
    Transaction(Box<ForwardedTransaction>),
    /// A node command that the gateway runs once the replies before it are delivered.
    Local,
    Answered(Effect),
}

impl UnitKind {
    /// The watched keys of a transaction.
    #[inline]
    pub(super) fn watch(&self) -> Option<&Watch> {
        match self {
            Self::Transaction(transaction) => transaction.watch.as_ref(),
            _ => None,
        }
    }

    /// Whether it may change the state of the shard.
    pub fn writes(&self) -> bool {
        match self {
            Self::Write | Self::Node => true,
            Self::Read | Self::Watch | Self::Local | Self::Answered(_) => false,
            Self::Blocking { writes } => *writes,
            Self::Transaction(transaction) => transaction.writes,
        }
    }
}

pub struct ForwardedTransaction {
    /// The number of its commands that the leader runs.
    pub command_count: usize,
    pub writes: bool,
    pub watch: Option<Watch>,
    /// The queued commands and where each gets its reply, unless the leader answers all.
    pub parts: Option<Box<(Transaction, Vec<Part>)>>,
}

/// Where a command of a transaction gets its reply.
pub enum Part {
    Leader,
    /// A node command, which the gateway runs after the transaction has committed.
    Gateway,
    /// A message that is published through the log. The gateway counts the receivers.
    Publish,
    Error(CommandError),
}

/// An action that the caller must perform for a client.
pub enum Effect {
    /// Append the encoded replies to `count` units.
    Replies {
        bytes: Bytes,
        count: usize,
    },
    /// Reply to an aborted `EXEC`, or to a blocking command that has timed out.
    NullArray,
    /// Reply that the command is refused.
    Error(CommandError),
    /// Reply that forwarding has failed.
    Fail(Failure),
    /// Reply that a blocking command has not run, because its client closed its side while it was
    /// waiting to start. Then close the connection, as if the command had blocked.
    Withdrawn,
    /// Dispatch these `count` pops again, before the rest of the client's input. They have not run.
    Return {
        commands: Bytes,
        count: usize,
    },
    /// Run a [`UnitKind::Local`]. `follows_failure` tells whether its pipeline has had a [`Failure`].
    Run {
        command: Bytes,
        db: u16,
        follows_failure: bool,
    },
    /// Merge the leader's reply to `EXEC` with the parts that the gateway produces.
    Complete(Box<(Transaction, Vec<Part>)>, Bytes),
    /// Invalidate these keys, or all if there are none, provided that the client tracks keys.
    Invalidate(Vec<Bytes>),
    /// Reserve memory until the next reply, or call [`Client::postpone`](super::Client::postpone).
    Reserve {
        used_bytes: usize,
        estimated_bytes: usize,
    },
    /// All units are answered, so dispatch the client's next commands.
    Finished,
    CloseAfterReplies,
    Close,
}

impl Effect {
    /// The encoded reply to one unit.
    pub fn reply(bytes: impl Into<Bytes>) -> Self {
        Effect::Replies { bytes: bytes.into(), count: 1 }
    }
}

/// Why a unit has no reply from a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    NotExecuted,
    OutcomeUnknown,
    /// It was executed, but its reply was too large to be stored.
    ReplyLost,
    /// Its request has stalled or crashed a leader.
    Fatal,
    /// Two leaders in a row have failed with it in flight.
    LeadersFailed,
    Other(CommandError),
}
