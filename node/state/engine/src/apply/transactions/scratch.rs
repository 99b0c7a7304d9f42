//! Runs commands on copies of keys from several shards, and finds what they have changed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;

use quoris_resp::{Protocol, Writer, encode_command};
use quoris_types::Term;

use super::CommandList;
use crate::apply::engine::{Engine, ReadParams, Seeds, Stamp};
use crate::apply::speculation::SpeculativeEntry;
use crate::command::effects::{Effect, Interests};
use crate::command::scripting::{Caller, Copies, ReadOnlyReason, ScriptCache, Sha};
use crate::command::spec::{Flags, ScriptRole};
use crate::command::{Args, Command, Run};
use crate::commands::copies::{self, STORE};
use crate::commands::scripts::effects::PUBLISH;
use crate::error::Result;
use crate::keyspace::{Entry, Garbage};
use crate::settings::Settings;

/// A key and its [copy](crate::commands::copies).
#[derive(Clone, Debug)]
pub struct CopiedKey<B> {
    pub db: u16,
    pub name: B,
    pub copy: B,
    pub may_change: bool,
    /// The time of its shard when it was locked.
    pub time_ms: u64,
}

/// A command that reproduces an effect of the commands that have run.
#[derive(Debug)]
pub struct Change {
    /// The index of the key that it stores, or `None` if it publishes a message.
    pub key: Option<usize>,
    pub command: Vec<u8>,
    /// By how many bytes of memory the key has grown. Negative if it has shrunk.
    pub growth_bytes: i64,
}

/// An engine that holds keys only between [`Scratch::begin`] and [`Scratch::finish`].
pub struct Scratch {
    engine: RefCell<Engine>,
    entry: Option<SpeculativeEntry>,
    /// The memory of each key before the commands.
    key_bytes: Vec<usize>,
}

impl Scratch {
    pub fn new(seeds: Seeds) -> Self {
        let engine = RefCell::new(Engine::new(Settings::default(), seeds));
        Scratch { engine, entry: None, key_bytes: Vec::new() }
    }

    /// Loads the keys. Commands without keys get the time of `stamp`. All commands together may
    /// allocate `budget_bytes`.
    pub fn begin(
        &mut self,
        settings: &Settings,
        stamp: Stamp,
        keys: &[CopiedKey<impl AsRef<[u8]>>],
        budget_bytes: usize,
    ) {
        let engine = self.engine.get_mut();
        // The shards decide whether the results fit.
        engine.settings = Settings { out_of_memory: false, multi_shard: true, ..settings.clone() };
        engine.keyspace.ensure_database(settings.databases - 1);
        let times = keys.iter().map(|key| (key.db, key.name.as_ref().to_vec(), key.time_ms));
        engine.scripting.copies = Some(Copies::new(times.collect(), stamp.now_ms));
        let now_ms = keys.iter().map(|key| key.time_ms).fold(stamp.now_ms, u64::min);
        let stamp = Stamp { now_ms, ..stamp };
        engine.last_stamp = stamp;
        let mut entry = engine.begin_entry(stamp, Interests::default());
        for key in keys.iter().filter(|key| !key.copy.as_ref().is_empty()) {
            let mut payload = CommandList::default();
            let args = [STORE.spec.name.as_bytes(), key.name.as_ref(), key.copy.as_ref()];
            encode_command(payload.next(key.db, Protocol::Resp2), args.into_iter());
            let failure_count = entry.run_payload(&payload.into_bytes());
            assert_eq!(failure_count, Ok(0), "a shard has encoded the copy");
        }
        entry.finish();
        self.key_bytes = keys.iter().map(|it| engine.key_bytes(it.db, it.name.as_ref())).collect();
        let interests = Interests { touched: true, notifications: true, script_reads: false };
        let mut entry =
            SpeculativeEntry::begin(engine, Term(0), stamp, interests, budget_bytes, budget_bytes);
        entry.with_applier(engine, |applier| applier.effects.budget = Some(budget_bytes as u64));
        self.entry = Some(entry);
    }

    /// Runs a command. A script runs with the permissions of `caller`.
    ///
    /// # Errors
    /// Returns the command's error, which has also been written to `reply`.
    pub fn run(
        &mut self,
        (db, caller): (u16, Option<Rc<Caller>>),
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let entry = self.entry.as_mut().expect("the keys have been loaded");
        let engine = self.engine.get_mut();
        let copies = engine.scripting.copies.as_mut().expect("the keys have been loaded");
        copies.script_time_ms = copies.latest_time_of(db, command, &args);
        engine.last_stamp.now_ms = copies.time_of(db, command, &args);
        if command.is_write() {
            // A move can bring a value to another shard.
            let (spec, is_script) = (&command.spec, matches!(command.run, Run::Script(_)));
            entry.is_denyoom |=
                !is_script && (spec.flags.has(Flags::DENYOOM) || spec.key_specs[1].is_some());
            return entry.run(&self.engine, (db, caller), command, args, reply);
        }
        let (engine, seed) = (self.engine.get_mut(), entry.script_rng.next_u64());
        engine.begin_script_reads(false, ReadOnlyReason::Declared, caller);
        let params = ReadParams { db, now_ms: 0, expiry_cutoff_ms: 0, seed, updates_access: false };
        engine.read(params, command, args, reply)
    }

