//! Keeps the watchdog's heartbeats for a group consistent with the group's leadership.
//!
//! The watchdog is a thread that sends a leader's heartbeats while the node thread is stalled.

use std::time::Duration;

use quoris_proto::raft as wire;
use quoris_types::{GroupId, RaftId, Term};

use crate::lease::Lease;
use crate::raft_state::RaftState;
use crate::watchdog::{Heartbeat, StallWatchdog};

/// Configures the watchdog, if there is one, for one group.
#[derive(Clone)]
pub(super) struct StallHeartbeats {
    pub(super) watchdog: Option<StallWatchdog>,
    pub(super) group: GroupId,
    /// A route from this node.
    pub(super) route: wire::Route,
}

impl StallHeartbeats {
    /// Sets a heartbeat for every other voter if this node is the leader, and none otherwise.
    pub(super) fn update(&self, state: &RaftState, lease: &Lease) {
        let Some(watchdog) = &self.watchdog else { return };
        let leader_term = lease.leader_term().filter(|_| state.fault.is_none());
        // Learners never campaign, and in the topology group most nodes are learners.
        let heartbeats = leader_term.map(|term| {
            state
                .voters
                .iter()
                .filter(|member| **member != self.route.from)
                .map(|to| self.heartbeat(term, *to))
                .collect()
        });
        watchdog.set_heartbeats(&self.group, heartbeats.unwrap_or_default());
    }

    /// Reports that the node thread is sending heartbeats every `interval`.
    pub(super) fn record_progress(&self, interval: Duration) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.record_progress(&self.group, interval);
        }
    }

    /// Disables the heartbeats until the next update.
    pub(super) fn clear(&self) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.set_heartbeats(&self.group, Vec::new());
        }
    }

    pub(super) fn unregister(&self) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.unregister(&self.group);
        }
    }

    fn heartbeat(&self, term: Term, to: RaftId) -> Heartbeat {
        let vote = wire::Vote { term: term.0, node: self.route.from, committed: true };
        Heartbeat { vote, route: wire::Route { to, ..self.route.clone() } }
    }
}
