//! Read-only views of the cluster: `CLUSTER SLOTS`, `SHARDS`, `NODES`, `INFO` and others.

use std::rc::Rc;

use quoris_cluster::Cluster;
use quoris_engine::spec::{Arg, Flags, Spec, Traits, string};
use quoris_engine::{Args, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;
use quoris_topology::NodeId;
use quoris_topology::format::{Field, Liveness, ShardEntry, SlotsEntry, SlotsNode};

use super::{failure, info_spec, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Scope};

/// Flags of the administrative views.
const ADMIN: Flags = Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE);
const NODE_ID: &[Arg] = &[string("node-id")];

/// CLUSTER SLOTS
pub(super) const SLOTS: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("slots", "3.0.0", "Lists ranges of slots with the nodes that serve them.")
        .complexity("O(N) where N is the total number of Cluster nodes"),
    slots,
);

/// CLUSTER SHARDS
pub(super) const SHARDS: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("shards", "7.0.0", "Lists the shards with their slots and nodes.")
        .complexity("O(N) where N is the total number of cluster nodes")
        .traits(Traits::OBSERVER_POLL),
    shards,
);

/// CLUSTER NODES
pub(super) const NODES: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("nodes", "3.0.0", "Lists the nodes, one line each.")
        .complexity("O(N) where N is the total number of Cluster nodes"),
    nodes,
);

/// CLUSTER INFO
pub(super) const INFO: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("info", "3.0.0", "Returns the state of the cluster.")
        .traits(Traits::REPORTS_SHARD.or(Traits::OBSERVER_POLL)),
    info,
);

/// CLUSTER MYID
pub(super) const MYID: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("myid", "3.0.0", "Returns the node's ID.").tips(&[]).traits(Traits::OBSERVER_POLL),
    my_id,
);

/// CLUSTER MYSHARDID
pub(super) const MYSHARDID: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("myshardid", "7.2.0", "Returns the ID of the node's shard."),
    my_shard_id,
);

/// CLUSTER REPLICAS node-id
pub(super) const REPLICAS: NodeCommand =
    NodeCommand::new(Scope::Refused, replicas_spec("replicas", "5.0.0"), replicas);

/// CLUSTER SLAVES node-id
pub(super) const SLAVES: NodeCommand =
    NodeCommand::new(Scope::Refused, replicas_spec("slaves", "3.0.0"), replicas);

const fn replicas_spec(name: &'static str, since: &'static str) -> Spec {
    info_spec(name, since, "Lists the replicas of a master, one line each.")
        .sub_args(NODE_ID)
        .flags(ADMIN)
        .complexity("O(N) where N is the number of replicas.")
}

/// CLUSTER LINKS
pub(super) const LINKS: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("links", "7.0.0", "Lists the cluster bus connections.")
        .complexity("O(N) where N is the total number of Cluster nodes"),
    links,
);

/// CLUSTER COUNT-FAILURE-REPORTS node-id
pub(super) const COUNT_FAILURE_REPORTS: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec(
        "count-failure-reports",
        "3.0.0",
        "Returns the number of failure reports for a node.",
    )
    .redis_difference("1 if this node considers it failed, otherwise 0.")
    .sub_args(NODE_ID)
    .flags(ADMIN),
    count_failure_reports,
);

/// Returns the cluster for a routing query. Fails on a removed node, so that the client asks
/// another one.
fn cluster_if_member(cx: &NodeCx<'_>) -> Result<Rc<Cluster>> {
    let cluster = require_cluster(cx)?;
    if cluster.membership.is_removed() {
        cx.gateway.check_membership()?;
    }
    Ok(cluster)
}

fn slots(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cluster_if_member(cx)?.with_view(cx.session.endpoint.is_encrypted, |view| {
        let entries = view.slots();
        reply.array(entries.len());
        entries.iter().for_each(|entry| write_slots(entry, reply));
    });
    Ok(Outcome::Done)
}

fn write_slots(entry: &SlotsEntry<'_>, reply: &mut Writer<'_>) {
    reply.array(2 + entry.nodes.len());
    reply.integer(entry.range.start().number().into());
    reply.integer(entry.range.end().number().into());
    for node in &entry.nodes {
        let SlotsNode { endpoint, port, id, metadata } = node;
        reply.array(4);
        reply.bulk_or_null(endpoint.map(str::as_bytes));
        reply.integer((*port).into());
        reply.bulk(id.to_string().as_bytes());
        reply.map(metadata.len());
        for (name, value) in metadata {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        }
    }
}

