//! Decides from which shard's state each slot is restored, and proves that the choice is current.
//!
//! Shards have no common log position, and the topology can change while they are read. The only
//! evidence used here is therefore the migration state that each shard's own log gives a slot. In a
//! migration, the target shard *stages* the slot to receive its data, the source shard *seals* it
//! and accepts no more writes, the target starts to *serve* it, and the source *drops* it. A
//! shard's history is *complete* if it includes every write acknowledged up to the recovery time.
//!
//! - A shard that serves a slot is its only owner at that position. If its history is complete, its
//!   state of the slot is current.
//! - During a handover no shard serves the slot. The state that the source sealed is current if the
//!   target of the same attempt is complete and has not served the slot yet.
//!
//! Any other slot is *uncovered*. A slot that has never moved has no migration state in any log; it
//! belongs to the shard that the topology named before the snapshots were taken.

use std::collections::BTreeSet;
use std::rc::Rc;

use quoris_topology::JobId;
use quoris_types::LogIndex;

use crate::view::{SLOT_COUNT, Slot, SlotRange, slots_in};

/// One attempt of a migration job: `<job> <number>`.
type Attempt = Rc<str>;

#[derive(Clone, Debug, PartialEq, Eq)]
enum SlotState {
    /// The shard does not have the slot, or is only staging it.
    Absent,
    /// Served since this Unix time in milliseconds; 0 if it already was in the backup.
    Served(LogIndex),
    /// Read-only while this attempt hands it over.
    Sealed(Attempt),
    /// Dropped or staged again after it was sealed. `index` is the last entry with the sealed data.
    HandedOver { attempt: Attempt, index: LogIndex },
}

/// The migration states of one shard, from its backup or first entry up to `index`.
#[derive(Clone, Debug)]
pub struct SlotHistory {
    slots: Vec<SlotState>,
    /// Attempts of which this shard is the target.
    staged: BTreeSet<Attempt>,
    /// Attempts that ended with this shard serving the slots.
    served: BTreeSet<Attempt>,
    /// All attempts that this shard took part in.
    attempts: BTreeSet<Attempt>,
    /// The last known log index.
    pub index: LogIndex,
    /// Whether `index` includes every write that the shard acknowledged up to the recovery time.
    pub is_complete: bool,
    /// The last disaster recovery that is known to be complete. Slots that a later one has assigned
    /// to this shard may lack keys, and count as absent unless the shard had them from the start.
    pub completed_generation: u64,
}

/// Where a slot is restored from: a position in the list of histories, and a log index of that
/// shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotSource {
    /// The position of the history.
    pub shard: usize,
    /// The last log entry to apply.
    pub index: LogIndex,
}

impl SlotHistory {
    /// A complete history of a shard that serves `slots` unless a migration state says otherwise.
    pub fn new(slots: &[SlotRange], index: LogIndex) -> Self {
        let mut states = vec![SlotState::Absent; SLOT_COUNT];
        slots_in(slots).for_each(|slot| states[slot.index()] = SlotState::Served(LogIndex::FIRST));
        let (staged, served, attempts) = Default::default();
        SlotHistory {
            slots: states,
            staged,
            served,
            attempts,
            index,
            is_complete: true,
            completed_generation: 0,
        }
    }

    /// Records the migration states after the entry `index`, given as lines of
    /// `<state> <job> <attempt> <slot ranges>`. Returns `None` if the text is malformed.
    pub fn update(&mut self, index: LogIndex, time_ms: u64, states: &str) -> Option<()> {
        for line in states.lines() {
            let mut fields = line.split(' ');
            let name = fields.next()?;
            let job = fields.next()?;
            let attempt: Attempt = format!("{job} {}", fields.next()?).into();
            let generation = job.parse().ok().and_then(|job: JobId| job.recovery_generation());
            let is_restoring = generation > Some(self.completed_generation);
            match name {
                "served" => _ = self.served.insert(attempt.clone()),
                "staged" => _ = self.staged.insert(attempt.clone()),
                "sealed" | "retained" | "dropped" => {}
                _ => return None,
            }
            for range in fields {
                for slot in range.parse::<SlotRange>().ok()?.slots() {
                    let state = &mut self.slots[slot.index()];
                    *state = match (name, &*state) {
                        ("served", SlotState::Served(_))
                        | ("staged" | "retained" | "dropped", SlotState::HandedOver { .. }) => {
                            continue;
                        }
                        ("served", _) if is_restoring => continue,
                        ("served", _) => SlotState::Served(LogIndex(time_ms)),
                        ("sealed", _) => SlotState::Sealed(attempt.clone()),
                        (_, SlotState::Sealed(attempt)) => {
                            let index = index.previous()?;
                            SlotState::HandedOver { attempt: attempt.clone(), index }
                        }
                        _ => SlotState::Absent,
                    };
                }
            }
            self.attempts.insert(attempt);
        }
        self.index = index;
        Some(())
    }

    /// Records that the shard becomes the target of `attempt` after the recovery time.
    pub fn record_later_staging(&mut self, attempt: &str) {
        self.staged.insert(attempt.into());
        self.attempts.insert(attempt.into());
    }

    /// Whether both shards took part in one migration, which shows that they are of one cluster.
    pub fn shares_migration_with(&self, other: &SlotHistory) -> bool {
        !self.attempts.is_disjoint(&other.attempts)
    }

    /// Whether the shard serves the slot at `index`.
    pub fn serves(&self, slot: Slot) -> bool {
        matches!(self.slots[slot.index()], SlotState::Served(_))
    }

