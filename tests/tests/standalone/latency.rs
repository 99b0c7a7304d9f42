//! The reported latency is the one that clients see, and its stages point to the cause.
//!
//! Faults add known delays. A slow machine only adds to them, so the tests check lower bounds, and
//! compare with the client's own clock.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quoris_tests::client::{query_text, wait_for_field};
use quoris_tests::cluster::Cluster;
use quoris_tests::gray_faults::GrayFault;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::subprocess::cli;
use quoris_tests::{http, wait};
use quoris_types::latency::{Histogram, Latencies, Stage};
use serde_json::Value;

use super::{ARGUMENTS, Client, Shard, wait_for_gateways};

const DELAY: Duration = Duration::from_millis(25);
const REQUESTS: usize = 11;

fn start_with_slow_disks(shards: usize, node_count: usize, admin_port: u16) -> Cluster {
    let start_node = |index| {
        let admin_port = if index == 0 { admin_port } else { 0 }.to_string();
        let own = ["--appendfsync", "always", "--admin-port", &admin_port];
        let mut node = Node::prepare(&[], &[&ARGUMENTS[..], &own].concat());
        node.enable_standalone_port();
        GrayFault::install(&mut node);
        node.restart();
        node
    };
    let cluster = Cluster::bootstrap(shards, (0..node_count).map(start_node).collect());
    wait_for_gateways(&cluster);
    cluster.nodes.iter().for_each(|node| GrayFault::Sync.delay(node, DELAY));
    cluster
}

/// Reads `INFO latency` as an observer, whose own requests are not measured.
fn histogram(address: SocketAddr, stage: Stage) -> Histogram {
    let mut client = Client::connect(address);
    client.call("HELLO 2 SETNAME quoris-top");
    let reply = client.0.call(&["INFO", "latency"]).expect("the server replies");
    let prefix = format!("{}{}:", Latencies::FIELD_PREFIX, stage.name());
    let text = reply.as_str().expect("the reply is text");
    let value = text.lines().find_map(|line| line.strip_prefix(&prefix));
    Histogram::parse(value.expect("INFO has the field")).expect("the field is a histogram")
}

fn median(histogram: &Histogram) -> Duration {
    Duration::from_nanos(histogram.percentile(0.5))
}

/// Sends `request` to `address` repeatedly, and checks the latency that `node` reports for it.
#[track_caller]
fn assert_latency_matches_client(node: &Node, address: SocketAddr, request: &str) {
    let before = histogram(node.address(), Stage::Request);
    let mut client = Client::connect(address);
    let mut times = [(); REQUESTS].map(|()| {
        let start = Instant::now();
        client.call(request);
        start.elapsed()
    });
    times.sort();
    let reported = histogram(node.address(), Stage::Request).since(&before);
    let summary = format!("{request:.40}: {reported}, {times:?}");
    assert_eq!(reported.count(), REQUESTS as u64, "{summary}");
    assert!((DELAY..times[REQUESTS / 2].mul_f64(1.2)).contains(&median(&reported)), "{summary}");
}

fn top(node: &Node) -> Value {
    let output = cli(&["top", "--json", &node.address().to_string()]);
    serde_json::from_str(&output.success()).expect("the output is JSON")
}

