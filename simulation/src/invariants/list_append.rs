//! List-append checker (guarantees: durability, ordering, linearizable reads).
//!
//! An acknowledged append appears exactly once, at the position reported to its client. A refused
//! append never appears. Appends respect real-time order. A read sees every append that returned
//! before it was called, and none that was called after it returned.
//!
//! The final read of each list, taken after all faults are healed, is the reference.
//!
//! Source: the list-append workload of Kingsbury and Alvaro, "Elle", VLDB 2020, restricted to a
//! single list.

use super::by_key;
use crate::history::{Completion, Invocation, Operation};

/// Checks every list.
///
/// # Errors
/// Returns the key of the list and a description of the anomaly.
pub fn check(history: &[Operation]) -> Result<(), String> {
    for (key, operations) in by_key(history) {
        check_list(&operations).map_err(|error| format!("list {key}: {error}"))?;
    }
    Ok(())
}

fn check_list(operations: &[&Operation]) -> Result<(), String> {
    let reads = operations.iter().filter_map(|op| match &op.completion {
        Completion::Lists(lists) => Some((*op, lists[0].as_slice())),
        _ => None,
    });
    let reads: Vec<(&Operation, &[u64])> = reads.collect();
    let appends: Vec<(u64, &Operation)> = operations
        .iter()
        .filter_map(|op| match op.invocation {
            Invocation::Append(value) => Some((value, *op)),
            _ => None,
        })
        .collect();
    let Some((final_read, final_list)) = reads.last() else {
        return if appends.is_empty() { Ok(()) } else { Err("no final read".into()) };
    };
    for append in &appends {
        check_append(append, final_list, final_read.called_at)?;
    }
    for pair in final_list.windows(2) {
        check_order(pair, &appends)?;
    }
    reads.iter().try_for_each(|read| check_read(read, final_list, &appends, &reads))
}

/// Checks how often and where an append appears in the final list, which was read at logical time
/// `read_at`.
fn check_append(
    (value, append): &(u64, &Operation),
    final_list: &[u64],
    read_at: u64,
) -> Result<(), String> {
    let occurrences = final_list.iter().filter(|seen| *seen == value).count();
    match (&append.completion, occurrences) {
        (Completion::Lengths(lengths), 1)
            if final_list.get(lengths[0] as usize - 1) == Some(value) => {}
        (Completion::Ok, 1) | (Completion::Unknown, 0 | 1) | (Completion::Refused, 0) => {}
        (Completion::Lengths(_), 0) if append.returned_at > read_at => {}
        (completion, occurrences) => {
            return Err(format!(
                "append of {value} completed as {completion:?} but appears {occurrences} times"
            ));
        }
    }
    Ok(())
}

/// Checks that two adjacent elements respect real-time order: the append of the second must not
/// have returned before that of the first was called.
fn check_order(pair: &[u64], appends: &[(u64, &Operation)]) -> Result<(), String> {
    let find = |value| appends.iter().find(|(v, _)| *v == value).map(|(_, op)| *op);
    let (Some(first), Some(second)) = (find(pair[0]), find(pair[1])) else {
        return Err(format!("{pair:?} contains a value that was never appended"));
    };
    if second.returned_at < first.called_at {
        return Err(format!("{} precedes {}, whose append returned earlier", pair[0], pair[1]));
    }
    Ok(())
}

