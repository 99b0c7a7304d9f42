//! Inspects the nodes that are to form or join a cluster: their IDs, their announced addresses, and
//! whether they are empty and standalone.
//!
//! A node becomes a member by accepting a *plan*, the bootstrap configuration that lists the
//! cluster's nodes, shards and slots.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::try_join_all;
use quoris_topology::{Address as TopologyAddress, NodeId};
use quoris_types::ReplyCode;
use quoris_types::version::{FIRST, check_oldest};
use tokio::time::{Instant, sleep};

use crate::{
    address::Address,
    connect::{
        Connection, Connector, ReplyExt,
        diagnostics::{ClusterStatus, Fields, info_number, key_count, parse_info},
    },
    endpoint::Endpoint,
    error::{CliError, CliResult, ErrorCode},
    membership::plan::Candidate,
    table::pluralize,
    view::View,
};

/// The default cluster bus port is the client port plus this offset.
const BUS_PORT_OFFSET: u16 = 10_000;

/// How long a node may be unreachable while it restarts as a member, and how often it is tried.
const RESTART_TIMEOUT: Duration = Duration::from_secs(2);
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Repeats `attempt` for a moment while its node is unreachable. An interrupted command may have
/// just given the node a plan, after which it restarts.
pub async fn retry_while_restarting<T>(attempt: impl AsyncFn() -> CliResult<T>) -> CliResult<T> {
    let deadline = Instant::now() + RESTART_TIMEOUT;
    loop {
        match attempt().await {
            Err(error) if error.code == ErrorCode::Unreachable && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(RESTART_POLL_INTERVAL).await;
    }
}

/// Erases a removed node, and waits until it is back as an empty one.
pub async fn reset_node(node: &Endpoint, connector: &Connector, timeout: Duration) -> CliResult {
    let open = async || Connection::open(node, connector).await;
    retry_while_restarting(open).await?.call_with_timeout(&["CLUSTER", "RESET"], timeout).await?;
    let deadline = Instant::now() + timeout;
    let inspect = async || inspect_node(&Endpoint::seed(node.address().clone()), connector).await;
    while !inspect().await.is_ok_and(|it| it.is_empty() && !it.has_joined()) {
        if Instant::now() >= deadline {
            return Err(CliError::unfinished(format!(
                "{node} did not come back after CLUSTER RESET; see its log"
            )));
        }
        sleep(RESTART_POLL_INTERVAL).await;
    }
    Ok(())
}

/// The inspected state of a node that is to form or join a cluster.
#[derive(Clone)]
pub struct NewNode {
    /// The address at which the node was contacted.
    pub address: Address,
    /// The input to the planner.
    pub candidate: Candidate,
    /// `cluster-zone`; empty if it is not set.
    pub zone: String,
    key_count: u64,
    /// The bytes of memory that the node can use, if it reports them.
    pub memory_capacity: Option<u64>,
    /// The value of `persistence`.
    pub persistence: String,
    /// The value of `databases`.
    pub databases: String,
    /// Whether it has `archive-dir`.
    pub archives: bool,
    /// The topology as this node sees it.
    view: View,
    join_state: JoinState,
    /// Whether it was started without `cluster-require-join`.
    lacks_require_join: bool,
}

/// `cluster_join_state` in `CLUSTER INFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinState {
    /// Serves data on its own and belongs to no cluster.
    Standalone,
    /// Serves no data until it joins a cluster (`cluster-require-join`).
    Waiting,
    /// Is a member of a cluster.
    Joined,
}

impl JoinState {
    /// Whether the node serves no data until it joins a cluster.
    pub fn awaits_join(self) -> bool {
        self == Self::Waiting
    }

    /// Parses the state from the fields of `CLUSTER INFO`.
    pub fn from_info(info: &Fields) -> Self {
        match info.get("cluster_join_state").map(String::as_str) {
            None | Some("standalone") => Self::Standalone,
            Some("joined") => Self::Joined,
            Some(_) => Self::Waiting,
        }
    }
}

