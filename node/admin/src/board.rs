//! Registry of the nodes in this process, and the channel through which other threads query them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quoris_gateway::Gateway;
use quoris_gateway::metrics::{Member, Sample};
use quoris_survey::health::readiness;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// Timeout for a query. A node answers between two iterations of its event loop.
const PATIENCE: Duration = Duration::from_secs(5);

/// Shorter timeout for a query that another node can answer instead.
const HASTE: Duration = Duration::from_millis(500);

/// Buffer size of an in-memory client connection, per direction.
const STREAM_BYTES: usize = 64 << 10;

/// Capacity of a node's queue. Far above the number of admin connections, so that a flood of requests
/// does not fill the queue of a healthy node and fail its readiness probe.
const QUESTIONS_MAX: usize = 4096;

/// A request to a node thread.
enum Question {
    Metrics {
        /// `None` for requests from the process itself, which need no authorization.
        by: Option<Asker>,
        answer: oneshot::Sender<Result<Vec<Sample>, Denied>>,
    },
    AcceptsHost {
        host: String,
        user: String,
        answer: oneshot::Sender<bool>,
    },
    Readiness {
        with_topology: bool,
        answer: oneshot::Sender<Result<(), String>>,
    },
    Members {
        answer: oneshot::Sender<Vec<Member>>,
    },
    /// Serve `stream` as a client connection from `peer`.
    Client {
        stream: DuplexStream,
        peer: SocketAddr,
    },
}

/// The origin and credentials of an HTTP request.
#[derive(Clone, Debug)]
pub(crate) struct Asker {
    pub(crate) peer: IpAddr,
    /// The DNS name that the request was addressed to, if any.
    pub(crate) host: Option<String>,
    /// User name and password, if the request has any.
    pub(crate) credentials: Option<(String, String)>,
}

/// Why a node rejects a metrics request.
pub(crate) enum Denied {
    Credentials,
    Host,
}

impl Asker {
    fn authorize(&self, gateway: &Gateway) -> Result<(), Denied> {
        let credentials = self.credentials.as_ref().map(|(user, pass)| (&**user, &**pass));
        if !gateway.may_watch(self.peer, credentials) {
            return Err(Denied::Credentials);
        }
        let user = credentials.map_or("default", |(user, _)| user);
        match &self.host {
            Some(host) if !gateway.accepts_host(host, user) => Err(Denied::Host),
            _ => Ok(()),
        }
    }
}

/// The result of querying a node from another thread.
pub(crate) enum Told<T> {
    Answer(T),
    /// The node is starting or has stopped.
    Absent,
    /// The node thread is busy or hung.
    Silent,
}

/// The nodes of a process, indexed by port. Cheap to clone.
#[derive(Clone, Default)]
pub struct Board(Arc<Mutex<Nodes>>);

type Nodes = BTreeMap<u16, Option<Present>>;

#[derive(Clone)]
struct Present {
    /// 40 hex digits.
    id: String,
    questions: mpsc::Sender<Question>,
}

/// A node's entry in the [`NodeRegistry`]. Dropping it marks the node as not running.
pub struct Seat {
    board: Board,
    port: u16,
    questions: mpsc::Receiver<Question>,
}

impl Board {
    /// Creates a registry for the nodes on `ports`, none of which is running yet.
    pub fn new(ports: impl IntoIterator<Item = u16>) -> Self {
        let board = Self::default();
        board.nodes().extend(ports.into_iter().map(|port| (port, None)));
        board
    }

    fn nodes(&self) -> std::sync::MutexGuard<'_, Nodes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the node on `port` as running under the node ID `id`.
    pub fn join(&self, port: u16, id: String) -> Seat {
        let (sender, questions) = mpsc::channel(QUESTIONS_MAX);
        self.nodes().insert(port, Some(Present { id, questions: sender }));
        Seat { board: self.clone(), port, questions }
    }

    pub(crate) fn present(&self) -> Vec<String> {
        self.nodes().values().flatten().map(|node| node.id.clone()).collect()
    }

