//! An engine version (the revision of command behavior, which a shard enables once all its nodes
//! support it) stays enabled while a node is down.

use quoris_tests::client::{query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::subprocess::cli;
use quoris_tests::wait;

/// Succeeds if the leader runs a command of engine version 7, which all replicas must support.
fn try_new_command(cluster: &Cluster) -> Option<()> {
    let leader = &cluster.nodes[*cluster.leaders().first()?];
    let reply = text(&query(leader.address(), "RESTORE-CHUNKS {k}a 0 {k}b").ok()?);
    reply.contains("chunks of the payload are missing").then_some(())
}

#[test]
fn engine_version_survives_restart_with_absent_node() {
    let mut cluster = Cluster::start(1, 3, &["--cluster-node-timeout", "2000"]);
    wait::until("all versions are known", || try_new_command(&cluster));
    // This write records the engine version in the log.
    let leader = cluster.nodes[cluster.leaders()[0]].address();
    assert_eq!(text(&query(leader, "SET key 1").expect("the server replies")), "OK");
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes[..2] {
        node.restart();
    }
    wait::until("the version is enabled with two of three nodes", || try_new_command(&cluster));
}

#[test]
fn dead_node_disables_no_feature_after_restart() {
    let mut cluster = Cluster::start(1, 3, &["--cluster-node-timeout", "2000"]);
    // No write, so the shard's log does not record an engine version.
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes[..2] {
        node.restart();
    }
    let address = cluster.nodes[0].address();
    for command in ["ACL SETUSER ann on >secret", "ACL SETROLE reader +@read"] {
        wait::until(command, || (text(&query(address, command).ok()?) == "OK").then_some(()));
    }
    wait::until("the newest version is enabled", || try_new_command(&cluster));
    let node = address.to_string();
    let output = cli(&["config", "set", "--yes", "-n", &node, "requirepass", "hunter2"]).success();
    assert!(!output.contains("hunter2"), "{output}");

    cluster.nodes[2].restart();
    wait::until("the returning node has the password", || {
        (text(&query(cluster.nodes[2].address(), "AUTH hunter2").ok()?) == "OK").then_some(())
    });
}
