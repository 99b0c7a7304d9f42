//! Change feeds whose consumers do not keep up.

use super::Finding;
use crate::{
    feeds::{FeedState, feed_states},
    status::ClusterStatus,
    table::format_bytes,
};

const ALMOST_FULL_PERCENT: u64 = 80;

const ADVICE: &str = "Entries leave the stream once every consumer group has acknowledged them. \
    `XINFO GROUPS` shows which group lags: start its consumers, or destroy it. A stream without a \
    group needs `XTRIM`.";

pub(super) fn check(status: &ClusterStatus) -> Vec<Finding> {
    feed_states(status).iter().filter_map(|(name, state)| check_feed(name, state)).collect()
}

fn check_feed(name: &str, state: &FeedState) -> Option<Finding> {
    let FeedState { stream_bytes, stream_bytes_max, .. } = *state;
    let usage = format!("{} of {}", format_bytes(stream_bytes), format_bytes(stream_bytes_max));
    if state.blocked_shards > 0 {
        let text = format!("the feed {name} is full ({usage}), and holds back writes to its keys");
        Some(Finding::degraded(text, ADVICE))
    } else if stream_bytes >= stream_bytes_max {
        Some(Finding::degraded(format!("the feed {name} is full ({usage})"), ADVICE))
    } else if stream_bytes >= stream_bytes_max / 100 * ALMOST_FULL_PERCENT {
        Some(Finding::advice(format!("the feed {name} is almost full ({usage})"), ADVICE))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::{super::finding_lines, *};
    use crate::status::fixture::{healthy_view, status_from_view};

    fn findings(stream_kib: u64, blocked_shards: u64) -> Vec<String> {
        let mut status = status_from_view(healthy_view());
        let line = format!(
            "blocked_shards={blocked_shards},stream_bytes={},stream_bytes_max=102400",
            stream_kib << 10
        );
        let report = status.nodes[0].report.as_mut().expect("the node responded");
        report.server_info.insert("quoris_feed_orders".into(), line);
        finding_lines(&check(&status))
    }

    #[test]
    fn severity_rises_as_the_stream_fills() {
        assert!(findings(79, 0).is_empty());
        assert!(findings(80, 0)[0].starts_with("advice: the feed orders is almost full"));
        assert!(findings(100, 0)[0].starts_with("degraded: the feed orders is full"));
        assert!(findings(100, 1)[0].ends_with("holds back writes to its keys"));
    }
}
