//! Bounds on commands whose cost is not proportional to the size of their request.
//!
//! `SETBIT k 4294967295 1` allocates 512 MiB, and `COPY` as much as its source holds. Such a
//! command declares a [`MemoryGrowth`] and is checked twice:
//!
//! 1. Before proposing it, the leader compares an [`Estimate`] with the memory that it has left.
//! 2. When the entry is applied, the handler charges the allocation to the entry's budget before it
//!    changes anything, and fails with `-OOM` if the budget is exhausted. This covers what the
//!    estimate cannot see, such as a source written earlier in the same transaction.
//!
//! Every replica reaches the same decision in step 2. The budget is in the entry (`quoris.budget`),
//! and charges are computed from lengths, never from capacities or the allocator. The budget is an
//! upper bound on the shard's running total of charges, so that entries in flight share it. An
//! entry without a budget is neither limited nor charged.

use alloc::collections::BTreeSet;

use quoris_resp::parse_i64;

use crate::command::{Args, Command};
use crate::context::WriteCx;
use crate::engine::Engine;
use crate::error::{OUT_OF_MEMORY, OUT_OF_RANGE, Result};
use crate::keyspace::{Entry, Keyspace, Value, ValueRef, string_capacity};
use crate::settings::Settings;
use crate::spec::{Group, KeyAccess, ReplySize};
use crate::types::{Element, Encoding, Stream};

/// Approximate bytes that an element occupies in addition to its text.
pub(crate) const LIST_OVERHEAD: usize = 4;
pub(crate) const SET_OVERHEAD: usize = 16;
pub(crate) const SORTED_SET_OVERHEAD: usize = 48;
/// Approximate bytes of a pending entry, a consumer or a group of a stream.
pub(crate) const PENDING_BYTES: usize = 96;

/// Approximate bytes that frame an element in a reply.
const REPLY_OVERHEAD: usize = 16;

/// The smallest budget in bytes, so that a full shard still runs small scripts and lets consumers
/// drain streams.
pub(crate) const BUDGET_MIN: u64 = 256 << 10;

/// The most elements that one command may visit because its arguments repeat: a few seconds of
/// work.
pub(crate) const REPEATED_WORK_MAX: usize = 1 << 25;
/// Requests with at most this many arguments are not checked for repeated sources.
pub(crate) const REPEATED_ARGS_MIN: usize = 16;

/// How the memory that a write allocates relates to its request.
#[derive(Clone, Copy, Debug)]
pub enum MemoryGrowth {
    /// Proportional to the size of the request. The command needs no budget.
    Proportional,
    /// Extends the string at argument 1 to the length returned; `None` if the request is invalid.
    ExtendsString(fn(&Settings, &Args<'_>) -> Option<usize>),
    /// Appends argument 2 to the string at argument 1.
    AppendsToString,
    /// Stores a value as large as its largest source.
    CopiesSource,
    /// Stores or returns a selection from its sources.
    SubsetOfSources,
    /// Returns the elements that it removes: one, or as many as its optional argument 2 says. It
    /// needs a budget only with that argument.
    PoppedElementsInReply,
    /// Known only when the command runs, but bounded by the size of its request and its keys.
    Unknown,
    /// Can be far larger than its request and its keys, through decompression or key patterns.
    Unbounded,
}

impl MemoryGrowth {
    /// Whether the entry that contains this request must have a budget.
    pub fn needs_budget(self, args: &Args<'_>) -> bool {
        match self {
            Self::Proportional => false,
            Self::PoppedElementsInReply => args.len() > 2,
            _ => true,
        }
    }
}

/// The bytes that a write is expected to allocate, judged by the applied state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Estimate {
    /// The write is rejected if this does not fit.
    pub min: u64,
    /// Reserved while the write is in flight, to pace the writes that follow it.
    pub max: u64,
    /// Needed only while the write runs. This must fit into the process, but not into `maxmemory`.
    pub transient: u64,
}

impl Engine {
    /// The running total of bytes charged to budgets. Replicated, and kept in snapshots.
    pub fn charged_bytes(&self) -> u64 {
        self.charged_bytes
    }

