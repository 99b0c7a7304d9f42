//! Key specifications: where a command's keys are and how it accesses them.
//!
//! Source: <https://redis.io/docs/latest/develop/reference/key-specs/>.

use alloc::vec::Vec;

use super::argument::{Arg, ArgKind};

/// A command's access flags for a key, as `COMMAND GETKEYSANDFLAGS` reports them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyAccess(u16);
// Bits, from the lowest: RO, RW, OW, RM, access, update, insert, delete, not_key.

impl KeyAccess {
    /// The default: `READ` for a read command, `UPDATE` for a write command.
    pub const DEFAULT: KeyAccess = KeyAccess(0);
    /// Only read, and its value is returned or used.
    pub const READ: KeyAccess = KeyAccess(1 | 16);
    /// Only read, and only its metadata is used.
    pub const PEEK: KeyAccess = KeyAccess(1);
    /// Read and updated.
    pub const UPDATE: KeyAccess = KeyAccess(2 | 16 | 32);
    /// Updated without returning or using its value.
    pub const MODIFY: KeyAccess = KeyAccess(2 | 32);
    /// Elements are added.
    pub const INSERT: KeyAccess = KeyAccess(2 | 64);
    /// Elements are deleted.
    pub const DELETE_PART: KeyAccess = KeyAccess(2 | 128);
    /// Elements are returned and deleted.
    pub const READ_DELETE: KeyAccess = KeyAccess(2 | 16 | 128);
    /// Overwritten regardless of its value.
    pub const OVERWRITE: KeyAccess = KeyAccess(4 | 32);
    /// Created if it does not exist.
    pub const CREATE: KeyAccess = KeyAccess(4 | 64);
    /// Overwritten, and the old value is returned.
    pub const EXCHANGE: KeyAccess = KeyAccess(2 | 16 | 32);
    pub const REMOVE: KeyAccess = KeyAccess(8 | 128);

    /// Not a key, but routed by slot like one: a shard channel.
    pub const NOT_KEY: KeyAccess = KeyAccess(256);

    /// Returns whether the value is returned or used.
    pub const fn reads(self) -> bool {
        self.0 & 16 != 0
    }

    /// Whether something is added, changed or deleted.
    pub const fn writes(self) -> bool {
        self.0 & (32 | 64 | 128) != 0
    }

    /// The names of the flags, in Redis's order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        const NAMES: [&str; 9] =
            ["RO", "RW", "OW", "RM", "access", "update", "insert", "delete", "not_key"];
        (0..NAMES.len()).filter(move |bit| self.0 & (1 << bit) != 0).map(|bit| NAMES[bit])
    }

    /// Returns whether the access can make the value grow.
    pub const fn may_add(self) -> bool {
        const READ_REMOVED_OR_SHRUNK: u16 = 1 | 8 | 128;
        self.0 & READ_REMOVED_OR_SHRUNK == 0
    }

    /// Resolves [`KeyAccess::DEFAULT`] for a write or read command.
    #[must_use]
    pub const fn or_default(self, writes: bool) -> KeyAccess {
        match (self.0, writes) {
            (0, true) => KeyAccess::UPDATE,
            (0, false) => KeyAccess::READ,
            _ => self,
        }
    }
}

/// How to find the first key of a specification (`begin_search` in Redis).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BeginSearch {
    /// At this argument. The command name is argument 0.
    Index(usize),
    /// At this argument, unless it is empty. Reported as `index` by `COMMAND INFO`.
    IndexUnlessEmpty(usize),
    /// After an option. Reported as `keyword` by `COMMAND INFO`.
    Keyword(KeywordOption),
    /// After an option. Reported as `unknown` by `COMMAND INFO`.
    Option(KeywordOption),
    /// The key names depend on stored data.
    Unknown,
}

/// An option that may come anywhere among others. It is located as the handler parses it: the
/// arguments of other options are skipped, whatever they spell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeywordOption {
    pub keyword: &'static str,
    /// Index of the first argument that can be an option.
    pub from: usize,
    /// Index of the first argument that can be this option, as `COMMAND INFO` reports it.
    pub earliest: usize,
    /// The other options that take values, and how many each takes.
    pub others: &'static [(&'static str, usize)],
}

