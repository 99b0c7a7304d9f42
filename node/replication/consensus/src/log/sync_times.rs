//! Measures how long appends to a shard's log take to become durable.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quoris_types::latency::Histogram;
use tokio::time::Instant;

/// The recent median covers this many appends.
const RECENT_APPENDS: usize = 15;
/// Fewer appends have no median, because one stall would decide it.
const RECENT_APPENDS_MIN: usize = 5;
/// An older append says nothing about the disk's present state.
const RECENT_AGE_MAX: Duration = Duration::from_mins(5);

/// Cheap to clone, and usable from any thread.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncTimes(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    histogram: Histogram,
    /// The start and the duration of the latest appends, oldest first.
    recent: VecDeque<(Instant, Duration)>,
}

impl SyncTimes {
    /// Records an append that has just become durable.
    pub(crate) fn record(&self, started_at: Instant) {
        let duration = started_at.elapsed();
        let mut state = self.state();
        state.histogram.record_duration(duration);
        if state.recent.len() == RECENT_APPENDS {
            state.recent.pop_front();
        }
        state.recent.push_back((started_at, duration));
    }

    pub(crate) fn histogram(&self) -> Histogram {
        self.state().histogram.clone()
    }

    pub(crate) fn reset_histogram(&self) {
        self.state().histogram = Histogram::default();
    }

    pub(crate) fn recent_median(&self) -> Option<Duration> {
        let state = self.state();
        let recent = state.recent.iter().filter(|(at, _)| at.elapsed() < RECENT_AGE_MAX);
        let mut durations: Vec<_> = recent.map(|(_, duration)| *duration).collect();
        durations.sort_unstable();
        (durations.len() >= RECENT_APPENDS_MIN).then(|| durations[durations.len() / 2])
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn median_ignores_single_stalls_and_old_appends() {
        let times = SyncTimes::default();
        let append = async |count, millis| {
            for _ in 0..count {
                let started_at = Instant::now();
                advance(Duration::from_millis(millis)).await;
                times.record(started_at);
            }
            times.recent_median().map(|median| median.as_millis())
        };
        assert_eq!(append(1, 900).await, None);
        assert_eq!(append(RECENT_APPENDS, 2).await, Some(2));
        assert_eq!(append(1, 900).await, Some(2));
        assert_eq!(append(RECENT_APPENDS / 2, 30).await, Some(30));
        advance(RECENT_AGE_MAX).await;
        assert_eq!(append(1, 2).await, None);
    }
}
