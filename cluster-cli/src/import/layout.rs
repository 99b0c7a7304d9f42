//! Tracks which server owns which slot on one *side* of a copy: the source or the target.
//!
//! One node's view of its cluster can be stale, so ownership is taken from what each master claims
//! for itself. A server without cluster mode owns all slots.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use quoris_resp::Reply;
use quoris_types::colocation::Colocation;

use super::info::{ServerInfo, fetch_info};
use super::source::COMMAND_TIMEOUT;
use crate::{
    address::Address,
    connect::{Connection, Connector, connection::ReplyExt as _},
    endpoint::{Endpoint, Identity},
    error::{CliError, CliResult},
    slots::colocate,
    view::{SLOT_COUNT, Slot, SlotRange, SlotSet, format_slots, slots_in, to_ranges},
};

/// The state that one server reported.
#[derive(Debug)]
pub struct Server {
    pub endpoint: Endpoint,
    pub info: ServerInfo,
    /// The slots that it claims. Empty unless it is a master.
    pub slots: Vec<SlotRange>,
    /// Slots that it is migrating or importing key by key.
    migrating_slots: SlotSet,
    /// The nodes that it knows and does not consider failed, by node ID.
    peers: BTreeMap<String, Endpoint>,
    /// The slots that have an owner in its view.
    assigned_slots: Vec<SlotRange>,
    node_id: String,
    colocation: Colocation,
}

impl Server {
    /// An ID that changes whenever the server may have lost acknowledged writes. That of a Quoris
    /// shard survives failovers and restarts; that of a Redis server does not.
    pub fn history_id(&self) -> String {
        if self.info.is_quoris() {
            return self.info.text("quoris_shard_id").to_owned();
        }
        format!("{}/{}", self.node_id, self.info.text("run_id"))
    }
}

/// Why slot ownership cannot be relied on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Instability {
    /// No reachable master claims these slots, or several do.
    Unserved(String),
    /// The keys of these slots are spread over two masters.
    Migrating(String),
}

/// The servers of one side at one time.
#[derive(Debug, Default)]
pub struct Layout {
    /// The servers that answered.
    pub servers: Vec<Server>,
    /// For each slot, the index of the only server that claims it.
    pub owners: Vec<Option<usize>>,
    /// `None` if every assigned slot has exactly one master and none is migrating.
    pub instability: Option<Instability>,
}

impl Layout {
    fn new(servers: Vec<Server>, assigned: &SlotSet, errors: &[String]) -> Layout {
        let (mut owners, mut contested) = (vec![None; SLOT_COUNT], SlotSet::default());
        for (index, server) in servers.iter().enumerate() {
            for slot in slots_in(&server.slots) {
                if owners[slot.index()].replace(index).is_some() {
                    contested.insert(slot);
                }
            }
        }
        contested.iter().for_each(|slot| owners[slot.index()] = None);
        let unserved = assigned.iter().filter(|slot| owners[slot.index()].is_none());
        let unserved = to_ranges(unserved);
        let migrating: SlotSet =
            servers.iter().flat_map(|server| server.migrating_slots.iter()).collect();
        let instability = if !unserved.is_empty() {
            let cause = errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
            let slots = format_slots(&unserved);
            Some(Instability::Unserved(format!(
                "slots {slots} have no single reachable master{cause}"
            )))
        } else if !migrating.is_empty() {
            let slots = format_slots(&to_ranges(migrating.iter()));
            Some(Instability::Migrating(format!("the migration of slots {slots} is not finished")))
        } else {
            None
        };
        Layout { servers, owners, instability }
    }

    /// The masters that own slots.
    pub fn masters(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| !server.slots.is_empty())
    }

    /// The databases that have keys.
    pub fn databases(&self) -> BTreeSet<u16> {
        self.masters().flat_map(|master| master.info.databases()).map(|(db, _)| db).collect()
    }

    /// The ID of a Quoris cluster.
    pub fn cluster_id(&self) -> Option<&str> {
        let mut ids = self.servers.iter().map(|server| server.info.text("quoris_cluster_id"));
        ids.find(|id| !id.is_empty())
    }

    /// The newest colocation rules that a server has reported, or `None` if none has answered.
    pub fn colocation(&self) -> Option<&Colocation> {
        self.servers.iter().map(|server| &server.colocation).max_by_key(|it| it.version)
    }

    /// The slots of each [history ID](Server::history_id).
    pub fn ownership(&self) -> BTreeMap<String, Vec<SlotRange>> {
        self.masters().map(|server| (server.history_id(), server.slots.clone())).collect()
    }

    /// Why ownership cannot be relied on, for an error message.
    pub fn instability_reason(&self) -> Option<&str> {
        let (Instability::Unserved(text) | Instability::Migrating(text)) =
            self.instability.as_ref()?;
        Some(text)
    }

    /// Whether every assigned slot has a master.
    pub fn is_served(&self) -> bool {
        !matches!(self.instability, Some(Instability::Unserved(_)))
    }
}

