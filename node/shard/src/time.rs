//! Shard time: the timestamp of log entries, by which keys expire.
//!
//! It follows the leader's wall clock, with three exceptions:
//!
//! - A leader whose clock disagrees with its quorum's never uses it. It timestamps entries with the
//!   [quorum clock](quoris_consensus::ClockSkew) and transfers leadership.
//! - Shard time does not decrease. If it is ahead of the clock, because a majority of the clocks
//!   was wrong, it advances at [`SLEW_NUMERATOR`]/[`SLEW_DENOMINATOR`] of real time until the clock
//!   has caught up. Meanwhile relative TTLs last up to a tenth longer, and absolute expiration
//!   times come early.
//! - An operator can set it back with [`Shard::reset_time`].
//!
//! Reads hide only what has expired at the last *applied* timestamp. A leader whose clock has
//! passed an expiration time that matters to a read first calls [`Shard::commit_current_time`].

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_consensus::{CLOCK_SKEW_MAX_MS, ClockSkew};
use quoris_engine::version::TIME_RESET;
use quoris_resp::encode_command;
use tokio::time::{Instant, sleep};

use crate::migration::ProposalOutcome;
use crate::{Shard, expiry};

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
pub struct ShardTime {
    /// The newest timestamp of an entry, in Unix milliseconds.
    newest_entry_ms: Cell<u64>,
    /// While shard time is ahead of the clock: a monotonic instant and the shard time at that
    /// instant.
    anchor: Cell<Option<(Instant, u64)>>,
    /// The latest [`ClockSkew::correction_ms`]; zero on a follower.
    correction_ms: Cell<i64>,
    /// [`Shard::reset_time`] is in progress.
    is_resetting: Cell<bool>,
}

/// Why shard time was not reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetTimeError {
    /// A member of the shard may run a release that does not know the command.
    Unsupported,
    /// Another reset is in progress.
    Busy,
    /// This node is not the leader any more. The reset may still take effect.
    LeadershipLost,
}

/// Ends a reset when it is dropped.
struct ResetGuard<'a>(&'a ShardTime);

impl Drop for ResetGuard<'_> {
    fn drop(&mut self) {
        self.0.is_resetting.set(false);
    }
}

impl Shard {
    /// Shard time at `now`, for reads. Never used as a timestamp: it may lag behind a clock
    /// correction.
    #[inline]
    pub fn time_ms_at(&self, now: Instant) -> u64 {
        self.time
            .time_at(now, self.unix_ms(now).saturating_add_signed(self.time.correction_ms.get()))
    }

    /// Shard time at this moment, which would be the timestamp of a new entry.
    pub fn now_ms(&self) -> u64 {
        let now = Instant::now();
        let local_ms = self.unix_ms(now);
        let correction_ms = match self.try_group().filter(|group| group.is_leader()) {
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
    pub fn clock_skew(&self) -> Option<ClockSkew> {
        self.try_group()?.clock_skew(self.unix_ms(Instant::now()))
    }

    /// By how many milliseconds shard time is ahead of this node's clock (on a leader: of the
    /// corrected clock).
    pub fn time_ahead_ms(&self) -> u64 {
        let now = Instant::now();
        let correction_ms = self.clock_skew().map_or(0, |skew| skew.correction_ms());
        let clock_ms = self.unix_ms(now).saturating_add_signed(correction_ms);
        self.time.time_at(now, clock_ms) - clock_ms
    }

    /// Commits the current shard time with an empty entry and waits until that is applied. On
    /// `true`, this node was the leader after the call began, and every key due by then has expired
    /// permanently.
    pub async fn commit_current_time(&self) -> bool {
        self.propose_and_wait(Bytes::new()).await == ProposalOutcome::Applied
    }

    /// Sets shard time back to the leader's clock and returns by how many milliseconds. Keys that
    /// have expired are removed first; the others keep their absolute deadlines. The caller holds
    /// back client writes meanwhile.
    ///
    /// # Errors
    /// See [`ResetTimeError`].
    pub async fn reset_time(&self) -> Result<u64, ResetTimeError> {
        if self.engine_version() < TIME_RESET {
            return Err(ResetTimeError::Unsupported);
        }
        self.clients().close_batch();
        if self.time.is_resetting.replace(true) {
            return Err(ResetTimeError::Busy);
        }
        // From here on entries carry the clock's time, so applied time stands still if it is ahead.
        let _guard = ResetGuard(&self.time);
        let term = self.group().term();
        let ensure_leader = |is_committed: bool| {
            let is_still_leader = is_committed && self.is_leader() && self.group().term() == term;
            if is_still_leader { Ok(()) } else { Err(ResetTimeError::LeadershipLost) }
        };
        ensure_leader(self.commit_current_time().await)?;
        let applied_ms = self.engine.borrow_uncommitted().last_stamp().now_ms;
        if applied_ms <= self.now_ms() {
            return Ok(0);
        }
        ensure_leader(expiry::remove_all_expired(self, applied_ms).await)?;
        let (now_ms, mut payload) = (self.now_ms(), Vec::new());
        let args = ["quoris.resettime", &now_ms.to_string()];
        encode_command(&mut payload, args.into_iter().map(str::as_bytes));
        if self.propose_and_wait(payload.into()).await != ProposalOutcome::Applied {
            return Err(ResetTimeError::LeadershipLost);
        }
        let back_ms = applied_ms.saturating_sub(now_ms);
        tracing::warn!(back_ms, "shard time was reset");
        Ok(back_ms)
    }

    /// Prepares for keys from a shard whose time is `source_ms`: later entries get no earlier
    /// timestamp, so that a key that has expired there stays expired here.
    ///
    /// # Errors
    /// A message for the operator if the two times are too far apart. Accepting the keys would
    /// expire those of one shard early.
    pub(crate) fn adopt_time(&self, source_ms: u64) -> Result<(), String> {
        let local_ms = self.now_ms();
        let is_within_tolerance = source_ms <= local_ms + CLOCK_SKEW_MAX_MS
            && local_ms <= source_ms + IMPORT_LAG_MAX_MS
            && !self.time.is_resetting.get();
        if !is_within_tolerance {
            return Err(format!(
                "the times of the two shards differ by {} ms: correct the clocks, then run CLUSTER \
                 RESETTIME on the shard that is ahead",
                source_ms.abs_diff(local_ms)
            ));
        }
        self.time.observe_timestamp(source_ms);
        Ok(())
    }
}

/// Logs clock problems and transfers leadership away from a wrong clock, until it is dropped.
pub(crate) async fn run(shard: Rc<Shard>) {
    let (group, cluster) = (shard.group(), shard.cluster());
    let (mut was_skewed, mut was_ahead) = (false, false);
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(skew) = shard.clock_skew() else {
            shard.time.correction_ms.set(0);
            continue;
        };
        let (correction_ms, ahead_ms) = (skew.correction_ms(), shard.time_ahead_ms());
        shard.time.correction_ms.set(correction_ms);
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

impl ShardTime {
    /// Records the timestamp of an entry.
    pub fn observe_timestamp(&self, ms: u64) {
        self.newest_entry_ms.set(self.newest_entry_ms.get().max(ms));
    }

    /// The applied state has this time, which may be earlier than that of previous entries.
    pub fn reset(&self, ms: u64) {
        self.newest_entry_ms.set(ms);
        self.anchor.set(None);
    }

    /// The shard's time at `now`, when this node's clock shows `clock_ms`.
    #[inline]
    pub fn time_at(&self, now: Instant, clock_ms: u64) -> u64 {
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
