//! All commands that clients may call: the engine's, and those that the node runs itself.

mod declare;
mod renamed;

use std::cell::Cell;
use std::rc::Rc;

use quoris_engine::access::Catalogue;
use quoris_engine::commands::{FAMILIES, as_read};
use quoris_engine::growth::Growth;
use quoris_engine::spec::{Begin, Find, Flags, Group, KeyAccess, Spec};
use quoris_engine::{Args, Command, CommandTable, Run};

use self::declare::Handlers;
pub use self::declare::{Handler, NodeCommand, NodeCx, Outcome, Subcommands, declarations};
pub(crate) use self::renamed::{Meaning, Renamed};
use crate::scripts::{PARTS, Part};

/// Where the keys of a command are, in the form that routing wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// There are none.
    None,
    /// Exactly one, which is this word.
    One(u8),
    /// To be looked for with the key specifications; the first is this word if that is known.
    Several(Option<u8>),
}

impl Keys {
    /// The word of the first key, where that does not take a search.
    #[inline]
    pub fn first(self) -> Option<usize> {
        match self {
            Keys::One(word) | Keys::Several(Some(word)) => Some(word as usize),
            Keys::None | Keys::Several(None) => None,
        }
    }
}

/// What a command is to a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It is queued after `MULTI`.
    Queued,
    /// It runs at once, also behind writes of the same pipeline: it only concerns the session.
    Instant,
    /// It is not queued.
    Free,
    /// `WATCH`, which is not queued and goes where the keys are.
    Watch,
    /// `EXEC`.
    Exec,
    /// `SELECT`: those behind it run in another database.
    Select,
    /// `CONFIG SET`: queued as a write if it changes only replicated settings.
    ConfigSet,
}

impl Role {
    fn of(command: &Command, container: Option<&str>) -> Role {
        match (command.spec.name, container) {
            ("multi" | "discard", None) => Role::Instant,
            ("exec", None) => Role::Exec,
            ("watch", None) => Role::Watch,
            ("quit" | "reset", None) => Role::Free,
            ("select", None) => Role::Select,
            ("set", Some("config")) => Role::ConfigSet,
            _ => Role::Queued,
        }
    }
}

/// A command or subcommand that can run.
pub struct Entry {
    /// Its number: the index of its statistics.
    pub number: u16,
    /// Its declaration.
    pub command: &'static Command,
    /// The name of the command that it is a subcommand of.
    pub container: Option<&'static str>,
    /// Its keys.
    pub keys: Keys,
    /// What it runs as where it only reads: a script that never writes, or what is about scripts on a
    /// node that does not lead its shard.
    pub(crate) as_read: Option<&'static Command>,
    /// `CLIENT PAUSE WRITE` holds it back.
    pub(crate) is_held: bool,
    /// The revision of the engine that its shard has to know: 0 if any will do.
    pub(crate) revision: u32,
    /// It can allocate much more than the size of its request, so its entry needs a budget.
    pub(crate) needs_budget: bool,
    /// It takes about the same short time whenever it is called.
    pub is_cheap: bool,
    /// What it is to a transaction.
    pub(crate) role: Role,
    /// How the node runs it, even if the engine could; `None` if the engine does. A write of the
    /// engine that has one concerns all shards: see [`Gateway::concerns_all_shards`].
    ///
    /// [`Gateway::concerns_all_shards`]: crate::gateway::Gateway::concerns_all_shards
    pub(crate) handler: Option<Handler>,
}

impl Entry {
    /// `get`, or `config|get`.
    pub fn full_name(&self) -> String {
        match self.container {
            Some(container) => format!("{container}|{}", self.command.spec.name),
            None => self.command.spec.name.to_owned(),
        }
    }

    /// Calls `visit` with the words of the keys of a request, until it returns true; true if it
    /// did.
    pub(crate) fn each_key(&self, args: &Args<'_>, visit: impl FnMut(usize) -> bool) -> bool {
        let mut words = Vec::new();
        for spec in self.command.spec.key_specs.iter().flatten() {
            // A request that does not fit fails in the handler, with the handler's words.
            let _ = spec.find_in(args.len(), |word| args.get(word), &mut words);
        }
        words.into_iter().any(visit)
    }

