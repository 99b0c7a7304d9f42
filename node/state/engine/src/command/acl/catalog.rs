//! Numbers every command and subcommand. The number is an index into a selector's bitmap.

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::command::spec::{Categories, Flags};
use crate::command::{Args, Command, CommandTable, Run};

/// An executable command or subcommand.
#[derive(Clone, Copy)]
pub struct CatalogEntry {
    /// The parent command, for a subcommand.
    pub container: Option<&'static Command>,
    pub command: &'static Command,
}

impl CatalogEntry {
    /// `get`, or `config|get`.
    pub fn full_name(&self) -> String {
        let name = self.command.spec.name;
        match self.container {
            Some(container) => format!("{}|{name}", container.spec.name),
            None => name.to_owned(),
        }
    }

    /// Returns whether the command, or its container, is in `category`.
    pub(super) fn is_in(&self, category: Categories) -> bool {
        let has = |command: &Command| command.categories().has(category);
        has(self.command) || self.container.is_some_and(has)
    }
}

/// The catalog numbers assigned to a top-level command.
#[derive(Clone, Copy)]
enum Numbering {
    /// A command without subcommands.
    Single(u16),
    /// A container (a command such as `CONFIG` that has subcommands) that cannot run by itself.
    /// Its subcommands are numbered from here, in declaration order.
    Subcommands(u16),
    /// Like `Subcommands`, but the container is also executable and has the preceding number.
    ContainerAndSubcommands(u16),
}

/// All commands and subcommands, numbered for ACL checks.
pub struct CommandCatalog {
    table: CommandTable,
    /// Indexed by command ID.
    numbering: Vec<Numbering>,
    entries: Vec<CatalogEntry>,
}

impl CommandCatalog {
    /// Builds a catalog. The flag marks containers that can also run without a subcommand.
    pub fn new(commands: impl IntoIterator<Item = (&'static Command, bool)>) -> Self {
        let commands: Vec<(&'static Command, bool)> = commands.into_iter().collect();
        let table = CommandTable::from_commands(commands.iter().map(|(command, _)| *command));
        let (mut numbering, mut entries) = (Vec::new(), Vec::new());
        for (command, runs_alone) in commands {
            let first = entries.len() as u16;
            let Run::Container(subcommands) = command.run else {
                numbering.push(Numbering::Single(first));
                entries.push(CatalogEntry { container: None, command });
                continue;
            };
            if runs_alone {
                numbering.push(Numbering::ContainerAndSubcommands(first + 1));
                entries.push(CatalogEntry { container: None, command });
            } else {
                numbering.push(Numbering::Subcommands(first));
            }
            entries.extend(
                subcommands
                    .iter()
                    .map(|sub| CatalogEntry { container: Some(command), command: sub }),
            );
        }
        CommandCatalog { table, numbering, entries }
    }

    /// Returns the lookup table of top-level commands.
    #[inline]
    pub fn table(&self) -> &CommandTable {
        &self.table
    }

    /// Returns the number of executable commands and subcommands.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the executable commands and subcommands, indexed by number.
    pub fn entries(&self) -> &[CatalogEntry] {
        &self.entries
    }

    /// Returns the number of the requested command, without checking the arity, and whether
    /// argument 0 alone determines it.
    #[inline]
    pub fn find(&self, args: &Args<'_>) -> Option<(u16, bool)> {
        let (id, command) = self.table.find(&args[0])?;
        match self.numbering[id.0 as usize] {
            Numbering::Single(number) => Some((number, true)),
            Numbering::ContainerAndSubcommands(first) if args.len() == 1 => {
                Some((first - 1, false))
            }
            Numbering::Subcommands(first) | Numbering::ContainerAndSubcommands(first) => {
                let Run::Container(subcommands) = command.run else { return None };
                let name = args.try_get(1)?;
                let is_match = |sub: &Command| name.eq_ignore_ascii_case(sub.spec.name.as_bytes());
                Some((first + subcommands.iter().position(is_match)? as u16, false))
            }
        }
    }

    /// Returns the number of a command without subcommands. Internal commands are included.
    pub fn number_of(&self, name: &[u8]) -> Option<u16> {
        let (id, _) = self.table.find(name)?;
        match self.numbering[id.0 as usize] {
            Numbering::Single(number) => Some(number),
            Numbering::Subcommands(_) | Numbering::ContainerAndSubcommands(_) => None,
        }
    }

    /// Resolves the name in a rule: `get`, `config` (with all subcommands) or `config|get`.
    pub(super) fn resolve_rule(&self, name: &str) -> Option<RuleTarget> {
        let mut parts = name.splitn(2, '|');
        let (id, command) = self.table.find(parts.next()?.as_bytes())?;
        if command.spec.flags.has(Flags::INTERNAL) {
            return None;
        }
        let subcommands = if let Run::Container(list) = command.run { list } else { &[] };
        let (first, first_subcommand) = match self.numbering[id.0 as usize] {
            Numbering::Single(number) => (number, number + 1),
            Numbering::Subcommands(first) => (first, first),
            Numbering::ContainerAndSubcommands(first) => (first - 1, first),
        };
        let Some(name) = parts.next() else {
            let numbers = first..first_subcommand + subcommands.len() as u16;
            return Some(RuleTarget { numbers, has_subcommands: !subcommands.is_empty() });
        };
        let index = subcommands.iter().position(|sub| name.eq_ignore_ascii_case(sub.spec.name))?;
        let number = first_subcommand + index as u16;
        Some(RuleTarget { numbers: number..number + 1, has_subcommands: false })
    }
}

/// The commands that a rule refers to.
pub(super) struct RuleTarget {
    /// Their catalog numbers.
    pub(super) numbers: core::ops::Range<u16>,
    pub(super) has_subcommands: bool,
}
