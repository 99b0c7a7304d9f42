//! Finds and rewrites metric names in `PromQL` queries.

use quoris_commands::admin::{Kind, Metric, all};

/// Returns the names of a metric's Prometheus series.
pub fn series(metric: &Metric) -> Vec<String> {
    let suffixes: &[&str] = match metric.kind {
        Kind::Gauge => &[""],
        Kind::Counter => &["_total"],
        Kind::Histogram => &["_bucket", "_sum", "_count"],
    };
    suffixes.iter().map(|suffix| format!("{}{suffix}", metric.name)).collect()
}

/// Returns the metrics that a query uses, each with the offset at which its name ends.
///
/// # Panics
/// If the query uses an undefined metric.
pub fn metrics_in(query: &str) -> Vec<(&'static Metric, usize)> {
    let is_identifier_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut found = Vec::new();
    let mut offset = 0;
    while let Some(start) = query[offset..].find(is_identifier_char).map(|start| offset + start) {
        offset =
            query[start..].find(|c| !is_identifier_char(c)).map_or(query.len(), |len| start + len);
        let identifier = &query[start..offset];
        if identifier.starts_with("redis_") || identifier.starts_with("quoris_") {
            let metric = all().find(|metric| series(metric).iter().any(|name| name == identifier));
            found.push((
                metric.unwrap_or_else(|| panic!("{identifier} in {query} is not a defined metric")),
                offset,
            ));
        }
    }
    found
}

/// Adds the label matchers `labels` to every metric in the query.
pub fn with_labels(query: &str, labels: &str) -> String {
    let mut filtered = String::new();
    let mut from = 0;
    for (_, end) in metrics_in(query) {
        filtered.push_str(&query[from..end]);
        let has_labels = query[end..].starts_with('{');
        from = if has_labels { end + 1 } else { end };
        filtered.extend(["{", labels, if has_labels { ", " } else { "}" }]);
    }
    filtered + &query[from..]
}

#[test]
fn labels_are_added_to_each_metric() {
    let query = "sum(rate(redis_errors_total{err=\"OOM\"}[5m])) / max by (job) (quoris_voters)";
    let filtered = "sum(rate(redis_errors_total{job=\"a\", err=\"OOM\"}[5m])) / max by (job) (quoris_voters{job=\"a\"})";
    assert_eq!(with_labels(query, "job=\"a\""), filtered);
}
