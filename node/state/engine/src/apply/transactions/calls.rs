//! Runs a gateway's command for a [remote key](crate::command::copies), on the leader of that key.
//!
//! A write changes a *clone* of the value, which shares its storage. The key is locked, and the part
//! executes at the time of the lock, so it repeats exactly what the clone has done.
//!
//! The response is a RESP array:
//!
//! ```text
//! reply | the write to log, or an empty string | its growth in bytes | a list of QUORIS.STORE
//! ```
//!
//! The list has the changes to the gateway's own copies, and the remote keys that were deleted.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quoris_resp::encoded::{bulk, elements};
use quoris_resp::{Writer, encode_command};

use super::scratch::{ScratchKeys, encode};
use super::{CommandList, CopiedKey, PartCommand, RemoteCall, Scratch};
use crate::apply::engine::{Engine, ReadParams, Stamp, finish_reply};
use crate::command::context::ReadCx;
use crate::command::copies::LocalKeys as _;
use crate::command::spec::{Flags, KeyAccess, Traits};
use crate::command::{Args, Command, Run};
use crate::commands::copies::STORE;
use crate::error::{OUT_OF_MEMORY, REPLY_TOO_LARGE};
use crate::keyspace::{Entry, Garbage, ValueRef};

/// The values that the calls of one transaction have written.
#[derive(Default)]
pub struct Clones {
    /// By database and name.
    values: BTreeMap<(u16, Vec<u8>), Entry>,
    /// The keys whose whole storage may have been copied, and its size.
    copied: BTreeSet<(u16, Vec<u8>)>,
    copied_bytes: usize,
    grown_bytes: usize,
}

impl Clones {
    /// Their memory, without the chunks that fast commands have copied.
    pub fn memory_bytes(&self) -> usize {
        self.copied_bytes + self.grown_bytes
    }
}

/// In bytes. Those for clones apply to all calls of a transaction together.
#[derive(Clone, Copy, Debug)]
pub struct CallLimits {
    /// For the reply, and the working memory of a read.
    pub output_bytes: usize,
    /// For the storage that clones copy from their originals.
    pub copied_bytes: usize,
    /// For what writes add to them.
    pub grown_bytes: usize,
}

/// The results of a command, apart from its reply.
#[derive(Default)]
struct CallEffects {
    must_log: bool,
    growth_bytes: i64,
    stores: Vec<u8>,
    garbage: Vec<Garbage>,
}

impl Scratch {
    /// Runs a call on the keys of `source`, which its transaction has locked. `seed` is random.
    /// Returns the response, unless the reply exceeds its limit, and memory to free.
    pub fn run_call(
        &mut self,
        (source, clones): (&Engine, &mut Clones),
        call: &RemoteCall,
        seed: u64,
        limits: CallLimits,
    ) -> (Option<Vec<u8>>, Vec<Garbage>) {
        let stamp = Stamp { now_ms: call.time_ms, seed, ..source.last_stamp };
        let (mut inputs, mut response, mut garbage) = (Vec::new(), None, Vec::new());
        CommandList::for_each(&call.commands, |PartCommand { db, protocol, args }| {
            let command =
                source.resolve(&args).filter(|it| matches!(it.run, Run::Read(_) | Run::Write(..)));
            let Some(command) = command else { return };
            if command.spec.name == STORE.spec.name {
                let (name, copy, time_ms) = (args[1].to_vec(), args[2].to_vec(), call.time_ms);
                return inputs.push(CopiedKey {
                    db,
                    name,
                    copy,
                    may_change: true,
                    time_ms,
                    ..CopiedKey::default()
                });
            }
            let mut out = Vec::new();
            let mut reply = Writer::new(&mut out, protocol).with_limit(limits.output_bytes);
            reply.array(4);
            let (mark, indexes) = (reply.mark(), command.key_indexes(&args));
            let (result, effects) = match indexes[..] {
                [index]
                    if let Run::Read(handler) = command.run
                        && !clones.values.contains_key(&(db, args[index].to_vec())) =>
                {
                    let params = ReadParams {
                        db,
                        now_ms: 0,
                        expiry_cutoff_ms: 0,
                        seed,
                        updates_access: false,
                    };
                    let RemoteCall { time_ms: now_ms, in_script, .. } = *call;
                    let cx = ReadCx {
                        now_ms,
                        expiry_cutoff_ms: now_ms,
                        in_script,
                        ..source.read_cx(params)
                    };
                    (cx.run((command, handler), args, &mut reply), CallEffects::default())
                }
                _ => {
                    let budget_bytes = limits.grown_bytes.saturating_sub(clones.grown_bytes);
                    self.adopt_feeds(source.feeds());
                    self.begin(source.settings(), stamp, &inputs, budget_bytes, None);
                    let entry = self.entry.as_mut().expect("the keys have been loaded");
                    entry.has_script_written = call.in_script;
                    let keys = ScratchKeys {
                        engine: self.engine.get_mut(),
                        entry,
                        db,
                        in_script: call.in_script,
                    };
                    let (result, mut effects) = run_on_clones(
                        (source, clones),
                        keys,
                        &inputs,
                        (command, args),
                        limits,
                        &mut reply,
                    );
                    let changes;
                    (changes, effects.garbage) = self.finish(&inputs);
                    effects.stores.extend(changes.into_iter().flat_map(|it| it.command));
                    (result, effects)
                }
            };
            garbage = effects.garbage;
            if reply.is_truncated()
                || finish_reply(result, mark, &mut reply) == Err(REPLY_TOO_LARGE)
            {
                return;
            }
            let write = if effects.must_log {
                repeatable_form(command, &args, reply.written(mark))
            } else {
                Vec::new()
            };
            reply.bulk(&write);
            reply.integer(effects.growth_bytes);
            reply.bulk(&effects.stores);
            response = (!reply.is_truncated()).then_some(out);
        });
        (response, garbage)
    }
}

