//! Splits a command of a standalone client into one part per shard, and merges the replies.
//!
//! The parts are sent one after the other. Each is chosen with the topology at that time, so a
//! migration between two parts neither skips nor repeats a key.
//!
//! The size of the reply to `MGET` or `KEYS` can be estimated only from its first parts. While memory
//! is short, a large one then needs a reservation. If none is available, the command discards its
//! parts, waits for one, and starts again. Commands that wait thus hold no memory, and cannot deadlock.

use quoris_engine::{Args, SLOT_COUNT, Slot, SlotSet};
use quoris_resp::{Protocol, Writer, encode_command, parse_i64, split_reply};
use quoris_shard_api::CommandInfo;
use quoris_topology::{ShardId, Topology};
use tokio::sync::OwnedSemaphorePermit;

use crate::registry::{CommandEntry, Scope, ShardMerge};

/// The next part of a command.
pub(crate) struct Part {
    pub(crate) shard: ShardId,
    /// `None` if it is the whole command.
    pub(crate) command: Option<Vec<u8>>,
    /// Its reply is valid only if the shard has the slots that the topology shows.
    pub(crate) needs_ownership: bool,
}

/// The next step of a split command.
pub(crate) enum Next {
    Part(Part),
    /// The reply to the whole command.
    Done(Vec<u8>),
    /// A slot has no owner.
    Unassigned,
}

/// The keys, slots or shards that a command must visit. `part` holds those of the latest part.
enum Coverage {
    /// The keys at these argument indexes, each the first of `width` arguments.
    Keys { width: usize, remaining: Vec<usize>, part: Vec<usize> },
    /// These slots, starting with the lowest from `first`.
    Slots { first: u16, remaining: SlotSet, part: SlotSet },
    /// All shards, including those without slots.
    Shards { done: Vec<ShardId>, part: Option<ShardId> },
    /// One step of `SCAN`, limited to the consecutive slots of one shard.
    Cursor { first: Slot, last: Slot },
}

/// How the replies are combined.
enum Merge {
    /// They are equal.
    Last,
    Sum(i64),
    /// The elements of the reply, by key.
    ByKey(Vec<Vec<u8>>),
    /// The number of elements so far, and their encodings.
    Concatenate(usize, Vec<u8>),
    /// The elements are 0 or 1, and the result is their conjunction.
    All(Vec<bool>),
    FirstNotNull,
    FirstSuccess,
}

/// The progress of a command that concerns several shards.
pub(crate) struct Split {
    coverage: Coverage,
    merge: Merge,
    /// The reply to the latest part, unless it is an array that has been merged.
    reply: Vec<u8>,
    /// That reply ends the command.
    is_final: bool,
    /// The size of the replies so far.
    bytes: usize,
    /// One permit per byte of the estimated reply.
    reservation: Option<OwnedSemaphorePermit>,
}

impl Split {
    /// Splits a command whose keys have different slots. Returns `None` if it must be atomic.
    pub(crate) fn by_key(
        entry: &CommandInfo,
        args: &Args<'_>,
        splits_writes: bool,
    ) -> Option<Self> {
        let (width, merge) = match entry.command.spec.name {
            "mget" => (1, Merge::ByKey(vec![Vec::new(); args.len() - 1])),
            "exists" | "touch" => (1, Merge::Sum(0)),
            "del" | "unlink" if splits_writes => (1, Merge::Sum(0)),
            "mset" if splits_writes && args.len() % 2 == 1 => (2, Merge::Last),
            _ => return None,
        };
        let remaining = (1..args.len()).step_by(width).collect();
        Some(Split::new(Coverage::Keys { width, remaining, part: Vec::new() }, merge))
    }

    /// Splits a command without keys. Returns `None` unless it concerns all shards and can be
    /// split. `RANDOMKEY` starts at a slot that depends on `seed`.
    pub(crate) fn keyless(entry: &CommandEntry, args: &Args<'_>, seed: u64) -> Option<Self> {
        let (Scope::AllSlots(rule) | Scope::AllShards(rule)) = entry.scope else { return None };
        let slots =
            |first| Coverage::Slots { first, remaining: SlotSet::all(), part: SlotSet::default() };
        let coverage = match (entry.scope, rule) {
            (Scope::AllShards(_), _) => Coverage::Shards { done: Vec::new(), part: None },
            (_, ShardMerge::FirstNotNull) => slots(slot_of_cursor(seed).number()),
            (_, ShardMerge::Cursor) => {
                // The shard rejects a malformed cursor.
                let cursor = parse_cursor(&args[1 + usize::from(entry.container.is_some())]);
                let first = slot_of_cursor(cursor.unwrap_or(0));
                Coverage::Cursor { first, last: first }
            }
            _ => slots(0),
        };
        let merge = match rule {
            ShardMerge::Sum => Merge::Sum(0),
            ShardMerge::Concatenate => Merge::Concatenate(0, Vec::new()),
            ShardMerge::FirstNotNull => Merge::FirstNotNull,
            ShardMerge::AllSucceeded | ShardMerge::Cursor => Merge::Last,
            ShardMerge::OneSucceeded => Merge::FirstSuccess,
            ShardMerge::LogicalAnd => Merge::All(vec![true; args.len() - 2]),
        };
        Some(Split::new(coverage, merge))
    }

