//! Role, replication and peer status for `HELLO`, `ROLE`, `INFO` and `CLUSTER`.

use quoris_consensus::GroupStatus;
use quoris_topology::format::{Link, MessageCount, PeerHealth};
use quoris_topology::{LeaderHints, NodeId, View};

use super::Cluster;

/// A follower's leader, as `ROLE` and `INFO replication` report it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Primary {
    pub host: String,
    /// The client port.
    pub port: u16,
    pub is_connected: bool,
    /// The local node's replication offset.
    pub offset: u64,
}

/// A follower of this node, as `ROLE` and `INFO replication` show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    pub id: NodeId,
    pub host: String,
    /// The client port.
    pub port: u16,
    pub is_connected: bool,
    /// The replica's last known replication offset.
    pub offset: u64,
}

impl Cluster {
    /// `mode` of `HELLO` and `redis_mode` of `INFO`.
    pub fn mode(&self) -> &'static str {
        if self.options().is_enabled { "cluster" } else { "standalone" }
    }

    /// Whether this node is the leader of its shard.
    pub fn is_leader(&self) -> bool {
        self.shard_group().is_some_and(|group| group.is_leader())
    }

    /// `role` of `HELLO`: clients know `master` and `replica`.
    pub fn role(&self) -> &'static str {
        if self.is_leader() { "master" } else { "replica" }
    }

    /// The section `Cluster` of `INFO`, without its title.
    pub fn info(&self) -> String {
        format!("cluster_enabled:{}\r\n", u8::from(self.options().is_enabled))
    }

    /// Returns the shard's leader, or `None` if that is this node or is unknown.
    pub fn primary(&self) -> Option<Primary> {
        let leader = self.leader().filter(|leader| *leader != self.bootstrap_config.node_id())?;
        let health = self.health_of(leader);
        let topology = self.topology();
        let node = topology.node(leader)?;
        Some(Primary {
            host: node.host.clone(),
            port: node.client_port(false),
            is_connected: health.is_connected,
            offset: self.offset(),
        })
    }

    /// Returns the other members of this node's shard, in join order. Offsets are exact on the
    /// leader; elsewhere they come from the last ping.
    pub fn replicas(&self) -> Vec<Replica> {
        let topology = self.topology();
        let status = self.shard_group().map(|group| group.status());
        let members =
            topology.shard_of_node(self.bootstrap_config.node_id()).map(|shard| &shard.members);
        let others =
            members.into_iter().flatten().filter(|node| **node != self.bootstrap_config.node_id());
        let replicas = others.filter_map(|id| {
            let node = topology.node(*id)?;
            let health = self.health_of(*id);
            Some(Replica {
                id: *id,
                host: node.host.clone(),
                port: node.client_port(false),
                is_connected: health.is_connected,
                offset: replicated_offset(status.as_ref(), *id).unwrap_or(health.offset),
            })
        });
        replicas.collect()
    }

    /// Returns the leader of this node's shard, if known.
    pub fn leader(&self) -> Option<NodeId> {
        if self.is_leader() {
            return Some(self.bootstrap_config.node_id());
        }
        let topology = self.topology();
        let shard = topology.shard_of_node(self.bootstrap_config.node_id())?;
        self.hints.borrow().leader_of(shard)
    }

    /// Returns the local failure detector's view of a node.
    pub fn health_of(&self, node: NodeId) -> PeerHealth {
        let now = self.now();
        if node == self.bootstrap_config.node_id() {
            return PeerHealth {
                is_connected: true,
                offset: self.advertised_offset(),
                ..PeerHealth::default()
            };
        }
        self.health.borrow().health(node, now.at, self.timing().failure_timeout())
    }

    /// Returns the bus connections that carry pings, for `CLUSTER LINKS`.
    pub fn links(&self) -> Vec<Link> {
        self.health.borrow().links()
    }

    /// Returns the ping and pong counters, for `CLUSTER INFO`.
    pub fn message_counts(&self) -> [MessageCount; 2] {
        self.health.borrow().message_counts()
    }

    /// Asks the leader of this node's shard to make this node the leader.
    ///
    /// # Errors
    /// Returns an error if the leader is unreachable or rejects the request.
    pub async fn request_leadership(&self, leader: NodeId) -> std::io::Result<()> {
        let (cluster_id, group) = (self.cluster_id(), self.bootstrap_config.shard_group());
        self.peers()
            .request_leader_transfer(leader.raft_id(), &cluster_id, &group, self.raft_id())
            .await
    }

    /// Starts an election in this node's shard. The shard must have lost its leader.
    pub async fn campaign(&self) {
        if let Some(group) = self.shard_group() {
            group.campaign().await;
        }
    }

    /// Calls `render` with the topology as presented to TLS or plaintext clients.
    pub fn with_view<R>(&self, tls: bool, render: impl FnOnce(&View<'_>) -> R) -> R {
        let topology = &if self.awaits_join() {
            self.topology_without_slots().into()
        } else {
            self.topology()
        };
        let hints: &LeaderHints = &self.hints.borrow();
        render(&View {
            topology,
            hints,
            myself: self.bootstrap_config.node_id(),
            preferred: self.options().preferred_endpoint,
            tls,
            health: &|node| self.health_of(node),
        })
    }
}

fn replicated_offset(status: Option<&GroupStatus>, node: NodeId) -> Option<u64> {
    let matched = status?.replicated.get(&node.raft_id())?;
    Some(matched.map_or(0, |position| position.index + 1))
}
