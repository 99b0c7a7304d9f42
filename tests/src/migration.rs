//! Starts and observes slot migrations.

use std::net::SocketAddr;

use quoris_resp::Reply;

use crate::client::{query, text};
use crate::cluster::Cluster;
use crate::node::Node;
use crate::wait;

fn id_of(node: SocketAddr) -> String {
    text(&query(node, "CLUSTER MYID").expect("the server replies"))
}

/// Returns the fields of each migration job known to a node, newest first.
pub fn jobs(node: SocketAddr) -> Vec<Vec<(String, String)>> {
    let Ok(reply) = query(node, "CLUSTER MIGRATION STATUS ALL") else { return Vec::new() };
    let fields = |job: &Reply| {
        let items = job.as_slice().unwrap_or_default();
        items.chunks(2).map(|pair| (text(&pair[0]), format_value(&pair[1]))).collect()
    };
    reply.as_slice().unwrap_or_default().iter().map(fields).collect()
}

fn format_value(reply: &Reply) -> String {
    reply.as_integer().map_or_else(|| text(reply), |number| number.to_string())
}

/// Returns the address of any running node.
pub fn any_running_node(cluster: &Cluster) -> Option<SocketAddr> {
    cluster.nodes.iter().find(|node| node.pid().is_some()).map(Node::address)
}

/// Starts migrating `slots` to the shard of node `target`.
pub fn start_migration(cluster: &Cluster, slots: &str, target: usize) {
    let target = id_of(cluster.nodes[target].address());
    let request = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slots} NODE {target}");
    wait::until("the migration begins", || {
        // The request is rejected during an election.
        let reply = query(any_running_node(cluster)?, &request).ok()?;
        (text(&reply) == "OK").then_some(())
    });
}

/// Waits until the newest migration reaches the state `moved`, and returns its fields.
pub fn wait_until_moved(cluster: &Cluster) -> Vec<(String, String)> {
    wait::until("the slots have moved", || {
        let newest = jobs(any_running_node(cluster)?).into_iter().next()?;
        newest.iter().any(|(name, value)| name == "state" && value == "moved").then_some(newest)
    })
}