    fn new(coverage: Coverage, merge: Merge) -> Self {
        Split { coverage, merge, reply: Vec::new(), is_final: false, bytes: 0, reservation: None }
    }

    /// Whether some part has been executed.
    pub(crate) fn has_started(&self) -> bool {
        self.bytes > 0
    }

    /// Whether it is sent to every shard, so that a shard which is removed does not matter.
    pub(crate) fn is_broadcast(&self) -> bool {
        matches!(self.coverage, Coverage::Shards { .. })
    }

    /// An upper bound on the memory of the merged replies.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The bytes to reserve before the next part; 0 if the parts so far are covered.
    pub(crate) fn bytes_to_reserve(&self) -> usize {
        let (total, remaining) = match (&self.merge, &self.coverage) {
            _ if self.is_final || self.bytes <= self.reserved_bytes() => return 0,
            (Merge::ByKey(values), Coverage::Keys { remaining, .. }) => {
                (values.len(), remaining.len())
            }
            (Merge::Concatenate(..), Coverage::Slots { remaining, .. }) => {
                (SLOT_COUNT, remaining.len())
            }
            _ => return 0,
        };
        if remaining == 0 { 0 } else { self.bytes * total / (total - remaining).max(1) }
    }

    pub(crate) fn reserved_bytes(&self) -> usize {
        self.reservation.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    pub(crate) fn set_reservation(&mut self, reservation: Option<OwnedSemaphorePermit>) {
        self.reservation = reservation;
    }

    /// Discards the parts of a read that has [bytes to reserve](Split::bytes_to_reserve).
    pub(crate) fn restart(&mut self) {
        self.bytes = 0;
        self.merge.reset();
        match (&mut self.merge, &mut self.coverage) {
            (Merge::ByKey(values), Coverage::Keys { remaining, .. }) => {
                values.fill_with(Vec::new);
                *remaining = (1..=values.len()).collect();
            }
            (_, Coverage::Slots { remaining, .. }) => *remaining = SlotSet::all(),
            _ => unreachable!("only MGET and KEYS reserve memory"),
        }
    }

    /// Chooses the next part of the command `args` in database `db`.
    pub(crate) fn next(&mut self, args: &Args<'_>, db: u16, topology: &Topology) -> Next {
        if self.is_final {
            return Next::Done(self.final_reply(db, topology));
        }
        let owner = |slot| topology.shard_of(slot).map(|shard| shard.id);
        let (shard, command, needs_ownership) = match &mut self.coverage {
            Coverage::Keys { width, remaining, part } => {
                let Some(first) = remaining.first() else { return Next::Done(self.merged_reply()) };
                let owner_at = |index| owner(topology.colocation().slot_of(db, args.get(index)));
                let shard = owner_at(*first);
                *part = remaining.iter().copied().filter(|it| owner_at(*it) == shard).collect();
                let indexes = part.iter().flat_map(|index| *index..*index + *width);
                let arguments: Vec<_> =
                    [0].into_iter().chain(indexes).map(|it| args.get(it)).collect();
                let mut command = Vec::new();
                encode_command(&mut command, arguments.into_iter());
                (shard, Some(command), false)
            }
            Coverage::Slots { first, remaining, part } => {
                let Some(slot) = remaining.first_from(*first).or(remaining.first_from(0)) else {
                    return Next::Done(self.merged_reply());
                };
                let shard = owner(slot);
                *part = Slot::all().filter(|slot| owner(*slot) == shard).collect();
                // The shard would report keys again that have migrated to it.
                if !part.is_subset(remaining) && self.merge.reset() {
                    (*remaining, self.bytes) = (SlotSet::all(), 0);
                }
                (shard, None, true)
            }
            Coverage::Shards { done, part } => {
                *part = topology.shards().iter().map(|it| it.id).find(|id| !done.contains(id));
                if part.is_none() {
                    return Next::Done(self.merged_reply());
                }
                (*part, None, false)
            }
            Coverage::Cursor { first, last } => {
                let (shard, following) = (owner(*first), Slot::all().skip(first.index()));
                *last = following.take_while(|slot| owner(*slot) == shard).last().unwrap_or(*first);
                (shard, None, true)
            }
        };
        shard.map_or(Next::Unassigned, |shard| Next::Part(Part { shard, command, needs_ownership }))
    }

    /// Records the reply to the latest part.
    pub(crate) fn on_reply(&mut self, reply: &[u8]) {
        self.bytes += reply.len();
        let is_error = matches!(reply, [b'-' | b'!', ..]);
        self.is_final = match self.merge {
            Merge::FirstSuccess => !is_error,
            Merge::FirstNotNull => !matches!(reply, b"$-1\r\n" | b"_\r\n"),
            _ => is_error || matches!(self.coverage, Coverage::Cursor { .. }),
        };
        if self.is_final || !matches!(self.merge, Merge::ByKey(_) | Merge::Concatenate(..)) {
            self.reply = reply.to_vec();
        }
        if self.is_final {
            return;
        }
        match (&mut self.merge, &self.coverage) {
            (Merge::Sum(sum), _) => *sum += integer(reply).unwrap_or(0),
            (Merge::ByKey(values), Coverage::Keys { part, .. }) => {
                part.iter()
                    .zip(elements(reply))
                    .for_each(|(index, it)| values[index - 1] = it.to_vec());
            }
            (Merge::Concatenate(count, bytes), _) => elements(reply).for_each(|element| {
                *count += 1;
                bytes.extend_from_slice(element);
            }),
            (Merge::All(all), _) => {
                all.iter_mut()
                    .zip(elements(reply))
                    .for_each(|(all, it)| *all &= integer(it) == Some(1));
            }
            _ => {}
        }
        match &mut self.coverage {
            Coverage::Keys { remaining, part, .. } => {
                remaining.retain(|index| part.binary_search(index).is_err());
            }
            Coverage::Slots { remaining, part, .. } => remaining.remove_all(part),
            Coverage::Shards { done, part } => done.extend(*part),
            Coverage::Cursor { .. } => {}
        }
    }

    /// Returns the reply after all parts have been executed.
    fn merged_reply(&mut self) -> Vec<u8> {
        let mut output = Vec::with_capacity(self.bytes);
        // These encodings are the same in RESP3.
        let mut reply = Writer::new(&mut output, Protocol::Resp2);
        match &self.merge {
            Merge::Last | Merge::FirstNotNull | Merge::FirstSuccess => reply.raw(&self.reply),
            Merge::Sum(sum) => reply.integer(*sum),
            Merge::ByKey(values) => {
                reply.array(values.len());
                values.iter().for_each(|value| reply.raw(value));
            }
            Merge::Concatenate(count, bytes) => {
                reply.array(*count);
                reply.raw(bytes);
            }
            Merge::All(all) => {
                reply.array(all.len());
                all.iter().for_each(|it| reply.integer((*it).into()));
            }
        }
        output
    }

    /// Returns the reply that has ended the command. A shard continues a `SCAN` in its next range of
    /// slots, so the cursor and the keys are limited to the current one.
    fn final_reply(&mut self, db: u16, topology: &Topology) -> Vec<u8> {
        let reply = std::mem::take(&mut self.reply);
        let Coverage::Cursor { first, last } = self.coverage else { return reply };
        let [cursor, keys] = elements(&reply).collect::<Vec<_>>()[..] else { return reply };
        let cursor =
            parse_cursor(bulk(cursor)).filter(|it| *it != 0 && slot_of_cursor(*it) <= last);
        let cursor = cursor.unwrap_or((last.index() as u64 + 1) % SLOT_COUNT as u64);
        let slot_of = |key| topology.colocation().slot_of(db, bulk(key));
        let keys: Vec<_> =
            elements(keys).filter(|key| (first..=last).contains(&slot_of(key))).collect();
        let mut output = Vec::new();
        let mut writer = Writer::new(&mut output, Protocol::Resp2);
        writer.array(2);
        writer.bulk(cursor.to_string().as_bytes());
        writer.array(keys.len());
        keys.iter().for_each(|key| writer.raw(key));
        output
    }
}

impl Merge {
    /// Discards the result so far if it would be wrong after counting a key twice. Returns whether
    /// it did.
    fn reset(&mut self) -> bool {
        *self = match self {
            Merge::Sum(_) => Merge::Sum(0),
            Merge::Concatenate(..) => Merge::Concatenate(0, Vec::new()),
            _ => return false,
        };
        true
    }
}

fn parse_cursor(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.trim().parse().ok()
}

/// A `SCAN` cursor has the slot in its low bits.
fn slot_of_cursor(cursor: u64) -> Slot {
    Slot::new((cursor % SLOT_COUNT as u64) as u16).expect("the remainder is below the slot count")
}

/// Returns what follows the first line of a reply.
fn body(reply: &[u8]) -> &[u8] {
    reply.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default()
}

fn bulk(reply: &[u8]) -> &[u8] {
    body(reply).strip_suffix(b"\r\n").unwrap_or_default()
}

fn integer(reply: &[u8]) -> Option<i64> {
    parse_i64(reply.strip_prefix(b":")?.strip_suffix(b"\r\n")?)
}

/// Iterates over the encoded elements of an array.
fn elements(reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    let first = split_reply(body(reply));
    std::iter::successors(first, |(_, rest)| split_reply(rest)).map(|(element, _)| element)
}
