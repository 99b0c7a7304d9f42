//! Tells a gateway which of its requests has stalled or crashed a leader, so that the gateway does
//! not send that request to the next one.
//!
//! The node thread publishes the forwarded request that it is running. The watchdog thread reports
//! the request if it does not end, or if the node thread panics. A report has no effect unless the
//! request is in doubt afterwards, so it is sent long before the leader is replaced.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, Weak, mpsc};
use std::time::Duration;

use quoris_env::next_tick;
use quoris_types::RaftId;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::Peers;

/// A request that has blocked the node thread for this long is reported, so that the report has
/// arrived when the node is replaced.
const STALL_REPORT_DELAY: Duration = Duration::from_secs(1);

/// The limit for sending a report, and thus for delaying the exit after a panic.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of received reports that are kept.
const REPORTS_MAX: usize = 256;

thread_local! {
    /// The node of this thread. A panic hook has no other way to find it.
    static THREAD_NODE: RefCell<Weak<FatalRequests>> = const { RefCell::new(Weak::new()) };
}

/// Identifies a forwarded request in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardedId {
    pub session: u64,
    pub client: u64,
    /// Starts at 1.
    pub number: u64,
}

/// A node's running request as a leader, and the reports that it has received as a gateway.
#[derive(Default)]
pub struct FatalRequests {
    /// The fields of the running request; `number` is 0 if there is none. Only the node thread
    /// writes them, and the watchdog uses them only after they have stopped changing.
    session: AtomicU64,
    client: AtomicU64,
    number: AtomicU64,
    /// Counts their changes, which distinguishes the time slices of a script from a stall.
    generation: AtomicU64,
    state: Mutex<State>,
    /// Signals a change of `gateways` or `panic`.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// The node of each session that has a stream to this leader.
    gateways: BTreeMap<u64, RaftId>,
    /// The node thread has panicked, and waits until this is dropped.
    panic: Option<mpsc::Sender<()>>,
    reports: VecDeque<ForwardedId>,
}

impl FatalRequests {
    /// Publishes the request that the node thread is running. It must be reset before the current
    /// task yields.
    #[inline]
    pub fn set_running(&self, request: Option<ForwardedId>) {
        self.generation.store(self.generation.load(Relaxed) + 1, Relaxed);
        self.number.store(request.map_or(0, |request| request.number), Relaxed);
        if let Some(request) = request {
            self.session.store(request.session, Relaxed);
            self.client.store(request.client, Relaxed);
        }
    }

    #[inline]
    pub fn running(&self) -> Option<ForwardedId> {
        let [session, client, number] =
            [&self.session, &self.client, &self.number].map(|it| it.load(Relaxed));
        (number > 0).then_some(ForwardedId { session, client, number })
    }

    /// Has the requests of `session` reported to `gateway`. Must be called on the node thread.
    pub fn add_session(self: &Arc<Self>, session: u64, gateway: RaftId) {
        THREAD_NODE.set(Arc::downgrade(self));
        self.state().gateways.insert(session, gateway);
        self.changed.notify_one();
    }

    pub fn remove_session(&self, session: u64) {
        self.state().gateways.remove(&session);
    }

    /// Whether a leader has reported this request to this node.
    pub fn is_reported(&self, request: ForwardedId) -> bool {
        self.state().reports.contains(&request)
    }

    pub(crate) fn on_report(&self, request: ForwardedId) {
        tracing::warn!(client = request.client, "a request has stalled or crashed its leader");
        let reports = &mut self.state().reports;
        reports.truncate(REPORTS_MAX - 1);
        reports.push_front(request);
    }

    /// Completes once there is a session whose requests must be [watched](Self::watch).
    pub async fn needs_watching(&self) {
        while self.state().gateways.is_empty() {
            self.changed.notified().await;
        }
    }

    /// Sends the reports until it is dropped. Runs on the watchdog thread, which must own the
    /// connections of `peers`. `stall_max` returns `engine-stall-timeout`.
    pub async fn watch(&self, peers: &Peers, stall_max: impl Fn() -> Duration) {
        // Ticks are counted instead of time, because a pause of the whole process is not a stall.
        let (mut generation, mut stall, mut is_reported) = (0, Duration::ZERO, false);
        let interval = peers.timing().heartbeat.min(STALL_REPORT_DELAY / 2);
        loop {
            self.needs_watching().await;
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = next_tick(interval) => stall += interval,
            }
            if std::mem::replace(&mut generation, self.generation.load(Relaxed)) != generation {
                (stall, is_reported) = (Duration::ZERO, false);
            }
            let panic = self.state().panic.take();
            if !is_reported && (panic.is_some() || stall >= stall_max().min(STALL_REPORT_DELAY)) {
                is_reported = self.report_running(peers, generation).await;
            }
        }
    }

    /// Returns false if the report must be repeated.
    async fn report_running(&self, peers: &Peers, generation: u64) -> bool {
        let request = self.running().filter(|_| self.generation.load(Relaxed) == generation);
        let Some(request) = request else { return true };
        let Some(gateway) = self.state().gateways.get(&request.session).copied() else {
            return true;
        };
        if gateway == peers.local_id() {
            self.on_report(request);
            return true;
        }
        matches!(timeout(REPORT_TIMEOUT, peers.report_fatal(gateway, request)).await, Ok(Ok(())))
    }

    /// For a panic hook: if this thread is running a forwarded request, blocks until that has been
    /// reported.
    pub fn report_panic() {
        let Ok(Some(node)) = THREAD_NODE.try_with(|node| node.borrow().upgrade()) else { return };
        if node.running().is_some() {
            let (sender, reported) = mpsc::channel();
            node.state().panic = Some(sender);
            node.changed.notify_one();
            let _ = reported.recv_timeout(REPORT_TIMEOUT);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the mutex is not poisoned")
    }
}
