//! Keeps a leader's heartbeats going while the node thread is stalled.
//!
//! One command, such as `KEYS *` on millions of keys or a long script, can block the node thread
//! for a second, and the followers would conclude that the leader has failed. A watchdog thread
//! therefore monitors a tick from the node thread. When the tick stops, the watchdog sends
//! heartbeats over its own connections. They carry the leader's vote, but no entries and no commit
//! index. This is always safe: a heartbeat only postpones elections, it does not extend the
//! leader's lease because the replies are ignored, and followers reject one from an earlier term.
//! The watchdog stops after `stall_max`, so a hung node loses its leadership.
//!
//! Followers stall too while they apply a slow write. A node thread that detects its own stall
//! suspends campaigning briefly, so that it can first read the heartbeats that are queued in its
//! sockets.
//!
//! A sole member needs no heartbeats, but members can be added at any time. The thread is therefore
//! started when a group first has a second member.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quoris_proto::raft as wire;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::network::peers::{Lane, Peers};
use crate::quarantine::Quarantine;
use crate::timing::Timing;
use crate::types::{GroupId, Raft, RaftId};

/// How often the node thread ticks, and how often the watchdog checks the tick.
const SIGN_INTERVAL: Duration = Duration::from_millis(20);
/// The watchdog starts sending heartbeats after this long without a tick.
const SILENCE_MIN: Duration = Duration::from_millis(60);
/// A node thread that has stalled for longer than this suspends campaigning.
const ABSENCE_MIN: Duration = Duration::from_millis(100);
/// How long campaigning stays suspended after a stall.
const RECOVERY: Duration = Duration::from_millis(150);

/// Unanswered heartbeats per follower. More would only add to the backlog of an overloaded follower.
const IN_FLIGHT_MAX: usize = 8;

/// Sends heartbeats on behalf of a stalled node thread. Cheap to clone.
#[derive(Clone)]
pub struct Pulse(Arc<Shared>);

/// Arguments for the watchdog thread, consumed when it starts.
struct Start {
    peers: Peers,
    interval: Duration,
}

struct Shared {
    base: Instant,
    /// Time of the last tick, in nanoseconds since `base`.
    sign: AtomicU64,
    stall_max_ms: AtomicU64,
    is_over: AtomicBool,
    groups: Mutex<BTreeMap<GroupId, Watched>>,
    start: Mutex<Option<Start>>,
}

struct Watched {
    raft: Raft,
    quarantine: Quarantine,
    beats: Vec<Beat>,
}

/// A heartbeat to one member.
#[derive(Clone)]
pub(crate) struct Beat {
    pub(crate) vote: wire::Vote,
    pub(crate) route: wire::Route,
}

impl Pulse {
    /// Creates a watchdog without starting its thread. Not used in simulation.
    pub fn new(peers: &Peers, timing: Timing, stall_max: Duration) -> Self {
        // Followers may have shorter timeouts than this node.
        let interval = timing.heartbeat.min(Timing::default().heartbeat);
        let start = Start { peers: peers.clone(), interval };
        Self(Arc::new(Shared {
            base: Instant::now(),
            sign: AtomicU64::new(0),
            stall_max_ms: AtomicU64::new(stall_max.as_millis() as u64),
            is_over: AtomicBool::new(false),
            groups: Mutex::default(),
            start: Mutex::new(Some(start)),
        }))
    }

    pub(crate) fn set_stall_max(&self, stall_max: Duration) {
        self.0.stall_max_ms.store(stall_max.as_millis() as u64, Ordering::Relaxed);
    }

