//! The command table: the engine's commands and those that the node handles itself.

mod declare;
mod renamed;

use std::cell::Cell;
use std::ops::Deref;
use std::rc::Rc;

use quoris_engine::acl::CommandCatalog;
use quoris_engine::commands::FAMILIES;
use quoris_engine::spec::{Flags, KeyAccess};
use quoris_engine::{Args, Command, CommandTable, Run};
use quoris_shard_api::CommandInfo;

use self::declare::Handlers;
pub use self::declare::{Handler, NodeCommand, NodeCx, Outcome, Subcommands, declarations};
pub(crate) use self::renamed::{RenamedCommands, ResolvedName};
use crate::scripts::{NODE_SUBCOMMANDS, NodeSubcommand};

/// How a command behaves with respect to `MULTI`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MultiRole {
    /// Queued after `MULTI`.
    Queued,
    /// Affects only the session, so it runs immediately, even after a pipelined write.
    SessionOnly,
    /// Runs without being queued.
    NotQueued,
    /// `WATCH`: not queued, and routed by its keys.
    Watch,
    /// `EXEC`.
    Exec,
    /// `SELECT`: queued, and changes the database of the commands queued after it.
    Select,
    /// `CONFIG SET`: queued as a write if it changes only replicated settings.
    ConfigSet,
}

impl MultiRole {
    fn for_command(command: &Command, container: Option<&str>) -> MultiRole {
        match (command.spec.name, container) {
            ("multi" | "discard", None) => MultiRole::SessionOnly,
            ("exec", None) => MultiRole::Exec,
            ("watch", None) => MultiRole::Watch,
            ("quit" | "reset", None) => MultiRole::NotQueued,
            ("select", None) => MultiRole::Select,
            ("set", Some("config")) => MultiRole::ConfigSet,
            _ => MultiRole::Queued,
        }
    }
}

/// An executable command or subcommand, with the properties that dispatch needs.
pub struct CommandEntry {
    info: CommandInfo,
    /// `CLIENT PAUSE WRITE` applies to it.
    pub(crate) pauses_as_write: bool,
    /// The minimum engine version of the shard; 0 for any.
    pub(crate) min_engine_version: u32,
    pub(crate) multi_role: MultiRole,
    /// The node's handler, or `None` if the engine runs the command. An engine write with a handler
    /// is cluster-wide: see [`Gateway::is_cluster_wide`].
    ///
    /// [`Gateway::is_cluster_wide`]: crate::gateway::Gateway::is_cluster_wide
    pub(crate) handler: Option<Handler>,
}

impl Deref for CommandEntry {
    type Target = CommandInfo;

    #[inline]
    fn deref(&self) -> &CommandInfo {
        &self.info
    }
}

/// The command table.
///
/// # Examples
///
/// A lookup resolves subcommands, checks the arity and locates the keys for routing:
///
/// ```
/// use quoris_engine::Args;
/// use quoris_gateway::commands::FAMILIES;
/// use quoris_gateway::registry::Registry;
/// use quoris_shard_api::Keys;
///
/// let registry = Registry::new(FAMILIES);
/// let find = |request: &str| {
///     let (mut spans, mut bytes) = (Vec::new(), Vec::new());
///     quoris_resp::split_words(request.as_bytes(), &mut spans, &mut bytes).unwrap();
///     registry.find(&Args::new(&bytes, &spans)).map(|entry| (entry.full_name(), entry.keys))
/// };
///
/// assert_eq!(find("GET user:1"), Some(("get".to_owned(), Keys::One(1))));
/// assert_eq!(find("CONFIG GET maxmemory"), Some(("config|get".to_owned(), Keys::None)));
/// assert_eq!(find("GET"), None);
/// ```
pub struct Registry {
    catalog: Rc<CommandCatalog>,
    /// In the same order as the catalog.
    entries: Vec<CommandEntry>,
    /// Caches the last name looked up, packed by [`pack_name`], with its index. Pipelines often
    /// repeat a command.
    lookup_cache: Cell<(u64, u16)>,
    pub(crate) renamed: RenamedCommands,
}

