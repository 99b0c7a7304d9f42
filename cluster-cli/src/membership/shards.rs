//! `cluster-cli add-shard` and `remove-shard`, including the slot migrations that they need.

use std::collections::BTreeMap;

use quoris_types::colocation::Scope;

use super::{
    ChangePlan, DepartingNode, Departures, JoinTarget, colocation_penalty, connect, failure_domain,
    forget_nodes, invite, leave::require_delivered_records, print_done, print_removed,
    require_not_in_other_shard, sites, wait_unless_detached, wait_until_joined,
};
use crate::{
    args::{AddShard, ChangeOptions, RemoveShard},
    connect::{
        Client, Connector, ReplyExt,
        diagnostics::ClusterStatus,
        naming::{ResolveName, shard_letter},
    },
    error::{CliError, CliResult, ErrorCode},
    findings::{cross_slot_requests, cross_slot_scripts},
    membership::candidate::{NewNode, inspect_joining, require_same_persistence},
    slots::{
        colocate,
        jobs::{
            job::list_jobs,
            watch::{require_success, watch},
        },
        reshard::{
            PlanningState,
            balance::{Costs, Move, rebalance},
            migrate::{describe, migrate},
        },
    },
    table::pluralize,
    terminal::Progress,
    view::{Member, Owners, Role, Shard, Site, View},
};

/// The tolerated deviation from an even share of the slots, as a fraction.
const TOLERANCE: f64 = 0.0;

/// Runs `add-shard`.
pub async fn add_shard(args: &AddShard, connector: &Connector) -> CliResult {
    let options = &args.options;
    let PlanningState { mut client, view, owners, .. } =
        PlanningState::fetch(connect(options, connector).await?).await?;
    if !matches!(args.nodes.len(), 1 | 3 | 5) {
        return Err(CliError::aborted("a shard must have 1, 3 or 5 nodes"));
    }
    let nodes = inspect_joining(&args.nodes, client.connector(), &view).await?;
    require_same_persistence(nodes.iter().map(NewNode::address_and_persistence))?;
    require_same_databases(&mut client, &nodes).await?;
    // If an interrupted run has already added some of the nodes, continue with their shard.
    let existing = nodes.iter().find_map(|node| view.shard_index_of(&node.id()));
    if let Some(index) = existing {
        nodes.iter().try_for_each(|node| require_not_in_other_shard(node, index, &view))?;
        let is_named = |member: &&Member| nodes.iter().any(|node| node.id() == member.id);
        if let Some(other) = view.shards[index].members.iter().find(|member| !is_named(member)) {
            return Err(CliError::aborted(format!(
                "some of these nodes already form shard {} with {}; specify only empty nodes",
                shard_letter(index),
                other.address
            )));
        }
    }
    let mut planned_view = view.clone();
    if existing.is_none() {
        planned_view.shards.push(planned_shard(&nodes));
    }
    let index = existing.unwrap_or(view.shards.len());
    let weights = vec![1.0; planned_view.shards.len()];
    let moves =
        if args.empty { vec![] } else { rebalance(&owners, &weights, &Costs::Even, TOLERANCE) };
    let mut plan = ChangePlan::default();
    let status = client.cluster_status().await?;
    nodes.iter().try_for_each(|node| node.require_fit_for_cluster(&status))?;
    let is_durable = |shard| status.persistence(shard) == Some("aof");
    if nodes[0].persistence == "none" && status.view.shards.iter().any(is_durable) {
        if !args.empty {
            return Err(CliError::aborted(
                "these nodes have persistence none, so the keys that move to them would no longer \
                 be stored on disk; add them with --empty, and choose their slots with `reshard`",
            ));
        }
        let note = "these nodes have persistence none: keys that move to them are no longer stored on disk";
        plan.notes.push(note.into());
    }
    let scopes = if view.shards.len() == 1 {
        plan_colocation(&status, args.no_colocate, &mut plan)?
    } else {
        Vec::new()
    };
    let addresses: Vec<String> = args.nodes.iter().map(ToString::to_string).collect();
    plan.add_step(format!("{} form shard {}", addresses.join(", "), shard_letter(index)));
    if !moves.is_empty() {
        plan.add_step(describe(&planned_view, &moves));
    }
    if colocation_penalty(&nodes.iter().map(failure_domain).collect::<Vec<_>>()) > 0 {
        plan.notes.push("some of these nodes share a host or zone, and would fail together".into());
    }
    if let Some(standby) = view.members().find(|member| member.is_standby) {
        plan.notes.push(format!(
            "site {0} lacks the keys of this shard until `cluster-cli site add {0}` has given it \
             nodes; to avoid that, use --empty, and `rebalance` afterwards",
            standby.site
        ));
    }
    if !plan.confirm(options)? {
        return Ok(());
    }
    let mut progress = Progress::new(options.output.json);
    colocate::add_all(&options.node, client.connector(), &scopes, &mut progress).await?;
    let (first, others) = nodes.split_first().expect("clap requires at least one node");
    let target =
        existing.map_or(JoinTarget::NewShard, |index| JoinTarget::Shard(&view.shards[index].id));
    invite(&mut client, first, target).await?;
    // The others can only join a shard that has a leader.
    let first = std::slice::from_ref(first);
    let joined_view = wait_until_joined(&mut client, first, args.timeout, &mut progress).await?;
    progress.finish();
    let index = joined_view.shard_index_of(&first[0].id()).expect("the node has joined");
    for node in others {
        invite(&mut client, node, JoinTarget::Shard(&joined_view.shards[index].id)).await?;
    }
    wait_unless_detached(&mut client, &nodes, args.timeout, options).await?;
    print_done(options, &format!("shard {} is formed", shard_letter(index)));
    if args.empty {
        return Ok(());
    }
    let plan_rebalance = |view: &View, owners: &Owners| {
        rebalance(owners, &vec![1.0; view.shards.len()], &Costs::Even, TOLERANCE)
    };
    move_slots(client, &joined_view.shards[index].id, plan_rebalance, options).await.map(drop)
}