    /// Whether it may touch keys that its request does not name in the place of keys.
    pub(crate) fn touches_undeclared(&self) -> bool {
        self.keys == Keys::None || self.command.spec.group == Group::Scripting
    }

    /// Whether it is a command of the node that takes keys away.
    pub(crate) fn takes_keys(&self) -> bool {
        let specs = &self.command.spec.key_specs;
        matches!(self.command.run, Run::Node)
            && specs.iter().flatten().any(|keys| keys.access == KeyAccess::TAKE)
    }

    /// Whether it has a flag.
    #[inline]
    pub fn has(&self, flag: Flags) -> bool {
        self.command.spec.flags.has(flag)
    }
}

/// All commands.
pub struct Registry {
    catalogue: Rc<Catalogue>,
    /// By the command's number in the catalogue.
    entries: Vec<Entry>,
    /// The name found last, as it was written, and its number: pipelines repeat themselves.
    last: Cell<(u64, u16)>,
    pub(crate) renamed: Renamed,
}

impl Registry {
    /// The engine's commands and those of `families`.
    pub fn new(families: &[&'static [NodeCommand]]) -> Self {
        let engine = FAMILIES.iter().copied().flatten().map(|command| (command, None));
        let node = families.iter().copied().flatten();
        let node = node.map(|node| (&node.command, Some(&node.handlers)));
        let all: Vec<_> = engine.chain(node).collect();
        let commands = all.iter().map(|(command, handlers)| {
            (*command, matches!(handlers, Some(Handlers::Each(_, Some(_)))))
        });
        let mut entries = Vec::new();
        all.iter().for_each(|(command, handlers)| add(&mut entries, command, *handlers));
        let catalogue = Rc::new(Catalogue::new(commands));
        assert_eq!(catalogue.len(), entries.len(), "both number what can run in the same order");
        Registry { catalogue, entries, last: Cell::new((0, 0)), renamed: Renamed::default() }
    }

    /// The command that a request names, if there is one and the number of words fits.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    pub fn find(&self, args: &Args<'_>) -> Option<&Entry> {
        let packed = pack(&args[0]);
        let (last, number) = self.last.get();
        let entry = if packed == last && packed != 0 {
            &self.entries[number as usize]
        } else {
            self.look_up(args, packed)?
        };
        let spec = &entry.command.spec;
        (spec.accepts(args.len()) && !spec.flags.has(Flags::INTERNAL)).then_some(entry)
    }

    fn look_up(&self, args: &Args<'_>, packed: u64) -> Option<&Entry> {
        let (number, is_alone) = self.catalogue.find(args)?;
        if is_alone {
            self.last.set((packed, number));
        }
        Some(&self.entries[number as usize])
    }

    /// Why [`Registry::find`] found nothing, in Redis's words, and whose refusal it is to count.
    pub(crate) fn refusal(&self, args: &Args<'_>) -> (quoris_engine::CommandError, Option<u16>) {
        match self.table().check(args) {
            _ if self.renamed.meaning(&args[0]) == Meaning::Nothing => (unknown(args), None),
            Err(error) => (error, self.catalogue.number_of(&args[0])),
            // An internal command: to a client it does not exist.
            Ok(_) => (unknown(args), None),
        }
    }

    /// The number of a command without subcommands, internal ones among them.
    pub(crate) fn number_of(&self, name: &[u8]) -> Option<u16> {
        self.catalogue.number_of(name)
    }

    /// The commands as rules about users name them.
    pub(crate) fn catalogue(&self) -> &Rc<Catalogue> {
        &self.catalogue
    }

    /// The entry with this number.
    #[inline]
    pub fn entry(&self, number: u16) -> &Entry {
        &self.entries[number as usize]
    }

    /// All commands and subcommands that can run.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// All commands by name, containers among them.
    pub fn table(&self) -> &CommandTable {
        self.catalogue.table()
    }
}

