//! `CLUSTER HEALTH`: this node's live Raft state; see [`quoris_topology::health`].

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quoris_config::table::DIRECTIVES;
use quoris_engine::spec::Traits;
use quoris_engine::{Args, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;
use quoris_storage::LostWrites;
use quoris_topology::health::NodeHealth;
use tokio::time::timeout;

use super::{info_spec, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::file_edits::Configured as _;
use crate::server::Server;

/// No longer than the probes, which run at the same time.
const LISTING_TIMEOUT: Duration = Duration::from_secs(2);

/// CLUSTER HEALTH
pub(super) const HEALTH: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("health", "7.2.0", "Returns the node's live Raft state as JSON.")
        .redis_difference(
            "Not in Redis. Commits a no-op entry in each Raft group that the node leads; used by \
         `cluster-cli check`.",
        )
        .traits(Traits::OBSERVER_POLL),
    health,
);

fn health(cx: &mut NodeCx<'_>, _: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    cx.defer(async move |cx| {
        let listing = timeout(LISTING_TIMEOUT, list_discarded_writes(cx.server));
        let (health, discarded) = tokio::join!(cluster.probe_health(), listing);
        let mut health = with_configuration(cx.server, cx.server.with_service_state(health));
        for path in discarded.ok().flatten().unwrap_or_default() {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let list = if name.starts_with(LostWrites::ACKNOWLEDGED_PREFIX) {
                &mut health.lost_writes
            } else {
                &mut health.unconfirmed_writes
            };
            list.push(path.display().to_string());
        }
        let json = serde_json::to_vec(&health).expect("the health report serializes to JSON");
        cx.reply(|reply| reply.bulk(&json))
    })
}

fn with_configuration(server: &Server, health: NodeHealth) -> NodeHealth {
    let config = server.gateway.config.borrow();
    let names = DIRECTIVES.iter().filter(|it| it.is_compared()).map(|it| it.name);
    let topology = server.gateway.cluster.view.topology();
    let replicated = quoris_engine::Settings::default();
    let stored = topology.settings().iter().filter(|(name, _)| replicated.get(name).is_none());
    let stored_settings = stored.map(|(name, _)| name.to_owned()).collect();
    NodeHealth {
        stored_settings,
        settings: names.filter_map(|it| Some((it.to_owned(), config.format_value(it)?))).collect(),
        unapplied_edits: [
            server.configured_users.unapplied_edits(),
            server.configured_settings.unapplied_edits(),
        ]
        .concat(),
        ..health
    }
}

async fn list_discarded_writes(server: &Server) -> Option<Vec<PathBuf>> {
    let storage = &server.storage;
    let copies = LostWrites::new(Arc::clone(&storage.disk), server.gateway.config.borrow().dir());
    let guard = Arc::clone(&storage.listing).lock_owned().await;
    let list = move || {
        let _guard = guard;
        copies.list("")
    };
    let listed = storage.offload.run(list).await.flatten();
    listed.inspect_err(|error| tracing::warn!(%error, "failed to list lost writes")).ok()
}
