//! `CONFIG`: runtime configuration.
//!
//! [`quoris_config`] validates directives. The standalone port stores them for the whole cluster, as
//! does the option `CLUSTER`. Otherwise the cluster port changes this node. Directives that affect
//! command behavior are replicated state: on the cluster port, the leader proposes them and the client
//! receives the entry's reply. A follower rejects changes to them.

use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_config::{Change, Config, Directive, SetError};
use quoris_engine::spec::{Flags, Group, Spec, Traits, block, string, token};
use quoris_engine::{Args, CommandError, Result, Settings};
use quoris_gateway::multi::SETTING_COMMAND;
use quoris_gateway::users::AclTable;
use quoris_gateway::{Outcome, Ports, host_and_port, node_error};
use quoris_resp::Writer;
use quoris_topology::SettingsChange;

use super::acl::commit::{Edit, commit_change};
use super::help;
use crate::all_nodes::merge;
use crate::cluster_settings;
use crate::declare::{MultiRole, NodeCommand, NodeCx, Requirement, Scope, reply_ok};
use crate::reconfigure::{apply_change, complete_change, reserve_clients, roll_back};
use crate::server::Server;
use crate::settings::{bind_addresses, cluster_options};
use crate::subcommands;

pub(super) const COMMANDS: &[NodeCommand] = &[CONFIG];

const FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE);
const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

/// CONFIG subcommand
const CONFIG: NodeCommand = NodeCommand::container(
    Spec::new("config", Group::Server, "2.0.0", "A container for configuration commands.")
        .complexity("Depends on subcommand."),
    subcommands![GET, HELP, RESETSTAT, REWRITE, SET],
);

const fn subcommand_spec(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Server, since, summary)
        .sub_args(&[])
        .flags(FLAGS)
        .traits(Traits::WAITS_FOR_OWN_WRITES)
}

/// `CONFIG GET parameter [parameter ...]`
const GET: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    subcommand_spec("get", "2.0.0", "Returns directives by name or pattern.")
        .sub_args(&[string("parameter").multiple()])
        .complexity("O(N) when N is the number of configuration parameters provided")
        .redis_difference("Omits secrets unless the user may run `CONFIG SET`.")
        .traits(Traits::OBSERVER_POLL),
    get,
)
.requirement(Requirement::None);

/// CONFIG HELP
const HELP: NodeCommand =
    NodeCommand::new(Scope::Connection, help::spec("5.0.0"), |_, _, reply| {
        help::write_help(reply, "CONFIG", HELP_LINES)
    });

/// CONFIG RESETSTAT
const RESETSTAT: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::ALL_SUCCEEDED),
    subcommand_spec("resetstat", "2.0.0", "Resets the server's statistics.").tips(ALL_NODES),
    resetstat,
);

/// CONFIG REWRITE
const REWRITE: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::EACH_SAVED),
    subcommand_spec(
        "rewrite",
        "2.8.0",
        "Writes the current configuration to the configuration file.",
    )
    .tips(ALL_NODES),
    rewrite,
);

/// `CONFIG SET parameter value [parameter value ...] [CLUSTER]`
const SET: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    subcommand_spec("set", "2.0.0", "Changes directives.")
        .sub_args(&[
            block("data", &[string("parameter"), string("value")]).multiple(),
            token("cluster", "CLUSTER").optional(),
        ])
        .redis_difference(
            "With `CLUSTER`, or on the standalone port, the values are stored for all nodes.",
        )
        .complexity("O(N) when N is the number of configuration parameters provided")
        .tips(ALL_NODES)
        .secrets(sensitive_values),
    set,
)
.multi_role(MultiRole::ConfigSet);

/// Directives that require the listeners to be rebound.
const LISTENER_DIRECTIVES: [&str; 3] = ["port", "tls-port", "bind"];
/// The default user's password, which is cluster-wide.
const PASSWORD_DIRECTIVE: &str = "requirepass";
const LISTEN_FAILED: &str = "Unable to listen on this port. Check server logs.";
const BIND_FAILED: &str = "Failed to bind to specified addresses.";

const HELP_LINES: &[&str] = &[
    "GET <pattern>",
    "    Return parameters matching the glob-like <pattern> and their values.",
    "SET <directive> <value>",
    "    Set the configuration <directive> to <value>.",
    "RESETSTAT",
    "    Reset statistics reported by the INFO command.",
    "REWRITE",
    "    Rewrite the configuration file.",
];

fn sensitive_values(args: &Args<'_>) -> Vec<usize> {
    let is_sensitive = |name| {
        let name = str::from_utf8(name).unwrap_or_default();
        quoris_config::table::lookup(name).is_some_and(|directive| directive.sensitive)
    };
    (3..args.len()).step_by(2).filter(|index| is_sensitive(args.get(index - 1))).collect()
}

