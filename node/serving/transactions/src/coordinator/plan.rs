//! Turns the requests of one attempt into reads and parts, and their results into replies.
//!
//! Each [`Place`] runs a list of commands and returns their replies in order, so a reply is found by
//! taking the next one. The reads of a shard are, in this order: the copies, the conditions, the
//! inspections, and the clients' own reads of keys that the transaction does not write.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quoris_engine::CommandError;
use quoris_engine::commands::{copies, streams};
use quoris_engine::error::WRONG_TYPE;
use quoris_engine::spec::{FindKeys, Group};
use quoris_engine::transactions::{Change, CommandList, CopiedKey, Fallback, UndeclaredKey};
use quoris_resp::encoded::{body, bulk, elements, integer, is_error, is_null};
use quoris_resp::{Protocol, Writer, encode_command, split_reply};
use quoris_topology::ShardId;

use super::method::{Inspection, Merge, Method};
use super::request::{CallView, Class, Key, Options, Request};
use crate::ClientId;
use crate::locks::{LockId, LockSet, LockedKey, Mode};

/// The room that a reply initially has for each key.
const SHORT_REPLY_BYTES: usize = 16;

/// The buffers of a plan are sized in advance for at most this many bytes of commands.
const RESERVED_BYTES_MAX: usize = 64 << 10;

/// A value with more bytes of memory stays on its shard, unless a command needs all of it.
pub(super) const COPY_BYTES_MAX: &[u8] = b"16384";

/// Commands that the caller must run in a [`Scratch`](quoris_engine::transactions::Scratch).
pub struct CopyJob {
    pub keys: Vec<CopiedKey<Bytes>>,
    /// In the order in which they run.
    pub units: Vec<CopyUnit>,
    /// The latest time of the grants.
    pub time_ms: u64,
    /// The newest version of the function libraries on the shards, if all have reported theirs.
    pub function_version: Option<u64>,
    /// It may end with [`CopyError::NeedsKeys`], instead of locking the undeclared keys of each script
    /// in a round trip of its own.
    pub may_scout: bool,
}

/// The commands of one unit that run on copies.
pub struct CopyUnit {
    pub client: ClientId,
    /// Its index among the units of its request.
    pub index: usize,
    /// A [`CommandList`].
    pub commands: Vec<u8>,
    /// Whether its client can also send it separately.
    pub fallback: Fallback,
}

/// Why a [`CopyJob`] has no result.
#[derive(Debug)]
pub enum CopyError {
    /// The gateway cannot run it now, or lacks something for a unit that it may decline.
    Declined,
    /// The client's request needs the whole values of the keys at these indexes.
    NeedsCopies(ClientId, Vec<usize>),
    /// The scripts of these clients are likely to access these keys.
    NeedsKeys(Vec<(ClientId, UndeclaredKey)>),
    /// The script of a unit was killed, or has exceeded its time limit.
    Stopped { client: ClientId, unit: usize, error: CommandError },
    /// The units together have exceeded a limit.
    Rejected(CommandError),
}

/// The result of a [`CopyJob`].
pub struct CopyResult {
    pub replies: Vec<u8>,
    pub changes: Vec<Change>,
    /// See [`Scratch::allows_oom`](quoris_engine::transactions::Scratch::allows_oom).
    pub allows_oom: bool,
}

/// Where a command runs. Shards are indexes into [`Plan::shards`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Reads(usize),
    Part(usize),
    Gateway,
}

/// The commands of one place, and later the replies that have yet to be used.
#[derive(Default)]
pub(super) struct Exchange {
    pub(super) commands: CommandList,
    pub(super) replies: Bytes,
    offset: usize,
}

impl Exchange {
    /// Returns nothing if the replies were lost.
    #[inline]
    fn next(&mut self) -> &[u8] {
        let (reply, _) = split_reply(&self.replies[self.offset..]).unwrap_or_default();
        self.offset += reply.len();
        reply
    }

    fn next_shared(&mut self) -> Bytes {
        let len = self.next().len();
        self.replies.slice(self.offset - len..self.offset)
    }
}

