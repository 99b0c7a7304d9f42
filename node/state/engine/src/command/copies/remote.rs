//! Runs a command with remote keys, so that it transfers only the elements that it concerns.
//!
//! | The command | Runs |
//! |---|---|
//! | has only remote keys of one shard | There, on a clone. The shard's part repeats a write. |
//! | only overwrites a remote key | Here, on the placeholder. |
//! | is a move, a pop, a read of streams, `JSON.MSET`, or counts its keys | As several commands with one key each. |
//! | only reads the remote keys of one shard | There, with copies of its other keys. |
//! | is any other | Here, in another attempt that has copies of the values. |

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use quoris_resp::encoded::{bulk, elements, integer, is_error, is_null};
use quoris_resp::{Protocol, Writer, encode_command};

use super::{Abandonment, Change, Copies, Fallback, KeyUse, LocalKeys, RemoteCall, ShardRequest};
use crate::command::growth::MemoryGrowth;
use crate::command::list::CommandList;
use crate::command::spec::{AcrossShards, Inspection, KeyAccess, KeyMerge, Traits};
use crate::command::{Args, Command};
use crate::commands::copies::{self, STORE};
use crate::commands::{blocking, streams};
use crate::error::{CommandError, Result, WRONG_TYPE};
use crate::keyspace::Entry;

/// A call takes about as long as copying and storing this many bytes. A key is copied once its calls
/// have cost as much as that would, so a script takes at most twice as long as with a copy.
const CALL_COST_BYTES: usize = 4 << 10;
/// Fewer calls do not justify another attempt.
const CALLS_BEFORE_COPY_MIN: usize = 64;

/// The commands for the halves of a move. The key is their first argument.
struct Move {
    length: &'static [u8],
    remove: &'static [u8],
    add: &'static [u8],
}

impl Copies {
    #[cold]
    pub(super) fn run_with_remote_keys(
        &self,
        local: &mut impl LocalKeys,
        (uses, time_ms): (&[KeyUse], u64),
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        if self.fallback.get() == Fallback::Preferred || self.is_abandoned() {
            return self.abandon_command(Abandonment::Declined, reply);
        }
        let spec = &command.spec;
        // A placeholder shows that the key exists, but lacks its TTL.
        let has_destinations = uses.len() > 1 && args.find_keyword(1, "keepttl").is_none();
        let is_destination = |access| {
            has_destinations && [KeyAccess::OVERWRITE, KeyAccess::CREATE].contains(&access)
        };
        let needed =
            uses.iter().filter(|(at, access)| self.is_remote(*at) && !is_destination(*access));
        let mut needed: BTreeSet<_> = needed.map(|(at, _)| *at).collect();
        let Some(&largest) = needed.iter().max_by_key(|at| self.stored_bytes(**at)) else {
            return local.run(time_ms, command, args, reply);
        };
        let key = self.key(largest);
        let is_beside = |at: usize| self.is_remote(at) && self.key(at).shard == key.shard;
        let has_one_database = command.target_database(&args).is_none();
        if has_one_database && uses.iter().all(|(at, _)| is_beside(*at)) {
            let overwritten = uses.iter().filter(|(_, access)| *access == KeyAccess::OVERWRITE);
            overwritten.for_each(|(at, _)| self.key(*at).may_be_retyped.set(true));
            return self.call(local, (largest, time_ms), &BTreeSet::new(), args, reply);
        }
        if let Some(result) = self.run_by_key(local, command, args, &needed, reply) {
            return result;
        }
        let is_written = |(at, access): &KeyUse| {
            needed.contains(at) && (access.writes() || spec.traits.has(Traits::CHANGES_READ_KEYS))
        };
        let inputs: BTreeSet<_> =
            uses.iter().map(|it| it.0).filter(|at| !needed.contains(at)).collect();
        let input_bytes = |at: &usize| {
            local.view(|cx| {
                cx.keyspace.find(cx.db, &self.key(*at).name).map_or(0, Entry::memory_bytes)
            })
        };
        if has_one_database
            && !matches!(spec.growth, MemoryGrowth::CopiesSource)
            && !uses.iter().any(is_written)
            && 2 * inputs.iter().map(input_bytes).sum::<usize>() < key.bytes.get()
        {
            if needed.iter().all(|at| is_beside(*at)) {
                return self.call(local, (largest, time_ms), &inputs, args, reply);
            }
            needed.retain(|at| !is_beside(*at));
        }
        self.abandon_command(Abandonment::NeedsCopies(needed.into_iter().collect()), reply)
    }

