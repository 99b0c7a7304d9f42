//! The leader lease, which lets a leader serve linearizable reads without a round trip (Raft
//! dissertation, section 6.4.1).
//!
//! A follower that acknowledges an append promises not to help elect another leader for some time,
//! and states that time in its reply. The leader counts each promise from the moment it *sent* the
//! request, less a margin for clock drift ([`Timing::lease_for`]). The lease lasts as long as the
//! promises of a quorum do, so it never depends on the nodes having equal timeouts. A follower
//! keeps its promise across a restart: see [`crate::leadership::election_gate`].
//!
//! The leader measures the lease with [`Clock::boot_time`](quoris_env::Clock::boot_time), which includes
//! time spent suspended. Followers use the monotonic clock, which can only lengthen a promise.
//!
//! Three events end a lease early, each *before* another node can act on it:
//!
//! - The leader votes for another node. The vote passes [`Lease::on_save_vote`] before it is sent.
//! - A leadership transfer releases the followers from their promises. It passes [`Lease::revoke`]
//!   before the first follower is notified. openraft never resumes a term after a failed transfer,
//!   so there is no lease for the rest of the term.
//! - The leader's storage fails ([`Lease::poison`]).
//!
//! openraft's own lease is never sufficient for a read: it assumes equal timeouts, has no margin
//! and ignores suspended time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver as _;
use quoris_bus::Timing;
use quoris_types::{RaftId, Term};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::leadership::clock::NodeClock;
use crate::runtime::watch::Receiver;
use crate::types::{TypeConfig, Vote};

/// No term or no deadline. Terms are stored plus one, so that zero is free for this.
const NONE: u64 = 0;

/// The deadline of a sole voter, which needs no promises.
const FOREVER: u64 = u64::MAX;

/// How long a computed deadline is cached. It must be well below the shortest election timeout: the
/// voters that a membership change adds promise at least that long when they acknowledge the
/// change, so a deadline computed for the previous voters is gone before the new ones can hold an
/// election.
const CACHE_LIFETIME: Duration = Duration::from_millis(10);

/// Shared by everything in a group that can extend or end a lease.
#[derive(Clone, Debug)]
pub(crate) struct Lease(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    me: RaftId,
    created_at: Instant,
    /// When the lease ends, in nanoseconds of boot time.
    deadline: AtomicU64,
    /// When `deadline` must be recomputed, in nanoseconds since `created_at`.
    cached_until: AtomicU64,
    /// The term in which this node leads, plus one, or `NONE`.
    leader_term: AtomicU64,
    /// The term in which the lease was revoked, plus one, or `NONE`.
    revoked_term: AtomicU64,
    /// Set by a storage failure. The node never holds a lease again.
    poisoned: AtomicBool,
    /// The followers' promises in the term that this node leads.
    promises: Mutex<BTreeMap<RaftId, Promise>>,
    /// Signaled when a follower reports a different timeout than before.
    timeout_changed: Notify,
    /// The term of the latest vote that has ended a term of this node as the leader.
    deposed_in: watch::Sender<Option<Term>>,
}

/// A follower's promise not to vote, as the leader tracks it.
#[derive(Clone, Copy, Debug, Default)]
struct Promise {
    /// How long the leader may rely on it, in nanoseconds of boot time.
    until: u64,
    /// The election timeout that the follower stated last.
    timeout: Duration,
}

/// A follower's acknowledgment of an append, which extends its promise.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) follower: RaftId,
    /// The term of the request.
    pub(crate) term: Term,
    /// The leader's boot time before it sent the request.
    pub(crate) sent_at: Duration,
    /// How long the follower refuses to vote; zero if it did not report that.
    pub(crate) timeout: Duration,
}

impl Lease {
    pub(crate) fn new(me: RaftId) -> Self {
        Self(Arc::new(Inner {
            me,
            created_at: Instant::now(),
            deadline: AtomicU64::new(NONE),
            cached_until: AtomicU64::new(NONE),
            leader_term: AtomicU64::new(NONE),
            revoked_term: AtomicU64::new(NONE),
            poisoned: AtomicBool::new(false),
            promises: Mutex::default(),
            timeout_changed: Notify::new(),
            deposed_in: watch::Sender::default(),
        }))
    }

    /// Whether reads that have already arrived may be served. `now` only ages the cached deadline.
    #[inline]
    pub(crate) fn is_valid(
        &self,
        metrics: impl FnOnce() -> Receiver<RaftMetrics<TypeConfig>>,
        clock: &NodeClock,
        now: Instant,
    ) -> bool {
        let now = nanos(now.saturating_duration_since(self.0.created_at));
        let is_cached = now < self.0.cached_until.load(Ordering::Relaxed);
        if is_cached && self.is_unexpired(|| clock.boot_time()) {
            return true;
        }
        let metrics = metrics();
        let metrics = metrics.borrow_watched();
        if !self.has_applied_own_term(&metrics) {
            return false;
        }
        self.recompute_deadline(metrics.membership_config.membership().get_joint_config());
        self.0.cached_until.store(now + nanos(CACHE_LIFETIME), Ordering::Relaxed);
        self.is_unexpired(|| clock.boot_time())
    }

