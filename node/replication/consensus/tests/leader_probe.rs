//! Measures failover time after a leader crash. Time is simulated and advances only while all tasks
//! are idle.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quoris_bus::Timing;
use quoris_env::Transport;
use quoris_types::RaftId;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;

use crate::common::{
    ClusterSetup, Node, NodeConfig, RecordingMachine, TestAddressBook, run_in_simulated_time,
};

/// An in-memory network with one port per node. A closed port refuses connections.
#[derive(Clone, Default)]
struct MemoryNetwork {
    listeners: Arc<Mutex<BTreeMap<SocketAddr, UnboundedSender<DuplexStream>>>>,
    /// An address at which new connections get no answer before this time.
    outage: Arc<Mutex<Option<(SocketAddr, Instant)>>>,
}

/// The state of the port of a failed leader.
#[derive(Clone, Copy, Debug)]
enum Port {
    Closed,
    /// It accepts connections, like that of a stalled process.
    Open,
    /// It drops connections for this long, and is then open.
    Silent(Duration),
}

impl Transport for MemoryNetwork {
    type Stream = DuplexStream;
    type Listener = UnboundedReceiver<DuplexStream>;

    async fn connect(&self, address: &str) -> io::Result<DuplexStream> {
        let address: SocketAddr = address.parse().expect("the address is an IP address and a port");
        if self.outage.lock().unwrap().is_some_and(|it| it.0 == address && Instant::now() < it.1) {
            return std::future::pending().await;
        }
        let (client, server) = tokio::io::duplex(1 << 20);
        let listener = self.listeners.lock().unwrap().get(&address).cloned();
        let is_accepted = listener.is_some_and(|listener| listener.send(server).is_ok());
        is_accepted.then_some(client).ok_or(io::ErrorKind::ConnectionRefused.into())
    }

    async fn bind(&self, address: SocketAddr) -> io::Result<Self::Listener> {
        let (sender, listener) = unbounded_channel();
        self.listeners.lock().unwrap().insert(address, sender);
        Ok(listener)
    }

    async fn accept(listener: &mut Self::Listener) -> io::Result<(DuplexStream, SocketAddr)> {
        match listener.recv().await {
            Some(stream) => Ok((stream, ([127, 0, 0, 1], 1).into())),
            None => std::future::pending().await,
        }
    }
}

struct Cluster {
    network: MemoryNetwork,
    configs: BTreeMap<RaftId, NodeConfig>,
    nodes: BTreeMap<RaftId, Node>,
}

impl Cluster {
    async fn start() -> Cluster {
        let (address_book, setup) = (TestAddressBook::default(), ClusterSetup::default());
        let configs: BTreeMap<_, _> =
            (1..=3).map(|id| (id, NodeConfig::new(id, &address_book, &setup))).collect();
        let mut cluster =
            Cluster { network: MemoryNetwork::default(), configs, nodes: BTreeMap::new() };
        for id in 1..=3 {
            let address = ([127, 0, 0, 1], 1000 + id as u16).into();
            address_book.0.lock().unwrap().insert(id, address);
            cluster.start_node(id).await;
        }
        cluster.nodes[&1].group.initialize(BTreeSet::from([1, 2, 3])).await.unwrap();
        cluster
    }

    fn address(&self, id: RaftId) -> SocketAddr {
        self.configs[&id].address_book.0.lock().unwrap()[&id]
    }

    async fn start_node(&mut self, id: RaftId) {
        let listener = self.network.bind(self.address(id)).await.unwrap();
        let start = self.configs[&id].start_with_transport(
            &self.network,
            listener,
            RecordingMachine::default(),
        );
        let node = start.await;
        self.nodes.insert(id, node);
    }

    async fn leader(&self) -> RaftId {
        loop {
            let mut nodes = self.nodes.values();
            if let Some(node) = nodes.find(|node| node.group.watch().borrow().is_ready_leader) {
                return node.id;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Kills the leader of an idle group and returns the time until another is ready.
    async fn measure_failover(&mut self, port: Port) -> Duration {
        let leader = self.leader().await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(self.leader().await, leader, "no election happens while the leader is alive");
        let node = self.nodes.remove(&leader).unwrap();
        let started_at = Instant::now();
        node.power_fail(&self.configs[&leader]).await;
        let listener_on_port = self.network.bind(self.address(leader)).await.unwrap();
        let listener_on_port = (!matches!(port, Port::Closed)).then_some(listener_on_port);
        if let Port::Silent(duration) = port {
            *self.network.outage.lock().unwrap() =
                Some((self.address(leader), started_at + duration));
        }
        self.leader().await;
        let outage = started_at.elapsed();
        drop(listener_on_port);
        self.start_node(leader).await;
        outage
    }
}

#[test]
fn a_closed_port_or_a_lost_host_shortens_failover_to_the_lease() {
    run_in_simulated_time(async {
        let mut cluster = Cluster::start().await;
        let Timing { heartbeat, election_min, election_max } = Timing::default();
        // The lease began with the last heartbeat.
        let lease = election_max.saturating_sub(heartbeat * 3 / 2);
        for _ in 0..3 {
            for port in [Port::Closed, Port::Silent(election_max * 2)] {
                let outage = cluster.measure_failover(port).await;
                assert!(outage >= lease, "{port:?}: elected before the lease expired: {outage:?}");
                assert!(outage < election_max + heartbeat / 2, "{port:?}: {outage:?}");
            }
            for port in [Port::Open, Port::Silent(election_min)] {
                let outage = cluster.measure_failover(port).await;
                assert!(outage >= lease + election_min, "{port:?}: elected early: {outage:?}");
            }
        }
    });
}
