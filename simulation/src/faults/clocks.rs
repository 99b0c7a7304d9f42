//! Clock faults: skewed and jumping wall clocks, drifting boot clocks (the monotonic clocks that
//! time leader leases), and mismatched node timeouts. They may change when keys expire, but must
//! not break any other guarantee.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::network::set_isolated;
use super::{Fault, describe, event, lasting, pick_index};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// The maximum offset of a skewed clock in either direction, in milliseconds.
const SKEW_MAX_MS: u64 = 3_000;
/// The maximum clock jump in either direction, in milliseconds.
pub(crate) const JUMP_MAX_MS: u64 = 60_000;
/// The maximum jump that all clocks make together in either direction, in milliseconds.
const SHARED_JUMP_MAX_MS: u64 = 7_200_000;
/// The maximum boot clock drift in parts per thousand, just within what the leader lease tolerates.
const DRIFT_MAX_PER_MILLE: u64 = 95;
const TIMEOUT_DIRECTIVE: &str = "cluster-node-timeout";
/// The values of `cluster-node-timeout` that nodes are restarted with.
const TIMEOUTS_MS: [u64; 3] = [200, 400, 1600];
/// Exceeds every lease that a follower has granted before a restart.
const LEASE_RENEWAL_TIME: Duration = Duration::from_secs(2);

/// The leader is partitioned from its peers while clients still reach it, so that it relies on its
/// lease. Its clock drifts, and its followers may restart with another timeout.
#[derive(Debug)]
struct IsolateLeader {
    /// The drift of the leader's boot clock, in parts per thousand.
    drift: i32,
    followers_timeout_ms: Option<u64>,
    /// The time from the restart of the followers to the partition. It decides whether the lease
    /// was granted with their old timeout or with the new one.
    delay: Duration,
    /// The simulated time of a partition that has not begun yet.
    isolate_at: Cell<Option<Duration>>,
    /// The isolated nodes, which are reconnected when the fault ends.
    leaders: RefCell<Vec<usize>>,
}

/// Restarts some nodes with another `cluster-node-timeout`.
pub fn change_timeouts(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let timeouts_ms: Vec<_> = (0..spec.node_count()).map(|_| random_timeout_change(rng)).collect();
    event(format!("ChangeTimeouts({timeouts_ms:?})"), move |harness| {
        for (node, timeout_ms) in timeouts_ms.iter().enumerate() {
            if let Some(timeout_ms) = timeout_ms {
                harness.nodes.restart_with(&mut harness.sim, node, (TIMEOUT_DIRECTIVE, timeout_ms));
            }
        }
    })
}

pub fn isolate_leader(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    let drift = random_offset(rng, DRIFT_MAX_PER_MILLE) as i32;
    let followers_timeout_ms = random_timeout_change(rng);
    let is_delayed = followers_timeout_ms.is_some() && rng.percent(40);
    let delay = if is_delayed { LEASE_RENEWAL_TIME } else { Duration::ZERO };
    let (isolate_at, leaders) = Default::default();
    Rc::new(IsolateLeader { drift, followers_timeout_ms, delay, isolate_at, leaders })
}

/// Picks a new node timeout in milliseconds, or `None` to leave it unchanged.
fn random_timeout_change(rng: &mut Random) -> Option<u64> {
    rng.percent(60).then(|| TIMEOUTS_MS[pick_index(rng, TIMEOUTS_MS.len())])
}

impl Fault for IsolateLeader {
    fn begin(&self, harness: &mut Harness) {
        let leaders = harness.nodes.leaders();
        for node in 0..harness.nodes.machines().len() {
            if leaders.contains(&node) {
                harness.nodes.set_drift(node, harness.sim.elapsed(), self.drift);
            } else if let Some(timeout_ms) = self.followers_timeout_ms {
                harness.nodes.restart_with(&mut harness.sim, node, (TIMEOUT_DIRECTIVE, timeout_ms));
            }
        }
        self.leaders.replace(leaders);
        self.isolate_at.set(Some(harness.sim.elapsed() + self.delay));
        self.after_step(harness);
    }

    fn after_step(&self, harness: &mut Harness) {
        if self.isolate_at.get().is_some_and(|time| time <= harness.sim.elapsed()) {
            self.isolate_at.set(None);
            set_isolated(harness, &self.leaders.borrow(), true);
        }
    }

    fn extra_duration(&self) -> Duration {
        self.delay
    }

    fn end(&self, harness: &mut Harness) {
        set_isolated(harness, &self.leaders.take(), false);
    }
}

/// All wall clocks jump by the same amount, and are corrected when the fault ends.
pub fn shared_jump(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    let error_ms = random_offset(rng, SHARED_JUMP_MAX_MS);
    lasting(
        format!("SharedJump({error_ms:?})"),
        move |harness| {
            harness.nodes.machines().iter().for_each(|it| it.clock.shared_error_ms.set(error_ms))
        },
        move |harness| {
            harness.nodes.machines().iter().for_each(|it| it.clock.shared_error_ms.set(0))
        },
    )
}

/// One node's wall clock jumps, and is corrected when the fault ends.
pub fn jump(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = pick_index(rng, spec.node_count());
    let offset_ms = random_offset(rng, JUMP_MAX_MS);
    lasting(
        describe!(ClockJump, node, offset_ms),
        move |harness| harness.nodes.set_clock_offset(node, offset_ms),
        move |harness| harness.nodes.set_clock_offset(node, 0),
    )
}

/// Gives each node's wall clock a different offset in milliseconds, which is never corrected.
pub fn skew(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let offsets_ms: Vec<_> =
        (0..spec.node_count()).map(|_| random_offset(rng, SKEW_MAX_MS)).collect();
    event(format!("ClockSkew({offsets_ms:?})"), move |harness| {
        (0..)
            .zip(&offsets_ms)
            .for_each(|(node, offset_ms)| harness.nodes.set_clock_offset(node, *offset_ms))
    })
}

/// Picks a value from `-max..=max`.
fn random_offset(rng: &mut Random, max: u64) -> i64 {
    rng.below(2 * max + 1) as i64 - max as i64
}