    #[inline]
    fn is_unexpired(&self, boot_time: impl FnOnce() -> Duration) -> bool {
        let deadline = self.0.deadline.load(Ordering::Relaxed);
        deadline == FOREVER || nanos(boot_time()) < deadline
    }

    /// Whether this node leads and has applied an entry of its own term. Until then its state may
    /// lack writes that the previous leader acknowledged.
    pub(crate) fn has_applied_own_term(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        let Some(term) = self.leader_term() else { return false };
        metrics.running_state.is_ok()
            && metrics.vote == Vote::new_committed(term.0, self.0.me)
            && metrics.last_applied.is_some_and(|applied| applied.leader_id.term == term.0)
    }

    /// Recomputes the deadline. During a membership change, each of the two voter sets needs a
    /// majority.
    fn recompute_deadline(&self, voter_sets: &[BTreeSet<RaftId>]) {
        let promises = self.promises();
        let quorum_deadline = |voters: &BTreeSet<RaftId>| {
            let until = |voter: &RaftId| match promises.get(voter) {
                _ if *voter == self.0.me => FOREVER,
                promise => promise.map_or(NONE, |promise| promise.until),
            };
            let mut deadlines: Vec<u64> = voters.iter().map(until).collect();
            deadlines.sort_unstable_by(|a, b| b.cmp(a));
            deadlines.get(voters.len() / 2).copied().unwrap_or(NONE)
        };
        // Once a removed leader's last follower is the sole voter, it elects itself without delay.
        let is_voter = voter_sets.iter().all(|voters| voters.contains(&self.0.me));
        let deadline = voter_sets.iter().map(quorum_deadline).min();
        let deadline = deadline.filter(|_| is_voter && self.is_unrevoked_leader());
        self.0.deadline.store(deadline.unwrap_or(NONE), Ordering::Relaxed);
    }

    /// Records a follower's promise, unless it belongs to an earlier term.
    pub(crate) fn record_grant(&self, grant: Grant, timing: &Timing) {
        if self.leader_term() != Some(grant.term) {
            return;
        }
        let mut promises = self.promises();
        let promise = promises.entry(grant.follower).or_default();
        promise.until = promise.until.max(nanos(grant.sent_at + timing.lease_for(grant.timeout)));
        if std::mem::replace(&mut promise.timeout, grant.timeout) != grant.timeout {
            self.0.timeout_changed.notify_one();
        }
    }

    /// The shortest election timeout that any of `voters` has stated in this term.
    pub(crate) fn shortest_timeout(&self, voters: &BTreeSet<RaftId>) -> Option<Duration> {
        let promises = self.promises();
        let timeouts = voters.iter().filter_map(|voter| Some(promises.get(voter)?.timeout));
        timeouts.filter(|timeout| !timeout.is_zero()).min()
    }

    /// Completes when [`Lease::shortest_timeout`] may have changed. For one waiter only.
    pub(crate) async fn timeout_changed(&self) {
        self.0.timeout_changed.notified().await;
    }

    /// The term in which this node leads, if it does.
    pub(crate) fn leader_term(&self) -> Option<Term> {
        self.0.leader_term.load(Ordering::Relaxed).checked_sub(1).map(Term)
    }

    /// Whether this node leads and has not revoked its lease in this term.
    fn is_unrevoked_leader(&self) -> bool {
        let term_plus_one = self.0.leader_term.load(Ordering::Relaxed);
        term_plus_one != NONE && term_plus_one != self.0.revoked_term.load(Ordering::Relaxed)
    }

    /// Must be called before a vote is written, and therefore before it is sent.
    pub(crate) fn on_save_vote(&self, vote: &Vote) {
        let is_leader = vote.committed
            && vote.leader_id.voted_for == self.0.me
            && !self.0.poisoned.load(Ordering::Relaxed);
        let term_plus_one = if is_leader { vote.leader_id.term + 1 } else { NONE };
        if !is_leader && self.leader_term().is_some() {
            self.0.deposed_in.send_replace(Some(Term(vote.leader_id.term)));
        }
        if self.0.leader_term.swap(term_plus_one, Ordering::Relaxed) != term_plus_one {
            self.0.deadline.store(NONE, Ordering::Relaxed);
            self.promises().clear();
        }
    }

    /// Subscribes to the term of the vote that last deposed this node. It may not be stored yet.
    pub(crate) fn deposed_in(&self) -> watch::Receiver<Option<Term>> {
        self.0.deposed_in.subscribe()
    }

