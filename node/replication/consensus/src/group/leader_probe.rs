//! Fast failure detection for a leader whose process has exited.
//!
//! A follower that receives no heartbeats cannot tell a failed leader from a slow one, or from its
//! own slowness, so it normally waits well beyond the leader's lease before it campaigns. If the
//! leader's address refuses connections, however, the machine is up and the process is not. A
//! follower that has missed a heartbeat therefore probes that address. If the connection is
//! refused, it campaigns as soon as the lease has expired.
//!
//! This never shortens the lease. The refusal may come from a firewall in front of a leader that
//! still serves reads, so every follower keeps its promise to the end, and the election starts with
//! a [pre-vote] as usual. A leader that reaches a quorum is not deposed, even if its own address is
//! unreachable.
//!
//! All followers detect the failure at the same time. They campaign in alternating time slots to
//! avoid split votes. A follower whose log turns out to be shorter loses its slot to the next one.
//!
//! [pre-vote]: openraft::Config::enable_pre_vote

use std::time::Duration;

use quoris_bus::{Peers, Timing};
use quoris_env::next_tick;
use quoris_types::{GroupId, RaftId, Term};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::leadership::election_gate::ElectionGate;
use crate::leadership::leader_contact::LeaderContact;
use crate::machine::adapter::Raft;
use crate::types::raft_state::{RaftState, Role};

/// Length of one follower's time slot. An election takes a few milliseconds.
const CAMPAIGN_SLOT: Duration = Duration::from_millis(40);

/// Interval between campaigns within a slot. The other followers' promises may expire slightly
/// later.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct LeaderProbe {
    pub(super) group: GroupId,
    pub(super) me: RaftId,
    pub(super) raft: Raft,
    pub(super) peers: Peers,
    pub(super) timing: Timing,
    pub(super) leader_contact: LeaderContact,
    pub(super) election_gate: ElectionGate,
}

impl LeaderProbe {
    /// Monitors the current leader until the group stops.
    pub(super) async fn run(self, mut state: watch::Receiver<RaftState>) {
        let probe_after = self.timing.election_min;
        let mut logged_term = None;
        loop {
            let current = state.borrow_and_update().clone();
            let last_contact = self.leader_contact.last();
            let (Some(leader), Some(last_contact)) =
                (self.monitored_leader(&current), last_contact)
            else {
                if current.role == Role::Stopped || state.changed().await.is_err() {
                    return;
                }
                continue;
            };
            if logged_term.replace(current.term) != Some(current.term) {
                self.log_leader(leader, current.term, "leader changed");
            }
            if last_contact.elapsed() < probe_after {
                next_tick(self.timing.heartbeat).await;
            } else if Instant::now() < self.probe_deadline(last_contact)
                && self.refuses_connections(leader).await
            {
                self.log_leader(leader, current.term, "the leader's address refuses connections");
                self.campaign_in_slots(&current, last_contact, &mut state).await;
                if self.leader_contact.last() == Some(last_contact) && *state.borrow() == current {
                    let group = &self.group;
                    tracing::warn!(%group, "failed to elect a leader: no quorum of voters responds");
                }
            } else {
                sleep(self.timing.heartbeat / 2).await;
            }
        }
    }

    fn log_leader(&self, leader: RaftId, term: Term, message: &str) {
        let address = self.peers.address(leader).ok().map(tracing::field::display);
        let (group, leader) = (&self.group, format!("{leader:016x}"));
        tracing::info!(%group, leader, address, term = term.0, "{message}");
    }

    /// Returns the current leader if this node is a voting follower.
    fn monitored_leader(&self, state: &RaftState) -> Option<RaftId> {
        let is_voting_follower = state.role == Role::Follower && state.voters.contains(&self.me);
        state.leader.filter(|leader| is_voting_follower && *leader != self.me)
    }

    /// The time after which only the regular election timer applies.
    fn probe_deadline(&self, last_contact: Instant) -> Instant {
        last_contact + self.timing.election_max * 2
    }

    async fn refuses_connections(&self, leader: RaftId) -> bool {
        let refused = timeout(self.timing.heartbeat, self.peers.refuses_connections(leader)).await;
        refused.unwrap_or(false)
    }

    /// Campaigns in this node's time slots until the Raft state changes, a leader makes contact or
    /// the deadline passes.
    async fn campaign_in_slots(
        &self,
        initial: &RaftState,
        last_contact: Instant,
        state: &mut watch::Receiver<RaftState>,
    ) {
        let candidates = initial.voters.iter().filter(|voter| Some(**voter) != initial.leader);
        let candidates: Vec<_> = candidates.collect();
        let lease_expires_at = last_contact + self.timing.election_max;
        while Instant::now() < self.probe_deadline(last_contact)
            && self.leader_contact.last() == Some(last_contact)
        {
            let delay =
                lease_expires_at.saturating_duration_since(Instant::now()).max(RETRY_INTERVAL);
            let changed = timeout(delay, state.changed()).await;
            if changed.is_ok_and(|changed| changed.is_err()) || *state.borrow() != *initial {
                return;
            }
            let slot = lease_expires_at.elapsed().as_nanos() / CAMPAIGN_SLOT.as_nanos();
            let in_turn = candidates.iter().cycle().skip(slot as usize).take(candidates.len());
            let mut eligible =
                in_turn.filter(|voter| !self.leader_contact.is_outdated_candidate(***voter));
            let is_own_slot = eligible.next().is_some_and(|voter| **voter == self.me);
            if is_own_slot && self.election_gate.may_campaign() {
                // A stopped group reports the error in its `RaftState`.
                let _ = self.raft.trigger().elect(true).await;
            }
        }
    }
}
