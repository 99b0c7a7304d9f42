//! The node's clocks, and how its wall clock compares with those of the other voters.
//!
//! Every append reply carries the follower's wall clock. The leader extrapolates these samples with
//! its boot clock, so it notices a step of its own wall clock at once, without a new round trip.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quoris_env::Clock;
use quoris_types::RaftId;
use send_wrapper::SendWrapper;

/// Wall clocks that differ by more than this many milliseconds disagree.
pub const CLOCK_SKEW_MAX_MS: u64 = 2000;

/// A [`Clock`] for tasks that must be `Send`. Using it on another thread than the node's panics.
#[derive(Clone)]
pub struct NodeClock(Arc<SendWrapper<Rc<dyn Clock>>>);

impl NodeClock {
    /// Binds `clock` to the calling thread.
    pub fn new(clock: Rc<dyn Clock>) -> Self {
        Self(Arc::new(SendWrapper::new(clock)))
    }
}

impl Deref for NodeClock {
    type Target = dyn Clock;

    fn deref(&self) -> &Self::Target {
        &***self.0
    }
}

/// A follower's wall clock, read between two moments of the leader's boot time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockSample {
    pub(crate) unix_ms: u64,
    pub(crate) sent_at: Duration,
    pub(crate) received_at: Duration,
}

impl ClockSample {
    /// By how much the follower's clock is certainly ahead of `own_ms` at `now`; negative if
    /// behind. A slow reply widens the uncertainty instead of looking like skew.
    fn offset_ms(self, own_ms: u64, now: Duration) -> i64 {
        debug_assert!(self.received_at <= now, "the boot clock went backward");
        let ms_since = |at: Duration| now.saturating_sub(at).as_millis() as u64;
        let earliest = self.unix_ms.saturating_add(ms_since(self.received_at));
        let latest = self.unix_ms.saturating_add(ms_since(self.sent_at));
        own_ms.max(earliest).min(latest).wrapping_sub(own_ms).cast_signed()
    }
}

/// The latest sample of each follower. All clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct FollowerClocks(Arc<Mutex<BTreeMap<RaftId, ClockSample>>>);

impl FollowerClocks {
    pub(crate) fn record(&self, follower: RaftId, sample: ClockSample) {
        self.samples().insert(follower, sample);
    }

    /// Compares the clocks of `voters` with that of the leader `me`, which shows `own_ms` at boot
    /// time `now`. Returns `None` until the clocks of a quorum are known.
    pub(crate) fn skew_among(
        &self,
        me: RaftId,
        voters: &BTreeSet<RaftId>,
        own_ms: u64,
        now: Duration,
    ) -> Option<ClockSkew> {
        let samples = self.samples();
        let offset = |voter: &RaftId| match samples.get(voter) {
            _ if *voter == me => Some((me, 0)),
            sample => Some((*voter, sample?.offset_ms(own_ms, now))),
        };
        let mut offsets: Vec<_> = voters.iter().filter_map(offset).collect();
        offsets.sort_unstable_by_key(|(_, offset_ms)| std::cmp::Reverse(*offset_ms));
        let quorum = voters.len() / 2 + 1;
        let quorum_offset_ms = offsets.get(quorum - 1)?.1;
        Some(ClockSkew { quorum_offset_ms, quorum, offsets })
    }

    fn samples(&self) -> MutexGuard<'_, BTreeMap<RaftId, ClockSample>> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

/// The voters' wall clocks relative to the leader's. The default is that of a sole voter.
///
/// The *quorum clock* is the latest time that a majority of the voters has reached. A minority of
/// wrong clocks cannot move it into the future.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockSkew {
    quorum_offset_ms: i64,
    quorum: usize,
    /// Each voter's clock minus the leader's, in milliseconds, in descending order.
    offsets: Vec<(RaftId, i64)>,
}

impl ClockSkew {
    /// The quorum clock minus the leader's clock, in milliseconds.
    pub fn quorum_offset_ms(&self) -> i64 {
        self.quorum_offset_ms
    }

    /// Milliseconds to add to the leader's clock to obtain a timestamp: zero unless it disagrees
    /// with the quorum clock.
    pub fn correction_ms(&self) -> i64 {
        let disagrees = self.quorum_offset_ms.unsigned_abs() > CLOCK_SKEW_MAX_MS;
        if disagrees { self.quorum_offset_ms } else { 0 }
    }

    /// Whether a majority of the voters agrees on the time and `voter` is not part of it.
    pub fn is_outlier(&self, voter: RaftId) -> bool {
        let agrees = |offset: i64| offset.abs_diff(self.quorum_offset_ms) <= CLOCK_SKEW_MAX_MS;
        self.offsets.iter().filter(|(_, offset)| agrees(*offset)).count() >= self.quorum
            && self.offsets.iter().any(|(node, offset)| *node == voter && !agrees(*offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_700_000_000_000;
    const HOUR_MS: i64 = 3_600_000;

    /// Compares clocks with the given errors. Node 1 is the leader; `None` is a voter that has
    /// never replied.
    fn skew(errors_ms: &[Option<i64>]) -> Option<ClockSkew> {
        let (clocks, at) = (FollowerClocks::default(), Duration::from_secs(5));
        for (voter, error_ms) in (1..).zip(errors_ms).skip(1) {
            if let Some(error_ms) = error_ms {
                let unix_ms = NOW_MS.saturating_add_signed(*error_ms);
                clocks.record(voter, ClockSample { unix_ms, sent_at: at, received_at: at });
            }
        }
        let voters = (1..=errors_ms.len() as u64).collect();
        let own_ms = NOW_MS.saturating_add_signed(errors_ms[0]?) + 60_000;
        clocks.skew_among(1, &voters, own_ms, at + Duration::from_mins(1))
    }

    #[test]
    fn a_minority_of_wrong_clocks_never_moves_timestamps_ahead() {
        type Case = (&'static [Option<i64>], i64, &'static [RaftId]);
        let table: [Case; 7] = [
            (&[Some(0), Some(-1500), Some(-1500)], 0, &[]),
            (&[Some(HOUR_MS), Some(0), Some(0)], -HOUR_MS, &[1]),
            (&[Some(-HOUR_MS), Some(0), Some(0)], HOUR_MS, &[1]),
            (&[Some(0), Some(HOUR_MS), Some(0)], 0, &[2]),
            (&[Some(0), Some(HOUR_MS), None], 0, &[]),
            (&[Some(HOUR_MS), Some(0), None], -HOUR_MS, &[]),
            (&[Some(HOUR_MS), Some(HOUR_MS), Some(0), Some(0), Some(0)], -HOUR_MS, &[1, 2]),
        ];
        for (errors_ms, correction_ms, outliers) in table {
            let skew = skew(errors_ms).expect("a quorum has replied");
            assert_eq!(skew.correction_ms(), correction_ms, "{errors_ms:?}");
            let actual: Vec<_> = (1..=5).filter(|voter| skew.is_outlier(*voter)).collect();
            assert_eq!(actual, outliers, "{errors_ms:?}");
        }
        assert_eq!(skew(&[Some(0), None, None]), None);
    }

    #[test]
    fn a_slow_reply_is_not_skew() {
        let received_at = Duration::from_secs(10);
        let sample = ClockSample { unix_ms: NOW_MS, sent_at: Duration::ZERO, received_at };
        assert_eq!(sample.offset_ms(NOW_MS + 9000, received_at), 0);
        assert_eq!(sample.offset_ms(NOW_MS + 15_000, received_at), -5000);
    }
}
