//! A node that cannot do its job gives up leadership, readiness and clients.

use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::{Duration, Instant};

use quoris_tests::client::{info, query, query_text};
use quoris_tests::cluster::Cluster;
use quoris_tests::gray_faults::GrayFault;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::subprocess::cli;
use quoris_tests::{http, wait};

use super::Client;
use super::outages::{StopGuard, repeat};
use super::sentinel::{master_of, start_sentinels};

/// This is the longest node timeout that keeps the default limits for a hung disk and a missing
/// leader.
const TIMEOUTS: [&str; 4] = ["--cluster-node-timeout", "1000", "--standalone-timeout", "100000"];

/// One shard of three gateways.
struct Gateways {
    cluster: Cluster,
    admin_ports: [u16; 3],
}

impl Gateways {
    fn start(arguments: &[&str]) -> Gateways {
        let admin_ports = [(); 3].map(|()| free_port());
        let nodes = admin_ports
            .map(|port| start_node(&[&["--admin-port", &port.to_string()], arguments].concat()));
        let gateways = Gateways { cluster: Cluster::bootstrap(1, nodes.into()), admin_ports };
        (0..3).for_each(|node| gateways.wait_for_probe(node, "/readyz/standalone", ": ready"));
        gateways
    }

    fn connect(&self, node: usize) -> Client {
        Client::connect(self.cluster.nodes[node].standalone_address())
    }

    fn wait_for_probe(&self, node: usize, path: &str, text: &str) {
        wait::until(&format!("{path} answers {text:?}"), || {
            http::get(self.admin_ports[node], path, "").contains(text).then_some(())
        });
    }

    /// Waits until another node leads, without contacting `old`.
    fn wait_for_successor(&self, old: usize) {
        let is_leader = |node: &Node| info(node.address(), "role") == Some("master".to_owned());
        wait::until("another node leads", || {
            (0..3).find(|node| *node != old && is_leader(&self.cluster.nodes[*node]))
        });
    }
}

fn start_node(arguments: &[&str]) -> Node {
    let mut node = Node::prepare(&[], &[&TIMEOUTS[..], arguments].concat());
    node.enable_standalone_port();
    GrayFault::install(&mut node);
    node.restart();
    node
}

fn set_megabyte(client: &mut Client) {
    let reply = client.0.call(&["SET", "large", &"x".repeat(1 << 20)]).expect("the server replies");
    assert_eq!(reply.as_error(), None);
}

#[test]
fn leader_whose_syncs_hang_gives_up_leadership_and_clients() {
    let gateways = Gateways::start(&["--maxmemory", "40mb", "--maxmemory-policy", "allkeys-lru"]);
    let leader = gateways.cluster.leader_of("key");
    let node = &gateways.cluster.nodes[leader];
    let (mut writer, mut idle) = (gateways.connect((leader + 1) % 3), gateways.connect(leader));
    for key in 0..200 {
        assert_eq!(writer.call(&format!("SETRANGE key{key} 9999 x")), "10000");
    }
    let mut blocked = Client::connect(node.address());
    blocked.send("BLPOP queue 0");

    GrayFault::Sync.hang(node);
    (0..80).for_each(|_| set_megabyte(&mut writer));
    assert_eq!(writer.call("DBSIZE"), "201");
    let used: u64 = info(node.address(), "used_memory").expect("the field exists");
    assert!(used < 60 << 20, "the unsynced log has grown to {used} bytes");
    gateways.wait_for_successor(leader);
    assert!(blocked.read(1).starts_with("MOVED"));
    for path in ["/healthz", "/readyz", "/readyz/standalone"] {
        gateways.wait_for_probe(leader, path, "has a hung disk");
    }
    idle.assert_closed();

    GrayFault::Sync.end(node);
    for path in ["/readyz", "/readyz/standalone"] {
        gateways.wait_for_probe(leader, path, ": ready");
    }
    assert_eq!(gateways.connect(leader).call("DBSIZE"), "201");
}

#[test]
fn leader_whose_node_thread_hangs_in_a_write_is_replaced() {
    // The limit for slow commands must not be what ends the term.
    let gateways = Gateways::start(&["--engine-stall-timeout", "600000"]);
    let leader = gateways.cluster.leader_of("key");
    let mut client = gateways.connect((leader + 1) % 3);
    GrayFault::Write.hang(&gateways.cluster.nodes[leader]);
    assert_eq!(client.call("INCR counter"), "1");
    gateways.wait_for_probe(leader, "/healthz", "has a hung disk");
}

#[test]
fn sigterm_ends_a_process_whose_disk_hangs() {
    thread::scope(|scope| {
        for fault in [GrayFault::Sync, GrayFault::Write] {
            scope.spawn(move || {
                let mut gateways = Gateways::start(&[]);
                let leader = gateways.cluster.leader_of("key");
                fault.hang(&gateways.cluster.nodes[leader]);
                assert_eq!(gateways.connect((leader + 1) % 3).call("INCR counter"), "1");
                gateways.wait_for_probe(leader, "/healthz", "has a hung disk");
                let status = gateways.cluster.nodes[leader].terminate().expect("the process exits");
                assert_eq!(status.code(), Some(1));
            });
        }
    });
}

