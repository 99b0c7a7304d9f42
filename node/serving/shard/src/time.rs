//! Shard time: the timestamp of log entries, by which keys expire.
//!
//! It follows the leader's wall clock, with four exceptions:
//!
//! - The clock that the node passes to the shard delays a large forward step by a minute.
//! - A leader whose clock disagrees with its quorum's never uses it. It timestamps entries with the
//!   [quorum clock](quoris_consensus::ClockSkew) and transfers leadership.
//! - Shard time does not decrease. If it is ahead of the clock, because a majority of the clocks
//!   was wrong, it advances at [`SLEW_NUMERATOR`]/[`SLEW_DENOMINATOR`] of real time until the clock
//!   has caught up. Meanwhile relative TTLs last up to a tenth longer, and absolute expiration
//!   times come early.
//! - An operator can set it back with a [reset](crate::time_reset).
//!
//! Reads hide only what has expired at the last *applied* timestamp. A leader whose clock has
//! passed an expiration time that matters to a read first
//! [commits its time](crate::proposals::InternalProposals::commit_current_time).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::Cluster;
use quoris_consensus::{CLOCK_SKEW_MAX_MS, ClockSkew};
use quoris_env::Clock;
use quoris_env::next_tick;
use tokio::time::Instant;

use crate::group::GroupCell;

/// The wall clock is read again after this many milliseconds, and extrapolated from the monotonic
/// clock in between.
const CLOCK_CACHE_MS: u128 = 100;

/// How often the leader compares its clock with the quorum's while the shard is idle.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How far shard time may be behind that of a shard that imports its slots, in milliseconds.
/// Generous, because it includes the time that the data spends in transit.
const IMPORT_LAG_MAX_MS: u64 = 60_000;

/// Rate of shard time relative to real time while it is ahead of the clock.
const SLEW_NUMERATOR: u128 = 9;
const SLEW_DENOMINATOR: u128 = 10;

/// This node's view of shard time.
#[derive(Debug, Default)]
struct ShardTime {
    /// The newest timestamp of an entry, in Unix milliseconds.
    newest_entry_ms: Cell<u64>,
    /// While shard time is ahead of the clock: a monotonic instant and the shard time at that
    /// instant.
    anchor: Cell<Option<(Instant, u64)>>,
    /// The latest [`ClockSkew::correction_ms`]; zero on a follower.
    correction_ms: Cell<i64>,
    /// A [reset](crate::time_reset) is in progress.
    is_resetting: Cell<bool>,
}

/// Ends a reset when it is dropped.
pub(crate) struct ResetGuard<'a>(&'a ShardTime);

impl Drop for ResetGuard<'_> {
    fn drop(&mut self) {
        self.0.is_resetting.set(false);
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the times of the two shards differ by {difference_ms} ms: correct the clocks, then run \
     CLUSTER RESETTIME on the shard that is ahead"
)]
pub(crate) struct TimeMismatch {
    difference_ms: u64,
}

/// The source of wall-clock time and of shard time.
pub(crate) struct ShardClock {
    time: ShardTime,
    wall_clock: Rc<dyn Clock>,
    /// The last reading of the wall clock: when it was taken, and its Unix time in milliseconds.
    wall_anchor: Cell<(Instant, u64)>,
    group: Rc<GroupCell>,
}

impl ShardClock {
    /// `now_ms` is the current reading of `wall_clock`.
    pub(crate) fn new(wall_clock: Rc<dyn Clock>, now_ms: u64, group: &Rc<GroupCell>) -> Self {
        ShardClock {
            time: ShardTime::default(),
            wall_clock,
            wall_anchor: Cell::new((Instant::now(), now_ms)),
            group: Rc::clone(group),
        }
    }

    /// The wall clock at `now`, in milliseconds since the Unix epoch.
    #[inline]
    pub(crate) fn unix_ms(&self, now: Instant) -> u64 {
        let (anchor, unix_ms) = self.wall_anchor.get();
        let elapsed = now.saturating_duration_since(anchor).as_millis();
        if elapsed < CLOCK_CACHE_MS {
            return unix_ms + elapsed as u64;
        }
        let unix_ms = self.wall_clock.unix_ms();
        self.wall_anchor.set((now, unix_ms));
        unix_ms
    }

