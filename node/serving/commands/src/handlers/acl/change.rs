//! `ACL SETUSER`, `DELUSER`, `LOAD` and `SAVE`.

use std::collections::BTreeSet;
use std::rc::Rc;

use quoris_config::PrincipalKind;
use quoris_engine::acl::{RuleFormat, has_whitespace};
use quoris_engine::spec::string;
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::users::{AclTable, DEFAULT_USER, RuleError, User, read_file};
use quoris_gateway::{Gateway, Outcome, node_error};
use quoris_resp::Writer;

use super::commit::{Edit, commit_change};
use super::memory::admit_rules;
use super::subcommand_spec;
use crate::all_nodes::merge;
use crate::declare::{NodeCommand, NodeCx, Scope, reply_ok};

const PER_USER_COMPLEXITY: &str = "O(N). Where N is the number of configured users.";
pub(super) const CLUSTER_WIDE_NOTE: &str =
    "Applies to all nodes of the cluster and is persisted. Not allowed in a transaction.";

/// `ACL SETUSER username [rule …]`
pub(super) const SETUSER: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    subcommand_spec(
        "setuser",
        "Creates or modifies a user.",
        &[string("username"), string("rule").optional().multiple()],
    )
    .complexity("O(N). Where N is the number of rules provided.")
    .redis_difference(CLUSTER_WIDE_NOTE)
    .secrets(|args| (2..args.len()).collect()),
    setuser,
);

/// `ACL DELUSER username [username …]`
pub(super) const DELUSER: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    subcommand_spec("deluser", "Removes users.", &[string("username").multiple()])
        .complexity("O(1) amortized time considering the typical user.")
        .redis_difference(CLUSTER_WIDE_NOTE)
        .secrets(|args| (2..args.len()).collect()),
    deluser,
);

/// ACL LOAD
pub(super) const LOAD: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    subcommand_spec(
        "load",
        "Replaces the cluster's users with those in this node's ACL file.",
        &[],
    )
    .complexity(PER_USER_COMPLEXITY)
    .redis_difference(
        "Applies to all nodes of the cluster. If the file has no `default` user, that \
             user is unchanged.",
    ),
    load,
);

/// ACL SAVE
pub(super) const SAVE: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::EACH_SAVED),
    subcommand_spec("save", "Writes the users to this node's ACL file.", &[])
        .complexity(PER_USER_COMPLEXITY),
    save,
);

const BAD_NAME: CommandError =
    CommandError::fixed("ERR Usernames can't contain spaces or null characters");
const DEFAULT_USER_REQUIRED: CommandError =
    CommandError::fixed("ERR The 'default' user cannot be removed");
const NOT_SAVED: CommandError = CommandError::fixed(
    "ERR There was an error trying to save the ACLs. Please check the server logs for more \
     information",
);
const NAME_NOT_SAVED: CommandError =
    CommandError::fixed("ERR An ACL file cannot store a username that is empty or contains spaces");

fn setuser(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let name = args[2].to_vec();
    if has_whitespace(&name) {
        return Err(BAD_NAME);
    }
    admit_rules(&cx.server.shard, &args)?;
    let rules: Vec<Vec<u8>> = args.from(3).map(<[u8]>::to_vec).collect();
    let edit = move |gateway: &Gateway| {
        let (existing, context) = (gateway.acl.get(&name), gateway.acl.rule_context());
        let user = existing.map_or_else(|| User::new(&name, context), |user| User::clone(&user));
        let to_error = |error: RuleError| rule_error(PrincipalKind::User, &error);
        let user = user.with_rules(rules.iter().map(Vec::as_slice), context).map_err(to_error)?;
        // Also replicate the user's roles, which may only exist in this node's file.
        let user_roles = user.lookup_roles(&gateway.acl.acl_table().roles).map_err(to_error)?;
        Ok(Edit { set: AclTable::from_entries(Some(user), user_roles), ..Edit::default() })
    };
    // Validate first, so that an invalid rule fails without a proposal.
    edit(cx.gateway)?;
    commit_edit(cx, &args, edit, |_, reply| reply.ok())
}