impl KeywordOption {
    /// An option that may come first.
    pub const fn new(
        keyword: &'static str,
        from: usize,
        others: &'static [(&'static str, usize)],
    ) -> Self {
        KeywordOption { keyword, from, earliest: from, others }
    }

    /// Returns the index after the option. The last occurrence wins, unless `is_final` says that it
    /// ends the option list.
    fn find<'a>(
        &self,
        arg_count: usize,
        arg_at: impl Fn(usize) -> &'a [u8],
        is_final: bool,
    ) -> Option<usize> {
        let (mut found, mut i) = (None, self.from);
        while i < arg_count {
            let arg_is = |name: &str| arg_at(i).eq_ignore_ascii_case(name.as_bytes());
            if arg_is(self.keyword) {
                found = Some(i + 1);
                if is_final {
                    break;
                }
                i += 1;
            } else if let Some((_, value_count)) = self.others.iter().find(|(name, _)| arg_is(name))
            {
                i += value_count;
            }
            i += 1;
        }
        found
    }
}

/// How to find the remaining keys of a specification (`find_keys` in Redis).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindKeys {
    /// Every `step`th argument up to `last`, relative to the first key. A negative `last` counts
    /// from the end (-1 is the last argument). With `limit` 2, only the first half of the remaining
    /// arguments.
    Range {
        /// Relative index of the last key.
        last: i32,
        /// Distance between keys.
        step: usize,
        /// Zero, or the divisor of how much of the rest is searched.
        limit: usize,
    },
    /// The argument at `begin` is the number of keys, and the first key is `first` arguments after
    /// it.
    Count {
        /// Distance of the first key from the count.
        first: usize,
        /// Distance between keys.
        step: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpec {
    pub begin: BeginSearch,
    pub find: FindKeys,
    pub access: KeyAccess,
}

impl KeySpec {
    /// One key at a fixed index.
    pub const fn single(index: usize) -> KeySpec {
        KeySpec {
            begin: BeginSearch::Index(index),
            find: FindKeys::Range { last: 0, step: 1, limit: 0 },
            access: KeyAccess::DEFAULT,
        }
    }

    /// A `numkeys` argument at a fixed index, followed by the keys.
    pub const fn counted(index: usize) -> KeySpec {
        KeySpec { find: FindKeys::Count { first: 1, step: 1 }, ..KeySpec::single(index) }
    }

    /// One key after an option.
    pub const fn after_option(option: KeywordOption) -> KeySpec {
        KeySpec { begin: BeginSearch::Keyword(option), ..KeySpec::single(0) }
    }

    /// One key at a fixed index, unless that argument is empty.
    pub const fn single_unless_empty(index: usize) -> KeySpec {
        KeySpec { begin: BeginSearch::IndexUnlessEmpty(index), ..KeySpec::single(index) }
    }

    /// All arguments after an option.
    pub const fn all_after_option(option: KeywordOption) -> KeySpec {
        let find = FindKeys::Range { last: -1, step: 1, limit: 0 };
        KeySpec { begin: BeginSearch::Keyword(option), find, access: KeyAccess::DEFAULT }
    }

    /// Keys whose names derive from the data.
    pub const fn unknown() -> KeySpec {
        KeySpec { begin: BeginSearch::Unknown, ..KeySpec::single(0) }
    }

    /// States what the command does with these keys.
    #[must_use]
    pub const fn access(mut self, access: KeyAccess) -> KeySpec {
        self.access = access;
        self
    }

    /// Appends the argument indexes of this specification's keys to `found`. `arg_at` returns the
    /// argument at an index.
    ///
    /// # Errors
    /// Returns [`KeysError`] if `numkeys` is not a valid count or exceeds the request.
    pub fn find_in<'a>(
        &self,
        arg_count: usize,
        arg_at: impl Fn(usize) -> &'a [u8],
        found: &mut Vec<usize>,
    ) -> Result<(), KeysError> {
        found.extend(self.locate(arg_count, arg_at)?);
        Ok(())
    }

    /// [`KeySpec::find_in`] without allocating.
    ///
    /// # Errors
    /// As [`KeySpec::find_in`].
    pub(crate) fn locate<'a>(
        &self,
        arg_count: usize,
        arg_at: impl Fn(usize) -> &'a [u8],
    ) -> Result<KeyIndexes, KeysError> {
        let start = match self.begin {
            BeginSearch::IndexUnlessEmpty(index)
                if index < arg_count && arg_at(index).is_empty() =>
            {
                None
            }
            BeginSearch::Index(index) | BeginSearch::IndexUnlessEmpty(index) => Some(index),
            BeginSearch::Keyword(option) | BeginSearch::Option(option) => option.find(
                arg_count,
                &arg_at,
                matches!(self.find, FindKeys::Range { last: -1, .. }),
            ),
            BeginSearch::Unknown => None,
        };
        let Some(start) = start.filter(|start| *start < arg_count) else {
            return Ok(KeyIndexes { next: 0, end: 0, step: 1 });
        };
        match self.find {
            FindKeys::Range { last, step, limit } => {
                let last = match (last, limit) {
                    (0.., _) => start + last as usize,
                    (-1, 2..) => start + (arg_count - start) / limit - 1,
                    (negative, _) => arg_count - negative.unsigned_abs() as usize,
                };
                Ok(KeyIndexes { next: start, end: arg_count.min(last + 1), step })
            }
            FindKeys::Count { first, step } => {
                let count = quoris_resp::parse_i64(arg_at(start)).ok_or(KeysError)?;
                let count = usize::try_from(count).map_err(|_| KeysError)?;
                let end = count.checked_mul(step).and_then(|n| n.checked_add(start + first));
                let end = end.filter(|end| *end <= arg_count).ok_or(KeysError)?;
                Ok(KeyIndexes { next: start + first, end, step })
            }
        }
    }
}

