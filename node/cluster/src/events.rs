//! Writes cluster events to the event log: elections, peer failures and recoveries, and topology
//! changes.

use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_consensus::{GroupHandle, IntegrityEvent};
use quoris_env::event_log::{Event, EventNode};
use quoris_topology::format::Liveness;
use quoris_topology::migration::Phase;
use quoris_topology::{Migration, NodeId, ShardId, Slot, Topology};
use tokio::time::Instant;

use super::Cluster;

/// The number of consecutive ping rounds in which a peer must be failed before that is logged. A
/// single ping can fail because this node was busy.
const FAILED_ROUNDS_MIN: u32 = 2;

#[derive(Clone, Copy, Debug)]
pub(super) struct FailedPeer {
    rounds: u32,
    /// When the peer last responded, in Unix milliseconds.
    last_seen_ms: u64,
}

pub(super) type FailedPeers = BTreeMap<NodeId, FailedPeer>;

/// Records a group's losses and recoveries for as long as the node runs.
pub(super) async fn record_integrity_events(cluster: Rc<Cluster>, group: GroupHandle) {
    let (mut events, mut noted) = (group.integrity_events(), 0);
    loop {
        let new = events.borrow_and_update()[noted..].to_vec();
        noted += new.len();
        for event in new {
            let group = group.group().to_string();
            cluster.event_log.record(match event {
                IntegrityEvent::StateLost { reason } => Event::StateLost { group, reason },
                IntegrityEvent::CaughtUp => Event::CaughtUp { group },
                IntegrityEvent::Preserved { path, were_committed } => {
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

impl Cluster {
    /// Logs that this node has been elected and is ready to serve its shard.
    pub(super) fn record_election(&self, group: &GroupHandle, term: u64) {
        let me = self.formation.me();
        let address = self.address();
        let heard = group.last_leader_contact();
        self.event_log.record(Event::LeaderElected {
            node: EventNode {
                id: me.to_string(),
                address: format!("{}:{}", address.host, address.port),
            },
            shard: self.formation.shard().id,
            term,
            leaderless_ms: heard.map(|at| (Instant::now() - at).as_millis() as u64),
        });
    }

    /// Logs the peers that have failed or recovered. Called once per ping round.
    pub(super) fn record_liveness_changes(&self) {
        let topology = self.topology();
        let now_ms = self.clock.unix_ms();
        let mut missing = self.failed_peers.borrow_mut();
        missing.retain(|node, _| topology.node(*node).is_some());
        for node in topology.nodes().filter(|node| node.id != self.formation.me()) {
            let health = self.health_of(node.id);
            if health.liveness == Liveness::Failed {
                let silent = missing
                    .entry(node.id)
                    .or_insert(FailedPeer { rounds: 0, last_seen_ms: health.pong_received_ms });
                silent.rounds += 1;
                if silent.rounds == FAILED_ROUNDS_MIN {
                    self.event_log.record(Event::NodeLost { node: EventNode::of(node) });
                }
            } else if health.liveness == Liveness::Alive
                && let Some(silent) = missing.remove(&node.id)
                && silent.rounds >= FAILED_ROUNDS_MIN
            {
                // The downtime is unknown if the peer has not responded since this node started.
                let silent_ms =
                    (silent.last_seen_ms > 0).then(|| now_ms.saturating_sub(silent.last_seen_ms));
                self.event_log.record(Event::NodeFound { node: EventNode::of(node), silent_ms });
            }
        }
    }

    pub(super) fn record_topology_changes(&self, before: &Topology, now: &Topology) {
        if self.event_log.is_enabled() {
            diff_topology(before, now).into_iter().for_each(|event| self.event_log.record(event));
        }
    }
}

fn diff_topology(before: &Topology, now: &Topology) -> Vec<Event> {
    let mut events = Vec::new();
    for node in now.nodes() {
        let party = EventNode::of(node);
        match before.node(node.id).map(EventNode::of) {
            None => events.push(Event::NodeJoined { node: party, shard: node.shard }),
            Some(old) if old != party => {
                events.push(Event::NodeMoved { node: party, from: old.address });
            }
            Some(_) => {}
        }
    }
    let left = before.nodes().filter(|node| now.node(node.id).is_none());
    events.extend(left.map(|node| Event::NodeLeft { node: EventNode::of(node) }));
    let moved = moved_slots(before, now).into_iter();
    events.extend(moved.map(|(to, slots)| Event::SlotsMoved { slots: format_ranges(&slots), to }));
    events.extend(now.migrations().iter().filter_map(|job| migration_event(before, job)));
    events
}

/// Returns an event if the job was started, cancelled or retried.
fn migration_event(before: &Topology, job: &Migration) -> Option<Event> {
    let slots = || job.slots.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    let &Migration { id, from, to, attempt, .. } = job;
    let Some(before) = before.migration(id) else {
        return Some(Event::MigrationBegun { job: id, slots: slots(), from, to });
    };
    if job.phase == Phase::Cancelled && before.phase != job.phase {
        return Some(Event::MigrationCancelled { job: id, slots: slots() });
    }
    let is_repeated = before.attempt > 0 && attempt > before.attempt;
    is_repeated.then(|| Event::MigrationRepeated { job: id, attempt, reason: job.reason.clone() })
}

/// Groups the slots whose owner has changed by their new owner, in ascending order.
fn moved_slots(before: &Topology, now: &Topology) -> BTreeMap<Option<ShardId>, Vec<u16>> {
    let mut moved = BTreeMap::<_, Vec<u16>>::new();
    for slot in Slot::all() {
        let owner = |topology: &Topology| topology.shard_of(slot).map(|shard| shard.id);
        if owner(before) != owner(now) {
            moved.entry(owner(now)).or_default().push(slot.number());
        }
    }
    moved
}

/// Formats sorted slots as ranges, such as `0-99 200`.
fn format_ranges(slots: &[u16]) -> String {
    let runs = slots.chunk_by(|one, next| one + 1 == *next);
    let texts = runs.map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    texts.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use quoris_topology::{Change, SlotRange};

    use super::*;
    use crate::fixture;

    #[test]
    fn slots_are_formatted_as_ranges() {
        assert_eq!(format_ranges(&[0, 1, 2, 7, 9, 10]), "0-2 7 9-10");
        assert_eq!(format_ranges(&[]), "");
    }

    #[test]
    fn only_operator_relevant_changes_produce_events() {
        let before = Topology::from_plan(&fixture::plan(3));
        let node = fixture::node(2);
        let shard = before.node(node).unwrap().shard;
        let moved = quoris_topology::Address { port: 1234, ..fixture::address(2) };
        let range = |start, end| SlotRange::new(start, end).unwrap();
        let table = [
            (Change::SetLeader { shard, node, term: quoris_topology::Term(7) }, vec![]),
            (Change::SetAddress { node, address: moved }, vec!["changed its address to"]),
            (
                Change::ReleaseSlots { shard, slots: vec![range(3, 4), range(9, 9)] },
                vec!["slots 3-4 9 have no owner now"],
            ),
        ];
        for (change, expected) in table {
            let mut now = before.clone();
            let outcome = now.apply(change);
            assert!(
                matches!(outcome, quoris_topology::ChangeOutcome::Applied { .. }),
                "{outcome:?}"
            );
            let events = diff_topology(&before, &now);
            assert_eq!(events.len(), expected.len(), "{events:?}");
            for (event, part) in events.iter().zip(expected) {
                assert!(event.to_string().contains(part), "{event}");
            }
        }
    }
}
