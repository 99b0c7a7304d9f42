//! The cluster version with real processes, which all run the same release.

use quoris_tests::client::{query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::subprocess::cli;
use quoris_tests::wait;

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
    let node = address.to_string();
    let output = cli(&["config", "set", "--yes", "-n", &node, "requirepass", "hunter2"]).success();
    assert!(!output.contains("hunter2"), "{output}");

    cluster.nodes[2].restart();
    wait::until("the returning node has the password", || {
        (text(&query(cluster.nodes[2].address(), "AUTH hunter2").ok()?) == "OK").then_some(())
    });
}

#[test]
fn finalize_needs_every_node() {
    let mut cluster = Cluster::start(1, 3, &[]);
    let seed = cluster.nodes[0].address().to_string();
    let finalize = || cli(&["upgrade", "finalize", "--yes", &seed]);
    wait::until("all nodes reply", || finalize().stdout.contains("already active").then_some(()));
    assert!(cli(&["status", &seed]).success().contains(", cluster version "));

    cluster.nodes[2].kill();
    let reason = format!("{} is unreachable", cluster.nodes[2].address());
    let output = wait::until(&reason, || Some(finalize()).filter(|it| it.stderr.contains(&reason)));
    assert!(output.code == Some(4) && output.stderr.contains("nothing was changed"), "{output:#?}");
}
