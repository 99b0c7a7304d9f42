//! `cluster-cli config`: reads or sets directives on all nodes.
//!
//! Leaders are changed first, because shard-wide directives are set on the leader and replicated
//! through the log. If a node rejects the change, the nodes already changed are rolled back.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use quoris_config::secrets::mask_arguments;
use quoris_config::{nearest, table::lookup};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::{
    address::Address,
    args::{ConfigCommand, ConfigGet, ConfigSet},
    connect::{
        Connection, Connector, ReplyExt, connection::reply_error, diagnostics::fetch_report,
    },
    error::{CliError, CliResult},
    table::{format_table, pluralize},
    terminal::{confirm, eprint_line, print_line, print_text},
    view::{Role, View},
};

/// How long a follower may take to apply a setting that was changed on its leader.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub async fn run(command: &ConfigCommand, connector: &Connector) -> CliResult {
    match command {
        ConfigCommand::Get(args) => get(args, connector).await,
        ConfigCommand::Set(args) => set(args, connector).await,
    }
}

/// A member of the cluster.
struct Node {
    address: Address,
    is_leader: bool,
    connection: Connection,
}

/// Directive values by name.
type Values = BTreeMap<String, String>;

impl Node {
    /// Returns the directives that match the patterns, with their values.
    async fn values(&mut self, patterns: &[&str]) -> CliResult<Values> {
        let reply = self.connection.call(&[&["CONFIG", "GET"], patterns].concat()).await?;
        let pairs = reply.items().chunks_exact(2);
        Ok(pairs.filter_map(|pair| Some((pair[0].text()?, pair[1].text()?))).collect())
    }

    /// Runs `CONFIG SET`. Retries on a follower, which rejects a replicated setting until it has
    /// applied the leader's change.
    async fn set(&mut self, pairs: &[(&str, &str)]) -> CliResult {
        let pair_args = pairs.iter().flat_map(|(name, value)| [*name, *value]);
        let command: Vec<&str> = ["CONFIG", "SET"].into_iter().chain(pair_args).collect();
        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        loop {
            let reply = self.connection.call_raw(&command).await?;
            match reply.as_error() {
                None => return Ok(()),
                Some(_) if !self.is_leader && Instant::now() < deadline => {
                    sleep(POLL_INTERVAL).await
                }
                Some(text) => return Err(reply_error(&self.address, &command, text)),
            }
        }
    }
}

/// Connects to all nodes, leaders first. Each entry is a connection or its error.
async fn connect_all(view: &View, connector: &Connector) -> Vec<CliResult<Node>> {
    let mut members: Vec<_> = view.members().collect();
    members.sort_by_key(|member| member.role != Role::Leader);
    let connections = members.into_iter().map(async |member| {
        Ok(Node {
            address: member.address.clone(),
            is_leader: member.role == Role::Leader,
            connection: Connection::open(&member.endpoint(), connector).await?,
        })
    });
    join_all(connections).await
}

async fn get(args: &ConfigGet, connector: &Connector) -> CliResult {
    let view = fetch_report(&args.target.node, connector).await?.view;
    let connections = connect_all(&view, connector).await.into_iter();
    let mut nodes: Vec<Node> =
        connections.filter_map(|node| node.inspect_err(|error| eprint_line(error)).ok()).collect();
    let patterns: Vec<&str> = args.names.iter().map(String::as_str).collect();
    // Directive name -> value -> the nodes that have that value.
    let mut nodes_by_value: BTreeMap<String, BTreeMap<String, Vec<Address>>> = BTreeMap::new();
    for node in &mut nodes {
        for (name, value) in node.values(&patterns).await? {
            let addresses = nodes_by_value.entry(name).or_default().entry(value).or_default();
            addresses.push(node.address.clone());
        }
    }
    if nodes_by_value.is_empty() {
        return Err(unknown_directive(&args.names[0]));
    }
    if args.target.output.json {
        let to_json_entry = |(name, values): (String, BTreeMap<String, Vec<Address>>)| {
            let entries =
                values.into_iter().map(|(value, on)| json!({ "value": value, "nodes": on }));
            (name, entries.collect::<Vec<_>>())
        };
        print_line(json!(
            nodes_by_value.into_iter().map(to_json_entry).collect::<BTreeMap<_, _>>()
        ));
        return Ok(());
    }
    let node_count = nodes.len();
    let rows = nodes_by_value.into_iter().flat_map(|(name, values)| {
        values
            .into_iter()
            .map(move |(value, on)| vec![name.clone(), value, format_nodes(&on, node_count)])
    });
    print_text(format_table(&["directive", "value", "nodes"], &rows.collect::<Vec<_>>(), &[]));
    Ok(())
}

fn format_nodes(nodes: &[Address], node_count: usize) -> String {
    if nodes.len() == node_count {
        return "all".into();
    }
    nodes.iter().map(Address::to_string).collect::<Vec<_>>().join(", ")
}