/// The combined state of the nodes given to `create`.
pub enum InitialState {
    /// All nodes are empty and standalone, so they can form a cluster.
    Empty(Vec<NewNode>),
    /// The nodes already form a cluster that has no other members.
    Formed(View),
    /// An earlier `create` was interrupted, and some nodes have not received the plan.
    Partial {
        /// The cluster as it was planned.
        view: View,
        /// A node that has the plan.
        member: Endpoint,
        /// The nodes that do not.
        missing: Vec<NewNode>,
    },
}

impl InitialState {
    /// Returns the nodes to plan with, or `None` if they already form the requested cluster.
    pub fn candidates(&self, replicas: usize) -> CliResult<Option<&[NewNode]>> {
        match self {
            Self::Empty(candidates) => Ok(Some(candidates)),
            Self::Formed(view) | Self::Partial { view, .. } => {
                let mismatched =
                    view.shards.iter().find(|shard| shard.members.len() != replicas + 1);
                mismatched.map_or(Ok(None), |shard| {
                    Err(CliError::aborted(format!(
                        "these nodes already form one cluster, with {} in a shard instead of {}",
                        pluralize(shard.members.len() as u64, "node"),
                        replicas + 1
                    )))
                })
            }
        }
    }
}

/// Inspects the nodes given to `create`, without changing them. Also returns the
/// [`NewNode::endpoint`] of each.
pub async fn inspect_initial(
    nodes: &[Endpoint],
    connector: &Connector,
) -> CliResult<(InitialState, Vec<Endpoint>)> {
    let new_nodes = inspect_all(nodes, connector).await?;
    Ok((classify(&new_nodes)?, new_nodes.iter().map(NewNode::endpoint).collect()))
}

/// Inspects nodes that are to join `cluster`, without changing them. Nodes that were already
/// invited are accepted, so that the command can be rerun.
pub async fn inspect_joining(
    nodes: &[Endpoint],
    connector: &Connector,
    cluster: &View,
) -> CliResult<Vec<NewNode>> {
    let new_nodes = inspect_all(nodes, connector).await.map_err(|error| {
        let advice =
            "to reuse it, erase it with CLUSTER RESET, or its site with `cluster-cli site remove`";
        if error.has_code(ReplyCode::NodeRemoved) {
            CliError::aborted(format!("{error}; {advice}"))
        } else {
            error
        }
    })?;
    unique_ids(&new_nodes)?;
    for new_node in &new_nodes {
        if cluster.shard_index_of(&new_node.candidate.id.to_string()).is_some() {
            continue;
        }
        if new_node.has_joined() {
            let peers = new_node.view.members().count() as u64;
            return Err(CliError::aborted(format!(
                "{} belongs to another cluster, of {}; specify only empty nodes",
                new_node.address,
                pluralize(peers, "node")
            )));
        }
        new_node.check_empty()?;
    }
    require_join_directive(&new_nodes)?;
    // A single server invites the new nodes itself, and usually lacks the directive.
    if let [single] = cluster.members().collect::<Vec<_>>()[..]
        && let Ok(mut connection) = Connection::open(&single.endpoint(), connector).await
        && lacks_require_join(&read_settings(&mut connection).await?)
    {
        return Err(missing_join_directive(&single.address.to_string()));
    }
    Ok(new_nodes)
}

/// Inspects all nodes, and waits briefly for those that are restarting.
pub async fn inspect_all(nodes: &[Endpoint], connector: &Connector) -> CliResult<Vec<NewNode>> {
    let mut seen = BTreeSet::new();
    if let Some(node) = nodes.iter().find(|node| !seen.insert(*node)) {
        return Err(CliError::aborted(format!("{node} is named twice; specify each node once")));
    }
    // The cluster ID of a node changes when it joins, so each attempt starts from the address.
    let inspect_one = |node: &Endpoint| {
        let address = node.address().clone();
        retry_while_restarting(async move || {
            inspect_node(&Endpoint::seed(address.clone()), connector).await
        })
    };
    try_join_all(nodes.iter().map(inspect_one)).await
}

