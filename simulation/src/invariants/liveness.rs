//! Liveness checker. Once all faults are healed, the cluster recovers without an operator: every
//! node reports healthy Raft groups, and every shard acknowledges a write.
//!
//! The checks wait indefinitely. The caller sets the time limit.
//!
//! Source: the liveness mode of `TigerBeetle`'s simulator, described in "Simulation Testing For
//! Liveness", 2023.

use std::time::Duration;

use quoris_resp::Reply;
use quoris_topology::health::{GroupHealth, NodeHealth};
use quoris_topology::{Slot, Topology};
use tokio::time::sleep;

use crate::client::{Client, Outcome, query};
use crate::nodes::{PORT, SeedNodes};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until `CLUSTER HEALTH` shows no problem on any node of `topology`.
pub async fn wait_until_healthy(topology: &Topology) {
    for node in topology.nodes() {
        let address = format!("{}:{PORT}", node.address().host);
        loop {
            let reply = query(&address, &["CLUSTER", "HEALTH"], REQUEST_TIMEOUT).await;
            if let Ok(Reply::Bulk(json)) = reply
                && is_healthy(&serde_json::from_slice(&json).expect("the reply is valid JSON"))
            {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_healthy(node: &NodeHealth) -> bool {
    let is_healthy = |group: &GroupHealth| {
        // Only the leader has the result of a probe.
        let reaches_all_voters =
            |reached: &Vec<String>| group.voters.iter().all(|voter| reached.contains(voter));
        group.has_quorum
            && !group.is_reconfiguring
            && group.fault.is_none()
            && group.probe.as_ref().is_none_or(reaches_all_voters)
    };
    node.unavailable.is_none()
        && node.unreachable.is_empty()
        && is_healthy(&node.shard)
        && is_healthy(&node.topology)
}

/// Waits until every shard that has slots has acknowledged a write.
pub async fn wait_until_writable(topology: &Topology, nodes: SeedNodes) {
    // The cluster port refuses colocated keys.
    let mut client =
        Client::new(nodes, 0, true).through_gateway(!topology.colocation().is_initial());
    for shard in topology.shards() {
        let is_owned = |key: &String| {
            topology
                .shard_of(Slot::of_key(key.as_bytes()))
                .is_some_and(|owner| owner.id == shard.id)
        };
        let mut keys = (0..100_000).map(|number| format!("probe:{number}"));
        let Some(key) = keys.find(is_owned) else { continue };
        // A full node accepts `DEL` too.
        while !matches!(client.request(&["DEL", &key]).await, Outcome::Reply(_)) {}
    }
}
