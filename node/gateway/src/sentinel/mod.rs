//! The Sentinel port, through which clients find a node whose standalone port is ready.
//!
//! Any ready gateway can act as the "master". Each node reports the one that has been ready for the
//! longest time, among those that answer its pings. The nodes therefore agree without an election,
//! and the master changes only when it fails, is drained or cannot reach a leader. A temporary
//! disagreement is harmless.

mod commands;
mod instances;

use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::{GatewayStatus, PortPair};
use quoris_env::next_tick;

pub(crate) use self::commands::process_input;
use self::instances::{Instance, instances};
use crate::gateway::Gateway;
use crate::pubsub::pattern_matches;
use crate::session::{Kind, Origin};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps this node's status and its choice of the master up to date. Runs until dropped.
pub(crate) async fn monitor(gateway: Rc<Gateway>) {
    loop {
        update(&gateway);
        next_tick(CHECK_INTERVAL).await;
    }
}

/// Reports this node's readiness to its peers, and notifies subscribers if the master has changed.
pub(crate) fn update(gateway: &Gateway) {
    let (cluster, ports) = (&gateway.cluster, gateway.ports.get());
    if ports.main_standalone() == 0 && !ports.has_sentinel() {
        return;
    }
    let ready_since_ms = gateway.standalone_readiness().is_ok().then(|| {
        let previous = cluster.gateways.local().and_then(|status| status.ready_since_ms);
        previous.unwrap_or_else(|| gateway.clock.unix_ms())
    });
    cluster.gossip.set_gateway_status(GatewayStatus {
        standalone: PortPair { plain: ports.standalone, tls: ports.standalone_tls },
        sentinel: PortPair { plain: ports.sentinel, tls: ports.sentinel_tls },
        ready_since_ms,
    });
    if !ports.has_sentinel() {
        return;
    }
    let instances = instances(gateway);
    let ready = instances.iter().filter(|instance| instance.is_ready());
    let Some(master) = ready.min_by_key(|it| (it.status.ready_since_ms, it.id)) else { return };
    let Some(previous) = gateway.sentinel_master.replace(Some(master.id)) else { return };
    if previous != master.id {
        tracing::info!(from = %previous, to = %master.id, "Sentinel master changed");
        // A removed node has no address any more.
        let previous = instances.iter().find(|it| it.id == previous).unwrap_or(master);
        publish_switch(gateway, previous, master);
    }
}

/// Publishes the events of a failover. Some clients only react to `+sdown`.
fn publish_switch(gateway: &Gateway, old: &Instance, new: &Instance) {
    let name = gateway.config.borrow().sentinel_master_name().to_owned();
    for session in gateway.clients.list() {
        let Origin::Sentinel(subscriptions) = &session.origin else { continue };
        let [old, new] = [old, new].map(|instance| {
            let (host, port) = instance.address(instance.status.standalone, &session.endpoint);
            format!("{host} {port}")
        });
        let events = [
            ("+sdown", format!("master {name} {old}")),
            ("+switch-master", format!("{name} {old} {new}")),
        ];
        for (channel, message) in &events {
            let (channel, message) = (channel.as_bytes(), message.as_bytes());
            for (kind, subscribed) in &*subscriptions.borrow() {
                let parts: &[&[u8]] = match kind {
                    Kind::Channel if subscribed == channel => &[b"message", channel, message],
                    Kind::Pattern if pattern_matches(subscribed, channel) => {
                        &[b"pmessage", subscribed, channel, message]
                    }
                    _ => continue,
                };
                gateway.clients.push(&session, |push| {
                    push.push(parts.len());
                    parts.iter().for_each(|part| push.bulk(part));
                });
            }
        }
    }
}
