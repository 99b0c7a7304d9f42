//! Slows a shard's writers so that a full sync can complete.
//!
//! While a node sends its data to a Redis replica, or to a follower with `persistence none`, the
//! writes that arrive meanwhile stay in its memory. That node reports the *room* that is left for
//! them, and the leader admits a fraction of it per second. Progress keeps a report valid, so a
//! replica that stalls or trickles slows no writer, and is dropped when the room is used up.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use quoris_types::RaftId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// This much progress extends a report by one second.
const PROGRESS_BYTES_PER_SECOND: f64 = 1e6;
/// The time after its last progress in which a replica loads the data and reads the later writes.
const VALIDITY_MAX: Duration = Duration::from_secs(3);
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// The admitted rate would fill the room in this many seconds, which exceeds [`VALIDITY_MAX`].
const FILL_SECONDS: u64 = 4;
const WRITE_BYTES_PER_SECOND_MIN: u64 = 128 << 10;
/// Unused time is credited up to the interval at which waiting writes are retried.
const BURST: Duration = Duration::from_millis(100);
const BATCH_DELAY_MAX: Duration = Duration::from_secs(1);
/// Writers wait at most this long per [`PERIOD`], even if a replica requests one sync after another.
const PERIOD_DELAY_MAX: Duration = Duration::from_secs(30);
const PERIOD: Duration = Duration::from_mins(5);

/// The state of a full sync, as sent in pings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SyncReport {
    room_bytes: u64,
    validity: Duration,
}

struct FullSync {
    room_bytes: u64,
    expires_at: Instant,
}

/// The full syncs of this shard, and the delay that they impose on its writers.
#[derive(Default)]
pub struct SyncPacing {
    /// By sending node; `None` is this node.
    syncs: RefCell<BTreeMap<Option<RaftId>, FullSync>>,
    reported_at: Cell<Option<Instant>>,
    held_until: Cell<Option<Instant>>,
    period_start: Cell<Option<Instant>>,
    period_delay: Cell<Duration>,
}

impl SyncPacing {
    /// Records that a sync of this node has advanced by `bytes`. Returns whether a report is due.
    pub(crate) fn on_progress(&self, bytes: usize, room_bytes: u64, now: Instant) -> bool {
        let validity = self.local_report(now).map_or(Duration::ZERO, |report| report.validity)
            + Duration::from_secs_f64(bytes as f64 / PROGRESS_BYTES_PER_SECOND);
        self.on_report(None, SyncReport { room_bytes, validity }, now);
        let is_due = validity > REPORT_INTERVAL
            && self.reported_at.get().is_none_or(|at| now - at >= REPORT_INTERVAL);
        if is_due {
            self.reported_at.set(Some(now));
        }
        is_due
    }

    pub(crate) fn local_report(&self, now: Instant) -> Option<SyncReport> {
        let &FullSync { room_bytes, expires_at } = self.syncs.borrow().get(&None)?;
        Some(SyncReport { room_bytes, validity: expires_at.checked_duration_since(now)? })
    }

    pub(crate) fn on_report(&self, peer: Option<RaftId>, report: SyncReport, now: Instant) {
        let expires_at = now + report.validity.min(VALIDITY_MAX);
        self.syncs
            .borrow_mut()
            .insert(peer, FullSync { room_bytes: report.room_bytes, expires_at });
    }

    /// Whether a sync may be in progress.
    #[inline]
    pub fn is_active(&self) -> bool {
        !self.syncs.borrow().is_empty()
    }

    /// Accounts for a batch of `bytes` that the leader has proposed.
    #[cold]
    pub fn charge(&self, bytes: usize, now: Instant) {
        let mut syncs = self.syncs.borrow_mut();
        syncs.retain(|_, sync| sync.expires_at > now);
        let Some(room_bytes) = syncs.values().map(|sync| sync.room_bytes).min() else { return };
        if self.period_start.get().is_none_or(|start| now - start >= PERIOD) {
            self.period_start.set(Some(now));
            self.period_delay.take();
        }
        if self.period_delay.get() < PERIOD_DELAY_MAX {
            let rate = (room_bytes / FILL_SECONDS).max(WRITE_BYTES_PER_SECOND_MIN);
            let start = self.held_until.get().max(now.checked_sub(BURST)).unwrap_or(now);
            let end = start + Duration::from_secs_f64(bytes as f64 / rate as f64);
            let end = end.min(now + BATCH_DELAY_MAX);
            self.held_until.set(Some(end));
            if end > now {
                // The writers may wait until their next retry.
                self.period_delay.update(|delay| delay + (end - start).max(BURST));
            }
        }
    }

    pub fn holds_writes(&self, now: Instant) -> bool {
        self.held_until.get() > Some(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second in which a writer of 10 MB/s exhausts a follower's room of 100 MB. The
    /// follower's sync advances by `progress(second)` bytes per second.
    fn overflow_second(progress: fn(u64) -> usize) -> u64 {
        let (leader, follower) = (SyncPacing::default(), SyncPacing::default());
        let (start, mut room_bytes, mut ms) = (Instant::now(), 100_000_000, 0);
        while room_bytes > 0 {
            let (now, bytes) = (start + Duration::from_millis(ms), progress(ms / 1000) / 100);
            if bytes > 0 && follower.on_progress(bytes, room_bytes, now) {
                leader.on_report(Some(1), follower.local_report(now).unwrap(), now);
            }
            if !leader.holds_writes(now) {
                leader.charge(100_000, now);
                room_bytes -= 100_000;
            }
            ms += 10;
        }
        ms / 1000
    }

    #[test]
    fn only_a_sync_that_makes_progress_slows_writers() {
        assert!(overflow_second(|_| 5_000_000) > 15);
        assert_eq!(overflow_second(|_| 100_000), 10, "it trickles");
        assert_eq!(overflow_second(|second| if second < 3 { 1 << 30 } else { 0 }), 10, "it stalls");
    }

    #[test]
    fn endless_syncs_hold_writers_for_a_tenth_of_the_time() {
        let (pacing, start) = (SyncPacing::default(), Instant::now());
        let held = (0..600).map(|second| start + Duration::from_secs(second)).filter(|now| {
            assert!(!pacing.holds_writes(*now));
            pacing.on_progress(1 << 30, 0, *now);
            pacing.charge(1 << 30, *now);
            pacing.holds_writes(*now)
        });
        assert_eq!(held.count(), 60);
    }
}
