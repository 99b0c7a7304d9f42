//! `COMMAND`: introspection of the command table, derived from the command declarations.

mod docs;
mod info;
mod keys;
mod list;

use quoris_engine::options::Keyword;
use quoris_engine::spec::{Arg, Categories, Flags, Group, Spec, one_of, pattern, string};
use quoris_engine::{Args, Command, Result, Run};
use quoris_gateway::Outcome;
use quoris_gateway::registry::Registry;
use quoris_resp::Writer;

use super::help;
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::subcommands;

pub(super) const COMMANDS: &[NodeCommand] = &[COMMAND];

const FLAGS: Flags = Flags::LOADING.or(Flags::STALE);
const UNORDERED: &[&str] = &["nondeterministic_output_order"];
const COMMAND_WITH_ARGS: &[Arg] = &[string("command"), string("arg").optional().multiple()];
const NAMES: &[Arg] = &[string("command-name").optional().multiple()];
const PER_COMMAND_COMPLEXITY: &str = "O(N) where N is the number of commands to look up";
const PER_ARGUMENT_COMPLEXITY: &str = "O(N) where N is the number of arguments to the command";

const fn subcommand_spec(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Server, since, summary)
        .sub_args(&[])
        .flags(FLAGS)
        .categories(Categories::CONNECTION)
}

/// COMMAND
const COMMAND: NodeCommand = NodeCommand::container(
    Spec::new("command", Group::Server, "2.8.13", "Describes all commands.")
        .flags(FLAGS)
        .categories(Categories::CONNECTION)
        .complexity("O(N) where N is the total number of Redis commands")
        .tips(UNORDERED),
    subcommands![COUNT, DOCS, GETKEYS, GETKEYSANDFLAGS, HELP, INFO, LIST],
)
.with_default_handler(Scope::Connection, describe_all);

/// COMMAND COUNT
const COUNT: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    subcommand_spec("count", "2.8.13", "Counts the commands."),
    |cx, _, reply| reply.count(commands(&cx.gateway.registry).count()),
);

/// `COMMAND DOCS [command-name ...]`
const DOCS: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    subcommand_spec("docs", "7.0.0", "Returns the documentation of commands.")
        .sub_args(NAMES)
        .complexity(PER_COMMAND_COMPLEXITY)
        .tips(UNORDERED),
    docs,
);

/// `COMMAND GETKEYS command [arg ...]`
const GETKEYS: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("getkeys", "2.8.13", "Extracts the keys from a command.")
        .sub_args(COMMAND_WITH_ARGS)
        .complexity(PER_ARGUMENT_COMPLEXITY),
    getkeys,
);

/// `COMMAND GETKEYSANDFLAGS command [arg ...]`
const GETKEYSANDFLAGS: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec(
        "getkeysandflags",
        "7.0.0",
        "Extracts the keys and their access flags from a command.",
    )
    .sub_args(COMMAND_WITH_ARGS)
    .complexity(PER_ARGUMENT_COMPLEXITY),
    getkeysandflags,
);

/// COMMAND HELP
const HELP: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("help", "5.0.0", "Lists the subcommands."),
    |_, _, reply| help::write_help(reply, "COMMAND", HELP_LINES),
);

