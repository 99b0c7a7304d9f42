//! Gateway startup and graceful shutdown, driven by the node that owns it.

use std::rc::Rc;
use std::time::Duration;

use quoris_bus::PubSubHandler;
use quoris_cluster::RoutingChange;
use quoris_types::RaftId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::connection::{Listener, close_listeners_on_drop, enforce_authentication_timeout};
use crate::gateway::Gateway;
use crate::parking::Pause;
use crate::pubsub::{self, InboundStreams};
use crate::{cron, defrag, fencing, flush, samples, upstream};

/// How long a stopping node waits for commands in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A stopping node exits once it has received no input for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(25);

/// Minimum drain time with active clients. A redirected client may return on another connection
/// because of routing information that it fetched just before.
const REDIRECT_GRACE_PERIOD: Duration = Duration::from_millis(250);

/// A client that was active within this many milliseconds is expected to send more requests.
const ACTIVE_CLIENT_WINDOW_MS: u64 = 1000;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Gateway {
    /// Starts the tasks that clients need even before the shard's data is loaded.
    pub fn start_client_tasks(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn_local(flush::run(Rc::clone(self)));
        tasks.spawn_local(pubsub::run(Rc::clone(self)));
        tasks.spawn_local(close_listeners_on_drop(Rc::clone(self)));
        tasks.spawn_local(enforce_authentication_timeout(Rc::clone(self)));
    }

    /// Starts the remaining tasks. The shard's Raft group must be running.
    pub fn start_background_tasks(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn_local(cron::run(Rc::clone(self)));
        tasks.spawn_local(fencing::claim_loop(Rc::clone(self)));
        tasks.spawn_local(crate::storage_faults::run(Rc::clone(self)));
        tasks.spawn_local(defrag::run(Rc::clone(self)));
        tasks.spawn_local(upstream::run(Rc::clone(self)));
        tasks.spawn_local(samples::run(Rc::clone(self)));
        tasks.spawn_local(crate::archive::run(Rc::clone(self)));
        self.init_tracing();
    }

    /// Starts accepting connections on `listeners`.
    pub fn accept(self: &Rc<Self>, listeners: Vec<Listener>) {
        self.listeners.accept(self, listeners);
    }

    /// Waits until the commands in flight have been answered. If there is a new leader, active
    /// clients get time to be redirected to it and to refresh their slot maps from this node.
    /// Otherwise new commands are paused.
    pub async fn drain(self: &Rc<Self>) {
        let started_at = Instant::now();
        let deadline = started_at + DRAIN_TIMEOUT;
        let grace = if self.expects_requests() { REDIRECT_GRACE_PERIOD } else { Duration::ZERO };
        if self.other_leader().is_none() {
            self.pause(Pause::All(deadline));
        }
        // The count of socket reads, and when it last changed or work was last in progress.
        let mut last_activity = (self.stats.socket_reads.get(), Instant::now());
        loop {
            let (receives, now) = (self.stats.socket_reads.get(), Instant::now());
            if receives != last_activity.0 || !self.is_drained() {
                last_activity = (receives, now);
            }
            let is_quiet = now - last_activity.1 >= QUIET_PERIOD && !self.expects_requests();
            if now >= deadline || is_quiet && now >= started_at + grace {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the shard's leader if it is another node.
    fn other_leader(&self) -> Option<RaftId> {
        let leader = self.shard.status().raft_state.leader;
        leader.filter(|leader| *leader != self.cluster().view.raft_id())
    }

    /// Whether a recently active client may need a redirect to the new leader. That includes a
    /// client that has had one, because its new slot map can come from a node that is out of date.
    fn expects_requests(&self) -> bool {
        if self.other_leader().is_none() {
            return false;
        }
        let recent_ms =
            self.service.unix_ms(Instant::now()).saturating_sub(ACTIVE_CLIENT_WINDOW_MS);
        self.sessions.list().iter().any(|session| session.last_active_ms.get() >= recent_ms)
    }

    /// Stops listening and closes all connections. Waits for their tasks to end, because their
    /// references would keep the node's state alive. The wait is bounded, since a task that
    /// panicked never removes its session.
    pub async fn close(&self) {
        self.listeners.close().await;
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while !self.sessions.is_empty() && Instant::now() < deadline {
            self.sessions.list().iter().for_each(|session| session.kill());
            sleep(POLL_INTERVAL).await;
        }
        // Dropping the set aborts its tasks.
        self.tasks.take();
    }

    /// Spawns a task that does not outlive [`Gateway::close`], and may therefore use the shard's
    /// Raft group.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        if let Some(tasks) = &mut *self.tasks.borrow_mut() {
            while tasks.try_join_next().is_some() {}
            tasks.spawn_local(task);
        }
    }

    /// Returns the handler for pub/sub messages from other nodes.
    pub fn pubsub_handler(self: &Rc<Self>) -> Rc<dyn PubSubHandler> {
        Rc::new(InboundStreams::new(self))
    }

    /// Returns a callback that retries parked requests when the topology or a shard's leader
    /// changes.
    pub fn cluster_change_handler(self: &Rc<Self>) -> impl Fn(RoutingChange) + 'static {
        let gateway = Rc::downgrade(self);
        move |change| {
            let Some(gateway) = gateway.upgrade() else { return };
            match change {
                RoutingChange::Topology => gateway.set_routes(gateway.cluster()),
                RoutingChange::Leaders => gateway.parked.resume_leaderless(),
            }
        }
    }
}
