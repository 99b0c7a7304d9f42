//! Finding peers that do not answer at their preferred address.
//!
//! Pings carry a [`Discovery`], from which each node collects candidate addresses for its peers:
//! their bind addresses, the source addresses of their pings, and the addresses at which third
//! nodes reach them. The last lets two nodes that moved at the same time find each other without a
//! topology change. Candidates are tested over separate connections, and one is used only after the
//! right node has answered there.
//!
//! Discovery only affects the local [address book](crate::peers::addresses). The address in the topology
//! is maintained by the node itself ([`crate::peers::own_address`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::{
    FutureExt as _,
    future::{join_all, select_ok},
};
use quoris_backoff::Backoff;
use quoris_bus::AddressBook as _;
use quoris_env::next_tick;
use quoris_topology::{Address, NodeId};
use quoris_types::RaftId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::Gossip;

/// The part of a ping or its reply that concerns addresses.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Discovery {
    /// In a ping: the sender's bind addresses, without wildcards.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bind: Vec<IpAddr>,
    /// In a ping: the intended recipient and the address that the sender uses for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    dialed: Option<(RaftId, String)>,
    /// In a ping: nodes that the sender cannot reach.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) unreachable: Vec<RaftId>,
    /// In a reply: where the sender reaches those nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    relayed: Vec<(RaftId, String)>,
}

impl Discovery {
    /// Whether the ping was meant for `node`. A test of a candidate address is meant for no node.
    pub(crate) fn is_for(&self, node: RaftId) -> bool {
        self.dialed.as_ref().is_some_and(|(dialed, _)| *dialed == node)
    }
}

/// Background task that pings the `cluster-seeds` while a peer is unreachable. A seed learns this
/// node's address from the ping, and relays it to the others.
pub(crate) async fn contact_seeds(gossip: Rc<Gossip>) {
    let timing = gossip.peers.timing();
    let mut backoff = gossip.peers.backoff(timing.ping_interval(), timing.ping_interval() * 4);
    loop {
        if gossip.state.unreachable.borrow().is_empty() {
            backoff.reset();
            next_tick(timing.ping_interval()).await;
            continue;
        }
        let (seeds, me) = (gossip.view.options().seeds.clone(), gossip.view.raft_id());
        let ping = |seed| gossip.test_address(me, seed, timing.handshake_timeout());
        join_all(seeds.into_iter().map(ping)).await;
        sleep(backoff.next_delay()).await;
    }
}

/// Rate limits for testing candidates, per node.
pub(crate) type AddressSearches = BTreeMap<RaftId, AddressSearch>;

/// The state of the search for one peer's address.
pub(crate) struct AddressSearch {
    is_running: bool,
    not_before: Instant,
    backoff: Backoff,
}

impl Gossip {
    /// Returns this node's recorded bus address if a process with this node's ID answers there. Must
    /// be called before this node opens its own bus.
    pub async fn find_running_original(&self) -> Option<String> {
        if self.view.is_single_node() {
            return None;
        }
        let address = self.addresses.bus_address(self.view.raft_id())?;
        self.test_address(self.view.raft_id(), address, self.peers.timing().connect_timeout()).await
    }

    /// Members of this node's Raft groups that are not in its copy of the topology. A group may
    /// still need their votes.
    pub(crate) fn unlisted_members(&self) -> BTreeSet<RaftId> {
        let mut members = BTreeSet::new();
        for group in self.groups.both() {
            let raft_state = group.watch();
            let raft_state = raft_state.borrow();
            members.extend(raft_state.voters.union(&raft_state.learners));
        }
        members.remove(&self.view.raft_id());
        for node in self.view.topology().nodes() {
            members.remove(&node.id.raft_id());
        }
        members
    }

    /// The peers that did not answer their latest ping.
    pub(crate) fn unreachable_peers(&self) -> Vec<RaftId> {
        let peer_ids = self.view.peer_ids();
        let peers = peer_ids.iter().map(NodeId::raft_id).chain(self.unlisted_members());
        peers.filter(|node| self.addresses.is_reachable(*node) == Some(false)).collect()
    }

    /// The [`Discovery`] for a ping to `node`.
    pub(crate) fn discovery_for(&self, node: RaftId) -> Discovery {
        Discovery {
            bind: self.bind_addresses(),
            dialed: self.addresses.bus_address(node).map(|address| (node, address)),
            unreachable: self.state.unreachable.borrow().clone(),
            relayed: Vec::new(),
        }
    }

    fn bind_addresses(&self) -> Vec<IpAddr> {
        self.view.options().address.bind.iter().copied().filter(|ip| !ip.is_unspecified()).collect()
    }

    /// Handles the addresses in a ping from `source`, and returns the [`Discovery`] for the reply.
    pub(crate) fn on_ping_addresses(
        &self,
        from: RaftId,
        source: IpAddr,
        announced: &Address,
        discovery: &Discovery,
    ) -> Discovery {
        let is_known = self.view.node_id(from).is_some()
            || self.view.topology().was_removed(from)
            || self.addresses.is_reachable(from).is_some();
        if !is_known {
            return Discovery::default();
        }
        self.addresses.set_announced(from, announced);
        let mut hosts = discovery.bind.clone();
        hosts.retain(|ip| source.is_loopback() || !ip.is_loopback());
        hosts.push(source);
        if self.addresses.set_observed(from, &hosts, announced.bus_port) {
            self.reset_search_backoff(from);
        }
        self.peers.retry_now(from);

        if let Some((node, address)) = &discovery.dialed
            && *node == self.view.raft_id()
        {
            self.own_address
                .on_dialed(address.parse().ok().map(|address: SocketAddr| address.ip()));
        }
        let relay = |node: &RaftId| {
            self.addresses.is_reachable(*node).filter(|is_reachable| *is_reachable)?;
            Some((*node, self.addresses.bus_address(*node)?))
        };
        let relayed = discovery.unreachable.iter().filter_map(relay).collect();
        Discovery { relayed, ..Discovery::default() }
    }