/// A gateway accepts `SELECT` on behalf of all shards, and slots move with all their databases.
async fn require_same_databases(client: &mut Client, nodes: &[NewNode]) -> CliResult {
    let reply = client.call(&["CONFIG", "GET", "databases"]).await?;
    let expected = reply.field("databases").and_then(ReplyExt::text).unwrap_or_default();
    // A member shows the value of its shard, which an interrupted run may not have set yet.
    match nodes.iter().find(|node| !node.has_joined() && node.databases != expected) {
        None => Ok(()),
        Some(NewNode { address, databases, .. }) => Err(CliError::aborted(format!(
            "the cluster has databases {expected}, but {address} has databases {databases}; all \
             shards need the same value"
        ))),
    }
}

/// Reports the requests that work only on one shard, or are much faster there, and returns the databases to colocate.
fn plan_colocation(
    status: &ClusterStatus,
    is_declined: bool,
    plan: &mut ChangePlan,
) -> CliResult<Vec<Scope>> {
    for member in status.view.members().filter(|member| status.health(&member.id).is_none()) {
        plan.notes.push(format!(
            "{} does not respond, so its standalone clients were not checked for requests that get \
             CROSSSLOT with a second shard",
            member.address
        ));
    }
    let mut by_db = BTreeMap::new();
    let refused = cross_slot_requests(status).into_iter().map(|it| (it, "get CROSSSLOT"));
    let slow = cross_slot_scripts(status).into_iter().map(|it| (it, "are several times slower"));
    for (count, effect) in refused.chain(slow) {
        let first = by_db.entry(count.db).or_insert((0, count.command.to_uppercase(), effect));
        first.0 += if first.2 == effect { count.requests } else { 0 };
    }
    for (db, (requests, command, effect)) in &by_db {
        let seen = format!(
            "standalone clients have sent {} in database {db}, such as {command}, that {effect} with \
             a second shard",
            pluralize(*requests, "request")
        );
        if is_declined {
            plan.notes.push(seen);
            continue;
        }
        // Cluster clients use this database, and either choice is hard to undo.
        if *db == 0 {
            return Err(CliError::aborted(format!(
                "{seen}. Either add a rule first (`cluster-cli colocate --db 0` or `--prefix`), whose \
                 keys the cluster port then refuses, or run `add-shard --no-colocate`"
            )));
        }
        plan.add_step(format!("database {db} is colocated"));
        plan.notes.push(format!(
            "{seen}. Colocation avoids that, but the database stays on one shard and the cluster \
             port stops serving it; --no-colocate skips this"
        ));
    }
    Ok(by_db.into_keys().filter(|_| !is_declined).map(Scope::Database).collect())
}

/// Waits for the migrations to and from `shard` that an earlier run has started, and then makes the
/// moves that `plan` still finds necessary.
async fn move_slots(
    mut client: Client,
    shard: &str,
    plan: impl Fn(&View, &Owners) -> Vec<Move>,
    options: &ChangeOptions,
) -> CliResult<Client> {
    let running_job_ids = async |client: &mut Client| {
        let jobs = list_jobs(client).await?.into_iter();
        let active_jobs =
            jobs.filter(|job| !job.has_ended() && (job.source == shard || job.dest == shard));
        CliResult::Ok(active_jobs.map(|job| job.id).collect::<Vec<_>>())
    };
    loop {
        let running_ids = running_job_ids(&mut client).await?;
        if !running_ids.is_empty() && !options.detach {
            require_success(&watch(&mut client, &running_ids, options.output.json).await?)?;
        }
        let state = PlanningState::fetch(client).await?;
        client = state.client;
        let moves = plan(&state.view, &state.owners);
        let result = if moves.is_empty() {
            Ok(())
        } else {
            migrate(&mut client, &state.view, &moves, options).await
        };
        // The last request of an interrupted run can take effect after this run has listed the
        // jobs.
        let may_have_raced =
            result.as_ref().map_or_else(|error| error.code == ErrorCode::Aborted, |()| true);
        if options.detach || !may_have_raced || running_job_ids(&mut client).await?.is_empty() {
            return result.map(|()| client);
        }
    }
}

