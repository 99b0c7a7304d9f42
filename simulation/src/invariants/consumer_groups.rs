//! Consumer group checker (guarantees: durability, ordering).
//!
//! Each entry is delivered as new at most once, is claimed only after the requested idle time, and
//! never has two owners at once. Only one `XACK` of an entry succeeds, and the entry is not
//! delivered again afterwards. Once the group is drained, every entry has been acknowledged.
//!
//! The list-append checker verifies that the stream itself loses no entry. This checker assumes
//! that all clocks agree.
//!
//! Sources: the Redis Streams documentation on consumer groups. The idle time acts as a lease (Gray
//! and Cheriton, "Leases", SOSP 1989).

use std::collections::{BTreeMap, BTreeSet};

use super::by_key;
use crate::history::{Completion, Invocation, Operation};

/// Checks every stream. Its consumer group must have been drained by the end of the history.
///
/// # Errors
/// Returns a description that names the stream and the entry.
pub fn check(history: &[Operation]) -> Result<(), String> {
    for (key, operations) in by_key(history) {
        check_group(&operations).map_err(|error| format!("stream {key}: {error}"))?;
    }
    Ok(())
}

/// A delivery of an entry to a consumer, by a read or a claim.
#[derive(Clone, Copy)]
struct Delivery<'a> {
    operation: &'a Operation,
    /// The minimum idle time of the claim in milliseconds, or `None` for a first delivery.
    idle_ms: Option<u64>,
    /// When the request was sent, in milliseconds since the start of the run.
    sent_at_ms: u64,
    /// When the reply arrived. The delivery happened between `sent_at_ms` and `replied_at_ms`.
    replied_at_ms: u64,
}

/// The deliveries and acknowledgments of one entry.
#[derive(Default)]
struct EntryHistory<'a> {
    deliveries: Vec<Delivery<'a>>,
    acknowledgments: Vec<&'a Operation>,
}

fn check_group(operations: &[&Operation]) -> Result<(), String> {
    if !operations.iter().any(|op| matches!(op.invocation, Invocation::Deliver { .. })) {
        return Ok(());
    }
    // Entries are identified by their unique value.
    let mut entries = BTreeMap::<u64, EntryHistory<'_>>::new();
    for operation in operations {
        record_operation(operation, &mut entries);
        check_owners(operation)?;
    }
    entries.iter().try_for_each(|(value, entry)| {
        check_deliveries(&entry.deliveries).map_err(|error| format!("{value} {error}"))?;
        check_acknowledgments(entry).map_err(|error| format!("{value} {error}"))
    })
}

fn record_operation<'a>(operation: &'a Operation, entries: &mut BTreeMap<u64, EntryHistory<'a>>) {
    let mut add_deliveries = |values: &[u64], idle_ms, sent_at_ms, replied_at_ms| {
        for value in values {
            let delivery = Delivery { operation, idle_ms, sent_at_ms, replied_at_ms };
            entries.entry(*value).or_default().deliveries.push(delivery);
        }
    };
    match (&operation.invocation, &operation.completion) {
        (Invocation::Deliver { at_ms }, Completion::Delivered { values, at_ms: replied_at_ms }) => {
            add_deliveries(values, None, *at_ms, *replied_at_ms);
        }
        (
            Invocation::Claim { idle_ms, at_ms },
            Completion::Delivered { values, at_ms: replied_at_ms },
        ) => {
            add_deliveries(values, Some(*idle_ms), *at_ms, *replied_at_ms);
        }
        (Invocation::Acknowledge(value), _) => {
            entries.entry(*value).or_default().acknowledgments.push(operation);
        }
        (Invocation::Append(value), Completion::Ok) => {
            entries.entry(*value).or_default();
        }
        _ => {}
    }
}

/// Checks that each pending entry has exactly one owner within one `XINFO` reply.
fn check_owners(operation: &Operation) -> Result<(), String> {
    let Completion::Pending { group, consumers } = &operation.completion else { return Ok(()) };
    let mut owned = BTreeSet::new();
    for id in consumers.iter().flatten() {
        if !owned.insert(id) {
            return Err(format!("two consumers own {id}: {operation:?}"));
        }
    }
    if owned != group.iter().collect() {
        return Err(format!(
            "the pending entries of the group and its consumers differ: {operation:?}"
        ));
    }
    Ok(())
}