/// Tracks the [`Layout`] of one side as nodes join and leave.
#[derive(Debug)]
pub struct LayoutWatcher {
    pub connector: Connector,
    /// The most recent result.
    pub layout: Layout,
    /// The nodes to query, by node ID.
    known_nodes: BTreeMap<String, Endpoint>,
    connections: BTreeMap<String, Connection>,
    /// Every slot that has ever had an owner.
    assigned_slots: SlotSet,
}

impl LayoutWatcher {
    /// Finds the server at `seed`, or all nodes of its cluster. Fails unless every assigned slot has
    /// a reachable master.
    pub async fn open(seed: &Endpoint, connector: &Connector) -> CliResult<LayoutWatcher> {
        let (server, _) = query_server(seed.clone(), None, connector).await?;
        server.info.require_master(seed)?;
        if server.info.number("loading") != 0 {
            return Err(CliError::aborted(format!(
                "{seed} is still loading its data; try again when it has finished"
            )));
        }
        if server.assigned_slots.is_empty() {
            return Err(CliError::aborted(format!("no slot is assigned in the cluster of {seed}")));
        }
        let mut watcher = LayoutWatcher {
            connector: connector.clone(),
            layout: Layout::default(),
            assigned_slots: slots_in(&server.assigned_slots).collect(),
            known_nodes: server.peers,
            connections: BTreeMap::new(),
        };
        watcher.refresh_all().await?;
        match &watcher.layout.instability {
            Some(Instability::Unserved(text)) => Err(CliError::unreachable(text)),
            _ => Ok(watcher),
        }
    }

    /// Connects to a server of this side, for commands that may be slow.
    pub async fn connect(&self, server: &Endpoint) -> CliResult<Connection> {
        Ok(Connection::open(server, &self.connector).await?.with_timeout(COMMAND_TIMEOUT))
    }

    /// Queries the known masters, and all other nodes only if something has changed.
    pub async fn poll(&mut self) -> CliResult {
        if self.layout.instability.is_none() {
            let masters = self
                .layout
                .masters()
                .map(|master| (master.node_id.clone(), master.endpoint.clone()));
            let (servers, errors) = self.query_each(masters.collect()).await?;
            let layout = Layout::new(servers, &self.assigned_slots, &errors);
            if layout.instability.is_none() && layout.ownership() == self.layout.ownership() {
                self.layout = layout;
                return Ok(());
            }
        }
        self.refresh_all().await
    }

    /// Queries every node, including replicas, masters without slots and nodes that have just
    /// joined.
    pub async fn refresh_all(&mut self) -> CliResult {
        let (mut servers, mut errors) = (Vec::<Server>::new(), Vec::new());
        let (mut queried, mut next) = (BTreeSet::new(), self.known_nodes.clone());
        while !next.is_empty() {
            queried.extend(
                next.iter().map(|(node, endpoint)| (node.clone(), endpoint.address().clone())),
            );
            let (responding, failed) = self.query_each(next).await?;
            servers.extend(responding);
            errors.extend(failed);
            let peers = servers.iter().flat_map(|server| server.peers.clone());
            next = peers
                .filter(|(node, endpoint)| {
                    !queried.contains(&(node.clone(), endpoint.address().clone()))
                })
                .filter(|(node, _)| servers.iter().all(|server| server.node_id != *node))
                .collect();
        }
        // A node that no owner of slots lists has left the cluster.
        let owners = servers.iter().filter(|server| !server.slots.is_empty());
        let members: BTreeMap<_, _> = owners.flat_map(|server| server.peers.clone()).collect();
        if !members.is_empty() {
            servers.retain(|server| members.contains_key(&server.node_id));
            self.connections.retain(|node, _| members.contains_key(node));
            self.known_nodes = members;
        }
        self.assigned_slots.insert_all(
            &servers.iter().flat_map(|server| slots_in(&server.assigned_slots)).collect(),
        );
        self.layout = Layout::new(servers, &self.assigned_slots, &errors);
        Ok(())
    }

