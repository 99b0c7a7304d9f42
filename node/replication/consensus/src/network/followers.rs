//! Per-follower state from append replies: round trips, apply backlog and acknowledgment order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quoris_types::latency::Histogram;
use quoris_types::{LogIndex, RaftId};

use crate::network::round_trip::{RoundTrip, RoundTripEstimator};

/// Shared by the append streams of a group. Raft's safety does not depend on it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Followers(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    voters: BTreeSet<RaftId>,
    replies: BTreeMap<RaftId, Replies>,
    /// The last index that each other voter has acknowledged.
    matched: BTreeMap<RaftId, LogIndex>,
    /// The follower that most recently counted toward a quorum.
    last_needed: Option<RaftId>,
    /// The round trips of the entries that were sent to that follower.
    replication_times: Histogram,
}

#[derive(Debug, Default)]
struct Replies {
    /// The leader's boot time at the latest reply.
    received_at: Duration,
    /// See [`crate::machine::apply_backlog`].
    has_apply_backlog: bool,
    round_trips: RoundTripEstimator,
}

impl Followers {
    /// Called when the term or the membership changes.
    pub(crate) fn reset(&self, voters: &BTreeSet<RaftId>) {
        let mut state = self.state();
        state.voters.clone_from(voters);
        state.matched.clear();
        state.last_needed = None;
    }

    pub(crate) fn record_reply(
        &self,
        follower: RaftId,
        sample: RoundTrip,
        has_apply_backlog: bool,
    ) {
        let mut state = self.state();
        if sample.has_entries && state.last_needed == Some(follower) {
            state.replication_times.record_duration(sample.total());
        }
        let replies = state.replies.entry(follower).or_default();
        (replies.received_at, replies.has_apply_backlog) = (sample.received_at, has_apply_backlog);
        replies.round_trips.record(sample);
    }

    /// Records that `follower` has acknowledged the log through `index`. Returns whether the quorum
    /// needed that: it is a voter, and the leader and the faster voters are no majority.
    pub(crate) fn record_match(&self, follower: RaftId, index: LogIndex) -> bool {
        let mut state = self.state();
        if !state.voters.contains(&follower) {
            return false;
        }
        state.matched.insert(follower, index);
        let acknowledged = state.matched.values().filter(|matched| **matched >= index).count();
        let is_needed = acknowledged <= state.voters.len() / 2;
        if is_needed {
            state.last_needed = Some(follower);
        }
        is_needed
    }

    /// The [pipeline depth](crate::network::round_trip) of the follower that commits wait for.
    pub(crate) fn pipeline_depth(&self) -> usize {
        let state = self.state();
        let replies = state.last_needed.and_then(|follower| state.replies.get(&follower));
        replies.map_or(1, |replies| replies.round_trips.pipeline_depth())
    }

    pub(crate) fn replication_times(&self) -> Histogram {
        self.state().replication_times.clone()
    }

    pub(crate) fn reset_replication_times(&self) {
        self.state().replication_times = Histogram::default();
    }

    pub(crate) fn network_times(&self) -> BTreeMap<RaftId, Duration> {
        let state = self.state();
        state
            .replies
            .iter()
            .map(|(id, replies)| (*id, replies.round_trips.network_time()))
            .collect()
    }

    pub(crate) fn has_apply_backlog(&self, follower: RaftId) -> bool {
        self.state().replies.get(&follower).is_none_or(|reply| reply.has_apply_backlog)
    }

    /// The leader's boot time at the latest reply of `member`, unless it is a voter.
    pub(crate) fn learner_replied_at(&self, member: RaftId) -> Option<Duration> {
        let state = self.state();
        let reply = state.replies.get(&member).filter(|_| !state.voters.contains(&member));
        reply.map(|reply| reply.received_at)
    }

    /// The network round trip to `member`, or zero if it is a voter.
    pub(crate) fn learner_network_time(&self, member: RaftId) -> Duration {
        let state = self.state();
        let replies = state.replies.get(&member).filter(|_| !state.voters.contains(&member));
        replies.map_or(Duration::ZERO, |replies| replies.round_trips.network_time())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quorum_needs_the_fastest_voters() {
        let followers = Followers::default();
        followers.reset(&(1..=5).collect());
        let race = |order: [RaftId; 5], index| {
            order.map(|follower| followers.record_match(follower, LogIndex(index)))
        };
        assert_eq!(race([9, 2, 3, 4, 5], 7), [false, true, true, false, false]);
        assert_eq!(race([5, 9, 2, 4, 3], 8), [true, false, true, false, false]);
        // The log of a later term can be shorter.
        followers.reset(&(1..=3).collect());
        assert_eq!(race([3, 2, 4, 5, 9], 6), [true, false, false, false, false]);
    }
}
