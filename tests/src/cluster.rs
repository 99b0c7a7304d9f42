//! A cluster of node processes.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::process::Command;
use std::time::{Duration, Instant};

use quoris_resp::Reply;

use crate::client::{RespConnection, query, text};
use crate::node::Node;
use crate::subprocess::run_command;
use crate::{binaries, wait};

/// A cluster bootstrapped with `cluster-cli create`.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes, in the order in which they were passed to `create`.
    pub nodes: Vec<Node>,
    shards: usize,
}

impl Cluster {
    /// Starts the nodes and bootstraps the cluster.
    pub fn start(shards: usize, nodes_per_shard: usize, arguments: &[&str]) -> Cluster {
        let nodes = (0..shards * nodes_per_shard).map(|_| Node::start(arguments)).collect();
        Cluster::bootstrap(shards, nodes)
    }

    /// Starts one shard whose nodes have a standalone port.
    pub fn start_gateways(nodes: usize, arguments: &[&str]) -> Cluster {
        Cluster::bootstrap(1, (0..nodes).map(|_| Node::start_gateway(arguments)).collect())
    }

    /// Bootstraps a cluster from running, empty nodes.
    pub fn bootstrap(shards: usize, nodes: Vec<Node>) -> Cluster {
        let nodes_per_shard = nodes.len() / shards;
        let cluster = Cluster { nodes, shards };
        let mut create = Command::new(binaries::cli());
        create.args(["create", "--yes", "--replicas", &(nodes_per_shard - 1).to_string()]);
        create.args(cluster.addresses().iter().map(SocketAddr::to_string));
        run_command(create, "").success();
        cluster.wait_until_healthy();
        cluster
    }

    /// Raises `databases` in the shard whose only node is `index`, which `create` would refuse.
    pub fn restart_with_databases(&mut self, index: usize, arguments: &[&str], count: u16) {
        let node = &mut self.nodes[index];
        node.kill();
        node.set_arguments(&[arguments, &["--databases", &count.to_string()]].concat());
        node.restart();
        wait::until("the shard has the databases", || {
            query(node.address(), &format!("SELECT {}", count - 1))
                .ok()
                .filter(|it| text(it) == "OK")
        });
        self.wait_until_healthy();
    }

    /// Wraps nodes that already form a cluster. A single standalone node counts as one.
    pub fn from_nodes(shards: usize, nodes: Vec<Node>) -> Cluster {
        Cluster { nodes, shards }
    }

    /// Adds an empty node and waits until it is a full member. `placement` holds the trailing
    /// arguments of `CLUSTER INVITE`.
    pub fn join(&mut self, node: Node, placement: &str) {
        self.invite(node, placement);
        self.wait_until_healthy();
    }

    /// Like [`Self::join`], without waiting.
    pub fn invite(&mut self, node: Node, placement: &str) {
        self.invite_at("127.0.0.1", node, placement);
    }

    /// Like [`Self::invite`], announcing the node at `host`.
    pub fn invite_at(&mut self, host: &str, node: Node, placement: &str) {
        let id = text(&query(node.address(), "CLUSTER MYID").expect("the server replies"));
        let (port, bus_port) = (node.address().port(), node.bus_port());
        let invite = format!("CLUSTER INVITE {id} {host} {port} {bus_port} {placement}");
        let inviter = self.nodes.iter().find(|node| node.pid().is_some());
        let inviter = inviter.expect("a node is running").address();
        let invitation = wait::until("the shard has elected its first leader", || {
            let reply = query(inviter, invite.trim_end()).expect("the server replies");
            (!text(&reply).contains("[ShardNotBootstrapped]")).then_some(reply)
        });
        assert_eq!(invitation.as_error(), None);
        let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
        let reply =
            conn.call(&["CLUSTER", "FORM", &text(&invitation)]).expect("the server replies");
        assert_eq!(text(&reply), "OK");
        self.shards += usize::from(placement.contains("NEWSHARD"));
        self.nodes.push(node);
    }

    /// Removes a node, by sending `CLUSTER FORGET` to another one.
    ///
    /// # Errors
    /// Returns the error reply or I/O error if the node was not removed.
    pub fn forget(&mut self, index: usize) -> Result<Node, String> {
        let id = std::fs::read_to_string(self.nodes[index].data_dir().join("node.id"));
        let id = id.expect("failed to read node.id");
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != index);
        let other = others.map(|(_, node)| node).find(|node| node.pid().is_some());
        let other = other.expect("another node is running").address();
        match query(other, &format!("CLUSTER FORGET {}", &id[..40])) {
            Ok(reply) if text(&reply) == "OK" => Ok(self.nodes.remove(index)),
            Ok(reply) => Err(text(&reply)),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the client addresses of the nodes.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(Node::address).collect()
    }

    /// Waits until every running node reports `cluster_state:ok`, every shard has a leader, and all
    /// running nodes agree on the leaders.
    pub fn wait_until_healthy(&self) {
        for node in self.nodes.iter().filter(|node| node.pid().is_some()) {
            wait::until("cluster_state is ok", || {
                let info = text(&query(node.address(), "CLUSTER INFO").ok()?);
                info.contains("cluster_state:ok").then_some(())
            });
        }
        wait::until("every shard has a leader", || {
            (self.leaders().len() == self.shards).then_some(())
        });
        wait::until("all nodes agree on the leaders", || self.views_agree().then_some(()));
    }

