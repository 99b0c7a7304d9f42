//! `cluster-cli config`: reads or sets directives on all nodes.
//!
//! A change must survive a restart, so it is stored in the cluster. A directive that depends on a
//! node's files or credentials is instead set on each node and written to its configuration file. If
//! a node rejects it, the nodes already changed are rolled back.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use quoris_config::secrets::mask_arguments;
use quoris_config::{Directive, Mutability, nearest, table::lookup};
use quoris_types::ReplyCode;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::{
    address::Address,
    args::{ConfigCommand, ConfigGet, ConfigSet},
    connect::{Connection, Connector, ReplyExt, diagnostics::fetch_report},
    error::{CliError, CliResult, ErrorCode},
    table::{format_table, pluralize},
    terminal::{confirm, eprint_line, print_line, print_text},
    view::View,
};

/// How long a node may take to commit settings, which includes a failover of the topology group.
const COMMIT_TIMEOUT: Duration = Duration::from_mins(1);
/// How long the other nodes may take to confirm them.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(command: &ConfigCommand, connector: &Connector) -> CliResult {
    match command {
        ConfigCommand::Get(args) => get(args, connector).await,
        ConfigCommand::Set(args) => set(args, connector).await,
    }
}

/// A member of the cluster.
struct Node {
    address: Address,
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

    async fn set(&mut self, pairs: &[(&str, &str)]) -> CliResult {
        self.connection.call(&set_command(pairs)).await.map(drop)
    }
}

fn set_command<'a>(pairs: &[(&'a str, &'a str)]) -> Vec<&'a str> {
    let pair_args = pairs.iter().flat_map(|(name, value)| [*name, *value]);
    ["CONFIG", "SET"].into_iter().chain(pair_args).collect()
}

/// Connects to all nodes. Each entry is a connection or its error.
async fn connect_all(view: &View, connector: &Connector) -> Vec<CliResult<Node>> {
    let connections = view.members().map(async |member| {
        Ok(Node {
            address: member.address.clone(),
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
    let destination = destination_of(&pairs, args.rewrite)?;
    let view = fetch_report(&args.target.node, connector).await?.view;
    let mut nodes = Vec::new();
    if destination != Destination::Cluster {
        let mut connections = connect_all(&view, connector).await;
        if destination == Destination::Users && connections.iter().any(Result::is_ok) {
            connections
                .retain(|node| node.as_ref().inspect_err(|error| eprint_line(error)).is_ok());
        }
        nodes = connections.into_iter().collect::<CliResult<_>>()?;
    }
    // A stored setting reaches the standbys later.
    let members = view.members().filter(|it| !it.is_standby || destination != Destination::Cluster);
    let addresses: Vec<_> = members.map(|member| &member.address).collect();
    let node_count = pluralize(addresses.len() as u64, "node");
    let settings: Vec<String> =
        redacted.iter().map(|(name, value)| format!("{name} {value}")).collect();
    let settings = settings.join(", ");
    if args.confirmation.dry_run {
        print_line(format_args!("would set {settings} on {node_count}"));
        return Ok(());
    }
    confirm(&format!("Set {settings} on {node_count}?"), args.confirmation.yes)?;
    match destination {
        Destination::Cluster => {
            store(&mut Connection::open(&args.target.node, connector).await?, &pairs).await?;
        }
        Destination::Users => set_on_each(&mut nodes, &pairs).await?,
        Destination::Files => {
            // A read-only file must be found before any node has changed.
            rewrite(&mut nodes).await.map_err(|error| {
                CliError::aborted(format!("{error}; edit the files and restart the nodes instead"))
            })?;
            set_on_each(&mut nodes, &pairs).await?;
            let rewritten = rewrite(&mut nodes).await;
            rewritten
                .map_err(|error| CliError::unfinished(format!("set on all nodes, but {error}")))?;
        }
    }
    let set: BTreeMap<_, _> = redacted.into_iter().collect();
    let is_rewritten = destination == Destination::Files;
    let json = json!({ "set": set, "nodes": addresses, "rewritten": is_rewritten });
    args.target.output.print(json, format!("{settings} is set on {node_count}"));
    Ok(())
}

/// What keeps a change across restarts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    /// The settings of the cluster.
    Cluster,
    /// The users of the cluster, for `requirepass`. A node that is down receives it later.
    Users,
    /// The configuration file of each node.
    Files,
}

fn destination_of(pairs: &[(&str, &str)], rewrites: bool) -> CliResult<Destination> {
    let directives = pairs.iter().filter_map(|(name, _)| lookup(name));
    // For a directive that cannot change, the node's own error is the clearest.
    let (stored, others): (Vec<&Directive>, Vec<_>) =
        directives.partition(|it| it.is_cluster_wide() || it.mutability == Mutability::Immutable);
    match (stored.first(), others.iter().find(|it| it.name != "requirepass")) {
        _ if others.is_empty() => Ok(Destination::Cluster),
        (Some(stored), _) => Err(CliError::aborted(format!(
            "{} and {} are stored in different places; set them in separate calls",
            stored.name, others[0].name
        ))),
        _ if rewrites => Ok(Destination::Files),
        (None, None) => Ok(Destination::Users),
        (None, Some(directive)) => Err(CliError::aborted(format!(
            "the cluster cannot store {}, so a restart would revert it; add --rewrite, or edit the \
             configuration files",
            directive.name
        ))),
    }
}

/// Stores directives in the cluster of `node`.
///
/// # Errors
/// Also fails if a node that may be running has not confirmed them.
async fn store(node: &mut Connection, pairs: &[(&str, &str)]) -> CliResult {
    let command = [&set_command(pairs)[..], &["CLUSTER"]].concat();
    let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
    loop {
        let reply =
            node.call_with_timeout(&command, COMMIT_TIMEOUT).await.map_err(|mut error| {
                if error.has_code(ReplyCode::OutcomeUnknown) {
                    error.code = ErrorCode::Unfinished;
                }
                error
            })?;
        let status = reply.text().unwrap_or_default();
        let Some(reservation) = status.strip_prefix("OK ") else { return Ok(()) };
        if Instant::now() >= deadline {
            return Err(CliError::unfinished(reservation));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn set_on_each(nodes: &mut [Node], pairs: &[(&str, &str)]) -> CliResult {
    let names: Vec<&str> = pairs.iter().map(|(name, _)| *name).collect();
    let mut old_values = Vec::new();
    for node in &mut *nodes {
        old_values.push(node.values(&names).await?);
    }
    for index in 0..nodes.len() {
        if let Err(error) = nodes[index].set(pairs).await {
            return Err(roll_back(&mut nodes[..index], &old_values, error).await);
        }
    }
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
        node.connection.call(&["CONFIG", "REWRITE"]).await?;
    }
    Ok(())
}
