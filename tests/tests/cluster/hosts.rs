//! Hosts: processes that run several nodes.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::thread::JoinHandle;

use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::node::Node;
use quoris_tests::ports::free_port_range;
use quoris_tests::proxy::Proxy;
use quoris_tests::subprocess::cli;
use quoris_tests::{http, wait};

use super::writer::{PAUSE, Writer, connect_to};

const HOSTS: usize = 3;
const SHARDS: usize = 4;

/// Returns the host of each node by shard, leader first.
fn hosts_of_shards(node: SocketAddr) -> Vec<Vec<String>> {
    let reply = query(node, "CLUSTER SLOTS").expect("the server replies");
    let shards = reply
        .as_slice()
        .expect("the reply is an array")
        .iter()
        .filter_map(|range| range.as_slice());
    let host =
        |node: &quoris_resp::Reply| text(&node.as_slice().expect("a node entry is an array")[0]);
    shards.map(|shard| shard[2..].iter().map(host).collect()).collect()
}

fn is_alive(address: SocketAddr) -> bool {
    query(address, "PING").is_ok_and(|reply| text(&reply) == "PONG")
}

/// Counts the established TCP connections to these local ports.
fn count_connections(ports: Range<u16>) -> usize {
    let table = std::fs::read_to_string("/proc/net/tcp").expect("the table is readable");
    let local_port = |row: &str| {
        let columns: Vec<_> = row.split_whitespace().collect();
        u16::from_str_radix(columns[1].split_once(':')?.1, 16).ok().filter(|_| columns[3] == "01")
    };
    table.lines().filter_map(local_port).filter(|port| ports.contains(port)).count()
}

fn assert_messages_reach_every_node(hosts: &[SocketAddr]) {
    let nodes_of = |host: &SocketAddr| {
        let (ip, port) = (host.ip(), host.port());
        (port..port + SHARDS as u16).map(move |port| SocketAddr::new(ip, port))
    };
    let subscribe = |node| {
        let mut connection = RespConnection::connect(node).expect("failed to connect");
        connection.call(&["SUBSCRIBE", "news"]).expect("the server replies");
        connection
    };
    let subscribers: Vec<_> = hosts.iter().flat_map(nodes_of).map(subscribe).collect();
    let readers = subscribers.into_iter().map(|mut it| std::thread::spawn(move || it.reply()));
    let readers: Vec<_> = readers.collect();
    wait::until("every subscriber has a message", || {
        query(hosts[0], "PUBLISH news hello").expect("the server replies");
        readers.iter().all(JoinHandle::is_finished).then_some(())
    });
    for reader in readers {
        let message = reader.join().expect("the reader does not panic").expect("a message arrives");
        assert_eq!(text(&message.as_slice().expect("a message is an array")[2]), "hello");
    }
}

#[test]
fn cluster_survives_host_crash() {
    let count = SHARDS as u16;
    let ports = [free_port_range(count), free_port_range(count)];
    let slow_elections = ["--cluster-node-timeout", "2000"];
    let host = |number| Node::prepare_host(number, ports, count, &slow_elections);
    let mut hosts: Vec<Node> = (1..=HOSTS as u8).map(host).collect();
    hosts.iter_mut().for_each(Node::restart);
    let addresses: Vec<SocketAddr> = hosts.iter().map(Node::address).collect();
    for host in &addresses {
        let last = SocketAddr::new(host.ip(), host.port() + count - 1);
        wait::until("the host's last node responds", || is_alive(last).then_some(()));
    }
    let names: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    cli(&[&["create", "--yes"], &names[..]].concat()).success();

    let shards = wait::until("all nodes are healthy", || {
        let shards = hosts_of_shards(addresses[0]);
        shards.iter().all(|hosts| hosts.len() == HOSTS).then_some(shards)
    });
    assert_eq!(shards.len(), SHARDS);
    for shard in &shards {
        let hosts: BTreeSet<&String> = shard.iter().collect();
        assert_eq!(hosts.len(), HOSTS, "a shard has several nodes on one host: {shard:?}");
    }
    let leaders: BTreeSet<&String> = shards.iter().map(|shard| &shard[0]).collect();
    assert_eq!(leaders.len(), HOSTS, "leaders are not spread: {shards:?}");

    let writer = Writer::start_at(addresses.clone(), "a host dies", PAUSE);
    hosts[1].kill();
    writer.wait_for_rounds(2);
    hosts[1].restart();
    wait::until("the cluster is healthy", || {
        (cli(&["check", names[0]]).code == Some(0)).then_some(())
    });
    wait::until("every host has a leader again", || {
        let shards = hosts_of_shards(addresses[0]);
        let leaders: BTreeSet<&String> = shards.iter().map(|shard| &shard[0]).collect();
        (leaders.len() == HOSTS).then_some(())
    });
    writer.wait_for_rounds(1);
    assert_messages_reach_every_node(&addresses);
    // Each process has a control and a pub/sub connection to each, and log replication has its own.
    let connections_max = 2 * HOSTS * HOSTS + SHARDS * HOSTS * (HOSTS - 1) + 2 * SHARDS * HOSTS;
    wait::until("the hosts share their connections", || {
        (count_connections(ports[1]..ports[1] + count) <= connections_max).then_some(())
    });
    writer.finish().assert_present_via(connect_to(&addresses));
    let status = hosts[0].terminate().expect("failed to send SIGTERM");
    assert!(status.success(), "{status}");
}