    /// The command succeeds, so that the statistics count no error for a discarded attempt.
    #[expect(clippy::unnecessary_wraps, reason = "it is the result of the command")]
    pub(super) fn abandon_command(&self, reason: Abandonment, reply: &mut Writer<'_>) -> Result {
        self.abandon(reason);
        reply.null();
        Ok(())
    }

    /// Runs a command on the shard of the key at `index`, which gets copies of the `inputs`.
    fn call(
        &self,
        local: &mut impl LocalKeys,
        (index, time_ms): (usize, u64),
        inputs: &BTreeSet<usize>,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let key = self.key(index);
        key.call_count.update(|count| count + 1);
        let calls_max = CALLS_BEFORE_COPY_MIN.max(key.bytes.get() / CALL_COST_BYTES);
        if key.call_count.get() > calls_max && key.bytes.get() <= self.spare_bytes.get() {
            return self.abandon_command(Abandonment::NeedsCopies([index].into()), reply);
        }
        let mut list = CommandList::default();
        let out = list.next(key.db, reply.protocol());
        let mut inputs: Vec<_> = inputs.iter().map(|at| self.key(*at)).collect();
        inputs.sort_by(|first, second| first.name.cmp(&second.name));
        for input in inputs {
            let name = &input.name[..];
            let copy = local.view(|cx| copies::encode(cx.keyspace.find(cx.db, name)));
            encode_command(out, [STORE.spec.name.as_bytes(), name, &copy].into_iter());
        }
        encode_command(out, args.from(0));
        let (commands, in_script) = (list.into_bytes(), local.view(|cx| cx.in_script));
        let call = RemoteCall { shard: key.shard, commands, time_ms, in_script };
        let response = self.request(ShardRequest::Call(call)).unwrap_or_default().reply;
        let [answer, write, growth, stores] = elements(&response).collect::<Vec<_>>()[..] else {
            return self.abandon_command(Abandonment::Declined, reply);
        };
        if let command @ [_, ..] = bulk(write) {
            let growth_bytes = integer(growth).unwrap_or(0);
            key.bytes.update(|bytes| bytes.saturating_add_signed(growth_bytes as isize));
            let change = Change { key: Some(index), command: command.to_vec(), growth_bytes };
            self.remote_writes.borrow_mut().push(change);
        }
        let (mut result, mut discarded) = (Ok(()), Vec::new());
        CommandList::for_each(bulk(stores), |store| {
            let discarded = &mut Writer::new(&mut discarded, Protocol::Resp2);
            result =
                result.clone().and_then(|()| local.run(time_ms, &STORE, store.args, discarded));
        });
        result?;
        forward_reply(answer, reply)
    }

    /// Returns `None` unless the command can be divided by key. `remote` has its remote keys.
    fn run_by_key(
        &self,
        local: &mut impl LocalKeys,
        command: &'static Command,
        args: Args<'_>,
        remote: &BTreeSet<usize>,
        reply: &mut Writer<'_>,
    ) -> Option<Result> {
        let indexes = command.key_indexes(&args);
        Some(match command.spec.across_shards?.resolve(&args, indexes.len()) {
            AcrossShards::Split(KeyMerge::Sum) => {
                let mut count = |index: &usize| {
                    let answer = self.query(local, &[&args[0], &args[*index]], Protocol::Resp2)?;
                    Ok(integer(&answer).unwrap_or(0))
                };
                indexes.iter().map(&mut count).sum::<Result<i64>>().map(|sum| reply.integer(sum))
            }
            // All its keys are replaced by the first that exists.
            AcrossShards::Inspect(Inspection::Pop { .. }) => {
                let mut names = indexes.iter().map(|index| args.get(*index));
                let name = names.find(|name| self.exists(local, name))?;
                let mut words: Vec<_> = args.from(0).collect();
                indexes.iter().for_each(|index| words[*index] = name);
                self.query(local, &words, reply.protocol()).map(|answer| reply.raw(&answer))
            }
            AcrossShards::Split(KeyMerge::Streams)
            | AcrossShards::Inspect(Inspection::ReadGroup) => {
                self.read_streams(local, args, &indexes, reply)
            }
            // Its handler produces the error.
            _ if blocking::has_invalid_timeout(&command.spec, &args) => return None,
            AcrossShards::Compose(run) => {
                let mut has_written = false;
                let mut query = |words: &[&[u8]]| {
                    let answer = self.query(local, words, Protocol::Resp2)?;
                    has_written |=
                        local.view(|cx| cx.table.find(words[0]).is_some_and(|it| it.1.is_write()));
                    Ok(answer)
                };
                match run(&mut query, args, reply) {
                    // Only another attempt can undo the writes.
                    Err(_) if has_written => {
                        let remote = remote.iter().copied().collect();
                        self.abandon_command(Abandonment::NeedsCopies(remote), reply)
                    }
                    result => result,
                }
            }
            AcrossShards::Inspect(Inspection::MoveElement { from_left, to_left }) => {
                let pop = if from_left { b"LPOP" } else { b"RPOP" };
                let add = if to_left { b"LPUSH" } else { b"RPUSH" };
                self.run_move(local, &Move { length: b"LLEN", remove: pop, add }, args, None, reply)
            }
            AcrossShards::Inspect(Inspection::MoveMember) => {
                let commands = Move { length: b"SCARD", remove: b"SREM", add: b"SADD" };
                self.run_move(local, &commands, args, Some(&args[3]), reply)
            }
            _ => return None,
        })
    }

