//! Membership changes: an admin client adds spare nodes and removes members.

use std::rc::Rc;

use quoris_resp::Reply;

use super::{Fault, describe, event, pick_index};
use crate::harness::AdminClient;
use crate::nodes::{BUS_PORT, PORT};
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Each round retries for at least a second.
const JOIN_ROUNDS_MAX: usize = 10;

/// Adds a spare node (one that is not a cluster member) to a shard.
pub fn add(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    // An index into the spare nodes, modulo their number.
    let spare_index = pick_index(rng, spec.node_count());
    event(describe!(AddNode, spare_index), move |harness| {
        let spares = harness.nodes.spares();
        let Some(joining) = spares.get(spare_index % spares.len().max(1)).copied() else {
            return;
        };
        harness.log(&format!("adding node{joining}"));
        harness.spawn_admin_task(async move |admin| {
            let Some(id) = admin.send_to(joining, &["CLUSTER", "MYID"]).await else { return };
            let id = id.as_str().expect("the node ID is valid UTF-8").to_owned();
            let ip = admin.ip(joining);
            let (port, bus_port) = (PORT.to_string(), BUS_PORT.to_string());
            let invite = ["CLUSTER", "INVITE", &id, &ip, &port, &bus_port];
            // The reply is the plan: the cluster description that `CLUSTER FORM` needs to join.
            let Some(Reply::Bulk(plan)) = admin.send_to_any(&invite).await else { return };
            let plan = String::from_utf8(plan).expect("the plan is valid UTF-8");
            // The node is a member from now on, so the operator retries through an outage.
            for _ in 0..JOIN_ROUNDS_MAX {
                if admin.send_to(joining, &["CLUSTER", "FORM", &plan]).await.is_some() {
                    return admin.add_seed(joining);
                }
            }
        });
    })
}

/// Removes a member and resets it, so that it can be added again.
pub fn remove(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let leaving = pick_index(rng, spec.node_count());
    event(format!("RemoveNode({leaving:?})"), move |harness| {
        let Some(id) = harness.nodes.member_id(leaving) else { return };
        harness.log(&format!("removing node{leaving}"));
        harness.spawn_admin_task(async move |admin| {
            if admin.send_to_any_except(leaving, &["CLUSTER", "FORGET", &id]).await.is_some() {
                reset_node(&admin, leaving).await;
            }
        });
    })
}

/// Removes the node from the seed list before resetting it. Otherwise a client could reach an empty
/// standalone node that accepts every write.
async fn reset_node(admin: &AdminClient, node: usize) {
    admin.remove_seed(node);
    admin.send_to(node, &["CLUSTER", "RESET"]).await;
}