    /// Starts the watchdog thread unless it is running. Must be called on the node thread. The
    /// watchdog stops when the calling runtime is dropped.
    pub(crate) fn begin(&self) {
        let Some(start) = self.0.start.lock().expect("no panic while held").take() else { return };
        if let Err(error) = self.start(&start) {
            tracing::error!(%error, "failed to start the heartbeat watchdog thread");
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the watchdog must run outside the node thread")]
    fn start(&self, start: &Start) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let peers = start.peers.apart();
        let watch = watch(Arc::clone(&self.0), peers, start.interval);
        std::thread::Builder::new()
            .name("quoris-pulse".to_owned())
            .spawn(move || runtime.block_on(watch))?;
        tokio::spawn(show_life(Ending(Arc::clone(&self.0))));
        Ok(())
    }

    pub(crate) fn enter(&self, group: &GroupId, raft: Raft, quarantine: Quarantine) {
        let watched = Watched { raft, quarantine, beats: Vec::new() };
        self.0.groups().insert(group.clone(), watched);
    }

    pub(crate) fn leave(&self, group: &GroupId) {
        self.0.groups().remove(group);
    }

    /// Sets the heartbeats to send for `group` during a stall. Empty unless this node is the
    /// leader.
    pub(crate) fn set_beats(&self, group: &GroupId, beats: Vec<Beat>) {
        if let Some(watched) = self.0.groups().get_mut(group) {
            watched.beats = beats;
        }
    }
}

impl Shared {
    fn groups(&self) -> MutexGuard<'_, BTreeMap<GroupId, Watched>> {
        self.groups.lock().expect("no panic while held")
    }

    fn show_sign(&self) {
        let now = self.base.elapsed().as_nanos() as u64;
        self.sign.store(now, Ordering::Relaxed);
    }

    fn silence(&self) -> Duration {
        let sign = Duration::from_nanos(self.sign.load(Ordering::Relaxed));
        self.base.elapsed().saturating_sub(sign)
    }

    fn let_elect(&self, may: bool) {
        for watched in self.groups().values() {
            let may = may && watched.quarantine.may_campaign();
            watched.raft.runtime_config().elect(may);
        }
    }
}

/// Stops the watchdog thread when the node thread's runtime is dropped.
struct Ending(Arc<Shared>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

/// Runs on the node thread.
async fn show_life(node: Ending) {
    let mut recovers_until = None;
    loop {
        let before = Instant::now();
        node.0.show_sign();
        tokio::time::sleep(SIGN_INTERVAL).await;
        let now = Instant::now();
        if now - before > ABSENCE_MIN {
            node.0.let_elect(false);
            recovers_until = Some(now + RECOVERY);
        } else if recovers_until.is_some_and(|until| now >= until) {
            node.0.let_elect(true);
            recovers_until = None;
        }
    }
}

/// Runs on the watchdog thread.
async fn watch(node: Arc<Shared>, peers: Peers, interval: Duration) {
    let mut last_beat = Instant::now();
    let mut in_flight = BTreeMap::<RaftId, Arc<Semaphore>>::new();
    while !node.is_over.load(Ordering::Relaxed) {
        tokio::time::sleep(SIGN_INTERVAL).await;
        let silence = node.silence();
        let stall_max = Duration::from_millis(node.stall_max_ms.load(Ordering::Relaxed));
        if silence < SILENCE_MIN || silence > stall_max || last_beat.elapsed() < interval {
            continue;
        }
        last_beat = Instant::now();
        let beats: Vec<_> =
            node.groups().values().flat_map(|watched| watched.beats.clone()).collect();
        for beat in beats {
            let slots = in_flight.entry(beat.route.to);
            let slots = slots.or_insert_with(|| Arc::new(Semaphore::new(IN_FLIGHT_MAX)));
            if let Ok(slot) = Arc::clone(slots).try_acquire_owned() {
                tokio::spawn(send(peers.clone(), beat, slot));
            }
        }
    }
}

async fn send(peers: Peers, beat: Beat, _slot: OwnedSemaphorePermit) {
    let Ok(mut client) = peers.raft(beat.route.to, Lane::Prompt) else { return };
    let request = wire::AppendRequest {
        route: Some(beat.route),
        vote: Some(beat.vote),
        ..Default::default()
    };
    // The reply is ignored, but the stream must stay open until the follower has read the request.
    if let Ok(replies) = client.append_stream(tokio_stream::once(request)).await {
        let _ = replies.into_inner().message().await;
    }
}