impl NewNode {
    pub fn id(&self) -> String {
        self.candidate.id.to_string()
    }

    /// An endpoint for this node that stays valid while the node joins a cluster.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint::joining(self.address.clone(), self.candidate.id.to_string())
    }

    /// Whether it belongs to a cluster, as opposed to being standalone or waiting to join.
    pub fn has_joined(&self) -> bool {
        self.join_state == JoinState::Joined || self.view.members().count() > 1
    }

    /// Fails if the cluster's version is too old for this release, or too new for the node's.
    pub fn require_version(&self, cluster_version: Option<u32>) -> CliResult {
        let Some(version) = cluster_version else { return Ok(()) };
        check_oldest(version).map_err(CliError::aborted)?;
        if version > self.candidate.supported_version {
            return Err(CliError::aborted(format!(
                "{} does not support cluster version {version}; upgrade it",
                self.address
            )));
        }
        Ok(())
    }

    /// Fails if the cluster archives its logs, as the node `archiving` does, but this node would not.
    pub fn require_archive(&self, archiving: Option<&Address>) -> CliResult {
        match archiving {
            Some(other) if !self.archives && self.persistence != "none" => {
                Err(CliError::aborted(format!(
                    "{other} has archive-dir, but {} does not; point-in-time recovery needs it on \
                     every node",
                    self.address
                )))
            }
            _ => Ok(()),
        }
    }

    /// Fails if the node's release or its archiving does not suit the cluster.
    pub fn require_fit_for_cluster(&self, status: &ClusterStatus) -> CliResult {
        self.require_version(status.cluster_version())?;
        self.require_archive(status.archiving_member().map(|member| &member.address))
    }

    /// An item for [`require_same_persistence`].
    pub fn address_and_persistence(&self) -> (String, &str) {
        (self.address.to_string(), &self.persistence)
    }

    /// Whether it serves no data until it joins a cluster.
    pub fn awaits_join(&self) -> bool {
        self.join_state.awaits_join()
    }

    /// Whether it was started without `cluster-require-join`, and so cannot form, join or invite.
    pub fn lacks_require_join(&self) -> bool {
        self.lacks_require_join
    }

    /// Whether it can join without destroying data.
    pub fn is_empty(&self) -> bool {
        self.key_count == 0
    }

    fn check_empty(&self) -> CliResult {
        if self.is_empty() {
            return Ok(());
        }
        let advice = if self.awaits_join() {
            "stop it and move its data directory away".to_owned()
        } else {
            format!(
                "keep its data and add nodes to it: `cluster-cli add-node NEW:PORT --node {}`",
                self.address
            )
        };
        Err(CliError::aborted(format!(
            "{} holds {}; specify only empty nodes, or {advice}",
            self.address,
            pluralize(self.key_count, "key")
        )))
    }
}

/// Checks that the nodes that have yet to join were started with `cluster-require-join`. A node
/// checks that too, but by then the command would have changed others.
pub fn require_join_directive<'a>(new_nodes: impl IntoIterator<Item = &'a NewNode>) -> CliResult {
    let lacking =
        new_nodes.into_iter().filter(|node| node.lacks_require_join && !node.has_joined());
    let addresses: Vec<_> = lacking.map(|node| node.address.to_string()).collect();
    if addresses.is_empty() { Ok(()) } else { Err(missing_join_directive(&addresses.join(", "))) }
}

/// The error for `nodes`, which were started without `cluster-require-join`.
pub fn missing_join_directive(nodes: &str) -> CliError {
    CliError::aborted(format!(
        "restart {nodes} with `--cluster-require-join yes`, or with that directive in the \
         configuration file, and run the command again; without it, a member that loses its data \
         directory would serve alone"
    ))
}

