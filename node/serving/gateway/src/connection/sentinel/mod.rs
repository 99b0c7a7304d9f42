//! The Sentinel port, through which clients find a node whose standalone port is ready.
//!
//! Any ready gateway can act as the "master". The nodes [choose one](election), which changes only
//! when it fails, is drained or cannot reach a leader, for a better priority, or on request.
//!
//! Clients check that a "replica" reports that role, while every standalone port must report a
//! master. The replicas are therefore the second standalone ports, `sentinel-replica-port`.

mod commands;
mod election;
mod instances;

use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::{GatewayStatus, PortPair};
use quoris_env::next_tick;

pub(crate) use self::commands::process_input;
use self::instances::{Instance, instances};
use crate::gateway::Gateway;
use crate::pubsub::pattern_matches;
use crate::session::{Kind, Origin, Session};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps this node's status and its choice of the master up to date. Runs until dropped.
pub(crate) async fn monitor(gateway: Rc<Gateway>) {
    let (mut term, mut term_start_ms) = (None, 0);
    loop {
        update(&gateway);
        if let Some(status) = gateway.cluster.gateways.local().filter(|it| it.master.is_some()) {
            let (local, now_ms) = (gateway.cluster.view.local_id(), gateway.clock.unix_ms());
            if status.master != term {
                (term, term_start_ms) = (status.master, now_ms);
            } else if term.is_some_and(|term| term.node == local)
                && let master @ Some(_) =
                    election::yield_to_priority(&instances(&gateway), local, term_start_ms, now_ms)
            {
                set_status(&gateway, GatewayStatus { master, ..status });
            }
        }
        next_tick(CHECK_INTERVAL).await;
    }
}

/// Reports this node's readiness and its choice of the master to its peers.
pub(crate) fn update(gateway: &Gateway) {
    let (cluster, ports) = (&gateway.cluster, gateway.ports.get());
    if ports.main_standalone() == 0 && !ports.has_sentinel() {
        return;
    }
    let previous = cluster.gateways.local();
    let ready_since_ms = gateway.standalone_readiness().is_ok().then(|| {
        previous.and_then(|it| it.ready_since_ms).unwrap_or_else(|| gateway.clock.unix_ms())
    });
    let mappings = gateway.config.borrow().sentinel_announce_ports();
    let announced = |port| mappings.iter().find(|it| it.0 == port).map_or(port, |it| it.1);
    let pair = |plain, tls| PortPair { plain: announced(plain), tls: announced(tls) };
    let mut status = GatewayStatus {
        standalone: pair(ports.standalone, ports.standalone_tls),
        replica: pair(ports.replica, ports.replica_tls),
        sentinel: pair(ports.sentinel, ports.sentinel_tls),
        ready_since_ms,
        master: previous.and_then(|it| it.master),
        vote: None,
    };
    if ports.has_sentinel() || cluster.gateways.has_sentinel_peer() {
        let (mut instances, local) = (instances(gateway), cluster.view.local_id());
        instances.iter_mut().filter(|it| it.id == local).for_each(|it| it.status = status);
        (status.master, status.vote) =
            election::decide(&instances, local, || cluster.monitor.reaches_shard_quorum());
    }
    set_status(gateway, status);
}

/// `SENTINEL FAILOVER`. Returns `None` if no other gateway is ready.
fn fail_over(gateway: &Gateway) -> Option<()> {
    let master = Some(election::next_term(&instances(gateway))?);
    set_status(gateway, GatewayStatus { master, vote: None, ..gateway.cluster.gateways.local()? });
    Some(())
}

/// Sends `status` to the peers, and notifies subscribers if the master has changed.
fn set_status(gateway: &Gateway, status: GatewayStatus) {
    let previous = gateway.cluster.gateways.local().and_then(|it| it.master);
    gateway.cluster.gossip.set_gateway_status(status);
    let Some((old, new)) = previous.zip(status.master).filter(|(old, new)| old.node != new.node)
    else {
        return;
    };
    tracing::info!(from = %old.node, to = %new.node, "Sentinel master changed");
    let instances = instances(gateway);
    if let [old, Some(new)] = [old, new].map(|term| instances.iter().find(|it| it.id == term.node))
    {
        // A removed node has no address any more.
        publish_switch(gateway, old.unwrap_or(new), new);
    }
}

/// Returns the master, if a gateway has ever been ready.
fn master(gateway: &Gateway) -> Option<Instance> {
    let term = gateway.cluster.gateways.local()?.master?;
    let mut master = instances(gateway).into_iter().find(|it| it.id == term.node)?;
    // The master itself may not know its term yet.
    master.status.master = Some(term);
    Some(master)
}

impl Gateway {
    /// For a client of `sentinel-replica-port`, returns the host and port of the master.
    pub fn reported_master(&self, session: &Session) -> Option<(String, u16)> {
        let endpoint = &session.endpoint;
        let address = || master(self).map(|it| it.address(it.status.standalone, endpoint));
        endpoint.reports_replica.then(|| address().unwrap_or_default())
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
