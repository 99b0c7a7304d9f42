//! Topology views: `CLUSTER SLOTS`, `NODES`, `SHARDS`, `INFO` and `cluster-cli status`.
//!
//! Exit code of `cluster-cli` checked here: 6 (degraded).

use std::collections::BTreeSet;

use quoris_resp::Reply;
use quoris_tests::client::{query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::subprocess::cli;
use quoris_tests::wait;
use serde_json::Value;

use super::start_stable_cluster;

fn query_node(cluster: &Cluster, node: usize, command: &str) -> Reply {
    query(cluster.nodes[node].address(), command).expect("the server replies")
}

fn elements(reply: &Reply) -> &[Reply] {
    reply.as_slice().unwrap_or_else(|| panic!("expected an array, got {reply:?}"))
}

fn number(reply: &Reply) -> i64 {
    reply.as_integer().unwrap_or_else(|| panic!("expected an integer, got {reply:?}"))
}

/// Parses `CLUSTER SLOTS` into the first slot, last slot and ports of each range, leader first.
fn slots(cluster: &Cluster, node: usize) -> Vec<(i64, i64, Vec<i64>)> {
    let reply = query_node(cluster, node, "CLUSTER SLOTS");
    let range = |entry: &Reply| {
        let fields = elements(entry);
        for member in &fields[2..] {
            let member = elements(member);
            assert_eq!((text(&member[0]).as_str(), text(&member[2]).len()), ("127.0.0.1", 40));
        }
        let ports = fields[2..].iter().map(|member| number(&elements(member)[1])).collect();
        (number(&fields[0]), number(&fields[1]), ports)
    };
    let mut ranges: Vec<_> = elements(&reply).iter().map(range).collect();
    ranges.sort();
    ranges
}

#[test]
fn cluster_slots_covers_every_slot_with_three_nodes() {
    let cluster = &mut start_stable_cluster();
    let leaders = cluster.leaders();
    for node in 0..9 {
        let ranges = slots(cluster, node);
        let mut next = 0;
        for (first, last, ports) in &ranges {
            assert_eq!(*first, next, "{ranges:?}");
            next = last + 1;
            assert_eq!(ports.len(), 3, "{ranges:?}");
            let is_first_node =
                |index: &&usize| i64::from(cluster.nodes[**index].address().port()) == ports[0];
            assert!(leaders.iter().any(|index| is_first_node(&index)), "{ranges:?}");
        }
        assert_eq!(next, 16384, "{ranges:?}");
    }
}

#[test]
fn cluster_nodes_has_a_line_per_node() {
    let cluster = &mut start_stable_cluster();
    for node in 0..9 {
        let nodes = text(&query_node(cluster, node, "CLUSTER NODES"));
        let lines: Vec<Vec<&str>> =
            nodes.lines().map(|text_line| text_line.split(' ').collect()).collect();
        assert_eq!(lines.len(), 9, "{nodes}");
        let my_id = text(&query_node(cluster, node, "CLUSTER MYID"));
        let (leaders, followers): (Vec<_>, Vec<_>) =
            lines.iter().partition(|line| line[2].contains("master"));
        assert_eq!((leaders.len(), followers.len()), (3, 6), "{nodes}");
        for line in &leaders {
            assert_eq!((line[3], line.len()), ("-", 9), "{nodes}");
        }
        for line in &followers {
            assert!(line[2].contains("slave") && line.len() == 8, "{nodes}");
            assert!(leaders.iter().any(|leader| leader[0] == line[3]), "{nodes}");
        }
        for line in &lines {
            assert_eq!((line[0].len(), line[7]), (40, "connected"), "{nodes}");
            assert_eq!(line[2].starts_with("myself,"), line[0] == my_id, "{nodes}");
        }
        let addresses = lines
            .iter()
            .map(|line| line[1].split(['@', ',']).next().expect("the line has an address"));
        let expected_addresses: BTreeSet<String> =
            cluster.addresses().iter().map(ToString::to_string).collect();
        assert_eq!(
            addresses.map(str::to_owned).collect::<BTreeSet<_>>(),
            expected_addresses,
            "{nodes}"
        );
    }
}

/// Looks up a field in a flat array of names and values.
fn field<'a>(reply: &'a Reply, name: &str) -> &'a Reply {
    let pair = elements(reply).chunks(2).find(|pair| text(&pair[0]) == name);
    &pair.unwrap_or_else(|| panic!("no {name} in {reply:?}"))[1]
}

