//! Numbers every command and subcommand. The number is an index into a selector's bitmap.

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::command::{Args, Command, CommandTable, Run};
use crate::spec::{Categories, Flags};

/// An executable command or subcommand.
#[derive(Clone, Copy)]
pub struct Listed {
    /// The parent command, for a subcommand.
    pub container: Option<&'static Command>,
    pub command: &'static Command,
}

impl Listed {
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
enum Place {
    One(u16),
    /// The subcommands are numbered from here, in declaration order.
    Each(u16),
    /// Like `Subcommands`, but the container is also executable and has the preceding number.
    Both(u16),
}

/// All commands and subcommands, numbered for ACL checks.
pub struct Catalogue {
    table: CommandTable,
    /// Indexed by command ID.
    places: Vec<Place>,
    listed: Vec<Listed>,
}

impl Catalogue {
    /// Builds a catalog. The flag marks containers that can also run without a subcommand.
    pub fn new(commands: impl IntoIterator<Item = (&'static Command, bool)>) -> Self {
        let commands: Vec<(&'static Command, bool)> = commands.into_iter().collect();
        let table = CommandTable::of(commands.iter().map(|(command, _)| *command));
        let (mut places, mut listed) = (Vec::new(), Vec::new());
        for (command, runs_alone) in commands {
            let first = listed.len() as u16;
            let Run::Container(subs) = command.run else {
                places.push(Place::One(first));
                listed.push(Listed { container: None, command });
                continue;
            };
            if runs_alone {
                places.push(Place::Both(first + 1));
                listed.push(Listed { container: None, command });
            } else {
                places.push(Place::Each(first));
            }
            listed.extend(subs.iter().map(|sub| Listed { container: Some(command), command: sub }));
        }
        Catalogue { table, places, listed }
    }

    /// Returns the lookup table of top-level commands.
    #[inline]
    pub fn table(&self) -> &CommandTable {
        &self.table
    }

    /// Returns the number of executable commands and subcommands.
    pub fn len(&self) -> usize {
        self.listed.len()
    }

    pub fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    /// Returns the executable commands and subcommands, indexed by number.
    pub fn listed(&self) -> &[Listed] {
        &self.listed
    }

    /// Returns the number of the requested command, without checking the arity, and whether
    /// argument 0 alone determines it.
    #[inline]
    pub fn find(&self, args: &Args<'_>) -> Option<(u16, bool)> {
        let (id, command) = self.table.find(&args[0])?;
        match self.places[id.0 as usize] {
            Place::One(number) => Some((number, true)),
            Place::Both(first) if args.len() == 1 => Some((first - 1, false)),
            Place::Each(first) | Place::Both(first) => {
                let Run::Container(subs) = command.run else { return None };
                let word = args.try_get(1)?;
                let is_meant = |sub: &Command| word.eq_ignore_ascii_case(sub.spec.name.as_bytes());
                Some((first + subs.iter().position(is_meant)? as u16, false))
            }
        }
    }

    /// Returns the number of a command without subcommands. Internal commands are included.
    pub fn number_of(&self, name: &[u8]) -> Option<u16> {
        let (id, _) = self.table.find(name)?;
        match self.places[id.0 as usize] {
            Place::One(number) => Some(number),
            Place::Each(_) | Place::Both(_) => None,
        }
    }

    /// Resolves the name in a rule: `get`, `config` (with all subcommands) or `config|get`.
    pub(super) fn named(&self, name: &str) -> Option<Named> {
        let mut words = name.splitn(2, '|');
        let (id, command) = self.table.find(words.next()?.as_bytes())?;
        if command.spec.flags.has(Flags::INTERNAL) {
            return None;
        }
        let (first, subs): (u16, &[Command]) = match (self.places[id.0 as usize], &command.run) {
            (Place::Each(first), Run::Container(subs)) => (first, subs),
            (Place::Both(first), Run::Container(subs)) => (first - 1, subs),
            (Place::One(first) | Place::Each(first) | Place::Both(first), _) => (first, &[]),
        };
        let Some(word) = words.next() else {
            let runs_alone = !matches!(self.places[id.0 as usize], Place::Each(_));
            let count = subs.len() as u16 + u16::from(runs_alone);
            return Some(Named { numbers: first..first + count, has_parts: !subs.is_empty() });
        };
        let at = subs.iter().position(|sub| word.eq_ignore_ascii_case(sub.spec.name))? as u16;
        let number = first + at + u16::from(matches!(self.places[id.0 as usize], Place::Both(_)));
        Some(Named { numbers: number..number + 1, has_parts: false })
    }
}

/// The commands that a rule refers to.
pub(super) struct Named {
    pub(super) numbers: core::ops::Range<u16>,
    pub(super) has_parts: bool,
}
