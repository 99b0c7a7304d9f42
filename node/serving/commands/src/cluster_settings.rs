//! Stores directives in the topology, and keeps this node in line with them.
//!
//! Each node copies the values into its configuration. A replicated setting takes one more step,
//! because it must change at the same log index on all replicas: the leader proposes it whenever its
//! shard has another value. The node then reports the version in its pings.

use std::collections::BTreeSet;
use std::rc::Rc;

use futures::future::join_all;
use quoris_bus::ProposeError;
use quoris_cluster::SettingsStatus;
use quoris_config::{Change, Config, SetError};
use quoris_engine::{CommandError, Result, Settings};
use quoris_gateway::node_error;
use quoris_shard::Shard;
use quoris_topology::{ClusterSettings, Node, SettingsChange};
use tokio::time::{sleep, timeout};

use crate::reconfigure::{apply_change, complete_change, roll_back};
use crate::server::Server;

/// Commits the result of `change`, which is called again after a conflict, and waits until it is in
/// effect on the reachable nodes. Returns a version that includes it.
///
/// # Errors
/// Returns the error of `change`, or whether a change that timed out may have been committed.
pub(crate) async fn commit(
    server: &Server,
    change: impl Fn() -> Result<SettingsChange>,
) -> Result<u64> {
    let cluster = &server.gateway.cluster;
    let limit = server.gateway.config.borrow().standalone_timeout();
    let limit = limit.max(cluster.peers.timing().quorum_timeout());
    let deadline = &cluster.peers.deadline(limit, cluster.groups.voters());
    loop {
        let change = change()?;
        let base_version = change.base_version;
        if change.values.is_empty() {
            return Ok(base_version);
        }
        match cluster.proposer.commit_settings(change, deadline).await {
            Ok(version) => {
                cluster.gossip.wait_for_settings(version).await;
                return Ok(version);
            }
            Err(ProposeError::Refused(reason)) => {
                cluster.proposer.catch_up_on_records(deadline).await;
                if cluster.view.topology().settings().version() == base_version {
                    let reason = String::from_utf8_lossy(&reason);
                    return Err(CommandError::text(format!("ERR CONFIG SET failed - {reason}")));
                }
            }
            Err(ProposeError::NotAppended { .. }) => {
                return Err(node_error::SETTINGS_NOT_COMMITTED);
            }
            Err(ProposeError::Unknown) => return Err(node_error::SETTINGS_OUTCOME_UNKNOWN),
        }
    }
}

/// Returns the nodes that have not confirmed the values that these directives have in `version`. A
/// node that is down may have confirmed the same values in an earlier version. As for the other
/// commands for all nodes, one that refuses connections is not running, and is skipped.
pub(crate) async fn lagging_nodes(server: &Server, names: &[&String], version: u64) -> Vec<Node> {
    let (topology, gossip) =
        (server.gateway.cluster.view.topology(), &server.gateway.cluster.gossip);
    let settings = Some(topology.settings()).filter(|it| it.version() >= version);
    let since = names.iter().filter_map(|name| Some(settings?.get(name)?.since)).max();
    let required = since.map_or(version, |since| since.min(version));
    let is_lagging = |node: &&Node| {
        let status = gossip.settings_status(node.id);
        status.version < required || names.iter().any(|name| status.failed.contains(*name))
    };
    let me = server.gateway.cluster.view.local_id();
    let awaited = topology.nodes().filter(|node| !topology.is_distant(node, me));
    let lagging: Vec<&Node> = awaited.filter(is_lagging).collect();
    let peers = &server.gateway.cluster.peers;
    let limit = peers.timing().rpc_timeout();
    let probes =
        lagging.iter().map(|it| timeout(limit, peers.refuses_connections(it.id.raft_id())));
    let refusals = join_all(probes).await;
    let running = lagging.into_iter().zip(refusals).filter(|(_, refusal)| *refusal != Ok(true));
    running.map(|(node, _)| node.clone()).collect()
}

/// Copies the new settings of the topology into `config`, except for those that it gets from the
/// shard. The caller applies the changes.
pub(crate) fn adopt(config: &mut Config, shard: &Shard) -> Vec<(String, Result<Change, SetError>)> {
    let mut changes = Vec::new();
    for (name, setting) in shard.cluster().view.topology().settings().iter() {
        shard.discard_pending_setting(name);
        if !shard.has_setting(name) {
            let change = config.adopt(name, &setting.value, setting.version);
            changes.extend(change.map(|change| (name.to_owned(), change)));
        }
    }
    changes
}

/// Applies the cluster's settings until dropped.
pub(crate) async fn follow(server: Rc<Server>) {
    let (cluster, shard) = (&server.gateway.cluster, &server.shard);
    let (mut topology_changes, mut raft_state) = (cluster.view.changes(), shard.group().watch());
    let (mut changes, mut failed) = (server.startup_changes.take(), BTreeSet::new());
    loop {
        changes.extend(adopt(&mut server.gateway.config.borrow_mut(), shard));
        for (name, change) in changes.drain(..) {
            if let Err(error) = change.and_then(|change| apply(&server, &change)) {
                tracing::error!(%error, "failed to apply a setting of the cluster");
                failed.insert(name);
            } else {
                failed.remove(&name);
            }
        }
        let topology = cluster.view.topology();
        tokio::select! {
            biased;
            Ok(()) = topology_changes.changed() => {}
            Ok(()) = raft_state.changed() => {}
            () = server.shard_settings_changed.notified() => {}
            () = confirm(&server, topology.settings(), &failed) => {}
        }
    }
}

fn apply(server: &Server, change: &Change) -> Result<(), SetError> {
    change.notices.iter().for_each(|notice| tracing::warn!("cluster setting: {notice}"));
    apply_change(server, change, /* reload_tls */ false)
        .inspect_err(|_| roll_back(server, change))?;
    complete_change(server, change);
    Ok(())
}

/// Reports the version of `settings` once the shard has them too. Never completes.
async fn confirm(server: &Server, settings: &ClusterSettings, failed: &BTreeSet<String>) {
    let (cluster, shard) = (&server.gateway.cluster, &server.shard);
    let value_of = |name: &'static str| match settings.get(name)? {
        setting if shard.has_setting(name) => Some((name, setting.value.clone())),
        // The replicated part of `maxmemory-policy` follows the leader's own value.
        _ if shard.is_leader() => Some((name, server.gateway.config.borrow().format_value(name)?)),
        _ => None,
    };
    let values = || Settings::NAMES.into_iter().filter_map(value_of).collect::<Vec<_>>();
    let mut backoff = cluster.peers.background_backoff();
    // The topology of a new leader can be older than the values that its predecessor has proposed.
    let are_current = async || {
        let deadline = &cluster.proposer.quorum_deadline();
        Box::pin(cluster.proposer.catch_up_on_records(deadline)).await
            && cluster.view.topology().settings().version() == settings.version()
    };
    while !shard.ensure_settings(&values(), are_current()).await {
        sleep(backoff.next_delay()).await;
    }
    let status = SettingsStatus { version: settings.version(), failed: failed.clone() };
    if cluster.gossip.set_settings_status(cluster.view.local_id(), status) {
        // Without an entry that changes it, the configuration could still show the file's value.
        shard.sync_committed_settings();
    }
    std::future::pending().await
}
