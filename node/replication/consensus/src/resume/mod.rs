//! Resumes a group whose log is in memory after a quorum of its voters has restarted.
//!
//! A restarted node has lost its log, so it is in [recovery](crate::integrity) and does not vote. If
//! too many are, no leader can be elected. A node without a leader therefore asks the voters for
//! their state, and [decides](decision::decide) which of them has the most recent log. Recovering
//! nodes then vote for that *survivor*, and only for it. If all logs are empty, the chosen node
//! first wins a term with an ordinary round of votes, and starts a new log with the stored
//! membership.
//!
//! This is still a Raft election. Votes are durable, so each term has one leader, and the quarantine
//! after a restart covers earlier leases. Only leader completeness is given up: the new leader lacks
//! the entries that only restarted or unreachable nodes had. A node that returns with such an entry
//! committed discards its state.
//!
//! If the leader is among the survivors, it keeps its term and nothing is lost.

mod decision;
mod state;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use futures::future::join_all;
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use quoris_bus::{Peers, Timing, TrafficClass};
use quoris_env::next_tick;
use quoris_proto::raft as wire;
use quoris_types::{LogIndex, RaftId, Term};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::decision::{Decision, ReplicaReport, Reports, decide, is_quorum, newest_membership};
pub(crate) use self::state::ResumeState;
use crate::integrity::{Integrity, IntegrityEvent};
use crate::leadership::leader_contact::LeaderContact;
use crate::log::MemoryLog;
use crate::types::codec;
use crate::types::raft_state::{RaftState, Role};
use crate::types::{Entry, LogId, Membership, NO_LEADER, Vote};

pub(crate) struct Resumer {
    /// A route from this node.
    pub(crate) route: wire::Route,
    pub(crate) timing: Timing,
    pub(crate) log: MemoryLog,
    pub(crate) peers: Peers,
    pub(crate) integrity: Arc<Integrity>,
    pub(crate) leader_contact: LeaderContact,
    pub(crate) state: ResumeState,
    pub(crate) resumed_at: Mutex<Option<Instant>>,
}

/// The progress of one period without a leader.
#[derive(Default)]
struct Attempt {
    /// The voters to ask besides those of the stored membership.
    known_voters: BTreeSet<RaftId>,
    /// Since when a quorum is known to have restarted.
    quorum_lost_at: Option<Instant>,
    /// The event to report if this node is elected.
    event: Option<IntegrityEvent>,
}

