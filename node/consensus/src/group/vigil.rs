//! Fast failure detection for a leader whose process has exited.
//!
//! A follower that receives no heartbeats cannot tell a failed leader from a slow one, or from its
//! own slowness, so it normally waits well beyond the leader's lease before it campaigns. If the
//! leader's address refuses connections, however, the machine is up and the process is not. A
//! follower that has missed a few heartbeats therefore probes that address. If the connection is
//! refused, it campaigns as soon as the lease has expired.
//!
//! This never shortens the lease. The refusal may come from a firewall in front of a leader that
//! still serves reads, so every follower keeps its promise to the end, and the election starts with
//! a [pre-vote] as usual. A leader that reaches a quorum is not deposed, even if its own address is
//! unreachable.
//!
//! All followers detect the failure at the same time. They campaign in alternating time slots to
//! avoid split votes.
//!
//! [pre-vote]: openraft::Config::enable_pre_vote

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::options::GroupOptions;
use super::status::{Role, Standing};
use crate::bus::Heard;
use crate::network::peers::Peers;
use crate::quarantine::Quarantine;
use crate::timing::Timing;
use crate::types::{Raft, RaftId};
use crate::world::World;

/// The leader is probed after this many heartbeat intervals without contact.
const SILENCE_MIN: f64 = 2.4;

/// Length of one follower's time slot. An election takes a few milliseconds.
const TURN: Duration = Duration::from_millis(40);

/// Interval between campaigns within a slot. The other followers' promises may expire slightly
/// later.
const RETRY: Duration = Duration::from_millis(5);

pub(super) struct Vigil {
    me: RaftId,
    raft: Raft,
    peers: Peers,
    timing: Timing,
    heard: Heard,
    quarantine: Quarantine,
}

impl Vigil {
    pub(super) fn new(
        options: &GroupOptions,
        world: &World,
        raft: &Raft,
        (heard, quarantine): (&Heard, &Quarantine),
    ) -> Self {
        Self {
            me: options.raft_id,
            raft: raft.clone(),
            peers: world.peers.clone(),
            timing: options.timing,
            heard: heard.clone(),
            quarantine: quarantine.clone(),
        }
    }

    /// Monitors the current leader until the group stops.
    pub(super) async fn keep(self, mut standing: watch::Receiver<Standing>) {
        let silence_min = self.timing.heartbeat.mul_f64(SILENCE_MIN);
        loop {
            let now = standing.borrow_and_update().clone();
            let heard = self.heard.last();
            let (Some(leader), Some(heard)) = (self.followed(&now), heard) else {
                if now.role == Role::Stopped || standing.changed().await.is_err() {
                    return;
                }
                continue;
            };
            if heard.elapsed() < silence_min {
                sleep_until(heard + silence_min).await;
            } else if Instant::now() < self.turns_end(heard) && self.is_gone(leader).await {
                tracing::info!(leader = %format_args!("{leader:016x}"), "the leader's address refuses connections");
                self.succeed(&now, heard, &mut standing).await;
            } else {
                sleep(self.timing.heartbeat).await;
            }
        }
    }

    /// Returns the current leader if this node is a voting follower.
    fn followed(&self, standing: &Standing) -> Option<RaftId> {
        let may_lead = standing.role == Role::Follower && standing.voters.contains(&self.me);
        standing.leader.filter(|leader| may_lead && *leader != self.me)
    }

    /// The time after which only the regular election timer applies.
    fn turns_end(&self, heard: Instant) -> Instant {
        heard + self.timing.election_max * 2
    }

    async fn is_gone(&self, leader: RaftId) -> bool {
        let refused = timeout(self.timing.heartbeat, self.peers.is_refused(leader)).await;
        refused.unwrap_or(false)
    }

    /// Campaigns in this node's time slots until the Raft state changes, a leader makes contact or
    /// the deadline passes.
    async fn succeed(
        &self,
        before: &Standing,
        heard: Instant,
        standing: &mut watch::Receiver<Standing>,
    ) {
        let others = before.voters.iter().filter(|voter| Some(**voter) != before.leader);
        let others: Vec<_> = others.collect();
        let place = others.iter().position(|voter| **voter == self.me).unwrap_or(0);
        let free_at = heard + self.timing.election_max;
        while Instant::now() < self.turns_end(heard) && self.heard.last() == Some(heard) {
            let pause = free_at.saturating_duration_since(Instant::now()).max(RETRY);
            let changed = timeout(pause, standing.changed()).await;
            if changed.is_ok_and(|changed| changed.is_err()) || *standing.borrow() != *before {
                return;
            }
            let turn = free_at.elapsed().as_nanos() / TURN.as_nanos();
            let is_my_turn = turn as usize % others.len().max(1) == place;
            if is_my_turn && self.quarantine.may_campaign() {
                // A stopped group reports the error in its `RaftState`.
                let _ = self.raft.trigger().elect(true).await;
            }
        }
    }
}
