//! Checker for `LMOVE` along a chain of lists (guarantees: durability, atomicity).
//!
//! An item is moved at most once from each list, reaches the last list, and never overtakes another
//! item. Moves are atomic, so even one with an unknown outcome cannot lose an item.
//!
//! The list-append checker verifies on the last list, after the chain is drained, that no item is
//! lost.
//!
//! Source: the order of a queue in Herlihy and Wing, "Linearizability", TOPLAS 1990.

use std::collections::BTreeMap;

use super::by_key;
use crate::history::{Completion, Invocation, Operation};

/// Checks every chain.
///
/// # Errors
/// Returns a description that names the chain and the item.
pub fn check(history: &[Operation]) -> Result<(), String> {
    for (key, operations) in by_key(history) {
        check_chain(&operations).map_err(|error| format!("chain {key}: {error}"))?;
    }
    Ok(())
}

fn check_chain(operations: &[&Operation]) -> Result<(), String> {
    let moves = operations.iter().filter_map(|op| match (&op.invocation, &op.completion) {
        (Invocation::Move, Completion::Popped(Some((from, value)))) => Some((*from, *value, *op)),
        _ => None,
    });
    let mut moves_by_list = BTreeMap::<usize, BTreeMap<u64, &Operation>>::new();
    for (from, value, operation) in moves {
        if let Some(before) = moves_by_list.entry(from).or_default().insert(value, operation) {
            return Err(format!("{value} was moved twice: {before:?}, {operation:?}"));
        }
    }
    let last_list = operations.iter().rev().find_map(|op| match &op.completion {
        Completion::Lists(lists) => Some(lists[0].as_slice()),
        _ => None,
    });
    moves_by_list.values().try_for_each(|moves| check_order(moves, last_list.unwrap_or_default()))
}

/// Checks that an item that definitely left a list before another also precedes it in the last
/// list.
fn check_order(moves: &BTreeMap<u64, &Operation>, last_list: &[u64]) -> Result<(), String> {
    let positions: BTreeMap<u64, usize> =
        last_list.iter().enumerate().map(|(position, value)| (*value, position)).collect();
    for (value, early) in moves {
        let Some(position) = positions.get(value) else {
            return Err(format!("{value} did not arrive: {early:?}"));
        };
        let overtook = moves.iter().find(|(other, late)| {
            early.returned_at < late.called_at
                && positions.get(other).is_some_and(|other_position| other_position < position)
        });
        if let Some((other, _)) = overtook {
            return Err(format!("{other} overtook {value}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(called_at: u64, invocation: Invocation, completion: Completion) -> Operation {
        Operation {
            client: 0,
            key: "chain".into(),
            invocation,
            called_at,
            returned_at: called_at + 1,
            completion,
        }
    }

    fn moved(called_at: u64, from: usize, value: u64) -> Operation {
        operation(called_at, Invocation::Move, Completion::Popped(Some((from, value))))
    }

    fn final_read(values: &[u64]) -> Operation {
        operation(99, Invocation::ReadLists, Completion::Lists(vec![values.to_vec()]))
    }

    #[test]
    fn detects_duplicate_move() {
        assert!(check(&[moved(1, 0, 1), moved(3, 1, 1), final_read(&[1])]).is_ok());
        assert!(check(&[moved(1, 0, 1), moved(3, 0, 1), final_read(&[1])]).is_err());
    }

    #[test]
    fn detects_lost_item() {
        assert!(check(&[moved(1, 0, 1), final_read(&[])]).is_err());
        assert!(
            check(&[operation(1, Invocation::Move, Completion::Unknown), final_read(&[])]).is_ok()
        );
    }

    #[test]
    fn detects_reordered_items() {
        let (first, second) = (moved(1, 0, 1), moved(3, 0, 2));
        assert!(check(&[first.clone(), second.clone(), final_read(&[1, 2])]).is_ok());
        assert!(check(&[first.clone(), second, final_read(&[2, 1])]).is_err());
        assert!(
            check(&[first, moved(2, 0, 2), final_read(&[2, 1])]).is_ok(),
            "concurrent moves may have any order"
        );
    }
}
