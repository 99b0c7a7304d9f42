//! Splits a command of a standalone client into one part per shard, and merges the replies.
//!
//! The parts of a *round* are sent in parallel. What a shard has not executed is left to the next round,
//! which uses the topology at that time, so a migration neither skips nor repeats a key. After a
//! colocation rule has moved keys, a command for all slots starts again.
//!
//! The size of the reply to `KEYS` can be estimated only from its first parts. While memory
//! is short, a large one then needs a reservation. If none is available, the command discards its
//! parts, waits for one, and starts again. Commands that wait thus hold no memory, and cannot deadlock.

use std::collections::BTreeMap;

pub use quoris_engine::spec::ShardMerge;
use quoris_engine::{Args, SLOT_COUNT, Slot, SlotSet};
use quoris_resp::encoded::{bulk, elements, integer};
use quoris_resp::{Protocol, Writer, encode_command};
use quoris_topology::{ShardId, Topology};

use super::{Owners, Target};

pub struct Part {
    pub target: Target,
    /// `None` if it is the whole command.
    pub(super) command: Option<Vec<u8>>,
}

/// The next step of a split command.
pub enum Next {
    Parts(Vec<Part>),
    /// The reply to the whole command.
    Done(Vec<u8>),
    /// A slot has no owner.
    Unassigned,
}

/// The keys, slots or shards that a command must visit. `parts` holds those of the latest round.
enum Coverage {
    /// The keys at these argument indexes.
    Keys { remaining: Vec<usize>, parts: Parts<Vec<usize>> },
    /// These slots, starting with the lowest from `first`.
    Slots { first: u16, remaining: SlotSet, parts: Parts<SlotSet> },
    /// All shards, including those without slots. If one is `required`, the others may be skipped.
    Shards { done: Vec<ShardId>, required: Option<ShardId> },
    /// One step of `SCAN`, limited to the consecutive slots of one shard.
    Cursor { first: Slot, last: Slot },
}

/// By shard, or under `None` for slots without an owner.
type Parts<T> = BTreeMap<Option<ShardId>, T>;

/// The combination of the replies so far.
enum Merge {
    /// They are equal.
    Last,
    Sum(i64),
    /// The number of elements so far, and their encodings.
    Concatenate(usize, Vec<u8>),
    /// The elements are 0 or 1, and the result is their conjunction.
    All(Vec<bool>),
    FirstNotNull,
    FirstSuccess,
}

/// The progress of a command that concerns several shards.
pub struct Split {
    coverage: Coverage,
    merge: Merge,
    /// The reply to the latest part, unless it is an array that has been merged.
    reply: Vec<u8>,
    /// That reply ends the command.
    is_final: bool,
    /// The size of the replies so far.
    bytes: usize,
    /// The value of `bytes` at the last estimate.
    estimated_at: usize,
    /// That of the colocation rules in the latest round.
    move_version: u64,
}

impl Split {
    /// Splits a command whose arguments are keys and whose parts have equal replies: `WATCH`.
    pub fn by_key(args: &Args<'_>) -> Self {
        let remaining = (1..args.len()).collect();
        Split::new(Coverage::Keys { remaining, parts: Parts::new() }, Merge::Last)
    }

    /// Splits a command for the owners of all slots. `RANDOMKEY` starts at a slot that depends on
    /// `seed`.
    pub fn by_slot(rule: ShardMerge, first_argument: Option<&[u8]>, seed: u64) -> Self {
        let coverage = if rule == ShardMerge::Cursor {
            // The shard rejects a malformed cursor.
            let first = slot_of_cursor(first_argument.and_then(parse_cursor).unwrap_or(0));
            Coverage::Cursor { first, last: first }
        } else {
            let first = slot_of_cursor(seed).number();
            Coverage::Slots { first, remaining: SlotSet::all(), parts: Parts::new() }
        };
        Split { coverage, ..Split::by_shard(rule) }
    }