/// Builds the view of the new shard, for planning.
fn planned_shard(nodes: &[NewNode]) -> Shard {
    let member = |(position, node): (usize, &NewNode)| Member {
        id: node.id(),
        cluster: String::new(),
        shard: String::new(),
        address: node.address.clone(),
        zone: node.zone.clone(),
        site: Site::default(),
        is_standby: false,
        role: if position == 0 { Role::Leader } else { Role::Follower },
        offset: 0,
    };
    let members = nodes.iter().enumerate().map(member).collect();
    Shard { id: String::new(), slots: Vec::new(), members, standbys: Vec::new() }
}

/// Runs `remove-shard`.
pub async fn remove_shard(args: &RemoveShard, connector: &Connector) -> CliResult {
    let options = &args.options;
    let PlanningState { mut client, view, owners, .. } =
        PlanningState::fetch(connect(options, connector).await?).await?;
    let departures = Departures::fetch(&mut client).await?;
    let id = shard_to_remove(&args.shard, &view, &departures)?;
    let mut plan = ChangePlan::default();
    // An earlier run may have been waiting for the node that it removed last.
    let last_removed = departures.removed(&view).find(|departure| departure.node.shard == id);
    let mut nodes: Vec<DepartingNode> =
        last_removed.map(|last| last.node.clone()).into_iter().collect();
    let node_count = if let Some(index) = view.shards.iter().position(|shard| shard.id == id) {
        if view.shards.len() == 1 {
            return Err(CliError::aborted("cannot remove the only shard"));
        }
        let moves = plan_drain(&id, &view, &owners);
        if !moves.is_empty() {
            plan.add_step(describe(&view, &moves));
        }
        // The leader is removed last, because it removes the others from the Raft group.
        let mut members: Vec<&Member> = view.shards[index].replicas().collect();
        members.sort_by_key(|member| std::cmp::Reverse((member.is_standby, member.role)));
        let size = pluralize(members.len() as u64, "node");
        plan.add_step(format!(
            "then the {size} of shard {} leave the cluster permanently",
            shard_letter(index)
        ));
        nodes.extend(members.into_iter().map(DepartingNode::from_member));
        size
    } else {
        plan.add_step(format!("shard {} has already been removed", args.shard));
        "its nodes".to_owned()
    };
    if !plan.confirm(options)? {
        return Ok(());
    }
    let mut client =
        move_slots(client, &id, |view, owners| plan_drain(&id, view, owners), options).await?;
    if options.detach {
        return Ok(());
    }
    sites::wait_for_release(&mut client, args.timeout).await?;
    require_delivered_records(&mut client, &id).await?;
    forget_nodes(&mut client, &nodes, args.timeout, options).await?;
    let is_new =
        |member: &&Member| member.shard == id && nodes.iter().all(|node| node.id != member.id);
    if let Some(Member { address, .. }) = client.view().await?.members().find(is_new) {
        return Err(CliError::unfinished(format!(
            "{address} has joined the shard meanwhile; to remove it too, run \
             `cluster-cli remove-shard {id}`"
        )));
    }
    print_removed(options, &node_count);
    Ok(())
}

/// The ID of the shard that `name` identifies, which an earlier run may have removed in part or
/// entirely.
fn shard_to_remove(name: &str, view: &View, departures: &Departures) -> CliResult<String> {
    let found = view.resolve_shard(name).map(|position| view.shards[position].id.clone());
    let just_removed = departures.removed(view).next().filter(|last| {
        let is_removed = view.shards.iter().all(|shard| shard.id != last.node.shard);
        is_removed && name == shard_letter(last.shard_index).to_string()
    });
    match (found, just_removed) {
        (Ok(id), None) => Ok(id),
        // Letters shift when a shard is removed, so a rerun would remove the next shard as well.
        (Ok(id), Some(_)) => Err(CliError::aborted(format!(
            "shard {name} has already been removed, and its letter has passed to shard {id}; to \
             remove that one too, name it by its ID or by one of its nodes"
        ))),
        (Err(_), Some(last)) => Ok(last.node.shard.clone()),
        (Err(error), None) => {
            departures.resolve_shard_id(name, view).map(str::to_owned).ok_or(error)
        }
    }
}

/// Plans the migration of all slots of a shard to the others, in proportion to their current slot
/// counts, which preserves any imbalance that the operator chose.
fn plan_drain(id: &str, view: &View, owners: &Owners) -> Vec<Move> {
    let slot_count =
        |position: usize| owners.iter().filter(|owner| **owner == Some(position)).count();
    let index = view.shards.iter().position(|shard| shard.id == id);
    if index.is_none_or(|index| slot_count(index) == 0) {
        return Vec::new();
    }
    let weight =
        |position| if Some(position) == index { 0.0 } else { slot_count(position).max(1) as f64 };
    let weights: Vec<f64> = (0..view.shards.len()).map(weight).collect();
    rebalance(owners, &weights, &Costs::Even, TOLERANCE)
}
