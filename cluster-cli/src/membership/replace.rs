//! `cluster-cli replace-node OLD NEW`: adds the empty node NEW to the shard of OLD, and removes
//! OLD.
//!
//! The pair is recorded in the topology first. A rerun then knows that NEW is a member because of
//! this replacement, and which shard OLD belonged to after it has been removed.

use std::time::Duration;

use quoris_topology::SHARD_MEMBERS_MAX;

use super::{
    ChangePlan, DepartingNode, Departures, JoinTarget, connect, forget_nodes, invite,
    join::wait_until_ready_to_replace, print_done, require_not_in_other_shard,
    require_not_in_other_site, resolve_departing, wait_unless_detached,
};
use crate::{
    args::ReplaceNode,
    connect::{
        Client, Connector,
        naming::{matches_node, shard_letter},
        retry,
    },
    error::{CliError, CliResult, ErrorCode},
    membership::candidate::{NewNode, inspect_joining},
    terminal::Progress,
    view::View,
};

/// How long a refused removal of OLD is retried. NEW can become a voter before it reports that it has
/// the data. Until then a shard with a failed member seems to have no quorum.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(30);

/// NEW joins before OLD is removed, so that the shard never shrinks. Only in a shard of the maximum
/// size is OLD removed first.
pub async fn replace_node(args: &ReplaceNode, connector: &Connector) -> CliResult {
    let (options, timeout) = (&args.options, args.timeout);
    let mut client = connect(options, connector).await?;
    let view = client.view().await?;
    let departures = Departures::fetch(&mut client).await?;
    let nodes = inspect_joining(std::slice::from_ref(&args.new), client.connector(), &view).await?;
    let new = &nodes[0];
    let (old, shard_index) = validate_replacement(&args.old, new, &view, &departures)?;
    let shard = &view.shards[shard_index];
    let is_old_member = view.shard_index_of(&old.id).is_some();
    let is_new_member = view.shard_index_of(&new.id()).is_some();
    if !is_new_member {
        require_quorum(&mut client, shard_index, &view).await?;
    }
    require_not_in_other_site(new, &old.site, &view)?;
    let is_full = shard.replicas_in(&old.site).count() >= SHARD_MEMBERS_MAX && !is_new_member;
    if is_full && !is_old_member {
        return Err(CliError::aborted(format!(
            "shard {} already has the maximum number of nodes",
            shard_letter(shard_index)
        )));
    }
    let mut plan = ChangePlan::default();
    plan.add_step(format!("{} joins shard {} and catches up", args.new, shard_letter(shard_index)));
    plan.add_step(format!("{} leaves it permanently", old.address));
    if is_full {
        plan.notes.push(format!(
            "the shard has the maximum number of nodes, so {} leaves first",
            old.address
        ));
    }
    if !plan.confirm(options)? {
        return Ok(());
    }

    super::join::require_fit_for_shard(&mut client, new, shard).await?;
    client.call(&["CLUSTER", "SUCCESSOR", &old.id, &new.id()]).await?;
    let leaving = std::slice::from_ref(&old);
    if is_full {
        forget_nodes(&mut client, leaving, timeout, options).await?;
    }
    let target = if old.site == view.primary_site() {
        JoinTarget::Shard(&shard.id)
    } else {
        JoinTarget::Standby(&shard.id, &old.site)
    };
    invite(&mut client, new, target).await?;
    // If NEW has the address of OLD, then OLD is gone and has no vote to keep in the meantime.
    let keeps_old = is_old_member && !is_full && old.address != new.address;
    if keeps_old && options.detach {
        let hint =
            "once it has caught up, run the command again without --detach to remove the old node";
        print_done(options, &format!("{} is joining; {hint}", args.new));
        return Ok(());
    }
    if keeps_old {
        let mut progress = Progress::new(options.output.json);
        wait_until_ready_to_replace(&mut client, &old.id, new, timeout, &mut progress).await?;
    }
    let is_permanent =
        |error: &CliError| error.code != ErrorCode::Aborted || error.is_permission_denied();
    let forget = async || forget_nodes(&mut client, leaving, timeout, options).await;
    retry::with_backoff(timeout.min(PROMOTION_TIMEOUT), is_permanent, forget).await?;
    wait_unless_detached(&mut client, &nodes, timeout, options).await?;
    let verb = if options.detach { "is replacing" } else { "has replaced" };
    print_done(options, &format!("{} {verb} {}", args.new, old.address));
    Ok(())
}

/// Returns the node that `name` identifies and the index of its shard, if `new` can replace it.
fn validate_replacement(
    name: &str,
    new: &NewNode,
    view: &View,
    departures: &Departures,
) -> CliResult<(DepartingNode, usize)> {
    let new_id = new.id();
    let resumed = departures.0.iter().rev().find(|departure| {
        departure.successor == new_id
            && matches_node(name, &departure.node.address, &departure.node.id)
    });
    let old = match resumed {
        Some(departure) => departure.node.clone(),
        None => resolve_departing(name, view, departures)?,
    };
    let shard_index =
        view.shards.iter().position(|shard| shard.id == old.shard).ok_or_else(|| {
            CliError::aborted(format!("{name} and its shard have left the cluster"))
        })?;
    require_not_in_other_shard(new, shard_index, view)?;
    if resumed.is_some() {
        return Ok((old, shard_index));
    }
    if view.shard_index_of(&new_id).is_some() {
        return Err(CliError::aborted(format!(
            "{} is already a member of shard {}; specify an empty node, or use `cluster-cli \
             remove-node`",
            new.address,
            shard_letter(shard_index)
        )));
    }
    let successor = departures.get(&old.id).map(|departure| departure.successor.as_str());
    let is_replaced =
        successor.is_some_and(|id| id.is_empty() || view.shard_index_of(id).is_some());
    if view.shard_index_of(&old.id).is_none() && is_replaced {
        return Err(CliError::aborted(format!(
            "{name} has already left the cluster; use `cluster-cli add-node`"
        )));
    }
    Ok((old, shard_index))
}

/// Refuses a shard that cannot admit a node, because most of its members are down, have lost state
/// or cannot write to their disks.
async fn require_quorum(client: &mut Client, shard_index: usize, view: &View) -> CliResult {
    let status = client.cluster_status().await?;
    let members = &view.shards[shard_index].members;
    let reports = members.iter().filter_map(|member| status.report(&member.id));
    let reports =
        reports.filter(|report| !report.health.as_ref().is_ok_and(|it| it.fault().is_some()));
    let roles =
        reports.map(|report| quoris_diagnostics::status::raft_state_of(&report.server_info));
    let roles: Vec<_> = roles.filter(|role| *role != Some("recovering")).collect();
    // Members that have been down for long no longer vote, so the rest may still have a quorum.
    let has_leader = roles.len() > 1 && roles.contains(&Some("leader"));
    if roles.len() * 2 > members.len() || has_leader {
        return Ok(());
    }
    Err(CliError::aborted(format!(
        "only {} of the {} nodes of shard {} are reachable, have their data and can write, so it \
         has no quorum to admit a node; see `cluster-cli doctor`",
        roles.len(),
        members.len(),
        shard_letter(shard_index)
    )))
}
