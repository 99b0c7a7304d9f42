//! Changes of the colocation rules, for the keys of the exactly-once workload.

use std::rc::Rc;

use super::{Fault, event};
use crate::profile::ClusterSpec;
use crate::random::Random;
use crate::workload::{group_database, group_prefix};

/// Requests a change, which may be refused, or cancels the opposite one.
pub fn change(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = rng.below(spec.node_count() as u64) as usize;
    let (kind, value) = match group_database(node) {
        Some(db) => ("DB", db.to_string()),
        None => ("PREFIX", group_prefix(node)),
    };
    // This prefix matches keys on several shards.
    let (kind, value) = if rng.percent(25) { ("PREFIX", "spread:".into()) } else { (kind, value) };
    let action = if rng.percent(75) { "ADD" } else { "REMOVE" };
    let args: [String; 3] = [action.into(), kind.into(), value];
    event(format!("Colocate({args:?})"), move |harness| {
        let [action, kind, value] = args.clone();
        harness.spawn_admin_task(async move |admin| {
            admin.send_to_any(&["CLUSTER", "COLOCATE", &action, &kind, &value]).await;
        });
    })
}
