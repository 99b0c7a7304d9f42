//! The commands that one client submits together: a command, a transaction, or a run of a pipeline.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use quoris_engine::commands::{self, blocking, streams};
use quoris_engine::growth::MemoryGrowth;
use quoris_engine::spec::{Flags, Group, KeyAccess, Traits};
use quoris_engine::transactions::CopiedKey;
use quoris_engine::{Args, Command, CommandError, CommandTable, Slot};
use quoris_resp::{Limits, Parsed, Protocol, RequestParser, Span, parse_i64};
use quoris_topology::{ShardId, Topology};
use tokio::time::Instant;

use super::Outcome;
use super::method::{self, Inspection, Method};
use crate::ClientId;
use crate::locks::{LockId, LockSet, Mode, NameHash, Target, lock_id};

static COMMANDS: LazyLock<CommandTable> =
    LazyLock::new(|| CommandTable::from_commands(commands::all()));

/// The state of the client that matters to its request.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Options {
    pub client: ClientId,
    pub protocol: Protocol,
    pub database_count: u16,
    pub cluster_version: u32,
    /// The version of the ACL users with which the commands were checked.
    pub acl_version: u64,
    /// The shards on which the client's proxies watch keys.
    pub watched: Vec<ShardId>,
    /// The watched keys, or `None` if there are too many to merge the request.
    pub watched_names: Option<Vec<NameHash>>,
    /// Its proxies track the keys for client-side caching.
    pub is_tracked: bool,
    /// It wants no invalidations for its own writes.
    pub noloop: bool,
    pub no_touch: bool,
    /// The client can send the units in smaller requests, or one shard at a time.
    pub is_divisible: bool,
    /// Although it is divisible, it takes units that need copies, or moves across shards.
    pub allows_copies: bool,
    /// It is divisible, and its units are blocking pops or moves. Only those before the first that
    /// finds nothing, or another type, are executed and answered.
    pub is_pop_run: bool,
    /// A leader has returned its first unit, because a script needs keys of other slots.
    pub has_undeclared_keys: bool,
    /// For a blocking command, when its timeout has started.
    pub blocks_since: Option<Instant>,
    /// The blocking command has found nothing before.
    pub has_blocked: bool,
}

/// The options for the next attempt, which earlier failures have set.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Retry {
    /// It locks one shard after another, and waits for each.
    pub(super) waits: bool,
    pub(super) is_exclusive: bool,
    pub(super) is_alone: bool,
    /// It needs more memory than the concurrent transactions of a gateway may each use.
    pub(super) is_large: bool,
    /// Another client's watch has aborted its attempt. Later clients do not join its next ones.
    pub(super) follows_failed_watch: bool,
    /// Its scripts have been [scouted](super::CopyJob::may_scout).
    pub(super) is_scouted: bool,
    /// Extends the timeouts of its steps and grants.
    pub(super) extra_time: Duration,
}

#[derive(Clone, Copy)]
pub(super) struct Key {
    pub(super) db: u16,
    /// Its index among the arguments, if it is one.
    pub(super) index: usize,
    pub(super) id: LockId,
    pub(super) shard: ShardId,
    pub(super) mode: Mode,
    pub(super) may_change: bool,
}

pub(super) struct Call {
    pub(super) command: &'static Command,
    pub(super) db: u16,
    pub(super) method: Method,
    /// Its ranges in the request.
    bytes: Range<usize>,
    spans: Range<usize>,
    keys: Range<usize>,
}

/// A call with its arguments and keys.
#[derive(Clone, Copy)]
pub(super) struct CallView<'a> {
    pub(super) call: &'a Call,
    pub(super) options: &'a Options,
    pub(super) encoded: &'a [u8],
    pub(super) args: Args<'a>,
    pub(super) keys: &'a [Key],
}

/// A condition of `EXEC`: whether the key exists, or with a `value` whether it holds that.
pub(super) struct Condition {
    pub(super) key: Key,
    pub(super) name: Bytes,
    pub(super) value: Option<Bytes>,
    pub(super) is_expected: bool,
}

/// Only requests of the same class share a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Class {
    Read,
    Write,
    /// It has copies or watches, so the keys of the earlier requests decide whether it can join them.
    Dependent,
    /// Pops of one element, and reads of consumer groups.
    Pop,
    /// Moves in one database, among which no key occurs twice.
    Move,
    #[default]
    Alone,
}

