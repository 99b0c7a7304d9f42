//! Lock checker: no two clients hold a lock at once, and fencing tokens increase monotonically
//! (guarantees: durability, ordering, linearizable reads).
//!
//! A client holds a lock from the arrival of the reply until it starts the release, or until the
//! TTL has elapsed since it sent the request, whichever comes first. This checker assumes that all
//! clocks agree.
//!
//! Sources: Gray and Cheriton, "Leases", SOSP 1989; the fencing of Kleppmann, "How to do
//! distributed locking", 2016.

use super::by_key;
use crate::history::{Completion, Invocation, Operation};

/// Checks every lock and every fencing counter.
///
/// # Errors
/// Returns a description of two overlapping holders or two misordered fencing tokens.
pub fn check(history: &[Operation]) -> Result<(), String> {
    for (key, operations) in by_key(history) {
        check_holds(&lock_holds(&operations)).map_err(|error| format!("{key}: {error}"))?;
        check_fencing_tokens(&operations).map_err(|error| format!("{key}: {error}"))?;
    }
    Ok(())
}

/// The interval, in milliseconds since the start of the run, during which a client holds a lock.
#[derive(Clone, Copy, Debug)]
struct Hold {
    token: u64,
    from_ms: u64,
    until_ms: u64,
}

impl Hold {
    fn describe(&self) -> String {
        format!("{} from {} to {} ms", self.token, self.from_ms, self.until_ms)
    }
}

fn lock_holds(operations: &[&Operation]) -> Vec<Hold> {
    let released_at = |token| {
        operations.iter().find_map(|operation| match operation.invocation {
            Invocation::Release { token: released_token, at_ms } if released_token == token => {
                Some(at_ms)
            }
            _ => None,
        })
    };
    let hold = |operation: &&Operation| match (&operation.invocation, &operation.completion) {
        (&Invocation::Acquire { token, until_ms }, &Completion::Acquired { from_ms }) => {
            let until_ms = released_at(token).unwrap_or(until_ms).min(until_ms);
            Some(Hold { token, from_ms, until_ms })
        }
        _ => None,
    };
    operations.iter().filter_map(hold).collect()
}

fn check_holds(holds: &[Hold]) -> Result<(), String> {
    for (index, left) in holds.iter().enumerate() {
        for right in &holds[index + 1..] {
            if left.from_ms.max(right.from_ms) < left.until_ms.min(right.until_ms) {
                let [left, right] = [left, right].map(Hold::describe);
                return Err(format!("two clients held the lock at once: {left}, {right}"));
            }
        }
    }
    Ok(())
}

fn check_fencing_tokens(operations: &[&Operation]) -> Result<(), String> {
    let tokens = operations.iter().filter_map(|operation| match operation.completion {
        Completion::FencingToken(number) => Some((number, *operation)),
        _ => None,
    });
    let tokens: Vec<(u64, &Operation)> = tokens.collect();
    for (number, later) in &tokens {
        let earlier_tokens =
            tokens.iter().filter(|(_, earlier)| earlier.returned_at < later.called_at);
        if let Some((earlier_token, _)) =
            earlier_tokens.clone().find(|(earlier, _)| earlier >= number)
        {
            return Err(format!("fencing token {number} was issued after {earlier_token}"));
        }
        if tokens.iter().filter(|(other, _)| other == number).count() > 1 {
            return Err(format!("fencing token {number} was issued twice"));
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
            key: "lock".into(),
            invocation,
            called_at,
            returned_at: called_at + 1,
            completion,
        }
    }

    fn held(token: u64, from_ms: u64, until_ms: u64) -> Operation {
        operation(1, Invocation::Acquire { token, until_ms }, Completion::Acquired { from_ms })
    }

    #[test]
    fn detects_overlapping_holders() {
        assert!(check(&[held(1, 10, 400), held(2, 400, 800)]).is_ok());
        assert!(check(&[held(1, 10, 400), held(2, 399, 800)]).is_err());
    }

    #[test]
    fn released_lock_can_be_reacquired() {
        let release =
            operation(5, Invocation::Release { token: 1, at_ms: 100 }, Completion::Unknown);
        assert!(check(&[held(1, 10, 400), held(2, 120, 500)]).is_err());
        assert!(check(&[held(1, 10, 400), release, held(2, 120, 500)]).is_ok());
    }

    #[test]
    fn lock_granted_after_its_ttl_is_not_held() {
        assert!(check(&[held(1, 450, 400), held(2, 440, 800)]).is_ok());
    }

    #[test]
    fn detects_decreasing_or_duplicate_fencing_tokens() {
        let issue_token = |called_at, number| {
            operation(called_at, Invocation::NextFencingToken, Completion::FencingToken(number))
        };
        assert!(check(&[issue_token(1, 1), issue_token(3, 2)]).is_ok());
        assert!(check(&[issue_token(1, 2), issue_token(3, 1)]).is_err());
        assert!(check(&[issue_token(1, 1), issue_token(1, 1)]).is_err());
    }
}
