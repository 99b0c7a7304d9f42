//! Queue checker (guarantees: durability, ordering). An item is popped at most once, in FIFO order.
//! If its push was acknowledged, it has been popped by the time the queue is drained.
//!
//! A pop with an unknown outcome may account for one missing item. A pop whose client disconnected
//! accounts only for an item that was pushed before the node could have detected the disconnect.
//!
//! Source: the total-queue checker of Jepsen; the order is that of a queue in Herlihy and Wing,
//! "Linearizability", TOPLAS 1990.

use std::collections::BTreeMap;

use super::by_key;
use crate::history::{Completion, Invocation, Operation};

/// The time within which a node detects a disconnect, in milliseconds. It only has to exceed the
/// packet latency, because clients are never partitioned.
const DISCONNECT_DETECTION_MS: u64 = 50;

/// Checks all queues. The history must end with each queue drained.
///
/// # Errors
/// Returns a description that names the queues and the item.
pub fn check(history: &[Operation]) -> Result<(), String> {
    for (key, operations) in by_key(history) {
        check_queues(&operations).map_err(|error| format!("queues {key}: {error}"))?;
    }
    Ok(())
}

#[derive(Clone, Copy)]
struct Item<'a> {
    push: &'a Operation,
    queue: usize,
    /// When the push was sent, in milliseconds since the start of the run.
    at_ms: u64,
    /// The operation that popped the item.
    pop: Option<&'a Operation>,
}

fn check_queues(operations: &[&Operation]) -> Result<(), String> {
    let pushes = operations.iter().filter_map(|op| match op.invocation {
        Invocation::Push { queue, value, at_ms } => {
            Some((value, Item { push: op, queue, at_ms, pop: None }))
        }
        _ => None,
    });
    let mut items: BTreeMap<u64, Item<'_>> = pushes.collect();
    for pop in operations.iter().filter(|op| op.invocation == Invocation::Pop) {
        let Completion::Popped(Some((queue, value))) = pop.completion else { continue };
        let item = items.get_mut(&value).filter(|item| item.queue == queue);
        let Some(item) = item else {
            return Err(format!("{value} was never pushed to that queue: {pop:?}"));
        };
        if item.push.completion == Completion::Refused || pop.returned_at < item.push.called_at {
            return Err(format!("{pop:?} contradicts {:?}", item.push));
        }
        if item.pop.replace(pop).is_some() {
            return Err(format!("{value} was popped twice, the second time by {pop:?}"));
        }
    }
    check_losses(operations, &items)?;
    check_order(&items.into_values().collect::<Vec<_>>())
}

/// Checks that each missing item can be matched with a distinct pop of unknown outcome.
fn check_losses(operations: &[&Operation], items: &BTreeMap<u64, Item<'_>>) -> Result<(), String> {
    let is_lost = |(_, item): &(&u64, &Item<'_>)| {
        item.push.completion == Completion::Ok && item.pop.is_none()
    };
    let mut lost: Vec<(u64, u64)> =
        items.iter().filter(is_lost).map(|(value, item)| (item.at_ms, *value)).collect();
    lost.sort_unstable();
    let pops = operations.iter().filter(|op| op.invocation == Invocation::Pop);
    let unknown_pop_deadlines: Vec<u64> = pops
        .filter_map(|pop| match pop.completion {
            Completion::Disconnected { at_ms } => Some(at_ms + DISCONNECT_DETECTION_MS),
            Completion::Unknown => Some(u64::MAX),
            _ => None,
        })
        .collect();
    // Newest item first: it and the lost items pushed after it each need their own pop.
    for (later_count, (pushed_ms, value)) in lost.iter().rev().enumerate() {
        let may_have_popped =
            unknown_pop_deadlines.iter().filter(|until_ms| *until_ms >= pushed_ms).count();
        if may_have_popped <= later_count {
            let lost: Vec<u64> = lost.iter().map(|(_, value)| *value).collect();
            return Err(format!(
                "{lost:?} are lost, and only {may_have_popped} unknown pops can have taken {value} \
                 or what was pushed after it"
            ));
        }
    }
    Ok(())
}

