//! The address book of the bus.
//!
//! A node's *preferred* address is the one it last announced in a ping, or else the one in the
//! topology. The announcement comes first because nodes must reach each other before they can
//! commit a new address. When the preferred address does not work, [`crate::gossip`] tests the
//! other *candidates* and sets a *fallback*. Traffic is never sent to an untested candidate.
//!
//! Removed nodes keep their entries, because a Raft group may need their votes to drop them.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use quoris_bus::AddressBook;
use quoris_env::event_log::EventNode;
use quoris_topology::{Address, Node, Topology};
use quoris_types::RaftId;

/// Relayed addresses that are kept per node.
const RELAYED_MAX: usize = 4;

/// The address book. Clones share the same entries.
///
/// # Examples
///
/// Raft identifies a node by its ID, so the node stays the same member when its address changes:
///
/// ```
/// use quoris_cluster::Addresses;
/// use quoris_bus::AddressBook;
/// use quoris_topology::{Address, Change, ClusterId, NodeId, Plan, ShardId, Topology};
///
/// let (node, shard) = (NodeId::new([1; 20]), ShardId::new([2; 20]));
/// let at = |host: &str| {
///     Address { host: host.into(), port: 7000, bus_port: 17000, ..Address::default() }
/// };
/// let plan = Plan::single_node(ClusterId::new([3; 20]), node, shard, at("10.0.0.1")).unwrap();
/// let mut topology = Topology::from_plan(&plan);
///
/// let addresses = Addresses::default();
/// addresses.record(&topology);
/// assert_eq!(addresses.bus_address(node.raft_id()).unwrap(), "10.0.0.1:17000");
///
/// topology.apply(Change::SetAddress { node, address: at("fd00::1") });
/// addresses.record(&topology);
/// assert_eq!(addresses.bus_address(node.raft_id()).unwrap(), "[fd00::1]:17000");
/// ```
#[derive(Clone, Debug, Default)]
pub struct Addresses(Arc<Mutex<BTreeMap<RaftId, Entry>>>);

/// The known bus addresses of one node, each as `host:port`.
#[derive(Clone, Debug, Default)]
struct Entry {
    /// The address in the topology.
    recorded: Option<String>,
    /// The address in the node's latest ping or reply.
    announced: Option<String>,
    /// The node's bind addresses and the source address of its pings, with its announced port.
    observed: Vec<String>,
    /// Addresses at which other nodes reach it, newest first.
    relayed: VecDeque<String>,
    /// A tested address that is used instead of the preferred one.
    fallback: Option<String>,
    /// Whether the latest ping was answered. `None` before the first.
    is_reachable: Option<bool>,
}

impl Entry {
    fn preferred(&self) -> Option<&String> {
        self.announced.as_ref().or(self.recorded.as_ref())
    }

    fn current(&self) -> Option<&String> {
        self.fallback.as_ref().or(self.preferred())
    }
}

impl Addresses {
    fn lock_entries(&self) -> MutexGuard<'_, BTreeMap<RaftId, Entry>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Takes the addresses from `topology`, and drops nodes that were never part of it.
    pub fn record(&self, topology: &Topology) {
        let mut entries = self.lock_entries();
        let mut previous = std::mem::take(&mut *entries);
        for node in topology.nodes() {
            let raft_id = node.id.raft_id();
            let mut entry = previous.remove(&raft_id).unwrap_or_default();
            let recorded = bus_address(&node.address());
            if entry.recorded != recorded {
                (entry.recorded, entry.announced) = (recorded, None);
            }
            entries.insert(raft_id, entry);
        }
        entries.extend(previous.into_iter().filter(|(node, _)| topology.was_removed(*node)));
    }

    /// Stores the address that `node` announces.
    pub(crate) fn set_announced(&self, node: RaftId, address: &Address) {
        self.lock_entries().entry(node).or_default().announced = bus_address(address);
    }

    /// Stores other hosts at which `node` may listen on `port`. Returns whether they have changed.
    pub(crate) fn set_observed(&self, node: RaftId, hosts: &[IpAddr], port: u16) -> bool {
        let observed: Vec<_> =
            hosts.iter().map(|host| host_port(&host.to_string(), port)).collect();
        let mut entries = self.lock_entries();
        let entry = entries.entry(node).or_default();
        let has_changed = entry.observed != observed;
        entry.observed = observed;
        has_changed
    }

    /// Stores an address at which another node reaches `node`. Returns whether it is new.
    pub(crate) fn add_relayed(&self, node: RaftId, address: String) -> bool {
        let mut entries = self.lock_entries();
        let Some(entry) = entries.get_mut(&node) else { return false };
        let is_new = !entry.relayed.contains(&address);
        if is_new {
            entry.relayed.push_front(address);
            entry.relayed.truncate(RELAYED_MAX);
        }
        is_new
    }

    pub(crate) fn set_reachable(&self, node: RaftId, is_reachable: bool) {
        self.lock_entries().entry(node).or_default().is_reachable = Some(is_reachable);
    }

