//! Membership changes: an operator adds spare nodes and removes members.

use std::rc::Rc;

use quoris_resp::Reply;

use super::{Fault, one_of};
use crate::random::Random;
use crate::stage::{Operator, Stage};
use crate::theme::Shape;
use crate::world::{BUS_PORT, PORT};

/// Adds a spare node to a shard.
#[derive(Debug)]
struct Add {
    /// An index into the spare nodes, modulo their number.
    which: usize,
}

/// Removes a member and resets it, so that it can be added again.
#[derive(Debug)]
struct Remove(usize);

pub fn add(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Add { which: one_of(random, shape.nodes()) })
}

pub fn remove(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Remove(one_of(random, shape.nodes())))
}

impl Fault for Add {
    fn strike(&self, stage: &mut Stage) {
        let free = stage.nodes.free();
        let Some(guest) = free.get(self.which % free.len().max(1)).copied() else { return };
        stage.note(&format!("adding node{guest}"));
        stage.errand(async move |operator| {
            let Some(id) = operator.tell(guest, &["CLUSTER", "MYID"]).await else { return };
            let id = id.as_str().expect("an id is a text").to_owned();
            let ip = operator.ip(guest);
            let (port, bus_port) = (PORT.to_string(), BUS_PORT.to_string());
            let invite = ["CLUSTER", "INVITE", &id, &ip, &port, &bus_port];
            let Some(Reply::Bulk(plan)) = operator.tell_anybody(&invite).await else { return };
            let plan = String::from_utf8(plan).expect("a plan is a text");
            if operator.tell(guest, &["CLUSTER", "FORM", &plan]).await.is_some() {
                operator.announce(guest);
            }
        });
    }
}

impl Fault for Remove {
    fn strike(&self, stage: &mut Stage) {
        let leaving = self.0;
        let Some(id) = stage.nodes.member_id(leaving) else { return };
        stage.note(&format!("removing node{leaving}"));
        stage.errand(async move |operator| {
            if operator.tell_others(leaving, &["CLUSTER", "FORGET", &id]).await.is_some() {
                empty(&operator, leaving).await;
            }
        });
    }
}

/// Removes the node from the seed list before resetting it. Otherwise a client could reach an empty
/// standalone node that accepts every write.
async fn empty(operator: &Operator, node: usize) {
    operator.withdraw(node);
    operator.tell(node, &["CLUSTER", "RESET"]).await;
}