    /// Shard time at `now`, for reads. Never used as a timestamp: it may lag behind a clock
    /// correction.
    #[inline]
    pub(crate) fn time_ms_at(&self, now: Instant) -> u64 {
        self.time
            .time_at(now, self.unix_ms(now).saturating_add_signed(self.time.correction_ms.get()))
    }

    /// Shard time at this moment, which would be the timestamp of a new entry.
    pub(crate) fn now_ms(&self) -> u64 {
        let now = Instant::now();
        let local_ms = self.unix_ms(now);
        let correction_ms = match self.group.try_get().filter(|group| group.is_leader()) {
            Some(group) => match group.clock_skew(local_ms) {
                Some(skew) => skew.correction_ms(),
                // A new leader can trust neither its clock nor the timestamps that it has applied,
                // which a later entry may reset.
                None => return local_ms.min(self.time.newest_entry_ms.get()),
            },
            None => 0,
        };
        self.time.correction_ms.set(correction_ms);
        let clock_ms = local_ms.saturating_add_signed(correction_ms);
        if self.time.is_resetting.get() { clock_ms } else { self.time.time_at(now, clock_ms) }
    }

    /// How this node's clock compares with those of the other voters; `None` unless it leads.
    pub(crate) fn clock_skew(&self) -> Option<ClockSkew> {
        self.group.try_get()?.clock_skew(self.unix_ms(Instant::now()))
    }

    /// By how many milliseconds shard time is ahead of this node's clock (on a leader: of the
    /// corrected clock).
    pub(crate) fn time_ahead_ms(&self) -> u64 {
        let now = Instant::now();
        let correction_ms = self.clock_skew().map_or(0, |skew| skew.correction_ms());
        let clock_ms = self.unix_ms(now).saturating_add_signed(correction_ms);
        self.time.time_at(now, clock_ms) - clock_ms
    }

    /// Records the timestamp of an entry.
    pub(crate) fn observe_timestamp(&self, ms: u64) {
        self.time.observe_timestamp(ms);
    }

    /// The applied state has this time, which may be earlier than that of previous entries.
    pub(crate) fn reset(&self, ms: u64) {
        self.time.reset(ms);
    }

    /// Makes new entries carry the clock's time until the guard is dropped. Returns `None` if a
    /// reset is already in progress.
    pub(crate) fn begin_reset(&self) -> Option<ResetGuard<'_>> {
        (!self.time.is_resetting.replace(true)).then(|| ResetGuard(&self.time))
    }

    /// Prepares for keys from a shard whose time is `source_ms`: later entries get no earlier
    /// timestamp, so that a key that has expired there stays expired here.
    ///
    /// # Errors
    /// A message for the operator if the two times are too far apart. Accepting the keys would
    /// expire those of one shard early.
    pub(crate) fn adopt_time(&self, source_ms: u64) -> Result<(), TimeMismatch> {
        let local_ms = self.now_ms();
        let is_within_tolerance = source_ms <= local_ms + CLOCK_SKEW_MAX_MS
            && local_ms <= source_ms + IMPORT_LAG_MAX_MS
            && !self.time.is_resetting.get();
        if !is_within_tolerance {
            return Err(TimeMismatch { difference_ms: source_ms.abs_diff(local_ms) });
        }
        self.time.observe_timestamp(source_ms);
        Ok(())
    }

    /// Logs clock problems and transfers leadership away from a wrong clock, until it is dropped.
    pub(crate) async fn monitor_skew(&self, cluster: &Cluster) {
        let group = self.group.get();
        let (mut was_skewed, mut was_ahead) = (false, false);
        loop {
            next_tick(CHECK_INTERVAL).await;
            let Some(skew) = self.clock_skew() else {
                self.time.correction_ms.set(0);
                continue;
            };
            let (correction_ms, ahead_ms) = (skew.correction_ms(), self.time_ahead_ms());
            self.time.correction_ms.set(correction_ms);
            let (is_skewed, is_ahead) = (correction_ms != 0, ahead_ms > CLOCK_SKEW_MAX_MS);
            if is_skewed && !was_skewed {
                tracing::warn!(correction_ms, "this node's clock disagrees with its quorum's");
            }
            if is_ahead && !was_ahead {
                tracing::warn!(ahead_ms, "shard time is ahead of the clock; see CLUSTER RESETTIME");
            }
            (was_skewed, was_ahead) = (is_skewed, is_ahead);
            let may_lead = |node| !skew.is_outlier(node) && cluster.drain.may_lead(node);
            if skew.is_outlier(cluster.view.local_id().raft_id())
                && let Err(error) = group.transfer_to_best_voter(may_lead).await
            {
                tracing::debug!(%error, "failed to transfer leadership away from a skewed clock");
            }
        }
    }
}

