//! Roles, as in Valkey 9.2: SETROLE, GETROLE, DELROLE and ROLES.

use quoris_config::PrincipalKind;
use quoris_engine::spec::{Arg, Group, Spec, string};
use quoris_engine::{Args, Result};
use quoris_gateway::users::{AclTable, Role};
use quoris_gateway::{Gateway, Outcome};
use quoris_resp::Writer;

use super::ADMIN;
use super::change::{CLUSTER_WIDE_NOTE, commit_edit, remove_principals, rule_error};
use super::commit::Edit;
use super::memory::admit_rules;
use super::users::{write_bulk_array, write_permissions};
use crate::declare::{NodeCommand, NodeCx, Scope};

const fn subcommand_spec(name: &'static str, summary: &'static str, args: &'static [Arg]) -> Spec {
    Spec::new(name, Group::Server, "9.2.0", summary)
        .sub_args(args)
        .complexity("O(N) where N is the number of users and roles")
        .flags(ADMIN)
}

/// `ACL SETROLE role [rule …]`
pub(super) const SETROLE: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    subcommand_spec(
        "setrole",
        "Creates or modifies a role.",
        &[string("role"), string("rule").optional().multiple()],
    )
    .redis_difference(CLUSTER_WIDE_NOTE),
    setrole,
);

/// ACL GETROLE role
pub(super) const GETROLE: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    subcommand_spec("getrole", "Returns a role's rules and users.", &[string("role")])
        .redis_difference("Permissions apply to all databases, so none are listed."),
    getrole,
);

/// `ACL DELROLE role [role …]`
pub(super) const DELROLE: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    subcommand_spec(
        "delrole",
        "Deletes roles that are not assigned to any user.",
        &[string("role").multiple()],
    )
    .redis_difference(CLUSTER_WIDE_NOTE),
    |cx, args, _| remove_principals(cx, PrincipalKind::Role, &args),
);

/// ACL ROLES
pub(super) const ROLES: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    subcommand_spec("roles", "Lists the names of the roles.", &[]),
    |cx, _, reply| write_bulk_array(cx.gateway.acl.acl_table().roles.keys(), reply),
);

fn setrole(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    admit_rules(&cx.server.shard, &args)?;
    let name = args[2].to_vec();
    let rules: Vec<Vec<u8>> = args.from(3).map(<[u8]>::to_vec).collect();
    let edit = move |gateway: &Gateway| {
        let (existing, context) =
            (gateway.acl.acl_table().roles.get(&name).cloned(), gateway.acl.rule_context());
        let role = existing
            .map_or_else(|| Role::new(&name, context), Ok)
            .and_then(|role| role.with_rules(rules.iter().map(Vec::as_slice), context))
            .map_err(|error| rule_error(PrincipalKind::Role, &error))?;
        Ok(Edit { set: AclTable::from_entries(None, vec![role]), ..Edit::default() })
    };
    commit_edit(cx, &args, edit, |_, reply| reply.ok())
}

fn getrole(cx: &NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) {
    let table = cx.gateway.acl.acl_table();
    if let Some(role) = table.roles.get(&args[2]) {
        reply.map(5);
        write_permissions(&role.permissions, reply);
        reply.bulk(b"users");
        write_bulk_array(table.users_with(&role.name).iter(), reply);
    } else {
        reply.null();
    }
}
