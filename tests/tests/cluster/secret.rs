//! Cluster bus authentication with the cluster secret.

use std::fs;

use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::wait;

#[test]
fn node_with_wrong_secret_is_rejected_and_logs_it() {
    let mut cluster = Cluster::start(1, 3, &["--cluster-node-timeout", "2000"]);
    let outsider = (cluster.leaders()[0] + 1) % 3;
    let file = cluster.nodes[outsider].dir().join("secret");
    fs::write(&file, "not-the-secret-of-this-cluster\n").expect("write file");
    let arguments = ["--cluster-node-timeout", "2000", "--cluster-secret-file"];
    let path = file.to_str().expect("a UTF-8 path");
    cluster.nodes[outsider].kill();
    cluster.nodes[outsider].set_arguments(&[&arguments[..], &[path]].concat());
    cluster.nodes[outsider].restart();
    wait::until("the node logs its rejection", || {
        let log = cluster.nodes[outsider].log();
        log.contains("the cluster secret is wrong").then_some(())
    });

    // The other nodes keep serving and replicate nothing to the rejected node.
    let leader = cluster.nodes[cluster.leaders()[0]].address();
    assert_eq!(text(&query(leader, "SET hidden 1").expect("a reply")), "OK");
    let mut conn = RespConnection::connect(cluster.nodes[outsider].address()).expect("connect");
    conn.call(&["READONLY"]).expect("a reply");
    assert_ne!(text(&conn.call(&["GET", "hidden"]).expect("a reply")), "1");

    // With the secret stored at bootstrap, the node rejoins.
    cluster.nodes[outsider].kill();
    cluster.nodes[outsider].set_arguments(&arguments[..2]);
    cluster.nodes[outsider].restart();
    let mut conn = RespConnection::connect(cluster.nodes[outsider].address()).expect("connect");
    conn.call(&["READONLY"]).expect("a reply");
    wait::until("the node has caught up", || {
        (text(&conn.call(&["GET", "hidden"]).ok()?) == "1").then_some(())
    });
}
