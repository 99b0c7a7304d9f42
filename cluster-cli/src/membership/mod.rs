//! Online membership changes: `add-node`, `remove-node`, `replace-node`, `add-shard` and
//! `remove-shard`.
//!
//! Each command validates all of its arguments before it changes anything, and derives its steps from
//! the current state of the cluster, so that it can be interrupted at any point and rerun.

mod departures;
pub mod join;
mod leave;
mod replace;
mod seats;
mod shards;

use std::collections::BTreeMap;

use quoris_topology::SHARD_MEMBERS_MAX;
use serde_json::json;

pub use self::replace::replace_node;
pub use self::shards::{add_shard, remove_shard};
use self::{
    departures::{Departures, Leaver},
    join::{Home, invite, wait_until_in},
    leave::forget,
    seats::{Site, crowding, seat},
};
use crate::{
    address::Address,
    args::{AddNode, Pace, RemoveNode},
    client::Client,
    confirm::confirm,
    endpoint::Endpoint,
    failure::{Failure, Outcome},
    naming::{Named, is_node, letter},
    output::{say, tell},
    progress::Progress,
    recruit::{JoinState, Recruit, newcomers, while_restarting},
    survey::fields,
    table::counted,
    view::{Member, View},
    wire::{Connection, Read},
};

/// Runs `add-node`.
pub async fn add_node(args: &AddNode) -> Outcome {
    let pace = &args.pace;
    let mut client = open(pace).await?;
    let view = client.view().await?;
    let nodes = newcomers(&args.nodes, client.password(), &view).await?;
    // A node that an earlier, interrupted run has invited keeps its shard.
    let home = |node: &Recruit| view.home_of(&node.id());
    let seats = if let Some(shard) = &args.shard {
        let index = view.shard_place(shard)?;
        nodes.iter().try_for_each(|node| require_free_for(node, index, &view))?;
        vec![index; nodes.len()]
    } else {
        let chosen = nodes.iter().zip(choose_seats(&nodes, &view));
        chosen.map(|(node, seat)| home(node).unwrap_or(seat)).collect()
    };
    let mut plan = Plan::default();
    for (node, place) in nodes.iter().zip(&seats) {
        plan.step(format!("{} joins shard {}", node.address, letter(*place)));
    }
    let joining = nodes.iter().zip(&seats).filter(|(node, _)| home(node).is_none());
    let sizes = sizes_after(&view, &joining.map(|(_, seat)| *seat).collect::<Vec<_>>());
    if let Some((place, size)) = sizes.iter().find(|(_, size)| *size > SHARD_MEMBERS_MAX) {
        return Err(Failure::refused(format!(
            "shard {} would have {size} nodes; at most {SHARD_MEMBERS_MAX} are possible",
            letter(*place)
        )));
    }
    plan.notes(&sizes);
    if !plan.agree(pace)? {
        return Ok(());
    }
    for (node, place) in nodes.iter().zip(&seats) {
        invite(&mut client, node, Home::Shard(&view.shards[*place].id)).await?;
    }
    settle(&mut client, &nodes, args.timeout, pace).await?;
    let (count, how) =
        (counted(nodes.len() as u64, "node"), if pace.detach { "are joining" } else { "joined" });
    done(pace, &format!("{count} {how}"));
    Ok(())
}

