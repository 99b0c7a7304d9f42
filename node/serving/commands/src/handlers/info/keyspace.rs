//! The `keyspace` and `cluster` sections of `INFO`.

use quoris_shard::KeyCount;

use super::context::InfoContext;
use super::writer::InfoWriter;
use super::{Rule, Section, fields};

pub(super) const SECTION: Section =
    Section { lines: write_databases, ..Section::new("keyspace", "Keyspace", Rule::SumOfShards) };

pub(super) const CLUSTER: Section =
    Section { fields: FIELDS, ..Section::new("cluster", "Cluster", Rule::Gateway) };

fields! { FIELDS:
    "cluster_enabled" => |cx| cx.is_cluster(),
    "quoris_cluster_id" => |cx| cx.server.identity.cluster_id.clone(),
    "quoris_shard_id" => |cx| cx.server.identity.shard_id.clone(),
    "quoris_plan_format" => |_| u64::from(quoris_topology::Plan::FORMAT),
    "quoris_cluster_version" => |cx| u64::from(cx.server.gateway.cluster.versions.active()),
    "quoris_directory_version" => |cx| u64::from(cx.server.gateway.cluster.versions.directory()),
    "quoris_supported_version" => |cx| u64::from(cx.server.gateway.cluster.versions.supported()),
}

fn write_databases(cx: &InfoContext<'_>, out: &mut InfoWriter) {
    for KeyCount { db, keys, expiring } in cx.server.shard.key_counts() {
        out.field(format_args!("db{db}"), format_args!("keys={keys},expires={expiring},avg_ttl=0"));
    }
}