    /// The memory used by `key` and its value; 0 if it is missing.
    pub fn key_bytes(&self, db: u16, key: &[u8]) -> usize {
        find_entry(&self.keyspace, db, key).map_or(0, Entry::memory_bytes)
    }

    /// Estimates the size of a reply in bytes from its [`ReplySize`]; 0 if that is unknown.
    pub fn estimate_reply_bytes(&self, db: u16, command: &Command, args: &Args<'_>) -> usize {
        let size = command.spec.reply_size;
        match size {
            ReplySize::Unknown => return 0,
            ReplySize::Values => return args.from(1).map(|key| self.key_bytes(db, key)).sum(),
            _ => {}
        }
        let mut entry = args.prepared_at(1).and_then(|prepared| {
            self.keyspace.try_database(db)?.get(&self.keyspace.prepared_key(args.get(1), prepared))
        });
        if entry.is_none() {
            command.find_key(args, |index, _| {
                entry = self.keyspace.find(db, args.get(index));
                entry.is_some()
            });
        }
        let Some(entry) = entry else { return 0 };
        let len = || match entry.value() {
            ValueRef::String(string) => string.len(),
            _ => visit_cost(entry),
        };
        let count_at = |index| {
            args.try_get(index).and_then(parse_i64).map_or(1, |count| len().min(count as usize))
        };
        let count = match size {
            ReplySize::CountArgument => count_at(2),
            ReplySize::CountOption => {
                args.find_keyword(2, "count").map_or(1, |index| count_at(index + 1))
            }
            ReplySize::Elements => args.len() - 2,
            // With `BYSCORE` or `BYLEX` and `LIMIT`, the bounds are not indexes.
            ReplySize::IndexRange if args.len() > 6 => 0,
            ReplySize::IndexRange => {
                let [first, last] = [2, 3].map(|position| {
                    let (index, len) = (parse_i64(args.get(position)).unwrap_or(0), len() as i64);
                    (if index < 0 { index + len } else { index }).clamp(0, len) as usize
                });
                (last + 1).saturating_sub(first)
            }
            _ => return entry.memory_bytes(),
        };
        entry.memory_bytes() / len().max(1) * count
    }

    /// Approximate bytes that the value of `key` gains if a write converts it from a compact
    /// encoding.
    pub fn conversion_bytes(&self, db: u16, key: &[u8]) -> u64 {
        let count = match find_entry(&self.keyspace, db, key).map(Entry::value) {
            Some(ValueRef::Set(set)) if set.encoding() != Encoding::Hashtable => set.len(),
            Some(ValueRef::Hash(hash)) if hash.is_listpack() => hash.len(),
            Some(ValueRef::SortedSet(set)) if set.is_listpack() => set.len(),
            // A sparse `HyperLogLog` becomes dense at about a quarter of the dense size.
            Some(ValueRef::String(string))
                if string.with_bytes(|it| it.starts_with(b"HYLL\x01")) =>
            {
                return 4 * string.len() as u64;
            }
            _ => 0,
        };
        (count * SORTED_SET_OVERHEAD) as u64
    }

