//! The `keyspace` and `cluster` sections of `INFO`.

use quoris_shard::KeyCount;

use super::context::InfoContext;
use super::writer::InfoWriter;
use super::{Section, fields, no_lines};

pub(super) const SECTION: Section = Section {
    name: "keyspace",
    title: "Keyspace",
    is_default: true,
    fields: &[],
    zero_fields: &[],
    lines: write_databases,
};

pub(super) const CLUSTER: Section = Section {
    name: "cluster",
    title: "Cluster",
    is_default: true,
    fields: FIELDS,
    zero_fields: &[],
    lines: no_lines,
};

fields! { FIELDS:
    "cluster_enabled" => |cx| cx.is_cluster(),
    "quoris_cluster_id" => |cx| cx.server.identity.cluster_id.clone(),
    "quoris_shard_id" => |cx| cx.server.identity.shard_id.clone(),
}

fn write_databases(cx: &InfoContext<'_>, out: &mut InfoWriter) {
    for KeyCount { db, keys, expiring } in cx.server.shard.key_counts() {
        out.field(format_args!("db{db}"), format_args!("keys={keys},expires={expiring},avg_ttl=0"));
    }
}
