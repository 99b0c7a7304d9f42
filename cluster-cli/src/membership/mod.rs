//! Commands that change members and leaders: `create`, `add-node`, `remove-node`, `replace-node`,
//! `add-shard`, `remove-shard`, `site`, `failover` and `drain`.
//!
//! Each command validates all of its arguments before it changes anything, and derives its steps
//! from the current state of the cluster, so that it can be interrupted at any point and rerun.

pub mod candidate;
pub mod create;
pub mod departures;
pub mod drain;
pub mod failover;
pub mod join;
mod leave;
mod placement;
mod plan;
mod replace;
mod shards;
pub mod siblings;
pub mod sites;

use std::collections::BTreeMap;

use quoris_topology::SHARD_MEMBERS_MAX;
use quoris_types::ReplyCode;
use serde_json::json;

pub use self::replace::replace_node;
pub use self::shards::{add_shard, remove_shard};
use self::{
    departures::{DepartingNode, Departures},
    join::{JoinTarget, invite, wait_until_joined},
    leave::{forget_nodes, require_writable_quorum},
    placement::{FailureDomain, colocation_penalty, place_nodes},
};
use crate::{
    address::Address,
    args::{AddNode, ChangeOptions, RemoveNode},
    connect::{
        Client, Connection, Connector, ReplyExt,
        diagnostics::parse_info,
        naming::{ResolveName, matches_node, shard_letter},
    },
    endpoint::Endpoint,
    error::{CliError, CliResult},
    membership::candidate::{JoinState, NewNode, inspect_joining, retry_while_restarting},
    table::pluralize,
    terminal::{Progress, confirm, eprint_line, print_line},
    view::{Member, Site, View},
};

/// Runs `add-node`.
pub async fn add_node(args: &AddNode, connector: &Connector) -> CliResult {
    let options = &args.options;
    let mut client = connect(options, connector).await?;
    let view = client.view().await?;
    let nodes = inspect_joining(&args.nodes, client.connector(), &view).await?;
    nodes
        .iter()
        .try_for_each(|node| require_not_in_other_site(node, &view.primary_site(), &view))?;
    // A node that an earlier, interrupted run has added keeps its shard.
    let current_shard = |node: &NewNode| view.shard_index_of(&node.id());
    let shard_indexes = if let Some(shard) = &args.shard {
        let index = view.resolve_shard(shard)?;
        nodes.iter().try_for_each(|node| require_not_in_other_shard(node, index, &view))?;
        vec![index; nodes.len()]
    } else {
        let chosen = nodes.iter().zip(choose_shards(&nodes, &view, &view.primary_site()));
        chosen.map(|(node, placement)| current_shard(node).unwrap_or(placement)).collect()
    };
    let mut plan = ChangePlan::default();
    for (node, shard_index) in nodes.iter().zip(&shard_indexes) {
        plan.add_step(format!("{} joins shard {}", node.address, shard_letter(*shard_index)));
    }
    let joining =
        nodes.iter().zip(&shard_indexes).filter(|(node, _)| current_shard(node).is_none());
    let sizes = sizes_after(&view, &joining.map(|(_, placement)| *placement).collect::<Vec<_>>());
    if let Some((shard_index, size)) = sizes.iter().find(|(_, size)| *size > SHARD_MEMBERS_MAX) {
        return Err(CliError::aborted(format!(
            "shard {} would have {size} nodes; at most {SHARD_MEMBERS_MAX} are possible",
            shard_letter(*shard_index)
        )));
    }
    for (node, shard_index) in nodes.iter().zip(&shard_indexes) {
        join::require_fit_for_shard(&mut client, node, &view.shards[*shard_index]).await?;
    }
    plan.note_even_sizes(&sizes);
    if !plan.confirm(options)? {
        return Ok(());
    }
    for (node, shard_index) in nodes.iter().zip(&shard_indexes) {
        invite(&mut client, node, JoinTarget::Shard(&view.shards[*shard_index].id)).await?;
    }
    wait_unless_detached(&mut client, &nodes, args.timeout, options).await?;
    let (count, verb) = (
        pluralize(nodes.len() as u64, "node"),
        if options.detach { "are joining" } else { "joined" },
    );
    print_done(options, &format!("{count} {verb}"));
    Ok(())
}

