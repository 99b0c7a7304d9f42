//! Tells a disk that hangs from one that is as slow as the others.
//!
//! A disk is *stalled* while an operation has been running for [`Timing::disk_stall_timeout`]. That
//! alone is no reason to give up leadership or clients: the other nodes may be no better, and an
//! election cannot succeed unless a quorum stores its votes in time. The node therefore asks the
//! other voters of its shard to sync a file. Its disk is *hung* if a quorum does so promptly, and
//! one of them has recently had no operation of even half the length of the stall.
//!
//! The check runs on the [watchdog](crate::leadership::watchdog) thread, because the node thread may be blocked
//! in a write. It causes no I/O while the disk is not stalled, so an idle node notices a hung disk
//! only with the next log entry.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use quoris_bus::{Peers, Timing, TrafficClass};
use quoris_env::DiskMonitor;
use quoris_proto::raft as wire;
use quoris_types::RaftId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::types::raft_state::RaftState;

const PROBE_INTERVAL: Duration = Duration::from_millis(400);

/// The state of a node's disk. Cheap to clone, and usable from any thread.
#[derive(Clone, Debug, Default)]
pub struct DiskHealth(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    monitor: DiskMonitor,
    timing: Timing,
    is_hung: AtomicBool,
    voters: watch::Sender<Voters>,
}

/// The voters of the node's shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Voters {
    ids: BTreeSet<RaftId>,
    /// A route from this node.
    route: wire::Route,
}

impl Voters {
    pub(crate) fn others(&self) -> impl Iterator<Item = RaftId> {
        self.ids.iter().copied().filter(|voter| *voter != self.route.from)
    }

    pub(crate) fn is_quorum(&self, count: usize) -> bool {
        count > self.ids.len() / 2
    }
}

impl DiskHealth {
    pub fn new(monitor: DiskMonitor, timing: Timing) -> Self {
        Self(Arc::new(Inner { monitor, timing, ..Inner::default() }))
    }

    /// Whether a recent operation took long enough to cost a leader its lease.
    pub fn is_slow(&self) -> bool {
        self.0.monitor.recent_latency() >= self.0.timing.heartbeat
    }

    pub fn is_stalled(&self) -> bool {
        self.0.monitor.stall() >= self.0.timing.disk_stall_timeout()
    }

    /// Whether the disk was found hung within [`Timing::disk_recovery_time`].
    pub fn is_hung(&self) -> bool {
        self.0.is_hung.load(Ordering::Relaxed)
    }

    /// Whether a leader must end its term even if that interrupts writes.
    pub(crate) fn must_resign(&self) -> bool {
        self.is_hung() && self.is_stalled()
    }

    pub(crate) fn voters(&self) -> Voters {
        self.0.voters.borrow().clone()
    }

    /// Follows the shard's voters until its group stops.
    pub(crate) async fn track_voters(
        self,
        route: wire::Route,
        mut states: watch::Receiver<RaftState>,
    ) {
        states.mark_changed();
        while states.changed().await.is_ok() {
            let ids = states.borrow_and_update().voters.clone();
            self.0.voters.send_replace(Voters { ids, route: route.clone() });
        }
    }

    /// Completes once the shard has enough voters for a quorum without this node.
    pub(crate) async fn wait_until_replaceable(&self) {
        let mut voters = self.0.voters.subscribe();
        // The sender is in `self`.
        let _ = voters.wait_for(|voters| voters.is_quorum(voters.others().count())).await;
    }

    /// Keeps [`DiskHealth::is_hung`] up to date until dropped.
    pub(crate) async fn watch(&self, peers: &Peers) {
        let (Inner { monitor, timing, .. }, mut hung_at) = (&*self.0, None);
        loop {
            if self.is_stalled() && self.are_peers_faster(peers).await && self.is_stalled() {
                hung_at = Some(Instant::now());
            }
            let is_hung = hung_at.is_some_and(|at| at.elapsed() < timing.disk_recovery_time());
            let (was_hung, stall) =
                (self.0.is_hung.swap(is_hung, Ordering::Relaxed), monitor.stall());
            if is_hung && !was_hung {
                tracing::error!(?stall, "the disk is hung; giving up leadership and clients");
            } else if was_hung && !is_hung {
                tracing::warn!(
                    ?stall,
                    "the disk is no longer slower than those of the other voters"
                );
            }
            let remaining = timing.disk_stall_timeout().saturating_sub(stall);
            sleep(if is_hung || remaining.is_zero() { PROBE_INTERVAL } else { remaining }).await;
        }
    }

    async fn are_peers_faster(&self, peers: &Peers) -> bool {
        let (voters, stall) = (self.voters(), self.0.monitor.stall());
        let probes =
            voters.others().map(|to| probe(peers, wire::Route { to, ..voters.route.clone() }));
        let latencies: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
        voters.is_quorum(latencies.len()) && latencies.iter().any(|latency| *latency < stall / 2)
    }

    /// Answers a peer's probe with the recent latency, or `None` if `sync` shows that a vote would
    /// be too late.
    pub(crate) async fn answer_probe(
        &self,
        sync: impl Future<Output = io::Result<()>>,
    ) -> Option<Duration> {
        let (monitor, vote_timeout) = (&self.0.monitor, self.0.timing.election_min);
        // On a hung disk, each probe would block another thread.
        if monitor.stall() >= vote_timeout {
            return None;
        }
        timeout(vote_timeout, sync).await.ok()?.ok()?;
        Some(monitor.recent_latency())
    }
}

async fn probe(peers: &Peers, route: wire::Route) -> Option<Duration> {
    let mut client = peers.raft_client(route.to, TrafficClass::Control).ok()?;
    let reply = timeout(peers.timing().rpc_timeout(), client.probe_disk(route)).await.ok()?.ok()?;
    Some(Duration::from_millis(reply.into_inner().latency_ms))
}
