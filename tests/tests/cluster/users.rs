//! ACL users are cluster-wide: a change on any node applies to all.

use std::net::SocketAddr;

use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::program::{self, Program};
use quoris_tests::wait;

/// Starts three single-node shards, so that every node is in a different shard.
fn start_cluster() -> Cluster {
    Cluster::start(3, 1, &["--cluster-node-timeout", "2000"])
}

fn login(node: SocketAddr, user: &str, password: &str) -> (RespConnection, String) {
    let mut conn = RespConnection::connect(node).expect("failed to connect");
    let reply = text(&conn.call(&["AUTH", user, password]).expect("the server replies"));
    (conn, reply)
}

fn call(conn: &mut RespConnection, line: &str) -> String {
    let args: Vec<&str> = line.split(' ').collect();
    text(&conn.call(&args).expect("the server replies"))
}

fn expect_ok(node: SocketAddr, line: &str) {
    assert_eq!(text(&query(node, line).expect("the server replies")), "OK", "{line}");
}

#[test]
fn acl_change_applies_to_all_nodes() {
    let cluster = start_cluster();
    let nodes = cluster.addresses();
    expect_ok(nodes[0], "ACL SETUSER app on >secret ~* +ping +acl|whoami +subscribe &news");
    let mut clients: Vec<RespConnection> = nodes
        .iter()
        .map(|node| {
            // The change is effective everywhere as soon as it is acknowledged.
            let (mut conn, reply) = login(*node, "app", "secret");
            assert_eq!(reply, "OK");
            assert_eq!(call(&mut conn, "ACL WHOAMI"), "app");
            assert!(call(&mut conn, "DBSIZE").starts_with("NOPERM "));
            conn
        })
        .collect();

    // New rules apply to the next command of existing connections.
    expect_ok(nodes[1], "ACL SETUSER app +dbsize -ping");
    for client in &mut clients {
        assert_eq!(call(client, "DBSIZE"), "0");
        assert!(call(client, "PING").starts_with("NOPERM "));
    }
    let listed = nodes.iter().map(|node| query(*node, "ACL LIST").expect("the server replies"));
    let listed: Vec<_> = listed.collect();
    assert!(listed.iter().all(|users| *users == listed[0]), "{listed:?}");

    // A subscriber that loses access to its channel is disconnected.
    call(&mut clients[2], "SUBSCRIBE news");
    expect_ok(nodes[0], "ACL SETUSER app resetchannels");
    assert_eq!(clients[2].read_to_end().expect("the connection is closed"), b"");

    assert_eq!(text(&query(nodes[2], "ACL DELUSER app nobody").expect("the server replies")), "1");
    for client in &mut clients[..2] {
        assert_eq!(
            client.read_to_end().expect("the connection is closed"),
            b"",
            "clients of a deleted user are disconnected"
        );
    }
    for node in nodes {
        assert!(login(node, "app", "secret").1.starts_with("WRONGPASS "));
    }
}

#[test]
fn redis_py_works_as_restricted_user() {
    let cluster = start_cluster();
    let nodes = cluster.addresses();
    let mut command = program::python("tests/clients/users.py");
    command.arg("127.0.0.1").arg(nodes[0].port().to_string());
    let mut program = Program::start(command);
    assert_eq!(program.read_line(), "ready");
    assert_eq!(text(&query(nodes[1], "ACL DELUSER py").expect("the server replies")), "1");
    program.write_line("removed");
    program.assert_success();
}

#[test]
fn restarted_node_catches_up_on_acl_changes() {
    let mut cluster = start_cluster();
    let nodes = cluster.addresses();
    expect_ok(nodes[0], "ACL SETUSER app on >old +@all ~*");
    expect_ok(nodes[1], "ACL SETROLE probe +ping");
    expect_ok(nodes[0], "CONFIG SET requirepass master");
    cluster.nodes[2].kill();
    let (mut admin, reply) = login(nodes[0], "default", "master");
    assert_eq!(reply, "OK");
    assert_eq!(call(&mut admin, "ACL SETUSER app resetpass >new"), "OK");
    assert_eq!(call(&mut admin, "ACL SETUSER other on nopass role=probe"), "OK");
    cluster.nodes[2].restart();
    wait::until("the node has the change", || {
        (login(nodes[2], "app", "new").1 == "OK").then_some(())
    });
    assert!(login(nodes[2], "app", "old").1.starts_with("WRONGPASS "));
    assert_eq!(login(nodes[2], "other", "").1, "OK");

    // The users survive a restart of all nodes.
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::restart);
    for node in nodes {
        assert!(text(&query(node, "PING").expect("the server replies")).starts_with("NOAUTH "));
        assert_eq!(login(node, "app", "new").1, "OK");
        assert_eq!(call(&mut login(node, "other", "").0, "PING"), "PONG");
        assert!(login(node, "app", "old").1.starts_with("WRONGPASS "));
    }
}

#[test]
fn setting_the_password_that_only_this_node_has_applies_it_to_all() {
    let mut cluster = start_cluster();
    cluster.nodes[0].kill();
    cluster.nodes[0].set_arguments(&["--cluster-node-timeout", "2000", "--requirepass", "secret"]);
    cluster.nodes[0].restart();
    wait::until("the password is set", || {
        let (mut conn, _) = login(cluster.nodes[0].address(), "default", "secret");
        (call(&mut conn, "CONFIG SET requirepass secret") == "OK").then_some(())
    });
    wait::until("another node requires the password", || {
        let reply = query(cluster.nodes[1].address(), "DBSIZE").ok()?;
        text(&reply).starts_with("NOAUTH").then_some(())
    });
}