impl ShardTime {
    fn observe_timestamp(&self, ms: u64) {
        self.newest_entry_ms.set(self.newest_entry_ms.get().max(ms));
    }

    fn reset(&self, ms: u64) {
        self.newest_entry_ms.set(ms);
        self.anchor.set(None);
    }

    /// The shard's time at `now`, when this node's clock shows `clock_ms`.
    #[inline]
    fn time_at(&self, now: Instant, clock_ms: u64) -> u64 {
        let is_ahead = clock_ms < self.newest_entry_ms.get() || self.anchor.get().is_some();
        if is_ahead { self.slewed_time_at(now, clock_ms) } else { clock_ms }
    }

    #[cold]
    fn slewed_time_at(&self, now: Instant, clock_ms: u64) -> u64 {
        let newest_entry_ms = self.newest_entry_ms.get();
        let extrapolated = self.anchor.get().map_or(0, |(anchored_at, ms)| {
            let elapsed = now.saturating_duration_since(anchored_at).as_millis();
            ms + (elapsed * SLEW_NUMERATOR / SLEW_DENOMINATOR) as u64
        });
        if clock_ms >= extrapolated.max(newest_entry_ms) {
            self.anchor.set(None);
            return clock_ms;
        }
        if extrapolated < newest_entry_ms {
            // Another leader has written a later timestamp.
            self.anchor.set(Some((now, newest_entry_ms)));
        }
        extrapolated.max(newest_entry_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn after(start: Instant, ms: u64) -> Instant {
        start + Duration::from_millis(ms)
    }

    #[test]
    fn shard_time_follows_a_correct_clock() {
        let (time, start) = (ShardTime::default(), Instant::now());
        for ms in [0, 1, 500, HOUR_MS] {
            assert_eq!(time.time_at(after(start, ms), 7_000 + ms), 7_000 + ms);
            time.observe_timestamp(7_000 + ms);
        }
    }

    #[test]
    fn shard_time_advances_slowly_until_the_clock_catches_up() {
        let (time, start) = (ShardTime::default(), Instant::now());
        time.observe_timestamp(HOUR_MS);
        let shard_ms = |ms: u64| time.time_at(after(start, ms), ms);
        assert_eq!(shard_ms(0), HOUR_MS);
        assert_eq!(shard_ms(1000), HOUR_MS + 900);
        // Frequent timestamps do not accumulate rounding errors.
        for ms in 1001..2000 {
            time.observe_timestamp(shard_ms(ms));
        }
        assert_eq!(shard_ms(2000), HOUR_MS + 1800);
        assert_eq!(shard_ms(9 * HOUR_MS), HOUR_MS + 9 * HOUR_MS / 10 * 9);
        assert_eq!(shard_ms(10 * HOUR_MS), 10 * HOUR_MS);
        assert_eq!(shard_ms(11 * HOUR_MS), 11 * HOUR_MS);
    }

    #[test]
    fn shard_time_is_monotonic_across_clock_and_leader_changes() {
        let (time, start) = (ShardTime::default(), Instant::now());
        let (mut last_ms, mut rng_state) = (0, 1_u64);
        for step in 0..100_000 {
            rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let offset_ms = [0, 5, 300, 20_000][(rng_state >> 40) as usize % 4];
            let (now, clock_ms) = (after(start, step * 7), step * 7 + offset_ms);
            if (rng_state >> 33).is_multiple_of(16) {
                // A timestamp from another leader, which is at least as late as all earlier ones.
                time.observe_timestamp(last_ms + offset_ms);
                last_ms += offset_ms;
            }
            let shard_ms = time.time_at(now, clock_ms);
            if rng_state >> 50 & 1 == 0 {
                assert!(shard_ms >= last_ms, "{shard_ms} after {last_ms}");
                time.observe_timestamp(shard_ms);
                last_ms = shard_ms;
            }
        }
    }
}
