//! Starts the gateway's tasks, and closes its connections.

use std::rc::Rc;
use std::time::Duration;

use quoris_bus::PubSubHandler;
use quoris_cluster::RoutingChange;
use quoris_env::SpawnBoxed as _;
use quoris_shard_api::UnblockReason;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{release, sentinel, spread};
use crate::forwarding;
use crate::frontend::flush;
use crate::gateway::Gateway;
use crate::net::siblings::Siblings;
use crate::pubsub::{self, InboundStreams};
use crate::session::Session;

/// How long [`Gateway::close`] waits for the connection tasks.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Gateway {
    /// Starts the tasks that clients need, even before the shard's data is loaded.
    pub fn start_tasks(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn_boxed(flush::run(Rc::clone(self)));
        tasks.spawn_boxed(pubsub::run(Rc::clone(&self.pubsub)));
        tasks.spawn_boxed(Rc::clone(&self.clients).enforce_authentication_timeout());
        tasks.spawn_boxed(Rc::clone(&self.tasks).spawn_queued());
        tasks.spawn_boxed(release::release_clients(Rc::clone(self)));
        let ports = self.ports.get();
        if ports.main_standalone() != 0 || ports.has_sentinel() {
            tasks.spawn_boxed(sentinel::monitor(Rc::clone(self)));
        }
        if let Some(siblings) = self.instruments.process().siblings()
            && ports.main_standalone() != 0
        {
            tasks.spawn_boxed(spread::serve_siblings(Rc::clone(self), siblings));
        }
        forwarding::start_tasks(self, tasks);
    }

    /// Closes all connections. Waits for their tasks to end, because their
    /// references would keep the node's state alive. The wait is bounded, since a task that
    /// panicked never removes its session.
    pub async fn close(&self) {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        self.close_inbound_streams();
        while self.clients.len() + self.clients.proxy_count() > 0 && Instant::now() < deadline {
            self.clients.list_all().iter().for_each(|session| session.transport.kill());
            sleep(POLL_INTERVAL).await;
        }
        self.tasks.close();
    }

    /// Takes the standalone port out of service. Commands in flight are still answered. A blocked
    /// client is closed once its leader has confirmed that it was not served.
    pub fn drain_standalone_port(&self) {
        self.forwarder.borrow_mut().drain();
        sentinel::update(self);
        self.instruments.process().siblings().inspect(Siblings::withdraw);
        for session in self.clients.list().iter().filter(|it| it.is_standalone()) {
            self.unblock(session, UnblockReason::Disconnected);
        }
    }

    /// Whether every accepted command has been answered.
    pub fn is_drained(&self) -> bool {
        self.forwarder.borrow().held().len() == 0
            && self.clients.flusher.is_idle()
            && !self.owes_replies()
    }

    /// Whether closing all connections could lose the reply to a command that is executed, such as
    /// a popped element.
    pub fn owes_replies(&self) -> bool {
        let is_owed_reply = |session: &Rc<Session>| {
            // After its writes, a transaction can still wait for its commands on all nodes.
            let is_in_flight = session
                .standalone()
                .is_some_and(|it| it.borrow().is_in_flight() || session.multi.is_executing());
            let has_output =
                session.transport.output_bytes() > 0 || session.transport.is_write_blocked();
            let is_feed = session.is_subscriber() || session.replica_link.borrow().is_some();
            is_in_flight || has_output && !is_feed
        };
        !self.service.is_idle() || self.clients.list().iter().any(is_owed_reply)
    }

    /// Returns the handler for pub/sub messages from other nodes.
    pub fn pubsub_handler(&self) -> Rc<dyn PubSubHandler> {
        Rc::new(InboundStreams(Rc::downgrade(&self.pubsub)))
    }

    /// Returns a callback that retries parked requests when the topology or a shard's leader
    /// changes.
    pub fn cluster_change_handler(self: &Rc<Self>) -> impl Fn(RoutingChange) + 'static {
        let gateway = Rc::downgrade(self);
        move |change| {
            let Some(gateway) = gateway.upgrade() else { return };
            match change {
                RoutingChange::Topology => gateway.set_routes(gateway.routing.routes()),
                RoutingChange::Leaders => gateway.on_leader_change(),
            }
        }
    }
}
