//! Cluster bus authentication with the cluster secret, and rotation of the secret.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use quoris_tests::client::{RespConnection, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::{binaries, subprocess, wait};
use serde_json::Value;
use tempfile::NamedTempFile;

use super::writer::Writer;

const ARGUMENTS: &[&str] = &["--cluster-node-timeout", "2000"];
const OLD_SECRET: &str = "the-old-secret-of-this-cluster";
const NEW_SECRET: &str = "the-new-secret-of-this-cluster";
const STALE_FILE_WARNING: &str = "ignoring cluster-secret-file";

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
    cluster.nodes[rejected].wait_for_log("the cluster secret is wrong");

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

fn secret_file(secret: &str) -> NamedTempFile {
    let file = NamedTempFile::new().expect("failed to create a temp file");
    fs::write(&file, format!("{secret}\n")).expect("failed to write the file");
    file
}

fn utf8(path: &Path) -> &str {
    path.to_str().expect("the path is UTF-8")
}

/// Runs `cluster-cli` against the first node and checks its exit code.
fn cli(cluster: &Cluster, arguments: &[&str], exit_code: i32) -> Output {
    let mut command = Command::new(binaries::cli());
    command.args(arguments).args(["--yes", "--node", &cluster.nodes[0].address().to_string()]);
    let output = command.output().expect("failed to start cluster-cli");
    assert_eq!(output.status.code(), Some(exit_code), "{output:?}");
    output
}

/// The versions of the secrets that `node` accepts.
fn versions(node: &Node) -> Vec<i64> {
    let status = query(node.address(), "CLUSTER SECRET STATUS").expect("the server replies");
    let accepted = &status.as_slice().expect("the status is a map")[3];
    let accepted = accepted.as_slice().expect("the versions are an array");
    accepted.iter().map(|version| version.as_integer().expect("a version is a number")).collect()
}

fn assert_versions(cluster: &Cluster, expected: &[i64]) {
    cluster.nodes.iter().for_each(|node| assert_eq!(versions(node), expected));
}

/// The Raft terms of each node's shard group and topology group.
fn terms(cluster: &Cluster) -> Vec<[u64; 2]> {
    let terms_of = |node: &Node| {
        let health = query_text(node.address(), "CLUSTER HEALTH");
        let health: Value = serde_json::from_str(&health).expect("the reply is JSON");
        ["shard", "topology"]
            .map(|group| health[group]["term"].as_u64().expect("a term is a number"))
    };
    cluster.nodes.iter().map(terms_of).collect()
}

/// Waits until a new write has reached every node of a cluster with one shard.
fn assert_replicates(cluster: &Cluster, value: &str) {
    wait::until("the write is acknowledged", || {
        let leader = cluster.nodes[cluster.leader_of("probe")].address();
        (query_text(leader, &format!("SET probe {value}")) == "OK").then_some(())
    });
    for node in &cluster.nodes {
        wait::until("the write is replicated", || {
            let mut conn = RespConnection::connect(node.address()).ok()?;
            conn.call(&["READONLY"]).ok()?;
            (text(&conn.call(&["GET", "probe"]).ok()?) == value).then_some(())
        });
    }
}

fn restart_all(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::restart);
    cluster.wait_until_healthy();
}

#[test]
fn rotation_under_load_causes_no_error_or_election() {
    for tls in ["required", "no"] {
        let arguments = ["--cluster-node-timeout", "10000", "--tls-cluster", tls];
        let cluster = Cluster::start(1, 3, &arguments);
        let writer = Writer::start(&cluster, "load");
        let terms_before = wait::until("all nodes know the terms", || {
            Some(terms(&cluster)).filter(|terms| terms.iter().all(|node| *node == terms[0]))
        });
        for version in 1..=2 {
            cli(&cluster, &["rotate-secret"], 0);
            assert_versions(&cluster, &[version]);
            writer.wait_for_rounds(2);
        }
        writer.finish().assert_no_errors().assert_present(&cluster);
        assert_replicates(&cluster, "rotated");
        assert_eq!(terms(&cluster), terms_before);
    }
}

#[test]
fn rotated_secret_survives_a_restart_and_reaches_new_nodes() {
    let mut cluster = Cluster::start(1, 3, ARGUMENTS);
    cli(&cluster, &["rotate-secret"], 0);
    restart_all(&mut cluster);
    assert_versions(&cluster, &[1]);

    let node = Node::start(ARGUMENTS);
    cli(&cluster, &["add-node", &node.address().to_string()], 0);
    cluster.nodes.push(node);
    assert_replicates(&cluster, "joined");
}