    /// Estimates what a write would allocate beyond the size of its request.
    pub fn estimate_growth(&self, db: u16, command: &Command, args: &Args<'_>) -> Estimate {
        let entry_at_arg = |index| find_entry(&self.keyspace, db, args.get(index));
        let exact = |bytes: usize| Estimate { min: bytes as u64, max: bytes as u64, transient: 0 };
        let string_len = || match entry_at_arg(1).map(Entry::value) {
            None => Some(0),
            Some(ValueRef::String(string)) => Some(string.len()),
            Some(_) => None,
        };
        match command.spec.growth {
            MemoryGrowth::Proportional
            | MemoryGrowth::PoppedElementsInReply
            | MemoryGrowth::Unknown => Estimate::default(),
            MemoryGrowth::ExtendsString(end_offset) => {
                let Some(len) = string_len() else { return Estimate::default() };
                match end_offset(&self.settings, args) {
                    Some(end) if end > len => Estimate {
                        transient: reallocation_bytes(len),
                        ..exact(string_growth_bytes(len, end))
                    },
                    _ => Estimate::default(),
                }
            }
            MemoryGrowth::AppendsToString => {
                let len = string_len().unwrap_or(0);
                let bytes = capacity_growth_bytes(len, len + args.get(2).len());
                Estimate { transient: reallocation_bytes(len), ..exact(bytes) }
            }
            MemoryGrowth::CopiesSource => {
                let sizes =
                    source_key_indexes(command, args).filter_map(entry_at_arg).map(|source| {
                        match source.value() {
                            ValueRef::String(string) => string.len(),
                            _ if command.spec.group == Group::Bitmap => 0,
                            _ => source.memory_bytes(),
                        }
                    });
                exact(sizes.max().unwrap_or(0))
            }
            MemoryGrowth::SubsetOfSources | MemoryGrowth::Unbounded => {
                // The estimate only paces writes, so it must stay cheaper than the command.
                let sampled = source_key_indexes(command, args).take(64).filter_map(entry_at_arg);
                let sizes = sampled.map(Entry::memory_bytes);
                Estimate { max: sizes.sum::<usize>() as u64, ..Estimate::default() }
            }
        }
    }
}

/// The memory needed to move a growing string of `len` bytes to a larger allocation; 0 if that is
/// negligible.
fn reallocation_bytes(len: usize) -> u64 {
    if len > 1 << 20 { (len + len / 8) as u64 } else { 0 }
}

/// The bytes by which the allocation of a string of `old_len` bytes grows with its length. 0 for a
/// short string, whose growth is covered by the overhead that is assumed for each command.
fn capacity_growth_bytes(old_len: usize, len: usize) -> usize {
    if old_len < 1 << 10 {
        0
    } else {
        string_capacity(len).saturating_sub(string_capacity(old_len))
    }
}

/// Like [`capacity_growth_bytes`], but at least the number of bytes added.
fn string_growth_bytes(old_len: usize, len: usize) -> usize {
    capacity_growth_bytes(old_len, len).max(len.saturating_sub(old_len))
}

fn find_entry<'k>(keyspace: &'k Keyspace, db: u16, name: &[u8]) -> Option<&'k Entry> {
    (db < keyspace.database_count()).then(|| keyspace.database(db).get(&keyspace.key(name)))?
}

/// Returns the argument indexes of the keys that a command only reads.
fn source_key_indexes(command: &Command, args: &Args<'_>) -> impl Iterator<Item = usize> {
    let specs = command.spec.key_specs.iter().flatten();
    let read_specs =
        specs.filter(|spec| spec.access.or_default(command.is_write()) == KeyAccess::READ);
    read_specs.filter_map(|spec| spec.locate(args.len(), |index| args.get(index)).ok()).flatten()
}

/// The cost of visiting a whole value, in the units of [`crate::WorkBudget`].
fn visit_cost(entry: &Entry) -> usize {
    match entry.value() {
        ValueRef::String(string) => string.len().div_ceil(64),
        ValueRef::List(list) => list.len(),
        ValueRef::Set(set) => set.len(),
        ValueRef::SortedSet(set) => set.len(),
        ValueRef::Hash(hash) => hash.len(),
        ValueRef::Boxed(boxed) => boxed.0.element_count(),
    }
}

/// Rejects a command that combines values and names the same large source over and over.
///
/// # Errors
/// `ERR value is out of range`.
#[cold]
pub(crate) fn check_repeated_sources(
    keyspace: &Keyspace,
    db: u16,
    command: &Command,
    args: &Args<'_>,
) -> Result {
    use Group::{Bitmap, HyperLogLog, Set, SortedSet, Stream};
    if !matches!(command.spec.group, Bitmap | HyperLogLog | Set | SortedSet | Stream) {
        return Ok(());
    }
    let mut seen = BTreeSet::new();
    let repeated = source_key_indexes(command, args)
        .map(|index| args.get(index))
        .filter(|name| !seen.insert(*name));
    let total: usize =
        repeated.filter_map(|name| find_entry(keyspace, db, name)).map(visit_cost).sum();
    if total > REPEATED_WORK_MAX { Err(OUT_OF_RANGE) } else { Ok(()) }
}