/// Checks that the members of one shard, given as addresses and values of `persistence`, agree on it.
pub fn require_same_persistence<'a>(
    members: impl IntoIterator<Item = (String, &'a str)>,
) -> CliResult {
    let mut members = members.into_iter();
    let Some((first, expected)) = members.next() else { return Ok(()) };
    members.find(|(_, value)| *value != expected).map_or(Ok(()), |(other, value)| {
        Err(CliError::aborted(format!(
            "{first} has persistence {expected}, but {other} has persistence {value}; all nodes of \
             a shard need the same value"
        )))
    })
}

/// Maps node IDs to addresses, and fails on a duplicate ID.
fn unique_ids(new_nodes: &[NewNode]) -> CliResult<BTreeMap<String, &Address>> {
    let mut ids = BTreeMap::new();
    for NewNode { candidate, address, .. } in new_nodes {
        if let Some(other) = ids.insert(candidate.id.to_string(), address) {
            return Err(CliError::aborted(format!(
                "{other} and {address} are the same node, or one's data directory is a copy of \
                 the other's; give each node its own --dir"
            )));
        }
    }
    Ok(ids)
}

/// Determines whether the nodes are empty, already form a cluster, or form part of one. Fails if a
/// node belongs to another cluster or holds keys.
fn classify(new_nodes: &[NewNode]) -> CliResult<InitialState> {
    let ids = unique_ids(new_nodes)?;
    let members: Vec<&NewNode> =
        new_nodes.iter().filter(|new_node| new_node.has_joined()).collect();
    for new_node in &members {
        let peers: BTreeSet<&str> = new_node.view.members().map(|peer| peer.id.as_str()).collect();
        if !ids.keys().map(String::as_str).eq(peers.iter().copied()) {
            return Err(CliError::aborted(format!(
                "{} already belongs to a cluster of {}; specify only empty nodes",
                new_node.address,
                pluralize(peers.len() as u64, "node")
            )));
        }
    }
    // A single standalone node is already a complete cluster.
    if members.len() == new_nodes.len() || matches!(new_nodes, [only] if !only.awaits_join()) {
        return Ok(InitialState::Formed(new_nodes[0].view.clone()));
    }
    if let Some(member) = members.first() {
        let missing: Vec<_> = new_nodes.iter().filter(|node| !node.has_joined()).cloned().collect();
        missing.iter().try_for_each(NewNode::check_empty)?;
        require_join_directive(&missing)?;
        return Ok(InitialState::Partial {
            view: member.view.clone(),
            member: member.endpoint(),
            missing,
        });
    }
    new_nodes.iter().try_for_each(NewNode::check_empty)?;
    require_join_directive(new_nodes)?;
    Ok(InitialState::Empty(new_nodes.to_vec()))
}

/// Inspects one node without changing it.
pub async fn inspect_node(address: &Endpoint, connector: &Connector) -> CliResult<NewNode> {
    let mut node = Connection::open(address, connector).await?;
    let id = node.call(&["CLUSTER", "MYID"]).await?.text().unwrap_or_default();
    let id: NodeId = id
        .parse()
        .map_err(|_| CliError::aborted(format!("{address} returned an invalid node ID: {id:?}")))?;
    let view = node.view().await?;
    let info = parse_info(&node.call(&["CLUSTER", "INFO"]).await?);
    let join_state = JoinState::from_info(&info);
    let server_info =
        parse_info(&node.call(&["INFO", "cluster", "keyspace", "memory", "persistence"]).await?);
    if !server_info.contains_key("quoris_plan_format") {
        return Err(CliError::aborted(format!(
            "{address} is not a Quoris node; see `cluster-cli import`"
        )));
    }
    if join_state != JoinState::Joined && server_info.get("loading").is_some_and(|it| it == "1") {
        return Err(CliError::unreachable(format!(
            "{address} is loading its data, so it is not known whether it is empty; try again"
        )));
    }
    let memory_capacity = ["quoris_available_memory", "used_memory"]
        .iter()
        .map(|name| info_number::<u64>(&server_info, name))
        .sum();
    let settings = read_settings(&mut node).await?;
    Ok(NewNode {
        address: address.address().clone(),
        candidate: Candidate {
            id,
            address: announced_address(address, &settings, node.is_tls())?,
            supported_version: info_number(&server_info, "quoris_supported_version")
                .unwrap_or(FIRST),
        },
        zone: settings.get("cluster-zone").cloned().unwrap_or_default(),
        databases: settings.get("databases").cloned().unwrap_or_default(),
        archives: settings.get("archive-dir").is_some_and(|dir| !dir.is_empty()),
        key_count: key_count(&server_info),
        memory_capacity,
        persistence: quoris_diagnostics::status::persistence_of(&server_info).to_owned(),
        view,
        join_state,
        lacks_require_join: lacks_require_join(&settings),
    })
}