#[test]
fn follower_stops_accepting_entries_that_it_cannot_sync() {
    let gateways = Gateways::start(&["--appendfsync", "everysec"]);
    let follower = gateways.cluster.followers_of("key")[0];
    let (node, mut writer) =
        (&gateways.cluster.nodes[follower], gateways.connect((follower + 1) % 3));
    GrayFault::Sync.hang(node);
    set_megabyte(&mut writer);
    gateways.wait_for_probe(follower, "/readyz/standalone", "has a hung disk");
    (0..40).for_each(|_| set_megabyte(&mut writer));
    let files = std::fs::read_dir(node.data_dir().join("aof")).expect("the log exists");
    let bytes: u64 = files.flatten().flat_map(|file| file.metadata()).map(|it| it.len()).sum();
    assert!(bytes < 20 << 20, "the unsynced log has grown to {bytes} bytes");
}

#[test]
fn slow_disks_on_all_nodes_move_neither_leadership_nor_clients() {
    let gateways = Gateways::start(&[]);
    let (cluster, leader) = (&gateways.cluster, gateways.cluster.leader_of("key"));
    let mut client = gateways.connect((leader + 1) % 3);
    for (index, node) in cluster.nodes.iter().enumerate() {
        GrayFault::Sync
            .delay(node, Duration::from_millis(if index == leader { 3500 } else { 2500 }));
    }
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let _guard = StopGuard(&stop);
        scope.spawn(|| {
            repeat(&stop, |count| {
                assert_eq!(client.call("INCR counter"), count.to_string());
            })
        });
        let started_at = Instant::now();
        while started_at.elapsed() < Duration::from_secs(8) {
            assert_eq!(cluster.leaders(), [leader]);
            for port in gateways.admin_ports {
                let response = http::get(port, "/readyz/standalone", "");
                assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            }
            thread::sleep(Duration::from_millis(100));
        }
        cluster.nodes.iter().for_each(|node| GrayFault::Sync.end(node));
    });
}

#[test]
fn gateway_that_cannot_reach_a_leader_closes_its_clients() {
    let mut cluster = Cluster::start_gateways(3, &["--standalone-timeout", "100"]);
    let mut client = Client::connect(cluster.nodes[0].standalone_address());
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    client.assert_closed();
}

#[test]
fn removed_sentinel_master_answers_what_it_has_executed_and_closes_its_clients() {
    let (cluster, sentinels) = start_sentinels(&[]);
    let master = master_of(&cluster, sentinels[0]);
    let (node, other) = (&cluster.nodes[master], &cluster.nodes[(master + 1) % 3]);
    let [mut writer, idle, mut blocked] = [node.standalone_address(); 3].map(Client::connect);
    let mut subscribers = [node.address(), sentinels[master]].map(Client::connect);
    subscribers.iter_mut().for_each(|subscriber| drop(subscriber.call("SUBSCRIBE news")));
    blocked.send("BLPOP queue 0");
    let mut acknowledged = writer.call("INCR counter");
    let writer = thread::spawn(move || {
        while let Some(count) =
            writer.0.call(&["INCR", "counter"]).ok().and_then(|it| it.as_integer())
        {
            acknowledged = count.to_string();
        }
        acknowledged
    });
    let (name, seed) = (node.address().to_string(), other.address().to_string());
    cli(&["drain", "--yes", &name]).success();
    cli(&["remove-node", &name, "--yes", "--node", &seed]).success();
    [idle, blocked].iter_mut().chain(&mut subscribers).for_each(Client::assert_closed);
    assert!(query(sentinels[master], "SENTINEL MASTERS").is_err());
    for address in [node.address(), node.standalone_address()] {
        assert!(query_text(address, "SUBSCRIBE news").starts_with("CLUSTERDOWN"));
    }
    let expected = format!("{}; 1; 1", writer.join().expect("the writer does not panic"));
    let mut client = Client::connect(other.standalone_address());
    assert_eq!(client.call("GET counter; LPUSH queue job; LLEN queue"), expected);
}

#[test]
fn failover_and_restart_need_no_resolver() {
    let mut gateways = Gateways::start(&[]);
    let cluster = &mut gateways.cluster;
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        node.kill();
        let announced = ["--cluster-announce-ip", &format!("node{index}.test")];
        node.set_arguments(&[&TIMEOUTS[..], &announced].concat());
        node.restart();
    }
    for node in &cluster.nodes {
        wait::until("the node reaches its peers by name", || {
            let has_names =
                query_text(node.address(), "CLUSTER NODES").matches(".test:").count() == 3;
            (has_names
                && query_text(node.address(), "CLUSTER HEALTH").contains(r#""unreachable":[]"#))
            .then_some(())
        });
    }
    let leader = cluster.leader_of("key");
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    GrayFault::Resolver.delay(&cluster.nodes[first], Duration::ZERO);
    [leader, second].iter().for_each(|node| GrayFault::Resolver.hang(&cluster.nodes[*node]));
    cluster.nodes[leader].kill();
    for node in [first, second] {
        assert_eq!(gateways.connect(node).call("SET key value"), "OK");
    }
    gateways.cluster.nodes[leader].restart();
    wait::until("the restarted node forwards commands", || {
        (info(gateways.cluster.nodes[leader].address(), "quoris_forwarding_connected") == Some(1))
            .then_some(())
    });
}
