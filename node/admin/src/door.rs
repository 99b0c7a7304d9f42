//! The dashboard's JSON API. Commands run with the permissions of the logged-in user.
//!
//! | request | purpose |
//! |---|---|
//! | `POST /api/login` | takes `{"user", "password"}`, or `{}` if none is needed; returns `{"session", "user"}` |
//! | `POST /api/logout` | ends the session |
//! | `POST /api/run` | runs commands on cluster nodes; see [`RunRequest`] |
//! | `POST /api/survey` | returns the cluster status and diagnostics |
//! | `POST /api/directives` | returns the configuration reference |
//!
//! A local node is reached through an in-memory connection that carries the browser's address, so
//! the node itself enforces protected mode, passwords and ACLs. Remote nodes are reached over TCP
//! like any client would. The browser identifies nodes only by ID, never by address, so the API
//! cannot be used to reach other servers.
//!
//! The session token travels in a header that only the dashboard page can set. There are no cookies
//! or other credentials that a browser would attach to a cross-site request; [`crate::csrf`] has
//! the remaining checks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper::StatusCode;
use quoris_config::reference;
use quoris_config::table::GROUPS;
use quoris_gateway::metrics::Member;
use quoris_resp::Reply;
use quoris_survey::COMMANDS;
use quoris_survey::address::Address;
use quoris_survey::document::document;
use quoris_survey::endpoint::{Endpoint, Identity};
use quoris_survey::job::{self, STATUS};
use quoris_survey::survey::{Report, Survey};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::board::Board;
use crate::guard;
use crate::json::Json;
use crate::speak::{Command, Credentials, Route, Silence, converse};

const IDLE: Duration = Duration::from_hours(1);
/// A login beyond this limit evicts the least recently used session.
const SESSIONS_MAX: usize = 256;
/// Command timeout if the request does not specify one.
const PATIENCE_MS: u64 = 5_000;
/// Timeout for the status query, which the dashboard displays live.
const HASTE_MS: u64 = 3_000;
const PATIENCE_MS_MAX: u64 = 60_000;

/// A source of cryptographically secure random bytes.
pub(crate) type Secret = fn() -> [u8; 20];

/// Dashboard sessions and the means to reach nodes.
pub(crate) struct Door {
    board: Board,
    secret: Secret,
    sessions: Mutex<BTreeMap<String, Session>>,
    /// Limits the TCP connections to other nodes.
    outbound: Semaphore,
}

struct Session {
    credentials: Credentials,
    used: Instant,
}

/// An HTTP status and a JSON body.
pub(crate) type Answer = (StatusCode, Vec<u8>);

#[derive(Deserialize)]
struct Login {
    user: Option<String>,
    password: Option<String>,
}

/// The body of `POST /api/run`.
#[derive(Deserialize)]
pub(crate) struct Run {
    /// Target node IDs. Empty selects one local node, and `["*"]` all nodes of the cluster.
    #[serde(default)]
    nodes: Vec<String>,
    commands: Vec<Command>,
    /// Timeout per node, in milliseconds.
    #[serde(default)]
    patience_ms: Option<u64>,
}

/// One node's replies, or the reason why it gave none.
#[derive(Serialize)]
struct Told {
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(serialize_with = "as_json")]
    replies: Vec<Reply>,
}

#[expect(clippy::ptr_arg, reason = "serde passes a reference to the field")]
fn as_json<S: Serializer>(replies: &Vec<Reply>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(replies.iter().map(Json))
}

impl Door {
    pub(crate) fn new(board: Board, secret: Secret, outbound: usize) -> Self {
        Door { board, secret, sessions: Mutex::default(), outbound: Semaphore::new(outbound) }
    }

