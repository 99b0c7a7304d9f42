//! Removes nodes from a cluster permanently. The nodes may be down.

use std::time::Duration;

use quoris_diagnostics::feeds::feed_states;
use quoris_types::ReplyCode;
use tokio::time::{Instant, sleep};

use super::departures::{self, DepartingNode, Departures};
use crate::{
    args::ChangeOptions,
    connect::{
        Client, Connection,
        diagnostics::{info_number, parse_info},
        retry,
    },
    error::{CliError, CliResult},
    membership::candidate::JoinState,
    terminal::Progress,
    view::{Member, Shard},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// After this time the remaining nodes can confirm a removal that the departing node has not. It may
/// be cut off from them, by the network or by a secret rotation.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Refuses to remove `nodes` if the rest of `shard` would need a member that cannot write to its
/// disk. The cluster itself only checks that enough members are reachable.
pub async fn require_writable_quorum(
    client: &mut Client,
    shard: &Shard,
    nodes: &[DepartingNode],
) -> CliResult {
    let status = client.cluster_status().await?;
    let stays = |member: &&Member| nodes.iter().all(|node| node.id != member.id);
    let remaining: Vec<&Member> = shard.members.iter().filter(stays).collect();
    let faults: Vec<_> = (remaining.iter())
        .filter_map(|member| Some((&member.address, status.health(&member.id)?.fault()?)))
        .collect();
    match faults.first() {
        Some((address, fault)) if faults.len() * 2 >= remaining.len() => {
            Err(CliError::aborted(format!(
                "the shard would have no quorum, because {address} cannot write its log: {fault}"
            )))
        }
        _ => Ok(()),
    }
}

/// Refuses to take the replicas from a shard whose feed records cannot be delivered. The cluster
/// itself only keeps the last one.
pub async fn require_delivered_records(client: &mut Client, shard: &str) -> CliResult {
    let mut status = client.cluster_status().await?;
    status.view.shards.retain(|it| it.id == shard);
    match feed_states(&status).into_iter().find(|(_, state)| state.blocked_shards > 0) {
        Some((name, _)) => Err(CliError::unfinished(format!(
            "the shard has no slots left, but has records for the full feed {name}; consume its \
             stream, and run this command again"
        ))),
        None => Ok(()),
    }
}

/// Removes the nodes one at a time. The cluster rejects a removal that would cost a shard its
/// quorum. When this returns, the nodes can be shut down.
pub async fn forget_nodes(
    client: &mut Client,
    nodes: &[DepartingNode],
    timeout: Duration,
    options: &ChangeOptions,
) -> CliResult {
    let mut progress = Progress::new(options.output.json);
    for node in nodes {
        progress.step(format!("removing {}", node.address));
        client.exclude_node(&node.address);
        send_forget(client, node, timeout).await?;
        wait_until_removed(client, node, timeout).await?;
    }
    progress.finish();
    Ok(())
}

/// Sends `CLUSTER FORGET`, retrying while the node's shard is finishing a migration.
async fn send_forget(client: &mut Client, node: &DepartingNode, timeout: Duration) -> CliResult {
    let deadline = Instant::now() + timeout;
    let mut backoff = retry::backoff();
    loop {
        let Err(error) = client.call(&["CLUSTER", "FORGET", &node.id]).await else {
            return Ok(());
        };
        if client.is_connected_to(&node.id) && !error.is_permission_denied() {
            // The client reached the departing node itself, under another address.
            client.rotate_node();
        } else if !error.has_code(ReplyCode::LastMember) {
            // Any other error is permanent.
            return Err(error);
        }
        if Instant::now() >= deadline {
            return Err(error);
        }
        sleep(backoff.next_delay()).await;
    }
}

async fn wait_until_removed(
    client: &mut Client,
    node: &DepartingNode,
    timeout: Duration,
) -> CliResult {
    let started_at = Instant::now();
    loop {
        let is_overdue = started_at.elapsed() >= RELEASE_TIMEOUT;
        let reason = match is_fully_removed(client, node, is_overdue).await {
            Ok(true) => return Ok(()),
            Ok(false) => "the remaining nodes may still need its vote".to_owned(),
            Err(error) => error.to_string(),
        };
        if started_at.elapsed() >= timeout {
            return Err(CliError::unfinished(format!(
                "the removal of {} is not complete, so keep it running ({reason}); the \
                 cluster continues in the background, see `cluster-cli status`",
                node.address
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether no Raft group needs the node any more. If the node cannot be queried, it may be dead,
/// but it may also be slow or have rejected the credentials, so the remaining nodes are queried
/// instead. They are also queried if its release `is_overdue`.
async fn is_fully_removed(
    client: &mut Client,
    node: &DepartingNode,
    is_overdue: bool,
) -> CliResult<bool> {
    let view = client.view().await?;
    if view.shard_index_of(&node.id).is_some() {
        return Ok(false);
    }
    if let Ok(is_released) = is_released(client, node).await
        && (is_released || !is_overdue)
    {
        return Ok(is_released);
    }
    // A shard without slots has nothing to lose; then only the topology group matters.
    let shard = view.shards.iter().find(|shard| shard.id == node.shard && !shard.slots.is_empty());
    let peers: Vec<_> = match shard {
        Some(shard) => shard.leader().into_iter().collect(),
        None => view.members().filter(|member| member.shard != node.shard).collect(),
    };
    let mut result = Ok(false);
    for peer in peers {
        result = async {
            let mut peer = Connection::open(&peer.endpoint(), client.connector()).await?;
            let departures = Departures::parse(&peer.call(&departures::COMMAND).await?);
            let is_removed = peer.view().await?.shard_index_of(&node.id).is_none();
            Ok(is_removed
                && departures.get(&node.id).is_some_and(|departure| !departure.is_raft_member))
        }
        .await;
        if matches!(result, Ok(true)) {
            break;
        }
    }
    result
}

/// Queries the departing node itself whether its removal is complete, so that it could be reset.
async fn is_released(client: &Client, node: &DepartingNode) -> CliResult<bool> {
    let mut connection = Connection::open(&node.endpoint(), client.connector()).await?;
    let info = parse_info(&connection.call(&["CLUSTER", "INFO"]).await?);
    let is_released = info_number(&info, "cluster_node_released") != Some(0);
    if !is_released && JoinState::from_info(&info) != JoinState::Joined {
        // A node that has not accepted its invitation never learns of its removal.
        return Err(CliError::unfinished(format!("{} has not joined", node.address)));
    }
    Ok(is_released)
}