    /// Splits a command for all shards.
    pub fn by_shard(rule: ShardMerge) -> Self {
        let merge = match rule {
            ShardMerge::Sum => Merge::Sum(0),
            ShardMerge::Concatenate => Merge::Concatenate(0, Vec::new()),
            ShardMerge::FirstNotNull => Merge::FirstNotNull,
            ShardMerge::AllSucceeded | ShardMerge::Cursor => Merge::Last,
            ShardMerge::OneSucceeded => Merge::FirstSuccess,
            ShardMerge::LogicalAnd => Merge::All(Vec::new()),
        };
        Split::new(Coverage::Shards { done: Vec::new(), required: None }, merge)
    }

    /// Splits a command for all shards whose effect matters only on `shard`.
    pub fn requiring_only(shard: ShardId) -> Self {
        Split::new(Coverage::Shards { done: Vec::new(), required: Some(shard) }, Merge::Last)
    }

    /// Leaves out a shard, or returns false if it is required.
    pub(super) fn skip(&mut self, shard: ShardId) -> bool {
        match &mut self.coverage {
            Coverage::Shards { done, required: Some(required) } if *required != shard => {
                done.push(shard);
                true
            }
            _ => false,
        }
    }

    fn new(coverage: Coverage, merge: Merge) -> Self {
        let reply = Vec::new();
        Split {
            coverage,
            merge,
            reply,
            is_final: false,
            bytes: 0,
            estimated_at: 0,
            move_version: 0,
        }
    }

    /// Whether it is sent to every shard, so that a shard which is removed does not matter.
    pub(super) fn is_broadcast(&self) -> bool {
        matches!(self.coverage, Coverage::Shards { .. })
    }

    /// An upper bound on the memory of the merged replies.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Estimates the size of an incomplete reply, if a part has arrived since the last call.
    pub(super) fn take_estimate(&mut self) -> Option<usize> {
        let has_grown = std::mem::replace(&mut self.estimated_at, self.bytes) < self.bytes;
        let remaining = match (&self.merge, &self.coverage) {
            _ if self.is_final || !has_grown => return None,
            (Merge::Concatenate(..), Coverage::Slots { remaining, .. }) => remaining.len(),
            _ => return None,
        };
        (remaining > 0).then(|| self.bytes * SLOT_COUNT / (SLOT_COUNT - remaining).max(1))
    }

    /// Discards the parts of a read that has an [estimate](Split::take_estimate), and those in flight.
    pub(super) fn restart(&mut self) {
        self.bytes = 0;
        self.merge.reset();
        let Coverage::Slots { remaining, parts, .. } = &mut self.coverage else {
            unreachable!("only KEYS reserves memory")
        };
        (*remaining, *parts) = (SlotSet::all(), Parts::new());
    }