/// Why a unit was not added to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It does not name all its keys, or may not be part of a divisible request.
    Unsupported,
    /// A slot has no owner.
    Unassigned,
}

/// A sequence of *units*: commands and transactions, each of which gets one reply.
#[derive(Default)]
pub struct Request {
    pub options: Options,
    /// Another transaction has delayed it.
    pub has_waited: bool,
    /// The size of the values that its last attempt has copied to the gateway.
    pub copied_bytes: usize,
    bytes: Bytes,
    spans: Vec<Span>,
    calls: Vec<Call>,
    pub(super) keys: Vec<Key>,
    /// For each unit that is a transaction, its number of calls.
    pub(super) units: Vec<Option<usize>>,
    pub(super) conditions: Vec<Condition>,
    pub(super) colocation_version: u64,
    /// The keys that its scripts have accessed without declaring them, by database and name.
    pub(super) undeclared: BTreeMap<(u16, Vec<u8>), Key>,
    /// The sum of their [`name_cost_bytes`].
    pub(super) undeclared_bytes: usize,
    /// The keys of the moves with which a divisible request begins, and their indexes in `keys`.
    moved: BTreeMap<LockId, usize>,
    /// A unit has keys on several shards.
    spans_shards: bool,
    /// It gives the time to a script without keys, and logs its messages.
    default_shard: Option<ShardId>,
    /// The spans of the command that is being added.
    parsed: Vec<Span>,
    // The rest is set when it is submitted.
    pub(super) shards: Vec<ShardId>,
    pub(super) locks: LockSet,
    pub(super) copied: BTreeSet<LockId>,
    /// The copied keys that are loaded whatever their size, because an earlier attempt needed that.
    pub(super) whole_copies: BTreeSet<LockId>,
    pub(super) class: Class,
    pub(super) submitted_at: Option<Instant>,
    pub(super) retry: Retry,
    pub(super) is_canceled: bool,
}

impl Request {
    /// The units will be ranges of `bytes`. It has room for `unit_count` commands like `SET`.
    pub fn new(options: Options, bytes: Bytes, unit_count: usize) -> Self {
        Request {
            options,
            bytes,
            spans: Vec::with_capacity(3 * unit_count),
            calls: Vec::with_capacity(unit_count),
            keys: Vec::with_capacity(unit_count),
            units: Vec::with_capacity(unit_count),
            ..Request::default()
        }
    }

    /// Adds a command, or `MULTI` up to its `EXEC`, that has passed the checks of dispatch.
    ///
    /// # Errors
    /// Leaves the request unchanged.
    pub fn add_unit(
        &mut self,
        range: Range<usize>,
        db: u16,
        topology: &Topology,
    ) -> Result<(), Refusal> {
        let (call_count, key_count) = (self.calls.len(), self.keys.len());
        let (bytes, mut spans) =
            (std::mem::take(&mut self.bytes), std::mem::take(&mut self.parsed));
        let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
        let (mut start, mut selected_db, mut result, mut unit) = (range.start, db, Ok(()), None);
        while result.is_ok()
            && let rest @ [_, ..] = &bytes[start..range.end]
            && let Ok(Parsed::Command { consumed }) =
                RequestParser::default().next(rest, &limits, &mut spans, &mut Vec::new())
        {
            let args = Args::new(rest, &spans);
            match args.get(0) {
                b"MULTI" => {}
                b"SELECT" => selected_db = parse_i64(&args[1]).map_or(db, |it| it as u16),
                name if name.eq_ignore_ascii_case(b"exec") => {
                    unit = Some(self.calls.len() - call_count);
                    result = self.add_conditions(&args, db, topology);
                }
                _ => {
                    result = self.add_call(&args, start..start + consumed, selected_db, topology);
                    self.spans.extend_from_slice(&spans);
                }
            }
            start += consumed;
        }
        (self.bytes, self.parsed) = (bytes, spans);
        self.colocation_version = topology.colocation().version;
        if result.is_ok() {
            self.units.push(unit);
            self.spans_shards |=
                self.keys[key_count..].windows(2).any(|it| it[0].shard != it[1].shard);
        } else {
            self.calls.truncate(call_count);
            self.keys.truncate(key_count);
            self.moved.retain(|_, index| *index < key_count);
        }
        result
    }

