//! The nodes of the process, and how they are asked.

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

/// How long a node may take to answer. It does between two turns of its loop.
const PATIENCE: Duration = Duration::from_secs(5);

/// How long one may take where another can answer as well.
const HASTE: Duration = Duration::from_millis(500);

/// What may be on its way between a node and a client that speaks to it through here.
const STREAM_BYTES: usize = 64 << 10;

/// Capacity of a node's queue. Far above the number of admin connections, so that a flood of requests
/// does not fill the queue of a healthy node and fail its readiness probe.
const QUESTIONS_MAX: usize = 4096;

/// What a node is asked.
enum Question {
    Metrics {
        /// None for the process itself.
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
    /// Somebody at `peer` wants to speak to it as a client.
    Client {
        stream: DuplexStream,
        peer: SocketAddr,
    },
}

/// Who wants to know.
#[derive(Clone, Debug)]
pub(crate) struct Asker {
    pub(crate) peer: IpAddr,
    /// The DNS name that the request was addressed to, if any.
    pub(crate) host: Option<String>,
    /// Name and password, if any were given.
    pub(crate) credentials: Option<(String, String)>,
}

/// Why a node withholds its metrics.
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

/// What is known of a node from outside its thread.
pub(crate) enum Told<T> {
    Answer(T),
    /// It is being started, or has stopped.
    Absent,
    /// Its thread is busy, or hangs.
    Silent,
}

/// Where the nodes of a process can be found, by their ports. Cheap to clone.
#[derive(Clone, Default)]
pub struct Board(Arc<Mutex<Nodes>>);

type Nodes = BTreeMap<u16, Option<Present>>;

/// A node that runs.
#[derive(Clone)]
struct Present {
    /// 40 hex digits.
    id: String,
    questions: mpsc::Sender<Question>,
}

/// A node's place on the board, which it gives up when this is dropped.
pub struct Seat {
    board: Board,
    port: u16,
    questions: mpsc::Receiver<Question>,
}

impl Board {
    /// One for nodes on these ports, none of which runs yet.
    pub fn new(ports: impl IntoIterator<Item = u16>) -> Self {
        let board = Self::default();
        board.nodes().extend(ports.into_iter().map(|port| (port, None)));
        board
    }

    fn nodes(&self) -> std::sync::MutexGuard<'_, Nodes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The node on this port, of this id, answers from now on.
    pub fn join(&self, port: u16, id: String) -> Seat {
        let (sender, questions) = mpsc::channel(QUESTIONS_MAX);
        self.nodes().insert(port, Some(Present { id, questions: sender }));
        Seat { board: self.clone(), port, questions }
    }

    /// The ids of the nodes that run.
    pub(crate) fn present(&self) -> Vec<String> {
        self.nodes().values().flatten().map(|node| node.id.clone()).collect()
    }

    /// The nodes of the cluster, as the first of these that answers soon knows them.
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

    /// [`Gateway::accepts_host`] on the first running node; `None` if that does not answer.
    pub(crate) async fn accepts_host(&self, host: &str, user: &str) -> Option<bool> {
        let node = self.nodes().values().flatten().next().cloned()?;
        let (answer, answered) = oneshot::channel();
        let question = Question::AcceptsHost { host: host.into(), user: user.into(), answer };
        node.questions.try_send(question).ok()?;
        timeout(PATIENCE, answered).await.ok()?.ok()
    }

    /// A connection to a node of this process, for a client at `peer`. None if it does not run or has
    /// too much to do.
    pub(crate) fn connect(&self, id: &str, peer: SocketAddr) -> Option<DuplexStream> {
        let node = self.nodes().values().flatten().find(|node| node.id == id).cloned()?;
        let (ours, stream) = duplex(STREAM_BYTES);
        node.questions.try_send(Question::Client { stream, peer }).ok().map(|()| ours)
    }

    /// The metrics of every node; an error in place of those of a node that says that this asker may
    /// not see them. Nobody in particular is the process itself.
    pub(crate) async fn metrics(
        &self,
        by: Option<&Asker>,
    ) -> Vec<(u16, Told<Result<Vec<Sample>, Denied>>)> {
        self.ask(|answer| Question::Metrics { by: by.cloned(), answer }).await
    }

    /// The [`readiness`] of every node.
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
        // All are asked before the first is listened to.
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
    /// Answers for a node, on its thread, for as long as it runs.
    pub async fn answer_for(mut self, gateway: Rc<Gateway>) {
        while let Some(question) = self.questions.recv().await {
            // Who has asked may have lost patience.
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
