//! The `feeds` section of `INFO`: one line for each change feed.

use super::context::InfoContext;
use super::writer::InfoWriter;
use super::{Rule, Section};

pub(super) const SECTION: Section =
    Section { lines: write_feeds, ..Section::new("feeds", "Feeds", Rule::SumOfLeaders) };

fn write_feeds(cx: &InfoContext<'_>, out: &mut InfoWriter) {
    for status in cx.server.shard.feeds().statuses() {
        out.field(
            format_args!("quoris_feed_{}", status.feed.name),
            format_args!(
                "outbox_items={},outbox_bytes={},blocked_shards={},stream_bytes={},\
                 stream_bytes_max={},dropped_records={}",
                status.outbox_items,
                status.outbox_bytes,
                u8::from(status.is_blocked),
                status.stream_bytes,
                status.feed.stream_bytes_max,
                status.dropped_records,
            ),
        );
    }
}