    fn add_call(
        &mut self,
        args: &Args<'_>,
        bytes: Range<usize>,
        db: u16,
        topology: &Topology,
    ) -> Result<(), Refusal> {
        let (_, command) = COMMANDS.resolve_checked(args).map_err(|_| Refusal::Unsupported)?;
        let (spec, first_key) = (&command.spec, self.keys.len());
        let (mode, database_count) =
            (Mode::exclusive_if(command.is_write()), self.options.database_count);
        let changes_read_keys = spec.traits.has(Traits::CHANGES_READ_KEYS);
        let mut add = |db, index, may_change| {
            let key = Key::new(db, args.get(index), topology);
            key.map(|key| self.keys.push(Key { index, mode, may_change, ..key }))
        };
        let unassigned = command.find_key(args, |index, access| {
            add(db, index, access.writes() || changes_read_keys).is_err()
        });
        unassigned.map_or(Ok(()), |_| Err(Refusal::Unassigned))?;
        if let Some(db) = command.target_database(args).filter(|db| *db < database_count)
            && let Some(&index) = command.key_indexes(args).last()
        {
            add(db, index, true)?;
        }
        // No shard reports when a pending entry has been idle for long enough.
        let claims =
            || streams::parse_stream_read(args).is_some_and(|it| it.claim_idle_ms.is_some());
        if changes_read_keys && self.options.blocks_since.is_some() && claims() {
            return Err(Refusal::Unsupported);
        }
        let method = match &self.keys[first_key..] {
            [] if spec.traits.has(Traits::PUBLISHES) => Method::Publish,
            [] if spec.key_specs[0].is_none_or(|it| it.access == KeyAccess::NOT_KEY) => {
                return Err(Refusal::Unsupported);
            }
            _ if command.has_unnamed_keys(args) => return Err(Refusal::Unsupported),
            keys if keys.is_empty() || spec.group == Group::Scripting => Method::Copy,
            _ if command.needs_trial(args, self.options.cluster_version) => Method::Copy,
            keys if self.options.is_pop_run => method::declared(command, args, keys.len()),
            [_] => Method::Whole,
            keys => match method::declared(command, args, keys.len()) {
                split @ Method::Split(_) => split,
                _ if keys.iter().all(|key| key.shard == keys[0].shard) => Method::Whole,
                // Copies let the calls of a pipeline share a transaction. Its values may be too large
                // for that, in which case the client sends the call alone.
                Method::Inspect(Inspection::SetIf { .. })
                    if self.options.is_divisible && self.options.allows_copies =>
                {
                    Method::Copy
                }
                method => method,
            },
        };
        if method == Method::Copy && self.keys.is_empty() {
            self.default_shard = Slot::new(0).and_then(|it| Some(topology.shard_of(it)?.id));
            self.default_shard.ok_or(Refusal::Unassigned)?;
        }
        let (spans, keys) =
            (self.spans.len()..self.spans.len() + args.len(), first_key..self.keys.len());
        let call = Call { command, db, method, bytes, spans, keys };
        if self.options.is_divisible && !self.admit_to_run(&call, args, topology) {
            return Err(Refusal::Unsupported);
        }
        self.calls.push(call);
        Ok(())
    }

    /// Returns whether a divisible request can take a call, whose keys have been added.
    ///
    /// A move across shards joins only other moves, with other keys. It then needs no copy, and the
    /// workers of one queue still share a transaction.
    fn admit_to_run(&mut self, call: &Call, args: &Args<'_>, topology: &Topology) -> bool {
        let keys = &self.keys[call.keys.clone()];
        if self.options.is_pop_run && self.moved.is_empty() && call.pops_one() {
            return true;
        }
        if self.options.allows_copies && self.moved.len() == 2 * self.calls.len() {
            if let [source, target] = keys
                && call.is_move(args)
                && self.calls.first().is_none_or(|first| first.db == call.db)
                && source.id != target.id
                && keys.iter().all(|key| !self.moved.contains_key(&key.id))
            {
                self.moved.extend(keys.iter().map(|key| key.id).zip(call.keys.clone()));
                return true;
            }
            if self.calls.iter().any(Call::is_inspected_move) {
                return false;
            }
        }
        // The scripts of colocated keys run on their shard, where they need not declare them.
        let is_spread =
            |key: &Key| topology.colocation().colocated_slot(key.db, args.get(key.index)).is_none();
        let is_copied = call.method == Method::Copy
            && self.options.allows_copies
            && (self.options.has_undeclared_keys || keys.iter().any(is_spread));
        !self.options.is_pop_run && (call.is_mergeable() || is_copied)
    }