/// Returns the address to record for a node: its `cluster-announce-*` settings, falling back to the
/// address at which it was contacted.
fn announced_address(
    contacted_at: &Address,
    settings: &BTreeMap<String, String>,
    uses_tls: bool,
) -> CliResult<TopologyAddress> {
    let text = |name: &str| settings.get(name).filter(|value| !value.is_empty()).cloned();
    let port = |name: &str| text(name)?.parse().ok().filter(|port| *port != 0);
    let contacted_port = |is_tls: bool| (is_tls == uses_tls).then_some(contacted_at.port);
    let plain_port = contacted_port(false).or_else(|| port("port"));
    let tls_port = contacted_port(true).or_else(|| port("tls-port"));
    let main_port = plain_port.unwrap_or(contacted_at.port);
    let bus_port = port("cluster-announce-bus-port")
        .or_else(|| port("cluster-port"))
        .or_else(|| main_port.checked_add(BUS_PORT_OFFSET))
        .ok_or_else(|| {
            CliError::aborted(format!(
                "the default bus port of {contacted_at} (client port + {BUS_PORT_OFFSET}) is out \
                 of range; set cluster-port"
            ))
        })?;
    Ok(TopologyAddress {
        host: text("cluster-announce-ip").unwrap_or_else(|| contacted_at.host.clone()),
        hostname: text("cluster-announce-hostname"),
        port: port("cluster-announce-port").or(plain_port).unwrap_or(0),
        bus_port,
        tls_port: port("cluster-announce-tls-port").or(tls_port).unwrap_or(0),
        zone: text("cluster-zone"),
    })
}

fn lacks_require_join(settings: &BTreeMap<String, String>) -> bool {
    settings.get("cluster-require-join").is_some_and(|value| value == "no")
}

