//! Linearizability checker for registers: each read and write appears to take effect atomically
//! between its call and its return (guarantees: durability, linearizable reads).
//!
//! A value with a TTL may expire at any moment, because clocks can be wrong, but it must not
//! reappear once an operation has observed it as expired.
//!
//! Linearizability is a local property, so each key is checked separately. The search is Wing and
//! Gong's algorithm with Lowe's memoization of visited states.
//!
//! Sources: Herlihy and Wing, "Linearizability", TOPLAS 1990; Wing and Gong, "Testing and
//! verifying concurrent objects", JPDC 1993; Lowe, "Testing for linearizability", 2016.

use std::collections::BTreeSet;

use super::by_key;
use crate::history::{Completion, Invocation, Operation};

/// Checks every register.
///
/// # Errors
/// Returns the key and the operations of a register that is not linearizable.
pub fn check(history: &[Operation]) -> Result<(), String> {
    for (key, operations) in by_key(history) {
        let steps: Vec<Step> =
            operations.iter().filter_map(|op| Step::from_operation(op)).collect();
        if !is_linearizable(&steps) {
            let lines: Vec<_> = operations.iter().map(|op| format!("  {op:?}")).collect();
            return Err(format!("register {key} is not linearizable:\n{}", lines.join("\n")));
        }
    }
    Ok(())
}

/// An operation reduced to what the search needs.
#[derive(Clone, Copy, Debug)]
struct Step {
    called_at: u64,
    returned_at: u64,
    /// The value written, or for a read the value seen.
    effect: Effect,
    /// False if the outcome is unknown, in which case the search may omit the step.
    is_certain: bool,
}

#[derive(Clone, Copy, Debug)]
enum Effect {
    Write(Register),
    Read(Option<u64>),
    /// Sets a time to live on the value that it found.
    Expire,
}

/// The model's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Register {
    value: Option<u64>,
    may_expire: bool,
}

impl Effect {
    /// The state after this effect; `None` if it is impossible in `state`.
    fn apply(self, state: Register) -> Option<Register> {
        match self {
            Effect::Write(written) => Some(written),
            Effect::Read(seen) if seen == state.value => Some(state),
            Effect::Read(None) if state.may_expire => Some(Register::default()),
            Effect::Read(_) => None,
            Effect::Expire => state.value.map(|_| Register { may_expire: true, ..state }),
        }
    }
}

impl Step {
    /// Returns `None` for operations that constrain nothing: refused operations and unanswered
    /// reads.
    fn from_operation(operation: &Operation) -> Option<Step> {
        let write = |value, may_expire| Effect::Write(Register { value: Some(value), may_expire });
        let is_certain = operation.completion != Completion::Unknown;
        let effect = match (&operation.invocation, &operation.completion) {
            (Invocation::Write(value), Completion::Ok | Completion::Unknown) => {
                write(*value, false)
            }
            (Invocation::WriteExpiring(value), Completion::Ok | Completion::Unknown) => {
                write(*value, true)
            }
            (Invocation::Expire, Completion::Found(true) | Completion::Unknown) => Effect::Expire,
            (Invocation::Expire, Completion::Found(false)) => Effect::Read(None),
            (Invocation::Read, Completion::Value(value)) => Effect::Read(*value),
            _ => return None,
        };
        Some(Step {
            called_at: operation.called_at,
            returned_at: operation.returned_at,
            effect,
            is_certain,
        })
    }
}

/// A bit set of the steps that have been linearized.
type Linearized = Vec<u64>;
/// Search states that have already been explored.
type Visited = BTreeSet<(Linearized, Register, bool)>;

fn is_linearizable(steps: &[Step]) -> bool {
    let mut linearized: Linearized = vec![0; steps.len().div_ceil(64)];
    search(steps, &mut linearized, Register::default(), true, &mut Visited::default())
}