    fn add_conditions(
        &mut self,
        args: &Args<'_>,
        db: u16,
        topology: &Topology,
    ) -> Result<(), Refusal> {
        let (mut index, copy) = (1, |index| Bytes::copy_from_slice(args.get(index)));
        while index < args.len() {
            if self.options.is_divisible {
                return Err(Refusal::Unsupported);
            }
            let (keyword, key) =
                (args.keyword(index), Key::new(db, args.get(index + 1), topology)?);
            let (name, value) =
                (copy(index + 1), keyword.starts_with(b"if").then(|| copy(index + 2)));
            index += 2 + usize::from(value.is_some());
            let is_expected = matches!(&*keyword, b"ifeq" | b"xx");
            self.conditions.push(Condition { key, name, value, is_expected });
        }
        Ok(())
    }

    pub fn unit_count(&self) -> usize {
        self.units.len()
    }

    /// Whether one transaction takes fewer round trips than a request for each change of shard.
    pub fn saves_round_trips(&self) -> bool {
        let writes = |keys: &[Key]| keys.iter().any(|key| key.mode == Mode::Exclusive);
        let runs = self.keys.chunk_by(|first, second| first.shard == second.shard);
        let round_trips: usize = runs.take(8).map(|run| 1 + usize::from(writes(run))).sum();
        round_trips > if self.writes() { 7 } else { 2 }
    }

    /// The shards of its keys, including the watched ones, in ascending order.
    pub fn find_shards(&self) -> Vec<ShardId> {
        let mut shards = self.options.watched.clone();
        for key in self.all_keys() {
            if !shards.contains(&key.shard) {
                shards.push(key.shard);
            }
        }
        shards.extend(self.default_shard.filter(|_| shards.is_empty()));
        shards.sort_unstable();
        shards
    }

    /// The database and the arguments of each command. A transaction ends with a plain `EXEC`.
    pub fn commands(&self) -> impl Iterator<Item = (u16, Args<'_>)> {
        let exec = Args::new(b"EXEC", &[Span { start: 0, len: 4 }]);
        let is_call = |unit: &Option<usize>| {
            std::iter::repeat_n(true, unit.unwrap_or(1)).chain(unit.map(|_| false))
        };
        let (mut calls, mut db) = (self.calls(), 0);
        self.units.iter().flat_map(is_call).map(move |is_call| {
            let view = is_call.then(|| calls.next()).flatten();
            db = view.map_or(db, |it| it.call.db);
            (db, view.map_or(exec, |it| it.args))
        })
    }

