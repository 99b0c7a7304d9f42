//! Keeps a leader's heartbeats going while the node thread is stalled.
//!
//! One command, such as `KEYS *` on millions of keys or a long script, can block the node thread
//! for a second, and the followers would conclude that the leader has failed. A watchdog thread
//! therefore monitors a tick from the node thread. When the tick stops, the watchdog sends
//! heartbeats over its own connections. They carry the leader's vote, but no entries and no commit
//! index. This is always safe: a heartbeat only postpones elections, it does not extend the
//! leader's lease because the replies are ignored, and followers reject one from an earlier term.
//! The watchdog gives up once a stall exceeds `stall_max`, so a hung node loses its leadership.
//!
//! Followers stall too while they apply a slow write. A node thread that detects its own stall
//! suspends campaigning briefly, so that it can first read the heartbeats that are queued in its
//! sockets.
//!
//! A sole member needs no heartbeats, but members can be added at any time. The thread is therefore
//! started when a group first has a second member.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quoris_bus::{Peers, Timing, TrafficClass};
use quoris_env::ThreadSpawner;
use quoris_proto::raft as wire;
use quoris_types::{GroupId, RaftId};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::election_gate::ElectionGate;
use crate::machine_adapter::Raft;

/// How often the node thread ticks, and how often the watchdog checks the tick.
const TICK_INTERVAL: Duration = Duration::from_millis(20);
/// The watchdog starts sending heartbeats after this long without a tick.
const STALL_THRESHOLD: Duration = Duration::from_millis(60);
/// A node thread that has stalled for longer than this suspends campaigning.
const CAMPAIGN_STALL_THRESHOLD: Duration = Duration::from_millis(100);
/// How long campaigning stays suspended after a stall.
const CAMPAIGN_PAUSE: Duration = Duration::from_millis(150);

/// Unanswered heartbeats per follower. More would only add to the backlog of an overloaded
/// follower.
const IN_FLIGHT_MAX: usize = 8;

/// Sends heartbeats on behalf of a stalled node thread. Cheap to clone.
#[derive(Clone)]
pub struct StallWatchdog(Arc<Shared>);

struct Shared {
    /// Whether the node thread has ticked since the watchdog last checked.
    has_ticked: AtomicBool,
    stall_max_ms: AtomicU64,
    is_stopped: AtomicBool,
    groups: Mutex<BTreeMap<GroupId, WatchedGroup>>,
    is_needed: Notify,
}

struct WatchedGroup {
    raft: Raft,
    election_gate: ElectionGate,
    heartbeats: Vec<Heartbeat>,
}

/// A heartbeat to one member.
#[derive(Clone)]
pub(crate) struct Heartbeat {
    pub(crate) vote: wire::Vote,
    pub(crate) route: wire::Route,
}

impl StallWatchdog {
    /// Creates a watchdog, which does nothing until [`StallWatchdog::run`] is polled.
    pub fn new(stall_max: Duration) -> Self {
        Self(Arc::new(Shared {
            has_ticked: AtomicBool::new(false),
            stall_max_ms: AtomicU64::new(stall_max.as_millis() as u64),
            is_stopped: AtomicBool::new(false),
            groups: Mutex::default(),
            is_needed: Notify::new(),
        }))
    }

    pub(crate) fn set_stall_max(&self, stall_max: Duration) {
        self.0.stall_max_ms.store(stall_max.as_millis() as u64, Ordering::Relaxed);
    }

    /// Starts the watchdog thread when it is first needed, and then ticks. Must run on the node
    /// thread. Dropping the future stops the watchdog thread.
    pub async fn run(self, peers: Peers, timing: Timing, spawner: ThreadSpawner) {
        self.0.is_needed.notified().await;
        // Followers may have shorter timeouts than this node.
        let interval = timing.heartbeat.min(Timing::default().heartbeat);
        let task = watchdog_loop(Arc::clone(&self.0), peers.with_new_connections(), interval);
        match spawner("quoris-pulse", Box::pin(task)) {
            Ok(()) => tick_loop(StopGuard(self.0)).await,
            Err(error) => tracing::error!(%error, "failed to start the heartbeat watchdog thread"),
        }
    }

