//! Registry of the nodes in this process, and the channel through which other threads query them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quoris_commands::Server;
use quoris_commands::admin::{DiskHealth, Member, Peers, Sample, Unfit};
use quoris_diagnostics::health::{Exclusions, NotReady, readiness};
use quoris_gateway::{AdminTls, ListenerKind, RelayedPeer};
use serde_json::{Value, json};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

/// Timeout for a query. A node answers between two iterations of its event loop.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a query that is waiting checks whether its node is busy.
const BUSY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Shorter timeout for a query that another node can answer instead.
const FALLBACK_TIMEOUT: Duration = Duration::from_millis(500);

/// Buffer size of an in-memory client connection, per direction.
const STREAM_BYTES: usize = 64 << 10;

/// Capacity of a node's queue. Far above the number of admin connections, so that a flood of
/// requests does not fill the queue of a healthy node and fail its readiness probe.
const QUERIES_MAX: usize = 4096;

/// Runs on the thread of a node.
type NodeQuery = Box<dyn FnOnce(&Rc<Server>) + Send>;

/// The origin and credentials of an HTTP request.
#[derive(Clone, Debug)]
pub(crate) struct Requester {
    pub(crate) peer: RelayedPeer,
    /// The DNS name that the request was addressed to, if any.
    pub(crate) host: Option<String>,
    /// User name and password, if the request has any.
    pub(crate) credentials: Option<(String, String)>,
}

/// Why a node rejects a request for its metrics or ports.
pub(crate) enum Denied {
    Credentials,
    Host,
}

impl Requester {
    fn authorize(&self, server: &Server) -> Result<(), Denied> {
        let credentials = self.credentials.as_ref().map(|(user, pass)| (&**user, &**pass));
        if !server.may_read_info(self.peer, credentials) {
            return Err(Denied::Credentials);
        }
        let user = credentials.map_or("default", |(user, _)| user);
        match &self.host {
            Some(host) if !server.accepts_host(host, user) => Err(Denied::Host),
            _ => Ok(()),
        }
    }
}

/// A node's decision about a request to the API.
pub(crate) enum Admission {
    /// With the memory that all requests and responses may use together.
    Admitted {
        budget_bytes: usize,
    },
    Denied(String),
}

/// The result of querying a node from another thread.
pub(crate) enum NodeStatus<T> {
    Responded(T),
    /// The node is starting or has stopped.
    NotRunning,
    /// The node thread is busy or hung.
    Unresponsive,
}

/// The nodes of a process, indexed by port. Cheap to clone.
#[derive(Clone, Default)]
pub struct NodeRegistry(Arc<Mutex<Nodes>>);

/// The nodes by port; `None` while the node is not running.
type Nodes = BTreeMap<u16, Option<RunningNode>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Probe {
    Replica(Exclusions),
    Gateway,
}

type Verdict = Result<(), NotReady>;

#[derive(Clone)]
struct RunningNode {
    /// 40 hex digits.
    id: String,
    port: u16,
    tls_port: u16,
    queries: mpsc::Sender<NodeQuery>,
    disk: DiskHealth,
    peers: Peers,
    /// The latest answer to each probe.
    verdicts: Arc<Mutex<BTreeMap<Probe, Verdict>>>,
    tls: watch::Receiver<Option<AdminTls>>,
}

impl RunningNode {
    fn verdicts(&self) -> std::sync::MutexGuard<'_, BTreeMap<Probe, Verdict>> {
        self.verdicts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Answers for a busy node, which stays as ready as it was. All replicas are busy with a slow
    /// write, so a load balancer would otherwise drop every client.
    fn verdict_while_busy(&self, probe: Probe) -> Option<Verdict> {
        let pause = self.peers.liveness().own_pause()?;
        let previous = self.verdicts().get(&probe).cloned();
        let previous = previous.filter(|_| pause.duration() < self.peers.timing().entry_timeout());
        let (work, seconds) = (&pause.description, pause.duration().as_secs());
        let reason = format!("has been busy with {work} for {seconds} s");
        Some(previous.unwrap_or(Err(NotReady::Reported(reason))))
    }

    /// Queues `query` for the node's thread. Returns `None` if the queue is full or closed.
    fn ask<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Rc<Server>) -> T + Send + 'static,
    ) -> Option<oneshot::Receiver<T>> {
        let (response_tx, response_rx) = oneshot::channel();
        let respond: NodeQuery = Box::new(move |server| {
            // The requester may have timed out.
            if !response_tx.is_closed() {
                let _ = response_tx.send(query(server));
            }
        });
        self.queries.try_send(respond).ok().map(|()| response_rx)
    }
}