/// Returns whether the steps that are not yet in `linearized` can be ordered, starting from
/// `state`. Tries each step that may come next and backtracks if the model rejects the rest.
///
/// `may_overwrite` is false after an uncertain step. If a write followed, that step could be
/// omitted, and trying every subset of such steps would take exponential time.
fn search(
    steps: &[Step],
    linearized: &mut Linearized,
    state: Register,
    may_overwrite: bool,
    visited: &mut Visited,
) -> bool {
    let is_pending = |index: &usize| linearized[index / 64] & (1 << (index % 64)) == 0;
    let remaining: Vec<usize> = (0..steps.len()).filter(is_pending).collect();
    if remaining.iter().all(|index| !steps[*index].is_certain) {
        return true;
    }
    if !visited.insert((linearized.clone(), state, may_overwrite)) {
        return false;
    }
    // The next step must have been called before the earliest remaining return.
    let first_return =
        remaining.iter().map(|index| steps[*index].returned_at).min().unwrap_or(u64::MAX);
    for index in remaining.into_iter().filter(|index| steps[*index].called_at < first_return) {
        let Step { effect, is_certain, .. } = steps[index];
        let Some(next) = effect.apply(state) else { continue };
        if !may_overwrite && matches!(effect, Effect::Write(_)) || !is_certain && next == state {
            continue;
        }
        linearized[index / 64] |= 1 << (index % 64);
        let found = search(steps, linearized, next, is_certain, visited);
        linearized[index / 64] &= !(1 << (index % 64));
        if found {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(
        called_at: u64,
        returned_at: u64,
        invocation: Invocation,
        completion: Completion,
    ) -> Operation {
        Operation { client: 0, key: "r".into(), invocation, called_at, returned_at, completion }
    }

    fn write(called_at: u64, returned_at: u64, value: u64) -> Operation {
        operation(called_at, returned_at, Invocation::Write(value), Completion::Ok)
    }

    fn read(called_at: u64, returned_at: u64, value: Option<u64>) -> Operation {
        operation(called_at, returned_at, Invocation::Read, Completion::Value(value))
    }

    #[test]
    fn accepts_sequential_history() {
        let history = [read(1, 2, None), write(3, 4, 1), read(5, 6, Some(1)), write(7, 8, 2)];
        assert!(check(&history).is_ok());
    }

    #[test]
    fn accepts_either_order_of_concurrent_writes() {
        let first_wins = [write(1, 10, 1), write(2, 9, 2), read(11, 12, Some(1))];
        let second_wins = [write(1, 10, 1), write(2, 9, 2), read(11, 12, Some(2))];
        assert!(check(&first_wins).is_ok() && check(&second_wins).is_ok());
    }

    #[test]
    fn detects_stale_read() {
        assert!(check(&[write(1, 2, 1), write(3, 4, 2), read(5, 6, Some(1))]).is_err());
    }

    #[test]
    fn detects_stale_read_after_many_unknown_writes() {
        let unknown = |value| operation(0, u64::MAX, Invocation::Write(value), Completion::Unknown);
        let history_with = |seen| -> Vec<_> {
            let certain = [write(1, 2, 1), write(3, 4, 2), read(5, 6, Some(seen))];
            (100..200).map(unknown).chain(certain).collect()
        };
        assert!(check(&history_with(1)).is_err());
        assert!(check(&history_with(150)).is_ok());
    }

    #[test]
    fn detects_lost_write() {
        assert!(check(&[write(1, 2, 1), read(3, 4, None)]).is_err());
    }

    #[test]
    fn detects_non_monotonic_reads() {
        let history = [write(1, 20, 1), read(2, 3, Some(1)), read(4, 5, None)];
        assert!(check(&history).is_err());
    }

    #[test]
    fn unknown_write_may_apply_at_most_once() {
        let unknown = operation(3, u64::MAX, Invocation::Write(2), Completion::Unknown);
        let never = [write(1, 2, 1), unknown.clone(), read(4, 5, Some(1))];
        let late = [write(1, 2, 1), unknown.clone(), read(4, 5, Some(1)), read(6, 7, Some(2))];
        let undone =
            [write(1, 2, 1), unknown, read(4, 5, Some(2)), write(6, 7, 3), read(8, 9, Some(2))];
        assert!(check(&never).is_ok() && check(&late).is_ok());
        assert!(check(&undone).is_err());
    }

    #[test]
    fn detects_expired_value_reappearing() {
        let history = |is_extended, last| {
            let extend = operation(3, 6, Invocation::Expire, Completion::Found(is_extended));
            [
                operation(1, 2, Invocation::WriteExpiring(1), Completion::Ok),
                extend,
                read(4, 5, None),
                read(7, 8, last),
            ]
        };
        assert!(check(&history(false, None)).is_ok() && check(&history(true, None)).is_ok());
        assert!(check(&history(true, Some(1))).is_err());
    }

    #[test]
    fn detects_read_of_refused_write() {
        let refused = operation(1, 2, Invocation::Write(7), Completion::Refused);
        assert!(check(&[refused, read(3, 4, Some(7))]).is_err());
    }
}
