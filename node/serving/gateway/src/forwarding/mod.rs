//! Drives the state machines of [`quoris_forwarding`], which describes the protocol.
//!
//! | Side | Streams | One client | Transactions across shards |
//! |---|---|---|---|
//! | gateway | [`outbound`] | [`client`], [`route`] | [`coordinator`] |
//! | leader | [`inbound`], [`feed`] | [`proxy`] | [`participant`] |
//!
//! A machine is borrowed for one call, and never while a command runs.

mod client;
mod coordinator;
pub(crate) mod feed;
mod inbound;
mod outbound;
pub(crate) mod participant;
mod proxy;
mod route;

use std::rc::Rc;
use std::time::Duration;

use quoris_env::SpawnBoxed as _;
use quoris_forwarding::Link;
use quoris_types::RaftId;
use tokio::task::JoinSet;
use tokio::time::Instant;

pub(crate) use self::client::{advance, awaits_all_nodes, defer_completion};
pub(crate) use self::proxy::is_congested;
use crate::gateway::Gateway;
use crate::session::CloseState;

/// How often held commands are sent again or checked for their deadline.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

const CHUNK_BYTES_MAX: usize = 64 << 10;

pub(crate) fn start_tasks(gateway: &Rc<Gateway>, tasks: &mut JoinSet<()>) {
    tasks.spawn_boxed(inbound::expire_sessions(Rc::clone(gateway)));
    tasks.spawn_boxed(participant::resolve_overdue(Rc::clone(gateway)));
    // The dashboard is a standalone client too.
    if gateway.ports.get().main_standalone() != 0 || gateway.config.borrow().admin_port() != 0 {
        tasks.spawn_boxed(coordinator::run(Rc::clone(gateway)));
        tasks.spawn_boxed(outbound::maintain_streams(Rc::clone(gateway)));
        tasks.spawn_boxed(outbound::retry_held_clients(Rc::clone(gateway)));
    }
}

impl Gateway {
    fn link_to(&self, peer: RaftId) -> Link {
        let chunk_bytes = self.clients.limits.replication.message_bytes.min(CHUNK_BYTES_MAX);
        if peer == self.cluster.view.raft_id() { Link::Local } else { Link::Remote { chunk_bytes } }
    }

    /// Tells both sides about a new topology, whose ACL users have been applied.
    pub(crate) fn update_forwarding(&self) {
        let (forwarder, version) = (&mut *self.forwarder.borrow_mut(), self.acl.version());
        // The leaders must not serve a revoked client whose task has yet to end.
        for session in self.clients.list() {
            if let (Some(client), CloseState::Now) =
                (session.standalone(), session.transport.close_state())
            {
                client.borrow_mut().disconnect(forwarder);
            }
        }
        forwarder.on_topology_changed(version);
        for stream in self.inbound_streams.borrow().values() {
            stream.borrow_mut().require_acl_version(version, Instant::now());
        }
    }
}