fn check_deliveries(deliveries: &[Delivery<'_>]) -> Result<(), String> {
    let first_deliveries = deliveries.iter().filter(|delivery| delivery.idle_ms.is_none()).count();
    if first_deliveries > 1 {
        return Err(format!("was delivered as new {first_deliveries} times"));
    }
    for (index, left) in deliveries.iter().enumerate() {
        for right in &deliveries[index + 1..] {
            let max_gap_ms =
                left.replied_at_ms.max(right.replied_at_ms) - left.sent_at_ms.min(right.sent_at_ms);
            // In either order, the two deliveries must be at least the claim's idle time apart.
            let min_idle_ms = [left.idle_ms, right.idle_ms].into_iter().flatten().min();
            if min_idle_ms.is_some_and(|min_idle_ms| max_gap_ms < min_idle_ms) {
                let [left, right] = [left, right].map(|delivery| delivery.operation);
                return Err(format!(
                    "was claimed before its idle time elapsed: {left:?}, {right:?}"
                ));
            }
        }
    }
    Ok(())
}

fn check_acknowledgments(entry: &EntryHistory<'_>) -> Result<(), String> {
    let completed_with =
        |completed_as: Completion| move |op: &&&Operation| op.completion == completed_as;
    let acknowledgments = entry.acknowledgments.iter();
    let successes =
        acknowledgments.clone().filter(completed_with(Completion::Acknowledged(true))).count();
    if successes > 1 {
        return Err(format!("was successfully acknowledged {successes} times"));
    }
    if successes + acknowledgments.clone().filter(completed_with(Completion::Unknown)).count() == 0
    {
        return Err("was never acknowledged".into());
    }
    for ack in acknowledgments.filter(|op| matches!(op.completion, Completion::Acknowledged(_))) {
        let redelivery =
            entry.deliveries.iter().find(|delivery| ack.returned_at < delivery.operation.called_at);
        if let Some(redelivery) = redelivery {
            return Err(format!("was redelivered after {ack:?}: {:?}", redelivery.operation));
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
            key: "s".into(),
            invocation,
            called_at,
            returned_at: called_at + 1,
            completion,
        }
    }

    fn add() -> Operation {
        operation(1, Invocation::Append(7), Completion::Ok)
    }

    fn deliver(called_at: u64, at_ms: u64) -> Operation {
        let completion = Completion::Delivered { values: vec![7], at_ms: at_ms + 5 };
        operation(called_at, Invocation::Deliver { at_ms }, completion)
    }

    fn claim(called_at: u64, at_ms: u64) -> Operation {
        let completion = Completion::Delivered { values: vec![7], at_ms: at_ms + 5 };
        operation(called_at, Invocation::Claim { idle_ms: 300, at_ms }, completion)
    }

    fn acknowledge(called_at: u64, completion: Completion) -> Operation {
        operation(called_at, Invocation::Acknowledge(7), completion)
    }

    const FIRST_ACK: Completion = Completion::Acknowledged(true);
    const REPEATED_ACK: Completion = Completion::Acknowledged(false);

    #[test]
    fn detects_duplicate_first_delivery() {
        assert!(check(&[add(), deliver(3, 10), acknowledge(9, FIRST_ACK)]).is_ok());
        assert!(
            check(&[add(), deliver(3, 10), deliver(5, 900), acknowledge(9, FIRST_ACK)]).is_err()
        );
    }

    #[test]
    fn detects_claim_before_idle_time() {
        let check_claim_at =
            |at_ms| check(&[add(), deliver(3, 10), claim(5, at_ms), acknowledge(9, FIRST_ACK)]);
        assert!(check_claim_at(310).is_ok());
        assert!(check_claim_at(290).is_err());
        let check_second_claim_at = |at_ms| {
            check(&[
                add(),
                deliver(3, 10),
                claim(5, 400),
                claim(6, at_ms),
                acknowledge(9, FIRST_ACK),
            ])
        };
        assert!(check_second_claim_at(700).is_ok());
        assert!(check_second_claim_at(410).is_err());
    }

    #[test]
    fn detects_two_successful_acks() {
        let check_acks = |left, right| {
            check(&[add(), deliver(3, 10), acknowledge(5, left), acknowledge(7, right)])
        };
        assert!(check_acks(FIRST_ACK, REPEATED_ACK).is_ok());
        assert!(check_acks(FIRST_ACK, FIRST_ACK).is_err());
    }

    #[test]
    fn detects_redelivery_after_ack() {
        for first in [FIRST_ACK, REPEATED_ACK] {
            let unknown = acknowledge(5, Completion::Unknown);
            let ack = acknowledge(7, first);
            let history = [add(), deliver(3, 10), unknown, ack, claim(9, 900)];
            assert!(check(&history[..4]).is_ok());
            assert!(check(&history).is_err());
        }
    }

    #[test]
    fn detects_entry_that_is_never_acknowledged() {
        assert!(
            check(&[add(), operation(3, Invocation::Deliver { at_ms: 1 }, Completion::Unknown)])
                .is_err()
        );
        assert!(check(&[add(), deliver(3, 10), acknowledge(5, REPEATED_ACK)]).is_err());
        assert!(check(&[add(), deliver(3, 10), acknowledge(5, Completion::Unknown)]).is_ok());
    }

    #[test]
    fn detects_entry_with_two_owners() {
        let check_pending = |group: &[&str], consumers: &[&[&str]]| {
            let texts = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect();
            let consumers = consumers.iter().map(|ids| texts(ids)).collect();
            let completion = Completion::Pending { group: texts(group), consumers };
            let empty = Completion::Delivered { values: Vec::new(), at_ms: 1 };
            check(&[
                operation(1, Invocation::Deliver { at_ms: 1 }, empty),
                operation(3, Invocation::ReadPending, completion),
            ])
        };
        assert!(check_pending(&["1-0", "2-0"], &[&["2-0"], &["1-0"]]).is_ok());
        assert!(check_pending(&["1-0", "2-0"], &[&["2-0", "1-0"], &["1-0"]]).is_err());
        assert!(check_pending(&["1-0", "2-0"], &[&["2-0"], &[]]).is_err());
        assert!(check_pending(&["1-0"], &[&["2-0"], &["1-0"]]).is_err());
    }
}
