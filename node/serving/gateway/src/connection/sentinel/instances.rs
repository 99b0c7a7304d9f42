//! The nodes as the Sentinel protocol describes them.

use quoris_cluster::{GatewayStatus, PortPair};
use quoris_resp::Writer;
use quoris_topology::format::Liveness;
use quoris_topology::{EndpointType, NodeId};

use crate::gateway::Gateway;
use crate::net::socket::host_and_port;
use crate::session::Endpoint;

/// A node with a standalone or a Sentinel port.
pub(super) struct Instance {
    pub(super) id: NodeId,
    /// Empty for a node that has not learned its own address, which can only be this one.
    pub(super) host: String,
    pub(super) status: GatewayStatus,
    pub(super) priority: u32,
    /// It has answered this node's last ping.
    pub(super) is_reachable: bool,
    pub(super) is_standby: bool,
}

/// Returns the nodes whose status is known, including this one, but no standby of another site.
pub(super) fn instances(gateway: &Gateway) -> Vec<Instance> {
    let (cluster, topology) = (&gateway.cluster, gateway.cluster.view.topology());
    let prefers_hostname = cluster.view.options().preferred_endpoint == EndpointType::Hostname;
    let to_instance = |node: &quoris_topology::Node| {
        let is_local = node.id == cluster.view.local_id();
        let status =
            if is_local { cluster.gateways.local() } else { cluster.gateways.of_peer(node.id) };
        Some(Instance {
            id: node.id,
            status: status?,
            priority: cluster.placement.priority(node.id.raft_id()),
            host: node.hostname.as_ref().filter(|_| prefers_hostname).unwrap_or(&node.host).clone(),
            is_reachable: is_local
                || cluster.monitor.health_of(node.id).liveness == Liveness::Alive,
            is_standby: topology.is_standby(node.id),
        })
    };
    let nodes = topology.nodes().filter(|node| !topology.is_distant(node, cluster.view.local_id()));
    nodes.filter_map(to_instance).collect()
}

impl Instance {
    pub(super) fn is_ready(&self) -> bool {
        self.is_reachable && self.status.ready_since_ms.is_some()
    }

    /// Orders `replica-priority` from best to worst, which is 0.
    pub(super) fn rank(&self) -> u32 {
        self.priority.wrapping_sub(1)
    }

    pub(super) fn may_be_master(&self) -> bool {
        self.is_ready() && !self.is_standby && self.status.standalone != PortPair::default()
    }

    /// Returns the address at which `client` reaches `ports` of this node.
    pub(super) fn address(&self, ports: PortPair, client: &Endpoint) -> (String, u16) {
        let host =
            if self.host.is_empty() { client.local.ip().to_string() } else { self.host.clone() };
        (host, ports.for_client(client.is_encrypted).unwrap_or(0))
    }

    /// Writes the reply to `SENTINEL MASTER`.
    pub(super) fn write_as_master(
        &self,
        name: &str,
        replicas: usize,
        other_sentinels: usize,
        client: &Endpoint,
        reply: &mut Writer<'_>,
    ) {
        let flags = if self.is_ready() { "master" } else { "s_down,master" };
        let epoch = self.status.master.map_or(0, |term| term.epoch).to_string();
        let fields = [
            ("info-refresh", "0"),
            ("role-reported", "master"),
            ("role-reported-time", "0"),
            ("config-epoch", &epoch),
            ("num-slaves", &replicas.to_string()),
            ("num-other-sentinels", &other_sentinels.to_string()),
            ("quorum", "1"),
            ("failover-timeout", "0"),
            ("parallel-syncs", "1"),
        ];
        self.write((name, flags), self.address(self.status.standalone, client), &fields, reply);
    }

    /// Writes an element of the reply to `SENTINEL REPLICAS`.
    pub(super) fn write_as_replica(
        &self,
        master: &Self,
        client: &Endpoint,
        reply: &mut Writer<'_>,
    ) {
        let flags = if self.is_ready() { "slave" } else { "s_down,slave" };
        let (master_host, master_port) = master.address(master.status.standalone, client);
        let fields = [
            ("info-refresh", "0"),
            ("role-reported", "slave"),
            ("role-reported-time", "0"),
            ("master-link-down-time", "0"),
            ("master-link-status", if self.is_ready() { "ok" } else { "err" }),
            ("master-host", &master_host),
            ("master-port", &master_port.to_string()),
            ("slave-priority", &self.priority.to_string()),
            ("slave-repl-offset", "0"),
            ("replica-announced", "1"),
        ];
        let (host, port) = self.address(self.status.replica, client);
        self.write((&host_and_port(&host, port), flags), (host, port), &fields, reply);
    }

    /// Writes an element of the reply to `SENTINEL SENTINELS`.
    pub(super) fn write_as_sentinel(&self, client: &Endpoint, reply: &mut Writer<'_>) {
        let flags = if self.is_reachable { "sentinel" } else { "s_down,sentinel,disconnected" };
        let fields =
            [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
        let address = self.address(self.status.sentinel, client);
        self.write((&self.id.to_string(), flags), address, &fields, reply);
    }

    /// Writes the fields in the order of Redis, because some clients read them by position. Those
    /// that describe Sentinel's own monitoring are constant.
    fn write(
        &self,
        (name, flags): (&str, &str),
        (host, port): (String, u16),
        role_fields: &[(&str, &str)],
        reply: &mut Writer<'_>,
    ) {
        let fields = [
            ("name", name),
            ("ip", &host),
            ("port", &port.to_string()),
            ("runid", &self.id.to_string()),
            ("flags", flags),
            ("link-pending-commands", "0"),
            ("link-refcount", "1"),
            ("last-ping-sent", "0"),
            ("last-ok-ping-reply", "0"),
            ("last-ping-reply", "0"),
            ("down-after-milliseconds", "1000"),
        ];
        reply.map(fields.len() + role_fields.len());
        for (field, value) in fields.iter().chain(role_fields) {
            reply.bulk(field.as_bytes());
            reply.bulk(value.as_bytes());
        }
    }
}