/// Sums the size of a result while it is built, so that building stops at a limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeMeter {
    bytes: usize,
    limit: usize,
}

impl SizeMeter {
    pub(crate) fn new(limit: usize) -> Self {
        SizeMeter { bytes: 0, limit }
    }

    /// Counts bytes; false once the limit is exceeded.
    #[inline]
    pub(crate) fn add(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        self.bytes <= self.limit
    }

    /// Returns the number of bytes counted.
    ///
    /// # Errors
    /// `-OOM` if they exceed the limit.
    pub(crate) fn total(self) -> Result<usize> {
        if self.bytes <= self.limit { Ok(self.bytes) } else { Err(OUT_OF_MEMORY) }
    }
}

impl WriteCx<'_> {
    /// The maximum size in bytes of an element that a payload restores. It is the script memory
    /// limit, unless that is at its maximum, which means that memory is plentiful.
    pub(crate) fn element_bytes_max(&self) -> usize {
        let limit = self.effects.script_memory_limit;
        limit.filter(|bytes| *bytes < crate::scripting::MEMORY_LIMIT_MAX).unwrap_or(usize::MAX)
    }

    /// Bytes left in the entry's budget; `usize::MAX` if it has none.
    pub(crate) fn memory_budget(&self) -> usize {
        self.effects
            .budget
            .map_or(usize::MAX, |remaining| usize::try_from(remaining).unwrap_or(usize::MAX))
    }

    /// Charges bytes that the command is about to store.
    ///
    /// # Errors
    /// `-OOM` if they exceed the budget; nothing is charged then.
    pub(crate) fn charge(&mut self, bytes: usize) -> Result {
        if let Some(remaining) = &mut self.effects.budget {
            *remaining = remaining.checked_sub(bytes as u64).ok_or(OUT_OF_MEMORY)?;
            self.effects.charged += bytes as u64;
        }
        Ok(())
    }

    /// Charges for a string that grows from `old_len` to `len` bytes. With `is_padded`, the request
    /// chooses the length freely instead of containing the new bytes.
    ///
    /// # Errors
    /// `-OOM` if the growth exceeds the budget, or the process cannot hold a copy of the string.
    pub(crate) fn charge_string_growth(
        &mut self,
        old_len: usize,
        len: usize,
        is_padded: bool,
    ) -> Result {
        let bytes = if is_padded {
            string_growth_bytes(old_len, len)
        } else {
            capacity_growth_bytes(old_len, len)
        };
        let (copy_bytes, effects) = (reallocation_bytes(old_len), &*self.effects);
        let total = effects.charged_before + effects.charged + copy_bytes + bytes as u64;
        if len > old_len && copy_bytes > 0 && effects.process_total.is_some_and(|max| total > max) {
            return Err(OUT_OF_MEMORY);
        }
        self.charge(bytes)
    }

    /// Charges for `count` new objects of `bytes` each, such as consumers, that a command without
    /// `DENYOOM` keeps. They may not use the minimum budget, or repeated requests would grow a full
    /// shard without bound.
    ///
    /// # Errors
    /// `-OOM` if they do not fit; nothing is charged then.
    pub(crate) fn charge_retained(&mut self, count: usize, bytes: usize) -> Result {
        if count > 0 && self.effects.is_memory_exhausted {
            return Err(OUT_OF_MEMORY);
        }
        self.charge(count.saturating_mul(bytes + PENDING_BYTES))
    }

    /// Checks state that a snapshot encodes in one piece, such as the script cache, against the
    /// entry's script memory limit. Without a bound, the snapshot could exhaust the process.
    ///
    /// # Errors
    /// `-OOM` if `bytes` exceeds the limit.
    pub(crate) fn check_snapshot_record_size(&self, bytes: usize) -> Result {
        let fits = self.effects.script_memory_limit.is_none_or(|limit| bytes <= limit);
        if fits { Ok(()) } else { Err(OUT_OF_MEMORY) }
    }

    /// Checks that a stream can take another group or consumer called `name`; see
    /// [`WriteCx::check_snapshot_record_size`].
    ///
    /// # Errors
    /// `-OOM` if the names of its groups and consumers would be too large together.
    pub(crate) fn check_stream_name(&self, stream: &Stream, name: &[u8]) -> Result {
        const SHORT_NAME_BYTES: usize = 256;
        let count: usize = stream.groups().map(|(_, group)| 1 + group.consumer_count()).sum();
        // Summing visits every consumer, so it is skipped while short names cannot reach the limit.
        if name.len() <= SHORT_NAME_BYTES
            && self.check_snapshot_record_size(count * SHORT_NAME_BYTES).is_ok()
        {
            return Ok(());
        }
        let bytes = stream.groups().map(|(group_name, group)| {
            group_name.len() + group.consumers().map(|it| it.name().len()).sum::<usize>()
        });
        self.check_snapshot_record_size(bytes.sum::<usize>() + name.len())
    }

    /// Whether a pop of `count` elements must call [`WriteCx::check_pop_fits_budget`] first. A
    /// single element is exempt, and so is an entry without a memory budget.
    pub(crate) fn pop_needs_budget_check(&self, count: usize) -> bool {
        count > 1 && self.effects.budget.is_some()
    }

    /// Checks that elements of these lengths fit into a reply, before they are removed.
    ///
    /// # Errors
    /// `-OOM` if the reply and its spare capacity exceed the budget.
    pub(crate) fn check_pop_fits_budget(&self, lengths: impl Iterator<Item = usize>) -> Result {
        self.check_transient(lengths.map(|len| 2 * (len + REPLY_OVERHEAD)))
    }

    /// Checks memory that the command needs only while it runs, such as its reply.
    ///
    /// # Errors
    /// `-OOM` if the sum of `sizes` exceeds the budget.
    pub(crate) fn check_transient(&self, mut sizes: impl Iterator<Item = usize>) -> Result {
        let mut meter = SizeMeter::new(self.memory_budget());
        let fits = self.effects.budget.is_none() || sizes.all(|bytes| meter.add(bytes));
        if fits { Ok(()) } else { Err(OUT_OF_MEMORY) }
    }
}

