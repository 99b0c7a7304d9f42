//! `cluster-cli site`: adds, lists, switches and removes standby sites.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use quoris_diagnostics::{
    health::{GroupStatus, local_fault},
    sites::{SiteState, format_lag, lack_of_memory, site_states},
};
use quoris_topology::SHARD_MEMBERS_MAX;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    ChangePlan, DepartingNode, Departures, JoinTarget, candidate::reset_node, choose_shards,
    connect, forget_nodes, inspect_joining, invite, join::require_fit_for_shard, print_done,
    require_not_in_other_site, retry_while_restarting, siblings, wait_unless_detached,
};
use crate::{
    args::{AddSite, ChangeOptions, ChangeSite, ClusterTarget, SiteCommand},
    connect::{
        Client, Connection, Connector,
        diagnostics::{self, ClusterStatus},
        naming::shard_letter,
    },
    error::{CliError, CliResult},
    recovery::recover,
    table::{format_table, pluralize},
    terminal::Progress,
    view::{Member, Site, View},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A site that lags by more would hold up the writes during a switch.
const SWITCH_LAG_MS_MAX: u64 = 1000;

pub async fn run(command: &SiteCommand, connector: &Connector) -> CliResult {
    match command {
        SiteCommand::Add(args) => add(args, connector).await,
        SiteCommand::List(target) => list(target, connector).await,
        SiteCommand::Switch(args) => switch(args, connector).await,
        SiteCommand::Promote(args) => {
            recover::run(&args.recover, Some(&args.name), connector).await
        }
        SiteCommand::Remove(args) => remove(args, connector).await,
        SiteCommand::Release(options) => release(options, connector).await,
    }
}

async fn add(args: &AddSite, connector: &Connector) -> CliResult {
    let AddSite { name: site, options, .. } = args;
    let mut client = connect(options, connector).await?;
    let view = client.view().await?;
    if *site == view.primary_site() {
        return Err(CliError::aborted(format!(
            "{site} is the primary site; choose another name, or use `cluster-cli add-node`"
        )));
    }
    let addresses = siblings::expand(&args.nodes, connector).await?;
    let nodes = inspect_joining(&addresses, connector, &view).await?;
    nodes.iter().try_for_each(|node| require_not_in_other_site(node, site, &view))?;
    // A node that an earlier run has added keeps its shard.
    let (members, new): (Vec<_>, Vec<_>) =
        nodes.iter().cloned().partition(|node| view.shard_index_of(&node.id()).is_some());
    let new_shards = choose_shards(&new, &view, site);
    require_whole_shards(site, &new_shards, &view)?;
    let current = members.iter().filter_map(|node| Some((node, view.shard_index_of(&node.id())?)));
    let placements: Vec<_> = current.chain(new.iter().zip(new_shards)).collect();
    let mut plan = ChangePlan::default();
    for (node, index) in &placements {
        if node.persistence == "none" {
            return Err(CliError::aborted(format!(
                "{} has persistence none, but a standby site needs persistence aof on all nodes",
                node.address
            )));
        }
        require_fit_for_shard(&mut client, node, &view.shards[*index]).await?;
        let letter = shard_letter(*index);
        plan.add_step(format!(
            "{} becomes a standby of shard {letter} in site {site}",
            node.address
        ));
    }
    if !plan.confirm(options)? {
        return Ok(());
    }
    for (node, index) in &placements {
        invite(&mut client, node, JoinTarget::Standby(&view.shards[*index].id, site)).await?;
    }
    wait_unless_detached(&mut client, &nodes, args.timeout, options).await?;
    let state = if options.detach { "is catching up" } else { "has caught up" };
    print_done(options, &format!("site {site} {state}"));
    Ok(())
}

/// Requires that every shard has an odd number of nodes in `site` once it has got the new ones, whose
/// shards are `joining`.
fn require_whole_shards(site: &Site, joining: &[usize], view: &View) -> CliResult {
    for (index, shard) in view.shards.iter().enumerate() {
        let count =
            shard.replicas_in(site).count() + joining.iter().filter(|it| **it == index).count();
        if count.is_multiple_of(2) || count > SHARD_MEMBERS_MAX {
            return Err(CliError::aborted(format!(
                "shard {} would have {} in site {site}; the site needs 1, 3 or 5 nodes for each of \
                 the cluster's shards, of which there are {}",
                shard_letter(index),
                pluralize(count as u64, "node"),
                view.shards.len()
            )));
        }
    }
    Ok(())
}

async fn list(target: &ClusterTarget, connector: &Connector) -> CliResult {
    let sites = site_states(&diagnostics::collect(&target.node, connector).await?);
    let row = |site: &SiteState| {
        let no_lag = if site.primary { "" } else { "unknown" };
        vec![
            site.name.to_string(),
            if site.primary { "primary" } else { "standby" }.to_owned(),
            if site.replicas == 0 { "incomplete".to_owned() } else { site.replicas.to_string() },
            format!("{} of {}", site.replicating_nodes, site.nodes),
            site.lag_ms.map_or_else(|| no_lag.to_owned(), format_lag),
        ]
    };
    let (heading, rows) = (["SITE", "ROLE", "REPLICAS", "IN SYNC", "LAG"], sites.iter().map(row));
    let table = format_table(&heading, &rows.collect::<Vec<_>>(), &[2, 3, 4]);
    target.output.print(json!({ "sites": sites }), table.trim_end());
    Ok(())
}

async fn switch(args: &ChangeSite, connector: &Connector) -> CliResult {
    let ChangeSite { name: site, options, timeout } = args;
    let mut client = connect(options, connector).await?;
    let status = client.cluster_status().await?;
    let sites = site_states(&status);
    let state = sites.iter().find(|it| it.name == *site).ok_or_else(|| unknown_site(site))?;
    let mut plan = ChangePlan::default();
    if state.primary && unswitched_group(site, &status).is_none() {
        print_done(options, &format!("site {site} is already the primary site"));
        return Ok(());
    } else if state.primary {
        plan.add_step(format!("the interrupted switch to site {site} is completed"));
    } else {
        if let Some(obstacle) = switch_obstacle(state, &status) {
            return Err(CliError::aborted(format!(
                "cannot switch to site {site}: {obstacle}; see `cluster-cli doctor`"
            )));
        }
        let previous = &sites[0].name;
        plan.add_step(format!("site {site} becomes the primary site, and {previous} a standby"));
        if state.replicas < 3 {
            plan.notes.push(format!("a shard in site {site} tolerates no failure of a node"));
        }
    }
    if !plan.confirm(options)? {
        return Ok(());
    }
    client.call(&["CLUSTER", "SITE", "SWITCH", site.as_str()]).await?;
    if options.detach {
        print_done(options, &format!("the cluster is switching to site {site}"));
        return Ok(());
    }
    let mut progress = Progress::new(options.output.json);
    progress.step(format!("moving the voters to site {site}"));
    let advice = "the switch continues in the background: run this command again, or switch back";
    let result = wait_until(&mut client, *timeout, advice, |it| unswitched_group(site, it)).await;
    progress.finish();
    result?;
    print_done(options, &format!("site {site} is the primary site"));
    Ok(())
}

fn switch_obstacle(site: &SiteState, status: &ClusterStatus) -> Option<String> {
    let mut shards = status.view.shards.iter();
    if let Some(index) = shards.position(|shard| shard.replicas_in(&site.name).next().is_none()) {
        return Some(format!("it has no node of shard {}", shard_letter(index)));
    }
    let topology = GroupStatus::topology(status);
    let problem = |Member { id, address, .. }: &Member| match status.health(id).map(local_fault) {
        None => Some(format!("{address} does not respond")),
        Some(Some(fault)) => Some(format!("{address} {fault}")),
        Some(None) if status.is_replicating(id) && topology.replicates_to(id) => None,
        Some(None) => Some(format!("{address} is not in sync")),
    };
    let lag = site.lag_ms.filter(|lag_ms| *lag_ms > SWITCH_LAG_MS_MAX);
    let mut nodes = status.view.members().filter(|member| member.site == site.name);
    let obstacle = nodes.find_map(|node| problem(node).or_else(|| lack_of_memory(node, status)));
    obstacle.or(lag.map(|lag_ms| format!("it is {} behind", format_lag(lag_ms))))
}

/// Names a Raft group whose leader or voters are not those of `site` yet.
fn unswitched_group(site: &Site, status: &ClusterStatus) -> Option<String> {
    let shards = status.view.shards.iter().enumerate().map(|(index, shard)| {
        (format!("shard {}", shard_letter(index)), GroupStatus::shard(status, shard))
    });
    let is_in_site = |id: &String| status.node(id).is_some_and(|node| node.member.site == *site);
    let mut groups =
        shards.chain([("the topology group".to_owned(), GroupStatus::topology(status))]);
    groups.find_map(|(name, group)| match group.confirmed_leader() {
        None => Some(format!("{name} has no leader")),
        Some((_, state)) if !state.is_reconfiguring && state.voters.iter().all(is_in_site) => None,
        Some(_) => Some(format!("{name} is still changing its voters")),
    })
}

/// Polls the cluster until `obstacle` finds none. After `timeout`, fails with the last one and `advice`.
async fn wait_until(
    client: &mut Client,
    timeout: Duration,
    advice: &str,
    obstacle: impl Fn(&ClusterStatus) -> Option<String>,
) -> CliResult {
    let deadline = Instant::now() + timeout;
    loop {
        let status = client.cluster_status().await;
        match status.map_or_else(|error| Some(error.to_string()), |status| obstacle(&status)) {
            None => return Ok(()),
            Some(reason) if Instant::now() >= deadline => {
                return Err(CliError::unfinished(format!("{reason}; {advice}")));
            }
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn remove(args: &ChangeSite, connector: &Connector) -> CliResult {
    let ChangeSite { name: site, options, timeout } = args;
    let mut client = connect(options, connector).await?;
    let status = client.cluster_status().await?;
    let (view, primary_site) = (&status.view, status.view.primary_site());
    if *site == primary_site {
        return Err(CliError::aborted(format!(
            "{site} is the primary site; switch to another first"
        )));
    }
    let standbys = view.members().filter(|member| member.site == *site);
    let standbys: Vec<_> = standbys.map(DepartingNode::from_member).collect();
    let departures = Departures::fetch(&mut client).await?;
    let former = departures.removed(view).map(|it| it.node.clone()).filter(|it| it.site == *site);
    let former: Vec<_> = former.collect();
    if standbys.is_empty() && former.is_empty() {
        return Err(unknown_site(site));
    }
    let topology = GroupStatus::topology(&status);
    let groups = view.shards.iter().map(|shard| GroupStatus::shard(&status, shard));
    let mut voters = groups.flat_map(|group| group.voters()).chain(topology.voters());
    if voters.any(|voter| standbys.iter().any(|node| node.id == *voter)) {
        return Err(CliError::aborted(format!(
            "nodes of site {site} still vote; complete `cluster-cli site switch {primary_site}` first"
        )));
    }
    let (known_count, former) = (standbys.len() + former.len(), running(&former, connector).await);
    let mut plan = ChangePlan::default();
    for node in &standbys {
        plan.add_step(format!("{} leaves the cluster permanently, and is erased", node.address));
    }
    for node in &former {
        plan.add_step(format!("{} is erased, with any writes that only it has", node.address));
    }
    if !plan.confirm(options)? {
        return Ok(());
    }
    forget_nodes(&mut client, &standbys, *timeout, options).await?;
    let erased = [running(&standbys, connector).await, former].concat();
    let erase =
        async |node: &DepartingNode| reset_node(&node.endpoint(), connector, *timeout).await;
    try_join_all(erased.iter().map(erase)).await.map_err(|error| {
        CliError::unfinished(format!("site {site} is removed, but a node keeps its data: {error}"))
    })?;
    let mut text =
        format!("site {site} is removed; erased {}", pluralize(erased.len() as u64, "node"));
    if erased.len() < known_count {
        text += "; if one of its nodes is down, run this command again once it is back";
    }
    print_done(options, &text);
    Ok(())
}

/// Returns the nodes that still answer under their IDs. One that was just removed may be restarting.
async fn running(nodes: &[DepartingNode], connector: &Connector) -> Vec<DepartingNode> {
    let if_running = async |node: &DepartingNode| {
        let open = async || Connection::open(&node.endpoint(), connector).await;
        retry_while_restarting(open).await.is_ok().then(|| node.clone())
    };
    join_all(nodes.iter().map(if_running)).await.into_iter().flatten().collect()
}

async fn release(options: &ChangeOptions, connector: &Connector) -> CliResult {
    let mut client = connect(options, connector).await?;
    let count = retaining_migrations(&client.cluster_status().await?);
    let jobs = pluralize(count as u64, "migration");
    let mut plan = ChangePlan::default();
    plan.add_step(format!("the sources of {jobs} delete the keys that they retain"));
    plan.notes.push("until the standby sites have caught up, a promotion can lose them".into());
    if count == 0 {
        print_done(options, "no keys are retained");
    } else if plan.confirm(options)? {
        client.call(&["CLUSTER", "SITE", "RELEASE"]).await?;
        print_done(options, &format!("released the keys of {jobs}"));
    }
    Ok(())
}

/// Waits until no shard retains keys for the standby sites. Its own standbys are needed until then.
pub(super) async fn wait_for_release(client: &mut Client, timeout: Duration) -> CliResult {
    if !client.view().await?.members().any(|member| member.is_standby) {
        return Ok(());
    }
    let obstacle = |status: &ClusterStatus| {
        (retaining_migrations(status) > 0).then(|| "a standby site lacks migrated keys".to_owned())
    };
    let advice =
        "run this command again once it has caught up, or after `cluster-cli site release`";
    wait_until(client, timeout, advice, obstacle).await
}

fn retaining_migrations(status: &ClusterStatus) -> usize {
    let leader = GroupStatus::topology(status).confirmed_leader().map(|(leader, _)| &leader.id);
    leader.and_then(|id| status.health(id)).map_or(0, |health| health.retaining_migrations)
}

fn unknown_site(site: &Site) -> CliError {
    CliError::aborted(format!("the cluster has no site {site}; see `cluster-cli site list`"))
}
