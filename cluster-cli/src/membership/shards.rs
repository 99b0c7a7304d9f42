//! `cluster-cli add-shard` and `remove-shard`, including the slot migrations that they need.

use super::{
    Departures, Home, Leaver, Plan, crowding, done, forget, invite, open, require_free_for, settle,
    site_of, wait_until_in,
};
use crate::{
    args::{AddShard, Pace, RemoveShard},
    client::Client,
    failure::{Code, Failure, Outcome},
    jobs::{
        job::list,
        watch::{conclude, watch},
    },
    naming::{Named, letter},
    progress::Progress,
    recruit::{Recruit, newcomers},
    reshard::{
        Cluster,
        balance::{Costs, Move, rebalance},
        start::{describe, transfer},
    },
    table::counted,
    view::{Member, Owners, Role, Shard, View},
};

/// The tolerated deviation from an even share.
const TOLERANCE: f64 = 0.0;

/// Runs `add-shard`.
pub async fn add_shard(args: &AddShard) -> Outcome {
    let pace = &args.pace;
    let Cluster { mut client, view, owners } = Cluster::look(open(pace).await?).await?;
    if !matches!(args.nodes.len(), 1 | 3 | 5) {
        return Err(Failure::refused("a shard must have 1, 3 or 5 nodes"));
    }
    let nodes = newcomers(&args.nodes, client.password(), &view).await?;
    // If an interrupted run has already added some of the nodes, continue with their shard.
    let begun = nodes.iter().find_map(|node| view.home_of(&node.id()));
    if let Some(seat) = begun {
        nodes.iter().try_for_each(|node| require_free_for(node, seat, &view))?;
        let is_named = |member: &&Member| nodes.iter().any(|node| node.id() == member.id);
        if let Some(other) = view.shards[seat].members.iter().find(|member| !is_named(member)) {
            return Err(Failure::refused(format!(
                "some of these nodes already form shard {} with {}; specify only empty nodes",
                letter(seat),
                other.address
            )));
        }
    }
    let mut after = view.clone();
    if begun.is_none() {
        after.shards.push(planned(&nodes));
    }
    let seat = begun.unwrap_or(view.shards.len());
    let weights = vec![1.0; after.shards.len()];
    let moves =
        if args.empty { vec![] } else { rebalance(&owners, &weights, &Costs::Even, TOLERANCE) };
    let mut plan = Plan::default();
    let addresses: Vec<String> = args.nodes.iter().map(ToString::to_string).collect();
    plan.step(format!("{} form shard {}", addresses.join(", "), letter(seat)));
    if !moves.is_empty() {
        plan.step(describe(&after, &moves));
    }
    if crowding(&nodes.iter().map(site_of).collect::<Vec<_>>()) > 0 {
        plan.notes
            .push("some of these nodes share a host or zone, and would fail together".into());
    }
    if !plan.agree(pace)? {
        return Ok(());
    }
    let (first, others) = nodes.split_first().expect("clap requires at least one node");
    let home = begun.map_or(Home::New, |seat| Home::Shard(&view.shards[seat].id));
    invite(&mut client, first, home).await?;
    // The others can only join a shard that has a leader.
    let mut progress = Progress::new(pace.output.json);
    let first = std::slice::from_ref(first);
    let now = wait_until_in(&mut client, first, args.timeout, &mut progress).await?;
    progress.finish();
    let seat = now.home_of(&first[0].id()).expect("the node has joined");
    for node in others {
        invite(&mut client, node, Home::Shard(&now.shards[seat].id)).await?;
    }
    settle(&mut client, &nodes, args.timeout, pace).await?;
    done(pace, &format!("shard {} is formed", letter(seat)));
    if args.empty {
        return Ok(());
    }
    let even = |view: &View, owners: &Owners| {
        rebalance(owners, &vec![1.0; view.shards.len()], &Costs::Even, TOLERANCE)
    };
    move_slots(client, &now.shards[seat].id, even, pace).await.map(drop)
}

/// Waits for the migrations to and from `shard` that an earlier run has started, and then makes the
/// moves that `plan` still finds necessary.
async fn move_slots(
    mut client: Client,
    shard: &str,
    plan: impl Fn(&View, &Owners) -> Vec<Move>,
    pace: &Pace,
) -> Outcome<Client> {
    let running = async |client: &mut Client| {
        let jobs = list(client).await?.into_iter();
        let own = jobs.filter(|job| !job.has_ended() && (job.source == shard || job.dest == shard));
        Outcome::Ok(own.map(|job| job.id).collect::<Vec<_>>())
    };
    loop {
        let earlier = running(&mut client).await?;
        if !earlier.is_empty() && !pace.detach {
            conclude(&watch(&mut client, &earlier, pace.output.json).await?)?;
        }
        let cluster = Cluster::look(client).await?;
        client = cluster.client;
        let moves = plan(&cluster.view, &cluster.owners);
        let outcome = if moves.is_empty() {
            Ok(())
        } else {
            transfer(&mut client, &cluster.view, &moves, pace).await
        };
        // The last request of an interrupted run can take effect after this run has listed the
        // jobs.
        let may_be_overtaken =
            outcome.as_ref().map_or_else(|it| it.code == Code::Refused, |()| true);
        if pace.detach || !may_be_overtaken || running(&mut client).await?.is_empty() {
            return outcome.map(|()| client);
        }
    }
}

