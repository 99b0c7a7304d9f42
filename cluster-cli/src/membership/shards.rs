//! Whole shards that come, with their share of the slots, and go, without any.

use super::{Home, Plan, crowding, done, forget, invite, settle, site_of, wait_until_in};
use crate::{
    args::{AddShard, RemoveShard},
    failure::{Failure, Outcome},
    naming::{Named, letter},
    progress::Progress,
    recruit::{Recruit, newcomers},
    reshard::{
        Cluster,
        balance::{Costs, rebalance},
        start::{describe, transfer},
    },
    table::counted,
    view::{Member, Role, Shard},
};

/// The difference from an even share that is worth a move.
const TOLERANCE: f64 = 0.0;

/// Runs `add-shard`.
pub async fn add_shard(args: &AddShard) -> Outcome {
    let pace = &args.pace;
    let Cluster { mut client, view, owners } = Cluster::open(pace).await?;
    if !matches!(args.nodes.len(), 1 | 3 | 5) {
        return Err(Failure::refused("a shard has 1, 3 or 5 nodes, so that one or two may fail"));
    }
    let nodes = newcomers(&args.nodes, client.password(), &view).await?;
    // Nodes that an earlier, interrupted call has brought in say where the shard is.
    let begun = nodes.iter().find_map(|node| view.home_of(&node.candidate.id.to_string()));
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
            .push("some of these nodes are on one host or in one zone, and fail with it".into());
    }
    if !plan.agree(pace)? {
        return Ok(());
    }
    let (first, others) = nodes.split_first().expect("the command line has some");
    let home = begun.map_or(Home::New, |seat| Home::Shard(&view.shards[seat].id));
    invite(&mut client, first, home).await?;
    // The others can only join a shard that has a leader.
    let mut progress = Progress::new(pace.output.json);
    let first = std::slice::from_ref(first);
    let now = wait_until_in(&mut client, first, args.timeout, &mut progress).await?;
    progress.finish();
    let seat = now.home_of(&first[0].candidate.id.to_string()).expect("it is in");
    for node in others {
        invite(&mut client, node, Home::Shard(&now.shards[seat].id)).await?;
    }
    settle(&mut client, &nodes, args.timeout, pace).await?;
    done(pace, &format!("shard {} is formed", letter(seat)));
    if moves.is_empty() {
        return Ok(());
    }
    // Somebody else may have changed something meanwhile.
    let Cluster { mut client, view, owners } = Cluster::look(client).await?;
    let moves = rebalance(&owners, &vec![1.0; view.shards.len()], &Costs::Even, TOLERANCE);
    transfer(&mut client, &view, &moves, pace).await
}

/// The shard as it will be.
fn planned(nodes: &[Recruit]) -> Shard {
    let member = |(nth, node): (usize, &Recruit)| Member {
        id: node.candidate.id.to_string(),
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
    let Cluster { mut client, view, owners } = Cluster::open(pace).await?;
    let seat = view.shard_place(&args.shard)?;
    if view.shards.len() == 1 {
        return Err(Failure::refused("this is the only shard, and its slots have nowhere to go"));
    }
    // In proportion to what they have: somebody may have chosen to give one of them less.
    let held = |other: usize| owners.iter().filter(|owner| **owner == Some(other)).count() as f64;
    let weights: Vec<f64> = (0..view.shards.len())
        .map(|other| if other == seat { 0.0 } else { held(other).max(1.0) })
        .collect();
    let moves = rebalance(&owners, &weights, &Costs::Even, TOLERANCE);
    let shard = &view.shards[seat];
    let mut plan = Plan::default();
    if !moves.is_empty() {
        plan.step(describe(&view, &moves));
    }
    let size = counted(shard.members.len() as u64, "node");
    plan.step(format!("then the {size} of shard {} leave the cluster for good", letter(seat)));
    if !plan.agree(pace)? {
        return Ok(());
    }
    if !moves.is_empty() {
        transfer(&mut client, &view, &moves, pace).await?;
    }
    if pace.detach {
        return Ok(());
    }
    // The leader goes last: it is the one that lets the others go.
    let mut members: Vec<&Member> = shard.members.iter().collect();
    members.sort_by_key(|member| std::cmp::Reverse(member.role));
    forget(&mut client, &members, args.timeout, pace).await?;
    done(pace, &format!("{size} left; stop them, or make them empty nodes with CLUSTER RESET"));
    Ok(())
}
