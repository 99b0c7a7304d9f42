//! Leadership transfer without failed writes.
//!
//! ```text
//!   1. the target catches up     clients are served normally
//!   2. new writes are held       in-flight writes are committed and applied
//!   3. the lease is revoked      followers elect the target immediately
//!   4. the target leads          waiting clients are redirected to it
//! ```
//!
//! openraft implements only step 3. From then on the leader rejects all proposals for the rest of
//! the term. As much as possible is therefore done beforehand, which leaves only the election and
//! the new leader's first entry. If the target is not ready in time, the transfer is canceled
//! without effect and writes resume on this node.
//!
//! A running script extends step 2, because it blocks the clients anyway. A leader whose
//! [disk is hung](crate::disk::health) skips step 1 and never cancels. It sends no heartbeats from
//! step 3 on, so a regular election follows if the target does not take over.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::VoteRequest;
use quoris_types::{LogIndex, RaftId, Term};
use tokio::time::{Instant, sleep};

use super::{GroupHandle, stopped_error};
use crate::log::LogStore;
use crate::machine::apply_backlog::APPLY_DELAY_MAX;
use crate::types::error::GroupError;
use crate::types::raft_state::{RaftState, Role};
use crate::types::{LogId, Vote};

/// Time for the target to catch up, in election timeouts. Clients are not blocked meanwhile.
const CATCH_UP_ELECTION_TIMEOUTS: u32 = 12;

/// Time for which new writes are held while in-flight writes drain, in election timeouts.
const HOLD_ELECTION_TIMEOUTS: u32 = 1;

/// Limit for each step, including the time for which scripts and slow commands extend it.
const EXTENDED_WAIT_MAX: Duration = Duration::from_secs(30);

/// Time for the target to be elected, in election timeouts.
const TAKEOVER_ELECTION_TIMEOUTS: u32 = 5;

/// Maximum replication lag of the target at which writes start being held.
const LAG_BYTES_MAX: u64 = 1 << 20;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Terms are stored plus one, so that zero can mean "none".
const NONE: u64 = 0;

/// A leader's client work, which a leadership transfer waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    Idle,
    /// A client is waiting for an in-flight write.
    Writing,
    RunningScript,
}

type ActivityCheck = Box<dyn Fn() -> Activity + Send + Sync>;

/// The reason why a leadership transfer is delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error("{0:016x} is lagging or unreachable")]
    Lagging(RaftId),
    #[error("all eligible voters are lagging or unreachable")]
    AllLagging,
    #[error("in-flight writes have not completed")]
    Writes,
    #[error("a script is running")]
    Script,
}

/// State of an outgoing leadership transfer.
#[derive(Default)]
pub(super) struct LeaderTransfer {
    in_progress: AtomicBool,
    /// The term in which new writes are held, plus one.
    held_term: AtomicU64,
    activity: OnceLock<ActivityCheck>,
    /// The latest obstacle, and the term in which it occurred.
    obstacle: Mutex<Option<(Term, Obstacle)>>,
}

/// Guard that resumes writes when dropped, unless the transfer has become irrevocable.
struct TransferGuard<'a> {
    transfer: &'a LeaderTransfer,
    is_irrevocable: bool,
}

impl LeaderTransfer {
    fn try_begin(&self) -> Option<TransferGuard<'_>> {
        let is_acquired = !self.in_progress.swap(true, Ordering::Relaxed);
        // Dropping a guard ends the transfer, so a rejected attempt must not create one.
        is_acquired.then(|| TransferGuard { transfer: self, is_irrevocable: false })
    }

    pub(super) fn is_holding_writes(&self, leader_term: Option<Term>) -> bool {
        let held_term = self.held_term.load(Ordering::Relaxed);
        held_term != NONE && leader_term == Some(Term(held_term - 1))
    }

    fn activity(&self) -> Activity {
        self.activity.get().map_or(Activity::Idle, |activity| activity())
    }

    fn obstacle(&self) -> MutexGuard<'_, Option<(Term, Obstacle)>> {
        self.obstacle.lock().expect("the mutex is not poisoned")
    }
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        if !self.is_irrevocable {
            self.transfer.held_term.store(NONE, Ordering::Relaxed);
        }
        self.transfer.in_progress.store(false, Ordering::Relaxed);
    }
}

