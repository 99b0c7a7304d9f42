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
    let mut lists = BTreeMap::<usize, BTreeMap<u64, &Operation>>::new();
    for (from, value, operation) in moves {
        if let Some(before) = lists.entry(from).or_default().insert(value, operation) {
            return Err(format!("{value} was moved twice: {before:?}, {operation:?}"));
        }
    }
    let last = operations.iter().rev().find_map(|op| match &op.completion {
        Completion::Lists(lists) => Some(lists[0].as_slice()),
        _ => None,
    });
    lists.values().try_for_each(|moves| check_order(moves, last.unwrap_or_default()))
}

/// Checks that an item that definitely left a list before another also precedes it in the last
/// list.
fn check_order(moves: &BTreeMap<u64, &Operation>, last: &[u64]) -> Result<(), String> {
    let positions: BTreeMap<u64, usize> =
        last.iter().enumerate().map(|(position, value)| (*value, position)).collect();
    for (value, early) in moves {
        let Some(position) = positions.get(value) else {
            return Err(format!("{value} did not arrive: {early:?}"));
        };
        let overtook = moves.iter().find(|(other, late)| {
            early.returned < late.called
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

    fn step(called: u64, invocation: Invocation, completion: Completion) -> Operation {
        Operation {
            client: 0,
            key: "chain".into(),
            invocation,
            called,
            returned: called + 1,
            completion,
        }
    }

    fn moved(called: u64, from: usize, value: u64) -> Operation {
        step(called, Invocation::Move, Completion::Popped(Some((from, value))))
    }

    fn last(values: &[u64]) -> Operation {
        step(99, Invocation::ReadLists, Completion::Lists(vec![values.to_vec()]))
    }

    #[test]
    fn detects_duplicate_move() {
        assert!(check(&[moved(1, 0, 1), moved(3, 1, 1), last(&[1])]).is_ok());
        assert!(check(&[moved(1, 0, 1), moved(3, 0, 1), last(&[1])]).is_err());
    }

    #[test]
    fn detects_lost_item() {
        assert!(check(&[moved(1, 0, 1), last(&[])]).is_err());
        assert!(check(&[step(1, Invocation::Move, Completion::Unknown), last(&[])]).is_ok());
    }

    #[test]
    fn detects_reordered_items() {
        let (first, second) = (moved(1, 0, 1), moved(3, 0, 2));
        assert!(check(&[first.clone(), second.clone(), last(&[1, 2])]).is_ok());
        assert!(check(&[first.clone(), second, last(&[2, 1])]).is_err());
        assert!(check(&[first, moved(2, 0, 2), last(&[2, 1])]).is_ok(), "they overlap");
    }
}