async fn set(args: &ConfigSet, connector: &Connector) -> CliResult {
    let pairs = parse_pairs(&args.name_value_pairs)?;
    let is_secret = |name: &str| lookup(name).is_some_and(|directive| directive.sensitive);
    let secrets = pairs.iter().filter(|(name, _)| is_secret(name)).map(|(_, value)| *value);
    mask_arguments(&secrets.collect::<Vec<_>>());
    let redacted = pairs
        .iter()
        .map(|&(name, value)| (name, if is_secret(name) { "(redacted)" } else { value }));
    let redacted: Vec<_> = redacted.collect();
    let names: Vec<&str> = pairs.iter().map(|(name, _)| *name).collect();
    let report = fetch_report(&args.target.node, connector).await?;
    if let Ok(health) = &report.health {
        reject_stored(&names, &health.stored_settings)?;
    }
    let mut connections = connect_all(&report.view, connector).await;
    // The password is replicated through the topology, so a node that is down receives it later.
    let is_replicated =
        !args.rewrite && names.iter().all(|name| name.eq_ignore_ascii_case("requirepass"));
    if is_replicated && connections.iter().any(Result::is_ok) {
        connections.retain(|node| node.as_ref().inspect_err(|error| eprint_line(error)).is_ok());
    }
    let mut nodes = connections.into_iter().collect::<CliResult<Vec<Node>>>()?;
    let mut old_values = Vec::new();
    for node in &mut nodes {
        old_values.push(node.values(&names).await?);
    }
    let node_count = pluralize(nodes.len() as u64, "node");
    let settings: Vec<String> =
        redacted.iter().map(|(name, value)| format!("{name} {value}")).collect();
    let settings = settings.join(", ");
    if args.confirmation.dry_run {
        print_line(format_args!("would set {settings} on {node_count}"));
        return Ok(());
    }
    confirm(&format!("Set {settings} on {node_count}?"), args.confirmation.yes)?;
    for index in 0..nodes.len() {
        if let Err(error) = nodes[index].set(&pairs).await {
            return Err(roll_back(&mut nodes[..index], &old_values, error).await);
        }
    }
    if args.rewrite {
        rewrite(&mut nodes).await?;
    }
    let set: BTreeMap<_, _> = redacted.into_iter().collect();
    let nodes: Vec<_> = nodes.iter().map(|node| &node.address).collect();
    let json = json!({ "set": set, "nodes": nodes, "rewritten": args.rewrite });
    args.target.output.print(json, format!("{settings} is set on {node_count}"));
    Ok(())
}

/// Splits the arguments into name-value pairs. Rejects unknown and per-node directives.
fn parse_pairs(args: &[String]) -> CliResult<Vec<(&str, &str)>> {
    let (pairs, []) = args.as_chunks::<2>() else {
        return Err(CliError::aborted(
            "each directive needs exactly one value; quote values that contain spaces",
        ));
    };
    let is_node_local =
        |(name, _): &&(&str, &str)| lookup(name).is_some_and(|directive| directive.is_node_local);
    let pairs: Vec<_> = pairs.iter().map(|[name, value]| (name.as_str(), value.as_str())).collect();
    if let Some((name, _)) = pairs.iter().find(is_node_local) {
        return Err(CliError::aborted(format!(
            "{name} is a per-node directive; change it on each node with CONFIG SET or in its \
             configuration file"
        )));
    }
    match pairs.iter().find(|(name, _)| lookup(name).is_none()) {
        Some((name, _)) => Err(unknown_directive(name)),
        None => Ok(pairs),
    }
}

/// Rejects a directive whose value each node would replace with the cluster's when it restarts.
fn reject_stored(names: &[&str], stored: &[String]) -> CliResult {
    let mut directives = names.iter().copied().filter_map(lookup);
    match directives.find(|directive| stored.iter().any(|name| directive.has_name(name))) {
        Some(directive) => Err(CliError::aborted(format!(
            "the cluster stores a value for {}; change it with CONFIG SET on the standalone port, \
             or edit a configuration file and restart its node",
            directive.name
        ))),
        None => Ok(()),
    }
}

fn unknown_directive(name: &str) -> CliError {
    let hint = nearest(name).map(|suggestion| format!(", did you mean '{suggestion}'?"));
    CliError::aborted(format!("unknown directive '{name}'{}", hint.unwrap_or_default()))
}

/// Restores the previous values on the nodes already changed, and returns the error to report.
async fn roll_back(changed: &mut [Node], old_values: &[Values], cause: CliError) -> CliError {
    for (node, old_values) in changed.iter_mut().zip(old_values) {
        let pairs: Vec<_> =
            old_values.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        if let Err(error) = node.set(&pairs).await {
            return CliError::unfinished(format!(
                "{cause}; rollback failed, so {} keeps the new values: {error}",
                node.address
            ));
        }
    }
    CliError::aborted(format!("{cause}; the change was rolled back on all nodes"))
}

/// Runs `CONFIG REWRITE` on each node. Nodes of one process share a file, so this is sequential.
async fn rewrite(nodes: &mut [Node]) -> CliResult {
    for node in nodes {
        let command = ["CONFIG", "REWRITE"];
        if let Some(text) = node.connection.call_raw(&command).await?.as_error() {
            return Err(CliError::unfinished(format!(
                "set on all nodes, but {} could not rewrite its configuration file: {text}",
                node.address
            )));
        }
    }
    Ok(())
}