impl Resumer {
    /// Runs until the group stops.
    pub(crate) async fn run(self: Arc<Self>, mut states: watch::Receiver<RaftState>) {
        let mut attempt = Attempt::default();
        loop {
            let state = states.borrow_and_update().clone();
            let interval = match state.role {
                Role::Stopped => return,
                Role::Leader if state.is_ready_leader => {
                    self.on_elected(std::mem::take(&mut attempt)).await;
                    None
                }
                Role::Leader => None,
                _ if self.has_leader() => {
                    attempt = Attempt::default();
                    self.integrity.election_gate.set_survivor(None);
                    Some(self.timing.election_max)
                }
                _ => {
                    self.advance(&mut attempt).await;
                    Some(self.timing.heartbeat)
                }
            };
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                () = async { next_tick(interval.unwrap_or_default()).await }, if interval.is_some() => {}
            }
        }
    }

    /// This node's reply to another member.
    pub(crate) fn report_to_wire(&self) -> wire::ReplicaReport {
        let report = self.report();
        wire::ReplicaReport {
            term: report.term.0,
            last: report.last.map(codec::log_id_to_wire),
            membership_at: report.membership.log_id().map(codec::log_id_to_wire),
            membership: Some(codec::membership_to_wire(report.membership.membership())),
            is_recovering: report.is_recovering,
            has_leader: report.has_leader,
            is_survivor: report.is_survivor,
        }
    }

    fn report(&self) -> ReplicaReport {
        let metrics = self.integrity.raft.metrics();
        let metrics = metrics.borrow_watched();
        ReplicaReport {
            term: Term(metrics.current_term),
            last: self.log.last(),
            membership: self.log.membership_store().newest(),
            is_recovering: self.integrity.election_gate.is_recovering(),
            has_leader: metrics.state.is_leader() || self.has_leader(),
            is_survivor: self.integrity.election_gate.is_survivor(self.route.from),
        }
    }

    fn has_leader(&self) -> bool {
        let newest = self.log.membership_store().newest();
        let time_limit = if newest.voter_ids().any(|voter| voter == self.route.from) {
            self.timing.election_max
        } else {
            self.timing.learner_contact_timeout()
        };
        let is_voter = |node| newest.voter_ids().any(|voter| voter == node);
        let time_limit = self.peers.liveness().extend(time_limit, is_voter);
        self.leader_contact.last().is_some_and(|contact_at| contact_at.elapsed() < time_limit)
    }

    fn term(&self) -> Term {
        Term(self.integrity.raft.metrics().borrow_watched().current_term)
    }

    /// Records that the leader of `term` is resuming the group. Ignores a deposed leader.
    pub(crate) fn on_resuming_leader(&self, term: Term) {
        if term >= self.term() {
            self.state.begin(term);
        }
    }

    /// Records that the leader of `term` is not resuming the group. A survivor ignores it, because
    /// its campaign may still depose that leader.
    #[inline]
    pub(crate) fn on_finished_leader(&self, term: Term) {
        if self.state.is_resuming()
            && term >= self.term()
            && !self.integrity.election_gate.is_survivor(self.route.from)
        {
            self.state.finish(term);
        }
    }

    async fn on_elected(&self, attempt: Attempt) {
        self.integrity.election_gate.set_survivor(None);
        if let Some(event @ IntegrityEvent::Resumed { last_index }) = attempt.event {
            tracing::error!(
                group = %self.integrity.group,
                last_index = last_index.map(|index| index.0),
                "a quorum has restarted with persistence none; the shard resumes {}",
                if last_index.is_some() { "from this node and may have lost recent writes" } else { "empty" }
            );
            *self.resumed_at.lock().expect("the mutex is not poisoned") = Some(Instant::now());
            self.integrity.report(event);
        }
        if self.integrity.election_gate.is_recovering()
            && let Err(error) = self.integrity.end_recovery().await
        {
            self.integrity.fault.raise("write the watermark", error);
        }
    }

    /// Collects the reports and acts on them.
    async fn advance(&self, attempt: &mut Attempt) {
        let (me, gate) = (self.route.from, &self.integrity.election_gate);
        attempt.known_voters.extend(self.log.membership_store().newest().voter_ids());
        let mut reports = self.ask_all(attempt.known_voters.clone()).await;
        reports.insert(me, self.report());
        let newest = newest_membership(&reports);
        attempt.known_voters.extend(newest.voter_ids());

        let has_waited =
            attempt.quorum_lost_at.is_some_and(|at| at.elapsed() >= self.timing.survivor_timeout());
        let decision = decide(me, &reports, has_waited);
        attempt.quorum_lost_at = (decision != Decision::Wait)
            .then(|| attempt.quorum_lost_at.unwrap_or_else(Instant::now));
        match decision {
            Decision::ResumeFrom(survivor) if survivor == me => {
                self.state.begin(self.term());
                gate.set_survivor(Some(me));
                // The entry at index 0 holds no data.
                let last = reports[&me].last.filter(|last| last.index > 0);
                let last_index = last.map(|last| LogIndex(last.index));
                attempt.event.get_or_insert(IntegrityEvent::Resumed { last_index });
                self.campaign(&reports, newest.membership()).await;
            }
            // The survivor must know that it resumes the group before it is elected.
            Decision::ResumeFrom(survivor) => {
                attempt.event = None;
                gate.set_survivor(reports[&survivor].is_survivor.then_some(survivor));
            }
            Decision::Discard => {
                self.integrity.fault.raise_resync("this node's log lacks the newest membership");
            }
            // Votes that were granted earlier may still elect this node.
            Decision::Wait | Decision::WaitForSurvivors => gate.set_survivor(None),
        }
    }

    /// Returns the reports of the other `members` that reply.
    async fn ask_all(&self, members: BTreeSet<RaftId>) -> Reports {
        let others = members.into_iter().filter(|member| *member != self.route.from);
        let reports = others.map(async |member| Some((member, self.ask(member).await?)));
        join_all(reports).await.into_iter().flatten().collect()
    }

    async fn ask(&self, to: RaftId) -> Option<ReplicaReport> {
        let mut client = self.peers.raft_client(to, TrafficClass::Control).ok()?;
        let call = client.report(wire::Route { to, ..self.route.clone() });
        let reply = timeout(self.timing.election_max, call).await.ok()?.ok()?.into_inner();
        let membership = reply
            .membership_at
            .map(|id| codec::stored_membership_from_wire(Some(id), reply.membership));
        Some(ReplicaReport {
            term: Term(reply.term),
            last: reply.last.map(codec::log_id_from_wire),
            membership: membership.transpose().ok()?.unwrap_or_default(),
            is_recovering: reply.is_recovering,
            has_leader: reply.has_leader,
            is_survivor: reply.is_survivor,
        })
    }

    /// Starts an election. A failure is not reported, because the next round tries again.
    async fn campaign(&self, reports: &Reports, membership: &Membership) {
        let (raft, gate) = (&self.integrity.raft, &self.integrity.election_gate);
        if !gate.may_resume() {
            return;
        }
        if self.log.last().is_none() {
            let term = reports.values().map(|report| report.term).max().unwrap_or_default();
            if self.start_log(term.0 + 1, membership).await.is_none() {
                return;
            }
        }
        let _ = raft.trigger().elect(reports.len() > 1).await;
    }

    /// Appends `membership` as the first entry, if a quorum votes for this node in `term`. The votes
    /// make the entry the only one with its log ID, and keep an earlier term from being won later.
    async fn start_log(&self, term: u64, membership: &Membership) -> Option<()> {
        let (raft, me) = (&self.integrity.raft, self.route.from);
        let vote = Vote::new(term, me);
        raft.vote(VoteRequest::new(vote, None)).await.ok().filter(|reply| reply.vote_granted)?;
        let requests = membership.voter_ids().filter(|voter| *voter != me).map(async |to| {
            let mut client = self.peers.raft_client(to, TrafficClass::Control).ok()?;
            let call = client.vote(wire::VoteRequest {
                route: Some(wire::Route { to, ..self.route.clone() }),
                vote: Some(codec::vote_to_wire(&vote)),
                ..wire::VoteRequest::default()
            });
            let reply = timeout(self.timing.election_max, call).await.ok()?.ok()?;
            reply.into_inner().granted.then_some(to)
        });
        let granted = join_all(requests).await;
        is_quorum(membership, |voter| voter == me || granted.contains(&Some(voter)))
            .then_some(())?;
        let entry = Entry {
            log_id: LogId::new_term_index(term, 0),
            payload: EntryPayload::Membership(membership.clone()),
        };
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(term, NO_LEADER),
            prev_log_id: None,
            leader_commit: None,
            entries: vec![entry],
        };
        raft.append_entries(request).await.ok()?.is_success().then_some(())
    }
}