#[test]
fn old_secret_is_rejected() {
    let old = secret_file(OLD_SECRET);
    let arguments = ["--cluster-secret-file", utf8(old.path()), "--tls-cluster", "yes"];
    let cluster = Cluster::from_nodes(1, vec![Node::start(&arguments)]);
    cli(&cluster, &["rotate-secret"], 0);

    // A node connects to every address that it has invited.
    let (outsider, member) = (Node::start(&arguments), &cluster.nodes[0]);
    let (id, port, bus_port) = ("1".repeat(40), member.address().port(), member.bus_port());
    let invite = format!("CLUSTER INVITE {id} 127.0.0.1 {port} {bus_port}");
    assert!(query_text(outsider.address(), &invite).starts_with('{'));
    outsider.wait_for_log("the cluster secret is wrong");
}

#[test]
fn interrupted_rotation_survives_restarts_and_is_superseded() {
    let mut cluster = Cluster::start(1, 3, ARGUMENTS);
    // The last completed phase, and the phase that only the first node has reached.
    let interruptions = [
        ("accept", None),
        ("accept", Some("PRESENT")),
        ("present", None),
        ("present", Some("RETIRE")),
    ];
    for (round, (completed, partial)) in (0..).zip(interruptions) {
        let version = 2 * round + 1;
        cli(&cluster, &["rotate-secret", "--stop-after", completed], 5);
        assert_versions(&cluster, &[version - 1, version]);
        if let Some(action) = partial {
            let command = format!("CLUSTER SECRET {action} {version}");
            assert_eq!(query_text(cluster.nodes[0].address(), &command), "OK");
        }
        restart_all(&mut cluster);
        assert_replicates(&cluster, &format!("interrupted-{round}"));
        wait::until("`doctor` reports the rotation", || is_reported(&cluster).then_some(()));

        cli(&cluster, &["rotate-secret"], 0);
        assert_versions(&cluster, &[version + 1]);
        assert_replicates(&cluster, &format!("finished-{round}"));
        assert!(!is_reported(&cluster));
    }
}

/// Whether `doctor` advises to complete a rotation.
fn is_reported(cluster: &Cluster) -> bool {
    let output = subprocess::cli(&["doctor", &cluster.nodes[0].address().to_string()]);
    output.stdout.contains("cluster-cli rotate-secret --node")
}

#[test]
fn node_that_joins_during_a_rotation_gets_the_final_secret() {
    let mut cluster = Cluster::start(1, 3, ARGUMENTS);
    cli(&cluster, &["rotate-secret", "--stop-after", "accept"], 5);
    cluster.join(Node::start(ARGUMENTS), "");
    cli(&cluster, &["rotate-secret"], 0);
    assert_versions(&cluster, &[2]);
    assert_replicates(&cluster, "joined");
}

#[test]
fn removed_node_can_be_reset_after_a_rotation() {
    let mut cluster = Cluster::start(1, 3, ARGUMENTS);
    let removed = cluster.nodes.remove(2);
    cli(&cluster, &["remove-node", &removed.address().to_string()], 0);
    wait::until("the node is released", || {
        query_text(removed.address(), "CLUSTER INFO").contains("node_released:1").then_some(())
    });
    cli(&cluster, &["rotate-secret"], 0);
    wait::until("the node regards its peers as failed", || {
        (query_text(removed.address(), "CLUSTER NODES").matches(",fail ").count() == 2)
            .then_some(())
    });
    assert_eq!(query_text(removed.address(), "CLUSTER RESET"), "OK");
}

#[test]
fn stale_secret_file_does_not_revert_a_rotation() {
    let (configured, new) = (secret_file(OLD_SECRET), secret_file(NEW_SECRET));
    let arguments = [ARGUMENTS, &["--cluster-secret-file", utf8(configured.path())]].concat();
    let mut cluster = Cluster::start(1, 3, &arguments);
    let output = cli(&cluster, &["rotate-secret", "--json", "--secret-file", utf8(new.path())], 0);
    let report: Value = serde_json::from_slice(&output.stdout).expect("the output is JSON");
    assert_eq!(report["version"], 1);

    cluster.nodes[1].kill();
    cluster.nodes[1].restart();
    cluster.wait_until_healthy();
    cluster.join(Node::start(&arguments), "");
    assert_replicates(&cluster, "stale");
    for node in [&cluster.nodes[1], &cluster.nodes[3]] {
        node.wait_for_log(STALE_FILE_WARNING);
    }

    fs::copy(&new, &configured).expect("failed to update the file");
    cluster.nodes[2].kill();
    cluster.nodes[2].restart();
    assert_replicates(&cluster, "updated");
    assert!(!cluster.nodes[2].log().contains(STALE_FILE_WARNING));
    assert!(cluster.nodes.iter().all(|node| !node.log().contains(NEW_SECRET)));
}

#[test]
fn dry_run_and_unreachable_member_change_nothing() {
    let mut cluster = Cluster::start(1, 3, ARGUMENTS);
    cli(&cluster, &["rotate-secret", "--dry-run"], 0);
    cluster.nodes[2].kill();
    cli(&cluster, &["rotate-secret"], 3);
    cluster.nodes[2].restart();
    cluster.wait_until_healthy();
    assert_versions(&cluster, &[0]);
}