    /// The database and the name of each key.
    pub fn key_names<'a>(&'a self) -> impl Iterator<Item = (u16, &'a [u8])> {
        let declared =
            |it: CallView<'a>| it.keys.iter().map(move |key| (key.db, it.args.get(key.index)));
        self.calls().flat_map(declared).chain(self.undeclared.keys().map(|(db, it)| (*db, &it[..])))
    }

    /// Whether a unit has keys on several shards, or may have.
    pub fn spans_shards(&self) -> bool {
        self.spans_shards || self.options.has_undeclared_keys || !self.undeclared.is_empty()
    }

    /// Notes a key for the next attempt.
    pub(super) fn add_undeclared(&mut self, name: &[u8], key: Key) {
        if self.undeclared.insert((key.db, name.to_vec()), key).is_none() {
            self.undeclared_bytes += name_cost_bytes(name);
        }
    }

    pub(super) fn is_overdue(&self, limits: &super::Limits, now: Instant) -> bool {
        self.submitted_at.is_some_and(|at| now - at >= limits.request_timeout)
    }

    /// Has the next attempt copy all keys that it writes. Returns false if this one does.
    pub(super) fn copy_written_keys(&mut self) -> bool {
        let count = self.copied.len();
        self.copied
            .extend(self.keys.iter().filter(|it| it.mode == Mode::Exclusive).map(|it| it.id));
        self.copied.len() > count
    }

    /// Returns the outcome for an error that has prevented a whole unit.
    pub(super) fn rejection(&self, unit: usize, error: &str) -> Outcome {
        let prefix =
            self.units[unit].map_or("", |_| "EXECABORT Transaction discarded because of: ");
        Outcome::Rejected(unit, CommandError::text([prefix, error].concat()))
    }

    /// Whether it is correct to execute only the units of some shards, if its outcome is unknown.
    pub(super) fn is_separable(&self) -> bool {
        self.options.is_divisible && !self.spans_shards()
    }

    /// Sets [`Request::copied_bytes`] from the keys of a job, which are in ascending order.
    pub(super) fn count_copies(&mut self, keys: &[CopiedKey<Bytes>]) {
        let find = |name| keys.binary_search_by(|it| (it.db, &it.name[..]).cmp(&name)).ok();
        let own: BTreeSet<_> = self.key_names().filter_map(find).collect();
        self.copied_bytes = own.into_iter().map(|at| keys[at].copy.len()).sum();
    }

    pub(super) fn calls(&self) -> impl Iterator<Item = CallView<'_>> {
        self.calls.iter().map(|call| {
            let encoded = &self.bytes[call.bytes.clone()];
            let args = Args::new(encoded, &self.spans[call.spans.clone()]);
            let keys = &self.keys[call.keys.clone()];
            CallView { call, options: &self.options, encoded, args, keys }
        })
    }

    pub(super) fn has_same_calls(&self, other: &Request) -> bool {
        let calls = |it| Request::calls(it).map(|view| (view.call.db, view.encoded));
        self.options.is_pop_run == other.options.is_pop_run && calls(self).eq(calls(other))
    }

    /// Drops the calls of a [run of pops](Options::is_pop_run) that have not been executed.
    pub(super) fn truncate_run(&mut self, len: usize) {
        self.units.truncate(len);
        self.calls.truncate(len);
    }

    pub(super) fn all_keys(&self) -> impl Iterator<Item = &Key> {
        let conditions = self.conditions.iter().map(|it| &it.key);
        self.keys.iter().chain(conditions).chain(self.undeclared.values())
    }

    pub(super) fn key_locks(&self) -> impl Iterator<Item = (Target, Mode)> {
        self.all_keys().map(|key| (Target::Key(key.id), key.mode))
    }

    pub(super) fn writes(&self) -> bool {
        self.calls.iter().any(|call| call.command.is_write())
    }

    /// Whether a full shard must refuse a command that the gateway does not run.
    pub(super) fn has_denyoom_part(&self) -> bool {
        self.calls
            .iter()
            .any(|it| it.method != Method::Copy && it.command.spec.flags.has(Flags::DENYOOM))
    }

    pub(super) fn size_bytes(&self) -> usize {
        let ends = self.calls.first().zip(self.calls.last());
        ends.map_or(0, |(first, last)| last.bytes.end - first.bytes.start)
    }

    /// The keys on which it blocks, if it is a blocking command.
    pub(super) fn awaited_keys(&self) -> &[Key] {
        match self.calls().next().filter(|_| self.options.blocks_since.is_some()) {
            None => &[],
            // A move waits only for its source.
            Some(view) if view.call.command.spec.key_specs[1].is_some() => &view.keys[..1],
            Some(view) => view.keys,
        }
    }

    /// When its blocking command times out.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let CallView { call, args, .. } = self.calls().next()?;
        let timeout_ms = if call.command.spec.group == Group::Stream {
            streams::parse_stream_read(&args)?.block_ms.filter(|it| *it > 0)
        } else {
            let index = blocking::timeout_index(&call.command.spec, &args);
            blocking::parse_timeout(args.get(index), 0).ok()?
        };
        self.options.blocks_since?.checked_add(Duration::from_millis(timeout_ms?))
    }

    /// Derives what depends on all units, and on the undeclared keys so far.
    pub(super) fn complete(&mut self, shards: Vec<ShardId>) {
        self.shards = shards;
        self.copied.extend(self.undeclared.values().map(|key| key.id));
        self.locks = self.key_locks().collect();
        let reads = |it: &Call| !it.command.is_write() || it.command.spec.group == Group::Scripting;
        self.options.is_tracked = self.options.is_tracked && self.calls.iter().any(reads);
        let is_plain = self.calls.iter().all(Call::is_mergeable);
        if !(is_plain || self.options.is_pop_run) {
            self.choose_copies();
        }
        let Options { is_tracked, noloop, no_touch, blocks_since, .. } = self.options;
        let watches = !self.options.watched.is_empty();
        let shares_watches = self.options.watched_names.is_some();
        let is_alone = is_tracked
            || noloop
            || no_touch
            || !self.conditions.is_empty()
            || watches && !shares_watches;
        let may_depend = |it: &Call| it.method == Method::Copy || it.is_mergeable();
        self.class = match &self.calls[..] {
            _ if is_alone => Class::Alone,
            _ if is_plain && !watches && self.writes() => Class::Write,
            _ if is_plain && !watches => Class::Read,
            calls if calls.iter().all(may_depend) && blocks_since.is_none() => Class::Dependent,
            _ if watches => Class::Alone,
            [Call { method: Method::Inspect(Inspection::ReadGroup), .. }] => Class::Pop,
            [_, _, ..] if !self.options.is_divisible => Class::Alone,
            calls if calls.iter().all(Call::pops_one) => Class::Pop,
            calls if calls.iter().any(Call::is_inspected_move) => Class::Move,
            _ => Class::Alone,
        };
    }

    /// Every command on a copied key runs on the gateway, so its other keys are copied too unless
    /// it can be split.
    fn choose_copies(&mut self) {
        let Request { calls, keys, copied, locks, .. } = self;
        let ids = |call: &Call| keys[call.keys.clone()].iter().map(|key| key.id);
        let mut written = BTreeSet::new();
        for call in calls.iter_mut() {
            let must_copy = match call.method {
                // An inspection sees the keys as they were before the transaction.
                Method::Inspect(_) => ids(call).any(|id| written.contains(&id)),
                // Every replica would have to run it.
                _ if call.command.spec.is_superlinear && !call.command.is_write() => {
                    ids(call).any(|id| locks.has(id, Mode::Exclusive))
                }
                _ => false,
            };
            if must_copy || call.method == Method::Copy {
                call.method = Method::Copy;
                copied.extend(ids(call));
            }
            written.extend(ids(call).filter(|_| call.command.is_write()));
        }
        // A long chain of such commands is not followed one pass at a time.
        for pass in 0.. {
            let count = copied.len();
            for call in calls.iter_mut().filter(|it| !matches!(it.method, Method::Split(_))) {
                if pass > 8 && call.keys.len() > 1 || ids(call).any(|id| copied.contains(&id)) {
                    call.method = Method::Copy;
                    copied.extend(ids(call));
                }
            }
            if copied.len() == count {
                return;
            }
        }
    }
}

