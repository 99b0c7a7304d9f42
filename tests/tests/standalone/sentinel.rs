//! The Sentinel port.

use std::net::SocketAddr;
use std::process::Command;

use quoris_resp::Reply;
use quoris_tests::client::{info, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::ports::free_port;
use quoris_tests::prerequisite::Product;
use quoris_tests::program::Program;
use quoris_tests::{http, wait};
use tempfile::TempDir;

use super::{ARGUMENTS, Client};

/// Starts one shard, and waits until its Sentinels know that all gateways are ready.
pub(super) fn start_sentinels(arguments: &[&str]) -> (Cluster, [SocketAddr; 3]) {
    let sentinels = [(); 3].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
    let start = |sentinel: SocketAddr| {
        let port = ["--sentinel-port", &sentinel.port().to_string()];
        let replica = ["--sentinel-replica-port", &free_port().to_string()];
        Node::start_gateway(&[&ARGUMENTS[..], &port, &replica, arguments].concat())
    };
    let cluster = Cluster::bootstrap(1, sentinels.map(start).into());
    wait::until("the Sentinels agree", || {
        let lines = sentinels.map(|it| query_text(it, "INFO").lines().last().map(str::to_owned));
        let line = lines[0].as_ref().filter(|_| lines.iter().all(|line| *line == lines[0]))?;
        (line.contains("status=ok") && line.ends_with("sentinels=3")).then_some(())
    });
    (cluster, sentinels)
}

/// The index of the node that `sentinel` reports as the master.
pub(super) fn master_of(cluster: &Cluster, sentinel: SocketAddr) -> usize {
    let reply = Client::connect(sentinel).call("SENTINEL get-master-addr-by-name mymaster");
    let is_master =
        |node: &Node| reply == format!("[127.0.0.1 {}]", node.standalone_address().port());
    cluster.nodes.iter().position(is_master).unwrap_or_else(|| panic!("unknown master {reply}"))
}

#[test]
fn master_changes_only_when_it_fails_or_is_drained() {
    let (mut cluster, sentinels) = start_sentinels(&[]);
    let first = master_of(&cluster, sentinels[0]);
    let (observer, other) = ((first + 1) % 3, (first + 2) % 3);
    let address = |cluster: &Cluster, node: usize| {
        format!("127.0.0.1 {}", cluster.nodes[node].standalone_address().port())
    };
    let mut subscriber = Client::connect(sentinels[observer]);
    subscriber.call("SUBSCRIBE +switch-master; PSUBSCRIBE +s?own");
    for leader in [observer, other] {
        query_text(cluster.nodes[leader].address(), "CLUSTER FAILOVER");
        cluster.wait_until_healthy();
    }
    assert_eq!(subscriber.call("PING"), "[pong ]");

    cluster.nodes[first].kill();
    let down = format!("[pmessage +s?own +sdown master mymaster {}]", address(&cluster, first));
    assert_eq!(subscriber.read(1), down);
    let second = master_of(&cluster, sentinels[observer]);
    let (old, new) = (address(&cluster, first), address(&cluster, second));
    assert_eq!(subscriber.read(1), format!("[message +switch-master mymaster {old} {new}]"));
    cluster.nodes[first].restart();
    let wait_for_master = |cluster: &Cluster, node: usize| {
        let expected = format!("[{}]", address(cluster, node));
        for sentinel in sentinels {
            Client::connect(sentinel)
                .wait_for("SENTINEL get-master-addr-by-name mymaster", &expected);
        }
    };
    wait_for_master(&cluster, second);

    cluster.wait_until_healthy();
    assert_eq!(query_text(cluster.nodes[second].address(), "CLUSTER DRAIN"), "OK");
    wait_for_master(&cluster, 3 - first - second);

    let third = 3 - first - second;
    Client::connect(sentinels[second]).wait_for("SENTINEL FAILOVER mymaster", "OK");
    wait_for_master(&cluster, first);
    Client::connect(sentinels[first]).wait_for("SENTINEL FAILOVER mymaster", "OK");
    wait_for_master(&cluster, third);

    // After a pause, the gateway that has been ready for the longest time does not take over again.
    cluster.nodes[third].signal("-STOP");
    wait::until("the master has changed", || {
        (master_of(&cluster, sentinels[second]) == first).then_some(())
    });
    cluster.nodes[third].signal("-CONT");
    cluster.wait_until_healthy();
    wait_for_master(&cluster, first);
}

#[test]
fn the_gateway_with_the_best_priority_becomes_the_master() {
    let (cluster, sentinels) = start_sentinels(&[]);
    let first = master_of(&cluster, sentinels[0]);
    let (never, best) = ((first + 1) % 3, (first + 2) % 3);
    for (node, priority) in [(never, 0), (best, 10)] {
        let request = format!("CONFIG SET replica-priority {priority}");
        assert_eq!(query_text(cluster.nodes[node].address(), &request), "OK");
    }
    wait::until("the master has changed", || {
        (master_of(&cluster, sentinels[0]) != first).then_some(())
    });
    assert_eq!(master_of(&cluster, sentinels[0]), best);
    wait::until("Sentinel reports the priority of the replica", || {
        let replicas = Client::connect(sentinels[0]).call("SENTINEL REPLICAS mymaster");
        replicas.contains("slave-priority 0 ").then_some(())
    });
}

#[test]
fn replies_have_the_shape_of_redis_sentinel() {
    let (_cluster, [sentinel, ..]) = start_sentinels(&[]);
    let (master, dir) =
        (Redis::start_newest(&[]), TempDir::new().expect("failed to create a directory"));
    let _replica =
        Redis::start_newest(&["--replicaof", "127.0.0.1", &master.address().port().to_string()]);
    wait::until("the replica has connected", || {
        info::<u8>(master.address(), "connected_slaves").filter(|it| *it == 1)
    });
    let start_reference = |name: &str| {
        let (path, port, master_port) =
            (dir.path().join(name), free_port(), master.address().port());
        let config = format!(
            "port {port}\nbind 127.0.0.1\nsentinel monitor mymaster 127.0.0.1 {master_port} 1\n"
        );
        std::fs::write(&path, config).expect("failed to write the file");
        let mut command = Command::new(Product::Redis8.program());
        command.arg(path).arg("--sentinel").current_dir(dir.path());
        (Program::start(command), SocketAddr::from(([127, 0, 0, 1], port)))
    };
    let [(_first, reference), (_second, _)] = ["a.conf", "b.conf"].map(start_reference);
    // The field names of a description, or of the first in a list.
    let fields = |address, line| -> Option<Vec<String>> {
        let reply = query(address, line).ok()?;
        let parts = reply.as_slice()?;
        Some(parts.first()?.as_slice().unwrap_or(parts).iter().step_by(2).map(text).collect())
    };
    for line in [
        "SENTINEL MASTERS",
        "SENTINEL MASTER mymaster",
        "SENTINEL SENTINELS mymaster",
        "SENTINEL REPLICAS mymaster",
        "HELLO",
    ] {
        let expected = wait::until("Redis Sentinel knows its peer", || fields(reference, line));
        assert_eq!(fields(sentinel, line), Some(expected), "{line}");
    }
    for line in [
        "ROLE",
        "SENTINEL FAILOVER other",
        "SENTINEL SLAVES other",
        "SENTINEL MASTER other",
        "SENTINEL get-master-addr-by-name other",
        "SENTINEL",
        "GET key",
        "AUTH password",
        "HELLO 4",
        "CLIENT SETINFO LIB-NAME name",
        "UNSUBSCRIBE",
    ] {
        let [actual, expected]: [Reply; 2] =
            [sentinel, reference].map(|it| query(it, line).expect("it replies"));
        assert_eq!(actual, expected, "{line}");
    }

    let replicas = Client::connect(sentinel).call("SENTINEL REPLICAS mymaster");
    let address = replicas.split(' ').nth(1).and_then(|name| name.parse().ok());
    let mut replica = Client::connect(address.expect("the name is the address"));
    for (command, role) in [("ROLE", "[slave "), ("INFO", "role:slave"), ("HELLO", "role replica")]
    {
        assert!(replica.call(command).contains(role), "{command}");
    }
    assert_eq!(replica.call("GET key"), "nil");
}

#[test]
fn sentinel_has_its_own_password_and_channels() {
    let sentinel = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let port = sentinel.port().to_string();
    let passwords = ["--requirepass", "data", "--sentinel-password", "discovery"];
    let node = Node::start_gateway(&[&passwords[..], &["--sentinel-port", &port]].concat());
    let (mut client, mut data) =
        (Client::connect(sentinel), Client::connect(node.standalone_address()));
    assert!(client.call("SENTINEL MASTERS").starts_with("NOAUTH"));
    assert!(client.call("AUTH data").starts_with("WRONGPASS"));
    assert!(data.call("AUTH discovery").starts_with("WRONGPASS"));
    assert!(client.call("HELLO 3 AUTH default discovery").contains("mode sentinel"));
    let master = format!("[127.0.0.1 {}]", node.standalone_address().port());
    client.wait_for("SENTINEL get-master-addr-by-name mymaster", &master);
    client.call("PSUBSCRIBE *");
    assert_eq!(
        data.call("AUTH data; ACL SETUSER default >other; PUBLISH +switch-master forged"),
        "OK; OK; 0"
    );
    assert!(client.call("GET key").starts_with("ERR unknown command"));
    assert_eq!(client.call("PING"), "PONG");
    assert_eq!(client.call("SENTINEL REPLICAS mymaster"), "[]");
    assert!(client.call("SENTINEL FAILOVER mymaster").starts_with("NOGOODSLAVE"));

    data.call(
        "ACL SETUSER app on >secret; ACL SETUSER open on nopass; ACL SETUSER ops on >secret +@all",
    );
    let mut user = Client::connect(sentinel);
    assert_eq!(user.call("AUTH app data; AUTH open any").matches("WRONGPASS").count(), 2);
    for (name, reply) in [("app", "OK; NOPERM"), ("ops", "OK; NOGOODSLAVE")] {
        assert!(
            user.call(&format!("AUTH {name} secret; SENTINEL FAILOVER mymaster"))
                .starts_with(reply)
        );
    }
    data.call("ACL DELUSER ops; CONFIG SET sentinel-password ''");
    user.assert_closed();
    let mut early = Client::connect(sentinel);
    assert!(early.call("SENTINEL FAILOVER mymaster").starts_with("NOPERM"));
    assert!(early.call("AUTH default any; SENTINEL FAILOVER mymaster").starts_with("OK; NOPERM"));
    assert_eq!(data.call("CONFIG SET sentinel-password new"), "OK");
    assert!(early.call("SENTINEL FAILOVER mymaster").starts_with("NOPERM"));
    assert!(early.call("AUTH new; SENTINEL FAILOVER mymaster").starts_with("OK; NOGOODSLAVE"));

    data.call(&format!(
        "CONFIG SET sentinel-announce-ports {}:7",
        node.standalone_address().port()
    ));
    client.wait_for("SENTINEL get-master-addr-by-name mymaster", "[127.0.0.1 7]");
    client.send("POST / HTTP/1.1; PING");
    client.assert_closed();
}

#[test]
fn gateway_without_a_quorum_is_not_ready() {
    let admin = free_port();
    let sentinel = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let ports = [admin, sentinel.port()].map(|port| port.to_string());
    let mut nodes =
        vec![Node::start_gateway(&["--admin-port", &ports[0], "--sentinel-port", &ports[1]])];
    nodes.extend([(); 2].map(|()| Node::start(&[])));
    let mut cluster = Cluster::bootstrap(1, nodes);
    let wait_for = |status, reason: &str| {
        wait::until(&format!("the gateway {reason}"), || {
            let response = http::get(admin, "/readyz/standalone", "");
            (response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(reason))
                .then_some(())
        });
    };
    wait_for(200, "ready");
    Client::connect(cluster.nodes[0].address()).wait_for("ACL SETUSER ops on >secret +@all", "OK");
    let mut user = Client::connect(sentinel);
    user.wait_for("AUTH ops secret", "OK");
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    wait_for(503, "cannot reach a leader");
    wait::until("the lease on the users has ended", || {
        user.call("SENTINEL FAILOVER mymaster").starts_with("CLUSTERDOWN").then_some(())
    });
    cluster.nodes[1].restart();
    wait_for(200, "ready");
}
