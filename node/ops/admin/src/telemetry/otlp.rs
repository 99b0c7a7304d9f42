//! Converts log records, traces and metric samples to OTLP requests.

use std::collections::BTreeMap;
use std::iter::once;

use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value};
use opentelemetry_proto::tonic::logs::v1::{self as logs, ResourceLogs, ScopeLogs, SeverityNumber};
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint,
    ResourceMetrics, ScopeMetrics, Sum, number_data_point,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span};
use quoris_commands::admin::{Kind, Sample, Value};
use quoris_gateway::trace::{Trace, TraceStage};

use super::{ExporterContext, LogRecord};

/// Builds the body of `POST /v1/logs`.
pub(super) fn logs(context: &ExporterContext, records: Vec<LogRecord>) -> ExportLogsServiceRequest {
    let log_records = records.into_iter().map(|record| logs::LogRecord {
        time_unix_nano: record.time_ns,
        severity_number: severity(record.level).into(),
        severity_text: record.level.to_owned(),
        body: Some(string_value(record.text)),
        attributes: attributes(once(("target", record.target.to_owned())).chain(record.fields)),
        ..Default::default()
    });
    let (resource, scope) = resource_and_scope(context);
    let scope_logs =
        vec![ScopeLogs { scope, log_records: log_records.collect(), ..Default::default() }];
    let resource_logs = vec![ResourceLogs { resource, scope_logs, ..Default::default() }];
    ExportLogsServiceRequest { resource_logs }
}

fn severity(level: &str) -> SeverityNumber {
    match level {
        "TRACE" => SeverityNumber::Trace,
        "DEBUG" => SeverityNumber::Debug,
        "INFO" => SeverityNumber::Info,
        "WARN" => SeverityNumber::Warn,
        _ => SeverityNumber::Error,
    }
}

/// Builds the body of `POST /v1/traces`.
pub(super) fn traces(context: &ExporterContext, traces: Vec<Trace>) -> ExportTraceServiceRequest {
    let spans = traces.into_iter().flat_map(|trace| spans(context, trace)).collect();
    let (resource, scope) = resource_and_scope(context);
    let scope_spans = vec![ScopeSpans { scope, spans, ..Default::default() }];
    let resource_spans = vec![ResourceSpans { resource, scope_spans, ..Default::default() }];
    ExportTraceServiceRequest { resource_spans }
}

/// Returns the span of a command, followed by a child span for each stage.
fn spans(context: &ExporterContext, trace: Trace) -> Vec<Span> {
    let (trace_id, parent) = match trace.parent {
        Some(parent) => (parent.trace_id.to_vec(), parent.span_id.to_vec()),
        None => ((context.random_bytes)()[..16].to_vec(), Vec::new()),
    };
    let name = trace.command.to_uppercase().replace('|', " ");
    let mut attrs = vec![
        ("db.system.name", "redis".to_owned()),
        ("db.namespace", trace.db.to_string()),
        ("db.operation.name", name.clone()),
        ("server.port", trace.port.to_string()),
    ];
    if let Some((index, command_count)) = trace.entry {
        attrs.push(("quoris.entry.index", index.to_string()));
        attrs.push(("quoris.entry.commands", command_count.to_string()));
    }
    let span = |parent: &[u8], name: &str, kind: SpanKind, (start, end), attributes| Span {
        trace_id: trace_id.clone(),
        span_id: (context.random_bytes)()[..8].to_vec(),
        parent_span_id: parent.to_vec(),
        name: name.to_owned(),
        kind: kind.into(),
        start_time_unix_nano: start,
        end_time_unix_nano: end,
        attributes,
        ..Default::default()
    };
    let mut spans = vec![span(&parent, &name, SpanKind::Server, trace.time_ns, attributes(attrs))];
    for TraceStage { name, peer, time_ns } in trace.stages {
        let kind = if peer.is_some() { SpanKind::Client } else { SpanKind::Internal };
        let attrs = attributes(peer.map(|peer| ("quoris.follower", peer)));
        spans.push(span(&spans[0].span_id, name, kind, time_ns, attrs));
    }
    spans
}