/// Builds the view of the new shard, for planning.
fn planned(nodes: &[Recruit]) -> Shard {
    let member = |(nth, node): (usize, &Recruit)| Member {
        id: node.id(),
        cluster: String::new(),
        shard: String::new(),
        address: node.address.clone(),
        zone: node.zone.clone(),
        role: if nth == 0 { Role::Leader } else { Role::Follower },
        offset: 0,
    };
    let members = nodes.iter().enumerate().map(member).collect();
    Shard { id: String::new(), slots: Vec::new(), members }
}

/// Runs `remove-shard`.
pub async fn remove_shard(args: &RemoveShard) -> Outcome {
    let pace = &args.pace;
    let Cluster { mut client, view, owners } = Cluster::look(open(pace).await?).await?;
    let departures = Departures::fetch(&mut client).await?;
    let id = shard_to_remove(&args.shard, &view, &departures)?;
    let mut plan = Plan::default();
    // An earlier run may have been waiting for the node that it removed last.
    let last = departures.removed(&view).find(|departure| departure.node.shard == id);
    let mut nodes: Vec<Leaver> = last.map(|last| last.node.clone()).into_iter().collect();
    let size = if let Some(seat) = view.shards.iter().position(|shard| shard.id == id) {
        if view.shards.len() == 1 {
            return Err(Failure::refused(
                "cannot remove the only shard",
            ));
        }
        let moves = drain(&id, &view, &owners);
        if !moves.is_empty() {
            plan.step(describe(&view, &moves));
        }
        // The leader is removed last, because it removes the others from the Raft group.
        let mut members: Vec<&Member> = view.shards[seat].members.iter().collect();
        members.sort_by_key(|member| std::cmp::Reverse(member.role));
        let size = counted(members.len() as u64, "node");
        plan.step(format!("then the {size} of shard {} leave the cluster permanently", letter(seat)));
        nodes.extend(members.into_iter().map(Leaver::of));
        size
    } else {
        plan.step(format!("shard {} has already been removed", args.shard));
        "its nodes".to_owned()
    };
    if !plan.agree(pace)? {
        return Ok(());
    }
    let mut client = move_slots(client, &id, |view, owners| drain(&id, view, owners), pace).await?;
    if pace.detach {
        return Ok(());
    }
    forget(&mut client, &nodes, args.timeout, pace).await?;
    done(pace, &format!("{size} removed; stop them, or run CLUSTER RESET to reuse them as empty nodes"));
    Ok(())
}

/// The ID of the shard that `name` stands for, which an earlier run may have removed in part or
/// entirely.
fn shard_to_remove(name: &str, view: &View, departures: &Departures) -> Outcome<String> {
    let found = view.shard_place(name).map(|place| view.shards[place].id.clone());
    let just_removed = departures.removed(view).next().filter(|last| {
        let is_gone = view.shards.iter().all(|shard| shard.id != last.node.shard);
        is_gone && name == letter(last.shard_position).to_string()
    });
    match (found, just_removed) {
        (Ok(id), None) => Ok(id),
        // Letters shift when a shard is removed, so a rerun would remove the next shard as well.
        (Ok(id), Some(_)) => Err(Failure::refused(format!(
            "shard {name} has already been removed, and its letter has passed to shard {id}; to \
             remove that one too, name it by its ID or by one of its nodes"
        ))),
        (Err(_), Some(last)) => Ok(last.node.shard.clone()),
        (Err(failure), None) => {
            departures.shard_named(name, view).map(str::to_owned).ok_or(failure)
        }
    }
}

/// Plans the migration of all slots of a shard to the others, in proportion to their current slot
/// counts, which preserves any imbalance that the operator chose.
fn drain(id: &str, view: &View, owners: &Owners) -> Vec<Move> {
    let held = |place: usize| owners.iter().filter(|owner| **owner == Some(place)).count();
    let seat = view.shards.iter().position(|shard| shard.id == id);
    if seat.is_none_or(|seat| held(seat) == 0) {
        return Vec::new();
    }
    let weight = |place| if Some(place) == seat { 0.0 } else { held(place).max(1) as f64 };
    let weights: Vec<f64> = (0..view.shards.len()).map(weight).collect();
    rebalance(owners, &weights, &Costs::Even, TOLERANCE)
}