/// Checks FIFO order: an item that was definitely pushed before another must not definitely be
/// popped after it.
fn check_order(items: &[Item<'_>]) -> Result<(), String> {
    for early in items {
        let Some(early_pop) = early.pop else { continue };
        let overtaken = |late: &&Item<'_>| {
            early.queue == late.queue
                && early.push.returned_at < late.push.called_at
                && late.pop.is_some_and(|late_pop| late_pop.returned_at < early_pop.called_at)
        };
        if let Some(late) = items.iter().find(overtaken) {
            return Err(format!("{:?} overtook {early_pop:?}", late.pop));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(called_at: u64, invocation: Invocation, completion: Completion) -> Operation {
        let returned_at = if completion == Completion::Unknown { u64::MAX } else { called_at + 1 };
        Operation { client: 0, key: "q".into(), invocation, called_at, returned_at, completion }
    }

    fn push_invocation(called_at: u64, value: u64) -> Invocation {
        Invocation::Push { queue: 0, value, at_ms: called_at * 100 }
    }

    fn push(called_at: u64, value: u64) -> Operation {
        operation(called_at, push_invocation(called_at, value), Completion::Ok)
    }

    fn pop(called_at: u64, value: u64) -> Operation {
        operation(called_at, Invocation::Pop, Completion::Popped(Some((0, value))))
    }

    fn disconnected(called_at: u64, at_ms: u64) -> Operation {
        operation(called_at, Invocation::Pop, Completion::Disconnected { at_ms })
    }

    #[test]
    fn detects_duplicate_delivery() {
        assert!(check(&[push(1, 1), pop(3, 1)]).is_ok());
        assert!(check(&[push(1, 1), pop(3, 1), pop(5, 1)]).is_err());
    }

    #[test]
    fn detects_loss_unless_explained_by_unknown_pop() {
        assert!(check(&[push(1, 1)]).is_err());
        for unknown in [operation(3, Invocation::Pop, Completion::Unknown), disconnected(3, 1000)] {
            assert!(check(&[push(1, 1), unknown.clone()]).is_ok());
            assert!(check(&[push(1, 1), push(1, 2), unknown]).is_err());
        }
    }

    #[test]
    fn detects_pop_for_disconnected_client() {
        assert!(check(&[push(1, 1), disconnected(1, 60)]).is_ok());
        assert!(check(&[push(1, 1), disconnected(1, 40)]).is_err());
        let disconnects = [disconnected(1, 60), disconnected(1, 1000)];
        assert!(check(&[&[push(1, 1), push(3, 2)], &disconnects[..]].concat()).is_ok());
        assert!(check(&[&[push(2, 1), push(3, 2)], &disconnects[..]].concat()).is_err());
    }

    #[test]
    fn detects_items_that_were_never_pushed() {
        assert!(check(&[pop(3, 1)]).is_err());
        assert!(
            check(&[operation(1, push_invocation(1, 1), Completion::Refused), pop(3, 1)]).is_err()
        );
        assert!(
            check(&[operation(1, push_invocation(1, 1), Completion::Unknown), pop(3, 1)]).is_ok()
        );
        assert!(check(&[pop(1, 1), push(3, 1)]).is_err());
        let elsewhere = operation(3, Invocation::Pop, Completion::Popped(Some((1, 1))));
        assert!(check(&[push(1, 1), elsewhere]).is_err());
    }

    #[test]
    fn detects_reordered_items() {
        assert!(check(&[push(1, 1), push(3, 2), pop(5, 1), pop(7, 2)]).is_ok());
        assert!(check(&[push(1, 1), push(3, 2), pop(5, 2), pop(7, 1)]).is_err());
    }
}
