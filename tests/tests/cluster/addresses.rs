//! Address changes: the cluster converges as long as some node keeps its address.
//!
//! Nodes bind to different loopback addresses. Their outgoing connections come from 127.0.0.1, so a
//! node's source address always differs from the one it listens on.

use std::net::Ipv4Addr;

use quoris_tests::client::{RespConnection, info, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::seeds;
use quoris_tests::wait;

use super::call_leader;

const TIMEOUT_ARGS: [&str; 2] = ["--cluster-node-timeout", "1000"];

/// Where a node listens, and what it announces.
#[derive(Clone, Copy, Debug)]
struct Location {
    /// The last byte of its loopback address.
    host: u8,
    /// The client port and the bus port.
    ports: [u16; 2],
    announces_ip: bool,
    announces_hostname: bool,
}

impl Location {
    fn new(host: u8, announces_ip: bool) -> Self {
        Self { host, ports: [free_port(), free_port()], announces_ip, announces_hostname: false }
    }

    fn ip(self) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, 0, self.host)
    }

    fn hostname(self) -> Option<String> {
        self.announces_hostname.then(|| format!("host-{}.example", self.host))
    }

    fn start(self, node: &mut Node) {
        let (ip, hostname) = (self.ip().to_string(), self.hostname());
        let mut arguments = TIMEOUT_ARGS.to_vec();
        if self.announces_ip {
            arguments.extend(["--cluster-announce-ip", &ip]);
        }
        if let Some(hostname) = &hostname {
            arguments.extend(["--cluster-announce-hostname", hostname]);
        }
        node.set_arguments(&arguments);
        node.set_bind(self.ip());
        node.set_ports(self.ports);
        node.restart();
    }

    fn start_new(self) -> Node {
        let mut node = Node::prepare(&[], &[]);
        self.start(&mut node);
        node
    }
}

/// One shard of three nodes.
struct Shard {
    cluster: Cluster,
    locations: [Location; 3],
    /// The number of writes so far, which makes each written value unique.
    writes: u64,
}

impl Shard {
    fn start(announces_ip: bool) -> Self {
        let locations = [2, 3, 4].map(|host| Location::new(host, announces_ip));
        let cluster = Cluster::bootstrap(1, locations.map(Location::start_new).into());
        Self { cluster, locations, writes: 0 }
    }

    /// Kills all the given nodes, then starts them at their new locations.
    fn relocate(&mut self, moves: &[(usize, Location)]) {
        for (index, _) in moves {
            self.cluster.nodes[*index].kill();
        }
        for (index, location) in moves {
            location.start(&mut self.cluster.nodes[*index]);
            self.locations[*index] = *location;
        }
    }

    /// Waits until every node lists every current address and has applied a new write.
    fn assert_converges(&mut self) {
        let nodes = &self.cluster.nodes;
        for (node, (other, location)) in nodes
            .iter()
            .flat_map(|node| nodes.iter().zip(self.locations).map(move |peer| (node, peer)))
        {
            let hostname = location.hostname().map(|name| format!(",{name}")).unwrap_or_default();
            let entry = format!(" {}@{}{hostname}", other.address(), other.bus_port());
            wait::until(&format!("{} lists{entry}", node.address()), || {
                text(&query(node.address(), "CLUSTER NODES").ok()?).contains(&entry).then_some(())
            });
        }
        self.writes += 1;
        let value = self.writes.to_string();
        wait::until("a write succeeds", || {
            nodes
                .iter()
                .find(|node| query_text(node.address(), &format!("SET key {value}")) == "OK")
        });
        for node in nodes {
            wait::until(&format!("{} has the write", node.address()), || {
                let mut conn = RespConnection::connect(node.address()).ok()?;
                conn.call(&["READONLY"]).ok()?;
                (text(&conn.call(&["GET", "key"]).ok()?) == value).then_some(())
            });
        }
    }
}

#[test]
fn two_of_three_nodes_restart_with_new_announced_addresses() {
    let mut shard = Shard::start(true);
    // The node that keeps its address misses a write, so one of the moved nodes must lead and find
    // the other.
    let stationary = (shard.cluster.leader_of("key") + 1) % 3;
    shard.cluster.nodes[stationary].kill();
    assert_eq!(call_leader(&shard.cluster, "key", "ACL SETUSER newer"), "OK");
    assert_eq!(call_leader(&shard.cluster, "key", "SET key newer"), "OK");
    let moves = [1, 2].map(|step| {
        let index = (stationary + step) % 3;
        (index, Location { host: 10 + step as u8, ..shard.locations[index] })
    });
    shard.relocate(&moves);
    shard.cluster.nodes[stationary].restart();
    shard.assert_converges();
}

