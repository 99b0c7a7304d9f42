//! Keeps the watchdog's heartbeats for a group consistent with the group's leadership.

use quoris_proto::raft as wire;

use super::Standing;
use crate::lease::Lease;
use crate::pulse::{Beat, Pulse};
use crate::types::{GroupId, RaftId};

/// Configures the watchdog, if there is one, for one group.
#[derive(Clone)]
pub(super) struct Beats {
    pub(super) pulse: Option<Pulse>,
    pub(super) group: GroupId,
    pub(super) cluster_id: String,
    pub(super) me: RaftId,
}

impl Beats {
    /// Sets a heartbeat for every other voter if this node is the leader, and none otherwise.
    pub(super) fn follow(&self, standing: &Standing, lease: &Lease) {
        let Some(pulse) = &self.pulse else { return };
        let led = lease.led_term().filter(|_| standing.fault.is_none());
        let mut members = standing.voters.union(&standing.learners);
        if members.any(|member| *member != self.me) {
            pulse.begin();
        }
        // Learners never campaign, and in the topology group most nodes are learners.
        let beats = led.map(|term| {
            standing
                .voters
                .iter()
                .filter(|member| **member != self.me)
                .map(|to| self.beat(term, *to))
                .collect()
        });
        pulse.set_beats(&self.group, beats.unwrap_or_default());
    }

    /// Disables the heartbeats until the next update.
    pub(super) fn hush(&self) {
        if let Some(pulse) = &self.pulse {
            pulse.set_beats(&self.group, Vec::new());
        }
    }

    pub(super) fn leave(&self) {
        if let Some(pulse) = &self.pulse {
            pulse.leave(&self.group);
        }
    }

    fn beat(&self, term: u64, to: RaftId) -> Beat {
        let route = wire::Route {
            cluster_id: self.cluster_id.clone(),
            group_id: self.group.0.clone(),
            from: self.me,
            to,
        };
        Beat { vote: wire::Vote { term, node: self.me, committed: true }, route }
    }
}