    /// Whether `node` answered the latest ping. `None` before the first.
    pub(crate) fn is_reachable(&self, node: RaftId) -> Option<bool> {
        self.lock_entries().get(&node)?.is_reachable
    }

    pub(crate) fn preferred(&self, node: RaftId) -> Option<String> {
        self.lock_entries().get(&node)?.preferred().cloned()
    }

    /// The addresses worth testing: all alternatives if the current address has failed, and
    /// otherwise the preferred address if a fallback is in use.
    pub(crate) fn candidates(&self, node: RaftId) -> Vec<String> {
        let entries = self.lock_entries();
        let Some(entry) = entries.get(&node) else { return Vec::new() };
        let alternatives = entry.recorded.iter().chain(&entry.observed).chain(&entry.relayed);
        let alternatives = alternatives.filter(|_| entry.is_reachable == Some(false));
        let mut candidates = Vec::new();
        for address in entry.preferred().into_iter().chain(alternatives) {
            if Some(address) != entry.current() && !candidates.contains(address) {
                candidates.push(address.clone());
            }
        }
        candidates
    }

    /// Sends the traffic for `node` to `address`, at which it has just answered.
    pub(crate) fn switch_to(&self, node: RaftId, address: String) {
        if let Some(entry) = self.lock_entries().get_mut(&node) {
            entry.fallback = Some(address).filter(|address| Some(address) != entry.preferred());
        }
    }

    /// Drops a fallback that has become the preferred address, so that it cannot mask the next
    /// address change.
    pub(crate) fn drop_redundant_fallback(&self, node: RaftId) {
        if let Some(entry) = self.lock_entries().get_mut(&node)
            && entry.fallback.as_ref() == entry.preferred()
        {
            entry.fallback = None;
        }
    }
}

impl AddressBook for Addresses {
    fn bus_address(&self, node: RaftId) -> Option<String> {
        self.lock_entries().get(&node)?.current().cloned()
    }

    fn nodes(&self) -> Vec<RaftId> {
        let nodes: Vec<_> = self.lock_entries().keys().copied().collect();
        nodes.into_iter().filter(|node| self.is_reachable(*node) != Some(false)).collect()
    }
}

/// `None` if the node does not know its host.
pub(crate) fn bus_address(address: &Address) -> Option<String> {
    address.check().is_ok().then(|| host_port(&address.host, address.bus_port))
}

/// Names a node for operators: by its plaintext port, or by its TLS port if it has no other.
pub(crate) fn display_address(address: &Address) -> String {
    host_port(&address.host, if address.port == 0 { address.tls_port } else { address.port })
}

pub(crate) fn event_node(node: &Node) -> EventNode {
    EventNode { id: node.id.to_string(), address: display_address(&node.address()) }
}

/// `host:port`, with brackets around an IPv6 address.
fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use quoris_topology::Change;

    use super::*;
    use crate::fixture;

    fn three_nodes() -> (Addresses, Topology, RaftId) {
        let (addresses, topology) = (Addresses::default(), Topology::from_plan(&fixture::plan(3)));
        addresses.record(&topology);
        (addresses, topology, fixture::node(2).raft_id())
    }

    #[test]
    fn an_announcement_holds_until_the_topology_has_a_newer_address() {
        let (addresses, mut topology, id) = three_nodes();
        assert_eq!(addresses.bus_address(id).as_deref(), Some("127.0.0.1:17002"));
        let mut address = Address { bus_port: 18000, ..fixture::address(2) };
        addresses.set_announced(id, &address);
        addresses.record(&topology);
        assert_eq!(addresses.bus_address(id).as_deref(), Some("127.0.0.1:18000"));

        address.host = "::1".into();
        topology.apply(Change::SetAddress { node: fixture::node(2), address });
        addresses.record(&topology);
        assert_eq!(addresses.bus_address(id).as_deref(), Some("[::1]:18000"));
    }

    #[test]
    fn a_failed_ping_does_not_change_the_address_even_of_a_removed_node() {
        let (addresses, mut topology, id) = three_nodes();
        addresses.set_observed(id, &["10.0.0.7".parse().unwrap()], 17002);
        addresses.set_reachable(id, false);
        topology.apply(Change::RemoveNode { node: fixture::node(2), remaining: vec![] });
        addresses.record(&topology);
        assert_eq!(addresses.bus_address(id).as_deref(), Some("127.0.0.1:17002"));
        assert_eq!(addresses.candidates(id), ["10.0.0.7:17002"]);
    }

    #[test]
    fn the_preferred_address_is_retested_while_a_fallback_is_in_use() {
        let (addresses, _, id) = three_nodes();
        addresses.add_relayed(id, "10.0.0.7:17002".into());
        addresses.set_reachable(id, true);
        assert!(addresses.candidates(id).is_empty());
        addresses.switch_to(id, "10.0.0.7:17002".into());
        assert_eq!(addresses.bus_address(id).as_deref(), Some("10.0.0.7:17002"));
        assert_eq!(addresses.candidates(id), ["127.0.0.1:17002"]);
        addresses.switch_to(id, "127.0.0.1:17002".into());
        assert!(addresses.candidates(id).is_empty());
    }
}