/// A node's entry in the [`NodeRegistry`]. Dropping it marks the node as not running.
pub struct Registration {
    registry: NodeRegistry,
    port: u16,
    queries: mpsc::Receiver<NodeQuery>,
}

impl NodeRegistry {
    /// Creates a registry for the nodes on `ports`, none of which is running yet.
    pub fn new(ports: impl IntoIterator<Item = u16>) -> Self {
        let registry = Self::default();
        registry.nodes().extend(ports.into_iter().map(|port| (port, None)));
        registry
    }

    fn nodes(&self) -> std::sync::MutexGuard<'_, Nodes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the node on `port` as running.
    pub fn register(&self, port: u16, server: &Server) -> Registration {
        let id = server.identity.node_id.clone();
        let disk = server.gateway.cluster.fitness.disk().clone();
        let tls = server.gateway.tls.watch_admin();
        let (sender, queries) = mpsc::channel(QUERIES_MAX);
        let ports = server.gateway.ports.get();
        let node = RunningNode {
            id,
            port: ports.plain,
            tls_port: ports.tls,
            queries: sender,
            disk,
            peers: server.gateway.cluster.peers.clone(),
            verdicts: Arc::default(),
            tls,
        };
        self.nodes().insert(port, Some(node));
        Registration { registry: self.clone(), port, queries }
    }

    /// Returns a failed probe for each node whose disk is hung, without waiting for a node thread,
    /// which the disk may be blocking.
    pub(crate) fn hung_disks(&self) -> Vec<(u16, NodeStatus<Result<(), NotReady>>)> {
        let nodes = self.nodes();
        let hung =
            nodes.iter().filter(|(_, node)| node.as_ref().is_some_and(|it| it.disk.is_hung()));
        let reason = || NotReady::Reported(Unfit::DiskHung.to_string());
        hung.map(|(port, _)| (*port, NodeStatus::Responded(Err(reason())))).collect()
    }

    /// The current certificate of the first running node that has one.
    pub(crate) fn tls(&self) -> Option<AdminTls> {
        self.nodes().values().flatten().find_map(|node| node.tls.borrow().clone())
    }

    pub(crate) fn running_ids(&self) -> Vec<String> {
        self.nodes().values().flatten().map(|node| node.id.clone()).collect()
    }

    /// Lists the running nodes with their cluster ports, which are 0 if disabled.
    pub(crate) fn discovery(&self) -> Value {
        let describe =
            |it: &RunningNode| json!({"id": it.id, "port": it.port, "tls_port": it.tls_port});
        self.nodes().values().flatten().map(describe).collect()
    }

    /// Decides whether `requester` may read what `INFO` shows. Returns `None` if no node responds.
    pub(crate) async fn authorize(&self, requester: Requester) -> Option<Result<(), Denied>> {
        self.query_any(move |server| requester.authorize(server)).await
    }

    /// Returns the cluster's members according to a local node.
    pub(crate) async fn members(&self) -> Vec<Member> {
        self.query_any(|server| server.members()).await.unwrap_or_default()
    }

    /// Calls [`Server::accepts_host`]. Returns `None` if no node responds.
    pub(crate) async fn accepts_host(&self, host: &str, user: &str) -> Option<bool> {
        let (host, user) = (host.to_owned(), user.to_owned());
        self.query_any(move |server| server.accepts_host(&host, &user)).await
    }

    /// Decides whether `peer` may use the API. Returns `None` if no node responds.
    pub(crate) async fn admit(&self, peer: RelayedPeer) -> Option<Admission> {
        self.query_any(move |server| match server.gateway.admit_relayed(peer) {
            Ok(()) => {
                Admission::Admitted { budget_bytes: server.gateway.clients.admin_budget_bytes() }
            }
            Err(error) => Admission::Denied(error.as_str().to_owned()),
        })
        .await
    }

