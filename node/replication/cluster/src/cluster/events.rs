//! Writes cluster events to the event log: topology changes, and the loss of Raft state.

use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_consensus::{GroupHandle, IntegrityEvent};
use quoris_env::event_log::{Event, EventLog};
use quoris_topology::migration::Phase;
use quoris_topology::{Migration, ShardId, Slot, SlotSet, Topology};

use crate::peers::addresses::event_node;

/// Records when this node loses or recovers its state in a Raft group, for as long as the node
/// runs.
pub(crate) async fn record_integrity_events(event_log: Rc<dyn EventLog>, group: GroupHandle) {
    let (mut events, mut recorded_count) = (group.integrity_events(), 0);
    loop {
        let new_events = events.borrow_and_update()[recorded_count..].to_vec();
        recorded_count += new_events.len();
        for event in new_events {
            let group = group.group().to_string();
            event_log.record(match event {
                IntegrityEvent::StateLost { reason } => Event::StateLost { group, reason },
                IntegrityEvent::CaughtUp => Event::CaughtUp { group },
                IntegrityEvent::Resumed { last_index } => {
                    Event::ShardResumed { shard: group, last_index }
                }
                IntegrityEvent::DivergentEntriesSaved { path, were_committed } => {
                    let path = path.display().to_string();
                    if were_committed {
                        Event::WritesLost { path }
                    } else {
                        Event::EntriesDiscarded { path }
                    }
                }
            });
        }
        if events.changed().await.is_err() {
            return;
        }
    }
}

/// Records how `after` differs from `before`. `is_first` tells that `after` is the first topology
/// that the node has applied since it started.
///
/// Changes that were made while the node was down have been recorded by the other nodes. A skipped
/// command is an exception, because that command can have restarted all of them.
pub(crate) fn record_topology_changes(
    event_log: &dyn EventLog,
    (before, after): (&Topology, &Topology),
    is_first: bool,
) {
    if event_log.is_enabled() {
        let is_new = |event: &Event| !is_first || matches!(event, Event::CommandSkipped { .. });
        diff_topology(before, after).into_iter().filter(is_new).for_each(|it| event_log.record(it));
    }
}

fn diff_topology(before: &Topology, after: &Topology) -> Vec<Event> {
    let mut events = Vec::new();
    for node in after.nodes() {
        let new = event_node(node);
        match before.node(node.id).map(event_node) {
            None => events.push(Event::NodeJoined { node: new, shard: node.shard }),
            Some(old) if old != new => {
                events.push(Event::NodeMoved { node: new, from: old.address });
            }
            Some(_) => {}
        }
    }
    let removed = before.nodes().filter(|node| after.node(node.id).is_none());
    events.extend(removed.map(|node| Event::NodeLeft { node: event_node(node) }));
    let moved = moved_slots(before, after).into_iter();
    events.extend(moved.map(|(to, slots)| Event::SlotsMoved { slots: slots.to_string(), to }));
    events.extend(after.migrations().iter().filter_map(|job| migration_event(before, job)));
    let generation = after.fence().generation;
    events.extend(
        (generation > before.fence().generation).then_some(Event::Recovered { generation }),
    );
    let skipped = after.skipped_commands().iter();
    events.extend(skipped.filter(|command| !before.skipped_commands().contains(command)).map(
        |command| Event::CommandSkipped {
            shard: command.shard,
            index: command.index,
            command: command.text.clone(),
        },
    ));
    events
}

/// Returns an event if the job was started, cancelled or retried.
fn migration_event(before: &Topology, job: &Migration) -> Option<Event> {
    let slots = || job.slots.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    let &Migration { id, from, to, attempt, .. } = job;
    let Some(before) = before.migration(id) else {
        return Some(Event::MigrationStarted { job: id, slots: slots(), from, to });
    };
    if job.phase == Phase::Cancelled && before.phase != job.phase {
        return Some(Event::MigrationCancelled { job: id, slots: slots() });
    }
    let is_retry = before.attempt > 0 && attempt > before.attempt;
    is_retry.then(|| Event::MigrationRepeated { job: id, attempt, reason: job.reason.clone() })
}

/// Groups the slots whose owner has changed by their new owner.
fn moved_slots(before: &Topology, after: &Topology) -> BTreeMap<Option<ShardId>, SlotSet> {
    let mut moved = BTreeMap::<_, SlotSet>::new();
    for slot in Slot::all() {
        let owner = |topology: &Topology| topology.shard_of(slot).map(|shard| shard.id);
        if owner(before) != owner(after) {
            moved.entry(owner(after)).or_default().insert(slot);
        }
    }
    moved
}

#[cfg(test)]
mod tests {
    use quoris_topology::{Change, SlotRange};

    use super::*;
    use crate::fixture;

    #[test]
    fn tls_only_node_is_named_by_its_tls_port() {
        let before = Topology::from_plan(&fixture::plan(3));
        let mut plan = fixture::plan(3);
        (plan.nodes[0].port, plan.nodes[0].tls_port) = (0, 1234);
        let events = diff_topology(&before, &Topology::from_plan(&plan));
        assert!(events[0].to_string().contains(":1234"), "{events:?}");
    }

    #[test]
    fn only_operator_relevant_changes_produce_events() {
        let before = Topology::from_plan(&fixture::plan(3));
        let node = fixture::node(2);
        let shard = before.node(node).unwrap().shard;
        let new_address = quoris_topology::Address { port: 1234, ..fixture::address(2) };
        let range = |start, end| SlotRange::new(start, end).unwrap();
        let table = [
            (Change::SetLeader { shard, node, term: quoris_topology::Term(7) }, vec![]),
            (Change::SetAddress { node, address: new_address }, vec!["changed its address to"]),
            (
                Change::ReleaseSlots { shard, slots: vec![range(3, 4), range(9, 9)] },
                vec!["slots 3-4 9 have no owner now"],
            ),
        ];
        for (change, expected) in table {
            let mut after = before.clone();
            let outcome = after.apply(change);
            assert!(
                matches!(outcome, quoris_topology::ChangeOutcome::Applied { .. }),
                "{outcome:?}"
            );
            let events = diff_topology(&before, &after);
            assert_eq!(events.len(), expected.len(), "{events:?}");
            for (event, part) in events.iter().zip(expected) {
                assert!(event.to_string().contains(part), "{event}");
            }
        }
    }
}
