//! Translates applied writes into the replication stream for Redis replicas (redis-server or
//! valkey-server attached with PSYNC).
//!
//! The effect of a request can depend on the log entry's time and random seed and
//! on expiration, so requests cannot simply be forwarded. While a [`ReplicationStream`] exists,
//! every write goes through [`run`], which propagates its effect according to the command's
//! [`Propagation`]:
//!
//! * verbatim, if the command is deterministic given the same data;
//! * rewritten, if it is random, depends on time, blocks, or is too new;
//! * otherwise as the full values of the modified keys, which is always correct but slow for large
//!   values.
//!
//! The stream uses only commands that Redis 7.0 supports, except for hash field expiration. An
//! older server rejects those commands, which would abort an enclosing transaction. They are
//! therefore sent after the transaction, with the fields' final TTLs.
//!
//! The commands for one log entry can be far larger than its requests, so they have a size limit
//! that is the same on every replica. An entry that exceeds it ends the stream, and the Redis
//! replicas make a full resync.
//!
//! A Redis replica never expires keys itself. If a command names an expired key, a `DEL` is sent
//! before it.

mod buffer;
mod elements;
mod key_moves;
mod replication_stream;
mod streams;
mod values;

use alloc::vec::Vec;
use core::ops::Range;

use quoris_resp::Writer;

pub(crate) use self::buffer::BufferMark;
pub use self::buffer::ReplicationBuffer;
pub use self::replication_stream::{ReplicationStream, ResyncStatus};
use crate::command::context::WriteCx;
use crate::command::spec::{BeginSearch, FindKeys};
use crate::command::{Args, Command, Run};
use crate::error::Result;
use crate::keyspace::Key;
use crate::types::Hash;
use crate::types::stream::StreamId;

/// The functions for [`Propagation::Rewritten`] and [`Propagation::FromReply`].
pub(crate) mod rewrite {
    pub(crate) use super::elements::*;
    pub(crate) use super::key_moves::*;
    pub(crate) use super::streams::*;
    pub(crate) use super::values::key_expiry;
}