    /// Moves `member`, or else the element that it pops. The reply is that of the removal.
    fn run_move(
        &self,
        local: &mut impl LocalKeys,
        commands: &Move,
        args: Args<'_>,
        member: Option<&[u8]>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let (source, destination, protocol) = (args.get(1), args.get(2), reply.protocol());
        if self.exists(local, source)
            && self.query(local, &[commands.length, destination], protocol) == Err(WRONG_TYPE)
        {
            return Err(WRONG_TYPE);
        }
        let removal: Vec<_> = [commands.remove, source].into_iter().chain(member).collect();
        let removed = self.query(local, &removal, protocol)?;
        if !is_null(&removed) && integer(&removed) != Some(0) {
            self.query(
                local,
                &[commands.add, destination, member.unwrap_or(bulk(&removed))],
                protocol,
            )?;
        }
        reply.raw(&removed);
        Ok(())
    }

    /// Reads one stream after another. If a consumer would get an error for one, it reads only that.
    fn read_streams(
        &self,
        local: &mut impl LocalKeys,
        args: Args<'_>,
        indexes: &[usize],
        reply: &mut Writer<'_>,
    ) -> Result {
        let (protocol, id_of) = (reply.protocol(), |index: usize| args.get(index + indexes.len()));
        let group = streams::parse_stream_read(&args).and_then(|it| it.group);
        let failing = group.and_then(|(group, _)| {
            indexes.iter().find(|index| {
                let probe = [b"XPENDING", args.get(**index), group, b"-", b"+", b"0"];
                !streams::is_group_position(id_of(**index))
                    || self.query(local, &probe, protocol).is_err()
            })
        });
        let mut answers = Vec::new();
        for &index in failing.map_or(indexes, core::slice::from_ref) {
            let words = args.range(0..indexes[0]).chain([args.get(index), id_of(index)]);
            answers.push(self.query(local, &words.collect::<Vec<_>>(), protocol)?);
        }
        streams::merge_stream_replies(&answers, reply);
        Ok(())
    }

    /// It needs no call, because a placeholder exists as long as its key does.
    pub(super) fn exists(&self, local: &impl LocalKeys, name: &[u8]) -> bool {
        local.view(|cx| {
            let time_ms = self.find(cx.db, name).map_or(0, |at| self.key(at).time_ms);
            let entry = cx.keyspace.find(cx.db, name);
            entry.is_some_and(|it| it.expire_at_ms().is_none_or(|at_ms| at_ms > time_ms))
        })
    }

    /// Runs a command that stands for a part of another, and returns its reply.
    fn query(
        &self,
        local: &mut impl LocalKeys,
        words: &[&[u8]],
        protocol: Protocol,
    ) -> Result<Vec<u8>> {
        let (mut encoded, mut answer, mut result) = (Vec::new(), Vec::new(), Ok(()));
        encode_command(&mut encoded, words.iter().copied());
        CommandList::for_each(&encoded, |it| {
            let (_, command) = local.view(|cx| cx.table.find(&it.args[0])).expect("it is built in");
            result = self.run(local, command, it.args, &mut Writer::new(&mut answer, protocol));
        });
        result.map(|()| answer)
    }
}

/// Writes the reply of a shard, or returns its error.
pub(super) fn forward_reply(answer: &[u8], reply: &mut Writer<'_>) -> Result {
    if is_error(answer) {
        return Err(CommandError::text(
            String::from_utf8_lossy(&answer[1..answer.len() - 2]).into(),
        ));
    }
    reply.raw(answer);
    Ok(())
}
