//! The records of transactions in log entries and snapshots.
//!
//! ```text
//! quoris.transaction time milliseconds                 first in every entry with records
//! quoris.transaction prepare id session time peers keys commands
//! quoris.transaction decide id session time peers keys commands
//! quoris.transaction commit id
//! quoris.transaction abort id
//! quoris.transaction forget id session
//! ```
//!
//! A snapshot has one auxiliary field for each record that rebuilds the table, followed by one with
//! the [part count](TransactionTable::part_count). It has none if the table has never been used.

use alloc::vec::Vec;

use quoris_resp::{Protocol, Writer, split_reply};

use super::{CommandList, TransactionId, TransactionTable};
use crate::command::Args;

pub(crate) const RECORD: &[u8] = b"quoris.transaction";
pub(crate) const SNAPSHOT_FIELD: &str = "quoris-transaction";
const COUNT_FIELD: &str = "quoris-transaction-parts";

/// One shard's share of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Part<B> {
    /// The session of its gateway.
    pub session: u64,
    /// The shard time at which it executes.
    pub time_ms: u64,
    /// Shard IDs: the home, or on the home the other writers. Opaque to the engine.
    pub peers: B,
    /// The locks of a prepared part. Opaque to the engine.
    pub keys: B,
    /// A [`CommandList`].
    pub commands: B,
}

impl Part<&[u8]> {
    pub(super) fn to_vec(self) -> Part<Vec<u8>> {
        let Part { session, time_ms, peers, keys, commands } = self;
        Part { session, time_ms, peers: peers.into(), keys: keys.into(), commands: commands.into() }
    }
}

impl Part<Vec<u8>> {
    pub(super) fn as_slices(&self) -> Part<&[u8]> {
        let Part { session, time_ms, ref peers, ref keys, ref commands } = *self;
        Part { session, time_ms, peers, keys, commands }
    }
}

/// A command of the log that concerns transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// Raises the [causal time](crate::Engine::causal_time_ms).
    Time(u64),
    /// Stores a part.
    Prepare(TransactionId, Part<&'a [u8]>),
    /// Executes the home's part, and records the decision if there are other writers.
    Decide(TransactionId, Part<&'a [u8]>),
    /// Executes the stored part, if there is one.
    Commit(TransactionId),
    /// Drops the stored part, if there is one.
    Abort(TransactionId),
    /// Drops the decision, and the replies in `session`.
    Forget { id: TransactionId, session: u64 },
}

impl<'a> Record<'a> {
    pub fn encode(self, out: &mut Vec<u8>) {
        let (name, numbers, part): (_, &[u64], _) = match self {
            Self::Time(time_ms) => ("time", &[time_ms], None),
            Self::Prepare(id, it) => ("prepare", &[id, it.session, it.time_ms], Some(it)),
            Self::Decide(id, it) => ("decide", &[id, it.session, it.time_ms], Some(it)),
            Self::Commit(id) => ("commit", &[id], None),
            Self::Abort(id) => ("abort", &[id], None),
            Self::Forget { id, session } => ("forget", &[id, session], None),
        };
        let mut command = Writer::new(out, Protocol::Resp2);
        command.array(2 + numbers.len() + part.map_or(0, |_| 3));
        command.bulk(RECORD);
        command.bulk(name.as_bytes());
        numbers.iter().for_each(|it| command.bulk(itoa::Buffer::new().format(*it).as_bytes()));
        part.iter().flat_map(|it| [it.peers, it.keys, it.commands]).for_each(|it| command.bulk(it));
    }

    /// Returns `None` if the command is malformed or from a newer release.
    pub(crate) fn parse(args: &Args<'a>) -> Option<Self> {
        let number = |index| str::from_utf8(args.try_get(index)?).ok()?.parse().ok();
        let part = || {
            let (peers, keys, commands) = (args.try_get(5)?, args.try_get(6)?, args.try_get(7)?);
            Some(Part { session: number(3)?, time_ms: number(4)?, peers, keys, commands })
        };
        let id = number(2).filter(|_| args.get(0) == RECORD)?;
        Some(match args.get(1) {
            b"time" => Self::Time(id),
            b"prepare" => Self::Prepare(id, part()?),
            b"decide" => Self::Decide(id, part()?),
            b"commit" => Self::Commit(id),
            b"abort" => Self::Abort(id),
            b"forget" => Self::Forget { id, session: number(3)? },
            _ => return None,
        })
    }

    /// The causal time that the payload of an entry carries; 0 if none.
    pub fn time_of(payload: &[u8]) -> u64 {
        let mut time_ms = 0;
        CommandList::for_each(split_reply(payload).unwrap_or_default().0, |command| {
            if let Some(Record::Time(carried_ms)) = Record::parse(&command.args) {
                time_ms = carried_ms;
            }
        });
        time_ms
    }
}

impl TransactionTable {
    /// Calls `save` with the name and the value of each snapshot field.
    pub(crate) fn save(&self, mut save: impl FnMut(&str, &[u8])) {
        if self.causal_time_ms == 0 && self.part_count == 0 {
            return;
        }
        let prepared = self.prepared.iter().map(|(id, it)| Record::Prepare(*id, it.as_slices()));
        let decisions = self.decisions.iter().map(|(id, peers)| (*id, &peers[..]));
        let decisions =
            decisions.map(|(id, peers)| Record::Decide(id, Part { peers, ..Part::default() }));
        for record in prepared.chain(decisions).chain([Record::Time(self.causal_time_ms)]) {
            let mut value = Vec::new();
            record.encode(&mut value);
            save(SNAPSHOT_FIELD, &value);
        }
        save(COUNT_FIELD, itoa::Buffer::new().format(self.part_count).as_bytes());
    }

    /// Loads a field that [`TransactionTable::save`] wrote. Returns `None` if it is malformed.
    pub(crate) fn load(&mut self, name: &str, value: &[u8]) -> Option<()> {
        if name == COUNT_FIELD {
            self.part_count = str::from_utf8(value).ok()?.parse().ok()?;
            return Some(());
        }
        let mut result = None;
        CommandList::for_each(value, |command| {
            result = Record::parse(&command.args).map(|record| self.update(record));
        });
        result
    }
}