/// Iterates over the argument indexes of one specification's keys.
pub(crate) struct KeyIndexes {
    next: usize,
    end: usize,
    step: usize,
}

impl KeyIndexes {
    pub(crate) fn contains(&self, index: usize) -> bool {
        (self.next..self.end).contains(&index) && (index - self.next).is_multiple_of(self.step)
    }
}

impl Iterator for KeyIndexes {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let index = self.next;
        self.next += self.step;
        (index < self.end).then_some(index)
    }
}

/// The request does not fit the command's key specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeysError;

/// Derives key specifications for arguments that start at index `position`. Handles keys at fixed
/// positions, a repeated key or block up to the end, and keys after a count.
pub(super) const fn derive_from(args: &[Arg], mut position: usize) -> [Option<KeySpec>; 3] {
    let mut specs = [None; 3];
    let mut spec_count = 0;
    let mut i = 0;
    while i < args.len() {
        let arg = &args[i];
        let follows_count = i > 0 && matches!(args[i - 1].kind, ArgKind::Integer);
        if matches!(arg.kind, ArgKind::Key) && arg.token.is_none() {
            let mut spec = KeySpec::single(position).access(arg.access);
            if arg.multiple && follows_count {
                spec.begin = BeginSearch::Index(position - 1);
                spec.find = FindKeys::Count { first: 1, step: 1 };
            } else if arg.multiple {
                // Arguments after the repeated one are counted from the end (BLPOP's timeout).
                let trailing = super::argument::required_len(args.split_at(i + 1).1);
                spec.find = FindKeys::Range { last: -1 - trailing, step: 1, limit: 0 };
            }
            specs[spec_count] = Some(spec);
            spec_count += 1;
        } else if matches!(arg.kind, ArgKind::Block)
            && arg.multiple
            && matches!(arg.children[0].kind, ArgKind::Key)
        {
            let mut spec = KeySpec::single(position).access(arg.children[0].access);
            spec.find = FindKeys::Range { last: -1, step: arg.children.len(), limit: 0 };
            specs[spec_count] = Some(spec);
            spec_count += 1;
        }
        if arg.optional || arg.multiple {
            break;
        }
        position += arg.min_len() as usize;
        i += 1;
    }
    specs
}