    /// Makes [`StallWatchdog::run`] start the watchdog thread, unless it is running.
    pub(crate) fn ensure_started(&self) {
        self.0.is_needed.notify_one();
    }

    pub(crate) fn register(&self, group: &GroupId, raft: Raft, election_gate: ElectionGate) {
        let watched = WatchedGroup { raft, election_gate, heartbeats: Vec::new() };
        self.0.groups().insert(group.clone(), watched);
    }

    pub(crate) fn unregister(&self, group: &GroupId) {
        self.0.groups().remove(group);
    }

    /// Sets the heartbeats to send for `group` during a stall. Empty unless this node is the
    /// leader.
    pub(crate) fn set_heartbeats(&self, group: &GroupId, heartbeats: Vec<Heartbeat>) {
        if let Some(watched) = self.0.groups().get_mut(group) {
            watched.heartbeats = heartbeats;
        }
    }
}

impl Shared {
    fn groups(&self) -> MutexGuard<'_, BTreeMap<GroupId, WatchedGroup>> {
        self.groups.lock().expect("the mutex is not poisoned")
    }

    fn set_campaigns_allowed(&self, allowed: bool) {
        for watched in self.groups().values() {
            let allowed = allowed && watched.election_gate.may_campaign();
            watched.raft.runtime_config().elect(allowed);
        }
    }
}

/// Stops the watchdog thread when it is dropped.
struct StopGuard(Arc<Shared>);

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// Runs on the node thread: records ticks, and suspends campaigning after a stall.
async fn tick_loop(guard: StopGuard) {
    let mut paused_until = None;
    loop {
        let tick_started_at = Instant::now();
        guard.0.has_ticked.store(true, Ordering::Relaxed);
        tokio::time::sleep(TICK_INTERVAL).await;
        let now = Instant::now();
        if now - tick_started_at > CAMPAIGN_STALL_THRESHOLD {
            guard.0.set_campaigns_allowed(false);
            paused_until = Some(now + CAMPAIGN_PAUSE);
        } else if paused_until.is_some_and(|until| now >= until) {
            guard.0.set_campaigns_allowed(true);
            paused_until = None;
        }
    }
}

/// Runs on the watchdog thread: sends heartbeats every `interval` during a stall.
async fn watchdog_loop(shared: Arc<Shared>, peers: Peers, interval: Duration) {
    let (mut last_sent, mut tick_seen_at) = (Instant::now(), Instant::now());
    let mut in_flight = BTreeMap::<RaftId, Arc<Semaphore>>::new();
    while !shared.is_stopped.load(Ordering::Relaxed) {
        tokio::time::sleep(TICK_INTERVAL).await;
        if shared.has_ticked.swap(false, Ordering::Relaxed) {
            tick_seen_at = Instant::now();
        }
        let stall = tick_seen_at.elapsed();
        let stall_max = Duration::from_millis(shared.stall_max_ms.load(Ordering::Relaxed));
        if stall < STALL_THRESHOLD || stall > stall_max || last_sent.elapsed() < interval {
            continue;
        }
        last_sent = Instant::now();
        let heartbeats: Vec<_> =
            shared.groups().values().flat_map(|watched| watched.heartbeats.clone()).collect();
        for heartbeat in heartbeats {
            let permits = in_flight.entry(heartbeat.route.to);
            let permits = permits.or_insert_with(|| Arc::new(Semaphore::new(IN_FLIGHT_MAX)));
            if let Ok(permit) = Arc::clone(permits).try_acquire_owned() {
                tokio::spawn(send_heartbeat(peers.clone(), heartbeat, permit));
            }
        }
    }
}

async fn send_heartbeat(peers: Peers, heartbeat: Heartbeat, _permit: OwnedSemaphorePermit) {
    let Ok(mut client) = peers.raft_client(heartbeat.route.to, TrafficClass::Control) else {
        return;
    };
    let request = wire::AppendRequest {
        route: Some(heartbeat.route),
        vote: Some(heartbeat.vote),
        ..Default::default()
    };
    // The reply is ignored, but the stream must stay open until the follower has read the request.
    if let Ok(replies) = client.append_stream(tokio_stream::once(request)).await {
        let _ = replies.into_inner().message().await;
    }
}
