//! Applies entries and answers reads.

use core::cell::RefCell;

use quoris_resp::Writer;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::rc::Rc;
use alloc::vec::Vec;

use crate::access::Catalogue;
use crate::command::{Args, Command, CommandTable, Prepared, Run, find_subcommand};
use crate::commands::FAMILIES;
use crate::context::{Lookups, ReadCx, WriteCx};
use crate::effects::{Effects, Interests};
use crate::error::{CommandError, DB_OUT_OF_RANGE, REPLY_TOO_LARGE, Result, WRONG_TYPE};
use crate::growth::{REPEATED_WORDS_MIN, check_repeated_sources};
use crate::keyspace::{DefragPlace, Entry, Garbage, Key, KeyHasher, Keyspace, ValueRef};
use crate::propagation::{self, Feed, Told};
use crate::rng::Rng;
use crate::scripting::{Attendant, Caller, ReadsBecause, ScriptHost, Scripting};
use crate::settings::Settings;
use crate::slots::Export;
use crate::snapshot::Writing;
use crate::spec::Group;
use crate::version::VERSION;
use crate::work::Work;

/// What the leader decided for an entry, so that every replica decides the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The time for everything in the entry, in milliseconds since the Unix epoch. A time earlier
    /// than that of the previous entry counts as that entry's.
    pub now_ms: u64,
    /// The seed of every random choice in the entry.
    pub seed: u64,
    /// Which revision of behaviour applies, up to [`VERSION`], so that a rolling upgrade cannot make
    /// replicas diverge.
    pub engine_version: u32,
}

/// The random values that a cluster draws once, when it is made.
#[derive(Clone, Copy, Debug)]
pub struct Seeds {
    /// Keys the hash function against flooding.
    pub hash: [u8; 16],
}

/// The state machine of a shard.
pub struct Engine {
    pub(crate) keyspace: Keyspace,
    pub(crate) settings: Settings,
    pub(crate) last_stamp: Stamp,
    /// See [`Engine::charged_bytes`].
    pub(crate) charged_bytes: u64,
    pub(crate) scripting: Scripting,
    table: CommandTable,
    pub(crate) lookups: Lookups,
    /// The snapshot that is being written.
    pub(crate) writing: Option<Writing>,
    /// What servers of another kind are told, if any follow.
    pub(crate) feed: Option<Feed>,
    /// The term of the leader whose entries are applied.
    term: u64,
    /// The slots that are being sent to other shards, by job.
    pub(crate) exports: BTreeMap<[u8; 20], Export>,
}

impl Engine {
    /// An empty engine.
    pub fn new(settings: Settings, seeds: Seeds) -> Self {
        Engine {
            keyspace: Keyspace::new(settings.databases, KeyHasher::new(seeds.hash)),
            settings,
            last_stamp: Stamp::default(),
            charged_bytes: 0,
            scripting: Scripting::default(),
            table: CommandTable::new(FAMILIES),
            lookups: Lookups::default(),
            writing: None,
            feed: None,
            term: 0,
            exports: BTreeMap::new(),
        }
    }

    /// Gives the engine what runs its scripts; without it, scripts are refused.
    pub fn set_script_host(&mut self, host: Box<dyn ScriptHost>) {
        self.scripting.set_host(host);
    }

    /// Tells the engine of the node that its scripts run in.
    pub fn set_attendant(&mut self, attendant: Rc<dyn Attendant>) {
        self.scripting.attendant = Some(attendant);
    }

    /// Tells the engine of all commands that there are, those of the node among them, because the rights
    /// of a script's caller may be about any.
    pub fn set_catalogue(&mut self, catalogue: Rc<Catalogue>) {
        self.scripting.set_catalogue(catalogue);
    }

    /// Takes the host of scripts from another engine, which this one replaces.
    pub fn inherit_script_host(&mut self, from: &mut Engine) {
        self.scripting.attendant = from.scripting.attendant.take();
        self.scripting.set_catalogue(from.scripting.catalogue());
        if let Some(host) = from.scripting.take_host() {
            self.set_script_host(host);
        }
    }

    /// All that it holds, to be dropped where nobody waits for it.
    pub fn into_garbage(self) -> Garbage {
        self.keyspace.into_garbage()
    }