/// Appends what can run of a command.
fn add(entries: &mut Vec<Entry>, command: &'static Command, handlers: Option<&'static Handlers>) {
    let mut push = |command, container, handler| {
        entries.push(entry(entries.len() as u16, command, container, handler));
    };
    let Run::Container(subs) = command.run else {
        let handler = handlers.map(|handlers| match handlers {
            Handlers::One(handler) => *handler,
            _ => unreachable!("only a container has several, and only in it is the engine's"),
        });
        return push(command, None, handler);
    };
    if let Some(Handlers::Each(_, alone @ Some(_))) = handlers {
        push(command, None, *alone);
    }
    for (at, sub) in subs.iter().enumerate() {
        let handler = match handlers {
            Some(Handlers::Each(nodes, _)) => match nodes[at].handlers {
                Handlers::One(handler) => Some(handler),
                Handlers::Engine => None,
                Handlers::Each(..) => unreachable!("subcommands have no subcommands"),
            },
            Some(_) => unreachable!("a container has several"),
            None => part(command, sub),
        };
        push(sub, Some(command.spec.name), handler);
    }
}

/// What the node runs of a container of the engine.
fn part(container: &Command, sub: &Command) -> Option<Handler> {
    let named = |(of, name, _): &&Part| *of == container.spec.name && *name == sub.spec.name;
    PARTS.iter().find(named).map(|(.., handler)| *handler)
}

/// A name of up to seven bytes and its length as one number; zero for a longer one.
#[inline]
fn pack(name: &[u8]) -> u64 {
    if name.len() > 7 {
        return 0;
    }
    name.iter().fold(name.len() as u64, |packed, byte| packed << 8 | u64::from(*byte))
}

fn unknown(args: &Args<'_>) -> quoris_engine::CommandError {
    let empty = CommandTable::of([]);
    empty.check(args).err().expect("an empty table knows no command")
}

fn entry(
    number: u16,
    command: &'static Command,
    container: Option<&'static str>,
    handler: Option<Handler>,
) -> Entry {
    let spec = &command.spec;
    let is_of_data = matches!(command.run, Run::Read(_) | Run::Write(_));
    let is_cheap = spec.flags.has(Flags::FAST) || is_of_data && spec.complexity == "O(1)";
    let role = Role::of(command, container);
    let handler = handler.or_else(|| crate::functions::handler(container, spec.name));
    let (keys, as_read) = (keys_of(spec), as_read(container, spec.name));
    let (is_held, revision) = (is_held(command, container), spec.revision);
    let needs_budget = !matches!(spec.growth, Growth::Proportional);
    Entry {
        number,
        command,
        container,
        keys,
        as_read,
        is_held,
        revision,
        needs_budget,
        is_cheap,
        role,
        handler,
    }
}

/// Whether a command changes something beyond this node, as Redis sees it: scripts are kept by each
/// node there, and messages and the cached count of a `HyperLogLog` go to replicas.
fn is_held(command: &Command, container: Option<&str>) -> bool {
    let takes_keys = || {
        let specs = command.spec.key_specs.iter().flatten();
        specs.clone().any(|keys| keys.access == KeyAccess::TAKE)
    };
    match command.run {
        Run::Write(_) => container != Some("script"),
        Run::Node => matches!(command.spec.name, "publish" | "spublish") || takes_keys(),
        _ => command.spec.name == "pfcount",
    }
}

fn keys_of(spec: &Spec) -> Keys {
    let [first, second, _] = &spec.key_specs;
    match (first, second) {
        (None, _) => Keys::None,
        (Some(first), second) => match (first.begin, first.find, second) {
            (Begin::Index(at), Find::Range { last: 0, .. }, None) => Keys::One(at as u8),
            (Begin::Index(at), Find::Range { .. }, _) => Keys::Several(Some(at as u8)),
            _ => Keys::Several(None),
        },
    }
}

#[cfg(test)]
mod tests {
    use quoris_resp::split_words;

    use super::*;
    use crate::commands;

    fn found(registry: &Registry, line: &str) -> Option<String> {
        let (mut spans, mut words) = (Vec::new(), Vec::new());
        split_words(line.as_bytes(), &mut spans, &mut words).expect("balanced quotes");
        registry.find(&Args::new(&words, &spans)).map(Entry::full_name)
    }

    #[test]
    fn a_name_is_found_whatever_was_looked_for_before() {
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
            assert_eq!(found(&registry, line).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn numbers_are_indexes() {
        let registry = Registry::new(commands::FAMILIES);
        for (at, entry) in registry.entries().iter().enumerate() {
            assert_eq!(entry.number as usize, at, "{}", entry.full_name());
        }
    }
}
