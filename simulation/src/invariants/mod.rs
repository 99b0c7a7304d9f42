//! Invariant checkers: one module per invariant, each citing its source in the literature.

pub mod atomicity;
pub mod bank;
pub(crate) mod cluster_version;
pub mod consumer_groups;
pub(crate) mod follower_catch_up;
pub(crate) mod gray_failures;
pub(crate) mod index_equality;
pub(crate) mod job_retention;
pub mod linearizability;
pub mod list_append;
pub mod list_moves;
pub(crate) mod liveness;
pub(crate) mod message_delivery;
pub mod mutual_exclusion;
pub(crate) mod promotion;
pub mod queues;
pub(crate) mod redis_replication;
pub mod replica_equality;
pub(crate) mod restore;
pub mod search;
pub mod serializability;
pub(crate) mod settings_convergence;
pub(crate) mod shard_time;
pub mod slot_ownership;

use crate::history::Operation;

/// Runs every checker that works on the operation history.
///
/// # Errors
/// Returns a description of the first violation.
pub fn check(history: &[Operation]) -> Result<(), String> {
    linearizability::check(history)?;
    serializability::check(history)?;
    list_append::check(history)?;
    atomicity::check(history)?;
    bank::check(history)?;
    mutual_exclusion::check(history)?;
    queues::check(history)?;
    list_moves::check(history)?;
    search::check(history)?;
    consumer_groups::check(history)
}

/// Returns the operations on the keys that none of the first `count` operations has used.
pub fn on_keys_after(history: &[Operation], count: usize) -> Vec<Operation> {
    let used: std::collections::BTreeSet<_> = history[..count].iter().map(|it| &it.key).collect();
    history.iter().filter(|operation| !used.contains(&operation.key)).cloned().collect()
}

/// Groups the operations by key, sorted by key.
fn by_key(history: &[Operation]) -> Vec<(&str, Vec<&Operation>)> {
    let mut keys = std::collections::BTreeMap::<&str, Vec<&Operation>>::new();
    for operation in history {
        keys.entry(&operation.key).or_default().push(operation);
    }
    keys.into_iter().collect()
}