    /// The commands that the engine itself runs.
    pub fn table(&self) -> &CommandTable {
        &self.table
    }

    /// The keyspace, for statistics, listings and digests.
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Allocates some entries anew, which changes nothing of the state. Returns how many, or nothing at
    /// the end of the walk.
    pub fn defragment(&mut self, place: &mut DefragPlace, work: &mut Work) -> Option<usize> {
        self.keyspace.defragment(place, work)
    }

    /// How often reads found their key since the engine was made.
    pub fn lookups(&self) -> &Lookups {
        &self.lookups
    }

    /// Replicated settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The stamp of the last entry.
    pub fn last_stamp(&self) -> Stamp {
        self.last_stamp
    }

    /// Answers a command that cannot change anything.
    ///
    /// A time in `at` before the last applied stamp counts as that stamp's. An error is written as the reply, and returned for statistics.
    ///
    /// # Errors
    /// The client's mistake.
    pub fn read(
        &self,
        at: ReadAt,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let mark = reply.mark();
        // It could be selected while there were more of them.
        if at.db >= self.keyspace.database_count() {
            return answer(Err(DB_OUT_OF_RANGE), mark, reply);
        }
        if let Err(refusal) = self.keyspace.slots().check(command, &args) {
            return answer(Err(refusal), mark, reply);
        }
        if args.len() > REPEATED_WORDS_MIN
            && let Err(refusal) = check_repeated_sources(&self.keyspace, at.db, command, &args)
        {
            return answer(Err(refusal), mark, reply);
        }
        let cx = ReadCx {
            keyspace: &self.keyspace,
            settings: &self.settings,
            scripting: &self.scripting,
            table: &self.table,
            db: at.db,
            now_ms: at.now_ms.max(self.last_stamp.now_ms),
            expiry_ms: at.expiry_ms.max(self.last_stamp.now_ms),
            version: VERSION,
            rng: RefCell::new(Rng::new(at.seed)),
            lookups: &self.lookups,
            touches: at.touches,
            in_script: false,
        };
        let Run::Read(handler) = command.run else {
            unreachable!("only reading commands are routed here");
        };
        let outcome = handler(&cx, args, reply);
        answer(if reply.is_truncated() { Err(REPLY_TOO_LARGE) } else { outcome }, mark, reply)
    }

    /// Forgets the scripts that were brought to this node only: it begins to lead its shard, whose
    /// scripts are those that the log has.
    pub fn forget_scripts_of_reads(&self) {
        self.scripting.seen_by_reads.take();
    }

    /// Whether a request to run a script or function, which has a reading counterpart (`EVAL_RO`),
    /// can run as that: what it names states that it never writes.
    pub fn is_reading_script(&self, command: &Command, args: &Args<'_>) -> bool {
        self.scripting.states_no_writes(command.spec.name, &args[1])
    }

    /// From here on the keys that scripts read outside an entry are noted, if they are wanted.
    /// `because`: why they run there. `caller`: whom they run for, unless that may do everything.
    pub fn begin_script_reads(
        &self,
        are_wanted: bool,
        because: ReadsBecause,
        caller: Option<Rc<Caller>>,
    ) {
        self.scripting.reads.begin(are_wanted, because, caller);
    }

    /// The keys that have been noted. None are from here on.
    pub fn end_script_reads(&self) -> Vec<Vec<u8>> {
        self.scripting.reads.end()
    }

    /// Slot and hash of a key, for [`Args::prepared`] and for prefetching.
    #[inline]
    pub fn prepare(&self, word: usize, key: &[u8]) -> Prepared {
        let Key { slot, hash, .. } = self.keyspace.key(key);
        Prepared { word: word as u32, slot, hash }
    }

    /// What servers of another kind are told, if any follow.
    pub fn feed(&self) -> Option<&Feed> {
        self.feed.as_ref()
    }

    /// The entries that follow are of a leader of this term.
    #[inline]
    pub fn enter_term(&mut self, term: u64) {
        self.term = term;
    }