pub(super) struct ShardPlan {
    pub(super) id: ShardId,
    /// Encoded [`LockedKey`]s.
    pub(super) keys: Vec<u8>,
    pub(super) reads: Exchange,
    pub(super) part: Exchange,
    pub(super) is_writer: bool,
    pub(super) growth_bytes: i64,
}

impl ShardPlan {
    pub(super) fn new(id: ShardId) -> Self {
        let (keys, reads, part) = Default::default();
        ShardPlan { id, keys, reads, part, is_writer: false, growth_bytes: 0 }
    }
}

/// Where a key of the [`CopyJob`] belongs.
pub(super) struct CopyOrigin {
    pub(super) shard: usize,
    pub(super) db: u16,
    pub(super) id: LockId,
    /// Zero unless its value has stayed there.
    pub(super) remote_bytes: usize,
}

/// How the reply to a call is obtained.
enum Answer {
    From(Place),
    Merged(Merge, Vec<Place>),
    Fixed(Bytes),
}

/// The reply to a blocking command that stays blocked.
const NOTHING: Answer = Answer::Fixed(Bytes::from_static(b"*-1\r\n"));

/// Why the conditions of `EXEC` prevent it.
pub(super) enum Unmet {
    False,
    WrongType,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Plan {
    /// In the order of their IDs, followed by those that scripts have added.
    pub(super) shards: Vec<ShardPlan>,
    pub(super) locks: LockSet,
    pub(super) home: Option<usize>,
    pub(super) publishes: bool,
    pub(super) allows_oom: bool,
    /// A blocked client has ignored a value of another type.
    pub(super) has_found_other_type: bool,
    /// Blocking stream reads with the IDs that they have resolved.
    pub(super) rewritten: BTreeMap<ClientId, Vec<u8>>,
    /// How many calls of each run of pops are executed.
    pub(super) run_lens: BTreeMap<ClientId, usize>,
    gateway: Exchange,
    has_gateway_commands: bool,
    pub(super) copies: Vec<CopyOrigin>,
    /// The elements that earlier calls take from each key.
    taken: BTreeMap<(u16, Vec<u8>), i64>,
    /// One per call.
    answers: std::collections::VecDeque<Answer>,
}

impl Plan {
    /// Computes the keys and the reads. With `is_exclusive`, no lock is shared.
    pub(super) fn new(requests: &[Request], shards: &[ShardId], is_exclusive: bool) -> Self {
        let locks = match requests {
            [request] => request.locks.clone(),
            _ => requests.iter().flat_map(Request::key_locks).collect(),
        };
        let mut plan = Plan {
            shards: shards.iter().copied().map(ShardPlan::new).collect(),
            locks,
            ..Plan::default()
        };
        plan.reserve(requests);
        let whole: BTreeSet<_> = requests.iter().flat_map(|it| &it.whole_copies).collect();
        for ((db, name), key) in copied_keys(requests) {
            plan.copies.push(CopyOrigin {
                shard: plan.shard_of(key),
                db,
                id: key.id,
                remote_bytes: 0,
            });
            let load = [copies::LOAD.spec.name.as_bytes(), name, COPY_BYTES_MAX];
            plan.ask(key, &load[..if whole.contains(&key.id) { 2 } else { 3 }]);
        }
        for ((_, name), key) in requests.iter().flat_map(|it| &it.undeclared) {
            plan.lock(key, name, is_exclusive);
        }
        // A request with conditions is alone.
        for it in &requests[0].conditions {
            plan.ask(&it.key, &[if it.value.is_some() { b"GET" } else { b"EXISTS" }, &it.name]);
            plan.lock(&it.key, &it.name, is_exclusive);
        }
        let mut move_counts = BTreeMap::new();
        for request in requests {
            let position = if request.class == Class::Move {
                *move_counts.entry(request.keys[0].id).and_modify(|it| *it += 1).or_insert(0)
            } else {
                0
            };
            request.calls().for_each(|view| plan.ask_inspection(view, position));
        }
        for request in requests {
            for view in request.calls() {
                let answer = plan.distribute(request, view, /* is_locked */ false);
                let is_in_part = matches!(answer, Some(Answer::From(Place::Part(_))));
                for key in view.keys {
                    plan.lock(key, view.args.get(key.index), is_exclusive || is_in_part);
                }
            }
        }
        plan
    }

