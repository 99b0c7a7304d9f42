//! Command declarations and the metadata derived from them.
//!
//! A [`Spec`] lists a command's arguments in order. Arity, key positions, ACL categories,
//! `COMMAND`, `COMMAND DOCS`, slot routing and the manual are all derived from it, mostly at
//! compile time. All behavior that differs between commands follows from the declaration, never
//! from the name.

mod argument;
mod channels;
mod flags;
mod keys;
mod sharding;
mod traits;

pub use argument::{
    Arg, ArgKind, block, double, integer, key, one_of, pattern, string, token, unix_time,
};
pub use channels::Channels;
pub use flags::{Categories, Flags, Group};
pub use keys::{BeginSearch, FindKeys, KeyAccess, KeySpec, KeysError, KeywordOption};
pub use sharding::{AcrossShards, DataScope, Inspection, KeyMerge, Query, ShardMerge};
pub use traits::{ScriptRole, Traits};

use crate::command::context::ReadCx;
use crate::command::growth::MemoryGrowth;
use crate::command::{Args, Command};

/// The declaration of a command or subcommand.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Lowercase name. For a subcommand, only its own part (`get` in `config|get`).
    pub name: &'static str,
    pub group: Group,
    /// The Redis (or Valkey) release that introduced it.
    pub since: &'static str,
    /// A one-sentence description.
    pub summary: &'static str,
    /// Time complexity, as Redis documents it.
    pub complexity: &'static str,
    /// Its arguments in order, without the name.
    pub args: &'static [Arg],
    pub flags: Flags,
    pub traits: Traits,
    /// ACL categories beyond those that derive from group and flags.
    pub categories: Categories,
    /// Where its keys are; derived from `args` unless given by [`Spec::keys`].
    pub key_specs: KeySpecs,
    /// Finds the keys that the command reads but that `key_specs` cannot describe. They need read
    /// permission, and do not route the command.
    pub unlisted_keys: Option<ArgFinder>,
    /// Returns the access to its keys, if a request needs less than `key_specs` declare.
    pub narrow_access: Option<fn(&Args<'_>) -> Option<KeyAccess>>,
    /// Returns the index of the argument that names another database for its last key.
    pub target_database: Option<fn(&Args<'_>) -> Option<usize>>,
    /// Required of a data command that can have several keys.
    pub across_shards: Option<AcrossShards>,
    /// Required of a data command without keys.
    pub scope: Option<DataScope>,
    /// Finds the arguments that `MONITOR` and the command logs must not show.
    pub secrets: Option<ArgFinder>,
    pub script_role: Option<ScriptRole>,
    /// The read that replaces this scripting command when the script never writes, or when the node
    /// is not its shard's leader.
    pub read_variant: Option<&'static Command>,
    /// Which arguments are Pub/Sub channels.
    pub channels: Channels,
    /// Number of arguments including the name; negative if that is a minimum.
    pub arity: i32,
    /// Command tips for cluster clients and proxies.
    ///
    /// Source: <https://redis.io/docs/latest/develop/reference/command-tips/>.
    pub tips: &'static [&'static str],
    /// The engine version that introduced this command, or 0. It must not be proposed
    /// earlier, because a replica stops on an unknown command. See [`crate::version`].
    pub min_engine_version: u32,
    /// One sentence on how the command differs from Redis, or empty.
    pub redis_difference: &'static str,
    /// How much memory a write can allocate.
    pub growth: MemoryGrowth,
    /// Its time is not proportional to the size of its keys, so replicas must not repeat it as a read.
    pub is_superlinear: bool,
    pub reply_size: ReplySize,
    /// Set for a write with which workers poll or wait for data.
    pub polling: Option<Polling>,
}

/// When a write finds nothing, so that it needs no log entry. Its *sources* are the keys of its first
/// key specification. It never adds to them.
#[derive(Clone, Copy, Debug)]
pub enum Polling {
    /// None of its sources exists. Its reply then depends on no other key.
    AbsentSources,
    /// This function returns whether the request would block, or `None` unless it finds nothing.
    /// The reply is a null array.
    Custom(fn(&ReadCx<'_>, Args<'_>) -> Option<bool>),
}

/// The stored data that a reply copies. Replies are paced by its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplySize {
    /// None, or an amount that is not known in advance.
    Unknown,
    /// The value at the first key that exists.
    Value,
    /// The values at all arguments.
    Values,
    /// The part of that value between the indexes in arguments 2 and 3.
    IndexRange,
    /// One element of that value for each further argument.
    Elements,
    /// As many elements as the optional argument 2 says, or one.
    CountArgument,
    /// As many elements as the option `COUNT` says. Without it, one is assumed.
    CountOption,
}

