//! A node that is meant for a cluster serves no data until it has joined.
//!
//! A node whose data directory was wiped starts as a standalone node. A former peer that finds it
//! at a member's address *claims* it with `CLUSTER CLAIM`, after which it rejects data commands
//! until it joins again.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;

use quoris_tests::client::{RespConnection, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::subprocess::cli;
use quoris_tests::wait;

use super::call_leader;

const TIMEOUT_FLAGS: [&str; 2] = ["--cluster-node-timeout", "1000"];
const NOT_JOINED: &str = "CLUSTERDOWN This node has not joined its cluster yet";

/// Kills the node and empties its data directory.
pub fn wipe(node: &mut Node) {
    node.kill();
    fs::remove_dir_all(node.data_dir()).expect("the node has stopped");
    fs::create_dir(node.data_dir()).expect("the path is free");
}

/// The output of `cluster-cli log print` for all copies under `lost-writes/`.
pub(super) fn lost_writes(node: &Node) -> String {
    let copies = fs::read_dir(node.data_dir().join("lost-writes")).into_iter().flatten().flatten();
    let print =
        |copy: fs::DirEntry| cli(&["log", "print", &copy.path().to_string_lossy()]).success();
    copies.map(print).collect()
}

/// Runs the controller once and returns its stderr.
fn operate(nodes: &[Node], options: &[&str]) -> String {
    let addresses: Vec<String> = nodes.iter().map(|node| node.address().to_string()).collect();
    let mut args = [&["operate", "--once"], options].concat();
    args.extend(addresses.iter().map(String::as_str));
    let result = cli(&args);
    assert_eq!(result.code, Some(0), "{result:#?}");
    result.stderr
}

#[test]
fn require_join_blocks_data_until_node_joins() {
    let nodes = [Node::start(&["--cluster-require-join", "yes"])];
    let address = nodes[0].address();
    let commands = ["SET a 1", "GET a", "DBSIZE", "FLUSHALL", "EVAL return 0", "ACL SETUSER u on"];
    for command in commands.into_iter().chain(["REPLICAOF 127.0.0.1 1", "SYNC"]) {
        assert_eq!(query_text(address, command), NOT_JOINED, "{command}");
    }
    assert!(query_text(address, "CLUSTER INFO").contains("cluster_state:fail"));
    let slots = query(address, "CLUSTER SLOTS").expect("the server replies");
    assert_eq!(slots.as_slice().map(<[_]>::len), Some(0));

    operate(&nodes, &["--replicas", "0"]);
    assert_eq!(query_text(address, "SET a 1"), "OK");
}

#[test]
fn a_wiped_node_is_claimed_and_its_writes_are_preserved() {
    let mut cluster = Cluster::start(1, 3, &TIMEOUT_FLAGS);
    let wiped = cluster.leader_of("key");
    let address = cluster.nodes[wiped].address();
    assert_eq!(call_leader(&cluster, "key", "SET key clustered"), "OK");
    // With its peers down, the node cannot learn that it was a cluster member.
    cluster.nodes.iter_mut().for_each(Node::kill);
    wipe(&mut cluster.nodes[wiped]);
    cluster.nodes[wiped].restart();
    assert_eq!(query_text(address, "SET stray detached"), "OK");

    let peers = [(wiped + 1) % 3, (wiped + 2) % 3];
    peers.into_iter().for_each(|peer| cluster.nodes[peer].restart());
    wait::until("the node is claimed", || {
        (query_text(address, "GET key") == NOT_JOINED).then_some(())
    });
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[wiped].restart();
    assert_eq!(
        query_text(address, "SET stray again"),
        NOT_JOINED,
        "the claim must survive a restart"
    );

    peers.into_iter().for_each(|peer| cluster.nodes[peer].restart());
    let output = operate(&cluster.nodes, &[]);
    assert!(output.contains("lost-writes/"), "{output}");
    cluster.wait_until_healthy();
    assert_eq!(call_leader(&cluster, "key", "GET key"), "clustered");
    assert!(lost_writes(&cluster.nodes[wiped]).contains("SET stray detached"));
    cluster.nodes[wiped].wait_for_log("lost-writes/");
}

#[test]
fn a_claim_works_with_a_password_and_with_a_secret_file() {
    let secret = tempfile::NamedTempFile::new().expect("failed to create a temp file");
    fs::write(&secret, "0123456789abcdef0123456789abcdef")
        .expect("failed to write the secret file");
    let secret = secret.path().to_string_lossy();
    for extra in [&[][..], &["--cluster-secret-file", &secret]] {
        let arguments = [&["--requirepass", "word", "--tls-cluster", "required"], extra].concat();
        let mut nodes = [Node::start(&arguments), Node::start(&arguments)];
        operate(&nodes, &["--replicas", "0", "--password", "word"]);
        wipe(&mut nodes[1]);
        nodes[1].restart();
        let mut conn = RespConnection::connect(nodes[1].address()).expect("failed to connect");
        conn.call(&["AUTH", "word"]).expect("the server replies");
        wait::until("the node is claimed", || {
            (text(&conn.call(&["GET", "key"]).ok()?) == NOT_JOINED).then_some(())
        });
    }
}

#[test]
fn a_claim_uses_the_current_password_and_does_not_reveal_it() {
    let start = || Node::start(&["--requirepass", "first-password"]);
    let mut nodes = [start(), start()];
    operate(&nodes, &["--replicas", "0", "--password", "first-password"]);
    let mut admin = RespConnection::connect(nodes[0].address()).expect("failed to connect");
    admin.call(&["AUTH", "first-password"]).expect("the server replies");
    wait::until("the password is changed", || {
        let rules = ["ACL", "SETUSER", "default", "resetpass", ">second-password"];
        (text(&admin.call(&rules).ok()?) == "OK").then_some(())
    });
    wipe(&mut nodes[1]);

    let impostor = std::net::TcpListener::bind(nodes[1].address()).expect("the port is free");
    let (mut peer, _) = impostor.accept().expect("the former peer connects");
    drop(impostor);
    let (mut received, mut buffer) = (String::new(), [0; 512]);
    while let Ok(count @ 1..) = std::io::Read::read(&mut peer, &mut buffer) {
        received += &String::from_utf8_lossy(&buffer[..count]);
        let _ = peer.write_all(b"-NOAUTH Authentication required.\r\n");
    }
    drop(peer);
    assert!(received.contains("MYID") && !received.contains("-password"), "{received}");

    nodes[1].set_arguments(&["--requirepass", "second-password"]);
    nodes[1].restart();
    let mut conn = RespConnection::connect(nodes[1].address()).expect("failed to connect");
    conn.call(&["AUTH", "second-password"]).expect("the server replies");
    wait::until("the node is claimed", || {
        (text(&conn.call(&["GET", "key"]).ok()?) == NOT_JOINED).then_some(())
    });
}

#[test]
fn an_unauthenticated_peer_cannot_claim_a_node() {
    let mut cluster = Cluster::start(2, 1, &TIMEOUT_FLAGS);
    wipe(&mut cluster.nodes[1]);
    let node = &mut cluster.nodes[1];
    node.set_arguments(&["--requirepass", "other"]);
    node.restart();
    let mut bus = TcpStream::connect(("127.0.0.1", node.bus_port())).expect("failed to connect");
    bus.write_all(b"\x16\x03\x01garbage").expect("the connection is open");
    let claim = format!("CLUSTER CLAIM {}", "1".repeat(40));
    assert!(query_text(node.address(), &claim).starts_with("NOAUTH"));
    assert!(
        query_text(node.address(), &format!("{claim} {}", "0".repeat(64))).starts_with("NOAUTH")
    );

    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    let mut call = |args: &[&str]| text(&conn.call(args).expect("the server replies"));
    call(&["AUTH", "other"]);
    wait::until("the former peer has tried", || {
        let stats = call(&["INFO", "errorstats"]);
        (!stats.contains("errorstat_NOAUTH:count=2\r")).then_some(())
    });
    assert_eq!(call(&["SET", "key", "value"]), "OK");
}