    /// Makes room for the usual plan, in which the keys are spread evenly.
    fn reserve(&mut self, requests: &[Request]) {
        let bytes = requests.iter().map(Request::size_bytes).sum::<usize>().min(RESERVED_BYTES_MAX);
        let (share, writes) = (bytes * 3 / 2 / self.shards.len().max(1), requests[0].writes());
        for shard in &mut self.shards {
            shard.keys.reserve(share / 2);
            let exchange = if writes { &mut shard.part } else { &mut shard.reads };
            exchange.commands.reserve(share);
        }
        self.answers.reserve(requests.iter().map(Request::unit_count).sum());
    }

    /// Computes the parts from the replies to the reads, except what the returned job adds.
    /// `grant_times_ms` are those of the grants.
    pub(super) fn compute(
        &mut self,
        requests: &[Request],
        grant_times_ms: &[u64],
    ) -> Result<Option<CopyJob>, Unmet> {
        let copy = |(index, ((db, name), key)): (usize, ((u16, &[u8]), &Key))| {
            let (reply, shard) = (self.inspected(key), self.shard_of(key));
            let (name, copy) = (Bytes::copy_from_slice(name), reply.slice_ref(bulk(&reply)));
            let remote_bytes = integer(&reply).map(|bytes| bytes as usize);
            self.copies[index].remote_bytes = remote_bytes.unwrap_or(0);
            let (may_change, time_ms) = (key.may_change, grant_times_ms[shard]);
            CopiedKey { db, name, copy, remote_bytes, may_change, shard, time_ms }
        };
        let keys = copied_keys(requests).into_iter().enumerate().map(copy).collect();
        let mut all_hold = true;
        for condition in &requests[0].conditions {
            let reply = self.inspected(&condition.key);
            let is_true = match &condition.value {
                _ if is_error(&reply) => return Err(Unmet::WrongType),
                Some(value) => !is_null(&reply) && bulk(&reply) == value,
                None => integer(&reply) == Some(1),
            };
            all_hold &= is_true == condition.is_expected;
        }
        if !all_hold {
            return Err(Unmet::False);
        }
        let mut units = Vec::new();
        for request in requests {
            if request.options.is_pop_run {
                self.plan_pops(request);
                continue;
            }
            let (mut calls, Options { client, is_divisible, .. }) =
                (request.calls(), &request.options);
            let fallback = match is_divisible {
                false => Fallback::None,
                true if request.spans_shards() => Fallback::Possible,
                true => Fallback::Preferred,
            };
            for (index, unit) in request.units.iter().enumerate() {
                for view in calls.by_ref().take(unit.unwrap_or(1)) {
                    self.resolve_stream_ids(view);
                    let answer = match view.call.method {
                        Method::Inspect(inspection) => Some(self.inspect(inspection, view)),
                        _ => self.distribute(request, view, /* is_locked */ true),
                    };
                    self.answers.extend(answer);
                }
                let commands = std::mem::take(&mut self.gateway.commands).into_bytes();
                if !commands.is_empty() {
                    units.push(CopyUnit { client: *client, index, commands, fallback });
                }
            }
        }
        let time_ms = grant_times_ms.iter().copied().max().unwrap_or(0);
        let may_scout = !requests[0].retry.is_scouted;
        let job = CopyJob { keys, units, time_ms, function_version: None, may_scout };
        Ok(self.has_gateway_commands.then_some(job))
    }

    /// Adds the calls of a [run of pops](Options::is_pop_run), up to the first that would block or fail.
    fn plan_pops(&mut self, request: &Request) {
        let (mut calls, earlier_count) = (request.calls(), self.answers.len());
        for view in calls.by_ref() {
            let Method::Inspect(inspection) = view.call.method else {
                unreachable!("a run of pops has only inspections")
            };
            match self.inspect(inspection, view) {
                Answer::Fixed(reply) if is_null(&reply) => break,
                answer => self.answers.push_back(answer),
            }
        }
        calls.flat_map(|view| view.keys).for_each(|key| drop(self.inspected(key)));
        self.run_lens.insert(request.options.client, self.answers.len() - earlier_count);
    }