/// Pings still succeed, because they use an established, shared connection.
#[test]
fn check_reports_the_closed_bus_port_of_one_node_on_a_host() {
    let [port, bus_port, announced] = [(); 3].map(|()| free_port_range(2));
    let proxies = [0, 1].map(|node| {
        Proxy::start(announced + node, SocketAddr::from(([127, 0, 0, 1], bus_port + node)))
    });
    let arguments = ["--cluster-announce-bus-port", &announced.to_string()];
    let mut hosts = [(1, &arguments[..]), (2, &[])]
        .map(|(host, arguments)| Node::prepare_host(host, [port, bus_port], 2, arguments));
    for host in &mut hosts {
        host.restart();
        let second = SocketAddr::new(host.address().ip(), port + 1);
        wait::until("the second node responds", || is_alive(second).then_some(()));
    }
    let [first, second] = hosts.each_ref().map(|host| host.address().to_string());
    cli(&["create", "--yes", "--replicas", "0", &first, &second]).success();

    proxies[1].stop_listening();
    let finding = format!("the cluster bus at 127.0.0.1:{} is unreachable", announced + 1);
    wait::until("check reports the port", || {
        cli(&["check", &first]).stdout.contains(&finding).then_some(())
    });
}

#[test]
fn removed_node_fails_the_readiness_of_its_host_only_if_it_is_the_first() {
    for (removed, status) in [(0, "HTTP/1.1 503"), (1, "HTTP/1.1 200")] {
        let [port, bus_port, standalone_port, admin_port] = [2, 2, 2, 1].map(free_port_range);
        let [standalone, admin] = [standalone_port, admin_port].map(|port| port.to_string());
        let arguments = ["--standalone-port", &standalone, "--admin-port", &admin];
        let mut host = Node::prepare_host(1, [port, bus_port], 2, &arguments);
        host.restart();
        let nodes = [port, port + 1].map(|port| SocketAddr::new(host.address().ip(), port));
        wait::until("the second node responds", || is_alive(nodes[1]).then_some(()));
        let names = nodes.map(|node| node.to_string());
        cli(&["create", "--yes", "--replicas", "0", &names[0], &names[1]]).success();
        cli(&["remove-shard", "--yes", &names[removed], "--node", &names[1 - removed]]).success();
        for path in ["/readyz", "/readyz/standalone"] {
            let response = wait::until("one node is removed and the other is ready", || {
                Some(http::get(admin_port, path, ""))
                    .filter(|it| it.contains(": was removed") && it.contains(": ready"))
            });
            assert!(response.starts_with(status), "{path}: {response}");
        }
    }
}