/// Builds the body of `POST /v1/metrics`. `nodes` pairs each node's port with its samples. Counters
/// and histograms accumulate from `started_ns`.
pub(super) fn metrics(
    context: &ExporterContext,
    started_ns: u64,
    nodes: impl IntoIterator<Item = (u16, Vec<Sample>)>,
) -> ExportMetricsServiceRequest {
    let now_ns = (context.unix_us)() * 1000;
    let mut families = BTreeMap::new();
    for (port, samples) in nodes {
        for Sample { metric, labels, value } in samples {
            let attributes = attributes(once(("port", port.to_string())).chain(labels));
            let (_, numbers, histograms) =
                families.entry(metric.name).or_insert((metric, Vec::new(), Vec::new()));
            match value {
                Value::Number(number) => numbers.push(NumberDataPoint {
                    attributes,
                    start_time_unix_nano: started_ns,
                    time_unix_nano: now_ns,
                    value: Some(number_data_point::Value::AsDouble(number)),
                    ..Default::default()
                }),
                Value::Buckets { sum, count, buckets } => histograms.push(HistogramDataPoint {
                    attributes,
                    start_time_unix_nano: started_ns,
                    time_unix_nano: now_ns,
                    count,
                    sum: Some(sum),
                    ..histogram_buckets(&buckets)
                }),
            }
        }
    }
    let aggregation_temporality = AggregationTemporality::Cumulative.into();
    let metrics = families.into_values().map(|(metric, data_points, histograms)| {
        let data = match metric.kind {
            Kind::Gauge => Data::Gauge(Gauge { data_points }),
            Kind::Counter => {
                Data::Sum(Sum { data_points, aggregation_temporality, is_monotonic: true })
            }
            Kind::Histogram => {
                Data::Histogram(Histogram { data_points: histograms, aggregation_temporality })
            }
        };
        let (name, description) = (metric.name.to_owned(), metric.help.to_owned());
        Metric { name, description, data: Some(data), ..Default::default() }
    });
    let (resource, scope) = resource_and_scope(context);
    let scope_metrics =
        vec![ScopeMetrics { scope, metrics: metrics.collect(), ..Default::default() }];
    let resource_metrics = vec![ResourceMetrics { resource, scope_metrics, ..Default::default() }];
    ExportMetricsServiceRequest { resource_metrics }
}

/// Converts pairs of upper bound and non-cumulative count. OTLP always has a last bucket without a
/// bound.
fn histogram_buckets(buckets: &[(f64, u64)]) -> HistogramDataPoint {
    let (bounded, overflow): (Vec<_>, Vec<_>) =
        buckets.iter().copied().partition(|(bound, _)| *bound < f64::MAX);
    let (explicit_bounds, mut bucket_counts): (Vec<f64>, Vec<u64>) = bounded.into_iter().unzip();
    bucket_counts.push(overflow.iter().map(|(_, count)| count).sum());
    HistogramDataPoint { bucket_counts, explicit_bounds, ..Default::default() }
}

/// Returns the resource and the scope that every request carries.
fn resource_and_scope(
    context: &ExporterContext,
) -> (Option<Resource>, Option<InstrumentationScope>) {
    let (name, version) = ("quoris".to_owned(), context.version.to_owned());
    let attributes = attributes([
        ("service.name", name.clone()),
        ("service.version", version.clone()),
        ("service.instance.id", context.instance.clone()),
    ]);
    let scope = InstrumentationScope { name, version, ..Default::default() };
    (Some(Resource { attributes, ..Default::default() }), Some(scope))
}

fn attributes(pairs: impl IntoIterator<Item = (&'static str, String)>) -> Vec<KeyValue> {
    let attribute = |(key, value): (&str, String)| KeyValue {
        key: key.to_owned(),
        value: Some(string_value(value)),
        ..Default::default()
    };
    pairs.into_iter().map(attribute).collect()
}

fn string_value(text: String) -> AnyValue {
    AnyValue { value: Some(any_value::Value::StringValue(text)) }
}

#[cfg(test)]
mod tests {
    use quoris_gateway::trace::TraceParent;

    use super::*;

    fn context() -> ExporterContext {
        ExporterContext {
            version: "1.2.3",
            instance: "here:7000".to_owned(),
            unix_us: || 5,
            random_bytes: || [0xab; 20],
        }
    }

    #[test]
    fn command_span_joins_client_trace_and_has_child_spans() {
        let stage = TraceStage { name: "replicate", peer: Some("b:1".to_owned()), time_ns: (2, 3) };
        let trace = Trace {
            parent: Some(TraceParent { trace_id: [1; 16], span_id: [2; 8] }),
            command: "config|get".to_owned(),
            db: 0,
            port: 7000,
            entry: Some((9, 2)),
            time_ns: (1, 4),
            stages: vec![stage],
        };
        let request = traces(&context(), vec![trace]);
        let spans = &request.resource_spans[0].scope_spans[0].spans;
        assert_eq!(spans[0].name, "CONFIG GET");
        assert_eq!(spans[0].trace_id, [1; 16]);
        assert_eq!(spans[0].parent_span_id, [2; 8]);
        assert_eq!(spans[1].parent_span_id, spans[0].span_id);
        assert_eq!(spans[1].trace_id, spans[0].trace_id);
        assert_eq!(spans[1].end_time_unix_nano, 3);
    }

    #[test]
    fn overflow_bucket_has_no_explicit_bound() {
        let point = histogram_buckets(&[(1.0, 2), (2.0, 0), (f64::MAX, 1)]);
        assert_eq!(point.bucket_counts, [2, 0, 1]);
        assert_eq!(point.explicit_bounds, [1.0, 2.0]);
    }
}