    fn sessions(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Session>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates a session if a local node accepts the credentials.
    pub(crate) async fn login(&self, body: &[u8], peer: SocketAddr, host: Option<&str>) -> Answer {
        let Ok(Login { user, password }) = serde_json::from_slice(body) else { return malformed() };
        let user = user.filter(|user| !user.is_empty());
        let credentials =
            password.map(|password| (user.unwrap_or_else(|| "default".to_owned()), password));
        if let Err(refusal) = self.check_host(host, user_name(&credentials)).await {
            return refusal;
        }
        let who = vec![vec!["ACL".to_owned(), "WHOAMI".to_owned()]];
        let me = match self.say_here(&credentials, peer, &who, PATIENCE_MS).await {
            Ok(replies) => replies[0].as_str().unwrap_or_default().to_owned(),
            Err(answer) => return answer,
        };
        let id = (self.secret)().iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let mut sessions = self.sessions();
        sessions.retain(|_, session| session.used.elapsed() < IDLE);
        if sessions.len() >= SESSIONS_MAX {
            let idlest = sessions.iter().min_by_key(|(_, session)| session.used);
            let idlest = idlest.map(|(id, _)| id.clone());
            idlest.and_then(|id| sessions.remove(&id));
        }
        sessions.insert(id.clone(), Session { credentials, used: Instant::now() });
        written(&BTreeMap::from([("session", id), ("user", me)]))
    }

    pub(crate) fn logout(&self, session: &str) -> Answer {
        self.sessions().remove(session);
        written(&())
    }

    /// The user name of a valid session.
    pub(crate) fn user_of(&self, session: &str) -> Option<String> {
        self.holder(session).map(|credentials| user_name(&credentials).to_owned())
    }

    /// The DNS rebinding check for a request that was addressed to the name `host`.
    pub(crate) async fn check_host(&self, host: Option<&str>, user: &str) -> Result<(), Answer> {
        let Some(host) = host else { return Ok(()) };
        match self.board.accepts_host(host, user).await {
            Some(true) => Ok(()),
            Some(false) => Err(problem(StatusCode::FORBIDDEN, guard::HOST_DENIED)),
            None => Err(problem(StatusCode::SERVICE_UNAVAILABLE, "This node is not responding.")),
        }
    }

    /// Returns the session's credentials and resets its idle timer. `None` if it is unknown or
    /// expired.
    fn holder(&self, session: &str) -> Option<Credentials> {
        let mut sessions = self.sessions();
        let session = sessions.get_mut(session).filter(|session| session.used.elapsed() < IDLE)?;
        session.used = Instant::now();
        Some(session.credentials.clone())
    }

    /// Handles `POST /api/run`.
    pub(crate) async fn run(
        self: &Arc<Self>,
        session: &str,
        body: &[u8],
        peer: SocketAddr,
    ) -> Answer {
        let Some(credentials) = self.holder(session) else { return over() };
        let Ok(Run { nodes, commands, patience_ms }) = serde_json::from_slice(body) else {
            return malformed();
        };
        if commands.is_empty() || commands.iter().any(Vec::is_empty) {
            return malformed();
        }
        let patience = patience_ms.unwrap_or(PATIENCE_MS).min(PATIENCE_MS_MAX);
        if nodes.is_empty() {
            return match self.say_here(&credentials, peer, &commands, patience).await {
                Ok(replies) => {
                    let id = self.board.present().into_iter().next().unwrap_or_default();
                    written(&[Told { id, error: None, replies }])
                }
                Err((StatusCode::UNAUTHORIZED, _)) => {
                    self.sessions().remove(session);
                    over()
                }
                Err(answer) => answer,
            };
        }
        let mut members = self.board.members().await;
        if nodes != ["*"] {
            members.retain(|member| nodes.contains(&member.id));
        }
        written(&self.ask(members, &credentials, peer, commands, patience).await)
    }

    /// Runs `commands` on all `members` concurrently.
    async fn ask(
        self: &Arc<Self>,
        members: Vec<Member>,
        credentials: &Credentials,
        peer: SocketAddr,
        commands: Vec<Command>,
        patience_ms: u64,
    ) -> Vec<Told> {
        let commands = Arc::new(commands);
        let mut asked = JoinSet::new();
        for member in members {
            let (door, credentials) = (Arc::clone(self), credentials.clone());
            let commands = Arc::clone(&commands);
            asked.spawn(async move {
                let said = door.say_to(&member, &credentials, peer, &commands, patience_ms).await;
                let (replies, error) = match said {
                    Ok(replies) => (replies, None),
                    Err(error) => (Vec::new(), Some(error)),
                };
                Told { id: member.id, error, replies }
            });
        }
        asked.join_all().await
    }

    /// Returns the cluster status in the format of `cluster-cli status --json`, plus the `INFO`
    /// fields of every node that responds.
    pub(crate) async fn survey(self: &Arc<Self>, session: &str, peer: SocketAddr) -> Answer {
        let Some(credentials) = self.holder(session) else { return over() };
        let members = self.board.members().await;
        let words = |command: &[&str]| command.iter().map(|word| (*word).to_owned()).collect();
        let mut commands: Vec<Command> = COMMANDS.iter().map(|command| words(command)).collect();
        commands.push(words(&STATUS));
        let asked = Instant::now();
        let told = self.ask(members.clone(), &credentials, peer, commands, HASTE_MS).await;
        let here = self.board.present();
        let is_out = |text: &str| text.starts_with("WRONGPASS") || text.starts_with("NOAUTH");
        let is_over = |it: &Told| here.contains(&it.id) && it.error.as_deref().is_some_and(is_out);
        if told.iter().any(is_over) {
            self.sessions().remove(session);
            return over();
        }
        let (mut reports, mut jobs) = (BTreeMap::new(), Vec::new());
        for mut it in told {
            let moves = it.replies.pop().and_then(|reply| job::read(&reply).ok());
            jobs = moves.filter(|moves| moves.len() > jobs.len()).unwrap_or(jobs);
            let member = members.iter().find(|member| member.id == it.id);
            let report = match it.error {
                Some(error) => Err(error),
                None => report(&it.replies, member, asked),
            };
            reports.insert(it.id, report);
        }
        let first = here.iter().chain(reports.keys()).find(|id| {
            reports.get(*id).is_some_and(|report: &Result<Report, String>| report.is_ok())
        });
        let Some(first) = first.cloned() else {
            let error = reports.into_values().find_map(Result::err);
            let text = error.unwrap_or_else(|| "No node is running in this process.".to_owned());
            return problem(StatusCode::SERVICE_UNAVAILABLE, &text);
        };
        let survey = Survey::of(&first, reports);
        let mut document = document(&survey, &jobs);
        let info = survey.reports().map(|report| (&report.id, &report.general));
        document["info"] = info.map(|(id, info)| (id.clone(), json!(info))).collect();
        document["here"] = json!(first);
        written(&document)
    }

    /// Runs `commands` on the first local node that accepts a connection.
    async fn say_here(
        &self,
        credentials: &Credentials,
        peer: SocketAddr,
        commands: &[Command],
        patience_ms: u64,
    ) -> Result<Vec<Reply>, Answer> {
        let stream = self.board.present().iter().find_map(|id| self.board.connect(id, peer));
        let Some(stream) = stream else {
            return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "No node is running in this process."));
        };
        let said = converse(Route::Local(stream), credentials, commands);
        match timeout(Duration::from_millis(patience_ms), said).await {
            Ok(Ok(replies)) => Ok(replies),
            Ok(Err(Silence::Refused(text))) if text.starts_with("DENIED") => {
                Err(problem(StatusCode::FORBIDDEN, &text))
            }
            Ok(Err(Silence::Refused(text))) => Err(problem(StatusCode::UNAUTHORIZED, &text)),
            Ok(Err(Silence::Broken(error))) => {
                Err(problem(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()))
            }
            Err(_) => Err(problem(StatusCode::SERVICE_UNAVAILABLE, "This node is not responding.")),
        }
    }

    /// Runs `commands` on one member. The error is a message for the dashboard.
    async fn say_to(
        &self,
        member: &Member,
        credentials: &Credentials,
        peer: SocketAddr,
        commands: &[Command],
        patience_ms: u64,
    ) -> Result<Vec<Reply>, String> {
        let patience = Duration::from_millis(patience_ms);
        let said = if let Some(stream) = self.board.connect(&member.id, peer) {
            timeout(patience, converse(Route::Local(stream), credentials, commands)).await
        } else {
            let address = member.address.as_deref();
            let address =
                address.ok_or("the node only accepts TLS clients; open its own dashboard")?;
            let permit = timeout(patience, self.outbound.acquire()).await;
            let _permit = permit.map_err(|_| "too many concurrent dashboard requests")?;
            let Member { id, cluster, shard, .. } = member.clone();
            let member = Endpoint::member(address.parse()?, Identity { cluster, shard, node: id });
            timeout(patience, converse(Route::Remote(&member), credentials, commands)).await
        };
        match said {
            Ok(Ok(replies)) => Ok(replies),
            Ok(Err(Silence::Refused(text))) => Err(text),
            Ok(Err(Silence::Broken(error))) => Err(format!("the connection failed: {error}")),
            Err(_) => Err("the node is not responding".to_owned()),
        }
    }

    /// Returns every directive with its reference documentation.
    pub(crate) fn directives(&self, session: &str) -> Answer {
        if self.holder(session).is_none() {
            return over();
        }
        let of_group = |group: &quoris_config::table::Group| {
            let directives = group.directives.iter();
            let told = directives
                .map(|it| (it.name, reference::cells(it), it.is_nodes_own))
                .collect::<Vec<_>>();
            (group.title, told)
        };
        written(&GROUPS.iter().map(of_group).collect::<Vec<_>>())
    }
}

/// Parses one node's replies to the status commands.
fn report(replies: &[Reply], member: Option<&Member>, asked: Instant) -> Result<Report, String> {
    let address = member.and_then(|member| member.address.as_deref()?.parse().ok());
    let address = address.unwrap_or_else(|| Address::new("127.0.0.1", 0));
    let report = Report::read(replies, &address, false, asked);
    report.map_err(|unreadable| unreadable.to_string())
}

fn user_name(credentials: &Credentials) -> &str {
    credentials.as_ref().map_or("default", |(user, _)| user)
}

fn written(value: &(impl Serialize + ?Sized)) -> Answer {
    (StatusCode::OK, serde_json::to_vec(value).expect("the value serializes to JSON"))
}

pub(crate) fn problem(status: StatusCode, text: &str) -> Answer {
    let body = BTreeMap::from([("error", text)]);
    (status, serde_json::to_vec(&body).expect("a string map serializes to JSON"))
}

fn malformed() -> Answer {
    problem(StatusCode::BAD_REQUEST, "malformed request")
}

fn over() -> Answer {
    problem(StatusCode::UNAUTHORIZED, "the session has expired")
}
