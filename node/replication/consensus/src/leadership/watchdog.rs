//! The watchdog thread, which acts for a node whose thread is stalled.
//!
//! It checks once per heartbeat interval that a leader's node thread has sent its heartbeats, and
//! otherwise sends them over its own connections. This is always safe: a heartbeat only postpones
//! elections, it does not extend the leader's lease because the replies are ignored, and followers
//! reject one from an earlier term. It names the entry that the leader is applying, so that the
//! followers apply it at the same time.
//!
//! The heartbeats continue for `stall_max`, and beyond that while the thread reports the node as
//! [busy]. They stop earlier if the [disk is hung](crate::disk::health), which it checks
//! too. It also [reports the forwarded request](quoris_bus::FatalRequests) that causes a stall.
//!
//! The thread starts when it is first needed for any of this.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quoris_bus::{AppliedEntry, Liveness, Peers, TrafficClass};
use quoris_env::{ThreadSpawner, next_tick};
use quoris_proto::raft as wire;
use quoris_types::{RaftId, Term};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::busy::{self, Probe};
use crate::disk::health::DiskHealth;
use crate::types::raft_state::RaftState;

/// Unanswered heartbeats per follower. More would only add to the backlog of an overloaded
/// follower.
const IN_FLIGHT_MAX: usize = 8;

/// Sends heartbeats on behalf of a stalled node thread. Cheap to clone.
#[derive(Clone)]
pub struct StallWatchdog(Arc<Shared>);

struct Shared {
    stall_max_ms: AtomicU64,
    disk_health: DiskHealth,
    probe: Probe,
    groups: Mutex<BTreeMap<String, WatchedGroup>>,
    /// Signaled when the node thread sends heartbeats at a new interval, or after a time without.
    is_needed: Notify,
}

#[derive(Default)]
struct WatchedGroup {
    is_shard: bool,
    heartbeats: Vec<Heartbeat>,
    /// The node thread's heartbeat interval. `None` while there are no `heartbeats`.
    interval: Option<Duration>,
    /// When a check first saw the node thread's latest progress; `None` until then.
    progress_seen_at: Option<Instant>,
}

/// A heartbeat to one member.
#[derive(Clone)]
struct Heartbeat {
    vote: wire::Vote,
    route: wire::Route,
    applying: Option<wire::LogId>,
}

impl StallWatchdog {
    /// Creates a watchdog, which does nothing until [`StallWatchdog::run`] is polled.
    pub fn new(stall_max: Duration, disk_health: DiskHealth) -> Self {
        Self(Arc::new(Shared {
            stall_max_ms: AtomicU64::new(stall_max.as_millis() as u64),
            disk_health,
            probe: Probe::default(),
            groups: Mutex::default(),
            is_needed: Notify::new(),
        }))
    }

    pub(crate) fn set_stall_max(&self, stall_max: Duration) {
        self.0.stall_max_ms.store(stall_max.as_millis() as u64, Ordering::Relaxed);
    }

    /// Starts the watchdog thread when it is first needed. Must be polled on the node thread.
    /// Dropping the future stops the thread.
    pub async fn run(self, peers: Peers, spawner: ThreadSpawner) {
        tokio::select! {
            biased;
            () = self.0.is_needed.notified() => {}
            () = peers.fatal_requests().needs_watching() => {}
            () = peers.liveness().activity().wait_for_work() => {}
            () = self.0.disk_health.wait_until_replaceable() => {}
        }
        let (_stop_guard, stopped) = oneshot::channel::<()>();
        let shared = Arc::clone(&self.0);
        let task = async move {
            let peers = peers.with_new_connections();
            tokio::select! {
                biased;
                _ = stopped => {}
                () = self.0.watch(peers.clone()) => {}
                () = peers.fatal_requests().watch(&peers, || self.0.stall_max()) => {}
                () = self.0.disk_health.watch(&peers) => {}
                () = self.0.report_busy(&peers) => {}
            }
        };
        match spawner("quoris-watchdog", Box::pin(task)) {
            Ok(()) => shared.probe.answer().await,
            Err(error) => tracing::error!(%error, "failed to start the heartbeat watchdog thread"),
        }
    }
}

/// Keeps the heartbeats of the watchdog, if there is one, consistent with a group's leadership.
#[derive(Clone)]
pub(crate) struct StallHeartbeats {
    pub(crate) watchdog: Option<StallWatchdog>,
    /// A route from this node.
    route: wire::Route,
}

impl StallHeartbeats {
    pub(crate) fn register(
        watchdog: Option<StallWatchdog>,
        route: wire::Route,
        is_shard: bool,
    ) -> Self {
        if let Some(watchdog) = &watchdog {
            let watched = WatchedGroup { is_shard, ..WatchedGroup::default() };
            watchdog.0.groups().insert(route.group_id.clone(), watched);
        }
        Self { watchdog, route }
    }