fn deluser(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    if args.from(2).any(|name| name == DEFAULT_USER) {
        return Err(DEFAULT_USER_REQUIRED);
    }
    remove_principals(cx, PrincipalKind::User, &args)
}

/// Removes the named users or roles. Removes nothing if one of the roles is still assigned.
pub(super) fn remove_principals(
    cx: &NodeCx<'_>,
    kind: PrincipalKind,
    args: &Args<'_>,
) -> Result<Outcome> {
    let names: BTreeSet<Vec<u8>> = args.from(2).map(<[u8]>::to_vec).collect();
    let edit = move |gateway: &Gateway| {
        let table = gateway.acl.acl_table();
        let existing = names.iter().filter(|name| table.has((kind, name)));
        let is_assigned =
            |name: &&Vec<u8>| kind == PrincipalKind::Role && !table.users_with(name).is_empty();
        if let Some(role) = existing.clone().find(is_assigned) {
            return Err(CommandError::text(format!(
                "ERR Role '{}' is assigned to one or more users. Remove it from them first.",
                role.escape_ascii()
            )));
        }
        Ok(Edit { removed: existing.map(|name| (kind, name.clone())).collect(), ..Edit::default() })
    };
    commit_edit(cx, args, edit, |edit, reply| reply.count(edit.removed.len()))
}

pub(super) fn rule_error(kind: PrincipalKind, error: &RuleError) -> CommandError {
    CommandError::text(format!("ERR {}", error.explain(kind)))
}

fn load(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let path = cx.gateway.config.borrow().aclfile().map(ToOwned::to_owned);
    let path = path.ok_or(node_error::NO_ACL_FILE)?;
    let parsed = read_file(&path, cx.gateway.acl.rule_context());
    let file = parsed.map_err(|errors| CommandError::text(format!("ERR {errors}")))?;
    let (server, contents) = (Rc::clone(cx.server), file.clone());
    let edit = move |gateway: &Gateway| {
        let mut loaded = file.clone();
        if !loaded.users.contains_key(DEFAULT_USER) {
            // Keep the current default user and its roles.
            let roles = gateway.acl.default_user().lookup_roles(&gateway.acl.acl_table().roles);
            for role in roles.unwrap_or_default() {
                loaded.roles.entry(role.name.clone()).or_insert(role);
            }
        }
        let table = gateway.acl.acl_table();
        let names = table.describe(RuleFormat::Exact).map(|(name, _)| name);
        let obsolete =
            names.filter(|name| *name != (PrincipalKind::User, DEFAULT_USER) && !loaded.has(*name));
        Ok(Edit {
            removed: obsolete.map(|(kind, name)| (kind, name.to_vec())).collect(),
            set: loaded,
        })
    };
    commit_edit(cx, &args, edit, move |_, reply| {
        server.configured_users.on_loaded(&contents);
        reply.ok();
    })
}

fn save(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let config = cx.gateway.config.borrow();
    if config.aclfile().is_none() {
        return Err(node_error::NO_ACL_FILE);
    }
    let text = cx.gateway.acl.acl_table().to_acl_file().ok_or(NAME_NOT_SAVED)?;
    config.write_aclfile(&text).map_err(|error| {
        tracing::warn!(%error, "ACL SAVE failed");
        NOT_SAVED
    })?;
    cx.server.configured_users.on_saved(&cx.gateway.acl.acl_table());
    reply_ok(reply)
}

/// Commits an edit through the topology group and then replies.
pub(super) fn commit_edit(
    cx: &NodeCx<'_>,
    args: &Args<'_>,
    edit: impl Fn(&Gateway) -> Result<Edit> + 'static,
    write_reply: impl FnOnce(&Edit, &mut Writer<'_>) + 'static,
) -> Result<Outcome> {
    let mut command = Vec::new();
    quoris_resp::encode_command(&mut command, args.from(0));
    cx.defer(async move |cx| {
        let edit =
            commit_change(cx.gateway, &cx.server.shard, (cx.session, &command), edit).await?;
        cx.reply(|reply| write_reply(&edit, reply))
    })
}