/// Checks that a read is a prefix of the final read, is not stale, and contains no later append.
fn check_read(
    (read, seen): &(&Operation, &[u64]),
    final_list: &[u64],
    appends: &[(u64, &Operation)],
    reads: &[(&Operation, &[u64])],
) -> Result<(), String> {
    if !final_list.starts_with(seen) {
        return Err(format!(
            "the read of client {} is not a prefix of the final list",
            read.client
        ));
    }
    let appended = appends.iter().filter_map(|(_, append)| match &append.completion {
        Completion::Lengths(lengths) => Some((*append, lengths[0] as usize)),
        _ => None,
    });
    let observed_lengths = appended.chain(reads.iter().map(|(read, seen)| (*read, seen.len())));
    for (other, length) in observed_lengths {
        if other.returned_at < read.called_at && seen.len() < length {
            return Err(format!("stale read: {read:?} after {other:?}"));
        }
        let is_append = matches!(other.invocation, Invocation::Append(_));
        if is_append && read.returned_at < other.called_at && seen.len() >= length {
            return Err(format!("future read: {read:?} before {other:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(called_at: u64, returned_at: u64, value: u64, completion: Completion) -> Operation {
        Operation {
            client: 0,
            key: "l".into(),
            invocation: Invocation::Append(value),
            called_at,
            returned_at,
            completion,
        }
    }

    fn with_length(length: u64) -> Completion {
        Completion::Lengths(vec![length])
    }

    fn read(list: &[u64]) -> Operation {
        Operation {
            client: 0,
            key: "l".into(),
            invocation: Invocation::ReadLists,
            called_at: 100,
            returned_at: 101,
            completion: Completion::Lists(vec![list.to_vec()]),
        }
    }

    #[test]
    fn acknowledged_append_must_appear_once() {
        let first = append(1, 2, 1, with_length(1));
        assert!(check(&[first.clone(), read(&[1])]).is_ok());
        assert!(check(&[first.clone(), read(&[])]).is_err());
        assert!(check(&[first.clone(), read(&[1, 1])]).is_err());
        assert!(check(&[first]).is_err(), "a list that is never read proves nothing");
    }

    #[test]
    fn acknowledged_append_without_position_must_appear_once() {
        let first = append(1, 2, 1, Completion::Ok);
        assert!(check(&[first.clone(), read(&[1])]).is_ok());
        assert!(check(&[first.clone(), read(&[])]).is_err());
        assert!(check(&[first, read(&[1, 1])]).is_err());
    }

    #[test]
    fn unknown_append_may_appear_at_most_once() {
        let unknown = append(1, u64::MAX, 1, Completion::Unknown);
        assert!(check(&[unknown.clone(), read(&[])]).is_ok());
        assert!(check(&[unknown.clone(), read(&[1])]).is_ok());
        assert!(check(&[unknown, read(&[1, 1])]).is_err());
    }

    #[test]
    fn refused_append_must_not_appear() {
        assert!(check(&[append(1, 2, 1, Completion::Refused), read(&[1])]).is_err());
    }

    #[test]
    fn appends_must_respect_real_time_order() {
        let (first, second) = (append(1, 2, 1, with_length(1)), append(3, 4, 2, with_length(2)));
        assert!(check(&[first.clone(), second.clone(), read(&[1, 2])]).is_ok());
        assert!(check(&[first, second, read(&[2, 1])]).is_err());
    }

    #[test]
    fn detects_wrong_reported_length() {
        let (first, second) = (append(1, 2, 1, with_length(1)), append(3, 4, 2, with_length(3)));
        assert!(check(&[first, second, read(&[1, 2])]).is_err());
    }

    #[test]
    fn intermediate_reads_are_checked_against_final_read() {
        let read_at = |called_at, list: &[u64]| Operation {
            called_at,
            returned_at: called_at + 1,
            ..read(list)
        };
        let (first, second) = (append(1, 2, 1, with_length(1)), append(5, 6, 2, with_length(2)));
        let check_with = |middle| check(&[first.clone(), middle, second.clone(), read(&[1, 2])]);
        assert!(check_with(read_at(3, &[1])).is_ok());
        assert!(check_with(read_at(3, &[])).is_err(), "a stale read");
        assert!(check_with(read_at(3, &[1, 2])).is_err(), "a read from the future");
        assert!(check_with(read_at(7, &[1])).is_err(), "a stale read after the last append");
        assert!(check_with(read_at(7, &[2, 1])).is_err(), "another order");
    }
}
