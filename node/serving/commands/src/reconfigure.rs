//! Passes a change of the configuration to the components of a running node.

use quoris_config::{Change, Config, SetError};
use quoris_env::event_log::Event;

use crate::server::Server;
use crate::settings::{bus_encryption, cluster_options, compaction_limits, durability};

/// Applies the directives that components cache instead of reading them on use. If `reload_tls` is
/// set, the command named a TLS directive, and the certificate files are reloaded even if no value
/// changed.
pub(crate) fn apply_change(
    server: &Server,
    change: &Change,
    reload_tls: bool,
) -> Result<(), SetError> {
    let config = server.gateway.config.borrow();
    if change.includes("appendfsync") {
        let result = server.shard.group().set_durability(durability(&config));
        result.map_err(|error| SetError::failed("appendfsync", error.to_string()))?;
    }
    if reload_tls {
        let configured = server.gateway.tls.configure(&config);
        configured.map_err(|error| SetError::failed(error.directive, error.reason()))?;
        apply_bus_encryption(server, &config);
    }
    if change.includes("maxclients") {
        reserve_clients(server, config.maxclients())?;
    }
    server.shard.group().set_compaction_limits(compaction_limits(&config));
    server.psync.resize_backlog();
    if change.includes("loglevel") {
        server.gateway.instruments.process().set_log_level(config.loglevel());
    }
    if change.includes("tracking-table-max-keys") {
        server.gateway.tracking.trim_table();
    }
    if change.includes("maxmemory-clients") || change.includes("maxmemory") {
        server.gateway.clients.evict_clients();
    }
    if change.includes("maxmemory") || change.includes("maxmemory-policy") {
        server.shard.memory_limit_changed();
    }
    server.gateway.configure_requests(&config);
    server.gateway.stats.tracks_latency.set(config.latency_tracking());
    server.gateway.instruments.configure(&config);
    server.gateway.notifications.configure(&config);
    server
        .gateway
        .forwarder
        .borrow_mut()
        .request_keyspace_events(server.gateway.notifications.events());
    Ok(())
}

/// Completes a change that can no longer fail: updates the components that keep a copy of their
/// settings, and records an event for each directive.
pub(crate) fn complete_change(server: &Server, change: &Change) {
    let config = server.gateway.config.borrow().clone();
    server.shard.group().set_stall_timeout(config.engine_stall_timeout());
    let cluster = &server.gateway.cluster;
    let mut options = cluster_options(&config, server.gateway.ports.get());
    if !change.includes("cluster-announce-bus-port") {
        // The bus does not follow a change of `port`.
        options.address.bus_port = cluster.view.options().address.bus_port;
    }
    if options != *cluster.view.options() {
        cluster.configure(options);
    }
    for directive in change.changed.iter().map(|changed| changed.directive) {
        let value = if directive.sensitive { None } else { config.format_value(directive.name) };
        let value = value.unwrap_or_else(|| "(redacted)".to_owned());
        server.event_log.record(Event::config_changed(directive.name, &value));
    }
}

/// Reverts a change that has already been applied.
pub(crate) fn roll_back(server: &Server, change: &Change) {
    server.gateway.config.borrow_mut().undo(change.clone());
    if let Err(error) = apply_change(server, change, false) {
        tracing::error!(%error, "failed to restore the configuration after a failed CONFIG SET");
    }
    // If the previous TLS configuration cannot be restored, the current one stays in effect.
    let config = server.gateway.config.borrow();
    let _ = server.gateway.tls.configure(&config);
    apply_bus_encryption(server, &config);
}

fn apply_bus_encryption(server: &Server, config: &Config) {
    let cluster = &server.gateway.cluster;
    cluster
        .peers
        .tls()
        .set_encryption(bus_encryption(config, cluster.view.bootstrap_config().is_bus_encrypted()));
}

/// Raises the limit on open files for a new value of `maxclients`.
pub(crate) fn reserve_clients(server: &Server, requested: usize) -> Result<(), SetError> {
    let allowed = server.gateway.instruments.process().reserve_clients(requested);
    if allowed >= requested {
        return Ok(());
    }
    let reason = format!(
        "The operating system is not able to handle the specified number of clients, try with {allowed}"
    );
    Err(SetError::failed("maxclients", reason))
}