/// Reads the directives that determine a node's announced address, and whether it may join.
async fn read_settings(node: &mut Connection) -> CliResult<BTreeMap<String, String>> {
    let names = [
        "archive-dir",
        "cluster-announce-ip",
        "cluster-announce-hostname",
        "port",
        "tls-port",
        "cluster-announce-port",
        "cluster-announce-tls-port",
        "cluster-announce-bus-port",
        "cluster-port",
        "cluster-zone",
        "cluster-require-join",
        "databases",
    ];
    let mut settings = BTreeMap::new();
    for name in names {
        let reply = node.call(&["CONFIG", "GET", name]).await?;
        if let Some(value) = reply.field(name).and_then(ReplyExt::text) {
            settings.insert(name.to_owned(), value);
        }
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::diagnostics::fixture::healthy_view;

    fn standalone_node(number: u8) -> NewNode {
        let address = Address::new("127.0.0.1", 7000 + u16::from(number));
        let id = NodeId::new([number; 20]);
        let mut view = healthy_view();
        view.shards.truncate(1);
        view.shards[0].members.truncate(1);
        view.shards[0].members[0].id = id.to_string();
        let announced = announced_address(&address, &BTreeMap::new(), false)
            .expect("the default bus port is in range");
        let (candidate, zone) =
            (Candidate { id, address: announced, supported_version: FIRST }, String::new());
        NewNode {
            address,
            candidate,
            zone,
            databases: "16".to_owned(),
            archives: false,
            key_count: 0,
            memory_capacity: None,
            persistence: "aof".to_owned(),
            view,
            join_state: JoinState::Standalone,
            lacks_require_join: false,
        }
    }

    /// Nodes that see each other as one cluster.
    fn clustered_nodes(numbers: &[u8]) -> Vec<NewNode> {
        let mut new_nodes: Vec<NewNode> = numbers.iter().copied().map(standalone_node).collect();
        let view = View {
            shards: new_nodes.iter().flat_map(|new_node| new_node.view.shards.clone()).collect(),
        };
        for new_node in &mut new_nodes {
            new_node.view = view.clone();
        }
        new_nodes
    }

    fn rejection_message(new_nodes: &[NewNode]) -> String {
        match classify(new_nodes) {
            Err(error) => error.to_string(),
            Ok(_) => panic!("the nodes were not rejected"),
        }
    }

    #[test]
    fn empty_nodes_and_formed_cluster_are_recognized() {
        assert!(
            matches!(classify(&[standalone_node(1), standalone_node(2)]), Ok(InitialState::Empty(nodes)) if nodes.len() == 2)
        );
        assert!(matches!(classify(&clustered_nodes(&[1, 2, 3])), Ok(InitialState::Formed(_))));
        assert!(matches!(classify(&[standalone_node(1)]), Ok(InitialState::Formed(_))));
    }

    #[test]
    fn cluster_with_different_shard_size_is_rejected() {
        let formed = || classify(&clustered_nodes(&[1, 2, 3])).expect("the nodes form one cluster");
        assert!(matches!(formed().candidates(0), Ok(None)));
        assert!(formed().candidates(2).is_err());
    }

    #[test]
    fn duplicate_nonempty_and_foreign_nodes_are_rejected() {
        assert!(
            rejection_message(&[standalone_node(1), standalone_node(1)])
                .contains("are the same node")
        );
        let mut nonempty = standalone_node(2);
        nonempty.key_count = 1;
        assert!(
            rejection_message(&[standalone_node(1), nonempty])
                .contains("127.0.0.1:7002 holds 1 key;")
        );
        let mut subset = clustered_nodes(&[1, 2, 3]);
        subset.pop();
        assert!(rejection_message(&subset).contains("already belongs to a cluster of 3 nodes"));
        let mut partial = clustered_nodes(&[1, 2]);
        partial[1] = standalone_node(2);
        assert!(
            matches!(classify(&partial), Ok(InitialState::Partial { missing, .. }) if missing.len() == 1)
        );
    }

    #[test]
    fn announced_address_overrides_contacted_address() {
        let contacted_at = Address::new("10.0.0.1", 7000);
        let address_with = |pairs: &[(&str, &str)]| {
            let settings = pairs.iter().map(|(name, value)| ((*name).into(), (*value).into()));
            announced_address(&contacted_at, &settings.collect(), false)
        };
        let plain = address_with(&[("cluster-announce-ip", ""), ("cluster-port", "0")])
            .expect("the settings are valid");
        assert_eq!((plain.host.as_str(), plain.port, plain.bus_port), ("10.0.0.1", 7000, 17000));
        let announced = address_with(&[
            ("cluster-announce-ip", "192.0.2.1"),
            ("cluster-announce-port", "1"),
            ("cluster-announce-bus-port", "2"),
            ("cluster-port", "3"),
        ]);
        let announced = announced.expect("the settings are valid");
        assert_eq!(
            (announced.host.as_str(), announced.port, announced.bus_port),
            ("192.0.2.1", 1, 2)
        );
        let high = Address::new("10.0.0.1", 60000);
        assert!(announced_address(&high, &BTreeMap::new(), false).is_err());
    }
}