impl GroupHandle {
    /// Whether this leader is transferring leadership, so that new writes must be held. Ends with
    /// the term, or when the transfer is canceled.
    #[inline]
    pub fn is_transferring_leadership(&self) -> bool {
        self.0.transfer.is_holding_writes(self.0.lease.leader_term())
    }

    /// Sets the check by which a transfer waits for clients. May be called only once.
    pub fn set_activity_check(&self, activity: impl Fn() -> Activity + Send + Sync + 'static) {
        let result = self.0.transfer.activity.set(Box::new(activity));
        assert!(result.is_ok(), "the activity check is set only once");
    }

    /// Describes what has last delayed or canceled a transfer in the term that this node leads.
    pub fn transfer_obstacle(&self) -> Option<String> {
        let (term, obstacle) = (*self.0.transfer.obstacle())?;
        (self.leader_term() == Some(term)).then(|| obstacle.to_string())
    }

    /// Transfers leadership to `to` and returns once another node is the leader. The caller must
    /// hold client writes while [`GroupHandle::is_transferring_leadership`] is true.
    ///
    /// # Errors
    /// [`GroupError::NotLeader`] if this node is not the leader. [`GroupError::Refused`] if `to` is
    /// not another voter or is lagging, or needs a vote that this node cannot record, in which case
    /// this node remains the leader, or if no new leader is elected in time.
    pub async fn transfer_leader(&self, to: RaftId) -> Result<(), GroupError> {
        let mut state = self.watch();
        let initial = state.borrow_and_update().clone();
        let Some(term) = self.0.lease.leader_term() else {
            return Err(self.not_leader(initial.leader).into());
        };
        if to == self.0.me || !initial.voters.contains(&to) {
            return refuse(format!("{to:016x} is not another voter"));
        }
        let Some(mut guard) = self.0.transfer.try_begin() else {
            return refuse("a leadership transfer is already in progress".to_owned());
        };
        let timeout = self.0.timing.election_max;
        let lag = || {
            (!self.is_nearly_caught_up(to) && !self.must_resign()).then_some(Obstacle::Lagging(to))
        };
        self.wait_as_leader(timeout * CATCH_UP_ELECTION_TIMEOUTS, term, lag).await?;
        if self.0.election_gate.is_disk_full() && !self.confirm_safe_restart().await {
            return refuse(
                "the disk is full, and the other voters do not form a quorum".to_owned(),
            );
        }
        self.0.transfer.held_term.store(term.0 + 1, Ordering::Relaxed);
        let in_flight = || match self.0.transfer.activity() {
            Activity::Idle => (!self.has_whole_log(to)).then_some(Obstacle::Lagging(to)),
            Activity::Writing => Some(Obstacle::Writes),
            Activity::RunningScript => Some(Obstacle::Script),
        };
        match self.wait_as_leader(timeout * HOLD_ELECTION_TIMEOUTS, term, in_flight).await {
            Err(GroupError::Refused(_)) if self.must_resign() => {}
            result => result?,
        }
        if !self.0.raft_state.borrow().voters.contains(&to) {
            return refuse(format!("{to:016x} is no longer a voter"));
        }
        guard.is_irrevocable = true;
        // The lease must end before the followers are released from their promises.
        self.0.lease.revoke();
        assert!(!self.can_read(Instant::now()), "a revoked lease is not renewed in its term");
        self.0.stall_heartbeats.update(&initial, None);
        self.0.scope.run(self.0.raft.trigger().transfer_leader(to)).await.map_err(stopped_error)?;
        self.step_down_after(timeout * TAKEOVER_ELECTION_TIMEOUTS, term, to);
        let new_leader = state.wait_for(|current| {
            // With a hung disk, this node cannot record the new leader.
            current.term > initial.term
                && (current.leader.is_some_and(|leader| leader != self.0.me) || self.must_resign())
        });
        match tokio::time::timeout(timeout * TAKEOVER_ELECTION_TIMEOUTS, new_leader).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(GroupError::Stopped("during a leadership transfer".to_owned())),
            Err(_) => refuse("no new leader was elected in time".to_owned()),
        }
    }

    /// If this node is the leader, transfers leadership to the most up-to-date voter for which
    /// `may_lead` is true.
    ///
    /// # Errors
    /// As [`GroupHandle::transfer_leader`].
    pub async fn transfer_to_best_voter(
        &self,
        may_lead: impl Fn(RaftId) -> bool,
    ) -> Result<(), GroupError> {
        let Some(term) = self.0.lease.leader_term() else { return Ok(()) };
        let candidates = || {
            let voters = self.0.raft_state.borrow().voters.clone();
            voters.into_iter().filter(|node| *node != self.0.me && may_lead(*node))
        };
        if candidates().next().is_none() {
            return refuse("no other voter is eligible for leadership".to_owned());
        }
        let limit = self.0.timing.election_max * CATCH_UP_ELECTION_TIMEOUTS;
        let is_any_ready = || candidates().any(|node| self.is_nearly_caught_up(node));
        let lag = || (!is_any_ready() && !self.must_resign()).then_some(Obstacle::AllLagging);
        self.wait_as_leader(limit, term, lag).await?;
        let target = candidates()
            .max_by_key(|node| (self.is_nearly_caught_up(*node), self.match_index(*node)));
        let Some(target) = target else { return refuse(Obstacle::AllLagging.to_string()) };
        self.transfer_leader(target).await
    }

    /// Whether this leader can restart without the loss of a committed entry: its log is on disk, or
    /// enough other voters are ready to elect one of them with this node's vote.
    ///
    /// A failed voter counts for up to an election timeout. Call
    /// [`GroupHandle::confirm_safe_restart`] before discarding the state.
    pub fn can_restart_safely(&self) -> bool {
        !self.is_in_memory() || self.has_successors(self.0.timing.election_max)
    }

    /// Like [`GroupHandle::can_restart_safely`], but counts only voters that acknowledge a request
    /// sent after this call. Takes at most an election timeout, and does not wait if the log is on
    /// disk.
    pub async fn confirm_safe_restart(&self) -> bool {
        if !self.is_in_memory() {
            return true;
        }
        let started_at = Instant::now();
        if self.can_restart_safely() {
            // A stopped group reports the error in its `RaftState`.
            let _ = self.0.scope.run(self.0.raft.trigger().heartbeat()).await;
        }
        while self.can_restart_safely() && started_at.elapsed() < self.0.timing.election_max {
            if self.has_successors(started_at.elapsed()) {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Whether the other voters that are caught up, and have acknowledged a request of at most
    /// `age_max`, form a quorum with this node, or without it if it cannot record a vote.
    fn has_successors(&self, age_max: Duration) -> bool {
        let voters = self.0.raft_state.borrow().voters.clone();
        let is_ready = |node: &&RaftId| {
            **node != self.0.me
                && self.has_acknowledged_within(**node, age_max)
                && self.is_nearly_caught_up(**node)
        };
        let needed = voters.len() / 2 + usize::from(self.0.election_gate.is_disk_full());
        voters.iter().filter(is_ready).count() >= needed.max(1)
    }

    /// Transfers leadership whenever this node is elected while it is still applying its log and a
    /// voter for which `may_lead` is true could serve clients sooner. Runs until the group stops.
    pub async fn transfer_while_applying(&self, may_lead: impl Fn(RaftId) -> bool) {
        let mut state = self.watch();
        let is_applying = |state: &RaftState| state.role == Role::Leader && !state.is_ready_leader;
        while state.wait_for(is_applying).await.is_ok() {
            let committed = self.status().committed.map(|position| position.index);
            sleep(APPLY_DELAY_MAX).await;
            let (current, applied) = (state.borrow().clone(), self.status().applied);
            // Entries that were committed in the meantime have waited for a quorum instead.
            if !is_applying(&current) || applied.map(|position| position.index) >= committed {
                continue;
            }
            let mut others = current.voters.into_iter().filter(|voter| *voter != self.0.me);
            if let Some(to) = others.find(|to| may_lead(*to) && self.is_nearly_caught_up(*to)) {
                let (group, result) = (&self.0.group, self.transfer_leader(to).await);
                tracing::info!(%group, ?result, "transferring leadership: the log is not applied yet");
            }
        }
    }

    /// Ends `term` after `delay` if this node still leads it and no other node may start an election,
    /// by voting for `successor` in the next. It would otherwise reject all proposals forever.
    ///
    /// That happens if a concurrent change has left it the only voter, or if the followers have lost
    /// their logs. Without a leader, the group then [resumes](crate::resume) from this node.
    fn step_down_after(&self, delay: Duration, term: Term, successor: RaftId) {
        let (raft, lease, state) = (self.0.raft.clone(), self.0.lease.clone(), self.watch());
        let is_in_memory = self.is_in_memory();
        quoris_env::spawn(self.0.scope.run(async move {
            sleep(delay).await;
            let is_only_voter = state.borrow().voters.len() == 1;
            if lease.leader_term() == Some(term) && (is_in_memory || is_only_voter) {
                let last_index = raft.metrics().borrow_watched().last_log_index;
                let last = last_index.map(|index| LogId::new_term_index(term.0, index));
                let request = VoteRequest::new(Vote::new(term.0 + 1, successor), last);
                // A stopped group reports the error in its `RaftState`.
                let _ = raft.vote(VoteRequest { leadership_transfer: true, ..request }).await;
            }
        }));
    }

    /// Only the voters of the shard have confirmed that they can elect another leader.
    fn must_resign(&self) -> bool {
        !matches!(self.0.store, LogStore::Meta(_)) && self.0.disk_health.must_resign()
    }

    /// Polls until there is no `obstacle`. Fails if this node stops leading `term`, or after `limit`,
    /// not counting the time in which a script or a slow command runs.
    async fn wait_as_leader(
        &self,
        limit: Duration,
        term: Term,
        obstacle: impl Fn() -> Option<Obstacle>,
    ) -> Result<(), GroupError> {
        let (started_at, mut waited) = (Instant::now(), Duration::ZERO);
        loop {
            if self.0.lease.leader_term() != Some(term) {
                return Err(self.not_leader(self.leader()).into());
            }
            let Some(obstacle) = obstacle() else { return Ok(()) };
            *self.0.transfer.obstacle() = Some((term, obstacle));
            if waited >= limit || started_at.elapsed() >= limit.max(EXTENDED_WAIT_MAX) {
                return refuse(obstacle.to_string());
            }
            let polled_at = Instant::now();
            sleep(POLL_INTERVAL).await;
            if obstacle != Obstacle::Script || self.must_resign() {
                waited += polled_at.elapsed().min(self.0.timing.heartbeat);
            }
        }
    }

    /// Whether `node` acknowledges heartbeats, lags by at most [`LAG_BYTES_MAX`] and has applied
    /// the committed entries.
    fn is_nearly_caught_up(&self, node: RaftId) -> bool {
        let matched = self.match_index(node);
        self.has_acknowledged_within(node, self.0.timing.election_max)
            && !self.0.followers.has_apply_backlog(node)
            && matched.is_some()
            && self.0.store.bytes_after(matched) <= LAG_BYTES_MAX
    }

    fn match_index(&self, node: RaftId) -> Option<LogIndex> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let log_id = metrics.replication.as_ref().and_then(|matched| *matched.get(&node)?);
        log_id.map(|log_id| log_id.index).map(LogIndex)
    }

    /// Whether `node` has replicated the whole log.
    fn has_whole_log(&self, node: RaftId) -> bool {
        let last = self.0.raft.metrics().borrow_watched().last_log_index;
        self.match_index(node) >= last.map(LogIndex)
    }
}

fn refuse(reason: String) -> Result<(), GroupError> {
    Err(GroupError::Refused(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_attempt_does_not_end_the_running_transfer() {
        let transfer = LeaderTransfer::default();
        let running = transfer.try_begin();
        assert!(running.is_some());
        assert!(transfer.try_begin().is_none());
        assert!(transfer.try_begin().is_none());
    }
}