/// The length of an element's text.
pub(crate) fn text_len(element: Element<'_>) -> usize {
    element.with_bytes(<[u8]>::len)
}

/// The approximate size of a value in bytes, equal on all replicas. Visits every element.
pub(crate) fn logical_bytes(value: ValueRef<'_>) -> usize {
    match value {
        ValueRef::String(string) => string.len(),
        ValueRef::List(list) => list.iter().map(|element| text_len(element) + LIST_OVERHEAD).sum(),
        ValueRef::Set(set) => set.iter().map(|it| text_len(it) + SET_OVERHEAD).sum(),
        ValueRef::Hash(hash) => {
            let fields = hash.at(0).iter();
            fields.map(|(field, value)| text_len(field) + text_len(value) + SET_OVERHEAD).sum()
        }
        ValueRef::SortedSet(set) => {
            let mut bytes = 0;
            set.ascend(0, set.len(), |member, _| bytes += member.len() + SORTED_SET_OVERHEAD);
            bytes
        }
        ValueRef::Boxed(boxed) => boxed.0.logical_bytes(),
    }
}

/// Whether a collection has an element, or a stream a node, of more than `bytes`.
pub(crate) fn has_longer_element(value: &Value, bytes: usize) -> bool {
    let is_longer = |element| text_len(element) > bytes;
    match value {
        Value::String(_) => false,
        Value::List(list) => list.iter().any(is_longer),
        Value::Set(set) => set.iter().any(is_longer),
        Value::Hash(hash) => {
            hash.at(0).iter().any(|(field, value)| is_longer(field) || is_longer(value))
        }
        Value::SortedSet(set) => {
            set.iter_ranks(0, set.len()).any(|element| element.member().len() > bytes)
        }
        Value::Boxed(boxed) => boxed.0.has_longer_element(bytes),
    }
}