/// Runs `remove-node`.
pub async fn remove_node(args: &RemoveNode) -> Outcome {
    let pace = &args.pace;
    let mut client = open(pace).await?;
    let view = client.view().await?;
    let departures = Departures::fetch(&mut client).await?;
    let mut nodes: Vec<Leaver> = Vec::new();
    for name in &args.nodes {
        let node = leaver_named(name, &view, &departures)?;
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    let mut plan = Plan::default();
    let mut leaving: BTreeMap<usize, usize> = BTreeMap::new();
    for node in &nodes {
        if let Some(home) = view.home_of(&node.id) {
            *leaving.entry(home).or_default() += 1;
            plan.step(format!("{} leaves shard {} permanently", node.address, letter(home)));
        } else {
            plan.step(format!("{} has already been removed", node.address));
        }
    }
    for (home, count) in leaving {
        let shard = &view.shards[home];
        if count == shard.members.len() && !shard.slots.is_empty() {
            return Err(Failure::refused(format!(
                "shard {} owns slots and would have no node left; use `cluster-cli remove-shard`",
                letter(home)
            )));
        }
        plan.notes(&[(home, shard.members.len() - count)]);
    }
    if !plan.agree(pace)? {
        return Ok(());
    }
    forget(&mut client, &nodes, args.timeout, pace).await?;
    done(
        pace,
        &format!(
            "{} removed; stop them, or run CLUSTER RESET to reuse them as empty nodes",
            counted(nodes.len() as u64, "node")
        ),
    );
    Ok(())
}

/// The member with this address or ID, or else the node that was last removed under that name.
fn leaver_named(name: &str, view: &View, departures: &Departures) -> Outcome<Leaver> {
    let is_member = view.members().any(|member| is_node(name, &member.address, &member.id));
    match departures.removed_node(name, view) {
        Some(departure) if !is_member => Ok(departure.node.clone()),
        _ => view.member_named(name).map(Leaver::of),
    }
}

/// Rejects a node that is already a member of a shard other than the one at `position`.
fn require_free_for(node: &Recruit, place: usize, view: &View) -> Outcome {
    match view.home_of(&node.id()) {
        Some(home) if home != place => Err(Failure::refused(format!(
            "{} is a member of shard {} and cannot join shard {}; specify an empty node",
            node.address,
            letter(home),
            letter(place)
        ))),
        _ => Ok(()),
    }
}

/// Connects through `--node`, even if an earlier run of the command has removed that node.
async fn open(pace: &Pace) -> Outcome<Client> {
    let password = pace.access.password.as_deref();
    let mut seed = while_restarting(async || {
        Connection::open(&Endpoint::seed(pace.node.address().clone()), password).await
    })
    .await?;
    let info = fields(&seed.call(&["CLUSTER", "INFO"]).await?);
    if JoinState::of(&info).awaits_join() {
        return Err(Failure::refused(format!(
            "{} has not joined a cluster; specify a member with --node",
            pace.node
        )));
    }
    let failure = match Client::open(&pace.node, password).await {
        Err(failure) if failure.is_from_removed_node() => failure,
        outcome => return outcome,
    };
    let listed = seed.call(&["CLUSTER", "NODES"]).await?.text().unwrap_or_default();
    for peer in listed.lines().filter_map(listed_node) {
        if let Ok(client) = Client::open(&peer, password).await {
            return Ok(client);
        }
    }
    Err(failure)
}

/// The node in a line of `CLUSTER NODES`: `<id> <ip>:<port>@<bus port> ...`.
fn listed_node(line: &str) -> Option<Endpoint> {
    let (id, rest) = line.split_once(' ')?;
    let (host, port) = rest.split_once('@')?.0.rsplit_once(':')?;
    Some(Endpoint::joining(Address::new(host, port.parse().ok()?), id.to_owned()))
}

/// Chooses a shard for each node: the smallest first, spreading hosts and zones. Nodes that joined
/// in an earlier run do not count as members, so that a rerun makes the same choice.
fn choose_seats(nodes: &[Recruit], view: &View) -> Vec<usize> {
    let site =
        |member: &Member| Site { host: member.address.host.clone(), zone: member.zone.clone() };
    let is_old = |member: &&Member| nodes.iter().all(|node| node.id() != member.id);
    let sites = view.shards.iter().map(|shard| shard.members.iter().filter(is_old).map(site));
    let shards: Vec<Vec<Site>> = sites.map(Iterator::collect).collect();
    seat(&nodes.iter().map(site_of).collect::<Vec<_>>(), &shards)
}

fn site_of(node: &Recruit) -> Site {
    Site { host: node.candidate.place.host.clone(), zone: node.zone.clone() }
}

/// Returns the index and resulting size of each shard that gains nodes.
fn sizes_after(view: &View, seats: &[usize]) -> Vec<(usize, usize)> {
    let joining = |place: usize| seats.iter().filter(|seat| **seat == place).count();
    let places = (0..view.shards.len()).filter(|place| joining(*place) > 0);
    places.map(|place| (place, view.shards[place].members.len() + joining(place))).collect()
}

/// Waits until the nodes have joined, unless `--detach` is set.
async fn settle(
    client: &mut Client,
    nodes: &[Recruit],
    timeout: std::time::Duration,
    pace: &Pace,
) -> Outcome {
    if pace.detach {
        return Ok(());
    }
    let mut progress = Progress::new(pace.output.json);
    let outcome = wait_until_in(client, nodes, timeout, &mut progress).await;
    progress.finish();
    outcome.map(drop)
}

fn done(pace: &Pace, text: &str) {
    if pace.output.json {
        say(json!({ "done": text }));
    } else {
        say(text);
    }
}

/// The steps that a command is about to take, for the confirmation prompt.
#[derive(Debug, Default)]
struct Plan {
    steps: Vec<String>,
    notes: Vec<String>,
}

impl Plan {
    fn step(&mut self, text: String) {
        self.steps.push(text);
    }

    /// Adds a note for each shard that ends up with an even number of nodes.
    fn notes(&mut self, sizes: &[(usize, usize)]) {
        for (place, size) in sizes.iter().filter(|(_, size)| size.is_multiple_of(2)) {
            let (letter, survives) = (letter(*place), size.saturating_sub(1) / 2);
            self.notes.push(format!(
                "shard {letter} then has {size} nodes and survives the loss of {survives}, no \
                 more than with one node fewer"
            ));
        }
    }

    /// Shows the plan and asks for confirmation. Returns `false` for `--dry-run`.
    fn agree(&self, pace: &Pace) -> Outcome<bool> {
        if pace.consent.dry_run && pace.output.json {
            say(json!({ "steps": self.steps, "notes": self.notes }));
            return Ok(false);
        }
        let notes = self.notes.iter().map(|note| format!("note: {note}"));
        let lines: Vec<String> = self.steps.iter().cloned().chain(notes).collect();
        if pace.consent.dry_run {
            lines.iter().for_each(say);
            return Ok(false);
        }
        if !pace.output.json {
            lines.iter().for_each(tell);
        }
        confirm("Proceed?", pace.consent.yes).map(|()| true)
    }
}
