//! OTLP JSON encoding. It represents 64-bit integers as strings and IDs in hexadecimal.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use quoris_gateway::metrics::{Kind, Metric, Sample, Value as Found};
use quoris_gateway::observe::traces::{Trace, TraceStep};
use serde_json::{Value, json};

use super::{ExporterContext, LogRecord};

/// Aggregation temporality: counters and histograms accumulate from process start.
const CUMULATIVE: u8 = 2;
/// Span kinds.
const INTERNAL: u8 = 1;
const SERVER: u8 = 2;
const CLIENT: u8 = 3;

/// Builds the body of `POST /v1/logs`.
pub(super) fn logs(context: &ExporterContext, lines: Vec<LogRecord>) -> Value {
    let records = lines.into_iter().map(|line| {
        let target = std::iter::once(("target", line.target.to_owned()));
        json!({
            "timeUnixNano": line.time_ns.to_string(),
            "severityNumber": severity(line.level),
            "severityText": line.level,
            "body": { "stringValue": line.text },
            "attributes": attributes(target.chain(line.fields)),
        })
    });
    let records: Vec<Value> = records.collect();
    envelope(context, "resourceLogs", "scopeLogs", "logRecords", &records)
}

fn severity(level: &str) -> u8 {
    match level {
        "TRACE" => 1,
        "DEBUG" => 5,
        "INFO" => 9,
        "WARN" => 13,
        _ => 17,
    }
}

/// Builds the body of `POST /v1/traces`.
pub(super) fn traces(context: &ExporterContext, traces: Vec<Trace>) -> Value {
    let spans = traces.into_iter().flat_map(|trace| spans(context, trace));
    envelope(context, "resourceSpans", "scopeSpans", "spans", &spans.collect::<Vec<_>>())
}

/// Returns the span of a command, followed by a child span for each stage.
fn spans(context: &ExporterContext, trace: Trace) -> Vec<Value> {
    let id = || hex(&(context.random_bytes)()[..8]);
    let (trace_id, parent) = match trace.parent {
        Some(parent) => (hex(&parent.trace), Some(hex(&parent.span))),
        None => (hex(&(context.random_bytes)()[..16]), None),
    };
    let name = trace.command.to_uppercase().replace('|', " ");
    let mut attrs = vec![
        ("db.system.name", "redis".to_owned()),
        ("db.namespace", trace.db.to_string()),
        ("db.operation.name", name.clone()),
        ("server.port", trace.port.to_string()),
    ];
    if let Some((index, commands)) = trace.entry {
        attrs.push(("quoris.entry.index", index.to_string()));
        attrs.push(("quoris.entry.commands", commands.to_string()));
    }
    let command = id();
    let span = |id: &str, parent: Option<&str>, name: &str, kind, (from, to): (u64, u64), attrs| {
        json!({
            "traceId": trace_id,
            "spanId": id,
            "parentSpanId": parent.unwrap_or_default(),
            "name": name,
            "kind": kind,
            "startTimeUnixNano": from.to_string(),
            "endTimeUnixNano": to.to_string(),
            "attributes": attributes::<Vec<_>>(attrs),
        })
    };
    let mut spans = vec![span(&command, parent.as_deref(), &name, SERVER, trace.time_ns, attrs)];
    for TraceStep { name, peer, time_ns } in trace.steps {
        let kind = if peer.is_some() { CLIENT } else { INTERNAL };
        let attrs = peer.into_iter().map(|peer| ("quoris.follower", peer)).collect();
        spans.push(span(&id(), Some(&command), name, kind, time_ns, attrs));
    }
    spans
}

/// Builds the body of `POST /v1/metrics`.
pub(super) fn metrics(
    context: &ExporterContext,
    started_ns: u64,
    nodes: impl IntoIterator<Item = (u16, Vec<Sample>)>,
) -> Value {
    let (start, now) = (started_ns.to_string(), ((context.unix_us)() * 1000).to_string());
    let mut families: BTreeMap<&str, (&Metric, Vec<Value>)> = BTreeMap::new();
    for (port, samples) in nodes {
        for Sample { metric, labels, value } in samples {
            let labels = std::iter::once(("port", port.to_string())).chain(labels);
            let mut point = point(value);
            point["attributes"] = attributes(labels);
            point["startTimeUnixNano"] = start.clone().into();
            point["timeUnixNano"] = now.clone().into();
            families.entry(metric.name).or_insert((metric, Vec::new())).1.push(point);
        }
    }
    let families = families.into_values().map(|(metric, points)| {
        let (kind, data) = match metric.kind {
            Kind::Gauge => ("gauge", json!({ "dataPoints": points })),
            Kind::Counter => (
                "sum",
                json!({
                    "dataPoints": points,
                    "aggregationTemporality": CUMULATIVE,
                    "isMonotonic": true,
                }),
            ),
            Kind::Histogram => {
                ("histogram", json!({ "dataPoints": points, "aggregationTemporality": CUMULATIVE }))
            }
        };
        json!({ "name": metric.name, "description": metric.help, kind: data })
    });
    envelope(context, "resourceMetrics", "scopeMetrics", "metrics", &families.collect::<Vec<_>>())
}

