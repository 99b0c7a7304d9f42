//! Fast failure detection for a leader whose process has exited or whose host is lost.
//!
//! A follower that receives no heartbeats cannot tell a failed leader from a slow one, or from its
//! own slowness, so it normally waits well beyond the leader's lease before it campaigns. The
//! leader's kernel can tell: it accepts connections for a stalled process, refuses them for one that
//! has exited, and is silent if the host is lost. A follower that has missed a heartbeat therefore
//! probes the leader's address. Unless the connections are accepted, it campaigns as soon as the
//! lease has expired.
//!
//! This never shortens the lease. The cause may be a firewall in front of a leader that still serves
//! reads, so every follower keeps its promise to the end, and the election starts with a [pre-vote]
//! as usual. A leader that reaches a quorum is not deposed, even if its own address is unreachable.
//!
//! All followers detect the failure at the same time. They campaign in alternating time slots to
//! avoid split votes. A follower whose log turns out to be shorter loses its slot to the next one.
//!
//! [pre-vote]: openraft::Config::enable_pre_vote

use std::future::pending;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::select_ok;
use futures::stream::FuturesUnordered;
use quoris_bus::{Peers, Timing};
use quoris_env::next_tick;
use quoris_types::{GroupId, RaftId, Term};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::leadership::election_gate::ElectionGate;
use crate::leadership::leader_contact::LeaderContact;
use crate::machine::adapter::Raft;
use crate::types::raft_state::{RaftState, Role};

/// Length of one follower's time slot. An election takes a few milliseconds.
const CAMPAIGN_SLOT: Duration = Duration::from_millis(40);

/// Interval between campaigns within a slot. The other followers' promises may expire slightly
/// later.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The number of probes per node timeout.
const PROBES_PER_TIMEOUT: u32 = 8;

/// A host is considered lost if it has accepted no probe for this many intervals. An answer to any
/// earlier probe counts, so a long round trip needs no longer limit.
const UNANSWERED_PROBES_MAX: u32 = 3;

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
            let silence = last_contact.elapsed();
            if silence < self.timing.heartbeat * 3 / 2 {
                next_tick(self.timing.heartbeat).await;
            } else if silence < probe_after {
                sleep_until(last_contact + probe_after).await;
            } else if Instant::now() < self.probe_deadline(last_contact) {
                let is_down = AtomicBool::new(false);
                tokio::select! {
                    biased;
                    () = self.probe(leader, current.term, last_contact, &is_down) => {}
                    () = self.campaign_in_slots(&current, last_contact, &is_down, &mut state) => {}
                }
                let is_unchanged =
                    self.leader_contact.last() == Some(last_contact) && *state.borrow() == current;
                if is_unchanged && is_down.into_inner() {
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

    /// Keeps `is_down` up to date, until a leader makes contact.
    async fn probe(&self, leader: RaftId, term: Term, last_contact: Instant, is_down: &AtomicBool) {
        use ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
        // The time of a lookup says nothing about the host.
        let addresses = self.peers.resolve(leader).await;
        if addresses.is_empty() {
            return pending().await;
        }
        let interval = self.timing.election_max / PROBES_PER_TIMEOUT;
        let (mut probes, mut due_at, mut unanswered) = (FuturesUnordered::new(), Instant::now(), 0);
        while self.leader_contact.last() == Some(last_contact) {
            tokio::select! {
                biased;
                Some(result) = probes.next() => match result {
                    Err(ConnectionRefused) => {
                        self.log_leader(leader, term, "the leader's address refuses connections");
                        is_down.store(true, Ordering::Relaxed);
                        return pending().await;
                    }
                    Err(HostUnreachable | NetworkUnreachable | TimedOut) => {}
                    // Other errors, such as a lack of file descriptors, are local.
                    _ => unanswered = 0,
                },
                () = sleep_until(due_at) => {
                    // After a stall of this node, the answers may still be unread.
                    unanswered = if due_at.elapsed() < interval { unanswered + 1 } else { 0 };
                    due_at = Instant::now() + interval;
                    let connects = select_ok(addresses.iter().map(|it| Box::pin(self.peers.probe(*it))));
                    probes.push(async { connects.await.map(drop).map_err(|error| error.kind()) });
                }
            }
            let is_silent = unanswered > UNANSWERED_PROBES_MAX;
            if !is_down.swap(is_silent, Ordering::Relaxed) && is_silent {
                self.log_leader(leader, term, "the leader's host does not respond");
            }
        }
    }

    /// Campaigns in this node's time slots while `is_down` is set, until the Raft state changes, a
    /// leader makes contact or the deadline passes.
    async fn campaign_in_slots(
        &self,
        initial: &RaftState,
        last_contact: Instant,
        is_down: &AtomicBool,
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
            if is_own_slot && is_down.load(Ordering::Relaxed) && self.election_gate.may_campaign() {
                // A stopped group reports the error in its `RaftState`.
                let _ = self.raft.trigger().elect(true).await;
            }
        }
    }
}