    pub(crate) fn unregister(&self) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.0.groups().remove(&self.route.group_id);
        }
    }

    /// Sets a heartbeat for every other voter if this node leads `leader_term`, and none otherwise.
    pub(crate) fn update(&self, state: &RaftState, leader_term: Option<Term>) {
        let Some(watchdog) = &self.watchdog else { return };
        let mut groups = watchdog.0.groups();
        let Some(watched) = groups.get_mut(&self.route.group_id) else { return };
        watched.heartbeats.clear();
        if let Some(term) = leader_term.filter(|_| state.fault.is_none()) {
            let vote = wire::Vote { term: term.0, node: self.route.from, committed: true };
            // Learners never campaign, and in the topology group most nodes are learners.
            for &to in state.voters.iter().filter(|voter| **voter != self.route.from) {
                let route = wire::Route { to, ..self.route.clone() };
                watched.heartbeats.push(Heartbeat { vote, route, applying: None });
            }
        }
        watched.interval = watched.interval.filter(|_| !watched.heartbeats.is_empty());
    }

    /// Called by the node thread once per `interval` while it leads the group.
    pub(crate) fn record_progress(&self, interval: Duration) {
        if let Some(watchdog) = &self.watchdog
            && let Some(watched) = watchdog.0.groups().get_mut(&self.route.group_id)
            && !watched.heartbeats.is_empty()
        {
            watched.progress_seen_at = None;
            if watched.interval.replace(interval) != Some(interval) {
                watchdog.0.is_needed.notify_one();
            }
        }
    }
}

impl Shared {
    fn groups(&self) -> MutexGuard<'_, BTreeMap<String, WatchedGroup>> {
        self.groups.lock().expect("the mutex is not poisoned")
    }

    fn stall_max(&self) -> Duration {
        Duration::from_millis(self.stall_max_ms.load(Ordering::Relaxed))
    }

    async fn report_busy(&self, peers: &Peers) {
        busy::report(peers, &self.probe, &self.disk_health, || self.stall_max()).await
    }

    /// Runs on the watchdog thread.
    async fn watch(&self, peers: Peers) {
        let mut in_flight = BTreeMap::<RaftId, Arc<Semaphore>>::new();
        loop {
            let interval = self.groups().values().filter_map(|watched| watched.interval).min();
            tokio::select! {
                biased;
                () = self.is_needed.notified() => {}
                () = next_tick(interval.unwrap_or_default()), if interval.is_some() => {}
            }
            for heartbeat in self.overdue_heartbeats(peers.liveness()) {
                let permits = in_flight.entry(heartbeat.route.to);
                let permits = permits.or_insert_with(|| Arc::new(Semaphore::new(IN_FLIGHT_MAX)));
                if let Ok(permit) = Arc::clone(permits).try_acquire_owned() {
                    quoris_env::spawn(send_heartbeat(peers.clone(), heartbeat, permit));
                }
            }
        }
    }

    fn overdue_heartbeats(&self, liveness: &Liveness) -> Vec<Heartbeat> {
        let stall_max = self.stall_max();
        let (now, mut overdue) = (Instant::now(), Vec::new());
        for watched in self.groups().values_mut() {
            let Some(interval) = watched.interval else { continue };
            let stall = now - *watched.progress_seen_at.get_or_insert(now);
            let is_failed = stall > stall_max && liveness.own_pause().is_none();
            if stall < interval / 2 || is_failed || self.disk_health.must_resign() {
                continue;
            }
            let entry = liveness.activity().entry().filter(|_| watched.is_shard);
            let applying = entry.map(|AppliedEntry { position, .. }| wire::LogId {
                term: position.term.0,
                index: position.index.0,
            });
            let heartbeats = watched.heartbeats.iter().cloned();
            overdue.extend(heartbeats.map(|heartbeat| Heartbeat { applying, ..heartbeat }));
        }
        overdue
    }
}

async fn send_heartbeat(peers: Peers, heartbeat: Heartbeat, _permit: OwnedSemaphorePermit) {
    let Ok(mut client) = peers.raft_client(heartbeat.route.to, TrafficClass::Control) else {
        return;
    };
    let request = wire::AppendRequest {
        route: Some(heartbeat.route),
        vote: Some(heartbeat.vote),
        applying: heartbeat.applying,
        ..Default::default()
    };
    // The reply is ignored, but the stream must stay open until the follower has read the request.
    if let Ok(replies) = client.append_stream(tokio_stream::once(request)).await {
        let _ = replies.into_inner().message().await;
    }
}