fn point(value: Found) -> Value {
    match value {
        Found::Number(number) => json!({ "asDouble": number }),
        Found::Buckets { sum, count, buckets } => {
            let is_bound = |bound: f64| bound < f64::MAX;
            let bounds: Vec<f64> =
                buckets.iter().map(|(bound, _)| *bound).filter(|bound| is_bound(*bound)).collect();
            let within = buckets.iter().filter(|(bound, _)| is_bound(*bound)).map(|(_, n)| *n);
            let beyond: u64 =
                buckets.iter().filter(|(bound, _)| !is_bound(*bound)).map(|(_, n)| *n).sum();
            let counts: Vec<String> =
                within.chain([beyond]).map(|count| count.to_string()).collect();
            json!({
                "count": count.to_string(),
                "sum": sum,
                "bucketCounts": counts,
                "explicitBounds": bounds,
            })
        }
    }
}

/// Wraps `items` in the resource and scope objects that every OTLP request has.
fn envelope(
    context: &ExporterContext,
    resource_key: &str,
    within: &str,
    items_key: &str,
    items: &[Value],
) -> Value {
    let resource = attributes([
        ("service.name", "quoris".to_owned()),
        ("service.version", context.version.to_owned()),
        ("service.instance.id", context.instance.clone()),
    ]);
    let scope = json!({ "name": "quoris", "version": context.version });
    json!({
        resource_key: [{
            "resource": { "attributes": resource },
            within: [{ "scope": scope, items_key: items }],
        }],
    })
}

fn attributes<I: IntoIterator<Item = (&'static str, String)>>(attrs: I) -> Value {
    let attr = |(name, value)| json!({ "key": name, "value": { "stringValue": value } });
    Value::Array(attrs.into_iter().map(attr).collect())
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use quoris_gateway::observe::traces::Parent;

    use super::*;

    fn origin() -> ExporterContext {
        ExporterContext {
            version: "1.2.3",
            instance: "here:7000".to_owned(),
            unix_us: || 5,
            random_bytes: || [0xab; 20],
        }
    }

    #[test]
    fn command_span_joins_client_trace_and_has_child_spans() {
        let step = TraceStep { name: "follow", peer: Some("b:1".to_owned()), time_ns: (2, 3) };
        let trace = Trace {
            parent: Some(Parent { trace: [1; 16], span: [2; 8] }),
            command: "config|get".to_owned(),
            db: 0,
            port: 7000,
            entry: Some((9, 2)),
            time_ns: (1, 4),
            steps: vec![step],
        };
        let body = traces(&origin(), vec![trace]);
        let spans = &body["resourceSpans"][0]["scopeSpans"][0]["spans"];
        assert_eq!(spans[0]["name"], "CONFIG GET");
        assert_eq!(spans[0]["traceId"], "01".repeat(16));
        assert_eq!(spans[0]["parentSpanId"], "02".repeat(8));
        assert_eq!(spans[1]["parentSpanId"], spans[0]["spanId"]);
        assert_eq!(spans[1]["traceId"], spans[0]["traceId"]);
        assert_eq!(spans[1]["endTimeUnixNano"], "3");
    }

    #[test]
    fn overflow_bucket_has_no_explicit_bound() {
        let buckets = vec![(1.0, 2), (2.0, 0), (f64::MAX, 1)];
        let point = point(Found::Buckets { sum: 9.5, count: 3, buckets });
        let expected = json!({
            "count": "3", "sum": 9.5, "bucketCounts": ["2", "0", "1"], "explicitBounds": [1.0, 2.0],
        });
        assert_eq!(point, expected);
    }
}