/// The memory for an undeclared key, without its value. The request, the job, the steps and the leader
/// each have its name.
pub(super) fn name_cost_bytes(name: &[u8]) -> usize {
    256 + 8 * name.len()
}

impl Key {
    #[inline]
    pub(super) fn new(db: u16, name: &[u8], topology: &Topology) -> Result<Self, Refusal> {
        let slot = topology.colocation().slot_of(db, name);
        let shard = topology.shard_of(slot).ok_or(Refusal::Unassigned)?.id;
        Ok(Key {
            db,
            index: 0,
            id: lock_id(slot, name),
            shard,
            mode: Mode::Shared,
            may_change: false,
        })
    }
}

impl Call {
    /// Whether it moves one element between two lists, on one shard or across shards.
    fn is_move(&self, args: &Args<'_>) -> bool {
        let declared = || method::declared(self.command, args, self.keys.len());
        self.is_inspected_move()
            || self.is_mergeable()
                && matches!(declared(), Method::Inspect(Inspection::MoveElement { .. }))
    }

    fn pops_one(&self) -> bool {
        self.method == Method::Inspect(Inspection::Pop { has_count: false })
    }

    fn is_inspected_move(&self) -> bool {
        matches!(self.method, Method::Inspect(Inspection::MoveElement { .. }))
    }

    fn is_mergeable(&self) -> bool {
        let spec = &self.command.spec;
        matches!(self.method, Method::Whole | Method::Split(_) | Method::Publish)
            && !(spec.is_superlinear || matches!(spec.growth, MemoryGrowth::Unbounded))
    }
}
