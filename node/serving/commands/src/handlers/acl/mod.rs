//! The `ACL` commands. Users and roles are implemented in [`quoris_gateway::users`] and
//! [`quoris_gateway::acl`].

mod change;
pub(crate) mod commit;
mod log;
mod memory;
mod roles;
mod users;

use std::fmt::Write as _;

use quoris_engine::options;
use quoris_engine::spec::{Arg, Categories, Flags, Group, Spec, integer, string};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::{Outcome, node_error};
use quoris_resp::Writer;

use super::help;
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::subcommands;

pub(super) const COMMANDS: &[NodeCommand] = &[ACL];

const BASE_FLAGS: Flags = Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE);
const ADMIN: Flags = BASE_FLAGS.or(Flags::ADMIN);

/// ACL subcommand
const ACL: NodeCommand = NodeCommand::container(
    Spec::new("acl", Group::Server, "6.0.0", "A container for access control list commands.")
        .complexity("Depends on subcommand."),
    subcommands![
        CAT,
        change::DELUSER,
        users::DRYRUN,
        GENPASS,
        users::GETUSER,
        HELP,
        users::LIST,
        change::LOAD,
        log::LOG,
        change::SAVE,
        change::SETUSER,
        users::USERS,
        users::WHOAMI,
        roles::DELROLE,
        roles::GETROLE,
        roles::ROLES,
        roles::SETROLE,
    ],
);

const fn subcommand_spec(name: &'static str, summary: &'static str, args: &'static [Arg]) -> Spec {
    Spec::new(name, Group::Server, "6.0.0", summary).sub_args(args).flags(ADMIN)
}

/// `ACL CAT [category]`
const CAT: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec(
        "cat",
        "Lists the categories of commands, or the commands of one.",
        &[string("category").optional()],
    )
    .complexity("O(1) since the categories and commands are a fixed set.")
    .flags(BASE_FLAGS),
    cat,
);

/// `ACL GENPASS [bits]`
const GENPASS: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("genpass", "Generates a random password.", &[integer("bits").optional()])
        .flags(BASE_FLAGS),
    genpass,
);

/// ACL HELP
const HELP: NodeCommand =
    NodeCommand::new(Scope::Connection, help::spec("6.0.0"), |_, _, reply| {
        help::write_help(reply, "ACL", HELP_LINES)
    });

const HELP_LINES: &[&str] = &[
    "CAT [<category>]",
    "    List all commands that belong to <category>, or all command categories",
    "    when no category is specified.",
    "DELUSER <username> [<username> ...]",
    "    Delete a list of users.",
    "DRYRUN <username> <command> [<arg> ...]",
    "    Returns whether the user can execute the given command without executing the command.",
    "GETUSER <username>",
    "    Get the user's details.",
    "GENPASS [<bits>]",
    "    Generate a secure 256-bit user password. The optional `bits` argument can",
    "    be used to specify a different size.",
    "LIST",
    "    Show users details in config file format.",
    "LOAD",
    "    Reload users from the ACL file.",
    "LOG [<count> | RESET]",
    "    Show the ACL log entries.",
    "SAVE",
    "    Save the current config to the ACL file.",
    "SETUSER <username> <attribute> [<attribute> ...]",
    "    Create or modify a user with the specified attributes.",
    "USERS",
    "    List all the registered usernames.",
    "WHOAMI",
    "    Return the current connection username.",
    "SETROLE <role> [<rule> ...]",
    "    Create or modify a role. Assign it with SETUSER role=<role>,...",
    "GETROLE <role>",
    "    Get the role's rules and users.",
    "DELROLE <role> [<role> ...]",
    "    Delete roles that are not assigned to any user.",
    "ROLES",
    "    List the names of all roles.",
];

/// Default and maximum length of a generated password, in bits.
const PASSWORD_BITS: (i64, i64) = (256, 4096);
const BITS_PER_DIGIT: usize = 4;

fn cat(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let names: Vec<String> = match args.try_get(2) {
        None => Categories::ALL.names().map(str::to_owned).collect(),
        Some(_) if args.len() > 3 => return Err(CommandError::subcommand_syntax("ACL", &args[1])),
        Some(name) => {
            let category = str::from_utf8(name).ok().and_then(Categories::by_name);
            let category = category.ok_or_else(|| unknown_name_error("Unknown category", name))?;
            super::command::names_in_category(&cx.gateway.registry, category)
        }
    };
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    Ok(Outcome::Done)
}

/// `ERR Unknown category 'x'`
fn unknown_name_error(message: &str, name: &[u8]) -> CommandError {
    CommandError::text(format!("ERR {message} '{}'", quoris_resp::excerpt(name)))
}

fn genpass(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let bits = match args.try_get(2) {
        None => PASSWORD_BITS.0,
        Some(_) if args.len() > 3 => return Err(CommandError::subcommand_syntax("ACL", &args[1])),
        Some(arg) => {
            let bits = options::integer(arg)?;
            Some(bits)
                .filter(|bits| (1..=PASSWORD_BITS.1).contains(bits))
                .ok_or(node_error::PASSWORD_BITS)?
        }
    };
    let digits = (bits as usize).div_ceil(BITS_PER_DIGIT);
    let mut text = String::new();
    while text.len() < digits {
        let _ = write!(text, "{:016x}", cx.server.entropy.next_u64());
    }
    reply.bulk(&text.as_bytes()[..digits]);
    Ok(Outcome::Done)
}