impl Registry {
    /// The engine's commands and those of `families`.
    pub fn new(families: &[&'static [NodeCommand]]) -> Self {
        let engine = FAMILIES.iter().copied().flatten().map(|command| (command, None));
        let node = families.iter().copied().flatten();
        let node = node.map(|node| (&node.command, Some(&node.handlers)));
        let all: Vec<_> = engine.chain(node).collect();
        let commands = all.iter().map(|(command, handlers)| {
            (*command, matches!(handlers, Some(Handlers::Container(_, Some(_)))))
        });
        let mut entries = Vec::new();
        all.iter().for_each(|(command, handlers)| add_entries(&mut entries, command, *handlers));
        let catalog = Rc::new(CommandCatalog::new(commands));
        assert_eq!(
            catalog.len(),
            entries.len(),
            "the catalog and the registry number commands alike"
        );
        Registry {
            catalog,
            entries,
            lookup_cache: Cell::new((0, 0)),
            renamed: RenamedCommands::default(),
        }
    }

    /// Looks up a request's command. Returns `None` if it is unknown or internal, or has the wrong
    /// arity.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    pub fn find(&self, args: &Args<'_>) -> Option<&CommandEntry> {
        let packed = pack_name(&args[0]);
        let (cached_name, command_index) = self.lookup_cache.get();
        let entry = if packed == cached_name && packed != 0 {
            &self.entries[command_index as usize]
        } else {
            self.lookup_uncached(args, packed)?
        };
        let spec = &entry.command.spec;
        (spec.accepts(args.len()) && !spec.flags.has(Flags::INTERNAL)).then_some(entry)
    }

    fn lookup_uncached(&self, args: &Args<'_>, packed: u64) -> Option<&CommandEntry> {
        let (command_index, is_top_level) = self.catalog.find(args)?;
        if is_top_level {
            self.lookup_cache.set((packed, command_index));
        }
        Some(&self.entries[command_index as usize])
    }

    /// Returns Redis's error for a request that [`Registry::find`] rejected, and the command to
    /// count it against.
    pub(crate) fn lookup_error(
        &self,
        args: &Args<'_>,
    ) -> (quoris_engine::CommandError, Option<u16>) {
        match self.table().resolve_checked(args) {
            _ if self.renamed.resolve(&args[0]) == ResolvedName::Removed => {
                (unknown_command_error(args), None)
            }
            Err(error) => (error, self.catalog.number_of(&args[0])),
            // Internal commands are hidden from clients.
            Ok(_) => (unknown_command_error(args), None),
        }
    }

    /// Returns the index of a command without subcommands, including internal ones.
    pub(crate) fn index_of(&self, name: &[u8]) -> Option<u16> {
        self.catalog.number_of(name)
    }

    /// Returns the command catalog that ACL rules refer to.
    pub fn catalog(&self) -> &Rc<CommandCatalog> {
        &self.catalog
    }

    #[inline]
    pub fn entry(&self, command_index: u16) -> &CommandEntry {
        &self.entries[command_index as usize]
    }

    /// Returns all executable commands and subcommands.
    pub fn entries(&self) -> &[CommandEntry] {
        &self.entries
    }

    /// Returns the top-level commands by name, including containers.
    pub fn table(&self) -> &CommandTable {
        self.catalog.table()
    }
}

/// Appends the entry for a command, or those for its subcommands.
fn add_entries(
    entries: &mut Vec<CommandEntry>,
    command: &'static Command,
    handlers: Option<&'static Handlers>,
) {
    let mut push = |command, container, handler| {
        entries.push(new_entry(entries.len() as u16, command, container, handler));
    };
    let Run::Container(subs) = command.run else {
        let handler = handlers.map(|handlers| match handlers {
            Handlers::One(handler) => *handler,
            _ => unreachable!("a command without subcommands has exactly one handler"),
        });
        return push(command, None, handler);
    };
    if let Some(Handlers::Container(_, default_handler @ Some(_))) = handlers {
        push(command, None, *default_handler);
    }
    for (index, sub) in subs.iter().enumerate() {
        let handler = match handlers {
            Some(Handlers::Container(nodes, _)) => match nodes[index].handlers {
                Handlers::One(handler) => Some(handler),
                Handlers::Engine => None,
                Handlers::Container(..) => unreachable!("subcommands have no subcommands"),
            },
            Some(_) => unreachable!("a container has a handler per subcommand"),
            None => node_handler_for(command, sub),
        };
        push(sub, Some(command.spec.name), handler);
    }
}