    /// Appends the changes to the parts. No other command of a part concerns their keys.
    pub(super) fn add_changes(&mut self, result: CopyResult) {
        (self.gateway.replies, self.allows_oom) = (result.replies.into(), result.allows_oom);
        for Change { key, command, growth_bytes } in result.changes {
            let origin = key.map(|key| &self.copies[key]);
            let (shard, db) = origin.map_or((self.home.unwrap_or(0), 0), |it| (it.shard, it.db));
            self.publishes |= key.is_none();
            self.shards[shard].growth_bytes += growth_bytes;
            self.commands(Place::Part(shard)).next(db, Protocol::Resp2).extend(command);
        }
    }

    /// Returns the replies to the next request, one per unit, or `None` if some were lost.
    pub(super) fn replies(&mut self, request: &Request) -> Option<Vec<u8>> {
        let mut out = Vec::with_capacity(request.keys.len() * SHORT_REPLY_BYTES);
        let (mut is_complete, mut calls) = (true, request.calls());
        for unit in &request.units {
            unit.inspect(|count| Writer::new(&mut out, Protocol::Resp2).array(*count));
            for view in calls.by_ref().take(unit.unwrap_or(1)) {
                let start = out.len();
                match self.answers.pop_front().expect("each call has an answer") {
                    Answer::From(place) => out.extend_from_slice(self.exchange(place).next()),
                    Answer::Fixed(reply) => out.extend_from_slice(&reply),
                    Answer::Merged(merge, places) => {
                        self.merge(request, view, merge, &places, &mut out)
                    }
                }
                is_complete &= out.len() > start;
            }
        }
        is_complete.then_some(out)
    }

    pub(super) fn has_answers(&self) -> bool {
        !self.answers.is_empty()
    }

    fn merge(
        &mut self,
        request: &Request,
        view: CallView<'_>,
        merge: Merge,
        places: &[Place],
        out: &mut Vec<u8>,
    ) {
        let replies: Vec<_> = places.iter().map(|it| self.exchange(*it).next_shared()).collect();
        let mut out = Writer::new(out, view.options.protocol);
        // As in Redis, a key of another type fails a blocked `XREAD` only once it is served.
        if view.options.has_blocked
            && view.call.method == Method::Split(Merge::Streams)
            && replies.iter().all(|it| is_null(it) || it.starts_with(b"-WRONGTYPE"))
        {
            return out.null_array();
        }
        if let Some(failure) = replies.iter().find(|it| it.is_empty() || is_error(it)) {
            return out.raw(failure);
        }
        match merge {
            Merge::First => out.raw(&replies[0]),
            Merge::Sum => out.integer(replies.iter().filter_map(|it| integer(it)).sum()),
            Merge::ByKey => {
                let mut elements: Vec<_> = replies.iter().map(|it| body(it)).collect();
                out.array(view.keys.len());
                for place in view.keys.iter().map(|key| self.place_of(request, key)) {
                    let index =
                        places.iter().position(|it| *it == place).expect("it has a command");
                    let (element, rest) = split_reply(elements[index]).unwrap_or_default();
                    elements[index] = rest;
                    out.raw(element);
                }
            }
            Merge::Streams => streams::merge_stream_replies(&replies, &mut out),
        }
    }

    /// Adds the commands of a call without an inspection: its reads before the keys are locked, and
    /// the others afterwards.
    #[inline]
    fn distribute(
        &mut self,
        request: &Request,
        view: CallView<'_>,
        is_locked: bool,
    ) -> Option<Answer> {
        let is_due = |place| matches!(place, Place::Reads(_)) != is_locked;
        let mut places = view.keys.iter().map(|key| self.place_of(request, key));
        let place = match view.call.method {
            Method::Inspect(_) => return None,
            Method::Split(merge) => {
                let places: Vec<_> = places.collect();
                return Some(self.split(view, merge, &places, is_due));
            }
            Method::Copy => Place::Gateway,
            // It must not overtake the messages of a script.
            Method::Publish if self.has_gateway_commands => Place::Gateway,
            Method::Publish => {
                self.publishes = true;
                Place::Part(self.home.unwrap_or(0))
            }
            Method::Whole => {
                let first = places.next()?;
                places.find(|it| matches!(it, Place::Part(_))).unwrap_or(first)
            }
        };
        if is_due(place) {
            self.buffer(place, view).extend_from_slice(view.encoded);
        }
        Some(Answer::From(place))
    }