    /// Returns the servers that answered, and the errors of the others.
    async fn query_each(
        &mut self,
        nodes: BTreeMap<String, Endpoint>,
    ) -> CliResult<(Vec<Server>, Vec<String>)> {
        let queries = nodes.into_iter().map(|(node, endpoint)| {
            let connection = self.connections.remove(&node);
            query_server(endpoint, connection, &self.connector)
        });
        let (mut servers, mut errors) = (Vec::new(), Vec::new());
        for result in join_all(queries.collect::<Vec<_>>()).await {
            match result {
                Ok((server, connection)) => {
                    server.info.require_master(&server.endpoint)?;
                    self.connections.insert(server.node_id.clone(), connection);
                    servers.push(server);
                }
                Err(error) => errors.push(error.to_string()),
            }
        }
        Ok((servers, errors))
    }
}

async fn query_server(
    endpoint: Endpoint,
    connection: Option<Connection>,
    connector: &Connector,
) -> CliResult<(Server, Connection)> {
    let mut connection = match connection {
        Some(connection) => connection,
        None => Connection::open(&endpoint, connector).await?,
    };
    let (info, identity) = (fetch_info(&mut connection).await?, connection.identity().clone());
    // A node that is removed from its cluster forms a new one and keeps its connections.
    if info.text("quoris_cluster_id") != identity.cluster {
        return Err(CliError::unreachable(format!("{endpoint} has left the cluster")));
    }
    let mut server = Server {
        endpoint: connection.endpoint(),
        info,
        slots: Vec::new(),
        migrating_slots: SlotSet::default(),
        peers: BTreeMap::new(),
        assigned_slots: Vec::new(),
        node_id: identity.node,
        colocation: Colocation::default(),
    };
    if !server.info.is_cluster() {
        (server.slots, server.assigned_slots) = (vec![SlotRange::ALL], vec![SlotRange::ALL]);
        server.peers.insert(String::new(), connection.endpoint());
    } else if server.info.is_quoris() {
        server.colocation = colocate::fetch_rules(&mut connection).await?;
        for shard in connection.view().await?.shards {
            if shard.replicas().any(|member| member.id == server.node_id) {
                server.slots.clone_from(&shard.slots);
            }
            server
                .peers
                .extend(shard.replicas().map(|member| (member.id.clone(), member.endpoint())));
            server.assigned_slots.extend(shard.slots);
        }
    } else {
        let nodes = connection.call(&["CLUSTER", "NODES"]).await?.text().unwrap_or_default();
        let slots = connection.call(&["CLUSTER", "SLOTS"]).await?;
        parse_cluster_nodes(&mut server, &nodes, &slots);
    }
    if server.info.text("role") == "slave" {
        server.slots.clear();
    }
    Ok((server, connection))
}

/// Reads the reply to `CLUSTER NODES` of Redis or Valkey. `slots`, the reply to `CLUSTER SLOTS`,
/// has the addresses that clients are meant to use, but only for the shards that own slots.
fn parse_cluster_nodes(server: &mut Server, nodes: &str, slots: &Reply) {
    let members = slots.items().iter().flat_map(|range| range.items().iter().skip(2));
    let preferred: BTreeMap<String, (String, String)> = members
        .filter_map(|member| {
            let [host, port, node, ..] = member.items() else { return None };
            Some((node.text()?, (host.text().unwrap_or_default(), port.text()?)))
        })
        .collect();
    for line in nodes.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let [node, address, flags, _, _, _, _, _, slots @ ..] = &fields[..] else { continue };
        let has_flag = |flag| flags.split(',').any(|name| name == flag);
        let ranges: Vec<SlotRange> = slots.iter().filter_map(|field| field.parse().ok()).collect();
        server.assigned_slots.extend(&ranges);
        if has_flag("myself") {
            server.slots = ranges;
            // [slot->-node] or [slot-<-node]
            let migrating =
                slots.iter().filter_map(|field| field.strip_prefix('[')?.split('-').next());
            server.migrating_slots =
                migrating.filter_map(|slot| Slot::new(slot.parse().ok()?)).collect();
        }
        let listed = address.split('@').next().and_then(|address| address.rsplit_once(':'));
        let address = preferred.get(*node).map(|(host, port)| (&host[..], &port[..])).or(listed);
        if let Some((host, port)) = address
            && let Ok(port) = port.parse()
            && !["fail", "noaddr", "handshake"].into_iter().any(has_flag)
        {
            // A node that does not know its address is on the host that answered.
            let host = if matches!(host, "" | "?") { &server.endpoint.host } else { host };
            let identity = Identity { node: (*node).to_owned(), ..Identity::default() };
            let endpoint = Endpoint::member(Address::new(host, port), identity);
            server.peers.insert((*node).to_owned(), endpoint);
        }
    }
}
