//! Atomicity checker. A transaction or script appends to two lists atomically, so every atomic read
//! must find the lists identical, and the appends must report equal lengths.
//!
//! Source: the anomalies G1b (intermediate reads) and G-single (read skew) of Adya, "Weak
//! Consistency", MIT 1999, as lists show them in Kingsbury and Alvaro, "Elle", VLDB 2020.

use crate::history::{Completion, Operation};

/// Checks every completed operation.
///
/// # Errors
/// Returns the operation that observed a partial transaction.
pub fn check(history: &[Operation]) -> Result<(), String> {
    for operation in history {
        let is_atomic = match &operation.completion {
            Completion::Lists(lists) => are_equal(lists),
            Completion::Lengths(lengths) => are_equal(lengths),
            _ => true,
        };
        if !is_atomic {
            return Err(format!("observed a partial transaction: {operation:?}"));
        }
    }
    Ok(())
}

fn are_equal<T: PartialEq>(items: &[T]) -> bool {
    items.windows(2).all(|pair| pair[0] == pair[1])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Invocation;

    fn history_with(completion: Completion) -> [Operation; 1] {
        let (client, key) = (0, "pair".into());
        [Operation {
            client,
            key,
            invocation: Invocation::ReadLists,
            called_at: 1,
            returned_at: 2,
            completion,
        }]
    }

    #[test]
    fn detects_partial_transaction() {
        assert!(check(&history_with(Completion::Lists(vec![vec![1, 2], vec![1, 2]]))).is_ok());
        assert!(check(&history_with(Completion::Lists(vec![vec![1, 2], vec![1]]))).is_err());
        assert!(check(&history_with(Completion::Lengths(vec![3, 4]))).is_err());
    }

    #[test]
    fn detects_differing_order() {
        assert!(check(&history_with(Completion::Lists(vec![vec![1, 2], vec![2, 1]]))).is_err());
    }
}
