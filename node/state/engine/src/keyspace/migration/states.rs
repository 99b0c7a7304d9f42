//! The replicated state machine that decides which slots a shard serves. See [`super`] for the
//! state diagram.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::{self, Write as _};

use quoris_types::{SLOT_COUNT, Slot};

use super::SlotSet;
use crate::error::{CommandError, Result};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SlotState {
    /// Commands may access the slot, provided that the shard owns it.
    #[default]
    Served,
    /// Source shard: ownership may have moved, so all access is rejected until that is decided.
    Sealed,
    /// Source shard: ownership has moved. The keys are invisible like staged ones, and are kept
    /// until the standby sites have the target's copy.
    Retained,
    /// Target shard: the slot is being imported and is invisible to clients.
    Staged,
    /// The slot's keys were deleted after it was migrated away or its import was canceled.
    Dropped,
}

impl SlotState {
    const ALL: [SlotState; 5] =
        [Self::Served, Self::Sealed, Self::Retained, Self::Staged, Self::Dropped];

    /// Returns the name used in snapshots.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::Sealed => "sealed",
            Self::Retained => "retained",
            Self::Staged => "staged",
            Self::Dropped => "dropped",
        }
    }
}

/// One attempt of a migration job. An interrupted job restarts with a higher attempt number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MigrationAttempt {
    pub job: [u8; 20],
    pub number: u64,
}

impl MigrationAttempt {
    /// Parses a job ID of 40 hexadecimal digits and an attempt number.
    pub fn parse(job: &[u8], number: &[u8]) -> Option<MigrationAttempt> {
        let job = hex::FromHex::from_hex(job).ok()?;
        let number = quoris_resp::parse_i64(number)?;
        Some(MigrationAttempt { job, number: u64::try_from(number).ok()? })
    }

    /// Returns whether this is a different job, or a later attempt of the same job.
    fn supersedes(&self, other: &MigrationAttempt) -> bool {
        self.job != other.job || self.number > other.number
    }
}

impl fmt::Display for MigrationAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", hex::encode(self.job), self.number)
    }
}

/// A state transition requested by `quoris.slots`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotChange {
    /// The target empties the slots and starts importing.
    Stage,
    /// The source stops serving the slots.
    Seal,
    /// The source hides the migrated slots.
    Retain,
    /// The target takes over the slots, or the source resumes after a cancellation.
    Serve,
    /// The source deletes the migrated slots, or the target discards a canceled import.
    Drop,
}

impl SlotChange {
    /// Parses a transition name, ignoring case.
    pub fn parse(text: &[u8]) -> Option<SlotChange> {
        let all = [Self::Stage, Self::Seal, Self::Retain, Self::Serve, Self::Drop];
        all.into_iter().find(|change| text.eq_ignore_ascii_case(change.name().as_bytes()))
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Stage => "stage",
            Self::Seal => "seal",
            Self::Retain => "retain",
            Self::Serve => "serve",
            Self::Drop => "drop",
        }
    }

    /// Returns the slot's next state, `None` if this attempt already made the transition, or `Err`
    /// if it is invalid.
    fn next_state(
        self,
        slot: SlotRecord,
        attempt: MigrationAttempt,
        holds_keys: bool,
    ) -> Result<Option<SlotState>, ()> {
        use SlotState::{Dropped, Retained, Sealed, Served, Staged};
        let is_same_attempt = slot.attempt == Some(attempt);
        let is_newer_attempt = slot.attempt.is_none_or(|last| attempt.supersedes(&last));
        match (self, slot.state) {
            (Self::Stage, Staged)
            | (Self::Seal, Sealed)
            | (Self::Retain, Retained)
            | (Self::Serve, Served)
            | (Self::Drop, Dropped)
                if is_same_attempt =>
            {
                Ok(None)
            }
            // Never stage over visible keys, so that a faulty request cannot destroy data.
            (Self::Stage, Served) if is_newer_attempt && !holds_keys => Ok(Some(Staged)),
            (Self::Stage, Staged | Dropped) if is_newer_attempt => Ok(Some(Staged)),
            (Self::Seal, Served) if is_newer_attempt => Ok(Some(Sealed)),
            (Self::Retain, Sealed) if is_same_attempt => Ok(Some(Retained)),
            (Self::Serve, Staged | Sealed | Retained) if is_same_attempt => Ok(Some(Served)),
            (Self::Drop, Staged | Sealed | Retained) if is_same_attempt => Ok(Some(Dropped)),
            _ => Err(()),
        }
    }
}

