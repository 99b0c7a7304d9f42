//! The properties of commands that both the frontend and the shard need.

use quoris_engine::blocking_reads;
use quoris_engine::commands;
use quoris_engine::growth::MemoryGrowth;
use quoris_engine::scripting::ReadOnlyReason;
use quoris_engine::spec::{
    BeginSearch, FindKeys, Flags, Group, KeyAccess, ScriptRole, Spec, Traits,
};
use quoris_engine::{Args, Command, Run};

/// The key positions of a command, precomputed for routing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    None,
    /// Exactly one key, at this argument index.
    One(u8),
    /// Found through the key specifications. Holds the first key's index if it is fixed.
    Several(Option<u8>),
}

impl Keys {
    /// Returns the first key's argument index if it is fixed.
    #[inline]
    pub fn first(self) -> Option<usize> {
        match self {
            Keys::One(index) | Keys::Several(Some(index)) => Some(index as usize),
            Keys::None | Keys::Several(None) => None,
        }
    }
}

/// The read-only variant of a scripting command, and why it is used.
#[derive(Clone, Copy)]
pub struct ReadOnlyVariant {
    pub command: &'static Command,
    pub reason: ReadOnlyReason,
}

/// An executable command or subcommand.
#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "the properties are independent")]
pub struct CommandInfo {
    /// Its index in the frontend's command table and in the command statistics.
    pub command_index: u16,
    pub command: &'static Command,
    /// The parent command's name, for a subcommand.
    pub container: Option<&'static str>,
    pub keys: Keys,
    /// The read-only variant of a scripting command, used for read-only scripts and on followers.
    pub read_variant: Option<&'static Command>,
    /// It may run Lua, so a batch that contains it is executed before it is proposed.
    pub uses_interpreter: bool,
    /// It is a read that must not be logged, not even as part of a forwarded request: either the
    /// engine's command table lacks it, so that no replica could apply it, or its cost is not
    /// bounded by the keys that it names.
    pub is_leader_only_read: bool,
    /// It is a node command whose reply or effect depends on the stored data.
    pub observes_data: bool,
    /// It can allocate much more than the size of its request, so its log entry needs a memory
    /// limit (budget).
    pub needs_budget: bool,
    /// It runs in short, constant time, so it need not be timed individually.
    pub is_cheap: bool,
}

impl CommandInfo {
    /// A request or transaction of more bytes than this is admitted by its size.
    pub const LARGE_REQUEST_BYTES: usize = 1 << 20;

    pub fn new(
        command_index: u16,
        command: &'static Command,
        container: Option<&'static str>,
    ) -> Self {
        let spec = &command.spec;
        let is_data_command = matches!(command.run, Run::Read(_) | Run::Write(..) | Run::Script(_));
        let runs_script = matches!(
            spec.script_role,
            Some(ScriptRole::RunsSource | ScriptRole::RunsDigest | ScriptRole::RunsFunction)
        );
        let read_variant = spec.read_variant.or(runs_script.then_some(command));
        CommandInfo {
            command_index,
            command,
            container,
            keys: key_positions(spec),
            read_variant,
            uses_interpreter: read_variant.is_some() || matches!(command.run, Run::Script(_)),
            is_leader_only_read: is_leader_only_read(command, container),
            observes_data: spec.traits.has(Traits::OBSERVES_DATA),
            needs_budget: !matches!(spec.growth, MemoryGrowth::Proportional),
            is_cheap: spec.flags.has(Flags::FAST) || is_data_command && spec.complexity == "O(1)",
        }
    }

    /// Whether a write of `request_bytes` must pass [`Writes::admit`](crate::Writes::admit).
    #[inline]
    pub fn needs_admission(&self, request_bytes: usize) -> bool {
        self.needs_budget || request_bytes > Self::LARGE_REQUEST_BYTES
    }

    /// Whether the command can block with these arguments.
    #[inline]
    pub fn may_block(&self, args: &Args<'_>) -> bool {
        self.has(Flags::BLOCKING)
            && (self.command.spec.group != Group::Stream || blocking_reads::has_block_option(args))
    }

    /// `get`, or `config|get`.
    pub fn full_name(&self) -> String {
        match self.container {
            Some(container) => format!("{container}|{}", self.command.spec.name),
            None => self.command.spec.name.to_owned(),
        }
    }

    /// Calls `visit` with the argument index of each key until it returns `true`. Returns whether
    /// it did.
    pub fn any_key(&self, args: &Args<'_>, visit: impl FnMut(usize) -> bool) -> bool {
        self.command.key_indexes(args).into_iter().any(visit)
    }

    /// Whether the command may access keys that it does not declare.
    pub fn may_access_undeclared_keys(&self) -> bool {
        self.keys == Keys::None || self.command.spec.group == Group::Scripting
    }

    /// Whether the reply to a read can depend on the expiry of keys that it does not name. `DBSIZE`
    /// counts expired keys until they are removed.
    pub fn reads_unnamed_keys(&self, args: &Args<'_>) -> bool {
        self.read_variant.is_some()
            || self.keys == Keys::None && self.command.spec.group != Group::Server
            || commands::sort_pattern_acl_error(self.command, args).is_some()
            || matches!(self.command.spec.key_specs[0], Some(keys) if keys.access == KeyAccess::NOT_KEY)
    }

    /// Whether this is a node command that deletes keys, such as `MIGRATE`.
    pub fn deletes_keys(&self) -> bool {
        let specs = &self.command.spec.key_specs;
        matches!(self.command.run, Run::Node)
            && specs.iter().flatten().any(|keys| keys.access == KeyAccess::READ_DELETE)
    }

    #[inline]
    pub fn has(&self, flag: Flags) -> bool {
        self.command.spec.flags.has(flag)
    }

    #[inline]
    pub fn has_trait(&self, traits: Traits) -> bool {
        self.command.spec.traits.has(traits)
    }

    #[inline]
    pub fn has_role(&self, role: ScriptRole) -> bool {
        self.command.spec.script_role == Some(role)
    }
}

fn is_leader_only_read(command: &Command, container: Option<&str>) -> bool {
    let (spec, top_level) = (&command.spec, container.unwrap_or(command.spec.name));
    let is_in_engine = || commands::all().any(|it| it.spec.name == top_level);
    let names_keys = spec.key_specs.iter().flatten().any(|keys| keys.access != KeyAccess::NOT_KEY);
    let is_bounded = names_keys && !spec.is_superlinear || spec.flags.has(Flags::FAST);
    matches!(command.run, Run::Read(_)) && !(is_bounded && is_in_engine())
}

fn key_positions(spec: &Spec) -> Keys {
    let [first, second, _] = &spec.key_specs;
    match (first, second) {
        (None, _) => Keys::None,
        (Some(first), second) => match (first.begin, first.find, second) {
            (BeginSearch::Index(index), FindKeys::Range { last: 0, .. }, None) => {
                Keys::One(index as u8)
            }
            (BeginSearch::Index(index), FindKeys::Range { .. }, _) => {
                Keys::Several(Some(index as u8))
            }
            _ => Keys::Several(None),
        },
    }
}