/// Returns the node's handler for a subcommand of an engine container, if it has one.
fn node_handler_for(container: &Command, sub: &Command) -> Option<Handler> {
    let is_match = |(parent, name, _): &&NodeSubcommand| {
        *parent == container.spec.name && *name == sub.spec.name
    };
    NODE_SUBCOMMANDS.iter().find(is_match).map(|(.., handler)| *handler)
}

/// Packs a name of up to seven bytes and its length into an integer. Returns 0 for longer names.
#[inline]
fn pack_name(name: &[u8]) -> u64 {
    if name.len() > 7 {
        return 0;
    }
    name.iter().fold(name.len() as u64, |packed, byte| packed << 8 | u64::from(*byte))
}

fn unknown_command_error(args: &Args<'_>) -> quoris_engine::CommandError {
    let empty = CommandTable::from_commands([]);
    empty.resolve_checked(args).err().expect("an empty table knows no command")
}

fn new_entry(
    command_index: u16,
    command: &'static Command,
    container: Option<&'static str>,
    handler: Option<Handler>,
) -> CommandEntry {
    let name = command.spec.name;
    CommandEntry {
        info: CommandInfo::new(command_index, command, container),
        pauses_as_write: is_paused_as_write(command, container),
        min_engine_version: command.spec.min_engine_version,
        multi_role: MultiRole::for_command(command, container),
        handler: handler.or_else(|| crate::functions::cluster_wide_handler(container, name)),
    }
}

/// Whether `CLIENT PAUSE WRITE` applies, following Redis: `SCRIPT` subcommands are local there,
/// while `PUBLISH` and the cardinality cached by `PFCOUNT` are replicated.
fn is_paused_as_write(command: &Command, container: Option<&str>) -> bool {
    let deletes_keys = || {
        let specs = command.spec.key_specs.iter().flatten();
        specs.clone().any(|keys| keys.access == KeyAccess::READ_DELETE)
    };
    match command.run {
        Run::Write(_) | Run::Script(_) => container != Some("script"),
        Run::Node => matches!(command.spec.name, "publish" | "spublish") || deletes_keys(),
        _ => command.spec.name == "pfcount",
    }
}

#[cfg(test)]
mod tests {
    use quoris_resp::split_words;

    use super::*;
    use crate::commands;

    fn find_name(registry: &Registry, line: &str) -> Option<String> {
        let (mut spans, mut buffer) = (Vec::new(), Vec::new());
        split_words(line.as_bytes(), &mut spans, &mut buffer).expect("balanced quotes");
        registry.find(&Args::new(&buffer, &spans)).map(|entry| entry.full_name())
    }

    #[test]
    fn lookup_cache_does_not_affect_results() {
        let registry = Registry::new(commands::FAMILIES);
        let table = [
            ("GET a", Some("get")),
            ("GET a", Some("get")),
            ("GET", None),
            ("get a", Some("get")),
            ("SET a b", Some("set")),
            ("GETRANGE a 0 1", Some("getrange")),
            ("GETRANGE a 0 1", Some("getrange")),
            ("nosuch", None),
            ("\"\"", None),
            ("\"\"", None),
            ("GET a", Some("get")),
            ("quoris.expire a", None),
        ];
        for (line, expected) in table {
            assert_eq!(find_name(&registry, line).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn command_index_is_the_position_in_the_registry() {
        let registry = Registry::new(commands::FAMILIES);
        for (index, entry) in registry.entries().iter().enumerate() {
            assert_eq!(entry.command_index as usize, index, "{}", entry.full_name());
        }
    }
}