    /// Chooses the next round of the command `args` in database `db`. The parts are valid only on
    /// shards that have exactly the slots of `owners`.
    pub fn next(&mut self, args: &Args<'_>, db: u16, topology: &Topology, owners: &Owners) -> Next {
        if self.is_final {
            return Next::Done(self.final_reply(db, topology));
        }
        let owner = |slot| owners.range_from(slot).0;
        let needs_ownership =
            matches!(self.coverage, Coverage::Slots { .. } | Coverage::Cursor { .. });
        // Any reply can make the other parts unnecessary.
        let is_sequential = matches!(self.merge, Merge::FirstNotNull | Merge::FirstSuccess);
        let round: Vec<_> = match &mut self.coverage {
            Coverage::Keys { remaining, parts } => {
                parts.clear();
                for index in remaining {
                    let shard = owner(topology.colocation().slot_of(db, args.get(*index)));
                    parts.entry(shard).or_default().push(*index);
                }
                parts.iter().map(|(shard, keys)| (*shard, Some(encode_part(args, keys)))).collect()
            }
            Coverage::Slots { remaining, .. } if remaining.is_empty() => Vec::new(),
            Coverage::Slots { first, remaining, parts } => {
                if self.move_version != topology.colocation().move_version {
                    self.move_version = topology.colocation().move_version;
                    self.merge.reset();
                    (*remaining, self.bytes) = (SlotSet::all(), 0);
                }
                parts.clone_from(owners.slots());
                let is_due = |part: &SlotSet| part.iter().any(|slot| remaining.contains(slot));
                // A shard would report keys again that have migrated to it.
                if parts.values().any(|it| is_due(it) && !it.is_subset(remaining))
                    && self.merge.reset()
                {
                    (*remaining, self.bytes) = (SlotSet::all(), 0);
                } else if is_sequential {
                    let next = remaining.first_from(*first).or(remaining.first_from(0));
                    parts.retain(|shard, _| *shard == next.and_then(owner));
                } else {
                    parts.retain(|_, part| is_due(part));
                }
                parts.keys().map(|shard| (*shard, None)).collect()
            }
            Coverage::Shards { done, required } => {
                if required.take_if(|shard| topology.shard(*shard).is_none()).is_some() {
                    // Its data has moved to some other shard.
                    done.clear();
                }
                let due = topology.shards().iter().filter(|it| !done.contains(&it.id));
                due.take(if is_sequential { 1 } else { usize::MAX })
                    .map(|it| (Some(it.id), None))
                    .collect()
            }
            Coverage::Cursor { first, last } => {
                let (shard, range_end) = owners.range_from(*first);
                *last = range_end;
                vec![(shard, None)]
            }
        };
        if round.is_empty() {
            return Next::Done(self.merged_reply());
        }
        let parts = round.into_iter().map(|(shard, command)| {
            Some(Part { target: Target { shard: shard?, needs_ownership }, command })
        });
        parts.collect::<Option<_>>().map_or(Next::Unassigned, Next::Parts)
    }

    /// Records a shard's reply, unless its part has been discarded.
    pub fn on_reply(&mut self, shard: ShardId, reply: &[u8]) {
        let is_error = matches!(reply, [b'-' | b'!', ..]);
        if self.is_final || is_error && self.skip(shard) {
            return;
        }
        match &mut self.coverage {
            Coverage::Keys { remaining, parts, .. } => {
                let Some(part) = parts.remove(&Some(shard)) else { return };
                remaining.retain(|index| part.binary_search(index).is_err());
            }
            Coverage::Slots { remaining, parts, .. } => {
                let Some(part) = parts.remove(&Some(shard)) else { return };
                remaining.remove_all(&part);
            }
            Coverage::Shards { done, .. } => done.push(shard),
            Coverage::Cursor { .. } => {}
        }
        self.bytes += reply.len();
        self.is_final = match self.merge {
            Merge::FirstSuccess => !is_error,
            Merge::FirstNotNull => !matches!(reply, b"$-1\r\n" | b"_\r\n"),
            _ => is_error || matches!(self.coverage, Coverage::Cursor { .. }),
        };
        if self.is_final || !matches!(self.merge, Merge::Concatenate(..)) {
            self.reply = reply.to_vec();
        }
        if self.is_final {
            return;
        }
        match &mut self.merge {
            Merge::Sum(sum) => *sum += integer(reply).unwrap_or(0),
            Merge::Concatenate(count, bytes) => elements(reply).for_each(|element| {
                *count += 1;
                bytes.extend_from_slice(element);
            }),
            Merge::All(all) => {
                all.resize(elements(reply).count(), true);
                all.iter_mut()
                    .zip(elements(reply))
                    .for_each(|(all, it)| *all &= integer(it) == Some(1));
            }
            _ => {}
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

/// Encodes the command with only these keys.
fn encode_part(args: &Args<'_>, keys: &[usize]) -> Vec<u8> {
    let arguments: Vec<_> = [0].iter().chain(keys).map(|it| args.get(*it)).collect();
    let mut command = Vec::new();
    encode_command(&mut command, arguments.into_iter());
    command
}

fn parse_cursor(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.trim().parse().ok()
}

/// A `SCAN` cursor has the slot in its low bits.
fn slot_of_cursor(cursor: u64) -> Slot {
    Slot::new((cursor % SLOT_COUNT as u64) as u16).expect("the remainder is below the slot count")
}