    /// Returns the cluster's members according to the first local node that responds in time.
    pub(crate) async fn members(&self) -> Vec<Member> {
        let nodes: Vec<_> = self.nodes().values().flatten().cloned().collect();
        for node in nodes {
            let (answer, answered) = oneshot::channel();
            if node.questions.try_send(Question::Members { answer }).is_ok()
                && let Ok(Ok(members)) = timeout(HASTE, answered).await
            {
                return members;
            }
        }
        Vec::new()
    }

    /// Calls [`Gateway::accepts_host`] on the first running node. Returns `None` if it does not
    /// respond.
    pub(crate) async fn accepts_host(&self, host: &str, user: &str) -> Option<bool> {
        let node = self.nodes().values().flatten().next().cloned()?;
        let (answer, answered) = oneshot::channel();
        let question = Question::AcceptsHost { host: host.into(), user: user.into(), answer };
        node.questions.try_send(question).ok()?;
        timeout(PATIENCE, answered).await.ok()?.ok()
    }

    /// Opens an in-memory connection to a local node on behalf of a client at `peer`. Returns
    /// `None` if the node is not running or its queue is full.
    pub(crate) fn connect(&self, id: &str, peer: SocketAddr) -> Option<DuplexStream> {
        let node = self.nodes().values().flatten().find(|node| node.id == id).cloned()?;
        let (ours, stream) = duplex(STREAM_BYTES);
        node.questions.try_send(Question::Client { stream, peer }).ok().map(|()| ours)
    }

    /// Returns the metrics of every node, or an error for each node that denies the requester
    /// access. Without a requester, authorization is skipped.
    pub(crate) async fn metrics(
        &self,
        by: Option<&Asker>,
    ) -> Vec<(u16, Told<Result<Vec<Sample>, Denied>>)> {
        self.ask(|answer| Question::Metrics { by: by.cloned(), answer }).await
    }

    /// Returns the [`readiness`] of every node.
    pub(crate) async fn readiness(
        &self,
        with_topology: bool,
    ) -> Vec<(u16, Told<Result<(), String>>)> {
        self.ask(|answer| Question::Readiness { with_topology, answer }).await
    }

    async fn ask<T>(
        &self,
        question: impl Fn(oneshot::Sender<T>) -> Question,
    ) -> Vec<(u16, Told<T>)> {
        let nodes: Vec<_> = self.nodes().iter().map(|(port, node)| (*port, node.clone())).collect();
        // Send all queries before awaiting the first response.
        let asked = nodes.into_iter().map(|(port, node)| {
            let (answer, answered) = oneshot::channel();
            let is_asked = node.map(|node| node.questions.try_send(question(answer)).is_ok());
            (port, is_asked, answered)
        });
        let asked: Vec<_> = asked.collect();
        let mut told = Vec::new();
        for (port, is_asked, answered) in asked {
            let said = match is_asked {
                None => Told::Absent,
                Some(false) => Told::Silent,
                Some(true) => match timeout(PATIENCE, answered).await {
                    Ok(Ok(answer)) => Told::Answer(answer),
                    Ok(Err(_)) => Told::Absent,
                    Err(_) => Told::Silent,
                },
            };
            told.push((port, said));
        }
        told
    }
}

impl Seat {
    /// Serves queries until dropped. Must run on the node thread.
    pub async fn answer_for(mut self, gateway: Rc<Gateway>) {
        while let Some(question) = self.questions.recv().await {
            // The requester may have timed out, so send errors are ignored.
            match question {
                Question::Metrics { by, answer } => {
                    if !answer.is_closed() {
                        let authorized = by.map_or(Ok(()), |by| by.authorize(&gateway));
                        let _ = answer.send(authorized.map(|()| gateway.metrics()));
                    }
                }
                Question::AcceptsHost { host, user, answer } => {
                    let _ = answer.send(gateway.accepts_host(&host, &user));
                }
                Question::Readiness { with_topology, answer } => {
                    let id = &gateway.identity.node;
                    let _ = answer.send(readiness(id, &gateway.health(), with_topology));
                }
                Question::Members { answer } => {
                    let _ = answer.send(gateway.members());
                }
                Question::Client { stream, peer } => gateway.admit(stream, peer),
            }
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.board.nodes().insert(self.port, None);
    }
}
