//! Encodes metrics in the `OpenMetrics` text format.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeMetric as _, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use quoris_commands::admin::{Kind, Metric, Sample, Value};

pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The samples of all nodes, grouped by metric name. Each sample has a `port` label.
#[derive(Debug, Default)]
struct Exposition(BTreeMap<&'static str, Family>);

/// A metric and its samples.
type Family = (&'static Metric, Vec<(Labels, Value)>);

type Labels = Vec<(&'static str, String)>;

/// Renders the samples of each node, labeled with the node's port.
pub(crate) fn render(nodes: impl IntoIterator<Item = (u16, Vec<Sample>)>) -> String {
    let mut exposition = Exposition::default();
    for (port, samples) in nodes {
        for Sample { metric, labels, value } in samples {
            let labels = labels.into_iter().map(|(name, value)| (name, escape(&value)));
            let labels = std::iter::once(("port", port.to_string())).chain(labels).collect();
            let (_, series) = exposition.0.entry(metric.name).or_insert((metric, Vec::new()));
            series.push((labels, value));
        }
    }
    let (mut registry, mut text) = (Registry::default(), String::new());
    registry.register_collector(Box::new(exposition));
    let result = prometheus_client::encoding::text::encode(&mut text, &registry);
    result.expect("writing to a String cannot fail");
    text
}

/// Escapes a label value. The library does not, and scripts can produce arbitrary error codes.
fn escape(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n")
}

impl Collector for Exposition {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for (metric, series) in self.0.values() {
            let kind = match metric.kind {
                Kind::Gauge => MetricType::Gauge,
                Kind::Counter => MetricType::Counter,
                Kind::Histogram => MetricType::Histogram,
            };
            let mut family = encoder.encode_descriptor(metric.name, metric.help, None, kind)?;
            for (labels, value) in series {
                encode_sample(metric.kind, value, family.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}

fn encode_sample(
    kind: Kind,
    value: &Value,
    mut encoder: MetricEncoder<'_>,
) -> Result<(), fmt::Error> {
    match value {
        Value::Number(number) if kind == Kind::Counter => {
            ConstCounter::new(*number).encode(encoder)
        }
        Value::Number(number) => ConstGauge::new(*number).encode(encoder),
        Value::Buckets { sum, count, buckets } => {
            encoder.encode_histogram::<NoLabelSet>(*sum, *count, buckets, None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENTS: Metric =
        Metric { name: "redis_connected_clients", kind: Kind::Gauge, help: "Connections" };
    const CALLS: Metric = Metric { name: "redis_commands", kind: Kind::Counter, help: "Calls" };
    const TIMES: Metric = Metric { name: "times", kind: Kind::Histogram, help: "Durations" };

    #[test]
    fn samples_of_all_nodes_share_one_metric_family() {
        let clients =
            |count| Sample { metric: &CLIENTS, labels: Vec::new(), value: Value::Number(count) };
        let calls = Sample {
            metric: &CALLS,
            labels: vec![("cmd", "get \"it\"".to_owned())],
            value: Value::Number(7.0),
        };
        let buckets = vec![(1.0, 2), (2.0, 0), (f64::MAX, 1)];
        let value = Value::Buckets { sum: 9.5, count: 3, buckets };
        let times = Sample { metric: &TIMES, labels: Vec::new(), value };
        let nodes = [(7000, vec![clients(1.0), calls]), (7001, vec![clients(2.5), times])];
        let expected = r#"# HELP redis_commands Calls
# TYPE redis_commands counter
redis_commands_total{port="7000",cmd="get \"it\""} 7.0
# HELP redis_connected_clients Connections
# TYPE redis_connected_clients gauge
redis_connected_clients{port="7000"} 1.0
redis_connected_clients{port="7001"} 2.5
# HELP times Durations
# TYPE times histogram
times_sum{port="7001"} 9.5
times_count{port="7001"} 3
times_bucket{le="1.0",port="7001"} 2
times_bucket{le="2.0",port="7001"} 2
times_bucket{le="+Inf",port="7001"} 3
# EOF
"#;
        assert_eq!(render(nodes), expected);
    }
}
