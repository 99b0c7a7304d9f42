//! The state of the change feeds, from the `INFO` of the leaders.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::status::ClusterStatus;

const FIELD_PREFIX: &str = "quoris_feed_";

/// One feed, summed over the shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct FeedState {
    /// The records that have yet to reach the stream.
    pub outbox_items: u64,
    /// The number of shards whose records the stream refuses.
    pub blocked_shards: u64,
    pub stream_bytes: u64,
    pub stream_bytes_max: u64,
    pub dropped_records: u64,
    /// Whether the leader of every shard has reported it.
    pub is_complete: bool,
}

/// Returns the feeds that any leader reports, by name.
pub fn feed_states(status: &ClusterStatus) -> BTreeMap<String, FeedState> {
    let (mut feeds, mut report_counts) = (BTreeMap::new(), BTreeMap::new());
    let leaders = status.view.shards.iter().filter_map(|shard| status.report(&shard.leader()?.id));
    for (field, line) in leaders.flat_map(|report| &report.server_info) {
        let Some(name) = field.strip_prefix(FIELD_PREFIX) else { continue };
        let values: BTreeMap<_, _> = line.split(',').filter_map(|it| it.split_once('=')).collect();
        let number = |name| values.get(name).and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
        let state: &mut FeedState = feeds.entry(name.to_owned()).or_default();
        state.outbox_items += number("outbox_items");
        state.blocked_shards += number("blocked_shards");
        state.stream_bytes += number("stream_bytes");
        state.stream_bytes_max = number("stream_bytes_max");
        state.dropped_records += number("dropped_records");
        let report_count = report_counts.entry(name).or_insert(0);
        *report_count += 1;
        state.is_complete = *report_count == status.view.shards.len();
    }
    feeds
}