fn shards(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cluster_if_member(cx)?.with_view(cx.session.endpoint.is_encrypted, |view| {
        let entries = view.shards();
        reply.array(entries.len());
        entries.iter().for_each(|entry| write_shard(entry, reply));
    });
    Ok(Outcome::Done)
}

fn write_shard(entry: &ShardEntry, reply: &mut Writer<'_>) {
    reply.map(3 + usize::from(!entry.distant_nodes.is_empty()));
    reply.bulk(b"slots");
    reply.array(entry.slots.len() * 2);
    for range in &entry.slots {
        reply.integer(range.start().number().into());
        reply.integer(range.end().number().into());
    }
    reply.bulk(b"nodes");
    reply.array(entry.nodes.len());
    for node in &entry.nodes {
        write_fields(node, reply);
    }
    reply.bulk(b"id");
    reply.bulk(entry.id.to_string().as_bytes());
    if !entry.distant_nodes.is_empty() {
        reply.bulk(b"distant-nodes");
        reply.array(entry.distant_nodes.len());
        entry.distant_nodes.iter().for_each(|node| write_fields(node, reply));
    }
}

pub(super) fn write_fields(fields: &[(&'static str, Field)], reply: &mut Writer<'_>) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        match value {
            Field::Text(text) => reply.bulk(text.as_bytes()),
            Field::Integer(number) => reply.integer(*number as i64),
        }
    }
}

fn nodes(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    require_cluster(cx)?.with_view(cx.session.endpoint.is_encrypted, |view| {
        reply.verbatim("txt", view.nodes().as_bytes())
    });
    Ok(Outcome::Done)
}

fn info(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let mut text = cluster.info_text();
    // Append the result of the last replica verification, and this node's join state.
    let comparison = cluster.digests.last_result();
    let fields = [
        ("cluster_verified_index", comparison.index.to_string()),
        ("cluster_replicas_matching", comparison.matching.len().to_string()),
        ("cluster_replicas_diverged", cluster.view.format_node_ids(&comparison.diverged)),
        ("cluster_replicas_undecided", cluster.view.format_node_ids(&comparison.undecided)),
        ("cluster_join_state", cluster.membership.join_state().as_str().to_owned()),
        ("cluster_node_released", u8::from(cluster.membership.can_reset()).to_string()),
    ];
    for (name, value) in fields {
        text.extend([name, ":", &value, "\r\n"]);
    }
    reply.verbatim("txt", text.as_bytes());
    Ok(Outcome::Done)
}

fn my_id(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    reply.bulk(require_cluster(cx)?.view.local_id().to_string().as_bytes());
    Ok(Outcome::Done)
}

fn my_shard_id(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    reply.bulk(require_cluster(cx)?.view.shard_id().to_string().as_bytes());
    Ok(Outcome::Done)
}

fn replicas(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let node = quoris_resp::excerpt(&args[2]);
    let lines = require_cluster(cx)?
        .with_view(cx.session.endpoint.is_encrypted, |view| view.replicas(&node));
    let lines = lines.map_err(failure)?;
    reply.array(lines.len());
    lines.iter().for_each(|line| reply.bulk(line.as_bytes()));
    Ok(Outcome::Done)
}

fn links(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let links = require_cluster(cx)?.monitor.links();
    reply.array(links.len());
    links.iter().for_each(|link| write_fields(&link.fields(), reply));
    Ok(Outcome::Done)
}

/// There is no gossip about failures: a node reports what it sees itself.
fn count_failure_reports(
    cx: &mut NodeCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let text = quoris_resp::excerpt(&args[2]);
    let id: Option<NodeId> =
        text.parse().ok().filter(|id| cluster.view.topology().node(*id).is_some());
    let id = id.ok_or_else(|| failure(format!("Unknown node {text}")))?;
    reply.integer((cluster.monitor.health_of(id).liveness == Liveness::Failed).into());
    Ok(Outcome::Done)
}