    /// Returns the answer of the first node that responds in time.
    async fn query_any<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Rc<Server>) -> T + Clone + Send + 'static,
    ) -> Option<T> {
        let nodes: Vec<_> = self.nodes().values().flatten().cloned().collect();
        for (index, node) in nodes.iter().enumerate() {
            let limit = if index + 1 < nodes.len() { FALLBACK_TIMEOUT } else { QUERY_TIMEOUT };
            if let Some(response_rx) = node.ask(query.clone())
                && let Ok(Ok(response)) = timeout(limit, response_rx).await
            {
                return Some(response);
            }
        }
        None
    }

    /// Opens an in-memory connection to a local node on behalf of a client at `peer`. Returns
    /// `None` if the node is not running or its queue is full.
    pub(crate) fn connect(
        &self,
        id: &str,
        peer: RelayedPeer,
        kind: ListenerKind,
    ) -> Option<DuplexStream> {
        let node = self.nodes().values().flatten().find(|node| node.id == id).cloned()?;
        let (client_end, stream) = duplex(STREAM_BYTES);
        let serve: NodeQuery =
            Box::new(move |server| server.gateway.serve_in_memory(stream, peer, kind));
        node.queries.try_send(serve).ok().map(|()| client_end)
    }

    /// Returns the metrics of every node, or an error for each node that denies the requester
    /// access. Without a requester, authorization is skipped.
    pub(crate) async fn metrics(
        &self,
        requester: Option<&Requester>,
    ) -> Vec<(u16, NodeStatus<Result<Vec<Sample>, Denied>>)> {
        let requester = requester.cloned();
        let query = move |server: &Rc<Server>| {
            requester.map_or(Ok(()), |it| it.authorize(server)).map(|()| server.metrics())
        };
        self.query_all(query, |_| None).await
    }

    /// Returns the [`readiness`] of every node.
    pub(crate) async fn readiness(
        &self,
        exclude: Exclusions,
    ) -> Vec<(u16, NodeStatus<Result<(), NotReady>>)> {
        self.probe(Probe::Replica(exclude), move |server| {
            readiness(&server.identity.node_id, &server.health(), exclude)
        })
        .await
    }

    /// Returns for every node whether its standalone port is ready, or why not.
    pub(crate) async fn standalone_readiness(
        &self,
    ) -> Vec<(u16, NodeStatus<Result<(), NotReady>>)> {
        let not_ready = |reason: Unfit| match reason {
            Unfit::NotJoined => NotReady::NotJoined,
            _ => NotReady::Reported(reason.to_string()),
        };
        self.probe(Probe::Gateway, move |server| {
            server.gateway.standalone_readiness().map_err(not_ready)
        })
        .await
    }

    async fn probe(
        &self,
        probe: Probe,
        check: impl FnOnce(&Rc<Server>) -> Result<(), NotReady> + Clone + Send + 'static,
    ) -> Vec<(u16, NodeStatus<Result<(), NotReady>>)> {
        let query = move |server: &Rc<Server>| {
            let membership = &server.gateway.cluster.membership;
            let is_removed = membership.is_removed() && !membership.is_fenced();
            if is_removed { Err(NotReady::Removed) } else { check(server) }
        };
        let statuses = self.query_all(query, |node| node.verdict_while_busy(probe)).await;
        let nodes = self.nodes();
        for (port, status) in &statuses {
            if let (Some(Some(node)), NodeStatus::Responded(verdict)) = (nodes.get(port), status)
                && node.peers.liveness().own_pause().is_none()
            {
                node.verdicts().insert(probe, verdict.clone());
            }
        }
        statuses
    }

    /// `substitute` may answer for a node that has not responded yet.
    async fn query_all<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Rc<Server>) -> T + Clone + Send + 'static,
        substitute: impl Fn(&RunningNode) -> Option<T>,
    ) -> Vec<(u16, NodeStatus<T>)> {
        let nodes: Vec<_> = self.nodes().iter().map(|(port, node)| (*port, node.clone())).collect();
        // Send all queries before awaiting the first response.
        // The queries for a busy node would fill its queue.
        let ask = |node: RunningNode| match substitute(&node) {
            Some(response) => (Err(NodeStatus::Responded(response)), node),
            None => (node.ask(query.clone()).ok_or(NodeStatus::Unresponsive), node),
        };
        let sent: Vec<_> = nodes.into_iter().map(|(port, node)| (port, node.map(ask))).collect();
        let mut statuses = Vec::new();
        for (port, sent) in sent {
            let status = match sent {
                None => NodeStatus::NotRunning,
                Some((Err(status), _)) => status,
                Some((Ok(mut response_rx), node)) => {
                    let response = async {
                        loop {
                            if let Ok(response) =
                                timeout(BUSY_CHECK_INTERVAL, &mut response_rx).await
                            {
                                return response
                                    .map_or(NodeStatus::NotRunning, NodeStatus::Responded);
                            }
                            if let Some(response) = substitute(&node) {
                                return NodeStatus::Responded(response);
                            }
                        }
                    };
                    timeout(QUERY_TIMEOUT, response).await.unwrap_or(NodeStatus::Unresponsive)
                }
            };
            statuses.push((port, status));
        }
        statuses
    }
}

impl Registration {
    /// Serves queries until dropped. Must run on the node thread.
    pub async fn serve_queries(mut self, server: Rc<Server>) {
        while let Some(query) = self.queries.recv().await {
            query(&server);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.nodes().insert(self.port, None);
    }
}