/// Returns argument indexes of a request, which may be malformed.
pub type ArgFinder = fn(&Args<'_>) -> alloc::vec::Vec<usize>;

/// The key specifications of one command: at most three.
pub type KeySpecs = [Option<KeySpec>; 3];

impl Spec {
    /// A declaration without arguments or flags.
    pub const fn new(
        name: &'static str,
        group: Group,
        since: &'static str,
        summary: &'static str,
    ) -> Spec {
        Spec {
            name,
            group,
            since,
            summary,
            complexity: "O(1)",
            args: &[],
            flags: Flags::NONE,
            traits: Traits::NONE,
            categories: Categories::NONE,
            key_specs: [None; 3],
            unlisted_keys: None,
            narrow_access: None,
            target_database: None,
            across_shards: None,
            scope: None,
            secrets: None,
            script_role: None,
            read_variant: None,
            channels: Channels::None,
            arity: 1,
            tips: &[],
            min_engine_version: 0,
            redis_difference: "",
            growth: MemoryGrowth::Proportional,
            is_superlinear: false,
            reply_size: ReplySize::Unknown,
            polling: None,
        }
    }

    /// Declares another command with the same arguments and properties, such as `RPOP` for `LPOP`.
    #[must_use]
    pub const fn sibling(
        self,
        name: &'static str,
        since: &'static str,
        summary: &'static str,
    ) -> Spec {
        Spec { name, since, summary, ..self }
    }

    /// Declares the arguments; arity and key positions follow.
    #[must_use]
    pub const fn args(mut self, args: &'static [Arg]) -> Spec {
        self.args = args;
        self.arity = argument::arity(args, 1);
        self.key_specs = keys::derive_from(args, 1);
        self
    }

    /// Declares the arguments of a subcommand. Positions count from the container's name.
    #[must_use]
    pub const fn sub_args(mut self, args: &'static [Arg]) -> Spec {
        self.args = args;
        self.arity = argument::arity(args, 2);
        self.key_specs = keys::derive_from(args, 2);
        self
    }

    /// Overrides the derived arity, where Redis's is looser than its grammar.
    #[must_use]
    pub const fn arity(mut self, arity: i32) -> Spec {
        self.arity = arity;
        self
    }

    /// Declares keys that only ACL checks need.
    #[must_use]
    pub const fn unlisted_keys(mut self, find: ArgFinder) -> Spec {
        self.unlisted_keys = Some(find);
        self
    }

    /// Overrides the derived key positions.
    #[must_use]
    pub const fn keys(mut self, specs: KeySpecs) -> Spec {
        self.key_specs = specs;
        self
    }

    #[must_use]
    pub const fn narrow_access(mut self, access: fn(&Args<'_>) -> Option<KeyAccess>) -> Spec {
        self.narrow_access = Some(access);
        self
    }

    #[must_use]
    pub const fn target_database(mut self, find: fn(&Args<'_>) -> Option<usize>) -> Spec {
        self.target_database = Some(find);
        self
    }

    #[must_use]
    pub const fn across_shards(mut self, method: AcrossShards) -> Spec {
        self.across_shards = Some(method);
        self
    }

    #[must_use]
    pub const fn scope(mut self, scope: DataScope) -> Spec {
        self.scope = Some(scope);
        self
    }

    #[must_use]
    pub const fn secrets(mut self, find: ArgFinder) -> Spec {
        self.secrets = Some(find);
        self
    }

    #[must_use]
    pub const fn script_role(mut self, role: ScriptRole) -> Spec {
        self.script_role = Some(role);
        self
    }

    #[must_use]
    pub const fn read_variant(mut self, command: &'static Command) -> Spec {
        self.read_variant = Some(command);
        self
    }

    /// Declares which arguments are channels.
    #[must_use]
    pub const fn channels(mut self, channels: Channels) -> Spec {
        self.channels = channels;
        self
    }

    #[must_use]
    pub const fn flags(mut self, flags: Flags) -> Spec {
        self.flags = flags;
        self
    }

    /// Adds to the traits.
    #[must_use]
    pub const fn traits(mut self, traits: Traits) -> Spec {
        self.traits = self.traits.or(traits);
        self
    }

    #[must_use]
    pub const fn complexity(mut self, complexity: &'static str) -> Spec {
        self.complexity = complexity;
        self
    }

    /// Adds ACL categories beyond the derived ones.
    #[must_use]
    pub const fn categories(mut self, categories: Categories) -> Spec {
        self.categories = categories;
        self
    }

    /// Sets the command tips for cluster clients and proxies.
    #[must_use]
    pub const fn tips(mut self, tips: &'static [&'static str]) -> Spec {
        self.tips = tips;
        self
    }

    /// Declares that a write can allocate much more than the size of its request.
    #[must_use]
    pub const fn growth(mut self, growth: MemoryGrowth) -> Spec {
        self.growth = growth;
        self
    }

    /// Declares the engine version that introduced the command.
    #[must_use]
    pub const fn min_engine_version(mut self, version: u32) -> Spec {
        self.min_engine_version = version;
        self
    }

    /// Declares a read that matches patterns, takes quadratic time or reads undeclared keys.
    #[must_use]
    pub const fn superlinear(mut self) -> Spec {
        self.is_superlinear = true;
        self
    }

    #[must_use]
    pub const fn reply_size(mut self, size: ReplySize) -> Spec {
        self.reply_size = size;
        self
    }

    #[must_use]
    pub const fn polling(mut self, polling: Polling) -> Spec {
        self.polling = Some(polling);
        self
    }

    #[must_use]
    pub const fn redis_difference(mut self, note: &'static str) -> Spec {
        self.redis_difference = note;
        self
    }

    /// Returns whether `arg_count` arguments, including the name, satisfy the arity.
    #[inline]
    pub const fn accepts(&self, arg_count: usize) -> bool {
        if self.arity >= 0 {
            arg_count == self.arity as usize
        } else {
            arg_count >= self.arity.unsigned_abs() as usize
        }
    }
}
