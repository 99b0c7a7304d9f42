//! A Raft group of several test nodes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::select_all;
use quoris_consensus::{Outcome, RaftState};
use quoris_types::{LogPosition, RaftId};

use crate::common::{ClusterSetup, Node, NodeConfig, TIMEOUT, TestAddressBook};

pub struct Cluster {
    pub configs: BTreeMap<RaftId, NodeConfig>,
    pub nodes: BTreeMap<RaftId, Node>,
    pub address_book: TestAddressBook,
}

impl Cluster {
    /// Starts `size` nodes, numbered from 1, and waits for a leader.
    pub async fn start(size: u64, setup: ClusterSetup) -> Self {
        let address_book = TestAddressBook::default();
        let configs =
            (1..=size).map(|id| (id, NodeConfig::new(id, &address_book, &setup))).collect();
        let mut cluster = Self { configs, nodes: BTreeMap::new(), address_book };
        for id in 1..=size {
            cluster.restart(id).await;
        }
        let voters: BTreeSet<_> = (1..=size).collect();
        cluster.nodes[&1].group.initialize(voters).await.unwrap();
        cluster.leader().await;
        cluster
    }

    /// Starts the node `id` from its configuration and disk, whether or not it has run before.
    pub async fn restart(&mut self, id: RaftId) {
        let node = self.configs[&id].start().await;
        self.nodes.insert(id, node);
    }

    pub async fn power_fail(&mut self, id: RaftId) {
        let node = self.nodes.remove(&id).unwrap();
        node.power_fail(&self.configs[&id]).await;
    }

    /// Waits for a leader that can serve.
    pub async fn leader(&self) -> &Node {
        let ready = self.nodes.values().map(|node| {
            let mut receiver = node.group.watch();
            Box::pin(async move {
                let ready = |state: &RaftState| state.is_ready_leader && state.fault.is_none();
                // A stopped node never becomes the leader.
                if receiver.wait_for(ready).await.is_err() {
                    std::future::pending::<()>().await;
                }
                node
            })
        });
        let ready = tokio::time::timeout(TIMEOUT, select_all(ready)).await;
        ready.expect("a leader is elected").0
    }

    /// Writes as a client that follows redirects would.
    pub async fn write(&self, payload: impl Into<Bytes>) -> LogPosition {
        let payload = payload.into();
        loop {
            match self.leader().await.propose(payload.clone()).await {
                Ok(position) => return position,
                Err(Outcome::NotAppended { .. }) => tokio::task::yield_now().await,
                Err(Outcome::Unknown) => {
                    panic!("unexpected unknown outcome: no node was killed during this write")
                }
            }
        }
    }

    pub async fn write_many(&self, prefix: &str, count: usize) {
        for n in 0..count {
            self.write(format!("{prefix}{n}")).await;
        }
    }

    /// Waits until all running nodes hold the same `count` entries.
    pub async fn wait_for_agreement(&self, count: usize) -> Vec<Bytes> {
        let mut agreed: Option<Vec<Bytes>> = None;
        for node in self.nodes.values() {
            node.wait_for_applied(count).await;
            let entries = node.machine.borrow().entries.clone();
            assert_eq!(entries.len(), count, "node {}", node.id);
            assert_eq!(*agreed.get_or_insert_with(|| entries.clone()), entries, "node {}", node.id);
        }
        agreed.unwrap()
    }
}
