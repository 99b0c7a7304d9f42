//! Runs commands on copies of keys from several shards, and finds what they have changed.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;

use quoris_resp::{Protocol, Writer, encode_command};
use quoris_types::Term;

use super::{Abandonment, Change, CommandList, CopiedKey, CopyHost, Fallback};
use crate::apply::engine::{Engine, ReadParams, Seeds, Stamp, finish_reply};
use crate::apply::speculation::SpeculativeEntry;
use crate::command::context::ReadCx;
use crate::command::copies::{Copies, LocalKeys};
use crate::command::effects::{Effect, Interests};
use crate::command::feeds::FeedTable;
use crate::command::scripting::{Caller, ScriptCache, ScriptHost, Sha};
use crate::command::spec::{Flags, Group, ScriptRole};
use crate::command::{Args, Command, Run};
use crate::commands::copies::{self, STORE};
use crate::commands::scripts::effects::PUBLISH;
use crate::error::{OUT_OF_MEMORY, Result};
use crate::keyspace::{Entry, Garbage};
use crate::settings::Settings;

/// An engine that holds keys only between [`Scratch::begin`] and [`Scratch::finish`].
pub struct Scratch {
    pub(super) engine: RefCell<Engine>,
    pub(super) entry: Option<SpeculativeEntry>,
}

/// One database of a [`Scratch`].
pub(crate) struct ScratchKeys<'a> {
    pub(crate) engine: &'a mut Engine,
    pub(crate) entry: &'a mut SpeculativeEntry,
    pub(crate) db: u16,
    pub(crate) in_script: bool,
}

impl ScratchKeys<'_> {
    fn params(&self, seed: u64) -> ReadParams {
        ReadParams { db: self.db, now_ms: 0, expiry_cutoff_ms: 0, seed, updates_access: false }
    }
}

impl LocalKeys for ScratchKeys<'_> {
    fn view<T>(&self, read: impl FnOnce(&ReadCx<'_>) -> T) -> T {
        read(&ReadCx { in_script: self.in_script, ..self.engine.read_cx(self.params(0)) })
    }

    fn run(
        &mut self,
        time_ms: u64,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        self.engine.last_stamp.now_ms = time_ms;
        if let Run::Read(handler) = command.run {
            let seed = self.entry.script_rng.next_u64();
            if !self.in_script {
                return self.engine.read(self.params(seed), command, args, reply);
            }
            let cx = ReadCx { in_script: true, ..self.engine.read_cx(self.params(seed)) };
            return cx.run((command, handler), args, reply);
        }
        self.engine.feeds.check_write(self.db, command, &args)?;
        // A copy that a shard returns has no other limit.
        if command.spec.flags.has(Flags::INTERNAL) && command.spec.group == Group::Generic {
            let left = self.entry.script_bytes_left.checked_sub(args.get(2).len());
            self.entry.script_bytes_left = left.ok_or(OUT_OF_MEMORY)?;
        }
        let earlier_count = self.entry.effect_count();
        let result = self.entry.write(self.engine, self.db, command, args, reply);
        for effect in &self.entry.effects().list[earlier_count..] {
            if let (Effect::Touched { db, key }, Some(copies)) =
                (effect, &self.engine.scripting.copies)
            {
                copies.on_touched(*db, key);
            }
        }
        result
    }

    fn load(&mut self, key: &CopiedKey<impl AsRef<[u8]>>) -> usize {
        let (name, mut payload) = (key.name.as_ref(), CommandList::default());
        let command = if key.remote_bytes.is_some() { "set" } else { STORE.spec.name };
        let args = [command.as_bytes(), name, key.copy.as_ref()];
        encode_command(payload.next(key.db, Protocol::Resp2), args.into_iter());
        self.engine.last_stamp.now_ms = key.time_ms;
        let failure_count = self.entry.run_unrecorded(self.engine, &payload.into_bytes());
        assert_eq!(failure_count, Some(0), "another node has encoded the copy");
        self.engine.key_bytes(key.db, name)
    }
}

impl Scratch {
    /// `seeds` must be those of the engines whose [calls](Scratch::run_call) it runs.
    pub fn new(seeds: Seeds, script_host: Option<Box<dyn ScriptHost>>) -> Self {
        let mut engine = Engine::new(Settings::default(), seeds);
        script_host.into_iter().for_each(|host| engine.set_script_host(host));
        Scratch { engine: RefCell::new(engine), entry: None }
    }

