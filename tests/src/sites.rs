//! A cluster in two regions. Only the cluster bus between them is delayed.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::cluster::Cluster;
use crate::delay::Link;
use crate::node::Node;
use crate::subprocess::{ProcessOutput, cli};

pub const ROUND_TRIP: Duration = Duration::from_millis(80);

/// The nodes of one site.
#[derive(Clone, Copy)]
pub struct Layout<'a> {
    pub nodes_per_shard: usize,
    /// A wrapper command, such as `taskset -c 0`.
    pub launcher: &'a [&'a str],
}

impl Layout<'_> {
    pub const fn of(nodes_per_shard: usize) -> Self {
        Self { nodes_per_shard, launcher: &[] }
    }
}

/// The site `main` at 127.0.0.1, and the nodes for the site `dr` at 127.0.0.2. All have a standalone
/// port.
pub struct Sites {
    pub main: Cluster,
    pub dr: Vec<Node>,
    pub link: Link,
}

impl Sites {
    /// Creates the cluster. The nodes of the second site stay empty until [`Self::add_standby`].
    pub fn start(shards: usize, [main, dr]: [Layout<'_>; 2], arguments: &[&str]) -> Self {
        let link = Link::new(ROUND_TRIP);
        let start_site = |site: u8, layout: Layout<'_>| -> Vec<Node> {
            let start = |_| start_node(site, layout.launcher, arguments, &link);
            (0..shards * layout.nodes_per_shard).map(start).collect()
        };
        let (main, dr) = (start_site(1, main), start_site(2, dr));
        Self { main: Cluster::bootstrap(shards, main), dr, link }
    }

    /// Adds the site `dr`, and waits until it has caught up.
    pub fn add_standby(&self) {
        run_cli(&self.main.nodes[0], &format!("site add dr {} --yes", addresses(&self.dr)))
            .success();
    }
}

/// The client addresses of `nodes`, separated by spaces.
pub fn addresses(nodes: &[Node]) -> String {
    nodes.iter().map(|node| node.address().to_string()).collect::<Vec<_>>().join(" ")
}

/// Runs `cluster-cli` with the words of `line`, and with `node` as its `--node`.
pub fn run_cli(node: &Node, line: &str) -> ProcessOutput {
    cli(&line.split(' ').chain(["--node", &node.address().to_string()]).collect::<Vec<_>>())
}

fn start_node(site: u8, launcher: &[&str], arguments: &[&str], link: &Link) -> Node {
    let mut node = Node::prepare(&[], arguments);
    let preload = node.compile_preload(include_str!("sites.c"));
    let other_site = format!("OTHER_SITE={}", 3 - site);
    node.set_launcher(&[launcher, &["env", &preload, &other_site]].concat());
    node.set_bind(Ipv4Addr::new(127, 0, 0, site));
    node.enable_standalone_port();
    let bus = |subnet| SocketAddr::from(([127, 0, subnet, site], node.bus_port()));
    link.relay(bus(1), bus(0)).expect("the port is reserved");
    node.restart();
    node
}
