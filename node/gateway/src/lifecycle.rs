//! Starts the gateway's tasks, and closes its connections.

use std::rc::Rc;
use std::time::Duration;

use quoris_bus::PubSubHandler;
use quoris_cluster::RoutingChange;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::flush;
use crate::gateway::Gateway;
use crate::pubsub::{self, InboundStreams};

/// How long [`Gateway::close`] waits for the connection tasks.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Gateway {
    /// Starts the tasks that clients need, even before the shard's data is loaded.
    pub fn start_tasks(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn_local(flush::run(Rc::clone(self)));
        tasks.spawn_local(pubsub::run(Rc::clone(&self.pubsub)));
        tasks.spawn_local(Rc::clone(&self.clients).enforce_authentication_timeout());
    }

    /// Closes all connections. Waits for their tasks to end, because their
    /// references would keep the node's state alive. The wait is bounded, since a task that
    /// panicked never removes its session.
    pub async fn close(&self) {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while !self.clients.is_empty() && Instant::now() < deadline {
            self.clients.list().iter().for_each(|session| session.transport.kill());
            sleep(POLL_INTERVAL).await;
        }
        self.tasks.close();
    }

    /// Returns the handler for pub/sub messages from other nodes.
    pub fn pubsub_handler(&self) -> Rc<dyn PubSubHandler> {
        Rc::new(InboundStreams::new(&self.pubsub))
    }

    /// Returns a callback that retries parked requests when the topology or a shard's leader
    /// changes.
    pub fn cluster_change_handler(self: &Rc<Self>) -> impl Fn(RoutingChange) + 'static {
        let gateway = Rc::downgrade(self);
        move |change| {
            let Some(gateway) = gateway.upgrade() else { return };
            match change {
                RoutingChange::Topology => gateway.set_routes(gateway.cluster.clone()),
                RoutingChange::Leaders => gateway.parked.resume_leaderless(),
            }
        }
    }
}