    pub fn hash_seed(&self) -> [u8; 16] {
        self.engine.borrow().keyspace.hasher().seed()
    }

    /// Makes the following commands respect the streams of `source`'s feeds.
    pub fn adopt_feeds(&mut self, source: &FeedTable) {
        self.engine.get_mut().feeds = source.without_state();
    }

    /// Loads the keys. Remote and undeclared ones need a `host`. Commands without keys get the time of
    /// `stamp`. All commands together may allocate `budget_bytes`.
    pub fn begin(
        &mut self,
        settings: &Settings,
        stamp: Stamp,
        keys: &[CopiedKey<impl AsRef<[u8]>>],
        budget_bytes: usize,
        host: Option<Rc<dyn CopyHost>>,
    ) {
        let (engine, default_time_ms) = (self.engine.get_mut(), stamp.now_ms);
        // The shards decide whether the results fit.
        engine.settings = Settings { out_of_memory: false, multi_shard: true, ..settings.clone() };
        engine.keyspace.ensure_database(settings.databases - 1);
        let now_ms = keys.iter().map(|key| key.time_ms).fold(stamp.now_ms, u64::min);
        let stamp = Stamp { now_ms, ..stamp };
        engine.last_stamp = stamp;
        let interests = Interests { touched: true, notifications: true, script_reads: false };
        // A script that is stopped discards all results, so nothing is undone.
        let mut entry = SpeculativeEntry::begin(engine, Term(0), stamp, interests, budget_bytes, 0);
        entry.with_applier(engine, |applier| applier.effects.budget = Some(budget_bytes as u64));
        let copies = Copies::new(default_time_ms, budget_bytes, host);
        let mut local = ScratchKeys { engine, entry: &mut entry, db: 0, in_script: false };
        keys.iter().for_each(|key| copies.load(&mut local, key));
        engine.scripting.copies = Some(Rc::new(copies));
        self.entry = Some(entry);
    }

    fn copies(&self) -> Rc<Copies> {
        self.engine.borrow().scripting.copies.clone().expect("the keys have been loaded")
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
        let (copies, spec) = (self.copies(), &command.spec);
        let entry = self.entry.as_mut().expect("the keys have been loaded");
        let is_script = spec.group == Group::Scripting && !spec.flags.has(Flags::INTERNAL);
        let mut keys = ScratchKeys { engine: self.engine.get_mut(), entry, db, in_script: false };
        keys.view(|cx| copies.begin_command(cx, command, &args));
        if is_script {
            // A read could not add undeclared keys to the engine.
            let is_variant = |it: &Command| it.spec.name == spec.name;
            let mut all = crate::commands::all().take_while(|_| !command.is_write());
            let write = all.find(|it| it.spec.read_variant.is_some_and(is_variant));
            entry.is_script_read_only = !command.is_write();
            return entry.run(&self.engine, (db, caller), write.unwrap_or(command), args, reply);
        }
        keys.entry.has_script_written = false;
        let mark = reply.mark();
        // A move can bring a value to another shard.
        keys.entry.is_denyoom |=
            command.is_write() && (spec.flags.has(Flags::DENYOOM) || spec.key_specs[1].is_some());
        finish_reply(copies.run(&mut keys, command, args, reply), mark, reply)
    }

    /// Applies to the following commands.
    pub fn set_fallback(&self, fallback: Fallback) {
        self.copies().fallback.set(fallback);
    }

    /// Why the results so far must be discarded, if they must.
    pub fn abandonment(&self) -> Option<Abandonment> {
        self.copies().abandonment.borrow().clone()
    }

    /// Lets further commands run after an abandonment, for a caller that discards all results.
    pub fn take_abandonment(&self) -> Option<Abandonment> {
        self.copies().abandonment.take()
    }

