//! Command declarations and the API of their handlers. The handlers are in [`crate::commands`].
//!
//! A [`Command`] has a [specification](spec), from which [permissions](acl) and [memory
//! bounds](growth) follow. Its handler gets [`Args`] and a [context], and leaves [effects] and the
//! [commands for Redis replicas](propagation). [Scripts](scripting) and [functions] call other
//! commands.

pub mod acl;
pub mod context;
pub(crate) mod copies;
pub mod effects;
pub mod feeds;
pub mod functions;
pub mod growth;
pub(crate) mod list;
pub(crate) mod metering;
pub mod options;
pub(crate) mod propagation;
pub mod scripting;
pub mod spec;

use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::Write as _;
use core::ops::Range;

use quoris_resp::{Span, Writer};
use quoris_types::{Slot, SlotSet};

use crate::command::context::{ReadCx, ScriptCx, WriteCx};
pub use crate::command::propagation::Propagation;
use crate::command::spec::{
    BeginSearch, Categories, FindKeys, Flags, Group, KeyAccess, Spec, Traits,
};
use crate::error::{CommandError, Result, SLOT_MIGRATING};
pub use crate::keyspace::PreparedKey;
use crate::keyspace::{Keyspace, Placement};
use crate::version::UPGRADE_PENDING;