fn get(cx: &NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) {
    // An earlier command of this transaction may have changed a replicated setting.
    if cx.session.multi.is_executing() {
        cx.server.shard.sync_committed_settings();
    }
    let patterns: Vec<_> = args.from(2).map(quoris_resp::excerpt).collect();
    let mut directives = cx.gateway.config.borrow().get(patterns.iter().map(AsRef::as_ref));
    if !may_read_secrets(cx) {
        directives
            .retain(|(name, _)| quoris_config::table::lookup(name).is_some_and(|it| !it.sensitive));
    }
    reply.map(directives.len());
    for (name, value) in directives {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

/// `requirepass` would give any user the permissions of the default user, so it takes one who could
/// also change it.
fn may_read_secrets(cx: &NodeCx<'_>) -> bool {
    let acl = &cx.gateway.acl;
    let may_be_revoked =
        acl.is_unconfirmed(cx.session) && !cx.gateway.cluster.view.is_single_node();
    let user = acl.get(&cx.session.auth.user_name());
    !may_be_revoked
        && user.is_some_and(|user| cx.server.may_run(&user, b"config set requirepass x"))
}

fn resetstat(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.gateway.stats.reset();
    cx.server.shard.try_group().inspect(|group| group.reset_latencies());
    cx.gateway.refused_requests().reset();
    cx.gateway.contended.reset();
    cx.gateway.cross_slot_scripts.reset();
    cx.gateway.large_copies.reset();
    cx.gateway.instruments.slots.reset();
    cx.server.defrag.keys_moved.set(0);
    cx.server.shard.reset_stats();
    reply_ok(reply)
}

fn rewrite(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    store_users_in_config(cx.server);
    let result = cx.gateway.config.borrow().rewrite();
    if let Err(error) = result {
        tracing::warn!(%error, "CONFIG REWRITE failed");
        return Err(CommandError::text(error.to_string()));
    }
    cx.server.configured_settings.on_saved(&cx.gateway.config.borrow());
    if !cx.gateway.config.borrow().users().is_empty() {
        cx.server.configured_users.on_saved(&cx.gateway.acl.acl_table());
    }
    reply_ok(reply)
}

/// Copies the current users and roles into the configuration, unless they live in `aclfile` or were
/// never configured.
fn store_users_in_config(server: &Server) {
    let mut config = server.gateway.config.borrow_mut();
    if config.aclfile().is_some() || !server.gateway.acl.has_configured_users(&config) {
        return;
    }
    config.set_users(server.gateway.acl.acl_table().to_configured_users());
    if server.gateway.acl.default_user().nopass {
        // A node does not start with both.
        let removal = config.set(&[(PASSWORD_DIRECTIVE.as_bytes(), b"")], true);
        removal.expect("the password may be empty");
    }
}

pub(super) fn set(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    if cx.server.shard.try_group().is_none() {
        // The shard's replicated settings are not known yet.
        return Err(node_error::LOADING);
    }
    let values: Vec<&[u8]> = args.from(2).collect();
    let (pairs, rest) = values.as_chunks::<2>();
    let is_for_cluster = args.options(args.len() - rest.len()).final_flag("cluster")?;
    let pairs: Vec<(&[u8], &[u8])> = pairs.iter().map(|[name, value]| (*name, *value)).collect();
    let in_exec = cx.session.multi.is_executing();
    let is_local = cx.session.endpoint.peer.ip().is_loopback();
    let mut updated = cx.gateway.config.borrow().clone();
    let change = updated.set(&pairs, is_local).map_err(to_command_error)?;
    let lookup = |name| quoris_config::table::lookup(str::from_utf8(name).ok()?);
    let directives: Vec<_> = pairs.iter().filter_map(|(name, _)| lookup(name)).collect();
    let version = cx.gateway.cluster.versions.active();
    if directives.iter().any(|it| version < Settings::min_engine_version(it.name)) {
        return Err(quoris_engine::version::UPGRADE_PENDING);
    }
    if is_for_cluster || directives.iter().any(|directive| concerns_cluster(cx, directive)) {
        return set_in_cluster(cx, &args, &directives, &updated);
    }
    cx.gateway.config.replace(updated);
    change.notices.iter().for_each(|notice| tracing::warn!("CONFIG SET: {notice}"));
    let is_leader = cx.server.shard.group().is_leader();
    let request = setting_command(&change, &cx.gateway.config.borrow());
    if !is_leader && let Err(error) = reject_replicated_change(cx.server, &change) {
        cx.gateway.config.borrow_mut().undo(change);
        return Err(to_command_error(error));
    }
    let listener_directive = LISTENER_DIRECTIVES.into_iter().find(|name| change.includes(name));
    let is_replicated_change = request.len() > 1 && is_leader;
    // Check the arguments, not the change: the cluster's password may differ from this node's
    // configuration.
    let sets_password = directives.iter().any(|it| it.name == PASSWORD_DIRECTIVE);
    // Each of these is asynchronous and can fail, so at most one is allowed per call.
    let async_steps = [listener_directive.is_some(), is_replicated_change, sets_password]
        .into_iter()
        .filter(|is_needed| *is_needed)
        .count();
    if async_steps > 0 && in_exec || async_steps > 1 {
        cx.gateway.config.borrow_mut().undo(change);
        return Err(if in_exec {
            node_error::NOT_IN_EXEC
        } else {
            node_error::CONFIG_NOT_COMBINABLE
        });
    }
    let reload_tls = directives.iter().any(|it| it.name.starts_with("tls-"));
    if let Err(error) = apply_change(cx.server, &change, reload_tls) {
        roll_back(cx.server, &change);
        return Err(to_command_error(error));
    }
    if sets_password {
        return set_password(cx, &args, change);
    }
    if let Some(name) = listener_directive {
        return cx.defer(async move |cx| {
            let previous_ports = cx.gateway.ports.get();
            let ports = ports_after(&change, &cx.gateway.config.borrow(), previous_ports);
            if rebind_listeners(cx.server, ports).await.is_none() {
                roll_back(cx.server, &change);
                // Best effort: these ports worked before.
                let _ = rebind_listeners(cx.server, previous_ports).await;
                let reason = if name == "bind" { BIND_FAILED } else { LISTEN_FAILED };
                return Err(to_command_error(SetError::failed(name, reason)));
            }
            complete_change(cx.server, &change);
            cx.reply(|reply| reply.simple("OK"))
        });
    }
    complete_change(cx.server, &change);
    if is_replicated_change {
        return Ok(Outcome::Write(request));
    }
    reply_ok(reply)
}

/// Whether setting `directive` on this node alone would be wrong for this client.
fn concerns_cluster(cx: &NodeCx<'_>, directive: &Directive) -> bool {
    let (view, name) = (&cx.gateway.cluster.view, directive.name);
    if cx.session.is_standalone() {
        directive.is_cluster_wide() || !(view.is_single_node() || name == PASSWORD_DIRECTIVE)
    } else {
        // The shard's leader would restore the cluster's value.
        cx.server.shard.has_setting(name) && view.topology().settings().get(name).is_some()
    }
}

/// Stores the values that `directives` have in `updated` for all nodes.
fn set_in_cluster(
    cx: &NodeCx<'_>,
    args: &Args<'_>,
    directives: &[&Directive],
    updated: &Config,
) -> Result<Outcome> {
    if let Some(Directive { name, .. }) = directives.iter().find(|it| !it.is_cluster_wide()) {
        let reason = if *name == PASSWORD_DIRECTIVE {
            "set the password in a separate call".to_owned()
        } else {
            let port = cx.gateway.ports.get().main();
            format!(
                "each node has its own value: set it separately on the cluster port ({port} on this node)"
            )
        };
        return Err(to_command_error(SetError::failed(name, reason)));
    }
    if cx.session.multi.is_executing() {
        return Err(node_error::NOT_IN_EXEC);
    }
    let value_of = |it: &&Directive| Some((it.name.to_owned(), updated.format_value(it.name)?));
    let values: BTreeMap<_, _> = directives.iter().filter_map(value_of).collect();
    if values.contains_key("maxclients") {
        reserve_clients(cx.server, updated.maxclients()).map_err(to_command_error)?;
    }
    let mut command = Vec::new();
    quoris_resp::encode_command(&mut command, args.from(0));
    cx.defer(async move |cx| {
        let change = || {
            cx.gateway.check_membership()?;
            cx.gateway.acl.check_again(cx.session, &command)?;
            let base_version = cx.gateway.cluster.view.topology().settings().version();
            Ok(SettingsChange { base_version, values: values.clone() })
        };
        let version = cluster_settings::commit(cx.server, change).await?;
        let names: Vec<_> = values.keys().collect();
        let lagging = cluster_settings::lagging_nodes(cx.server, &names, version).await;
        if lagging.is_empty() {
            return cx.reply(|reply| reply.simple("OK"));
        }
        let addresses: Vec<_> =
            lagging.iter().map(|it| host_and_port(&it.host, it.client_port(false))).collect();
        // An error would keep an application that sends `CONFIG SET` from starting.
        let status =
            format!("OK stored for all nodes, but not yet confirmed by {}", addresses.join(", "));
        cx.reply(|reply| reply.simple(&status))
    })
}

/// Changes the default user's password cluster-wide.
fn set_password(cx: &NodeCx<'_>, args: &Args<'_>, change: Change) -> Result<Outcome> {
    let mut command = Vec::new();
    quoris_resp::encode_command(&mut command, args.from(0));
    let password =
        cx.gateway.config.borrow().requirepass().map(|secret| [b">", secret.as_bytes()].concat());
    cx.defer(async move |cx| {
        let commit_result =
            commit_change(cx.gateway, &cx.server.shard, (cx.session, &command), |gateway| {
                let rules = [b"resetpass", password.as_deref().unwrap_or(b"nopass")];
                let current_user = gateway.acl.default_user();
                let user = current_user
                    .with_rules(rules, gateway.acl.rule_context())
                    .expect("every password is valid");
                // In a cluster, the current password may be known only to this node.
                let is_single_node = gateway.cluster.view.is_single_node();
                let set = AclTable::from_entries(
                    Some(user)
                        .filter(|user| !(is_single_node && user.has_same_rules(&current_user))),
                    Vec::new(),
                );
                Ok(Edit { set, ..Edit::default() })
            });
        if let Err(error) = commit_result.await {
            roll_back(cx.server, &change);
            return Err(error);
        }
        complete_change(cx.server, &change);
        cx.reply(|reply| reply.simple("OK"))
    })
}

/// Returns the client ports after a change. An unchanged `port` keeps its bound value, which the
/// operating system may have assigned.
fn ports_after(change: &Change, config: &Config, previous_ports: Ports) -> Ports {
    Ports {
        plain: if change.includes("port") { config.port() } else { previous_ports.plain },
        ..Ports::from_config(config)
    }
}

/// Rebinds the listeners to the `bind` addresses and `ports`. Existing connections stay open.
/// Returns `None` on failure.
async fn rebind_listeners(server: &Rc<Server>, ports: Ports) -> Option<()> {
    let config = server.gateway.config.borrow().clone();
    let addresses = bind_addresses(&config).ok()?;
    server.listeners.close().await;
    let listeners = server.listeners.bind(&addresses, ports).await;
    let listeners = listeners
        .inspect_err(|error| tracing::warn!(%error, "CONFIG SET failed to bind a listener"));
    let (listeners, ports) = listeners.ok()?;
    server.listeners.accept(&server.gateway, listeners);
    server.gateway.ports.set(ports);
    let cluster = &server.gateway.cluster;
    // The bus port does not change.
    let bus_port = cluster.view.options().address.bus_port;
    let mut options = cluster_options(&config, ports);
    options.address.bus_port = bus_port;
    cluster.configure(options);
    Some(())
}

#[expect(clippy::needless_pass_by_value, reason = "the signature suits `map_err`")]
fn to_command_error(error: SetError) -> CommandError {
    CommandError::text(error.to_string())
}

/// Rejects changes to replicated settings, which only the leader can make.
fn reject_replicated_change(server: &Server, change: &Change) -> Result<(), SetError> {
    let is_replicated = |name: &&str| change.includes(name) && server.shard.has_setting(name);
    let Some(name) = Settings::NAMES.into_iter().find(is_replicated) else { return Ok(()) };
    let leader = server.shard.group().leader();
    let leader = match leader
        .and_then(|leader| server.gateway.routing.routes().client_address(leader, false))
    {
        Some((host, port)) => format!("its leader, {host}:{port}"),
        None => "its leader, which is currently unknown".to_owned(),
    };
    Err(SetError::failed(
        name,
        format!("this setting applies to the whole shard: set it on {leader}"),
    ))
}

/// Builds the log command for the replicated settings in `change`. It has no arguments if there are
/// none.
fn setting_command(change: &Change, config: &Config) -> Vec<Vec<u8>> {
    let mut command = vec![SETTING_COMMAND.as_bytes().to_vec()];
    for name in Settings::NAMES.into_iter().filter(|name| change.includes(name)) {
        let value = config.format_value(name).expect("a replicated setting is a directive");
        command.extend([name.as_bytes().to_vec(), value.into_bytes()]);
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicated_settings_are_directives_that_the_engine_accepts() {
        let config = Config::default();
        for name in Settings::NAMES {
            let value =
                config.format_value(name).unwrap_or_else(|| panic!("{name} is a directive"));
            assert!(Settings::default().set(name, &value), "{name} {value}");
        }
    }

    #[test]
    fn only_replicated_settings_are_logged() {
        let mut config = Config::default();
        let pairs: [(&[u8], &[u8]); 3] = [
            (b"maxclients", b"77"),
            (b"hash-max-ziplist-entries", b"5"),
            (b"proto-max-bulk-len", b"2mb"),
        ];
        let change = config.set(&pairs, true).expect("valid values");
        let command = setting_command(&change, &config);
        let expected =
            ["quoris.setting", "hash-max-listpack-entries", "5", "proto-max-bulk-len", "2097152"];
        assert_eq!(command, expected.map(|arg| arg.as_bytes().to_vec()));
    }
}
