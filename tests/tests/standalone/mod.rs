//! End-to-end tests of the standalone port.

mod acl;
mod client_suites;
mod cluster_cli;
mod colocation;
mod command_matrix;
mod commands;
mod containment;
mod copies;
mod directives;
mod documents;
mod exactly_once;
mod feeds;
mod forwarding;
mod frameworks;
mod gathering;
mod gray_failures;
mod hotkeys;
mod jobs;
mod large_inputs;
mod large_values;
mod latency;
mod memory;
mod merging;
mod moves;
mod outages;
mod pipelines;
mod pops;
mod pubsub;
mod scope;
mod search;
mod search_options;
mod search_upkeep;
mod sentinel;
mod settings;
mod shards;
mod sites;
mod slow_commands;
mod spread;
mod transactions;
mod undeclared;

use std::net::SocketAddr;

use quoris_tests::client::{RespConnection, describe, info, wait_for_field};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::proxy::Proxy;
use quoris_tests::wait;

/// The long timeouts avoid spurious elections and errors on a loaded machine.
const ARGUMENTS: [&str; 6] =
    ["--cluster-node-timeout", "2000", "--standalone-timeout", "100000", "--appendfsync", "no"];

/// Waits until every node has a session with the leader of every shard.
fn wait_for_gateways(cluster: &Cluster) {
    for address in cluster.addresses() {
        let is_connected = || info(address, "quoris_forwarding_connected") == Some(1);
        wait::until("the gateway reaches every shard", || is_connected().then_some(()));
    }
}

/// One shard of three nodes, whose cluster bus is reached through proxies.
struct Shard {
    cluster: Cluster,
    proxies: Vec<Proxy>,
    /// The first leader, and one of its followers.
    leader: usize,
    gateway: usize,
}

impl Shard {
    fn start(arguments: &[&str]) -> Shard {
        Shard::start_with_launcher(&[], arguments)
    }

    fn start_with_launcher(launcher: &[&str], arguments: &[&str]) -> Shard {
        let start_node = |_| {
            let port = free_port();
            // A proxy must be able to read the requests.
            let announced =
                ["--cluster-announce-bus-port", &port.to_string(), "--tls-cluster", "no"];
            let arguments = [&ARGUMENTS[..], &announced, arguments].concat();
            let mut node = Node::prepare(launcher, &arguments);
            node.enable_standalone_port();
            node.restart();
            (Proxy::start(port, SocketAddr::new(node.address().ip(), node.bus_port())), node)
        };
        let (proxies, nodes) = (0..3).map(start_node).unzip();
        let cluster = Cluster::bootstrap(1, nodes);
        wait_for_gateways(&cluster);
        let members = cluster.members_of("key");
        let shard = Shard { cluster, proxies, leader: members[0], gateway: members[1] };
        shard.proxies[shard.leader].enable_muting();
        shard
    }

    /// Connects to the standalone port of the follower.
    fn connect(&self) -> Client {
        self.connect_to(self.gateway)
    }

    fn connect_to(&self, node: usize) -> Client {
        Client::connect(self.cluster.nodes[node].standalone_address())
    }

    /// Connects to the cluster port of the first leader.
    fn connect_to_leader(&self) -> Client {
        Client::connect(self.cluster.nodes[self.leader].address())
    }

    fn kill_leader(&mut self) {
        self.cluster.nodes[self.leader].kill();
    }

    /// A numeric `INFO` field of the follower.
    fn field(&self, name: &str) -> u64 {
        info(self.cluster.nodes[self.gateway].address(), name).expect("the field exists")
    }

    fn assert_one_request_recovered(&self) {
        assert_eq!(self.field("quoris_forwarding_recovered_requests"), 1);
    }

    fn wait_for_field(&self, name: &str, value: u64) {
        wait_for_field(self.cluster.nodes[self.gateway].address(), name, value);
    }
}

/// A client that never retries. Its requests are inline commands separated by `;`.
struct Client(RespConnection);

impl Client {
    fn connect(address: SocketAddr) -> Client {
        Client(RespConnection::connect(address).expect("failed to connect"))
    }

    /// Sends the commands as one pipeline.
    fn send(&mut self, commands: &str) {
        let lines = format!("{}\r\n", commands.replace("; ", "\r\n"));
        self.0.send(lines.as_bytes()).expect("failed to send");
    }

    /// Reads `count` replies, and joins them with `;`.
    fn read(&mut self, count: usize) -> String {
        let replies = (0..count).map(|_| describe(&self.0.reply().expect("the server replies")));
        replies.collect::<Vec<_>>().join("; ")
    }

    fn call(&mut self, commands: &str) -> String {
        self.send(commands);
        self.read(commands.split("; ").count())
    }

    /// Repeats `command` until its reply is `expected`.
    fn wait_for(&mut self, command: &str, expected: &str) {
        let condition = format!("{command} returns {expected}");
        wait::until(&condition, || (self.call(command) == expected).then_some(()));
    }

    /// Repeats an `ACL SETUSER` or `ACL DELUSER` until it is committed. It times out if a stopped
    /// node leads the topology group and the election takes several rounds.
    fn revoke(&mut self, command: &str) {
        wait::until(command, || matches!(&*self.call(command), "OK" | "0" | "1").then_some(()));
    }

    fn assert_closed(&mut self) {
        let error = self.0.reply().expect_err("the connection is closed");
        let is_timeout =
            matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut);
        assert!(!is_timeout, "the connection is still open");
    }
}
