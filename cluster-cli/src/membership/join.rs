//! Adds empty nodes to a running cluster.
//!
//! The cluster records the node and returns an *invitation*: the cluster's plan (its nodes, shards
//! and secret), encrypted for that node. `cluster-cli` passes it to the node. The shard's leader
//! then replicates its state to the node, and promotes it to voter once it has caught up. Every
//! step is idempotent, so an interrupted command can be rerun.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use quoris_diagnostics::status::{persistence_of, raft_state_of};
use quoris_diagnostics::table::format_bytes;
use quoris_types::ReplyCode;

use super::Departures;
use crate::{
    connect::{
        Client, Connection, ReplyExt,
        diagnostics::{ClusterStatus, NodeReport, info_number},
        retry,
    },
    error::{CliError, CliResult, ErrorCode},
    membership::{
        candidate::{NewNode, require_same_persistence},
        create::{fetch_plan_key, send_sealed_plan},
    },
    table::format_count,
    terminal::Progress,
    view::{Shard, Site, View},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long delivering an invitation is retried.
const INVITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The shard that a node joins.
#[derive(Clone, Copy, Debug)]
pub enum JoinTarget<'a> {
    /// The existing shard with this ID.
    Shard(&'a str),
    /// The existing shard with this ID, as a standby in this site.
    Standby(&'a str, &'a Site),
    /// A new shard, with this node as its first member.
    NewShard,
}

/// Checks that a node that has not joined yet can hold the data of a shard.
///
/// # Errors
/// Fails if it does not suit the cluster, if it has another value of `persistence`, or if every member
/// that responds uses more memory for data than the node has.
pub async fn require_fit_for_shard(
    client: &mut Client,
    node: &NewNode,
    shard: &Shard,
) -> CliResult {
    if node.has_joined() {
        return Ok(());
    }
    let status = client.cluster_status().await?;
    node.require_fit_for_cluster(&status)?;
    let members = shard.members.iter().filter_map(|member| {
        Some((member.address.to_string(), persistence_of(&status.report(&member.id)?.server_info)))
    });
    require_same_persistence(members.chain([node.address_and_persistence()]))?;
    let Some(capacity) = node.memory_capacity else { return Ok(()) };
    let reports = shard.members.iter().filter_map(|member| status.report(&member.id));
    let data_bytes = reports.filter(|report| report.key_count > 0).map(NodeReport::data_bytes);
    match data_bytes.min() {
        Some(needed) if needed > capacity => Err(CliError::aborted(format!(
            "{} can use {} of memory, but the shard's data takes {}; raise its memory limit",
            node.address,
            format_bytes(capacity),
            format_bytes(needed)
        ))),
        _ => Ok(()),
    }
}

/// Invites one node, which then starts to catch up.
pub async fn invite(client: &mut Client, node: &NewNode, target: JoinTarget<'_>) -> CliResult {
    if node.has_joined() {
        return Ok(());
    }
    deliver_invitation(client, node, target).await.map_err(|error| {
        CliError::unfinished(format!(
            "{} has not joined ({error}); run the command again",
            node.address
        ))
    })
}

/// Gets an invitation for the node from the cluster and sends it to the node, retrying transient
/// errors.
pub async fn deliver_invitation(
    client: &mut Client,
    node: &NewNode,
    target: JoinTarget<'_>,
) -> CliResult {
    let (id, address) = (node.id(), &node.candidate.address);
    let (port, bus_port) = (address.port.to_string(), address.bus_port.to_string());
    let mut command = vec!["CLUSTER", "INVITE", &id, &address.host, &port, &bus_port];
    match target {
        JoinTarget::Shard(shard) => command.extend(["SHARD", shard]),
        JoinTarget::Standby(shard, site) => command.extend(["SHARD", shard, "SITE", site.as_str()]),
        JoinTarget::NewShard => command.push("NEWSHARD"),
    }
    let tls_port = address.tls_port.to_string();
    if address.tls_port != 0 {
        command.extend(["TLSPORT", &tls_port]);
    }
    if !node.zone.is_empty() {
        command.extend(["ZONE", &node.zone]);
    }
    let version = node.candidate.supported_version.to_string();
    command.extend(["VERSION", &version]);
    let deliver = async || try_deliver(client, node, &command).await;
    retry::with_backoff(INVITE_TIMEOUT, is_permanent, deliver).await
}

/// Whether a retry is pointless. A new shard rejects members for a moment, until its first leader
/// is recorded in the topology.
fn is_permanent(error: &CliError) -> bool {
    error.code == ErrorCode::Aborted && !error.has_code(ReplyCode::ShardNotBootstrapped)
}

/// Gets an invitation encrypted for the node from the cluster, and sends it to the node.
async fn try_deliver(client: &mut Client, node: &NewNode, invite_command: &[&str]) -> CliResult {
    let mut new_node = Connection::open(&node.endpoint(), client.connector()).await?;
    let key = fetch_plan_key(&mut new_node).await?;
    let invitation = client.call(&[invite_command, &["KEY", &key]].concat()).await?;
    send_sealed_plan(&mut new_node, &invitation.text().unwrap_or_default()).await
}

/// Waits until all these nodes have caught up and, unless they are standbys, vote in their shards.
pub async fn wait_until_joined(
    client: &mut Client,
    nodes: &[NewNode],
    timeout: Duration,
    progress: &mut Progress,
) -> CliResult<View> {
    wait_until(client, nodes, timeout, progress, is_fully_joined).await
}

/// Waits until `new` can take over from the member with the ID `old`. While that member is down,
/// the shard does not promote an additional voter, so a learner that has caught up is enough.
pub async fn wait_until_ready_to_replace(
    client: &mut Client,
    old: &str,
    new: &NewNode,
    timeout: Duration,
    progress: &mut Progress,
) -> CliResult<View> {
    let is_ready = |status: &ClusterStatus, id: &str| {
        is_fully_joined(status, id) || (status.report(old).is_none() && status.is_replicating(id))
    };
    wait_until(client, std::slice::from_ref(new), timeout, progress, is_ready).await
}

/// Waits until `is_ready` holds for the ID of each node.
async fn wait_until(
    client: &mut Client,
    nodes: &[NewNode],
    timeout: Duration,
    progress: &mut Progress,
    is_ready: impl Fn(&ClusterStatus, &str) -> bool,
) -> CliResult<View> {
    let deadline = Instant::now() + timeout;
    let ids: Vec<String> = nodes.iter().map(NewNode::id).collect();
    loop {
        let reason = match client.cluster_status().await {
            Ok(status) => {
                let pending = nodes.iter().zip(&ids).filter(|(_, id)| !is_ready(&status, id));
                let Some((node, id)) = pending.clone().next() else { return Ok(status.view) };
                if status.view.shard_index_of(id).is_none() && was_removed(client, id).await {
                    return Err(CliError::unfinished(format!(
                        "{} was removed by another command while it was joining",
                        node.address
                    )));
                }
                let (synced_keys, total) = key_progress(&status, id);
                let done = (nodes.len() - pending.count()) as f64
                    + synced_keys as f64 / total.max(1) as f64;
                let text = format!(
                    "{}: {}/{} keys",
                    node.address,
                    format_count(synced_keys),
                    format_count(total)
                );
                progress.set_fraction((done / nodes.len() as f64).min(0.99), &text);
                health_problem(&status, id).into_iter().fold(text, |text, it| text + "; " + &it)
            }
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(CliError::unfinished(format!(
                "not all nodes caught up in time ({reason}); they continue in the \
                 background, see `cluster-cli status`"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a node that a view does not list has been removed. The view may instead be out of date.
async fn was_removed(client: &mut Client, id: &str) -> bool {
    Departures::fetch(client).await.is_ok_and(|departures| departures.get(id).is_some())
}

/// Whether a node sees itself in the shard it was invited to, votes there, receives the log and has
/// applied it. Before that it is standalone, and then a learner.
fn is_fully_joined(status: &ClusterStatus, id: &str) -> bool {
    let is_voter = || {
        let report = status.report(id)?;
        let [expected, actual] =
            [&status.view, &report.view].map(|view| view.shard_of(id).map(|shard| &shard.id));
        let votes = matches!(raft_state_of(&report.server_info)?, "follower" | "leader");
        // A current topology implies that the node has the cluster's users.
        let has_current_topology = report.epoch() >= status.epoch();
        Some(
            (votes || status.node(id)?.member.is_standby)
                && has_current_topology
                && expected? == actual?
                && info_number(&report.server_info, "loading") != Some(1)
                && health_problem(status, id).is_none(),
        )
    };
    is_voter().unwrap_or(false) && status.is_replicating(id)
}

/// Why a node does not serve clients, or why that is unknown.
fn health_problem(status: &ClusterStatus, id: &str) -> Option<String> {
    match status.report(id).map(|report| &report.health) {
        Some(Ok(health)) => health.unavailable.clone(),
        Some(Err(error)) => Some(format!("CLUSTER HEALTH failed: {error}")),
        None => Some("it does not respond".to_owned()),
    }
}

/// Returns the key counts of a node and of its leader. The first is capped at the second.
fn key_progress(status: &ClusterStatus, id: &str) -> (u64, u64) {
    let count = |id: &str| status.report(id).map_or(0, |report| report.key_count);
    let leader = status.view.shard_of(id).and_then(Shard::leader);
    let total = leader.map_or(0, |leader| count(&leader.id));
    (count(id).min(total), total)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::diagnostics::fixture::{healthy_view, status_from_view};

    #[test]
    fn node_has_joined_once_it_votes() {
        let mut status = status_from_view(healthy_view());
        let id = status.view.shards[0].members[2].id.clone();
        let mut joined_with_info = |name: &str, value: &str| {
            let new_node = status.nodes[2].report.as_mut().expect("the node responded");
            new_node.server_info.insert(name.into(), value.into());
            is_fully_joined(&status, &id)
        };
        assert!(!joined_with_info("quoris_raft_state", "learner"));
        assert!(joined_with_info("quoris_raft_state", "follower"));
        assert!(!joined_with_info("loading", "1"));
        assert!(joined_with_info("loading", "0"));
        assert!(!is_fully_joined(&status, "unknown"));
        assert_eq!(key_progress(&status, &id), (1500, 1500));
        for unavailable in [Some("has not caught up".to_owned()), None] {
            let new_node = status.nodes[2].report.as_mut().expect("the node responded");
            new_node.health.as_mut().expect("it is healthy").unavailable.clone_from(&unavailable);
            assert_eq!(is_fully_joined(&status, &id), unavailable.is_none());
        }
        let mut unverified = status_from_view(healthy_view());
        let role = ("quoris_raft_state".into(), "follower".into());
        unverified.nodes[2].report.as_mut().expect("it responded").server_info.extend([role]);
        assert!(is_fully_joined(&unverified, &id));
        unverified.nodes[2].report.as_mut().expect("it responded").health =
            Err(CliError::aborted("NOPERM").into());
        assert!(!is_fully_joined(&unverified, &id));
        assert_eq!(health_problem(&status, "unknown").as_deref(), Some("it does not respond"));
        let new_node = status.nodes[2].report.as_mut().expect("the node responded");
        new_node.view.shards[0].id = "its own".into();
        assert!(!is_fully_joined(&status, &id), "the node has not accepted its invitation yet");
    }
}