/// Handler of a read-only command.
pub type ReadHandler = fn(&ReadCx<'_>, Args<'_>, &mut Writer<'_>) -> Result;
/// Handler of a write command, which runs while a log entry is applied.
pub type WriteHandler = fn(&mut WriteCx<'_>, Args<'_>, &mut Writer<'_>) -> Result;
/// Handler of a command that needs the Lua interpreter and may write.
pub type ScriptHandler = fn(&mut ScriptCx<'_>, Args<'_>, &mut Writer<'_>) -> Result;

/// How a command runs.
#[derive(Clone, Copy, Debug)]
// Without a tag of its own, matching on it would cost instructions on the request path.
#[repr(u8)]
pub enum Run {
    /// Reads the applied state without a log entry.
    Read(ReadHandler),
    /// Is replicated through the log and runs on every replica.
    Write(Propagation, WriteHandler),
    /// Runs on the leader before its entry is proposed. The log gets the writes that it calls.
    Script(ScriptHandler),
    /// Dispatches to one of these subcommands.
    Container(&'static [Command]),
    /// Runs in the node, outside the engine: connection, server and cluster commands.
    Node,
}

/// A command or subcommand.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    pub spec: Spec,
    pub run: Run,
}

impl Command {
    /// # Errors
    /// Returns [`UPGRADE_PENDING`] if the command is newer than `engine_version`.
    #[inline]
    pub fn check_version(&self, engine_version: u32) -> Result {
        if engine_version < self.spec.min_engine_version { Err(UPGRADE_PENDING) } else { Ok(()) }
    }

    /// The positions of the keys in `args`.
    pub fn key_indexes(&self, args: &Args<'_>) -> Vec<usize> {
        let mut indexes = Vec::new();
        for spec in self.spec.key_specs.iter().flatten() {
            // Malformed arguments are left for the handler to reject with its own error.
            let _ = spec.find_in(args.len(), |index| args.get(index), &mut indexes);
        }
        indexes
    }

    /// Returns whether the command may change the replicated state.
    #[inline]
    pub const fn is_write(&self) -> bool {
        matches!(self.run, Run::Write(..) | Run::Script(_))
    }

    /// Returns the index of the first key argument for which `predicate(index, access)` holds.
    /// Arguments declared as `NOT_KEY` are skipped.
    #[inline]
    pub fn find_key(
        &self,
        args: &Args<'_>,
        mut predicate: impl FnMut(usize, KeyAccess) -> bool,
    ) -> Option<usize> {
        for spec in self.spec.key_specs.iter().flatten() {
            if spec.access == KeyAccess::NOT_KEY {
                continue;
            }
            let access = self.effective_access(spec.access, args);
            if let (BeginSearch::Index(index), FindKeys::Range { last: 0, .. }) =
                (spec.begin, spec.find)
            {
                if index < args.len() && predicate(index, access) {
                    return Some(index);
                }
                continue;
            }
            // Malformed arguments are left for the handler to reject with its own error.
            let indexes = spec.locate(args.len(), |position| args.get(position)).ok();
            let found = indexes.and_then(|mut it| it.find(|index| predicate(*index, access)));
            if found.is_some() {
                return found;
            }
        }
        None
    }

    /// Rejects a request in database `db` with a key in an unserved slot. Internal commands are
    /// exempt and check each key themselves.
    ///
    /// # Errors
    /// Returns `TRYAGAIN` if a key's slot is not served.
    #[inline]
    pub(crate) fn check_slots(&self, keyspace: &Keyspace, db: u16, args: &Args<'_>) -> Result {
        match keyspace.slots().unserved() {
            Some(unserved) if self.has_key_in(&unserved.all, keyspace, db, args) => {
                Err(SLOT_MIGRATING)
            }
            _ => Ok(()),
        }
    }

    #[inline(never)]
    fn has_key_in(&self, slots: &SlotSet, keyspace: &Keyspace, db: u16, args: &Args<'_>) -> bool {
        let is_in_slots = |index, _| {
            let key = args.get(index);
            let hash_slot =
                || args.prepared_for(key).map_or_else(|| Slot::of_key(key), |it| it.slot);
            slots.contains(keyspace.colocation().colocated_slot(db, key).unwrap_or_else(hash_slot))
        };
        !self.spec.flags.has(Flags::INTERNAL) && self.find_key(args, is_in_slots).is_some()
    }

    /// Whether the command, in database `db`, covers keys that it does not name and that are moving
    /// between shards. It would miss some, or see them twice.
    pub fn covers_moving_keys(&self, placement: &Placement, db: u16) -> bool {
        placement.colocation().moving().is_some_and(|scope| {
            self.spec.concerns_several_databases()
                || self.spec.concerns_database() && placement.may_apply(scope, db)
        })
    }

    /// Narrows the `declared` access to a key, which covers every form of the command, to the
    /// access that these arguments need. For example, `SET` without `GET` does not read the key.
    pub fn effective_access(&self, declared: KeyAccess, args: &Args<'_>) -> KeyAccess {
        let narrowed = self.spec.narrow_access.and_then(|narrow| narrow(args));
        narrowed.unwrap_or(declared.or_default(self.is_write()))
    }

    /// Returns the ACL categories implied by the group and flags, plus those declared explicitly.
    pub const fn categories(&self) -> Categories {
        let flags = self.spec.flags;
        let mut categories = match self.run {
            // A container's group category applies to its subcommands only.
            Run::Container(_) => self.spec.categories,
            // SORT belongs to the type categories and WAIT to @connection, not to @keyspace.
            _ if self.spec.categories.has(Categories::SORTED_SET)
                || self.spec.categories.has(Categories::CONNECTION) =>
            {
                self.spec.categories
            }
            _ => self.spec.group.category().or(self.spec.categories),
        };
        categories = match self.run {
            // A script may read or write, so EVAL is in neither category.
            _ if matches!(self.spec.group, Group::Scripting) => categories,
            _ if self.spec.traits.has(Traits::NO_DATA) => categories,
            Run::Write(..) => categories.or(Categories::WRITE),
            Run::Read(_) => categories.or(Categories::READ),
            _ => categories,
        };
        if flags.has(Flags::ADMIN) {
            categories = categories.or(Categories::ADMIN).or(Categories::DANGEROUS);
        }
        if flags.has(Flags::PUBSUB) {
            categories = categories.or(Categories::PUBSUB);
        }
        if flags.has(Flags::BLOCKING) {
            categories = categories.or(Categories::BLOCKING);
        }
        categories.or(if flags.has(Flags::FAST) { Categories::FAST } else { Categories::SLOW })
    }
}

/// The arguments of a request. Argument 0 is the command name.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    bytes: &'a [u8],
    spans: &'a [Span],
    prepared: Option<PreparedKey>,
}

impl<'a> Args<'a> {
    /// Creates the arguments from their `spans` within `bytes`.
    pub fn new(bytes: &'a [u8], spans: &'a [Span]) -> Self {
        Args { bytes, spans, prepared: None }
    }

    /// Attaches the precomputed slot and hash of one key.
    #[must_use]
    pub fn with_prepared_key(mut self, prepared: Option<PreparedKey>) -> Self {
        self.prepared = prepared;
        self
    }

    /// Returns the precomputed slot and hash if they belong to argument `index`.
    #[inline]
    pub(crate) fn prepared_at(&self, index: usize) -> Option<PreparedKey> {
        self.prepared.filter(|prepared| prepared.arg_index() == index)
    }

    /// Returns the precomputed slot and hash if `bytes` is the very slice they were computed for.
    pub(crate) fn prepared_for(&self, bytes: &[u8]) -> Option<PreparedKey> {
        self.prepared.filter(|prepared| core::ptr::eq(self.get(prepared.arg_index()), bytes))
    }

    /// Returns the number of arguments, including the command name.
    #[inline]
    #[allow(clippy::len_without_is_empty, reason = "a request has at least its name")]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns argument `index`. Panics if it is out of range; handlers rely on the arity check.
    #[inline]
    pub fn get(&self, index: usize) -> &'a [u8] {
        self.spans[index].of(self.bytes)
    }

    pub fn try_get(&self, index: usize) -> Option<&'a [u8]> {
        self.spans.get(index).map(|span| span.of(self.bytes))
    }

    /// Returns whether argument `index` exists and is `keyword`, ignoring case.
    #[inline]
    pub fn is_keyword(&self, index: usize, keyword: &str) -> bool {
        self.try_get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(keyword.as_bytes()))
    }

    /// Returns the first index from `start` that holds `keyword`, even as the value of an option.
    #[inline]
    pub fn find_keyword(&self, start: usize, keyword: &str) -> Option<usize> {
        (start..self.len()).find(|index| self.is_keyword(*index, keyword))
    }

    /// Returns the original RESP encoding of the request, if the underlying buffer holds exactly
    /// these arguments as one array.
    pub(crate) fn encoded(&self) -> Option<&'a [u8]> {
        let (first, last) = (self.spans.first()?, self.spans.last()?);
        let head = self.bytes.strip_prefix(b"*").filter(|_| first.start > 0)?;
        let count_matches = match self.spans.len() {
            count @ 0..10 => head.starts_with(&[b'0' + count as u8, b'\r']),
            count => {
                let mut text = itoa::Buffer::new();
                let rest = head.strip_prefix(text.format(count).as_bytes());
                rest.is_some_and(|rest| rest.starts_with(b"\r"))
            }
        };
        let end = (last.start + last.len) as usize;
        let request = self.bytes.get(..end + 2).filter(|_| count_matches)?;
        request.ends_with(b"\r\n").then_some(request)
    }

    /// Returns the nested request whose command name is argument `index`.
    #[must_use]
    pub fn subrequest(&self, index: usize) -> Args<'a> {
        Args { bytes: self.bytes, spans: &self.spans[index..], prepared: None }
    }

    /// Iterates over the arguments starting at `index`.
    pub fn from(&self, index: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        let bytes = self.bytes;
        self.spans[index.min(self.spans.len())..].iter().map(move |span| span.of(bytes))
    }

    /// Iterates over the arguments in `indexes`. Panics if the range is out of bounds.
    pub fn range(&self, indexes: Range<usize>) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        let bytes = self.bytes;
        self.spans[indexes].iter().map(move |span| span.of(bytes))
    }
}