    /// Opens an entry. Its commands run in the order of the calls.
    pub fn begin(&mut self, stamp: Stamp, interests: Interests) -> Applying<'_> {
        self.scripting.callers.forget();
        self.last_stamp = Stamp { now_ms: stamp.now_ms.max(self.last_stamp.now_ms), ..stamp };
        if let Some(feed) = &mut self.feed {
            feed.enter(self.term, stamp.seed);
        }
        let effects = Effects {
            told: Told::to(self.feed.as_ref(), stamp.engine_version),
            charged_before: self.charged_bytes,
            ..Effects::default()
        };
        self.resume(Suspended { rng: Rng::new(stamp.seed), effects, interests })
    }

    /// Goes on with the entry that was suspended last.
    pub fn resume(&mut self, suspended: Suspended) -> Applying<'_> {
        let Suspended { rng, effects, interests } = suspended;
        Applying { now_ms: self.last_stamp.now_ms, engine: self, rng, effects, interests }
    }

    /// How many elements there are at a key, as of the last stamp, and which group of commands can
    /// wait for them.
    pub fn elements_to_pop(&self, db: u16, key: &[u8]) -> Option<(Group, usize)> {
        if !matches!(self.key_state(db, key, 0), KeyState::Live { .. }) {
            return None;
        }
        let entry = self.keyspace.database(db).get(&self.keyspace.key(key))?;
        match entry.value() {
            ValueRef::List(list) => Some((Group::List, list.len())),
            ValueRef::SortedSet(set) => Some((Group::SortedSet, set.len())),
            _ => None,
        }
    }

    /// Whether a key that is there holds this string.
    ///
    /// # Errors
    /// `WRONGTYPE`.
    pub fn holds_string(&self, db: u16, key: &[u8], text: &[u8]) -> Result<bool> {
        match self.keyspace.database(db).get(&self.keyspace.key(key)).map(Entry::value) {
            None => Ok(false),
            Some(ValueRef::String(string)) => Ok(string.with_bytes(|bytes| bytes == text)),
            Some(_) => Err(WRONG_TYPE),
        }
    }

    /// What there is under a key at `now_ms`; a time before the last applied stamp counts as that
    /// stamp's.
    pub fn key_state(&self, db: u16, key: &[u8], now_ms: u64) -> KeyState {
        let now_ms = now_ms.max(self.last_stamp.now_ms);
        match self.keyspace.database(db).get(&self.keyspace.key(key)) {
            None => KeyState::Missing,
            Some(entry) => match entry.expire_at_ms() {
                Some(at) if at <= now_ms => KeyState::Expired,
                expire_at_ms => KeyState::Live { expire_at_ms },
            },
        }
    }
}

/// What there is under a key, beside its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// Nothing.
    Missing,
    /// A value whose time is over, but whose removal has not been decided yet.
    Expired,
    /// A value.
    Live {
        /// When it expires, in milliseconds since the Unix epoch.
        expire_at_ms: Option<u64>,
    },
}

/// The circumstances of a read outside an entry.
#[derive(Clone, Copy, Debug)]
pub struct ReadAt {
    /// The selected database, which exists.
    pub db: u16,
    /// The reader's clock, in milliseconds since the Unix epoch. Determines remaining and idle times,
    /// but not which keys are visible.
    pub now_ms: u64,
    /// Keys, fields and members whose deadline is at or before this time are hidden. Zero selects the
    /// last applied stamp, the only time at which an expiry can no longer be undone.
    pub expiry_ms: u64,
    /// Seeds random choices of the reply.
    pub seed: u64,
    /// Whether it counts as a use of the keys.
    pub touches: bool,
}

/// An entry whose commands pause, so that somebody else can look at the engine.
#[must_use = "the entry has to be finished"]
pub struct Suspended {
    rng: Rng,
    effects: Effects,
    interests: Interests,
}

/// An entry that is being applied.
pub struct Applying<'e> {
    engine: &'e mut Engine,
    /// See [`WriteCx::now_ms`].
    now_ms: u64,
    rng: Rng,
    effects: Effects,
    interests: Interests,
}

