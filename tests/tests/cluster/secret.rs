//! Cluster bus authentication with the cluster secret.

use std::fs;

use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::wait;

#[test]
fn node_with_wrong_secret_is_rejected_and_logs_it() {
    let mut cluster = Cluster::start(1, 3, &["--cluster-node-timeout", "2000"]);
    let rejected = (cluster.leaders()[0] + 1) % 3;
    let file = cluster.nodes[rejected].dir().join("secret");
    fs::write(&file, "not-the-secret-of-this-cluster\n").expect("failed to write the file");
    let arguments = ["--cluster-node-timeout", "2000", "--cluster-secret-file"];
    let path = file.to_str().expect("the path is UTF-8");
    cluster.nodes[rejected].kill();
    cluster.nodes[rejected].set_arguments(&[&arguments[..], &[path]].concat());
    cluster.nodes[rejected].restart();
    wait::until("the node logs its rejection", || {
        let log = cluster.nodes[rejected].log();
        log.contains("the cluster secret is wrong").then_some(())
    });

    // The other nodes keep serving and replicate nothing to the rejected node.
    let leader = cluster.nodes[cluster.leaders()[0]].address();
    assert_eq!(text(&query(leader, "SET hidden 1").expect("the server replies")), "OK");
    let mut conn =
        RespConnection::connect(cluster.nodes[rejected].address()).expect("failed to connect");
    conn.call(&["READONLY"]).expect("the server replies");
    assert_ne!(text(&conn.call(&["GET", "hidden"]).expect("the server replies")), "1");

    // With the secret stored at bootstrap, the node rejoins.
    cluster.nodes[rejected].kill();
    cluster.nodes[rejected].set_arguments(&arguments[..2]);
    cluster.nodes[rejected].restart();
    let mut conn =
        RespConnection::connect(cluster.nodes[rejected].address()).expect("failed to connect");
    conn.call(&["READONLY"]).expect("the server replies");
    wait::until("the node has caught up", || {
        (text(&conn.call(&["GET", "hidden"]).ok()?) == "1").then_some(())
    });
}