    /// Adds one command per place, or for streams per key. `places` has that of each key.
    fn split(
        &mut self,
        view: CallView<'_>,
        merge: Merge,
        places: &[Place],
        is_due: impl Fn(Place) -> bool,
    ) -> Answer {
        let mut groups: Vec<(Place, Vec<usize>)> = Vec::new();
        for (key, place) in view.keys.iter().zip(places) {
            let mut candidates = groups.iter_mut().take_while(|_| merge != Merge::Streams);
            match candidates.find(|group| group.0 == *place) {
                Some((_, indexes)) => indexes.push(key.index),
                None => groups.push((*place, vec![key.index])),
            }
        }
        for (place, indexes) in groups.iter().filter(|group| is_due(group.0)) {
            encode_for_keys(view, indexes, self.buffer(*place, view));
        }
        Answer::Merged(merge, groups.into_iter().map(|group| group.0).collect())
    }

    /// Adds the reads that a call needs. Requests with equal moves have preceded it `position` times.
    #[inline]
    fn ask_inspection(&mut self, view: CallView<'_>, position: usize) {
        let CallView { call, args, keys, .. } = view;
        for key in relative_stream_ids(view) {
            self.ask(key, &[b"XINFO", b"STREAM", args.get(key.index)]);
        }
        let Method::Inspect(inspection) = call.method else { return };
        for key in keys {
            let name = args.get(key.index);
            match inspection {
                Inspection::MoveElement { from_left, .. } if key.index == 1 => {
                    let index = if from_left { position as i64 } else { -1 - position as i64 };
                    self.ask(key, &[b"LINDEX", name, index.to_string().as_bytes()]);
                }
                Inspection::Pop { .. } if call.command.spec.group == Group::SortedSet => {
                    self.ask(key, &[b"ZCARD", name]);
                }
                Inspection::Pop { .. } | Inspection::MoveElement { .. } => {
                    self.ask(key, &[b"LLEN", name])
                }
                Inspection::MoveMember => {
                    self.ask(key, &[b"SCARD", name]);
                    self.ask(key, &[b"SISMEMBER", name, args.get(3)]);
                }
                Inspection::SetIf { .. } => self.ask(key, &[b"EXISTS", name]),
                Inspection::ReadGroup => {
                    let names = streams::parse_stream_read(&args).and_then(|it| it.group);
                    self.ask(
                        key,
                        &[b"XPENDING", name, names.unwrap_or_default().0, b"-", b"+", b"0"],
                    );
                    // The leader answers it only if it finds nothing.
                    let reads = self.commands(Place::Reads(self.shard_of(key)));
                    encode_for_keys(view, &[key.index], reads.next(key.db, Protocol::Resp2));
                }
            }
        }
    }

