//! Sends a leader's heartbeats, and runs openraft's election timer only when it may expire.
//!
//! openraft checks both on a tick of a fifth of the heartbeat interval, which would be most of the
//! work of an idle node. Its tick is therefore off while this node leads or hears from a leader.
//!
//! The heartbeat interval follows the voter with the shortest election timeout. Otherwise that
//! voter would time out between two heartbeats, and the lease that it grants would keep lapsing.

use std::sync::Arc;
use std::time::Duration;

use quoris_bus::{Liveness, Timing};
use quoris_env::next_tick;
use quoris_types::RaftId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::leadership::leader_contact::LeaderContact;
use crate::leadership::lease::Lease;
use crate::leadership::watchdog::StallHeartbeats;
use crate::machine::adapter::Raft;
use crate::types::raft_state::{RaftState, Role};

pub(super) struct Timers {
    pub(super) me: RaftId,
    pub(super) raft: Raft,
    pub(super) lease: Lease,
    pub(super) timing: Timing,
    pub(super) leader_contact: LeaderContact,
    pub(super) liveness: Arc<Liveness>,
    pub(super) stall_heartbeats: StallHeartbeats,
}

impl Timers {
    /// Runs until the group stops.
    pub(super) async fn run(self, mut states: watch::Receiver<RaftState>) {
        loop {
            let state = states.borrow_and_update().clone();
            let run = async {
                match state.role {
                    Role::Leader => self.send_heartbeats(&state).await,
                    _ => self.monitor_contact(&state).await,
                }
            };
            if state.role == Role::Stopped {
                return;
            }
            tokio::select! {
                biased;
                changed = states.changed() => if changed.is_err() { return },
                () = self.lease.timeout_changed() => {}
                () = run => {}
            }
        }
    }

    async fn send_heartbeats(&self, state: &RaftState) -> ! {
        self.raft.runtime_config().tick(false);
        if state.voters.union(&state.learners).all(|member| *member == self.me) {
            std::future::pending::<()>().await;
        }
        let timeout = self.lease.shortest_timeout(&state.voters).unwrap_or(Duration::MAX);
        let interval = self.timing.heartbeat.min(Timing::for_timeout(timeout).heartbeat);
        loop {
            self.stall_heartbeats.record_progress(interval);
            next_tick(interval).await;
            // A stopped group reports the error in its `RaftState`.
            let _ = self.raft.trigger().heartbeat().await;
        }
    }

    /// Starts the election timer less than 1.2 node timeouts after the last contact. It cannot
    /// expire before 1.5 of them.
    async fn monitor_contact(&self, state: &RaftState) -> ! {
        let Timing { heartbeat, election_min, .. } = self.timing;
        let is_voter = state.voters.contains(&self.me);
        let silence_max =
            if is_voter { election_min } else { self.timing.learner_contact_timeout() };
        // A busy leader's watchdog sends heartbeats, so only this node's own pauses are excused.
        let is_recent =
            |at: Instant| !self.liveness.has_timed_out(at.elapsed(), silence_max, |_| false);
        let has_contact = || self.leader_contact.last().is_some_and(is_recent);
        let mut is_ticking = state.leader.is_none() || self.leader_contact.last().is_none();
        loop {
            self.raft.runtime_config().tick(is_ticking);
            while has_contact() != is_ticking {
                next_tick(heartbeat).await;
            }
            if !is_ticking {
                // If this thread has stalled, heartbeats may be waiting in its sockets.
                sleep(heartbeat).await;
            }
            is_ticking = !has_contact();
        }
    }
}