    /// Whether a full shard may store the changes of the commands that have run.
    pub fn allows_oom(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| !entry.is_denyoom)
    }

    /// Removes the keys, which must be those passed to [`Scratch::begin`].
    pub fn finish(&mut self, keys: &[CopiedKey<impl AsRef<[u8]>>]) -> (Vec<Change>, Vec<Garbage>) {
        let engine = self.engine.get_mut();
        let state = engine.scripting.copies.take().expect("the keys have been loaded");
        let mut effects = self.entry.take().expect("the keys have been loaded").commit(engine);
        let (mut touched, mut events) = (BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
        // A key is stored only after its last remote write.
        let (mut changes, mut messages) = (state.remote_writes.take(), Vec::new());
        for effect in &effects.list {
            match effect {
                Effect::Touched { db, key } => drop(touched.insert((*db, &key[..]))),
                Effect::Notify { class, event, db, key, subkeys, new_type } => {
                    let detail = new_type.as_deref().map_or(subkeys.as_bytes(), str::as_bytes);
                    let version = engine.last_stamp.engine_version;
                    let event = copies::encode_event(*class, event, detail, version);
                    events.entry((*db, &key[..])).or_default().extend(event);
                }
                Effect::Publish { channel, message, sharded } => {
                    let name: &[u8] = if *sharded { b"SPUBLISH" } else { b"PUBLISH" };
                    let command = encode(&[PUBLISH.spec.name.as_bytes(), name, channel, message]);
                    messages.push(Change { key: None, command, growth_bytes: 0 });
                }
                _ => {}
            }
        }
        let undeclared = state.undeclared.take();
        let keys = keys.iter().map(CopiedKey::as_slices);
        for (index, key) in keys.chain(undeclared.iter().map(CopiedKey::as_slices)).enumerate() {
            let id @ (db, name) = (key.db, key.name);
            let entry = engine.keyspace.find(db, name);
            // Changes such as those to consumer groups do not count as touching a key.
            if key.may_change
                && !state.is_remote(index)
                && effects.changes > 0
                && let copy = copies::encode(entry)
                && (touched.contains(&id) || copy != key.copy)
            {
                let mut args = alloc::vec![STORE.spec.name.as_bytes(), name, &copy];
                args.extend(events.get(&id).into_iter().flatten().map(Vec::as_slice));
                let growth_bytes =
                    entry.map_or(0, Entry::memory_bytes) as i64 - state.stored_bytes(index) as i64;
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
    /// Gives `scratch` the function or the cached script that a scripting command names, and the
    /// callbacks into the node.
    pub fn lend_script(&self, scratch: &mut Scratch, command: &Command, args: &Args<'_>) {
        let (own, other) = (&self.scripting, &mut scratch.engine.get_mut().scripting);
        (other.hooks, other.control) = (own.hooks.clone(), own.control.clone());
        other.set_catalog(own.catalog());
        (other.cache, other.local_cache) = (ScriptCache::default(), RefCell::default());
        let sha = match command.spec.script_role {
            Some(ScriptRole::RunsFunction) => return other.functions = own.functions.clone(),
            Some(ScriptRole::RunsSource) => Some(Sha::digest(&args[1])),
            _ => Sha::parse(&args[1]),
        };
        let cached = sha.and_then(|sha| own.find_for_read(&sha));
        cached.into_iter().for_each(|script| other.cache.insert_pinned(script));
    }

    /// Adds the script that `scratch` has compiled for a scripting command to the local cache.
    pub fn adopt_script(&self, scratch: &Scratch, command: &Command, args: &Args<'_>) {
        if command.spec.script_role == Some(ScriptRole::RunsSource)
            && let sha = Sha::digest(&args[1])
            && let Some(script) = scratch.engine.borrow().scripting.find_for_read(&sha)
            && self.scripting.cache.get(&sha).is_none()
        {
            self.scripting.local_cache.borrow_mut().insert_evaluated_local(script);
        }
    }

    /// Whether a scripting command names a script by a digest that this replica does not know.
    pub fn lacks_script(&self, command: &Command, args: &Args<'_>) -> bool {
        command.spec.script_role == Some(ScriptRole::RunsDigest)
            && Sha::parse(&args[1]).is_some_and(|sha| self.scripting.find_for_read(&sha).is_none())
    }
}

pub(super) fn encode(args: &[&[u8]]) -> Vec<u8> {
    let mut command = Vec::new();
    encode_command(&mut command, args.iter().copied());
    command
}