/// How a command that changed data is propagated to Redis replicas.
#[derive(Clone, Copy, Debug)]
pub enum Propagation {
    /// As the full values of the modified keys. That suits commands that write a whole key anyway.
    Values,
    /// Unchanged, after deleting any of its keys that have expired. Redis 7.0 must have the command,
    /// and its effect must depend on neither time nor randomness.
    Verbatim,
    /// Unchanged. Its effect does not depend on the previous values of its keys.
    BlindWrite,
    /// Unchanged, but after the enclosing transaction, because older servers reject it.
    Deferred,
    /// As other commands, which this function produces from the arguments.
    Rewritten(fn(&mut WriteCx<'_>, &Args<'_>)),
    /// As other commands, which this function produces from the arguments and the encoded reply.
    FromReply(fn(&mut WriteCx<'_>, &Args<'_>, &[u8])),
    /// As the complete set of function libraries.
    Functions,
    /// Not propagated, because it affects only the shard's own state.
    Skip,
    /// In one of the other forms, which this function selects.
    ByArguments(fn(&Args<'_>) -> Propagation),
}

impl Propagation {
    /// Returns whether expired keys must be deleted on the Redis replica before the command.
    fn needs_expired_deleted(self) -> bool {
        matches!(self, Self::Verbatim | Self::Deferred) || self.is_rewritten()
    }

    fn is_rewritten(self) -> bool {
        matches!(self, Self::Rewritten(_) | Self::FromReply(_))
    }
}

/// Details recorded during the current command that are needed to propagate it.
#[derive(Debug, Default)]
pub(crate) struct PropagationNotes {
    /// The modified keys (database and name), if the strategy needs them.
    touched: Vec<(u16, Vec<u8>)>,
    wants_touched: bool,
    /// Stream entries whose pending state changed: key, consumer group and IDs.
    pending: Vec<(Vec<u8>, Vec<u8>, Vec<StreamId>)>,
    /// Trimmed stream entries that consumer groups may reference.
    trimmed: Vec<StreamId>,
    /// The ranks that were removed from a sorted set.
    removed_ranks: Range<usize>,
    /// Number of the command's changes that were already propagated.
    propagated_changes: u64,
    /// Hash fields (database, key, field) whose TTLs are propagated after the transaction.
    field_ttls: Vec<(u16, Vec<u8>, Vec<u8>)>,
}

/// Executes a write command and propagates its effect.
///
/// # Errors
/// Returns the command's error.
#[inline(never)]
pub(crate) fn run(
    cx: &mut WriteCx<'_>,
    command: &'static Command,
    args: Args<'_>,
    reply: &mut Writer<'_>,
) -> Result {
    let Run::Write(declared, handler) = command.run else {
        unreachable!("only write commands are propagated")
    };
    cx.effects.replication.allow_for_request(&args);
    let strategy = match declared {
        Propagation::ByArguments(select) => select(&args),
        _ => declared,
    };
    if strategy.needs_expired_deleted() {
        propagate_expired_keys(cx, command, &args);
    }
    if matches!(strategy, Propagation::FromReply(_)) {
        // Every replica must propagate the same bytes, whatever the limit of its writer.
        reply.remove_limit();
    }
    let (changes_before, mark) = (cx.effects.changes, reply.mark());
    let notes = &mut cx.effects.notes;
    notes.touched.clear();
    notes.wants_touched = matches!(strategy, Propagation::Values) || strategy.is_rewritten();
    notes.pending.clear();
    notes.trimmed.clear();
    notes.propagated_changes = 0;
    let result = handler(cx, args, reply);
    if matches!(strategy, Propagation::Functions) && result.is_ok() {
        values::propagate_functions(cx);
    }
    if cx.effects.changes == changes_before + cx.effects.notes.propagated_changes {
        return result;
    }
    match strategy {
        Propagation::Skip | Propagation::Functions => {}
        _ if result.is_err() => values::propagate_modified(cx, command, &args),
        Propagation::Verbatim | Propagation::BlindWrite => {
            cx.effects.replication.propagate_verbatim(cx.db, &args)
        }
        Propagation::Deferred => cx.effects.replication.propagate_deferred(cx.db, args.from(0)),
        Propagation::Values => values::propagate_modified(cx, command, &args),
        Propagation::Rewritten(rewrite) => rewrite(cx, &args),
        Propagation::FromReply(rewrite) => rewrite(cx, &args, reply.written(mark)),
        Propagation::ByArguments(_) => unreachable!("the arguments select one of the other forms"),
    }
    if !cx.effects.replication.is_in_transaction() {
        flush_deferred(cx);
    }
    result
}

pub(crate) fn end_transaction(cx: &mut WriteCx<'_>) {
    if cx.effects.replication.end_transaction() {
        flush_deferred(cx);
    }
}

/// Emits the commands that were deferred until the end of the transaction.
#[inline]
fn flush_deferred(cx: &mut WriteCx<'_>) {
    if !cx.effects.notes.field_ttls.is_empty() {
        propagate_field_ttls(cx);
    }
    cx.effects.replication.flush_deferred();
}

fn propagate_field_ttls(cx: &mut WriteCx<'_>) {
    for (db, key, field) in core::mem::take(&mut cx.effects.notes.field_ttls) {
        let cx = &mut cx.in_database(db);
        let hash = cx.get::<Hash>(&cx.keyspace.key(&key)).ok().flatten();
        let expire_time_ms = hash.and_then(|hash| hash.at(cx.now_ms).expire_time_ms(&field));
        match expire_time_ms {
            Some(Some(at_ms)) => cx.effects.replication.expire_fields(db, &key, &[(field, at_ms)]),
            Some(None) => cx.effects.replication.persist_field(db, &key, &field),
            None => {}
        }
    }
}

/// Propagates a `DEL` for each expired key that the command names.
fn propagate_expired_keys(cx: &mut WriteCx<'_>, command: &'static Command, args: &Args<'_>) {
    if let [Some(keys), None, None] = &command.spec.key_specs
        && let (BeginSearch::Index(index), FindKeys::Range { last: 0, .. }) =
            (keys.begin, keys.find)
    {
        let key = cx.key(args, index);
        return propagate_del_if_expired(cx, &key);
    }
    for index in command.key_indexes(args) {
        let key = cx.key(args, index);
        propagate_del_if_expired(cx, &key);
    }
}

fn propagate_del_if_expired(cx: &mut WriteCx<'_>, key: &Key<'_>) {
    let database = cx.keyspace.database(cx.db);
    if database.may_have_expired(key.slot, cx.now_ms)
        && database.get(key).is_some_and(|entry| !cx.is_live(entry))
    {
        cx.propagate(&[b"DEL", key.bytes]);
    }
}

impl WriteCx<'_> {
    /// Appends a command for the selected database to the replication stream.
    pub(crate) fn propagate(&mut self, args: &[&[u8]]) {
        self.effects.replication.propagate(self.db, args);
    }

    /// Appends the commands that recreate a key, if there is a replication stream.
    pub(crate) fn propagate_value(&mut self, key: &Key<'_>) {
        if self.effects.replication.is_enabled() {
            values::propagate_key(self, key);
        }
    }

    /// Schedules the TTL of a hash field for propagation after the transaction.
    fn defer_field_ttl(&mut self, db: u16, key: &[u8], field: &[u8]) {
        if self.effects.replication.try_reserve([key, field].into_iter()) {
            self.effects.notes.field_ttls.push((db, key.to_vec(), field.to_vec()));
        }
    }

    /// Records a modified key if the propagation strategy needs it.
    #[inline]
    pub(crate) fn note_touched(&mut self, key: &Key<'_>) {
        if self.effects.notes.wants_touched {
            self.effects.notes.touched.push((self.db, key.bytes.to_vec()));
        }
    }

    /// Records stream entries that were added to, moved within or removed from a group's pending
    /// entries list.
    pub(crate) fn note_pending(&mut self, key: &Key<'_>, group: &[u8], ids: Vec<StreamId>) {
        if self.effects.replication.is_enabled() {
            self.effects.notes.pending.push((key.bytes.to_vec(), group.to_vec(), ids));
        }
    }

    /// Records the ranks that the command has removed from a sorted set.
    pub(crate) fn note_removed_ranks(&mut self, ranks: Range<usize>) {
        self.effects.notes.removed_ranks = ranks;
    }

    /// Records trimmed stream entries that may be pending in consumer groups.
    pub(crate) fn note_trimmed(&mut self, ids: &[StreamId]) {
        if self.effects.replication.is_enabled() {
            self.effects.notes.trimmed.extend_from_slice(ids);
        }
    }

    /// Propagates the removal of expired fields or members.
    pub(crate) fn propagate_expired_elements(
        &mut self,
        key: &Key<'_>,
        command: &[u8],
        elements: &[Vec<u8>],
    ) {
        let args: Vec<&[u8]> =
            [command, key.bytes].into_iter().chain(elements.iter().map(Vec::as_slice)).collect();
        self.propagate(&args);
        // The expiration is the only change to this key so far, and it is now propagated.
        self.effects.notes.propagated_changes += 1;
        if self.effects.notes.wants_touched {
            self.effects.notes.touched.pop();
        }
    }
}