impl core::ops::Index<usize> for Args<'_> {
    type Output = [u8];

    #[inline]
    fn index(&self, index: usize) -> &[u8] {
        self.spans[index].of(self.bytes)
    }
}

/// Index of a command in its table, used for statistics and ACLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CommandId(pub u16);

/// Case-insensitive lookup table of commands.
pub struct CommandTable {
    commands: Vec<&'static Command>,
    /// Open-addressing table keyed by the first 16 bytes of the lowercase name. The value is the
    /// command ID plus one, or 0 for an empty bucket.
    buckets: Vec<(u128, u16)>,
}

impl CommandTable {
    /// Creates a table that assigns IDs in iteration order.
    pub fn from_commands(commands: impl IntoIterator<Item = &'static Command>) -> Self {
        let commands: Vec<&'static Command> = commands.into_iter().collect();
        let mut table = CommandTable {
            buckets: vec![(0, 0); (commands.len() * 4).next_power_of_two()],
            commands,
        };
        for id in 0..table.commands.len() {
            let packed_name = pack_name(table.commands[id].spec.name.as_bytes());
            let mut bucket = table.first_bucket(packed_name);
            while table.buckets[bucket].1 != 0 {
                bucket = (bucket + 1) & (table.buckets.len() - 1);
            }
            table.buckets[bucket] = (packed_name, id as u16 + 1);
        }
        table
    }

    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<(CommandId, &'static Command)> {
        let packed_name = pack_name(name);
        let mut bucket = self.first_bucket(packed_name);
        loop {
            let (bucket_name, id) = self.buckets[bucket];
            if id == 0 {
                return None;
            }
            let command = self.commands[id as usize - 1];
            if bucket_name == packed_name
                && (name.len() <= 16 && command.spec.name.len() == name.len()
                    || name.eq_ignore_ascii_case(command.spec.name.as_bytes()))
            {
                return Some((CommandId(id - 1), command));
            }
            bucket = (bucket + 1) & (self.buckets.len() - 1);
        }
    }