#[test]
fn latency_includes_the_commit_and_points_to_a_slow_disk() {
    let admin_port = free_port();
    let cluster = start_with_slow_disks(1, 3, admin_port);
    let leader = &cluster.nodes[cluster.leader_of("key")];
    let follower = &cluster.nodes[cluster.followers_of("key")[0]];
    let script = "EVAL \"return redis.call('INCR', KEYS[1])\" 1 key";
    for request in ["SET key 1", "MULTI; INCR key; GET key; EXEC", script] {
        assert_latency_matches_client(leader, leader.address(), request);
        assert_latency_matches_client(leader, leader.standalone_address(), request);
        assert_latency_matches_client(follower, follower.standalone_address(), request);
    }
    for (node, stage) in [
        (follower, Stage::Forward),
        (follower, Stage::Sync),
        (leader, Stage::Sync),
        (leader, Stage::Replicate),
    ] {
        assert!(median(&histogram(node.address(), stage)) >= DELAY, "{stage:?}");
    }
    for stage in [Stage::Wait, Stage::Apply] {
        let count = histogram(leader.address(), stage).count();
        assert!(count >= 9 * REQUESTS as u64, "{stage:?}: {count}");
        let merged = histogram(follower.standalone_address(), stage).count();
        assert!(merged >= count, "the standalone port covers all nodes");
    }

    let report = cli(&["doctor", &leader.address().to_string()]).stdout;
    for node in &cluster.nodes {
        assert!(report.contains(&format!("the disk of {} takes", node.address())), "{report}");
    }
    let metrics = http::get(admin_port, "/metrics", "");
    let series = "quoris_stage_duration_seconds_sum{";
    let sync = metrics.lines().find(|it| it.starts_with(series) && it.contains("\"sync\""));
    let seconds = sync.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    assert!(seconds >= Some(DELAY.as_secs_f64() * REQUESTS as f64), "{metrics}");

    assert_eq!(query_text(leader.address(), "CONFIG RESETSTAT"), "OK");
    for stage in [Stage::Sync, Stage::Replicate] {
        assert!(histogram(leader.address(), stage).count() < 9 * REQUESTS as u64, "{stage:?}");
    }
}

#[test]
fn pipeline_across_shards_is_one_request() {
    let cluster = start_with_slow_disks(3, 3, 0);
    let node = &cluster.nodes[0];
    let pipeline: Vec<_> = (0..100).map(|key| format!("SET key{key} 1")).collect();
    assert_latency_matches_client(node, node.standalone_address(), &pipeline.join("; "));
    assert_latency_matches_client(node, node.standalone_address(), "MSET a 1 b 2 c 3");
    assert!(histogram(node.address(), Stage::Apply).count() >= REQUESTS as u64);

    let mut client = Client::connect(node.standalone_address());
    wait::until("a sample has the latency", || {
        (0..REQUESTS).for_each(|_| drop(client.call(&pipeline.join("; "))));
        let samples = Client::connect(node.address()).call("CLUSTER SAMPLES COUNT 1");
        let json = samples.get(samples.find('{')?..=samples.rfind('}')?)?;
        let sample: Value = serde_json::from_str(json).expect("the sample is JSON");
        let is_slow = |name| sample[name].as_u64() >= Some(DELAY.as_nanos() as u64);
        ["latency_p50_ns", "forward_p99_ns", "sync_p99_ns"].into_iter().all(is_slow).then_some(())
    });
}

#[test]
fn percentiles_of_a_search_command_cover_its_whole_time() {
    let cluster = start_with_slow_disks(1, 1, 0);
    let node = &cluster.nodes[0];
    assert_eq!(query_text(node.address(), "FT.CREATE index SCHEMA title TEXT"), "OK");
    let microseconds = |section: &str, name: &str| -> f64 {
        let text = query_text(node.address(), &format!("INFO {section}"));
        let line = text.lines().find(|line| line.contains("ft.create:")).expect("it is listed");
        let value = line.split([':', ',']).find_map(|pair| pair.strip_prefix(name));
        value.and_then(|it| it.parse().ok()).expect("the line has the number")
    };
    assert!(microseconds("latencystats", "p99=") >= DELAY.as_micros() as f64);
    assert!(microseconds("commandstats", "usec=") >= DELAY.as_micros() as f64);
}

#[test]
fn slow_link_is_named() {
    let shard = Shard::start(&[]);
    shard.proxies.iter().for_each(|proxy| proxy.delay_requests(DELAY));
    let leader = &shard.cluster.nodes[shard.leader];
    let before = histogram(leader.address(), Stage::Replicate);
    assert_latency_matches_client(leader, leader.address(), "SET key 1");
    assert!(median(&histogram(leader.address(), Stage::Replicate).since(&before)) >= DELAY);
    let follower = shard.cluster.nodes[shard.gateway].address();
    let finding = format!("a round trip from {} to {follower} takes", leader.address());
    wait::until(&finding, || {
        let report = cli(&["doctor", "--json", &follower.to_string()]).stdout;
        (report.contains(&finding) && report.contains("A write waits for one round")).then_some(())
    });
}

