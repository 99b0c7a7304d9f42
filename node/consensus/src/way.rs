//! Records when entries reach each stage of replication, for command tracing.
//!
//! An event states that all entries up to an index have reached a stage. Recording is off until it
//! is enabled, and only recent events are kept, because an entry is looked up as soon as it has
//! been applied.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;

use crate::types::RaftId;

const KEPT: usize = 4096;

/// A stage of an entry's replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Station {
    /// Appended to this node's log.
    Written,
    /// Persisted on this node according to the configured durability.
    Durable,
    /// Acknowledged by this follower.
    Followed(RaftId),
}

/// Recent stage events of a group's entries. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Way(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    is_watched: AtomicBool,
    notes: Mutex<VecDeque<Note>>,
}

#[derive(Clone, Copy, Debug)]
struct Note {
    station: Station,
    last: u64,
    at: Instant,
}

impl Way {
    /// Starts recording.
    pub fn watch(&self) {
        self.0.is_watched.store(true, Ordering::Relaxed);
    }

    /// Returns when the entry at `index`, which was proposed at `since`, reached each stage.
    pub fn of(&self, index: u64, since: Instant) -> BTreeMap<Station, Instant> {
        let notes = self.0.notes.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = notes.iter().rev().take_while(|note| note.at >= since);
        // The oldest event that covers the entry is collected last and overwrites the others.
        recent.filter(|note| note.last >= index).map(|note| (note.station, note.at)).collect()
    }

    /// Records that all entries up to `last` have reached `stage`.
    #[inline]
    pub(crate) fn passed(&self, station: Station, last: u64) {
        if self.0.is_watched.load(Ordering::Relaxed) {
            self.note(Note { station, last, at: Instant::now() });
        }
    }

    fn note(&self, note: Note) {
        let mut notes = self.0.notes.lock().unwrap_or_else(PoisonError::into_inner);
        if notes.len() == KEPT {
            notes.pop_front();
        }
        notes.push_back(note);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_entry_came_when_the_first_note_covered_it() {
        let (way, start) = (Way::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        let notes = [
            (Station::Written, 9, 0),
            (Station::Written, 5, 10),
            (Station::Followed(3), 4, 11),
            (Station::Durable, 5, 12),
            (Station::Written, 6, 13),
            (Station::Followed(3), 6, 14),
            (Station::Durable, 6, 15),
        ];
        for (station, last, millis) in notes {
            way.note(Note { station, last, at: at(millis) });
        }
        let expected = [
            (Station::Written, at(10)),
            (Station::Durable, at(12)),
            (Station::Followed(3), at(14)),
        ];
        // An event from before the proposal refers to a different entry at the same index.
        assert_eq!(way.of(5, at(1)), BTreeMap::from(expected));
        assert_eq!(way.of(7, at(1)), BTreeMap::new());
    }

    #[test]
    fn nobody_takes_notes_unasked() {
        let (way, start) = (Way::default(), Instant::now());
        way.passed(Station::Written, 1);
        assert!(way.of(1, start).is_empty());
        way.watch();
        way.passed(Station::Written, 1);
        assert_eq!(way.of(1, start).len(), 1);
    }
}
