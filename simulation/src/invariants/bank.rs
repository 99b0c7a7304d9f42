//! Bank checker: optimistic transfers conserve the total, are never lost, and respect the overdraft
//! limit (guarantees: durability, atomicity, linearizable reads).
//!
//! Sources: lost update (P4) and write skew (A5B) of Berenson et al., "A Critique of ANSI SQL
//! Isolation Levels", SIGMOD 1995; the bank test of Jepsen.

use super::by_key;
use crate::history::{Completion, Invocation, Operation};
use crate::workload::bank::OVERDRAFT_MAX;

/// Checks every read of the balances.
///
/// # Errors
/// Returns a description of the impossible balances.
pub fn check(history: &[Operation]) -> Result<(), String> {
    for (bank, operations) in by_key(history) {
        let mut last_read = None;
        for operation in &operations {
            let Completion::Balances(balances) = &operation.completion else { continue };
            let total: i64 = balances.iter().sum();
            let minimum = balances.iter().min().copied().unwrap_or_default();
            if total != 0 || minimum < -OVERDRAFT_MAX {
                return Err(format!("{bank}: total {total}, minimum {minimum}: {operation:?}"));
            }
            last_read = Some((operation.called_at, balances));
        }
        if let Some((called_at, balances)) = last_read {
            check_final_balances(&operations, called_at, balances)
                .map_err(|error| format!("{bank}: {error}"))?;
        }
    }
    Ok(())
}

/// Checks that each final balance lies within the range allowed by the acknowledged transfers plus
/// any subset of the indeterminate ones.
fn check_final_balances(
    operations: &[&Operation],
    called_at: u64,
    balances: &[i64],
) -> Result<(), String> {
    for (account, balance) in balances.iter().enumerate() {
        let (mut min, mut max) = (0, 0);
        for operation in operations {
            let Invocation::Transfer { from, to, amount } = operation.invocation else { continue };
            let change = match account {
                index if index == from => -amount,
                index if index == to => amount,
                _ => continue,
            };
            match operation.completion {
                Completion::Ok if operation.returned_at < called_at => {
                    min += change;
                    max += change;
                }
                Completion::Refused => {}
                _ => {
                    min += change.min(0);
                    max += change.max(0);
                }
            }
        }
        if !(min..=max).contains(balance) {
            return Err(format!("account {account} has {balance}, expected {min} to {max}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transfer(amount: i64, completion: Completion) -> Operation {
        let returned_at = if completion == Completion::Unknown { u64::MAX } else { 2 };
        let invocation = Invocation::Transfer { from: 0, to: 1, amount };
        Operation {
            client: 0,
            key: "bank".into(),
            invocation,
            called_at: 1,
            returned_at,
            completion,
        }
    }

    fn read(balances: &[i64]) -> Operation {
        let (invocation, completion) =
            (Invocation::ReadAccounts, Completion::Balances(balances.to_vec()));
        Operation {
            client: 0,
            key: "bank".into(),
            invocation,
            called_at: 3,
            returned_at: 4,
            completion,
        }
    }

    #[test]
    fn detects_changed_total() {
        assert!(check(&[transfer(5, Completion::Ok), read(&[-5, 5, 0])]).is_ok());
        assert!(check(&[transfer(5, Completion::Ok), read(&[-5, 6, 0])]).is_err());
    }

    #[test]
    fn detects_lost_or_phantom_transfer() {
        assert!(check(&[transfer(5, Completion::Ok), read(&[0, 0])]).is_err());
        assert!(check(&[transfer(5, Completion::Refused), read(&[-5, 5])]).is_err());
    }

    #[test]
    fn unknown_transfer_may_apply_at_most_once() {
        assert!(check(&[transfer(5, Completion::Unknown), read(&[-5, 5])]).is_ok());
        assert!(check(&[transfer(5, Completion::Unknown), read(&[0, 0])]).is_ok());
        assert!(check(&[transfer(5, Completion::Unknown), read(&[-10, 10])]).is_err());
    }

    #[test]
    fn detects_excessive_overdraft() {
        let excessive = OVERDRAFT_MAX + 1;
        assert!(
            check(&[transfer(excessive, Completion::Ok), read(&[-excessive, excessive])]).is_err()
        );
    }
}