/// A slot's state and the attempt that set it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SlotRecord {
    state: SlotState,
    /// The last attempt that changed it, if one ever did.
    attempt: Option<MigrationAttempt>,
}

/// Bitmaps of the slots that are not served, for fast lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnservedSlots {
    pub(crate) all: SlotSet,
    /// Includes the retained slots.
    pub(crate) staged: SlotSet,
    pub(crate) sealed: SlotSet,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotStates {
    /// For each slot, an index into `records`. Empty until the first migration.
    indexes: Vec<u16>,
    /// The distinct records, in order of first occurrence.
    records: Vec<SlotRecord>,
    /// None if all are served.
    unserved: Option<Arc<UnservedSlots>>,
}

impl SlotStates {
    pub fn state(&self, slot: Slot) -> SlotState {
        self.record(slot).state
    }

    /// The last attempt that changed the state of a slot, if one ever did.
    pub fn attempt(&self, slot: Slot) -> Option<MigrationAttempt> {
        self.record(slot).attempt
    }

    fn record(&self, slot: Slot) -> SlotRecord {
        self.indexes
            .get(slot.index())
            .map_or_else(SlotRecord::default, |index| self.records[*index as usize])
    }

    /// Returns whether commands may access a slot.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.unserved.as_ref().is_none_or(|unserved| !unserved.all.contains(slot))
    }

    pub fn slots_in_state(&self, state: SlotState) -> SlotSet {
        Slot::all().filter(|slot| self.state(*slot) == state).collect()
    }

    /// The staged and the retained slots, whose keys clients do not see.
    pub fn hidden(&self) -> SlotSet {
        self.unserved.as_ref().map(|unserved| unserved.staged.clone()).unwrap_or_default()
    }

    /// The slots that are in a state because of an attempt.
    pub fn slots_of_attempt(&self, state: SlotState, attempt: MigrationAttempt) -> SlotSet {
        let target = SlotRecord { state, attempt: Some(attempt) };
        Slot::all().filter(|slot| self.record(*slot) == target).collect()
    }

    /// Groups the slots that a migration has touched by state and attempt.
    pub fn groups(&self) -> impl Iterator<Item = (SlotState, MigrationAttempt, SlotSet)> + '_ {
        self.records.iter().filter_map(|record| {
            let attempt = record.attempt?;
            Some((record.state, attempt, self.slots_of_attempt(record.state, attempt)))
        })
    }

    pub(crate) fn unserved(&self) -> Option<&Arc<UnservedSlots>> {
        self.unserved.as_ref()
    }

    /// Atomically applies a transition to `slots`, and returns those whose state changed.
    ///
    /// # Errors
    /// Fails without changes if the transition is invalid for one of the slots.
    pub(crate) fn change(
        &mut self,
        change: SlotChange,
        attempt: MigrationAttempt,
        slots: &SlotSet,
        holds_keys: impl Fn(Slot) -> bool,
    ) -> Result<SlotSet> {
        let mut records: Vec<SlotRecord> = Slot::all().map(|slot| self.record(slot)).collect();
        let mut changed = SlotSet::default();
        for slot in slots.iter() {
            let record = &mut records[slot.index()];
            let next = change.next_state(*record, attempt, holds_keys(slot)).map_err(|()| {
                let (number, state) = (slot.number(), record.state.name());
                let attempt_suffix =
                    record.attempt.map_or_else(String::new, |last| format!(" by {last}"));
                CommandError::text(format!("ERR slot {number} is {state}{attempt_suffix}"))
            })?;
            if let Some(state) = next {
                *record = SlotRecord { state, attempt: Some(attempt) };
                changed.insert(slot);
            }
        }
        if !changed.is_empty() {
            *self = SlotStates::from_records(&records);
            let is_served = change == SlotChange::Serve;
            debug_assert!(slots.iter().all(|slot| self.serves(slot) == is_served));
        }
        Ok(changed)
    }

    fn from_records(per_slot: &[SlotRecord]) -> SlotStates {
        let (mut indexes, mut records) = (vec![0; SLOT_COUNT], Vec::<SlotRecord>::new());
        let mut unserved = UnservedSlots::default();
        for (slot, record) in Slot::all().zip(per_slot) {
            // Adjacent slots usually have the same record.
            let last =
                usize::from(slot.index().checked_sub(1).map_or(0, |previous| indexes[previous]));
            let existing = if records.get(last) == Some(record) {
                Some(last)
            } else {
                records.iter().position(|candidate| candidate == record)
            };
            indexes[slot.index()] = existing.unwrap_or_else(|| {
                records.push(*record);
                records.len() - 1
            }) as u16;
            match record.state {
                SlotState::Served => continue,
                SlotState::Staged | SlotState::Retained => unserved.staged.insert(slot),
                SlotState::Sealed => unserved.sealed.insert(slot),
                SlotState::Dropped => false,
            };
            unserved.all.insert(slot);
        }
        if records == [SlotRecord::default()] {
            return SlotStates::default();
        }
        let unserved = (!unserved.all.is_empty()).then(|| Arc::new(unserved));
        SlotStates { indexes, records, unserved }
    }

    /// Serializes the states for snapshots and digests, one line per group. Empty if no slot was
    /// ever migrated.
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        for (state, attempt, slots) in self.groups() {
            let _ = writeln!(text, "{} {attempt} {slots}", state.name());
        }
        text
    }

    /// Reads [`SlotStates::to_text`].
    pub(crate) fn from_text(text: &str) -> Option<SlotStates> {
        let mut records = vec![SlotRecord::default(); SLOT_COUNT];
        for line in text.lines() {
            let mut tokens = line.split(' ');
            let name = tokens.next()?;
            let state = SlotState::ALL.into_iter().find(|state| state.name() == name)?;
            let attempt =
                MigrationAttempt::parse(tokens.next()?.as_bytes(), tokens.next()?.as_bytes())?;
            let mut slots = SlotSet::default();
            tokens.try_for_each(|range| slots.add_range(range))?;
            let record = SlotRecord { state, attempt: Some(attempt) };
            slots.iter().for_each(|slot| records[slot.index()] = record);
        }
        Some(SlotStates::from_records(&records))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(job: u8, number: u64) -> MigrationAttempt {
        MigrationAttempt { job: [job; 20], number }
    }

    fn slot_set(ranges: &[&str]) -> SlotSet {
        let mut slots = SlotSet::default();
        ranges.iter().for_each(|range| slots.add_range(range).expect("the range is valid"));
        slots
    }

    #[test]
    fn transitions_match_the_state_diagram() {
        use SlotChange::{Drop, Retain, Seal, Serve, Stage};

        type Row = (&'static [(SlotChange, u64)], Result<SlotState, ()>);
        let table: &[Row] = &[
            (&[], Ok(SlotState::Served)),
            (&[(Seal, 1), (Drop, 1)], Ok(SlotState::Dropped)),
            (&[(Seal, 1), (Serve, 1)], Ok(SlotState::Served)),
            (&[(Seal, 1), (Retain, 1), (Retain, 1)], Ok(SlotState::Retained)),
            (&[(Seal, 1), (Retain, 1), (Drop, 1)], Ok(SlotState::Dropped)),
            (&[(Seal, 1), (Retain, 1), (Serve, 1)], Ok(SlotState::Served)),
            (&[(Seal, 1), (Serve, 1), (Seal, 2)], Ok(SlotState::Sealed)),
            (&[(Stage, 1), (Serve, 1)], Ok(SlotState::Served)),
            (&[(Stage, 1), (Drop, 1), (Stage, 2)], Ok(SlotState::Staged)),
            (&[(Stage, 1), (Stage, 2), (Serve, 2)], Ok(SlotState::Served)),
            // Repeated transitions are idempotent.
            (&[(Seal, 1), (Seal, 1), (Drop, 1), (Drop, 1)], Ok(SlotState::Dropped)),
            (&[(Stage, 1), (Stage, 1), (Serve, 1), (Serve, 1)], Ok(SlotState::Served)),
            // Stale attempts are rejected.
            (&[(Seal, 1), (Serve, 1), (Seal, 1)], Err(())),
            (&[(Stage, 1), (Serve, 1), (Stage, 1)], Err(())),
            (&[(Stage, 2), (Stage, 1)], Err(())),
            (&[(Stage, 1), (Stage, 2), (Serve, 1)], Err(())),
            (&[(Stage, 1), (Stage, 2), (Drop, 1)], Err(())),
            // Out of order.
            (&[(Serve, 1)], Err(())),
            (&[(Drop, 1)], Err(())),
            (&[(Seal, 1), (Stage, 2)], Err(())),
            (&[(Stage, 1), (Seal, 2)], Err(())),
            (&[(Seal, 1), (Drop, 1), (Seal, 2)], Err(())),
            (&[(Seal, 1), (Drop, 1), (Serve, 1)], Err(())),
        ];
        let slot = Slot::new(5).expect("the slot number is in range");
        for (changes, expected) in table {
            let mut states = SlotStates::default();
            let mut change = |(change, number): &(SlotChange, u64)| {
                let slots = slot_set(&["3-7"]);
                states.change(*change, attempt(1, *number), &slots, |_| false).map(drop)
            };
            let result = changes.iter().try_for_each(&mut change).map_err(|_| ());
            assert_eq!(result.map(|()| states.state(slot)), *expected, "{changes:?}");
        }
    }

    #[test]
    fn transitions_are_atomic() {
        let mut states = SlotStates::default();
        let no_keys = |_| false;
        states
            .change(SlotChange::Seal, attempt(1, 1), &slot_set(&["9"]), no_keys)
            .expect("a served slot can be sealed");
        let previous = states.clone();
        let error = states.change(SlotChange::Stage, attempt(2, 1), &slot_set(&["0-20"]), no_keys);
        assert_eq!(
            error.expect_err("slot 9 is sealed").as_str(),
            "ERR slot 9 is sealed by 0101010101010101010101010101010101010101 1"
        );
        let has_keys = |slot: Slot| slot.number() == 3;
        states
            .change(SlotChange::Stage, attempt(2, 1), &slot_set(&["0-8"]), has_keys)
            .expect_err("slot 3 holds keys");
        assert_eq!(states, previous);
        let changed = states.change(SlotChange::Seal, attempt(1, 1), &slot_set(&["8-9"]), no_keys);
        assert_eq!(changed, Ok(slot_set(&["8"])));
    }

    #[test]
    fn text_format_round_trips() {
        let mut states = SlotStates::default();
        assert_eq!(SlotStates::from_text(""), Some(SlotStates::default()));
        for (change, job, slots) in [
            (SlotChange::Seal, 1, "100-200"),
            (SlotChange::Drop, 1, "100-200"),
            (SlotChange::Stage, 2, "0-16"),
            (SlotChange::Serve, 2, "0-16"),
            (SlotChange::Stage, 3, "150-300"),
            (SlotChange::Seal, 4, "16383"),
        ] {
            let slots = slot_set(&[slots]);
            let _ = states.change(change, attempt(job, 7), &slots, |_| false);
            assert_eq!(SlotStates::from_text(&states.to_text()).as_ref(), Some(&states));
        }
        assert_eq!(states.to_text().lines().count(), 4);
        for text in
            ["x", "served", "sealed 01 1 5", "lost 0101010101010101010101010101010101010101 1 5"]
        {
            assert_eq!(SlotStates::from_text(text), None, "{text}");
        }
    }
}
