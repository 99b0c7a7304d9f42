//! The `search` section of `INFO`.

use super::{Rule, Section, fields};

pub(super) const SECTION: Section = Section {
    fields: FIELDS,
    exceptions: &[
        ("search_number_of_indexes", Rule::Gateway),
        ("search_used_memory_indexes", Rule::SumOfShards),
        ("quoris_search_backlog_keys", Rule::SumOfShards),
    ],
    ..Section::new("search", "Search", Rule::Max)
};

fields! { FIELDS:
    "search_number_of_indexes" =>
        |cx| cx.server.gateway.cluster.view.topology().indexes().count(),
    "search_used_memory_indexes" => |cx| cx.server.shard.index_stats().memory_bytes,
    "quoris_search_backlog_keys" => |cx| cx.server.shard.index_stats().backlog_keys,
    "quoris_search_building_indexes" => |cx| cx.server.shard.index_stats().building,
    "quoris_search_failed_indexes" => |cx| cx.server.shard.index_stats().failed,
}