#[test]
fn cluster_shards_reports_roles_and_health() {
    let cluster = &mut start_stable_cluster();
    let reply = query_node(cluster, 5, "CLUSTER SHARDS");
    let shards = elements(&reply);
    assert_eq!(shards.len(), 3);
    let mut slot_count = 0;
    for shard in shards {
        let bounds: Vec<i64> = elements(field(shard, "slots")).iter().map(number).collect();
        slot_count += bounds.chunks(2).map(|range| range[1] - range[0] + 1).sum::<i64>();
        assert_eq!(text(field(shard, "id")).len(), 40, "{shard:?}");
        let nodes = elements(field(shard, "nodes"));
        let roles: Vec<String> = nodes.iter().map(|node| text(field(node, "role"))).collect();
        assert_eq!(roles.iter().filter(|role| *role == "master").count(), 1, "{shard:?}");
        assert_eq!(roles.iter().filter(|role| *role == "replica").count(), 2, "{shard:?}");
        for node in nodes {
            assert_eq!(text(field(node, "health")), "online", "{shard:?}");
            assert_eq!(text(field(node, "ip")), "127.0.0.1", "{shard:?}");
            assert!(number(field(node, "port")) > 0, "{shard:?}");
        }
    }
    assert_eq!(slot_count, 16384);
}

#[test]
fn cluster_info_reports_slot_and_node_counts() {
    let cluster = &mut start_stable_cluster();
    let info = text(&query_node(cluster, 3, "CLUSTER INFO"));
    for line in [
        "cluster_state:ok",
        "cluster_slots_assigned:16384",
        "cluster_slots_ok:16384",
        "cluster_slots_fail:0",
        "cluster_known_nodes:9",
        "cluster_size:3",
    ] {
        assert!(info.lines().any(|text_line| text_line == line), "{line} is not in {info}");
    }
}

#[test]
fn cli_reports_node_failure_and_recovery() {
    let cluster = &mut start_stable_cluster();
    let follower = cluster.followers_of("some:key")[0];
    let seed = cluster.nodes[(follower + 1) % 9].address().to_string();
    let status: Value = serde_json::from_str(&cli(&["status", "--json", &seed]).success())
        .expect("the output is JSON");
    assert_eq!(status["state"], "ok", "{status:#}");
    let shards = status["shards"].as_array().expect("the value is an array");
    assert_eq!(shards.len(), 3, "{status:#}");
    for shard in shards {
        let nodes = shard["nodes"].as_array().expect("the value is an array");
        assert_eq!(nodes.len(), 3, "{status:#}");
        assert_eq!(nodes.iter().filter(|node| node["role"] == "leader").count(), 1);
        assert!(nodes.iter().all(|node| node["reachable"] == true), "{status:#}");
    }
    let slots =
        shards.iter().map(|shard| shard["slot_count"].as_u64().expect("the value is a number"));
    assert_eq!(slots.sum::<u64>(), 16384);
    let table = cli(&["status", &seed]).success();
    assert!(table.starts_with("healthy: 3 shards, 9 nodes, "), "{table}");
    cli(&["check", &seed]).success();

    cluster.nodes[follower].kill();
    let result = cli(&["check", &seed]);
    assert_eq!(result.code, Some(6), "{result:#?}");
    let killed = cluster.nodes[follower].address().to_string();
    assert!(result.stdout.contains(&killed), "{result:#?}");
    cluster.nodes[follower].restart();
    wait::until("the node has caught up in both of its groups", || {
        (cli(&["check", &seed]).code == Some(0)).then_some(())
    });
}