/// Runs a command whose other keys are the `inputs`. If there are any, it changes only them.
fn run_on_clones(
    (source, clones): (&Engine, &mut Clones),
    mut keys: ScratchKeys<'_>,
    inputs: &[CopiedKey<Vec<u8>>],
    (command, args): (&'static Command, Args<'_>),
    limits: CallLimits,
    reply: &mut Writer<'_>,
) -> (crate::Result, CallEffects) {
    let (db, writes) = (keys.db, command.is_write() && inputs.is_empty());
    let mut names = BTreeSet::new();
    command.find_key(&args, |index, access| {
        let name = args.get(index);
        if inputs.binary_search_by(|it| it.name[..].cmp(name)).is_err() && names.insert(name) {
            // A string is copied at once. A slow command can copy all the storage of a collection.
            let may_copy =
                writes && !command.spec.flags.has(Flags::FAST) && access != KeyAccess::REMOVE;
            let is_copied = |it: &&Entry| may_copy || matches!(it.value(), ValueRef::String(_));
            if let Some(entry) = source.keyspace.find(db, name).filter(is_copied)
                && clones.copied.insert((db, name.to_vec()))
            {
                clones.copied_bytes += entry.memory_bytes();
            }
        }
        false
    });
    let mut effects = CallEffects::default();
    if clones.copied_bytes > limits.copied_bytes || clones.grown_bytes > limits.grown_bytes {
        return (Err(OUT_OF_MEMORY), effects);
    }
    let mut changed = BTreeSet::new();
    for name in &names {
        let clone = clones.values.remove(&(db, name.to_vec()));
        changed.extend((writes || clone.is_some()).then_some(*name));
        if let Some(entry) = clone.or_else(|| source.keyspace.clone_entry(db, name)) {
            effects.growth_bytes -= entry.memory_bytes() as i64;
            let key = keys.engine.keyspace.key(name);
            keys.engine.keyspace.insert(db, &key, entry);
        }
    }
    let result = keys.run(keys.engine.last_stamp.now_ms, command, args, reply);
    effects.must_log = writes && (result.is_ok() || keys.entry.effects().changes > 0);
    for name in names {
        let key = keys.engine.keyspace.key(name);
        let entry = keys.engine.keyspace.remove(db, &key);
        effects.growth_bytes += entry.as_ref().map_or(0, Entry::memory_bytes) as i64;
        match entry {
            Some(entry) if changed.contains(name) => {
                drop(clones.values.insert((db, name.to_vec()), entry))
            }
            None if writes => {
                effects.stores.extend(encode(&[STORE.spec.name.as_bytes(), name, b""]))
            }
            _ => {}
        }
    }
    clones.grown_bytes = clones.grown_bytes.saturating_add_signed(effects.growth_bytes as isize);
    (result, effects)
}

/// Encodes a command that has the same effect as the one that has returned `reply`.
fn repeatable_form(command: &Command, args: &Args<'_>, reply: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    if !command.spec.traits.has(Traits::POPS_RANDOM_MEMBERS) {
        encode_command(&mut encoded, args.from(0));
        return encoded;
    }
    let mut words = alloc::vec![&b"SREM"[..], args.get(1)];
    match reply {
        [b'$', b'0'..=b'9', ..] => words.push(bulk(reply)),
        _ => words.extend(elements(reply).map(bulk)),
    }
    if words.len() > 2 { encode(&words) } else { encoded }
}