/// Starts one host with two shards, and restarts it without the directory of its second node.
fn host_with_an_emptied_node() -> (Node, [SocketAddr; 2]) {
    let [port, bus_port] = [2, 2].map(free_port_range);
    let arguments = ["--cluster-require-join", "yes"];
    let mut host = Node::prepare_host(1, [port, bus_port], 2, &arguments);
    let nodes = [port, port + 1].map(|port| SocketAddr::new(host.address().ip(), port));
    host.restart();
    wait::until("the second node responds", || is_alive(nodes[1]).then_some(()));
    cli(&["create", "--yes", "--replicas", "0", &nodes[0].to_string()]).success();
    host.kill();
    std::fs::remove_dir_all(host.data_dir().join("node-2")).expect("the directory exists");
    host.restart();
    wait::until("the second node responds", || is_alive(nodes[1]).then_some(()));
    (host, nodes)
}

#[test]
fn recovery_skips_the_empty_node_of_a_host_and_can_reuse_it() {
    let (_host, nodes) = host_with_an_emptied_node();
    let [survivor, empty] = nodes.map(|node| node.to_string());
    cli(&["recover", "--yes", &survivor, "--empty", "--new-shard", &empty]).success();
    wait::until("both shards serve", || {
        cli(&["check", &survivor]).stdout.starts_with("ok: 2 shards").then_some(())
    });
}

#[test]
fn recovery_gives_up_the_stopped_node_of_a_host_only_on_request() {
    let (_host, nodes) = host_with_an_emptied_node();
    query(nodes[1], "SHUTDOWN").expect_err("SHUTDOWN closes the connection");
    wait::until("the node has stopped", || (!is_alive(nodes[1])).then_some(()));
    let recover = ["recover", "--yes", &nodes[0].to_string(), "--empty"];
    let refused = cli(&recover);
    assert!(refused.stderr.contains("pass --only-named"), "{}", refused.stderr);
    cli(&[&recover[..], &["--only-named"]].concat()).success();
}

#[test]
fn added_node_does_not_take_its_host_out_of_the_load_balancer() {
    let [port, bus_port, standalone_port, admin_port] = [2, 2, 2, 1].map(free_port_range);
    let [standalone, admin] = [standalone_port, admin_port].map(|port| port.to_string());
    let ports = ["--standalone-port", &standalone, "--admin-port", &admin];
    let arguments = [&["--cluster-require-join", "yes"], &ports[..]].concat();
    let mut host = Node::prepare_host(1, [port, bus_port], 1, &arguments);
    host.restart();
    let probe = |first: &str| {
        wait::until("the probe reports the nodes", || {
            Some(http::get(admin_port, "/readyz/standalone", ""))
                .filter(|it| it.contains(&format!("{port}: {first}")) && it.contains("not joined"))
        })
    };
    assert!(probe("has not joined").starts_with("HTTP/1.1 503"));
    cli(&["create", "--yes", "--replicas", "0", &host.address().to_string()]).success();
    host.kill();
    host.set_arguments(&[&["--nodes", "2"], &arguments[..]].concat());
    host.restart();
    let response = probe("ready");
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
fn failed_node_does_not_affect_others_on_host() {
    let ports = [free_port_range(2), free_port_range(2)];
    let mut host = Node::prepare_host(1, ports, 2, &[]);
    let first = host.address();
    let second = SocketAddr::new(first.ip(), first.port() + 1);
    let port_blocker = TcpListener::bind(second).expect("the port is free");
    host.restart();
    host.wait_for_log(&format!("node is down port={}", second.port()));
    assert!(is_alive(first));
    drop(port_blocker);
    wait::until("the node is restarted", || is_alive(second).then_some(()));

    let info = text(&query(second, "INFO server").expect("the server replies"));
    let ports_line = format!("quoris_host_ports:{}-{}\r\n", first.port(), second.port());
    assert!(info.contains(&ports_line), "{info}");
    assert_eq!(text(&query(first, "SET here only").expect("the server replies")), "OK");
    assert!(
        query(second, "GET here").expect("the server replies").is_null(),
        "the nodes share no data"
    );

    // SHUTDOWN stops only the node that receives it.
    query(first, "SHUTDOWN").expect_err("SHUTDOWN closes the connection");
    wait::until("the node has stopped", || (!is_alive(first)).then_some(()));
    assert!(is_alive(second));
    let status = host.terminate().expect("failed to send SIGTERM");
    assert!(status.success(), "{status}");
    host.wait_for_log(&format!("node{{port={}}}: ", second.port()));
}
