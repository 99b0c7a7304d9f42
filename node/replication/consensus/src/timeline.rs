//! Records when entries reach each stage of replication, for command tracing.
//!
//! An event states that all entries up to an index have reached a stage. Recording is off until it
//! is enabled, and only recent events are kept, because an entry is looked up as soon as it has
//! been applied.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quoris_types::{LogIndex, RaftId};
use tokio::time::Instant;

const EVENTS_MAX: usize = 4096;

/// A stage of an entry's replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Appended to this node's log.
    Written,
    /// Persisted on this node according to the configured durability.
    Durable,
    /// Acknowledged by this follower.
    Replicated(RaftId),
}

/// Recent stage events of a group's entries. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct EntryTimeline(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    is_enabled: AtomicBool,
    events: Mutex<VecDeque<StageEvent>>,
}

#[derive(Clone, Copy, Debug)]
struct StageEvent {
    stage: Stage,
    last_index: LogIndex,
    at: Instant,
}

impl EntryTimeline {
    /// Starts recording.
    pub fn enable(&self) {
        self.0.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Returns when the entry at `index`, which was proposed at `proposed_at`, reached each stage.
    pub fn stages_of(&self, index: LogIndex, proposed_at: Instant) -> BTreeMap<Stage, Instant> {
        let events = self.0.events.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = events.iter().rev().take_while(|event| event.at >= proposed_at);
        // The oldest event that covers the entry is collected last and overwrites the others.
        recent
            .filter(|event| event.last_index >= index)
            .map(|event| (event.stage, event.at))
            .collect()
    }

    /// Records that all entries up to `last_index` have reached `stage`.
    #[inline]
    pub(crate) fn record(&self, stage: Stage, last_index: LogIndex) {
        if self.0.is_enabled.load(Ordering::Relaxed) {
            self.push(StageEvent { stage, last_index, at: Instant::now() });
        }
    }

    fn push(&self, event: StageEvent) {
        let mut events = self.0.events.lock().unwrap_or_else(PoisonError::into_inner);
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(event);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn stage_time_is_that_of_the_first_covering_event() {
        let (timeline, start) = (EntryTimeline::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        let events = [
            (Stage::Written, 9, 0),
            (Stage::Written, 5, 10),
            (Stage::Replicated(3), 4, 11),
            (Stage::Durable, 5, 12),
            (Stage::Written, 6, 13),
            (Stage::Replicated(3), 6, 14),
            (Stage::Durable, 6, 15),
        ];
        for (stage, last_index, millis) in events {
            timeline.push(StageEvent { stage, last_index: LogIndex(last_index), at: at(millis) });
        }
        let expected =
            [(Stage::Written, at(10)), (Stage::Durable, at(12)), (Stage::Replicated(3), at(14))];
        // An event from before the proposal refers to a different entry at the same index.
        assert_eq!(timeline.stages_of(LogIndex(5), at(1)), BTreeMap::from(expected));
        assert_eq!(timeline.stages_of(LogIndex(7), at(1)), BTreeMap::new());
    }

    #[test]
    fn nothing_is_recorded_until_enabled() {
        let (timeline, start) = (EntryTimeline::default(), Instant::now());
        timeline.record(Stage::Written, LogIndex(1));
        assert!(timeline.stages_of(LogIndex(1), start).is_empty());
        timeline.enable();
        timeline.record(Stage::Written, LogIndex(1));
        assert_eq!(timeline.stages_of(LogIndex(1), start).len(), 1);
    }
}
