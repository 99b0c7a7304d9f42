//! Invariant checkers: one module per invariant, each citing its source in the literature.

pub mod acknowledged_appends_survive;
pub mod groups_deliver_to_one;
pub mod locks_exclude;
pub mod money_is_conserved;
pub mod moves_keep_order;
pub mod one_owner_for_each_slot;
pub mod queues_deliver_once;
pub mod registers_are_linearizable;
pub mod replicas_are_equal;
pub mod transactions_are_atomic;

use crate::history::Operation;

/// Runs every checker that works on the operation history.
///
/// # Errors
/// Returns a description of the first violation.
pub fn check(history: &[Operation]) -> Result<(), String> {
    registers_are_linearizable::check(history)?;
    acknowledged_appends_survive::check(history)?;
    transactions_are_atomic::check(history)?;
    money_is_conserved::check(history)?;
    locks_exclude::check(history)?;
    queues_deliver_once::check(history)?;
    moves_keep_order::check(history)?;
    groups_deliver_to_one::check(history)
}

/// Groups the operations by key, sorted by key.
fn by_key(history: &[Operation]) -> Vec<(&str, Vec<&Operation>)> {
    let mut keys = std::collections::BTreeMap::<&str, Vec<&Operation>>::new();
    for operation in history {
        keys.entry(&operation.key).or_default().push(operation);
    }
    keys.into_iter().collect()
}
