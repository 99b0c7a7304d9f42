//! Node records and their addresses.

use alloc::string::String;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::id::{NodeId, ShardId};
use crate::site::Site;

/// A cluster member: its ID, address and shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    pub id: NodeId,
    /// The IP address or DNS name at which peers and clients reach the node. As in Redis, it is
    /// empty until the node has learned its own address.
    pub host: String,
    /// `cluster-announce-hostname`, which clients may be shown instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// RESP port without TLS; 0 if it has none.
    pub port: u16,
    /// gRPC port of the bus.
    pub bus_port: u16,
    /// RESP port with TLS; 0 if it has none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub tls_port: u16,
    /// `cluster-zone`: the node's failure domain, such as a data center or a rack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    pub shard: ShardId,
    #[serde(default, skip_serializing_if = "Site::is_initial")]
    pub site: Site,
}

/// The mutable part of a [`Node`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Address {
    /// See [`Node::host`].
    pub host: String,
    /// See [`Node::hostname`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// See [`Node::port`].
    pub port: u16,
    /// See [`Node::bus_port`].
    pub bus_port: u16,
    /// See [`Node::tls_port`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub tls_port: u16,
    /// See [`Node::zone`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(port: &u16) -> bool {
    *port == 0
}

/// `cluster-preferred-endpoint-type`: the kind of address that is advertised to clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum EndpointType {
    /// The address that peers use.
    #[default]
    Ip,
    /// The announced hostname, or `?` for a node without one.
    Hostname,
    /// An empty host: the client reuses the host of its current connection.
    UnknownEndpoint,
}

impl Node {
    pub fn address(&self) -> Address {
        Address {
            host: self.host.clone(),
            hostname: self.hostname.clone(),
            port: self.port,
            bus_port: self.bus_port,
            tls_port: self.tls_port,
            zone: self.zone.clone(),
        }
    }

    /// The announced hostname, unless it is empty.
    pub fn announced_hostname(&self) -> Option<&str> {
        self.hostname.as_deref().filter(|name| !name.is_empty())
    }

    /// Returns the host that is advertised to clients, for example in `MOVED`.
    pub fn endpoint(&self, preferred: EndpointType) -> &str {
        match preferred {
            EndpointType::Ip => &self.host,
            EndpointType::Hostname => self.announced_hostname().unwrap_or("?"),
            EndpointType::UnknownEndpoint => "",
        }
    }

    /// Returns the TLS or plaintext client port. Falls back to the other one if the node has only
    /// one.
    pub fn client_port(&self, tls: bool) -> u16 {
        let (preferred, fallback) =
            if tls { (self.tls_port, self.port) } else { (self.port, self.tls_port) };
        if preferred == 0 { fallback } else { preferred }
    }
}

/// The reason why an [`Address`] is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
pub enum AddressError {
    #[display("the host is empty")]
    EmptyHost,
    /// The host is too long or contains characters that would corrupt `CLUSTER NODES` output.
    #[display("a host must be at most 255 visible ASCII characters, excluding ',' and '@'")]
    BadHost,
    /// The announced hostname violates Redis's hostname rules.
    #[display("Hostnames may only contain alphanumeric characters, hyphens or dots")]
    BadHostname,
    /// The zone is empty, too long or contains a disallowed character.
    #[display("a zone must be 1 to 64 visible ASCII characters, excluding ',' and '@'")]
    BadZone,
    /// The plaintext and TLS ports are equal, which includes both being 0.
    #[display("port and tls_port are the same, or both 0")]
    BadPort,
    /// The bus port is 0 or equals a client port.
    #[display("bus_port must not be 0 or equal to a client port")]
    BadBusPort,
}

impl core::error::Error for AddressError {}

impl Address {
    /// Validates the host, hostname, zone and ports.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn check(&self) -> Result<(), AddressError> {
        if self.host.is_empty() {
            return Err(AddressError::EmptyHost);
        }
        self.check_allowing_empty_host()
    }

    /// Like [`check`](Self::check), but allows an empty host for a node that does not know its
    /// address yet.
    pub(crate) fn check_allowing_empty_host(&self) -> Result<(), AddressError> {
        let is_host_char = |byte: u8| byte.is_ascii_graphic() && byte != b',' && byte != b'@';
        if self.host.len() > 255 || !self.host.bytes().all(is_host_char) {
            return Err(AddressError::BadHost);
        }
        let hostname = self.hostname.as_deref().unwrap_or_default();
        let is_hostname_char =
            |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.';
        if hostname.len() > 255 || !hostname.bytes().all(is_hostname_char) {
            return Err(AddressError::BadHostname);
        }
        let zone = self.zone.as_deref().unwrap_or("?");
        if zone.is_empty() || zone.len() > 64 || !zone.bytes().all(is_host_char) {
            return Err(AddressError::BadZone);
        }
        if self.port == self.tls_port {
            return Err(AddressError::BadPort);
        }
        if self.bus_port == 0 || self.bus_port == self.port || self.bus_port == self.tls_port {
            return Err(AddressError::BadBusPort);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address() -> Address {
        Address { host: "10.0.0.1".into(), port: 1, bus_port: 2, ..Address::default() }
    }

    #[test]
    fn check_reports_each_invalid_field() {
        let check_with = |change: fn(&mut Address)| {
            let mut address = address();
            change(&mut address);
            address.check()
        };
        assert_eq!(check_with(|_| ()), Ok(()));
        assert_eq!(check_with(|a| a.host = "fe80::1".into()), Ok(()));
        assert_eq!(check_with(|a| a.hostname = Some("a-1.example".into())), Ok(()));
        assert_eq!(check_with(|a| a.host.clear()), Err(AddressError::EmptyHost));
        assert_eq!(check_with(|a| a.host = "a b".into()), Err(AddressError::BadHost));
        assert_eq!(check_with(|a| a.host = "a,b".into()), Err(AddressError::BadHost));
        assert_eq!(check_with(|a| a.host = "a\n".into()), Err(AddressError::BadHost));
        assert_eq!(check_with(|a| a.host = "a".repeat(256)), Err(AddressError::BadHost));
        assert_eq!(check_with(|a| a.hostname = Some("a_b".into())), Err(AddressError::BadHostname));
        assert_eq!(check_with(|a| a.zone = Some("eu-1a".into())), Ok(()));
        assert_eq!(check_with(|a| a.zone = Some(String::new())), Err(AddressError::BadZone));
        assert_eq!(check_with(|a| a.zone = Some("a b".into())), Err(AddressError::BadZone));
        assert_eq!(check_with(|a| a.port = 0), Err(AddressError::BadPort));
        assert_eq!(check_with(|a| a.tls_port = 1), Err(AddressError::BadPort));
        assert_eq!(check_with(|a| a.bus_port = 0), Err(AddressError::BadBusPort));
        assert_eq!(check_with(|a| a.bus_port = 1), Err(AddressError::BadBusPort));
    }
}