    /// Returns whether every running node reports the actual leaders and exactly the running nodes,
    /// with none loading.
    fn views_agree(&self) -> bool {
        let mut leaders: Vec<_> = self.leaders().iter().map(|index| self.port(*index)).collect();
        let mut running: Vec<_> = (0..self.nodes.len())
            .filter(|index| self.nodes[*index].pid().is_some())
            .map(|index| self.port(index))
            .collect();
        leaders.sort_unstable();
        running.sort_unstable();
        self.nodes.iter().filter(|node| node.pid().is_some()).all(|node| {
            let slot_ranges = slot_ranges_of(node.address());
            let mut leader_ports: Vec<_> = slot_ranges.iter().map(|(_, ports)| ports[0]).collect();
            let mut member_ports: Vec<_> =
                slot_ranges.into_iter().flat_map(|(_, ports)| ports).collect();
            // A shard may have several ranges.
            for ports in [&mut leader_ports, &mut member_ports] {
                ports.sort_unstable();
                ports.dedup();
            }
            let shards = query(node.address(), "CLUSTER SHARDS").map(|reply| format!("{reply:?}"));
            let loading = format!("{:?}", Reply::Bulk(b"loading".to_vec()));
            leader_ports == leaders
                && member_ports == running
                && shards.is_ok_and(|it| !it.contains(&loading))
        })
    }

    fn port(&self, node: usize) -> i64 {
        self.nodes[node].address().port().into()
    }

    /// Returns the indexes of the current shard leaders.
    pub fn leaders(&self) -> Vec<usize> {
        let is_leader = |node: &Node| {
            let role = query(node.address(), "ROLE").ok();
            matches!(role, Some(Reply::Array(parts)) if text(&parts[0]) == "master")
        };
        (0..self.nodes.len()).filter(|index| is_leader(&self.nodes[*index])).collect()
    }

    /// Waits until a node serves `key` and returns its index.
    pub fn leader_of(&self, key: &str) -> usize {
        wait::until("the key's shard has a leader", || {
            (0..self.nodes.len()).find(|index| {
                let reply = query(self.nodes[*index].address(), &format!("GET {key}"));
                matches!(reply, Ok(Reply::Null | Reply::Bulk(_)))
            })
        })
    }
    /// Returns the members of the shard of `key` according to its leader, leader first.
    pub fn members_of(&self, key: &str) -> Vec<usize> {
        let leader = self.nodes[self.leader_of(key)].address();
        let slot = query(leader, &format!("CLUSTER KEYSLOT {key}")).expect("the leader replies");
        let slot = slot.as_integer().expect("a slot is a number");
        let owner = slot_ranges_of(leader).into_iter().find(|(range, _)| range.contains(&slot));
        let (_, ports) = owner.expect("every slot has an owner");
        let index_of = |port: i64| {
            let has_port = |index: &usize| self.port(*index) == port;
            (0..self.nodes.len()).find(has_port).expect("the port belongs to one of the nodes")
        };
        ports.into_iter().map(index_of).collect()
    }

    /// Runs `CLUSTER VERIFY` on a cluster of one shard until `count` replicas take part and are
    /// equal.
    pub fn assert_replicas_equal(&self, count: usize) {
        wait::until("all replicas are equal", || {
            let leader = self.nodes[*self.leaders().first()?].address();
            let field = |name: &str| {
                let info = text(&query(leader, "CLUSTER INFO").ok()?);
                let line = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
                line.map(|value| value.trim().to_owned())
            };
            let before = field("cluster_verified_index");
            query(leader, "CLUSTER VERIFY").ok().filter(|reply| text(reply) == "OK")?;
            // A replica that is writing a snapshot skips the round.
            let deadline = Instant::now() + Duration::from_secs(40);
            while field("cluster_replicas_matching")? != count.to_string()
                || field("cluster_verified_index") == before
            {
                assert_eq!(field("cluster_replicas_diverged")?, "");
                assert_eq!(field("cluster_replicas_undecided")?, "");
                if Instant::now() > deadline {
                    return None;
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            Some(())
        });
    }

    /// The followers of the shard of `key`.
    pub fn followers_of(&self, key: &str) -> Vec<usize> {
        let leader = self.leader_of(key);
        self.members_of(key).into_iter().filter(|member| *member != leader).collect()
    }
}

/// Parses `CLUSTER SLOTS` into slot ranges with their nodes' ports, leader first. Returns an empty
/// list if the node is unreachable.
fn slot_ranges_of(node: SocketAddr) -> Vec<(RangeInclusive<i64>, Vec<i64>)> {
    let number = |reply: &Reply| reply.as_integer().expect("slots and ports are numbers");
    let port =
        |member: &Reply| number(&member.as_slice().expect("a member has an address and a port")[1]);
    let Ok(reply) = query(node, "CLUSTER SLOTS") else { return Vec::new() };
    let entries = reply.as_slice().unwrap_or_default().iter().filter_map(Reply::as_slice);
    entries
        .map(|entry| (number(&entry[0])..=number(&entry[1]), entry[2..].iter().map(port).collect()))
        .collect()
}