#[test]
fn a_node_moves_to_a_new_bind_address_without_announcing_it() {
    let mut shard = Shard::start(false);
    shard.relocate(&[(1, Location { host: 11, ..shard.locations[1] })]);
    shard.assert_converges();
}

/// A shard has two voters, `old` (`nodes[3]`) and `new` (`nodes[4]`), and `old` is removed while it
/// is down. The shard can drop it only by electing a leader, which takes both nodes. So `new` must
/// still reach `old` at its announced address, although the pings of `old` come from another one.
#[test]
fn a_removed_node_is_reached_until_its_shard_has_dropped_it() {
    let mut cluster = Shard::start(true).cluster;
    let [old, new] = [5, 6].map(|host| Location::new(host, true).start_new());
    let (seed, successor) = (cluster.nodes[0].address(), new.address());
    let id = query_text(old.address(), "CLUSTER MYID");
    // In a shard without slots, a node can be removed while it is down.
    cluster.invite_at("127.0.0.5", old, "NEWSHARD");
    let shard_id = wait::until("the node has joined", || {
        let old = cluster.nodes[3].address();
        let has_joined = text(&query(old, "CLUSTER NODES").ok()?).lines().count() == 4;
        has_joined.then(|| query_text(old, "CLUSTER MYSHARDID"))
    });
    let (new_id, port, bus_port) =
        (query_text(successor, "CLUSTER MYID"), successor.port(), new.bus_port());
    let invite = format!("CLUSTER INVITE {new_id} 127.0.0.6 {port} {bus_port} SHARD {shard_id}");
    wait::until("the shard accepts members", || {
        query(seed, &invite).ok()?.as_error().is_none().then_some(())
    });
    cluster.invite_at("127.0.0.6", new, &format!("SHARD {shard_id}"));
    wait::until("both nodes are voters", || {
        (info(successor, "quoris_voters") == Some(2)).then_some(())
    });

    // `CLUSTER HEALTH` appends a log entry while `new` is down. That leaves `old` with the longer
    // log, so only it can win the next election.
    cluster.nodes[4].terminate().expect("failed to send SIGTERM");
    query(cluster.nodes[3].address(), "CLUSTER HEALTH").expect("the leader replies");
    cluster.nodes[3].kill();
    wait::until("the node is removed", || {
        (query_text(seed, &format!("CLUSTER FORGET {id}")) == "OK").then_some(())
    });
    cluster.nodes[4].restart();
    wait::until("the successor has applied the removal", || {
        (!query_text(successor, "CLUSTER NODES").contains(&id)).then_some(())
    });
    cluster.nodes[4].terminate().expect("failed to send SIGTERM");
    cluster.nodes[3..].iter_mut().for_each(Node::restart);
    wait::until("the successor is the leader and only voter", || {
        let is_leader = info(successor, "role") == Some("master".to_owned());
        (is_leader && info(successor, "quoris_voters") == Some(1)).then_some(())
    });
}

/// The environment variables `FROM` (the first seed) and `SEEDS` (their number) select the runs.
#[test]
fn random_address_changes_converge() {
    for seed in seeds::range(1, 1) {
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut shard = Shard::start(rng.bool());
        let mut hosts = 10..;
        for _ in 0..3 {
            let mut order = [0, 1, 2];
            rng.shuffle(&mut order);
            let ([stationary, a, b], before) = (order, shard.locations);
            let mut change = |index: usize, rng: &mut fastrand::Rng| {
                let host = if rng.bool() {
                    hosts.next().expect("the range is unbounded")
                } else {
                    before[index].host
                };
                let mut location = Location::new(host, rng.bool());
                location.announces_hostname = rng.bool();
                if rng.bool() {
                    location.ports = before[index].ports;
                }
                (index, location)
            };
            let mut moves = match rng.u8(0..4) {
                0 => vec![change(a, &mut rng)],
                1 => vec![change(a, &mut rng), change(b, &mut rng)],
                // Each node reuses the other's address.
                2 => vec![(a, before[b]), (b, before[a])],
                // A move that is undone while it may be half recorded.
                _ => {
                    shard.relocate(&[change(a, &mut rng)]);
                    std::thread::sleep(std::time::Duration::from_millis(rng.u64(0..400)));
                    vec![(a, before[a])]
                }
            };
            if rng.bool() {
                moves.push((stationary, before[stationary]));
            }
            println!("{moves:?}");
            shard.relocate(&moves);
            shard.assert_converges();
        }
    }
}
