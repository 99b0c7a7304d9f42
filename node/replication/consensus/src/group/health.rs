//! Health checks: whether a group can commit, and which members receive its log.
//!
//! Heartbeats cannot answer that for an idle group: they use their own connection and touch no
//! disk. So [`GroupHandle::probe_replication`] sends a no-op entry along the path that a write
//! takes.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use quoris_types::{LogIndex, RaftId};
use tokio::time::{Instant, sleep, timeout};

use super::GroupHandle;

/// How often a probe checks the members' match indexes.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A member that is not acknowledging heartbeats gets only this fraction of a probe's timeout, so
/// that a dead node does not delay every probe.
const UNRESPONSIVE_TIMEOUT_DIVISOR: u32 = 4;

impl GroupHandle {
    /// Commits a no-op entry, and returns the members that have written it to their logs within
    /// `time_limit`. Returns `None` if this node is not the leader or the entry was not applied
    /// within `time_limit`.
    pub async fn probe_replication(&self, time_limit: Duration) -> Option<BTreeSet<RaftId>> {
        if !self.is_leader() {
            return None;
        }
        let started_at = Instant::now();
        let result = timeout(time_limit, self.0.scope.run(self.0.raft.write_blank())).await;
        let index = result.ok()?.ok()?.log_id.index;
        loop {
            let (matched, missing) = self.partition_by_match(LogIndex(index))?;
            let is_responsive = missing.iter().any(|member| self.is_acknowledging(*member));
            let time_limit =
                if is_responsive { time_limit } else { time_limit / UNRESPONSIVE_TIMEOUT_DIVISOR };
            if missing.is_empty() || started_at.elapsed() >= time_limit {
                return Some(matched);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether this node leads and a quorum has acknowledged it within the election timeout.
    pub fn has_quorum(&self) -> bool {
        let acked = self.0.raft.metrics().borrow_watched().last_quorum_acked;
        let is_recent =
            acked.is_some_and(|at| !self.has_timed_out(at.elapsed(), self.0.timing.election_max));
        self.is_leader() && (is_recent || !self.has_other_voters())
    }

    /// The number of other voters that have acknowledged this leader within `age_max`, or within two
    /// heartbeats if that is longer.
    pub fn responsive_followers(&self, age_max: Duration) -> usize {
        let age_max = age_max.max(self.0.timing.heartbeat * 2);
        let voters = self.0.raft_state.borrow().voters.clone();
        let followers = voters.into_iter().filter(|voter| *voter != self.0.me);
        let is_responsive = |follower: &RaftId| {
            let age_max = self.0.peers.liveness().extend(age_max, |it| it == *follower);
            self.has_acknowledged_within(*follower, age_max)
        };
        followers.filter(is_responsive).count()
    }

    /// This node if it leads, otherwise the leader that it has heard from recently.
    pub fn live_leader(&self) -> Option<RaftId> {
        if self.is_leader() {
            return Some(self.0.me);
        }
        self.leader().filter(|leader| self.has_leader_contact() && *leader != self.0.me)
    }

    /// Whether this node has heard from a leader recently enough to consider its state current.
    pub fn has_leader_contact(&self) -> bool {
        let timing = self.0.timing;
        let time_limit = if self.is_voter() {
            timing.leader_contact_timeout()
        } else {
            timing.learner_contact_timeout()
        };
        self.last_leader_contact().is_some_and(|at| !self.has_timed_out(at.elapsed(), time_limit))
    }

    /// Whether this node may have yet to apply entries that were committed before it started or
    /// joined. It can be a voter meanwhile, because voting only needs the log. Always false for the
    /// topology group.
    pub fn is_catching_up(&self) -> bool {
        self.0.catch_up.is_pending.load(Ordering::Relaxed)
            && !self.0.raft_state.borrow().is_ready_leader
    }

    /// The number of entries that are known to be committed and have not been applied on this node.
    pub fn lag_entries(&self) -> u64 {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let [committed, applied] = [metrics.cluster_committed, metrics.last_applied]
            .map(|position| position.map_or(0, |position| position.index + 1));
        committed.saturating_sub(applied)
    }

    /// The members whose logs reach `index`, and the others. `None` if this node no longer leads.
    fn partition_by_match(&self, index: LogIndex) -> Option<(BTreeSet<RaftId>, BTreeSet<RaftId>)> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let progress = metrics.replication.as_ref()?;
        let has_entry =
            |member: &RaftId| progress[member].is_some_and(|last| last.index >= index.0);
        Some(progress.keys().copied().partition(has_entry))
    }

    pub(super) fn is_acknowledging(&self, member: RaftId) -> bool {
        member == self.0.me || self.has_acknowledged_within(member, self.0.timing.election_max * 3)
    }

    /// Whether `member` has acknowledged a request that this leader sent at most `age_max` ago.
    pub(super) fn has_acknowledged_within(&self, member: RaftId, age_max: Duration) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let acked = metrics.heartbeat.as_ref().and_then(|acked| *acked.get(&member)?);
        acked.is_some_and(|sent_at| sent_at.elapsed() <= age_max)
    }
}
