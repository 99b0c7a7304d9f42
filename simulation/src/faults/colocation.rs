//! Changes of the colocation rules, which move the keys of the workloads between shards.

use std::rc::Rc;

use super::{Fault, describe, event};
use crate::profile::ClusterSpec;
use crate::random::Random;
use crate::workload::{census, group_database, group_prefix};

/// These match keys on several shards.
const SPREAD_SCOPES: [(&str, &str); 4] =
    [("DB", "0"), ("PREFIX", census::PREFIX), ("PREFIX", "spread:"), ("PREFIX", "{")];

/// Adds a rule or removes it again, which may be refused or cancel the opposite change.
pub fn change(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = rng.below(spec.node_count() as u64) as usize;
    let (kind, value) = match group_database(node) {
        Some(db) => ("DB", db.to_string()),
        None => ("PREFIX", group_prefix(node)),
    };
    let spread = *rng.choose(&SPREAD_SCOPES);
    let (kind, value) = if rng.percent(75) { (spread.0, spread.1.into()) } else { (kind, value) };
    let lifetime = rng.percent(70).then(|| rng.millis(0, 1500));
    event(describe!(Colocate, kind, value, lifetime), move |harness| {
        let value = value.clone();
        harness.spawn_admin_task(async move |admin| {
            admin.send_to_any(&["CLUSTER", "COLOCATE", "ADD", kind, &value]).await;
            if let Some(lifetime) = lifetime {
                tokio::time::sleep(lifetime).await;
                admin.send_to_any(&["CLUSTER", "COLOCATE", "REMOVE", kind, &value]).await;
            }
        });
    })
}
