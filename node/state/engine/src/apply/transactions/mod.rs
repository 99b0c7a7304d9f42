//! The replicated state of transactions across shards: prepared parts and decisions. The crate
//! `quoris-transactions` describes the protocol.
//!
//! A *part* is the commands of a transaction for one shard. It executes at the shard time at which
//! its keys were locked, so none of them expires in between. Its replies are recorded in the
//! [session table](crate::sessions), with the transaction's ID as the client.

mod calls;
mod reader;
mod record;
mod scratch;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cell::Cell;

use quoris_resp::Writer;

pub use self::calls::{CallLimits, Clones};
pub use self::reader::ListReader;
pub use self::record::{Part, Record};
pub(crate) use self::record::{RECORD, SNAPSHOT_FIELD};
pub use self::scratch::Scratch;
pub(crate) use self::scratch::ScratchKeys;
use crate::apply::engine::{Engine, EntryApplier, ReadParams};
use crate::apply::sessions::{REPLY_BYTES_MAX, RequestId, SessionChange};
pub use crate::command::copies::{
    Abandonment, Change, CopiedKey, CopyHost, Fallback, RemoteCall, ShardRequest, ShardResponse,
    UndeclaredKey,
};
use crate::command::effects::Effect;
pub use crate::command::list::{CommandList, PartCommand};
use crate::command::{Command, Run};
use crate::error::{OUT_OF_MEMORY, REPLY_TOO_LARGE, SYNTAX};

/// Each reply that is too large halves the room for the later ones of its part, down to this. That
/// bounds the work for replies that are discarded.
const SPARE_REPLY_BYTES: usize = 256 << 10;

/// Identifies one attempt of a transaction in the whole cluster. Unlike the ID of a client, it has
/// its highest bit set.
pub type TransactionId = u64;

/// Identifies the replies of a part in its gateway's session.
pub fn request_id(id: TransactionId) -> RequestId {
    RequestId { client: id, number: 1 }
}

/// The transactions that a shard has yet to finish.
#[derive(Debug, Default)]
pub struct TransactionTable {
    prepared: BTreeMap<TransactionId, Part<Vec<u8>>>,
    /// The committed transactions of which this shard is the home, with their other writers.
    decisions: BTreeMap<TransactionId, Vec<u8>>,
    /// The highest time that a [`Record::Time`] has carried since the shard time was last reset.
    pub(crate) causal_time_ms: u64,
    part_count: u64,
    /// Not replicated.
    reply_bytes_max: Cell<usize>,
}

impl TransactionTable {
    pub fn prepared(&self) -> &BTreeMap<TransactionId, Part<Vec<u8>>> {
        &self.prepared
    }

    /// The values are [`Part::peers`].
    pub fn decisions(&self) -> &BTreeMap<TransactionId, Vec<u8>> {
        &self.decisions
    }

    /// The number of parts with peers that the shard has ever prepared or decided.
    pub fn part_count(&self) -> u64 {
        self.part_count
    }

    /// Lets this replica produce replies above [`REPLY_BYTES_MAX`], for [`Effect::PartExecuted`].
    pub fn allow_replies(&self, bytes: usize) {
        self.reply_bytes_max.set(bytes);
    }

    /// Applies a record that executes nothing.
    fn update(&mut self, record: Record<'_>) {
        match record {
            Record::Time(time_ms) => self.causal_time_ms = self.causal_time_ms.max(time_ms),
            Record::Prepare(id, part) => {
                self.prepared.insert(id, part.to_vec());
                self.part_count += 1;
            }
            Record::Decide(_, Part { peers: [], .. }) => {}
            Record::Decide(id, part) => {
                self.decisions.insert(id, part.peers.to_vec());
                self.part_count += 1;
            }
            Record::Commit(id) | Record::Abort(id) => drop(self.prepared.remove(&id)),
            Record::Forget { id, .. } => drop(self.decisions.remove(&id)),
        }
    }
}

impl Engine {
    /// It never holds uncommitted changes.
    pub fn transactions(&self) -> &TransactionTable {
        &self.transactions
    }

