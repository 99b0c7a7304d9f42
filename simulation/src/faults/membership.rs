//! Membership changes: an admin client adds spare nodes and removes members.

use std::rc::Rc;

use quoris_resp::Reply;

use super::{Fault, pick_index};
use crate::harness::{AdminClient, Harness};
use crate::nodes::{BUS_PORT, PORT};
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Each round retries for at least a second.
const JOIN_ROUNDS_MAX: usize = 10;

/// Adds a spare node (one that is not a cluster member) to a shard.
#[derive(Debug)]
struct AddNode {
    /// An index into the spare nodes, modulo their number.
    spare_index: usize,
}

/// Removes a member and resets it, so that it can be added again.
#[derive(Debug)]
struct RemoveNode(usize);

pub fn add(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(AddNode { spare_index: pick_index(rng, spec.node_count()) })
}

pub fn remove(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(RemoveNode(pick_index(rng, spec.node_count())))
}

impl Fault for AddNode {
    fn begin(&self, harness: &mut Harness) {
        let spares = harness.nodes.spares();
        let Some(joining) = spares.get(self.spare_index % spares.len().max(1)).copied() else {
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
    }
}

impl Fault for RemoveNode {
    fn begin(&self, harness: &mut Harness) {
        let leaving = self.0;
        let Some(id) = harness.nodes.member_id(leaving) else { return };
        harness.log(&format!("removing node{leaving}"));
        harness.spawn_admin_task(async move |admin| {
            if admin.send_to_any_except(leaving, &["CLUSTER", "FORGET", &id]).await.is_some() {
                reset_node(&admin, leaving).await;
            }
        });
    }
}

/// Removes the node from the seed list before resetting it. Otherwise a client could reach an empty
/// standalone node that accepts every write.
async fn reset_node(admin: &AdminClient, node: usize) {
    admin.remove_seed(node);
    admin.send_to(node, &["CLUSTER", "RESET"]).await;
}
