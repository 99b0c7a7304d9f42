//! `ACL GETUSER`, `LIST`, `USERS`, `WHOAMI` and `DRYRUN`.

use quoris_engine::acl::{Permissions, RuleFormat, Selector};
use quoris_engine::spec::{Flags, Group, Spec, string};
use quoris_engine::{Args, CommandError, Result, Run};
use quoris_gateway::{Gateway, Outcome};
use quoris_resp::Writer;

use super::{ADMIN, BASE_FLAGS, subcommand_spec};
use crate::declare::{NodeCommand, NodeCx, Scope};

const PER_USER_COMPLEXITY: &str = "O(N). Where N is the number of configured users.";

/// ACL GETUSER username
pub(super) const GETUSER: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    subcommand_spec("getuser", "Describes a user.", &[string("username")])
        .complexity(
            "O(N). Where N is the number of password, command and pattern rules that the user has.",
        )
        .secrets(|args| (2..args.len()).collect()),
    getuser,
);

/// ACL LIST
pub(super) const LIST: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    subcommand_spec("list", "Lists the users with their rules.", &[])
        .complexity(PER_USER_COMPLEXITY),
    list,
);

/// ACL USERS
pub(super) const USERS: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    subcommand_spec("users", "Lists the names of the users.", &[]).complexity(PER_USER_COMPLEXITY),
    |cx, _, reply| write_bulk_array(cx.gateway.acl.acl_table().users.keys(), reply),
);

/// ACL WHOAMI
pub(super) const WHOAMI: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    subcommand_spec("whoami", "Returns the connection's user name.", &[]).flags(BASE_FLAGS),
    |cx, _, reply| reply.bulk(&cx.session.auth.user_name()),
);

/// `ACL DRYRUN username command [arg …]`
pub(super) const DRYRUN: NodeCommand = NodeCommand::new(
    Scope::Connection,
    Spec::new("dryrun", Group::Server, "7.0.0", "Checks whether a user may run a command.")
        .sub_args(&[string("username"), string("command"), string("arg").optional().multiple()])
        .flags(ADMIN),
    dryrun,
);

/// Number of arguments before the tested command: `ACL DRYRUN username`.
const DRYRUN_PREFIX_LEN: usize = 3;

fn getuser(cx: &NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) {
    let Some(user) = cx.gateway.acl.get(&args[2]) else {
        return reply.null();
    };
    // For a user without roles, the reply is the same as in Redis.
    let has_roles = !user.roles.is_empty();
    reply.map(6 + usize::from(has_roles));
    reply.bulk(b"flags");
    reply.set(user.flags().count());
    user.flags().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    write_bulk_array(user.passwords().iter(), reply);
    write_permissions(&user.own_permissions, reply);
    if has_roles {
        reply.bulk(b"roles");
        write_bulk_array(user.roles.iter(), reply);
    }
}

/// Writes four map entries: `commands`, `keys`, `channels` and `selectors`.
pub(super) fn write_permissions(permissions: &Permissions, reply: &mut Writer<'_>) {
    write_selector(permissions.root(), reply);
    reply.bulk(b"selectors");
    reply.array(permissions.additional().len());
    for selector in permissions.additional() {
        reply.map(3);
        write_selector(selector, reply);
    }
}

pub(super) fn write_bulk_array(
    texts: impl ExactSizeIterator<Item: AsRef<[u8]>>,
    reply: &mut Writer<'_>,
) {
    reply.array(texts.len());
    texts.for_each(|text| reply.bulk(text.as_ref()));
}

fn write_selector(selector: &Selector, reply: &mut Writer<'_>) {
    reply.bulk(b"commands");
    reply.bulk(selector.format_commands().as_bytes());
    reply.bulk(b"keys");
    reply.bulk(&selector.format_keys(RuleFormat::Display));
    reply.bulk(b"channels");
    reply.bulk(&selector.format_channels());
}

fn list(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    write_bulk_array(cx.gateway.acl.acl_table().lines(RuleFormat::Display).iter(), reply);
}

fn dryrun(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let not_found = |kind: &str, name: &[u8]| {
        let name = quoris_resp::excerpt(name);
        CommandError::text(format!("ERR {kind} '{name}' not found"))
    };
    let user = cx.gateway.acl.get(&args[2]).ok_or_else(|| not_found("User", &args[2]))?;
    let request = args.subrequest(DRYRUN_PREFIX_LEN);
    let command_index = find_command_index(cx.gateway, &request)?;
    let command_index = command_index.ok_or_else(|| not_found("Command", &request[0]))?;
    let entry = &cx.gateway.registry.catalog().entries()[usize::from(command_index)];
    if !entry.command.spec.accepts(request.len()) {
        return Err(CommandError::arity(&entry.full_name()));
    }
    match user.permissions.check((command_index, entry.command), &request) {
        Ok(()) => reply.ok(),
        Err(denial) => {
            reply.bulk(denial.verbose_message(&user.name, entry, &request).as_bytes());
        }
    }
    Ok(Outcome::Done)
}

/// Returns the registry index of the named command, or `None` if it is unknown or internal.
fn find_command_index(gateway: &Gateway, request: &Args<'_>) -> Result<Option<u16>> {
    let catalog = gateway.registry.catalog();
    let Some((_, command)) = catalog.table().find(&request[0]) else { return Ok(None) };
    if command.spec.flags.has(Flags::INTERNAL) {
        return Ok(None);
    }
    match (catalog.find(request), command.run) {
        (Some((command_index, _)), _) => Ok(Some(command_index)),
        (None, Run::Container(_)) if request.len() == 1 => {
            Err(CommandError::arity(command.spec.name))
        }
        (None, _) => Ok(None),
    }
}
