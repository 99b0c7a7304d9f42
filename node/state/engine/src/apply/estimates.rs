//! Estimates of what a request allocates and returns; see [`crate::command::growth`].

use quoris_resp::parse_i64;

use crate::apply::engine::Engine;
use crate::command::growth::{
    Estimate, MemoryGrowth, SORTED_SET_OVERHEAD, capacity_growth_bytes, logical_bytes,
    reallocation_bytes, source_key_indexes, string_growth_bytes,
};
use crate::command::spec::{Group, ReplySize};
use crate::command::{Args, Command};
use crate::keyspace::rdb::{self, RdbError};
use crate::keyspace::{Content, Entry, Sizes, ValueBuilder, ValueRef};
use crate::types::{Encoding, unindexed};

impl Engine {
    /// The running total of bytes charged to budgets. Replicated, and kept in snapshots.
    pub fn charged_bytes(&self) -> u64 {
        self.charged_bytes
    }

    /// The memory used by `key` and its value; 0 if it is missing.
    pub fn key_bytes(&self, db: u16, key: &[u8]) -> usize {
        self.keyspace.find(db, key).map_or(0, Entry::memory_bytes)
    }

    /// The sizes of `key` and its value; 0 if it is missing.
    pub fn key_sizes(&self, db: u16, key: &[u8]) -> Sizes {
        self.keyspace.find(db, key).map(Entry::sizes).unwrap_or_default()
    }

    /// Decodes a `DUMP` payload, and returns the most that restoring it stores or is charged. That is
    /// 0 for an invalid payload, and `None` if it decompresses to more than `bytes_max`.
    pub fn restored_bytes(&self, payload: &[u8], bytes_max: usize) -> Option<usize> {
        let builder = ValueBuilder::new(self.keyspace.hasher());
        match rdb::restore(payload, &builder, bytes_max, bytes_max) {
            Ok((loaded, expanded_bytes)) => {
                let entry = Entry::new(b"", Content::Owned(loaded.value), None);
                Some(entry.sizes().stored().max(expanded_bytes + logical_bytes(entry.value())))
            }
            Err(RdbError::TooLarge) => None,
            Err(_) => Some(0),
        }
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
        let len = || entry.value().len();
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

    /// Approximate bytes that the value of `key` gains if `command` converts it from a compact
    /// encoding, or gives it an index.
    pub fn conversion_bytes(&self, db: u16, command: &Command, key: &[u8]) -> u64 {
        if matches!(command.spec.group, Group::String | Group::Bitmap | Group::List | Group::Stream)
        {
            return 0;
        }
        let convertible =
            |is_compact, len| if is_compact || len <= unindexed::LEN_MAX { len } else { 0 };
        let count = match self.keyspace.find(db, key).map(Entry::value) {
            Some(ValueRef::Set(set)) => {
                convertible(set.encoding() != Encoding::Hashtable, set.len())
            }
            Some(ValueRef::Hash(hash)) => convertible(hash.is_listpack(), hash.len()),
            Some(ValueRef::SortedSet(set)) => convertible(set.is_listpack(), set.len()),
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
        let entry_at_arg = |index| self.keyspace.find(db, args.get(index));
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
            MemoryGrowth::Computed(bytes) => {
                exact(bytes(&self.settings, entry_at_arg(1).map(Entry::value), args))
            }
            MemoryGrowth::CopiesSource => {
                let sizes =
                    source_key_indexes(command, args).filter_map(entry_at_arg).map(|source| {
                        match source.value() {
                            ValueRef::String(string) => string.len(),
                            _ if command.spec.group == Group::Bitmap => 0,
                            _ => source.sizes().stored(),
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
