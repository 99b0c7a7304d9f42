//! What a node is told about its part in a cluster.

use quoris_topology::{Address, EndpointType};

/// The directives of the cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// `cluster-enabled`: answer `CLUSTER …`.
    pub is_enabled: bool,
    /// `cluster-require-join`.
    pub requires_join: bool,
    /// Where this node is to be reached.
    pub address: LocalAddress,
    /// `cluster-preferred-endpoint-type`.
    pub preferred: EndpointType,
    /// `cluster-require-full-coverage`.
    pub require_full_coverage: bool,
    /// `cluster-balance-leaders`.
    pub balances_leaders: bool,
}

/// Where the node thinks it is: what it listens at, or was told to announce.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalAddress {
    /// `cluster-announce-ip`; a node that was not told does not know.
    pub host: Option<String>,
    /// `cluster-announce-hostname`.
    pub hostname: Option<String>,
    /// `cluster-zone`.
    pub zone: Option<String>,
    /// `cluster-announce-port` or the port that clients connect to.
    pub port: u16,
    /// `cluster-announce-bus-port` or the port of the bus.
    pub bus_port: u16,
    /// `cluster-announce-tls-port` or the port of those who come by TLS; 0 for none.
    pub tls_port: u16,
}

impl LocalAddress {
    /// As an address; the host is empty if it is not known.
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

    /// The address that the cluster is to record. `recorded` is what it has
    /// recorded, and `last` what this node thought when that was done.
    ///
    /// The two may differ for good: behind a translation of addresses the
    /// cluster was formed with those that work, and the node cannot see them.
    /// So each part that has not changed here stays as it is recorded.
    pub fn resolved(&self, last: Option<&Address>, recorded: Option<&Address>) -> Address {
        let mut address = self.to_address();
        let Some(recorded) = recorded else { return address };
        if address.host.is_empty() || last.is_some_and(|last| last.host == address.host) {
            address.host.clone_from(&recorded.host);
        }
        if address.zone.is_none() {
            address.zone.clone_from(&recorded.zone);
        }
        let Some(last) = last else { return address };
        if last.port == address.port {
            address.port = recorded.port;
        }
        if last.bus_port == address.bus_port {
            address.bus_port = recorded.bus_port;
        }
        // Whoever described this node may not have known that it has one.
        if last.tls_port == address.tls_port && recorded.tls_port != 0 {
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
    fn only_what_has_changed_here_is_announced_anew() {
        let recorded = local("192.0.2.1", 30000).to_address();
        let last = local("", 7000).to_address();
        let table = [
            ("nothing has changed", local("", 7000), Some(&last), ("192.0.2.1", 30000)),
            ("another port", local("", 7001), Some(&last), ("192.0.2.1", 7001)),
            ("told its host", local("10.0.0.1", 7000), Some(&last), ("10.0.0.1", 30000)),
            ("first time", local("", 7000), None, ("192.0.2.1", 7000)),
        ];
        for (name, now, last, (host, port)) in table {
            let resolved = now.resolved(last, Some(&recorded));
            assert_eq!((resolved.host.as_str(), resolved.port), (host, port), "{name}");
            assert_eq!(resolved.bus_port, port + 10_000, "{name}");
        }
        assert_eq!(local("", 7000).resolved(None, None).host, "");
    }
}
