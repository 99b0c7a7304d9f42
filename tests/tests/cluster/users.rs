//! ACL users are cluster-wide: a change on any node applies to all.

use std::net::SocketAddr;

use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::program::{self, Program};
use quoris_tests::wait;
use quoris_tests::wire::{Wire, ask, text};

/// Starts three single-node shards, so that every node is in a different shard.
fn cluster() -> Cluster {
    Cluster::start(3, 1, &["--cluster-node-timeout", "2000"])
}

fn login(node: SocketAddr, user: &str, password: &str) -> (Wire, String) {
    let mut wire = Wire::connect(node).expect("connect");
    let said = text(&wire.call(&["AUTH", user, password]).expect("a reply"));
    (wire, said)
}

fn say(wire: &mut Wire, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    text(&wire.call(&words).expect("a reply"))
}

fn tell(node: SocketAddr, line: &str) {
    assert_eq!(text(&ask(node, line).expect("a reply")), "OK", "{line}");
}

#[test]
fn a_change_on_one_node_is_in_force_on_all() {
    let cluster = cluster();
    let nodes = cluster.addresses();
    tell(nodes[0], "ACL SETUSER app on >secret ~* +ping +acl|whoami +subscribe &news");
    let mut clients: Vec<Wire> = nodes
        .iter()
        .map(|node| {
            // The change is effective everywhere as soon as it is acknowledged.
            let (mut wire, said) = login(*node, "app", "secret");
            assert_eq!(said, "OK");
            assert_eq!(say(&mut wire, "ACL WHOAMI"), "app");
            assert!(say(&mut wire, "DBSIZE").starts_with("NOPERM "));
            wire
        })
        .collect();

    // New rules apply to the next command of existing connections.
    tell(nodes[1], "ACL SETUSER app +dbsize -ping");
    for client in &mut clients {
        assert_eq!(say(client, "DBSIZE"), "0");
        assert!(say(client, "PING").starts_with("NOPERM "));
    }
    let listed = nodes.iter().map(|node| ask(*node, "ACL LIST").expect("a reply"));
    let listed: Vec<_> = listed.collect();
    assert!(listed.iter().all(|users| *users == listed[0]), "{listed:?}");

    // A subscriber that loses access to its channel is disconnected.
    say(&mut clients[2], "SUBSCRIBE news");
    tell(nodes[0], "ACL SETUSER app resetchannels");
    assert_eq!(clients[2].read_to_end().expect("it ends"), b"");

    assert_eq!(text(&ask(nodes[2], "ACL DELUSER app nobody").expect("a reply")), "1");
    for client in &mut clients[..2] {
        assert_eq!(client.read_to_end().expect("it ends"), b"", "clients of a deleted user are disconnected");
    }
    for node in nodes {
        assert!(login(node, "app", "secret").1.starts_with("WRONGPASS "));
    }
}

#[test]
fn redis_py_is_a_user_with_limits() {
    let cluster = cluster();
    let nodes = cluster.addresses();
    let mut command = program::python("tests/clients/users.py");
    command.arg("127.0.0.1").arg(nodes[0].port().to_string());
    let mut program = Program::start(command);
    assert_eq!(program.line(), "ready");
    assert_eq!(text(&ask(nodes[1], "ACL DELUSER py").expect("a reply")), "1");
    program.tell("removed");
    program.succeeds();
}

#[test]
fn who_was_away_hears_of_it() {
    let mut cluster = cluster();
    let nodes = cluster.addresses();
    tell(nodes[0], "ACL SETUSER app on >old +@all ~*");
    tell(nodes[1], "ACL SETROLE probe +ping");
    tell(nodes[0], "CONFIG SET requirepass master");
    cluster.nodes[2].kill();
    let (mut admin, said) = login(nodes[0], "default", "master");
    assert_eq!(said, "OK");
    assert_eq!(say(&mut admin, "ACL SETUSER app resetpass >new"), "OK");
    assert_eq!(say(&mut admin, "ACL SETUSER other on nopass role=probe"), "OK");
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
        assert!(text(&ask(node, "PING").expect("a reply")).starts_with("NOAUTH "));
        assert_eq!(login(node, "app", "new").1, "OK");
        assert_eq!(say(&mut login(node, "other", "").0, "PING"), "PONG");
        assert!(login(node, "app", "old").1.starts_with("WRONGPASS "));
    }
}
