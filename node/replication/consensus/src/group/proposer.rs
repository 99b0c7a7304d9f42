//! The task that submits a group's proposals to openraft in order.
//!
//! A proposal carries a *tag*, the ID under which its outcome is reported, and a *stamp*, the
//! timestamp, random seed and engine version with which every replica executes it.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResult;
use openraft::{Instant as _, LinearizerOption};
use quoris_bus::{Liveness, Timing};
use quoris_types::{RaftId, Term};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::transfer::LeaderTransfer;
use crate::disk::health::DiskHealth;
use crate::leadership::lease::Lease;
use crate::log::LogStore;
use crate::machine::adapter::Raft;
use crate::types::outcome::{CommittedTags, Outcome, OutcomeCallback, ProposalResponder};
use crate::types::{Batch, CommittedLeaderId, Proposal, TypeConfig};

/// Processing a batch of this size can block a node thread for longer than the lease: the leader's
/// before the proposal, and the followers' after it.
const LARGE_BATCH_BYTES: usize = 1 << 20;

/// Minimum rate at which followers are assumed to process a batch. The wait for a quorum is
/// extended accordingly.
const FOLLOWER_BYTES_PER_SECOND: f64 = 100e6;

/// How long a proposal waits for an unresponsive quorum, in election timeouts. Followers that can
/// reach each other have elected a new leader by then.
const QUORUM_WAIT_ELECTION_TIMEOUTS: u32 = 5;

const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A proposal, its creation time, and the term that this node led at that time.
pub(super) struct QueuedProposal {
    pub(super) term: Option<Term>,
    pub(super) queued_at: Instant,
    pub(super) proposal: Proposal,
}

pub(super) struct Proposer {
    pub(super) me: RaftId,
    pub(super) timing: Timing,
    pub(super) raft: Raft,
    pub(super) lease: Lease,
    pub(super) store: LogStore,
    pub(super) disk_health: DiskHealth,
    pub(super) transfer: Arc<LeaderTransfer>,
    pub(super) liveness: Arc<Liveness>,
    /// Hands the tags of committed proposals to the state machine.
    pub(super) tags: CommittedTags,
    pub(super) on_outcome: OutcomeCallback,
}

impl Proposer {
    /// Runs until all handles of the group are dropped.
    pub(super) async fn run(self, mut proposals: mpsc::UnboundedReceiver<QueuedProposal>) {
        let mut previous_bytes = 0;
        while let Some(QueuedProposal { term, queued_at, proposal }) = proposals.recv().await {
            while self.must_wait_for_disk(term) {
                sleep(BACKLOG_POLL_INTERVAL).await;
            }
            // openraft would reject the proposal too, but not while it waits to store a vote.
            let Some(term) = term.filter(|_| term == self.lease.leader_term()) else {
                let leader = self.known_leader();
                (self.on_outcome)(proposal.tag, Outcome::NotAppended { leader });
                continue;
            };
            let Proposal { tag, stamp, payload } = proposal;
            let is_large = payload.len().max(previous_bytes) >= LARGE_BATCH_BYTES;
            if is_large || !self.has_recent_quorum() {
                let processing_time =
                    Duration::from_secs_f64(previous_bytes as f64 / FOLLOWER_BYTES_PER_SECOND);
                let limit = self.timing.election_max * QUORUM_WAIT_ELECTION_TIMEOUTS;
                self.wait_for_lease(queued_at, limit + processing_time).await;
            }
            previous_bytes = payload.len();
            let responder: ProposalResponder<ClientWriteResult<TypeConfig>> =
                ProposalResponder::new(tag, self.me, self.tags.clone(), self.on_outcome.clone());
            let write = self.raft.write(Batch { stamp, payload });
            // A stopped group drops the responder, which reports an unknown outcome.
            let _ = write.responder(responder).with_leader(CommittedLeaderId::new(term.0)).await;
        }
    }

    /// A resigning leader admits no new writes, so it can let its followers commit the queued ones.
    fn must_wait_for_disk(&self, term: Option<Term>) -> bool {
        self.store.is_backlogged(&self.disk_health)
            && term.is_some_and(|term| self.lease.leader_term() == Some(term))
            && !(self.disk_health.must_resign() && self.transfer.is_holding_writes(term))
    }

    /// Whether openraft's own lease, which it requires for writes, is valid with some margin.
    fn has_recent_quorum(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voter_sets = metrics.membership_config.membership().get_joint_config();
        let lease = self.timing.lease_for(self.timing.election_max);
        voter_sets.iter().flatten().all(|voter| *voter == self.me)
            || metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() < lease)
    }

    /// Tries to renew openraft's lease for up to `limit`. openraft rejects writes without a lease,
    /// and a follower that is briefly blocked on its disk should not cause client errors. The
    /// result is ignored, because the write itself fails if leadership is lost. Without a quorum,
    /// later proposals queue behind this one, but each only until its own deadline.
    async fn wait_for_lease(&self, queued_at: Instant, limit: Duration) {
        let remaining = || {
            let membership = self.raft.metrics().borrow_watched().membership_config.clone();
            let is_voter = |node| membership.voter_ids().any(|voter| voter == node);
            self.liveness.extend(limit, is_voter).saturating_sub(queued_at.elapsed()).min(limit)
        };
        loop {
            let requested_at = Instant::now();
            let option = LinearizerOption::new(Some(Duration::ZERO), true);
            let result = self.raft.get_read_linearizer(option.with_wait_timeout(remaining())).await;
            let is_done = match result {
                // A lease starts when the request is sent, so it may have expired by the time of a
                // late reply.
                Ok(_) => requested_at.elapsed() < self.timing.election_max / 2,
                Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => false,
                Err(_) => true,
            };
            if is_done || remaining().is_zero() {
                return;
            }
        }
    }

    fn known_leader(&self) -> Option<RaftId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // The leader known to a stopped group is stale.
        metrics.running_state.as_ref().ok()?;
        metrics.current_leader.filter(|leader| *leader != self.me)
    }
}
