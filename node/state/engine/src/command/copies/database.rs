//! Runs a script's `KEYS`, `SCAN` or `DBSIZE` on all shards, and corrects the reply by the keys that
//! the transaction has created or deleted so far.
//!
//! As outside scripts, these commands lock nothing and are not atomic across shards.

use alloc::vec::Vec;

use quoris_resp::encoded::{bulk, elements, integer};
use quoris_resp::{Protocol, Writer, encode_command};

use super::remote::forward_reply;
use super::{Abandonment, Copies, LocalKeys, ShardRequest, type_of};
use crate::command::list::CommandList;
use crate::command::spec::{DataScope, ShardMerge};
use crate::command::{Args, Command};
use crate::error::Result;

/// The cursor that starts and ends a `SCAN`.
const FIRST_CURSOR: &[u8] = b"0";

/// How the replies of the shards are merged, if [`Copies`] can run this command without keys.
pub(crate) fn reads_all_shards(command: &Command, args: &Args<'_>) -> Option<ShardMerge> {
    use ShardMerge::{Concatenate, Cursor, Sum};
    match command.spec.scope? {
        // A subcommand has its cursor elsewhere.
        DataScope::Database(merge @ (Concatenate | Cursor | Sum)) => {
            args.is_keyword(0, command.spec.name).then_some(merge)
        }
        _ => None,
    }
}

impl Copies {
    #[cold]
    pub(super) fn read_database(
        &self,
        local: &mut impl LocalKeys,
        merge: ShardMerge,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let (db, mut encoded) = (local.view(|cx| cx.db), Vec::new());
        let filters_types = args.find_keyword(2, "type").is_some();
        // The shard would filter such a key by its old type, and a placeholder has no type.
        let is_type_unknown = |at: &usize| {
            let key = self.key(*at);
            key.db == db && key.is_remote.get() && key.may_be_retyped.get()
        };
        let checked = if filters_types { self.keys.borrow().len() } else { 0 };
        let unknown: Vec<_> = (0..checked).filter(is_type_unknown).collect();
        if !unknown.is_empty() {
            return self.abandon_command(Abandonment::NeedsCopies(unknown), reply);
        }
        encode_command(&mut encoded, args.from(0));
        let Some(response) =
            self.request(ShardRequest::ReadDatabase { db, merge, command: encoded })
        else {
            return self.abandon_command(Abandonment::Declined, reply);
        };
        let (answer, mut words) = (&response.reply[..], args.from(0).collect::<Vec<_>>());
        let (names, created) = match (merge, &elements(answer).collect::<Vec<_>>()[..]) {
            (ShardMerge::Sum, _) if let Some(count) = integer(answer) => {
                let copied = self
                    .keys
                    .borrow()
                    .iter()
                    .filter(|it| it.db == db && it.stored_type.is_some())
                    .count();
                let own = integer(&self.read_locally(local, command, &words)?).unwrap_or(0);
                reply.integer(count - copied as i64 + own);
                return Ok(());
            }
            (ShardMerge::Concatenate, [..]) if answer.starts_with(b"*") => {
                (answer, self.read_locally(local, command, &words)?)
            }
            (ShardMerge::Cursor, &[cursor, names]) => {
                reply.array(2);
                reply.raw(cursor);
                // The last page has the new keys.
                if bulk(cursor) == FIRST_CURSOR {
                    words[1] = FIRST_CURSOR;
                    words.extend([&b"COUNT"[..], b"2147483647"]);
                    let page = self.read_locally(local, command, &words)?;
                    (names, elements(&page).last().unwrap_or_default().to_vec())
                } else {
                    (names, Vec::new())
                }
            }
            _ => return forward_reply(answer, reply),
        };
        let is_new = |it: &&[u8]| {
            self.find(db, bulk(it)).map(|at| self.key(at)).is_some_and(|key| {
                let is_retyped =
                    || !key.is_remote.get() && type_of(local, db, &key.name) != key.stored_type;
                key.stored_type.is_none() || filters_types && is_retyped()
            })
        };
        let remains = |it: &&[u8]| {
            self.find(db, bulk(it)).is_none() || !is_new(it) && self.exists(local, bulk(it))
        };
        let all: Vec<_> =
            elements(names).filter(remains).chain(elements(&created).filter(is_new)).collect();
        reply.array(all.len());
        all.into_iter().for_each(|name| reply.raw(name));
        Ok(())
    }

    /// Returns the reply for the copies and placeholders alone.
    fn read_locally(
        &self,
        local: &mut impl LocalKeys,
        command: &'static Command,
        words: &[&[u8]],
    ) -> Result<Vec<u8>> {
        let (mut encoded, mut answer, mut result) = (Vec::new(), Vec::new(), Ok(()));
        encode_command(&mut encoded, words.iter().copied());
        // No key has expired at the earliest of their times.
        let time_ms = self.keys.borrow().iter().map(|it| it.time_ms).min().unwrap_or(0);
        CommandList::for_each(&encoded, |it| {
            let reply = &mut Writer::new(&mut answer, Protocol::Resp2);
            result = local.run(time_ms, command, it.args, reply);
        });
        result.map(|()| answer)
    }
}
