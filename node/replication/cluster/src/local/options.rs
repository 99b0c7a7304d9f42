//! The cluster-related configuration of a node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use quoris_topology::{Address, EndpointType};
use serde::{Deserialize, Serialize};

/// The `cluster-*` directives that this crate uses.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent directives")]
pub struct ClusterOptions {
    /// `cluster-enabled`: whether `CLUSTER …` commands are available.
    pub is_enabled: bool,
    /// `cluster-require-join`.
    pub requires_join: bool,
    pub address: LocalAddress,
    /// `cluster-preferred-endpoint-type`.
    pub preferred_endpoint: EndpointType,
    /// `cluster-require-full-coverage`.
    pub require_full_coverage: bool,
    /// `cluster-balance-leaders`.
    pub balances_leaders: bool,
    /// `replica-priority`.
    pub priority: u32,
    /// `cluster-seeds`: bus addresses, as `host:port`.
    pub seeds: Vec<String>,
}

/// The node's configured address: the `cluster-announce-*` values, or else its listening ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalAddress {
    /// `cluster-announce-ip`. Without it, the node does not know its own host.
    pub host: Option<String>,
    /// `cluster-announce-hostname`.
    pub hostname: Option<String>,
    /// `cluster-zone`.
    pub zone: Option<String>,
    /// `cluster-announce-port` or the port that clients connect to.
    pub port: u16,
    /// `cluster-announce-bus-port` or the port of the bus.
    pub bus_port: u16,
    /// `cluster-announce-tls-port` or the TLS client port; 0 for none.
    pub tls_port: u16,
    /// The addresses in `bind`.
    pub bind: Vec<IpAddr>,
}

/// A part of an address that a network may translate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AddressPart {
    Host,
    Port,
    BusPort,
    TlsPort,
}

impl LocalAddress {
    /// Converts to an [`Address`], whose host is empty if unknown.
    pub fn to_address(&self) -> Address {
        Address {
            host: self.host.clone().unwrap_or_default(),
            hostname: self.hostname.clone(),
            port: self.port,
            bus_port: self.bus_port,
            tls_port: self.tls_port,
            zone: self.zone.clone(),
        }
    }

    /// The parts that differ from `baseline`.
    pub(crate) fn changes_since(&self, baseline: &Address) -> BTreeSet<AddressPart> {
        let current = self.to_address();
        let parts = [
            (AddressPart::Host, current.host != baseline.host),
            (AddressPart::Port, current.port != baseline.port),
            (AddressPart::BusPort, current.bus_port != baseline.bus_port),
            (AddressPart::TlsPort, current.tls_port != baseline.tls_port),
        ];
        parts.into_iter().filter_map(|(part, has_changed)| has_changed.then_some(part)).collect()
    }

    /// The address that the topology should have. `recorded` is what it has now, and `changed` are
    /// the parts whose configuration has changed since then (`None` if that is unknown). All other
    /// parts keep their recorded values, which may be translated by NAT.
    pub(crate) fn resolve(
        &self,
        changed: Option<&BTreeSet<AddressPart>>,
        recorded: Option<&Address>,
    ) -> Address {
        let mut address = self.to_address();
        let Some(recorded) = recorded else { return address };
        let is_unchanged = |part| changed.is_some_and(|changed| !changed.contains(&part));
        if address.host.is_empty() || is_unchanged(AddressPart::Host) {
            address.host.clone_from(&recorded.host);
        }
        if address.zone.is_none() {
            address.zone.clone_from(&recorded.zone);
        }
        if is_unchanged(AddressPart::Port) {
            address.port = recorded.port;
        }
        if is_unchanged(AddressPart::BusPort) {
            address.bus_port = recorded.bus_port;
        }
        // `cluster-cli` may not have known about the TLS port when it added this node.
        if is_unchanged(AddressPart::TlsPort) && recorded.tls_port != 0 {
            address.tls_port = recorded.tls_port;
        }
        address
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(host: &str, port: u16) -> LocalAddress {
        let host = (!host.is_empty()).then(|| host.to_owned());
        LocalAddress { host, port, bus_port: port + 10_000, ..LocalAddress::default() }
    }

    #[test]
    fn only_changed_parts_override_recorded_address() {
        let recorded = local("192.0.2.1", 30000).to_address();
        let baseline = local("", 7000).to_address();
        let table = [
            ("nothing has changed", local("", 7000), Some(&baseline), ("192.0.2.1", 30000)),
            ("another port", local("", 7001), Some(&baseline), ("192.0.2.1", 7001)),
            ("announced host", local("10.0.0.1", 7000), Some(&baseline), ("10.0.0.1", 30000)),
            ("first time", local("", 7000), None, ("192.0.2.1", 7000)),
        ];
        for (name, current, baseline, (host, port)) in table {
            let changed = baseline.map(|last| current.changes_since(last));
            let resolved = current.resolve(changed.as_ref(), Some(&recorded));
            assert_eq!((resolved.host.as_str(), resolved.port), (host, port), "{name}");
            assert_eq!(resolved.bus_port, port + 10_000, "{name}");
        }
        assert_eq!(local("", 7000).resolve(None, None).host, "");
    }
}