#[test]
fn pause_counts_as_latency_but_blocking_and_silence_do_not() {
    let node = Node::start_gateway(&[]);
    for address in [node.address(), node.standalone_address()] {
        let (mut blocked, mut other) = (Client::connect(address), Client::connect(address));
        other.call("HELLO 2 SETNAME quoris-top");
        let before = [Stage::Request, Stage::Forward].map(|it| histogram(node.address(), it));
        blocked.send("BLPOP list 0");
        wait::until("the client blocks", || {
            other.call("INFO clients").contains("blocked_clients:1").then_some(())
        });
        other.call("LPUSH list a");
        blocked.read(1);
        assert_eq!(histogram(node.address(), Stage::Request), before[0]);
        assert_eq!(histogram(node.address(), Stage::Forward), before[1]);
    }

    let mut client = Client::connect(node.address());
    client.send("CLIENT REPLY OFF; PING");
    wait_for_field(node.address(), "connected_clients", 2);
    std::thread::sleep(DELAY);
    let before = histogram(node.address(), Stage::Request);
    let start = Instant::now();
    assert_eq!(client.call("CLIENT REPLY ON"), "OK");
    let elapsed = start.elapsed();
    let reported = histogram(node.address(), Stage::Request).since(&before);
    assert!(reported.total() <= elapsed + DELAY / 2, "{reported}, {elapsed:?}");

    assert_eq!(client.call("CLIENT PAUSE 100 WRITE; SET key 1"), "OK; OK");
    for stage in [Stage::Request, Stage::Wait] {
        let slowest = histogram(node.address(), stage).percentile(1.0);
        assert!(Duration::from_nanos(slowest) >= DELAY, "{stage:?}");
    }
}

#[test]
fn top_sums_prefixes_in_all_databases_and_does_not_count_its_scan() {
    let cluster = Cluster::start_gateways(1, &[]);
    let node = &cluster.nodes[0];
    let mut client = Client::connect(node.standalone_address());
    let pipeline: Vec<_> = (0..900).map(|key| format!("SET user:{key} 1")).collect();
    client.call(&pipeline.join("; "));
    client.call("SELECT 3; SETRANGE \"blob:\\xff\" 1000000 x");
    let report = wait::until("the scan completes", || {
        Some(top(node)).filter(|report| report["keys_scanned_percent"] == 100)
    });
    let describe = |it: &Value| format!("{} {} {}", it["db"], it["prefix"], it["keys"]);
    let prefixes: Vec<_> = report["prefixes"].as_array().unwrap().iter().map(describe).collect();
    assert_eq!(prefixes, ["3 \"blob:\" 1", "0 \"user:\" 900"]);
    assert_eq!(report["big_keys"][0]["name"], "blob:\\xff");
    assert_eq!(report["totals"]["operations"], 0, "{report}");
    assert_eq!(report["totals"]["p99_us"], Value::Null, "{report}");
    assert!(!client.call("INFO commandstats").contains("cmdstat_scan"));
}

#[test]
fn top_names_a_missing_permission() {
    let node = Node::start(&[]);
    assert_eq!(
        query_text(node.address(), "ACL SETUSER viewer on >secret ~* +@all -readonly"),
        "OK"
    );
    let address = node.address().to_string();
    let error = wait::until("the scan is refused", || {
        let output =
            cli(&["top", "--json", "--user", "viewer", "-a", "secret", &address]).success();
        let report: Value = serde_json::from_str(&output).expect("the output is JSON");
        report["scan_error"].as_str().map(str::to_owned)
    });
    assert!(error.contains("readonly"), "{error}");
}