    /// Adds the commands that follow from an inspection. If one key makes the call fail, the call
    /// runs for that key alone, so the ordinary handler checks the arguments and writes the reply.
    fn inspect(&mut self, inspection: Inspection, view: CallView<'_>) -> Answer {
        let CallView { args, keys, options, .. } = view;
        let replies_per_key =
            1 + usize::from(matches!(inspection, Inspection::MoveMember | Inspection::ReadGroup));
        let asked = keys.iter().flat_map(|key| std::iter::repeat_n(key, replies_per_key));
        let found: Vec<_> = asked.map(|key| self.inspected(key)).collect();
        let places: Vec<_> = keys.iter().map(|key| Place::Part(self.shard_of(key))).collect();
        self.has_found_other_type |= options.has_blocked && found.iter().any(|it| is_error(it));
        // An earlier pop may delete the key that has another type now.
        if options.is_pop_run && found.iter().any(|it| is_error(it)) {
            return NOTHING;
        }
        let only_key = match inspection {
            Inspection::Pop { .. } => {
                let name = |at: usize| (keys[at].db, args.get(keys[at].index).to_vec());
                let taken = |at| self.taken.get(&name(at)).copied().unwrap_or(0);
                let ready = (0..keys.len()).find(|at| integer(&found[*at]) > Some(taken(*at)));
                // As in Redis, a key of another type fails a blocked client only once it is served.
                if ready.is_none() && options.has_blocked {
                    return NOTHING;
                }
                let first = ready.into_iter().chain(found.iter().position(|it| is_error(it))).min();
                if first.is_none() {
                    return fixed(view, |mut it| it.null_array());
                }
                if let Some(at) = ready.filter(|_| ready == first) {
                    *self.taken.entry(name(at)).or_default() += 1;
                }
                first
            }
            Inspection::MoveElement { from_left, to_left } => {
                let pop: &[u8] = if from_left { b"LPOP" } else { b"RPOP" };
                let push: &[u8] = if to_left { b"LPUSH" } else { b"RPUSH" };
                return match (&found[0], &found[1]) {
                    (element, _) if is_error(element) && options.has_blocked => NOTHING,
                    (element, _) if is_null(element) => fixed(view, |mut it| it.null()),
                    (error, _) | (_, error) if is_error(error) => Answer::Fixed(error.clone()),
                    _ if places[0] == places[1] => {
                        self.buffer(places[0], view).extend_from_slice(view.encoded);
                        Answer::From(places[0])
                    }
                    (element, _) => self.transfer(
                        view,
                        places,
                        &[pop, &args[1]],
                        &[push, &args[2], bulk(element)],
                    ),
                };
            }
            Inspection::MoveMember => {
                return match [0, 1, 2].map(|at| integer(&found[at])) {
                    [Some(0), ..] | [_, Some(0), Some(_)] => fixed(view, |mut it| it.integer(0)),
                    [None, ..] | [.., None] => fixed(view, |mut it| it.error(WRONG_TYPE.as_str())),
                    _ => self.transfer(
                        view,
                        places,
                        &[b"SREM", &args[1], &args[3]],
                        &[b"SADD", &args[2], &args[3]],
                    ),
                };
            }
            Inspection::SetIf { exists } => {
                found.iter().position(|it| (integer(it) == Some(1)) != exists)
            }
            Inspection::ReadGroup => {
                let has_valid_id =
                    |at: usize| streams::is_group_position(args.get(keys[at].index + keys.len()));
                let failing =
                    (0..keys.len()).find(|at| is_error(&found[2 * at]) || !has_valid_id(*at));
                if failing.is_none() {
                    let ready = (0..keys.len()).filter(|at| !is_null(&found[2 * at + 1]));
                    let read = |at: usize| {
                        encode_for_keys(view, &[keys[at].index], self.buffer(places[at], view));
                        places[at]
                    };
                    return Answer::Merged(Merge::Streams, ready.map(read).collect());
                }
                failing
            }
        };
        let Some(at) = only_key else { return self.split(view, Merge::First, &places, |_| true) };
        encode_for_keys(view, &[keys[at].index], self.buffer(places[at], view));
        Answer::From(places[at])
    }

    /// Adds the two halves of a move, whose reply is that of the removal.
    fn transfer(
        &mut self,
        view: CallView<'_>,
        places: Vec<Place>,
        remove: &[&[u8]],
        add: &[&[u8]],
    ) -> Answer {
        encode_command(self.buffer(places[0], view), remove.iter().copied());
        encode_command(self.buffer(places[1], view), add.iter().copied());
        Answer::Merged(Merge::First, places)
    }

    /// Replaces `$` and `+` for the later attempts of a blocking `XREAD`.
    #[inline]
    fn resolve_stream_ids(&mut self, view: CallView<'_>) {
        let infos: Vec<_> = relative_stream_ids(view).map(|it| (it, self.inspected(it))).collect();
        if infos.is_empty() {
            return;
        }
        let mut args: Vec<_> = view.args.from(0).collect();
        for (key, info) in &infos {
            let mut rest = elements(info).map(bulk).skip_while(|it| *it != b"last-generated-id");
            args[key.index + view.keys.len()] = rest.nth(1).unwrap_or(b"0-0");
        }
        encode_command(self.rewritten.entry(view.options.client).or_default(), args.into_iter());
    }

    #[inline]
    fn shard_of(&self, key: &Key) -> usize {
        self.shards.iter().position(|it| it.id == key.shard).expect("the plan has all shards")
    }