    /// Gives up the lease for the rest of the term.
    pub(crate) fn revoke(&self) {
        self.0.revoked_term.store(self.0.leader_term.load(Ordering::Relaxed), Ordering::Relaxed);
        self.0.deadline.store(NONE, Ordering::Relaxed);
    }

    /// Ends the lease permanently, after a storage failure.
    pub(crate) fn poison(&self) {
        self.0.poisoned.store(true, Ordering::Relaxed);
        self.0.leader_term.store(NONE, Ordering::Relaxed);
        self.0.deadline.store(NONE, Ordering::Relaxed);
    }

    fn promises(&self) -> MutexGuard<'_, BTreeMap<RaftId, Promise>> {
        self.0.promises.lock().expect("the mutex is not poisoned")
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).expect("a machine runs for less than 584 years")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Term = Term(5);

    fn leader() -> Lease {
        let lease = Lease::new(1);
        lease.on_save_vote(&Vote::new_committed(TERM.0, 1));
        lease
    }

    /// Records a promise for a request sent at time zero by a leader whose own timeout is 4 s.
    fn grant(lease: &Lease, term: u64, follower: RaftId, timeout_ms: u64) {
        let (sent_at, timeout) = (Duration::ZERO, Duration::from_millis(timeout_ms));
        lease.record_grant(
            Grant { follower, term: Term(term), sent_at, timeout },
            &Timing::default().scaled(10.0),
        );
    }

    fn deadline_ms(lease: &Lease, voter_sets: &[&[RaftId]]) -> u64 {
        let sets: Vec<_> = voter_sets.iter().map(|set| set.iter().copied().collect()).collect();
        lease.recompute_deadline(&sets);
        lease.0.deadline.load(Ordering::Relaxed) / 1_000_000
    }

    #[test]
    fn the_lease_lasts_as_long_as_the_promises_of_a_quorum() {
        let lease = leader();
        assert_eq!(deadline_ms(&lease, &[&[1, 2, 3]]), 0);
        for (follower, timeout_ms) in [(2, 100), (3, 1000), (4, 60_000), (5, 0)] {
            grant(&lease, TERM.0, follower, timeout_ms);
        }
        let table: [(&[&[RaftId]], u64); 7] = [
            (&[&[1, 2]], 90),
            (&[&[1, 2, 3]], 900),
            (&[&[1, 4]], 3600),
            (&[&[1, 5]], 0),
            (&[&[1, 2, 3, 4, 5]], 900),
            (&[&[1, 3, 4], &[1, 2, 5]], 90),
            (&[&[4]], 0),
        ];
        for (voter_sets, expected_ms) in table {
            assert_eq!(deadline_ms(&lease, voter_sets), expected_ms, "{voter_sets:?}");
        }
        let shortest = lease.shortest_timeout(&BTreeSet::from([1, 3, 4, 5]));
        assert_eq!(shortest, Some(Duration::from_secs(1)));
    }

    #[test]
    fn a_lease_expires_unless_the_leader_is_the_sole_voter() {
        let lease = leader();
        grant(&lease, TERM.0, 2, 100);
        deadline_ms(&lease, &[&[1, 2]]);
        assert!(lease.is_unexpired(|| Duration::from_millis(89)));
        assert!(!lease.is_unexpired(|| Duration::from_millis(90)));
        deadline_ms(&lease, &[&[1]]);
        assert!(lease.is_unexpired(|| unreachable!("a sole voter does not read the clock")));
    }

    #[test]
    fn a_vote_for_another_node_ends_the_lease() {
        for vote in [Vote::new(6, 2), Vote::new_committed(6, 2), Vote::new(6, 1)] {
            let lease = leader();
            grant(&lease, TERM.0, 2, 100);
            deadline_ms(&lease, &[&[1, 2]]);
            lease.on_save_vote(&vote);
            assert!(!lease.is_unexpired(|| Duration::ZERO), "{vote}");
            lease.on_save_vote(&Vote::new_committed(7, 1));
            grant(&lease, TERM.0, 2, 100);
            assert_eq!(deadline_ms(&lease, &[&[1, 2]]), 0, "a late reply from an earlier term");
        }
    }

    #[test]
    fn a_transfer_ends_the_lease_for_the_term_but_not_for_the_next() {
        let lease = leader();
        lease.revoke();
        grant(&lease, TERM.0, 2, 100);
        assert_eq!(deadline_ms(&lease, &[&[1, 2]]), 0);
        lease.on_save_vote(&Vote::new_committed(7, 1));
        grant(&lease, 7, 2, 100);
        assert_eq!(deadline_ms(&lease, &[&[1, 2]]), 90);
    }

    #[test]
    fn a_node_that_cannot_write_never_leads_again() {
        let lease = leader();
        lease.poison();
        lease.on_save_vote(&Vote::new_committed(6, 1));
        assert_eq!(deadline_ms(&lease, &[&[1]]), 0);
    }
}