    /// Whether the shard has the slot's data at `index`.
    pub fn has_data(&self, slot: Slot) -> bool {
        matches!(self.slots[slot.index()], SlotState::Served(_) | SlotState::Sealed(_))
    }
}

/// The provably current source of each slot, or `None` if the slot is uncovered.
pub fn resolve_sources(histories: &[SlotHistory]) -> Vec<Option<SlotSource>> {
    Slot::all()
        .map(|slot| {
            serving_source(histories, slot, true).or_else(|| handover_source(histories, slot))
        })
        .collect()
}

/// The most recent copy of an uncovered slot, if there is any.
pub fn best_effort_source(histories: &[SlotHistory], slot: Slot) -> Option<SlotSource> {
    let find_sealed =
        || (0..histories.len()).find_map(|shard| sealed_source(histories, shard, slot));
    serving_source(histories, slot, false).or_else(|| find_sealed().map(|(_, source)| source))
}

/// The shard that serves the slot. Two shards can qualify if their clocks differ; the later owner
/// has all writes of the earlier one.
fn serving_source(
    histories: &[SlotHistory],
    slot: Slot,
    must_be_complete: bool,
) -> Option<SlotSource> {
    let owners = histories.iter().enumerate().filter_map(|(shard, history)| {
        let SlotState::Served(since_ms) = history.slots[slot.index()] else { return None };
        let source = SlotSource { shard, index: history.index };
        (history.is_complete || !must_be_complete).then_some((since_ms, source))
    });
    owners.max().map(|(_, source)| source)
}

/// The attempt for which `shard` sealed the slot, and the last index with the sealed data.
fn sealed_source(
    histories: &[SlotHistory],
    shard: usize,
    slot: Slot,
) -> Option<(&Attempt, SlotSource)> {
    match &histories[shard].slots[slot.index()] {
        SlotState::Sealed(attempt) => {
            Some((attempt, SlotSource { shard, index: histories[shard].index }))
        }
        SlotState::HandedOver { attempt, index } => {
            Some((attempt, SlotSource { shard, index: *index }))
        }
        SlotState::Absent | SlotState::Served(_) => None,
    }
}

/// The sealed state of a slot whose target provably has not started to serve it.
fn handover_source(histories: &[SlotHistory], slot: Slot) -> Option<SlotSource> {
    histories.iter().enumerate().find_map(|(shard, history)| {
        let (attempt, source) = sealed_source(histories, shard, slot)?;
        // An incomplete source may have cancelled the attempt and accepted more writes.
        let is_frozen = history.is_complete || !history.has_data(slot);
        let is_waiting = |target: &SlotHistory| {
            target.is_complete
                && target.staged.contains(attempt)
                && !target.served.contains(attempt)
        };
        (is_frozen && histories.iter().any(is_waiting)).then_some(source)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::diagnostics::fixture::slot_ranges;

    /// Slot 5 goes through these states at the indexes 1, 2, ...
    fn history(owns: bool, states: &[&str], is_complete: bool) -> SlotHistory {
        let slots = slot_ranges(if owns { &[(5, 5)] } else { &[] });
        let mut history = SlotHistory::new(&slots, LogIndex(0));
        for (index, state) in (1..).zip(states) {
            history.update(LogIndex(index), index, &format!("{state} job 1 5\n")).unwrap();
        }
        SlotHistory { is_complete, ..history }
    }

    #[test]
    fn every_migration_stage_is_resolved_or_uncovered() {
        // The states that a shard went through, and whether its history is complete.
        type Side = (&'static [&'static str], bool);
        // The source, the target, and the expected shard and log index.
        type Row = (Side, Side, Option<(usize, u64)>);
        let table: &[Row] = &[
            ((&[], true), (&[], false), Some((0, 0))),
            ((&[], true), (&["staged"], false), Some((0, 0))),
            ((&[], false), (&["staged"], true), None),
            ((&["sealed"], true), (&["staged"], true), Some((0, 1))),
            ((&["sealed"], true), (&["staged"], false), None),
            ((&["sealed"], false), (&["staged"], true), None),
            ((&["sealed"], true), (&[], true), None),
            ((&["sealed"], true), (&["staged", "served"], true), Some((1, 2))),
            ((&["sealed"], true), (&["staged", "served"], false), None),
            // The target's clock is ahead, or behind.
            ((&["sealed", "dropped"], false), (&["staged"], true), Some((0, 1))),
            ((&[], true), (&["staged", "served"], true), Some((1, 2))),
            // The source was removed before it archived the handover.
            ((&[], false), (&["staged", "served"], true), Some((1, 2))),
            ((&["sealed", "dropped"], true), (&["staged", "served"], false), None),
            // Cancelled.
            ((&["sealed"], true), (&["staged", "dropped"], true), Some((0, 1))),
            ((&["sealed", "served"], true), (&["staged"], false), Some((0, 2))),
        ];
        for (source, target, expected) in table {
            let histories = [history(true, source.0, source.1), history(false, target.0, target.1)];
            let actual =
                resolve_sources(&histories)[5].map(|source| (source.shard, source.index.0));
            assert_eq!(actual, *expected, "{source:?} {target:?}");
        }
    }

    #[test]
    fn staging_after_recovery_time_proves_the_handover() {
        let mut histories =
            [history(true, &["sealed", "dropped"], true), history(false, &[], true)];
        assert_eq!(resolve_sources(&histories)[5], None);
        histories[1].record_later_staging("job 1");
        assert_eq!(
            resolve_sources(&histories)[5],
            Some(SlotSource { shard: 0, index: LogIndex(1) })
        );
    }
}