    #[inline]
    fn place_of(&self, request: &Request, key: &Key) -> Place {
        if request.copied.contains(&key.id) {
            Place::Gateway
        } else if key.mode == Mode::Exclusive || self.locks.has(key.id, Mode::Exclusive) {
            Place::Part(self.shard_of(key))
        } else {
            Place::Reads(self.shard_of(key))
        }
    }

    #[inline]
    fn lock(&mut self, key: &Key, name: &[u8], is_exclusive: bool) {
        let (shard, mode) =
            (self.shard_of(key), if is_exclusive { Mode::Exclusive } else { key.mode });
        LockedKey { mode, db: key.db, name }.encode(&mut self.shards[shard].keys);
    }

    fn ask(&mut self, key: &Key, command: &[&[u8]]) {
        let reads = self.commands(Place::Reads(self.shard_of(key)));
        encode_command(reads.next(key.db, Protocol::Resp2), command.iter().copied());
    }

    fn inspected(&mut self, key: &Key) -> Bytes {
        self.exchange(Place::Reads(self.shard_of(key))).next_shared()
    }

    #[inline]
    fn buffer(&mut self, place: Place, view: CallView<'_>) -> &mut Vec<u8> {
        self.commands(place).next(view.call.db, view.options.protocol)
    }

    #[inline]
    fn commands(&mut self, place: Place) -> &mut CommandList {
        if let Place::Part(shard) = place {
            self.home.get_or_insert(shard);
            self.shards[shard].is_writer = true;
        }
        self.has_gateway_commands |= place == Place::Gateway;
        &mut self.exchange(place).commands
    }

    #[inline]
    fn exchange(&mut self, place: Place) -> &mut Exchange {
        match place {
            Place::Reads(shard) => &mut self.shards[shard].reads,
            Place::Part(shard) => &mut self.shards[shard].part,
            Place::Gateway => &mut self.gateway,
        }
    }
}

/// The distinct copied keys by database and name, each with a use that may change it if it has one.
fn copied_keys(requests: &[Request]) -> BTreeMap<(u16, &[u8]), &Key> {
    let mut copied = BTreeMap::new();
    for request in requests.iter().filter(|it| !it.copied.is_empty()) {
        let keys = request.keys.iter().chain(request.undeclared.values());
        for (name, key) in request.key_names().zip(keys) {
            if request.copied.contains(&key.id) {
                let entry = copied.entry(name).or_insert(key);
                *entry = if key.may_change { key } else { entry };
            }
        }
    }
    copied
}

/// The keys of a blocking `XREAD` whose IDs depend on the end of the stream.
#[inline]
fn relative_stream_ids(view: CallView<'_>) -> impl Iterator<Item = &Key> {
    let CallView { call, options, args, keys, .. } = view;
    let applies = options.blocks_since.is_some() && call.method == Method::Split(Merge::Streams);
    let is_relative = move |key: &&Key| matches!(args.get(key.index + keys.len()), b"$" | b"+");
    keys.iter().take_while(move |_| applies).filter(is_relative)
}

/// Appends the command with only the keys at these argument indexes.
fn encode_for_keys(
    CallView { call, args, keys, .. }: CallView<'_>,
    indexes: &[usize],
    out: &mut Vec<u8>,
) {
    let (spec, count) = (&call.command.spec, indexes.len().to_string());
    let find = spec.key_specs[0].expect("it has keys").find;
    let (FindKeys::Range { step, .. } | FindKeys::Count { step, .. }) = find;
    let mut words: Vec<_> = args.range(0..keys[0].index).collect();
    if let FindKeys::Count { .. } = find {
        words[keys[0].index - 1] = count.as_bytes();
    }
    words.extend(indexes.iter().flat_map(|index| args.range(*index..index + step)));
    match spec.group {
        Group::Stream => words.extend(indexes.iter().map(|index| args.get(index + keys.len()))),
        _ => words.extend(args.from(keys[0].index + keys.len() * step)),
    }
    encode_command(out, words.into_iter());
}

fn fixed(view: CallView<'_>, write: impl FnOnce(Writer<'_>)) -> Answer {
    let mut reply = Vec::new();
    write(Writer::new(&mut reply, view.options.protocol));
    Answer::Fixed(reply.into())
}