/// Runs `remove-node`.
pub async fn remove_node(args: &RemoveNode, connector: &Connector) -> CliResult {
    let options = &args.options;
    let mut client = connect(options, connector).await?;
    let view = client.view().await?;
    let departures = Departures::fetch(&mut client).await?;
    let mut nodes: Vec<DepartingNode> = Vec::new();
    for name in &args.nodes {
        let node = resolve_departing(name, &view, &departures)?;
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    let mut plan = ChangePlan::default();
    let mut leaving: BTreeMap<usize, usize> = BTreeMap::new();
    for node in &nodes {
        if let Some(shard_index) = view.shard_index_of(&node.id) {
            if view.shards[shard_index].members.iter().any(|member| member.id == node.id) {
                *leaving.entry(shard_index).or_default() += 1;
            }
            plan.add_step(format!(
                "{} leaves shard {} permanently",
                node.address,
                shard_letter(shard_index)
            ));
        } else {
            plan.add_step(format!("{} has already been removed", node.address));
        }
    }
    for (shard_index, count) in leaving {
        let shard = &view.shards[shard_index];
        if count == shard.members.len() && !shard.slots.is_empty() {
            return Err(CliError::aborted(format!(
                "shard {} owns slots and would have no node left; use `cluster-cli remove-shard`",
                shard_letter(shard_index)
            )));
        }
        require_writable_quorum(&mut client, shard, &nodes).await?;
        plan.note_even_sizes(&[(shard_index, shard.members.len() - count)]);
    }
    if !plan.confirm(options)? {
        return Ok(());
    }
    forget_nodes(&mut client, &nodes, args.timeout, options).await?;
    print_removed(options, &pluralize(nodes.len() as u64, "node"));
    Ok(())
}

/// The member with this address or ID, or else the node that was last removed under that name.
fn resolve_departing(name: &str, view: &View, departures: &Departures) -> CliResult<DepartingNode> {
    let is_member = view.members().any(|member| matches_node(name, &member.address, &member.id));
    match departures.removed_node(name, view) {
        Some(departure) if !is_member => Ok(departure.node.clone()),
        _ => view.resolve_member(name).map(DepartingNode::from_member),
    }
}

/// Rejects a node that is already a member of a shard other than the one at `target_index`.
fn require_not_in_other_shard(node: &NewNode, target_index: usize, view: &View) -> CliResult {
    match view.shard_index_of(&node.id()) {
        Some(shard_index) if shard_index != target_index => Err(CliError::aborted(format!(
            "{} is a member of shard {} and cannot join shard {}; specify an empty node",
            node.address,
            shard_letter(shard_index),
            shard_letter(target_index)
        ))),
        _ => Ok(()),
    }
}

/// Rejects a node that is already in a site other than `site`.
fn require_not_in_other_site(node: &NewNode, site: &Site, view: &View) -> CliResult {
    match view.members().find(|member| member.id == node.id() && member.site != *site) {
        Some(member) => Err(CliError::aborted(format!(
            "{} is in site {} and cannot join site {site}; specify an empty node",
            node.address, member.site
        ))),
        None => Ok(()),
    }
}

/// Connects through `--node`, even if an earlier run of the command has removed that node.
async fn connect(options: &ChangeOptions, connector: &Connector) -> CliResult<Client> {
    let mut seed = retry_while_restarting(async || {
        Connection::open(&Endpoint::seed(options.node.address().clone()), connector).await
    })
    .await?;
    let info = parse_info(&seed.call(&["CLUSTER", "INFO"]).await?);
    if JoinState::from_info(&info).awaits_join() {
        return Err(CliError::aborted(format!(
            "{} has not joined a cluster; specify a member with --node",
            options.node
        )));
    }
    let error = match Client::open(&options.node, connector).await {
        Err(error) if error.has_code(ReplyCode::NodeRemoved) => error,
        result => return result,
    };
    let cluster_nodes = seed.call(&["CLUSTER", "NODES"]).await?.text().unwrap_or_default();
    for peer in cluster_nodes.lines().filter_map(parse_node_line) {
        if let Ok(client) = Client::open(&peer, connector).await {
            return Ok(client);
        }
    }
    Err(error)
}

/// The node in a line of `CLUSTER NODES`: `<id> <ip>:<port>@<bus port> ...`.
fn parse_node_line(line: &str) -> Option<Endpoint> {
    let (id, rest) = line.split_once(' ')?;
    let (host, port) = rest.split_once('@')?.0.rsplit_once(':')?;
    Some(Endpoint::joining(Address::new(host, port.parse().ok()?), id.to_owned()))
}

/// Chooses a shard for each node: the smallest in `site` first, spreading hosts and zones. Nodes that
/// joined in an earlier run do not count as members, so that a rerun makes the same choice.
fn choose_shards(nodes: &[NewNode], view: &View, site: &Site) -> Vec<usize> {
    let domain_of_member = |member: &Member| FailureDomain {
        host: member.address.host.clone(),
        zone: member.zone.clone(),
    };
    let is_existing = |member: &&Member| nodes.iter().all(|node| node.id() != member.id);
    let domains = view
        .shards
        .iter()
        .map(|shard| shard.replicas_in(site).filter(is_existing).map(domain_of_member));
    let shards: Vec<Vec<FailureDomain>> = domains.map(Iterator::collect).collect();
    place_nodes(&nodes.iter().map(failure_domain).collect::<Vec<_>>(), &shards)
}

fn failure_domain(node: &NewNode) -> FailureDomain {
    FailureDomain { host: node.candidate.address.host.clone(), zone: node.zone.clone() }
}

/// Returns the index and resulting size of each shard that gains nodes.
fn sizes_after(view: &View, placements: &[usize]) -> Vec<(usize, usize)> {
    let joining = |shard_index: usize| {
        placements.iter().filter(|placement| **placement == shard_index).count()
    };
    let growing = (0..view.shards.len()).filter(|shard_index| joining(*shard_index) > 0);
    growing
        .map(|shard_index| {
            (shard_index, view.shards[shard_index].members.len() + joining(shard_index))
        })
        .collect()
}

/// Waits until the nodes have joined, unless `--detach` is set.
async fn wait_unless_detached(
    client: &mut Client,
    nodes: &[NewNode],
    timeout: std::time::Duration,
    options: &ChangeOptions,
) -> CliResult {
    if options.detach {
        return Ok(());
    }
    let mut progress = Progress::new(options.output.json);
    wait_until_joined(client, nodes, timeout, &mut progress).await.map(drop)
}

fn print_done(options: &ChangeOptions, text: &str) {
    options.output.print(json!({ "done": text }), text);
}

fn print_removed(options: &ChangeOptions, nodes: &str) {
    let hint = "stop them, or run CLUSTER RESET to reuse them as empty nodes";
    print_done(options, &format!("{nodes} removed; {hint}"));
}

/// The steps that a command is about to take, for the confirmation prompt.
#[derive(Debug, Default)]
struct ChangePlan {
    steps: Vec<String>,
    notes: Vec<String>,
}

impl ChangePlan {
    fn add_step(&mut self, text: String) {
        self.steps.push(text);
    }

    /// Adds a note for each shard that ends up with an even number of nodes. `sizes` holds shard
    /// indexes and node counts.
    fn note_even_sizes(&mut self, sizes: &[(usize, usize)]) {
        for (shard_index, size) in sizes.iter().filter(|(_, size)| size.is_multiple_of(2)) {
            let (letter, tolerated_failures) = (
                shard_letter(*shard_index),
                pluralize((size.saturating_sub(1) / 2) as u64, "failure"),
            );
            self.notes.push(format!(
                "shard {letter} will have {size} nodes and tolerate {tolerated_failures}; \
                 use an odd number of nodes"
            ));
        }
    }

    /// Shows the plan and asks for confirmation. Returns `false` for `--dry-run`.
    fn confirm(&self, options: &ChangeOptions) -> CliResult<bool> {
        if options.confirmation.dry_run && options.output.json {
            print_line(json!({ "steps": self.steps, "notes": self.notes }));
            return Ok(false);
        }
        let notes = self.notes.iter().map(|note| format!("note: {note}"));
        let lines: Vec<String> = self.steps.iter().cloned().chain(notes).collect();
        if options.confirmation.dry_run {
            lines.iter().for_each(print_line);
            return Ok(false);
        }
        if !options.output.json {
            lines.iter().for_each(eprint_line);
        }
        confirm("Proceed?", options.confirmation.yes).map(|()| true)
    }
}