/// `COMMAND INFO [command-name ...]`
const INFO: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("info", "2.8.13", "Describes commands.")
        .sub_args(NAMES)
        .complexity(PER_COMMAND_COMPLEXITY)
        .tips(UNORDERED),
    describe,
);

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`
const LIST: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("list", "7.0.0", "Lists command names.")
        .sub_args(&[one_of(
            "filterby",
            &[
                string("module-name").after("MODULE"),
                string("category").after("ACLCAT"),
                pattern("pattern").after("PATTERN"),
            ],
        )
        .after("FILTERBY")
        .optional()])
        .complexity("O(N) where N is the total number of Redis commands")
        .tips(UNORDERED),
    list,
);

const HELP_LINES: &[&str] = &[
    "(no subcommand)",
    "    Return details about all Redis commands.",
    "COUNT",
    "    Return the total number of commands in this Redis server.",
    "LIST",
    "    Return a list of all commands in this Redis server.",
    "INFO [<command-name> ...]",
    "    Return details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "DOCS [<command-name> ...]",
    "    Return documentation details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "GETKEYS <full-command>",
    "    Return the keys from a full Redis command.",
    "GETKEYSANDFLAGS <full-command>",
    "    Return the keys and the access flags from a full Redis command.",
];

/// A command, or a subcommand with its container's name.
#[derive(Clone, Copy)]
struct CommandRef {
    command: &'static Command,
    container: Option<&'static str>,
}

impl CommandRef {
    /// `get`, or `config|get`.
    fn full_name(self) -> String {
        let name = self.command.spec.name;
        self.container.map_or_else(|| name.to_owned(), |container| format!("{container}|{name}"))
    }

    fn subcommands(self) -> impl ExactSizeIterator<Item = CommandRef> {
        let subs: &'static [Command] = match self.command.run {
            Run::Container(subs) => subs,
            _ => &[],
        };
        let container = Some(self.command.spec.name);
        subs.iter().map(move |command| CommandRef { command, container })
    }
}

/// The commands that clients can call, without subcommands.
fn commands(registry: &Registry) -> impl Iterator<Item = CommandRef> {
    let all = registry.table().iter();
    all.filter(|command| !command.spec.flags.has(Flags::INTERNAL))
        .map(|command| CommandRef { command, container: None })
}

/// The full names of the commands and subcommands of an ACL category.
pub(super) fn names_in_category(registry: &Registry, category: Categories) -> Vec<String> {
    matching_names(registry, &list::Filter::Category(category))
}

fn matching_names(registry: &Registry, filter: &list::Filter<'_>) -> Vec<String> {
    commands(registry)
        .flat_map(|command| std::iter::once(command).chain(command.subcommands()))
        .filter(|command| filter.accepts(*command))
        .map(CommandRef::full_name)
        .collect()
}

/// The command called `name`, or the subcommand called `container|name`.
fn lookup(registry: &Registry, name: &[u8]) -> Option<CommandRef> {
    let mut parts = name.splitn(2, |byte| *byte == b'|');
    let (_, command) = registry.table().find(parts.next()?)?;
    let found = CommandRef { command, container: None };
    if command.spec.flags.has(Flags::INTERNAL) {
        return None;
    }
    match parts.next() {
        None => Some(found),
        Some(sub_name) => found
            .subcommands()
            .find(|sub| &*Keyword::new(sub_name) == sub.command.spec.name.as_bytes()),
    }
}

fn describe_all(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let registry = &cx.gateway.registry;
    reply.array(commands(registry).count());
    commands(registry).for_each(|command| info::write_info(command, reply));
    Ok(Outcome::Done)
}

fn describe(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    if args.len() == 2 {
        return describe_all(cx, args, reply);
    }
    reply.array(args.len() - 2);
    for name in args.from(2) {
        match lookup(&cx.gateway.registry, name) {
            Some(command) => info::write_info(command, reply),
            None => reply.null_array(),
        }
        if reply.is_truncated() {
            break;
        }
    }
    Ok(Outcome::Done)
}

fn docs(cx: &NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) {
    let registry = &cx.gateway.registry;
    let found: Vec<CommandRef> = match args.len() {
        2 => commands(registry).collect(),
        _ => args.from(2).filter_map(|name| lookup(registry, name)).collect(),
    };
    reply.map(found.len());
    for command in found {
        docs::write_docs(command, reply);
        if reply.is_truncated() {
            break;
        }
    }
}

fn getkeys(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let found = keys::find_keys(&cx.gateway.registry, &args)?;
    reply.array(found.len());
    found.iter().for_each(|(key, _)| reply.bulk(key));
    Ok(Outcome::Done)
}

fn getkeysandflags(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let found = keys::find_keys(&cx.gateway.registry, &args)?;
    reply.array(found.len());
    for (key, access) in found {
        reply.array(2);
        reply.bulk(key);
        reply.set(access.names().count());
        access.names().for_each(|name| reply.simple(name));
    }
    Ok(Outcome::Done)
}

fn list(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let names = matching_names(&cx.gateway.registry, &list::Filter::parse(&args)?);
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    Ok(Outcome::Done)
}

#[cfg(test)]
mod coverage;
#[cfg(test)]
mod info_line;
#[cfg(test)]
mod tests;
