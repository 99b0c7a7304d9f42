//! OTLP export of traces, metrics and logs.

use std::collections::BTreeSet;

use quoris_tests::client::{RespConnection, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::collector::Collector;
use quoris_tests::wait;
use serde_json::Value;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const SPAN: &str = "00f067aa0ba902b7";

const SPANS: (&str, [&str; 3]) = ("/v1/traces", ["resourceSpans", "scopeSpans", "spans"]);
const METRICS: (&str, [&str; 3]) = ("/v1/metrics", ["resourceMetrics", "scopeMetrics", "metrics"]);
const LOGS: (&str, [&str; 3]) = ("/v1/logs", ["resourceLogs", "scopeLogs", "logRecords"]);

fn number(value: &Value) -> u64 {
    value.as_str().and_then(|text| text.parse().ok()).expect("times are numbers in strings")
}

#[test]
fn collector_receives_traces_metrics_and_logs() {
    let collector = Collector::start();
    let endpoint = collector.endpoint();
    let arguments = ["--otlp-endpoint", &endpoint, "--cluster-node-timeout", "2000"];
    let cluster = Cluster::start(1, 3, &arguments);
    let leader = cluster.leaders()[0];
    let mut client = RespConnection::connect(cluster.addresses()[leader]).expect("connect");
    let mut send = |args: &[&str]| text(&client.call(args).expect("a reply"));

    let refused = send(&["CLIENT", "SETINFO", "TRACEPARENT", "00-abc"]);
    assert!(refused.starts_with("ERR traceparent must have"), "{refused}");
    let parent = format!("00-{TRACE}-{SPAN}-01");
    assert_eq!(send(&["CLIENT", "SETINFO", "TRACEPARENT", &parent]), "OK");
    assert_eq!(send(&["SET", "key", "value"]), "OK");
    assert_eq!(send(&["GET", "key"]), "value");
    assert_eq!(send(&["CLIENT", "SETINFO", "TRACEPARENT", ""]), "OK");
    assert_eq!(send(&["INCR", "untold"]), "1");

    let ours = || {
        let spans = collector.items(SPANS.0, SPANS.1);
        spans.into_iter().filter(|span| span["traceId"] == TRACE).collect::<Vec<_>>()
    };
    let find = |name: &str| ours().into_iter().find(|span| span["name"] == name);
    let set = wait::until("the write is traced", || find("SET"));
    let get = wait::until("the read is traced", || find("GET"));
    assert_eq!(set["parentSpanId"], SPAN);
    assert_eq!(get["parentSpanId"], SPAN);
    let spans = ours();
    let steps = spans.iter().filter(|span| span["parentSpanId"] == set["spanId"]);
    let steps: Vec<_> = steps.collect();
    let names: BTreeSet<_> = steps.iter().filter_map(|span| span["name"].as_str()).collect();
    // The two followers form a quorum, so the leader's own sync span may be missing.
    let names: Vec<_> = names.into_iter().filter(|name| *name != "sync").collect();
    assert_eq!(names, ["apply", "follow", "gather", "write"]);
    for step in steps {
        let (begin, end) = (&step["startTimeUnixNano"], &step["endTimeUnixNano"]);
        assert!(number(begin) <= number(end), "{step}");
    }
    assert!(find("INCR").is_none());

    wait::until("there are metrics of all nodes", || {
        let metrics = collector.items(METRICS.0, METRICS.1);
        let up = metrics.iter().filter(|metric| metric["name"] == "redis_up");
        let ports = up.filter_map(|metric| {
            let point = &metric["gauge"]["dataPoints"][0];
            assert_eq!(point["asDouble"], 1.0);
            point["attributes"][0]["value"]["stringValue"].as_str().map(str::to_owned)
        });
        (ports.collect::<BTreeSet<_>>().len() == 3).then_some(())
    });
    wait::until("there are log lines", || {
        let lines = collector.items(LOGS.0, LOGS.1);
        lines.into_iter().find(|line| line["body"]["stringValue"] == "ready")
    });
}