impl Applying<'_> {
    /// Runs one writing command and writes its reply.
    ///
    /// # Errors
    /// The client's mistake, which has been written as the reply too.
    pub fn run(
        &mut self,
        db: u16,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        self.engine.keyspace.make_room(db);
        let is_served = self.engine.keyspace.slots().check(command, &args);
        let mut cx = self.cx(db);
        let mark = reply.mark();
        cx.effects.found_nothing = false;
        cx.effects.asks_node = false;
        cx.effects.script_reads.clear();
        answer(is_served.and_then(|()| cx.run(command, args, reply)), mark, reply)
    }

    #[inline]
    fn cx(&mut self, db: u16) -> WriteCx<'_> {
        WriteCx {
            db,
            now_ms: self.now_ms,
            stamp_ms: self.engine.last_stamp.now_ms,
            version: self.engine.last_stamp.engine_version,
            keyspace: &mut self.engine.keyspace,
            settings: &mut self.engine.settings,
            scripting: &mut self.engine.scripting,
            table: &self.engine.table,
            rng: &mut self.rng,
            effects: &mut self.effects,
            interests: self.interests,
            in_script: false,
        }
    }

    /// Makes the rest of the entry a [replay](crate::REPLAY).
    pub(crate) fn begin_replay(&mut self) {
        self.now_ms = 0;
    }

    /// Records why a replay has stopped.
    pub(crate) fn fail_replay(&mut self, reason: alloc::string::String) {
        self.effects.replay_error = Some(reason);
    }

    /// What runs until [`Applying::end_together`] happens at once for replicas of another kind.
    pub fn begin_together(&mut self) {
        if self.effects.told.is_on() {
            self.effects.told.open();
        }
    }

    /// See [`Applying::begin_together`].
    pub fn end_together(&mut self) {
        if self.effects.told.is_on() {
            propagation::close(&mut self.cx(0));
        }
    }

    /// Whether the command that ran last can wait for its keys and has found nothing in them.
    pub fn found_nothing(&self) -> bool {
        self.effects.found_nothing
    }

    /// Whether the command that ran last is a script that has to run as a read instead: it has changed
    /// nothing, and asks for what only the node knows.
    pub fn asks_node(&self) -> bool {
        self.effects.asks_node
    }

    /// The keys that the command that ran last has read, if it is a script and somebody asked for
    /// them ([`Interests::script_reads`]).
    #[inline]
    pub fn script_reads(&self) -> &[Vec<u8>] {
        &self.effects.script_reads
    }

    /// The engine, as it is at this point of the entry.
    #[inline]
    pub fn engine(&self) -> &Engine {
        self.engine
    }

    /// How many effects there are so far.
    #[inline]
    pub fn effect_count(&self) -> usize {
        self.effects.list.len()
    }

    /// Answers a read that rides along with the entry without being part of it.
    ///
    /// # Errors
    /// The client's mistake, which has been written as the reply too.
    pub fn read(
        &self,
        at: ReadAt,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        self.engine.read(at, command, args, reply)
    }

    /// Lets go of the engine for a moment. Nothing may be applied before [`Engine::resume`].
    pub fn suspend(self) -> Suspended {
        Suspended { rng: self.rng, effects: self.effects, interests: self.interests }
    }

    /// Closes the entry.
    pub fn finish(mut self) -> Effects {
        self.engine.charged_bytes += self.effects.charged;
        self.effects.garbage = self.engine.keyspace.take_garbage();
        let head = (self.engine.term, self.engine.last_stamp.seed);
        self.effects.told.advance(&mut self.engine.feed, head);
        if let Some(now_ms) = self.effects.time_reset_ms {
            self.engine.last_stamp.now_ms = now_ms;
        }
        self.effects
    }
}

impl Engine {
    /// The command or subcommand that a request names.
    pub fn resolve(&self, args: &Args<'_>) -> Option<&'static Command> {
        let (_, command) = self.table.find(&args[0])?;
        match command.run {
            Run::Container(subcommands) => find_subcommand(subcommands, args.try_get(1)?),
            _ => Some(command),
        }
    }
}

/// Replaces whatever a failed handler has written by its error.
fn answer(outcome: Result, mark: usize, reply: &mut Writer<'_>) -> Result {
    if let Err(error) = &outcome {
        reply.rewind(mark);
        reply.error(CommandError::as_str(error));
    }
    outcome
}