    /// Sets whether the following scripts could also run on the leader of their shard.
    pub fn set_may_decline(&mut self, may_decline: bool) {
        self.engine
            .get_mut()
            .scripting
            .copies
            .iter_mut()
            .for_each(|it| it.may_decline = may_decline);
    }

    /// Whether such a script has called a command that needs more than the copies. The results must
    /// then be discarded.
    pub fn has_declined(&self) -> bool {
        self.engine.borrow().scripting.copies.as_ref().is_some_and(|it| it.has_declined.get())
    }

    /// Whether a full shard may store the changes of the commands that have run.
    pub fn allows_oom(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| !entry.is_denyoom)
    }

    /// Calls `run` with the interpreter, the functions and the cached scripts of `lender`, for the
    /// scripting command `args`. Its script may access only the keys that it declares. A new script
    /// joins the lender's local cache.
    pub fn with_scripting<T>(
        &mut self,
        lender: &Engine,
        command: &Command,
        args: &Args<'_>,
        run: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let (own, lent) = (&mut self.engine.get_mut().scripting, &lender.scripting);
        (own.hooks, own.control) = (lent.hooks.clone(), lent.control.clone());
        own.set_catalog(lent.catalog());
        if command.spec.script_role == Some(ScriptRole::RunsFunction) {
            own.functions = lent.functions.clone();
        }
        let sha = match command.spec.script_role {
            Some(ScriptRole::RunsSource) => Some(Sha::digest(&args[1])),
            _ => Sha::parse(&args[1]),
        };
        let cached = sha.and_then(|sha| lent.find_for_read(&sha));
        cached.into_iter().for_each(|script| own.cache.insert_pinned(script));
        lent.take_host().into_iter().for_each(|host| own.return_host(host));
        let result = run(self);
        let own = &mut self.engine.get_mut().scripting;
        own.uninstall_host().into_iter().for_each(|host| lent.return_host(host));
        if let Some(script) = sha.and_then(|sha| own.find_for_read(&sha))
            && lent.cache.get(&script.sha).is_none()
        {
            lent.local_cache.borrow_mut().insert_evaluated_local(script);
        }
        (own.cache, own.local_cache) = (ScriptCache::default(), RefCell::default());
        result
    }

    /// Removes the keys, which must be those passed to [`Scratch::begin`].
    pub fn finish(&mut self, keys: &[CopiedKey<impl AsRef<[u8]>>]) -> (Vec<Change>, Vec<Garbage>) {
        let engine = self.engine.get_mut();
        let mut effects = self.entry.take().expect("the keys have been loaded").commit(engine);
        let (mut touched, mut events) = (BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
        let (mut changes, mut messages) = (Vec::new(), Vec::new());
        for effect in &effects.list {
            match effect {
                Effect::Touched { db, key } => drop(touched.insert((*db, &key[..]))),
                Effect::Notify { class, event, db, key } => {
                    let event = alloc::format!("{}{event}", class.letter());
                    events.entry((*db, &key[..])).or_default().push(event);
                }
                Effect::Publish { channel, message, sharded } => {
                    let name: &[u8] = if *sharded { b"SPUBLISH" } else { b"PUBLISH" };
                    let command = encode(&[PUBLISH.spec.name.as_bytes(), name, channel, message]);
                    messages.push(Change { key: None, command, growth_bytes: 0 });
                }
                _ => {}
            }
        }
        for (index, key) in keys.iter().enumerate() {
            let id @ (db, name) = (key.db, key.name.as_ref());
            let entry = engine.keyspace.find(db, name);
            // Changes such as those to consumer groups do not count as touching a key.
            if key.may_change
                && effects.changes > 0
                && let copy = copies::encode(entry)
                && (touched.contains(&id) || copy != key.copy.as_ref())
            {
                let mut args = alloc::vec![STORE.spec.name.as_bytes(), name, &copy];
                args.extend(events.get(&id).into_iter().flatten().map(String::as_bytes));
                let growth_bytes =
                    entry.map_or(0, Entry::memory_bytes) as i64 - self.key_bytes[index] as i64;
                changes.push(Change { key: Some(index), command: encode(&args), growth_bytes });
            }
            if entry.is_some() {
                engine.keyspace.delete(db, &engine.keyspace.key(name));
            }
        }
        let mut databases = 0..engine.keyspace.used_database_count();
        debug_assert!(
            databases.all(|db| engine.keyspace.database(db).is_empty()),
            "an uncopied key"
        );
        changes.append(&mut messages);
        effects.garbage.append(&mut engine.keyspace.take_garbage());
        (changes, effects.garbage)
    }
}

impl Engine {
    /// Whether a scripting command names a script by a digest that this replica does not know.
    pub fn lacks_script(&self, command: &Command, args: &Args<'_>) -> bool {
        command.spec.script_role == Some(ScriptRole::RunsDigest)
            && Sha::parse(&args[1]).is_some_and(|sha| self.scripting.find_for_read(&sha).is_none())
    }
}

fn encode(args: &[&[u8]]) -> Vec<u8> {
    let mut command = Vec::new();
    encode_command(&mut command, args.iter().copied());
    command
}