    /// A time in milliseconds since the Unix epoch that is not before that of any entry, in any
    /// shard, on which the state depends through a transaction. Expiry ignores it.
    pub fn causal_time_ms(&self) -> u64 {
        self.transactions.causal_time_ms.max(self.last_stamp.now_ms)
    }

    /// A lower bound of the time at which a live key, or one of its fields or members, expires.
    pub fn next_expiry_ms(&self, db: u16, key: &[u8]) -> Option<u64> {
        self.keyspace.try_database(db).filter(|it| it.may_have_any_expired(i64::MAX as u64))?;
        let entry = self.live_entry(db, key, 0)?;
        entry.expire_at_ms().into_iter().chain(entry.earliest_element_expiry_ms()).min()
    }
}

impl EntryApplier<'_> {
    #[cold]
    pub(crate) fn apply_record(&mut self, record: Record<'_>) {
        match record {
            Record::Decide(id, part) => self.execute_part(id, part),
            Record::Commit(id) => {
                if let Some(part) = self.engine.transactions.prepared.remove(&id) {
                    self.execute_part(id, part.as_slices());
                }
            }
            Record::Forget { id, session } => {
                let requests = alloc::vec![request_id(id)];
                self.sessions_mut().apply(&SessionChange::Release { session, requests });
            }
            Record::Time(_) | Record::Prepare(..) | Record::Abort(_) => {}
        }
        self.engine.transactions.update(record);
    }

    fn execute_part(&mut self, id: TransactionId, part: Part<&[u8]>) {
        let (entry_time_ms, mut seed) = (self.now_ms, self.engine.last_stamp.seed ^ id);
        self.now_ms = part.time_ms.min(entry_time_ms);
        self.engine.last_stamp.now_ms = self.now_ms;
        let mut limit = self.engine.transactions.reply_bytes_max.get().max(REPLY_BYTES_MAX);
        let (is_minimal_limit, mut is_complete) = (limit == REPLY_BYTES_MAX, true);
        let mut replies = Vec::new();
        self.begin_atomic();
        let mut reader = ListReader::new(part.commands);
        while let Some((PartCommand { db, protocol, args }, command)) = reader.next(self.engine) {
            let mut reply = Writer::new(&mut replies, protocol).with_limit(limit);
            let start = reply.mark();
            seed = seed.wrapping_add(1);
            let params =
                ReadParams { db, now_ms: 0, expiry_cutoff_ms: 0, seed, updates_access: false };
            let result = match command.map(|it| (it, it.run)) {
                Some((command, Run::Write(..))) => self.run(db, command, args, &mut reply),
                Some((command, Run::Read(_))) => match self.read(params, command, args, &mut reply)
                {
                    // The leader has more working memory, and may have another reply.
                    Err(error) if error == OUT_OF_MEMORY && is_minimal_limit => {
                        Err(REPLY_TOO_LARGE)
                    }
                    result => result,
                },
                _ => {
                    reply.error(SYNTAX.as_str());
                    continue;
                }
            };
            if !reply.is_truncated() && result != Err(REPLY_TOO_LARGE) {
                continue;
            }
            is_complete = false;
            if limit == 0 || command.is_some_and(Command::is_write) {
                (limit, replies) = (0, Vec::new());
            } else {
                // The other commands may be those of other clients, and keep their replies.
                reply.rewind(start);
                reply.remove_limit();
                reply.error(REPLY_TOO_LARGE.as_str());
                limit = limit.min(start + SPARE_REPLY_BYTES.max(limit.saturating_sub(start) / 2));
            }
        }
        self.end_atomic();
        (self.now_ms, self.engine.last_stamp.now_ms) = (entry_time_ms, entry_time_ms);
        let replies = (limit > 0).then_some(replies);
        let recorded = replies.as_deref().filter(|_| is_complete);
        self.sessions_mut().record(part.session, request_id(id), 1, recorded);
        self.effects.list.push(Effect::PartExecuted { id, replies });
    }
}
