//! `CLUSTER HEALTH`: this node's live Raft state; see [`quoris_topology::health`].

use std::rc::Rc;

use quoris_engine::{Args, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

use super::{info_spec, require_cluster};
use crate::declare::{NodeCommand, NodeCx};

/// CLUSTER HEALTH
pub(super) const HEALTH: NodeCommand = NodeCommand::new(
    info_spec("health", "7.2.0", "Returns the node's live Raft state as JSON.").redis_difference(
        "Not in Redis. Commits a no-op entry in each Raft group that the node leads; used by \
         `cluster-cli check`.",
    ),
    health,
);

fn health(cx: &mut NodeCx<'_>, _: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let (server, session) = (Rc::clone(cx.server), Rc::clone(cx.session));
    Ok(Outcome::Async(Box::pin(async move {
        let health = server.with_service_state(cluster.probe_health().await);
        let json = serde_json::to_vec(&health).expect("the health report serializes to JSON");
        server.gateway.clients.reply(&session, |reply| reply.bulk(&json));
        Ok(())
    })))
}