    /// Handles the addresses in the reply to a ping.
    pub(crate) fn on_reply_addresses(
        self: &Rc<Self>,
        from: RaftId,
        announced: &Address,
        discovery: &Discovery,
    ) {
        self.addresses.set_announced(from, announced);
        for (node, address) in &discovery.relayed {
            if let Some(node) = self.view.node_id(*node) {
                self.monitor.detector_mut().on_reached_indirectly(node, self.monitor.now());
            }
            if self.addresses.add_relayed(*node, address.clone()) {
                self.reset_search_backoff(*node);
                self.start_search(*node);
            }
        }
    }

    /// Called after every ping to `node`.
    pub(crate) fn on_ping_outcome(self: &Rc<Self>, node: RaftId, is_answered: bool) {
        self.addresses.set_reachable(node, is_answered);
        self.addresses.drop_redundant_fallback(node);
        self.start_search(node);
    }

    fn reset_search_backoff(&self, node: RaftId) {
        if let Some(search) = self.state.address_searches.borrow_mut().get_mut(&node) {
            search.backoff.reset();
            search.not_before = Instant::now();
        }
    }

    /// Tests whether an unreachable peer listens at the bus address `address`, and uses the address
    /// for it if so. Returns whether any peer is now reached there. This restores contact when all
    /// nodes have changed their addresses at once.
    pub async fn reconnect_at(&self, address: SocketAddr) -> bool {
        let address = address.to_string();
        let peers = self.view.peer_ids().iter().map(NodeId::raft_id).collect::<Vec<_>>();
        let (reachable, unreachable): (Vec<_>, Vec<_>) =
            peers.into_iter().partition(|node| self.addresses.is_reachable(*node) == Some(true));
        if reachable.iter().any(|node| self.addresses.bus_address(*node).as_ref() == Some(&address))
        {
            return true;
        }
        for node in unreachable {
            if self.try_address(node, address.clone()).await {
                return true;
            }
        }
        false
    }

    /// Sends the traffic for `node` to `address` if the node answers there, and returns whether it
    /// does.
    pub(crate) async fn try_address(&self, node: RaftId, address: String) -> bool {
        let time_limit = self.peers.timing().handshake_timeout();
        let Some(address) = self.test_address(node, address, time_limit).await else {
            return false;
        };
        self.addresses.switch_to(node, address);
        self.peers.retry_now(node);
        true
    }

    /// Starts testing the candidates of `node`, if it has any and the backoff allows it.
    fn start_search(self: &Rc<Self>, node: RaftId) {
        let (candidates, now) = (self.addresses.candidates(node), Instant::now());
        let mut searches = self.state.address_searches.borrow_mut();
        if searches.get(&node).is_some_and(|search| search.is_running) {
            return;
        }
        if candidates.is_empty() {
            searches.remove(&node);
            return;
        }
        let search = searches.entry(node).or_insert_with(|| {
            let interval = self.peers.timing().ping_interval();
            let backoff = self.peers.backoff(interval, interval * 4);
            AddressSearch { is_running: false, not_before: now, backoff }
        });
        if now < search.not_before {
            return;
        }
        (search.is_running, search.not_before) = (true, now + search.backoff.next_delay());
        let gossip = Rc::clone(self);
        self.tasks.spawn(async move {
            gossip.test_candidates(node, candidates).await;
            if let Some(search) = gossip.state.address_searches.borrow_mut().get_mut(&node) {
                search.is_running = false;
            }
        });
    }

    async fn test_candidates(&self, node: RaftId, candidates: Vec<String>) {
        let timing = self.peers.timing();
        let test = |address| {
            Box::pin(
                self.test_address(node, address, timing.handshake_timeout()).map(|it| it.ok_or(())),
            )
        };
        let Ok((mut working_address, _)) = select_ok(candidates.into_iter().map(test)).await else {
            return;
        };
        // The node may have been restarting when its preferred address failed.
        if let Some(preferred) = self
            .addresses
            .preferred(node)
            .filter(|preferred_address| *preferred_address != working_address)
        {
            if self.test_address(node, preferred.clone(), timing.rpc_timeout()).await.is_some() {
                working_address = preferred;
            } else {
                tracing::warn!(
                    node = format_args!("{node:016x}"),
                    announced = preferred,
                    fallback = working_address,
                    "peer is unreachable at its announced bus address"
                );
            }
        }
        self.addresses.switch_to(node, working_address);
        self.peers.retry_now(node);
    }

    /// Returns `address` if `node` answers there.
    pub(crate) async fn test_address(
        &self,
        node: RaftId,
        address: String,
        time_limit: Duration,
    ) -> Option<String> {
        self.ping_at(node, address.clone(), time_limit).await.map(|_| address)
    }

    /// Returns the encoded reply if `node` answers a ping at the bus address `address`.
    pub(crate) async fn ping_at(
        &self,
        node: RaftId,
        address: String,
        time_limit: Duration,
    ) -> Option<Bytes> {
        let peers = self.peers.at_address(address);
        let discovery = Discovery { bind: self.bind_addresses(), ..Discovery::default() };
        let (cluster_id, payload) =
            (self.view.cluster_id(), self.ping_payload(node, None, discovery).encode());
        let reply = peers.exchange_status(self.view.raft_id(), node, &cluster_id, payload);
        timeout(time_limit, reply).await.ok()?.ok()
    }
}
