//! The controller (`cluster-cli operate`) reconciles the cluster with a node list under write load.

use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::tool::{Ended, cli};
use quoris_tests::wait;
use quoris_tests::wire::ask;

use super::writer::Writer;

/// Runs one reconciliation with `nodes` as the desired membership.
fn operate(nodes: &[Node]) -> Ended {
    let addresses: Vec<String> = nodes.iter().map(|node| node.address().to_string()).collect();
    let names = addresses.iter().map(String::as_str);
    cli(&["operate", "--once"].into_iter().chain(names).collect::<Vec<_>>())
}

/// Reconciles and waits for a healthy cluster of `shards` shards.
fn becomes(shards: usize, nodes: Vec<Node>) -> Cluster {
    operate(&nodes).success();
    let cluster = Cluster::of(shards, nodes);
    cluster.wait_until_whole();
    cluster
}

#[test]
fn the_cluster_follows_the_list_of_its_nodes() {
    let arguments = ["--cluster-node-timeout", "1000"];
    let start = || Node::start(&arguments);
    let mut cluster = becomes(1, vec![start(), start(), start()]);
    let writer = Writer::start(&cluster, "operated");

    // One node restarts with an empty data directory.
    let lost = &mut cluster.nodes[2];
    lost.kill();
    let waiting = operate(&cluster.nodes);
    assert!(waiting.stderr.contains("is the node running?"), "{waiting:?}");
    let lost = &mut cluster.nodes[2];
    std::fs::remove_dir_all(lost.data()).expect("the node has stopped");
    std::fs::create_dir(lost.data()).expect("its place is free");
    lost.restart();
    let mut nodes = becomes(1, cluster.nodes).nodes;
    writer.wait_for_rounds(1);

    // Six nodes form two shards.
    nodes.extend([start(), start(), start()]);
    let cluster = becomes(2, nodes);
    writer.wait_for_rounds(1);
    writer.finish().is_all_there(&cluster);

    // Remove the first three nodes.
    let writer = Writer::start(&cluster, "moved");
    let mut nodes = cluster.nodes;
    let left = nodes.split_off(3);
    let cluster = becomes(1, left);
    for node in &nodes {
        wait::until("it knows that it was removed", || {
            let said = ask(node.address(), "DBSIZE").ok()?;
            said.as_error()?.contains("was removed").then_some(())
        });
    }
    writer.finish().is_all_there(&cluster);

    // The removed nodes rejoin as a new shard.
    let all = cluster.nodes.into_iter().chain(nodes).collect();
    becomes(2, all);
}

#[test]
fn what_does_not_fit_is_refused() {
    let node = Node::start(&[]);
    ask(node.address(), "SET somebodys data").expect("a reply");
    let refused = operate(&[node]);
    assert_eq!(refused.code, Some(4), "{refused:?}");
    assert!(refused.stderr.contains("1 nodes cannot be split into shards of 3"), "{refused:?}");
}