    /// Resolves a request to its command or subcommand and checks the arity. For a subcommand, the
    /// returned ID is that of its container.
    ///
    /// # Errors
    /// Returns Redis's error for an unknown command or subcommand, or a wrong number of arguments.
    pub fn resolve_checked(&self, args: &Args<'_>) -> Result<(CommandId, &'static Command)> {
        let Some((id, command)) = self.find(&args[0]) else { return Err(unknown_command(args)) };
        let Run::Container(subcommands) = command.run else {
            if !command.spec.accepts(args.len()) {
                return Err(CommandError::arity(command.spec.name));
            }
            return Ok((id, command));
        };
        let Some(subcommand_name) = args.try_get(1) else {
            return Err(CommandError::arity(command.spec.name));
        };
        let Some(subcommand) = find_subcommand(subcommands, subcommand_name) else {
            return Err(CommandError::unknown_subcommand(command.spec.name, subcommand_name));
        };
        if !subcommand.spec.accepts(args.len()) {
            let name = format!("{}|{}", command.spec.name, subcommand.spec.name);
            return Err(CommandError::arity(&name));
        }
        Ok((id, subcommand))
    }

    /// Returns whether the key specifications of a request cover argument `arg_index`. ACL and slot
    /// checks see only those arguments, so a handler must not access any other as a key. Internal
    /// commands are exempt.
    pub(crate) fn declares_key(&self, args: &Args<'_>, arg_index: usize) -> bool {
        let Ok((_, command)) = self.resolve_checked(args) else { return false };
        let specs = command.spec.key_specs.iter().flatten();
        let mut located =
            specs.filter_map(|spec| spec.locate(args.len(), |index| args.get(index)).ok());
        command.spec.flags.has(Flags::INTERNAL)
            || located.any(|key_range| key_range.contains(arg_index))
    }

    /// Iterates over all commands in ID order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'static Command> {
        self.commands.iter().copied()
    }

    /// Returns the bucket at which linear probing for a name starts.
    #[inline]
    fn first_bucket(&self, packed_name: u128) -> usize {
        let mixed = (packed_name as u64 ^ ((packed_name >> 64) as u64).rotate_left(29))
            .wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed >> 32) as usize & (self.buckets.len() - 1)
    }
}

/// Builds `ERR unknown command …`, quoting the first arguments as Redis does.
fn unknown_command(args: &Args<'_>) -> CommandError {
    let mut quoted_args = String::new();
    for arg in args.from(1) {
        if quoted_args.len() >= 128 {
            break;
        }
        let remaining = 128 - quoted_args.len();
        let arg = String::from_utf8_lossy(&arg[..arg.len().min(remaining)]);
        let _ = write!(quoted_args, "'{arg}' ");
    }
    let name = String::from_utf8_lossy(&args[0][..args[0].len().min(128)]);
    let separator = if quoted_args.is_empty() { "" } else { ", with args beginning with: " };
    CommandError::text(format!("ERR unknown command '{name}'{separator}{quoted_args}"))
}

/// Packs the first 16 bytes of a name, in lowercase, into an integer.
#[inline]
fn pack_name(name: &[u8]) -> u128 {
    let (low, high) = name.split_at(name.len().min(8));
    u128::from(pack_word(low)) | u128::from(pack_word(high)) << 64
}

/// Packs the first eight bytes of `text`, in lowercase, into a little-endian integer.
#[inline]
fn pack_word(text: &[u8]) -> u64 {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let half = |bytes: &[u8; 4]| u64::from(u32::from_le_bytes(*bytes));
    let packed = match (text.first_chunk(), text.first_chunk().zip(text.last_chunk())) {
        (Some(word), _) => u64::from_le_bytes(*word),
        // The halves overlap in equal bytes.
        (_, Some((first, last))) => half(first) | half(last) << (8 * (text.len() - 4)),
        _ if text.is_empty() => return 0,
        _ => text.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    // Sets the top bit of each byte whose other seven bits are at least `bound`.
    let at_least = |bound: u8| (packed & (ONES * 0x7f)) + ONES * u64::from(0x80 - bound);
    let is_uppercase = at_least(b'A') & !at_least(b'Z' + 1) & !packed & (ONES * 0x80);
    packed | is_uppercase >> 2
}

/// Looks up a subcommand by name, ignoring case.
pub fn find_subcommand(container: &'static [Command], name: &[u8]) -> Option<&'static Command> {
    container.iter().find(|sub| name.eq_ignore_ascii_case(sub.spec.name.as_bytes()))
}
