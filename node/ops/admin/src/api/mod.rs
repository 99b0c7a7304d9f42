//! The dashboard's JSON API. Commands run with the permissions of the logged-in user.
//!
//! | request | purpose | module |
//! |---|---|---|
//! | `POST /api/login`, `/api/logout` | start and end a session | [`sessions`] |
//! | `POST /api/run` | runs commands as on the standalone port, or on single nodes | [`run`] |
//! | `POST /api/console` | runs a line as redis-cli does | [`console`] |
//! | `POST /api/status` | returns the cluster status and diagnostics | [`status`] |
//! | `POST /api/operate` | moves leadership as `cluster-cli` does | [`operate`] |
//! | `POST /api/directives` | returns the configuration reference | [`directives`] |
//!
//! A node admits each request, by the browser's address and certificate. A local node is then reached
//! through an in-memory connection, so the node itself enforces passwords and ACLs. Remote nodes are
//! reached over TCP like any client would. The browser identifies nodes only by ID, never by address,
//! so the API cannot be used to reach other servers.
//!
//! The session token travels in a header that only the dashboard page can set. There are no cookies
//! or other credentials that a browser would attach to a cross-site request; [`crate::csrf`] has
//! the remaining checks.

mod access;
mod connection_state;
mod console;
mod directives;
mod error;
mod json;
mod node_connection;
mod operate;
mod run;
mod sessions;
mod status;
mod terminal;
#[cfg(test)]
mod typescript;

use std::sync::Arc;

use hyper::StatusCode;
use quoris_gateway::RelayedPeer;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use self::access::Access;
pub(crate) use self::error::ApiError;
use self::node_connection::{Credentials, user_name};
pub(crate) use self::sessions::TokenSource;
use self::sessions::{Login, Session, SessionDocument, Sessions};
use crate::csrf;
use crate::memory::{Reservation, Usage, to_json};
use crate::node_registry::{Admission, NodeRegistry};

/// An upper bound on the memory of a parsed value of a request, without its text.
const VALUE_BYTES: usize = 256;

/// Dashboard sessions and the means to reach nodes.
pub(crate) struct Api {
    registry: NodeRegistry,
    sessions: Sessions,
    /// Limits the TCP connections to other nodes.
    outbound_permits: Arc<Semaphore>,
    memory: Usage,
}

/// An admitted request.
pub(crate) struct Caller {
    peer: RelayedPeer,
    pub(crate) reservation: Arc<Reservation>,
}

/// The parts of an HTTP request that the API uses.
pub(crate) struct ApiRequest<'a> {
    pub(crate) path: &'a str,
    /// The session token, or an empty string.
    pub(crate) token: &'a str,
    /// The DNS name that the request was addressed to, if any.
    pub(crate) host: Option<&'a str>,
    pub(crate) body: &'a [u8],
}

/// A JSON body, or an error.
pub(crate) type ApiResult = Result<Vec<u8>, ApiError>;

impl Api {
    pub(crate) fn new(
        registry: NodeRegistry,
        token_source: TokenSource,
        outbound_max: usize,
    ) -> Self {
        Api {
            registry,
            sessions: Sessions::new(token_source),
            outbound_permits: Arc::new(Semaphore::new(outbound_max)),
            memory: Usage::default(),
        }
    }

    /// Ends idle sessions, until it is dropped.
    pub(crate) async fn expire_sessions(&self) {
        self.sessions.expire().await;
    }

    /// Admits a request only if its connection is as secure as the client ports require.
    pub(crate) async fn admit(&self, peer: RelayedPeer) -> Result<Caller, ApiError> {
        match self.registry.admit(peer).await {
            Some(Admission::Admitted { budget_bytes }) => {
                Ok(Caller { peer, reservation: self.memory.reservation(budget_bytes) })
            }
            Some(Admission::Denied(text)) => Err(ApiError::new(StatusCode::FORBIDDEN, text)),
            None => Err(ApiError::unavailable("This node is not running, or not responding.")),
        }
    }

    /// The user name of a valid session.
    pub(crate) fn user_of(&self, token: &str) -> Option<String> {
        self.sessions.get(token).map(|session| user_name(&session.credentials).to_owned())
    }

    /// The DNS rebinding check for a request that was addressed to the name `host`.
    pub(crate) async fn check_host(&self, host: Option<&str>, user: &str) -> Result<(), ApiError> {
        let Some(host) = host else { return Ok(()) };
        match self.registry.accepts_host(host, user).await {
            Some(true) => Ok(()),
            Some(false) => Err(ApiError::new(StatusCode::FORBIDDEN, csrf::HOST_DENIED)),
            None => Err(ApiError::unavailable("This node is not responding.")),
        }
    }

    pub(crate) async fn handle(&self, request: &ApiRequest<'_>, caller: &Caller) -> ApiResult {
        match request.path {
            "/api/login" => return self.login(request, caller).await,
            "/api/logout" => {
                self.sessions.remove(request.token);
                return Ok(to_json(&(), &caller.reservation)?);
            }
            _ => {}
        }
        let session = self.sessions.get(request.token).ok_or_else(ApiError::session_expired)?;
        match self.handle_in_session(request, &session, caller).await {
            // The user's password has changed.
            Err(error) if error.status == StatusCode::UNAUTHORIZED => {
                self.sessions.remove(request.token);
                Err(ApiError::session_expired())
            }
            result => result,
        }
    }

    async fn handle_in_session(
        &self,
        request: &ApiRequest<'_>,
        session: &Session,
        caller: &Caller,
    ) -> ApiResult {
        let access = self.access(session.credentials.clone(), caller);
        match request.path {
            "/api/run" => run::run(&access, parse(request, caller)?).await,
            "/api/console" => {
                let line = parse(request, caller)?;
                session.console.lock().await.run(&access, line).await
            }
            "/api/status" => status::fetch(&access).await,
            "/api/operate" => operate::run(&access, parse(request, caller)?).await,
            "/api/directives" => Ok(to_json(&directives::groups(), &caller.reservation)?),
            _ => Err(ApiError::new(StatusCode::NOT_FOUND, "not found")),
        }
    }

    /// Creates a session if a local node accepts the credentials.
    async fn login(&self, request: &ApiRequest<'_>, caller: &Caller) -> ApiResult {
        let credentials = parse::<Login>(request, caller)?.into_credentials();
        let user = user_name(&credentials).to_owned();
        self.check_host(request.host, &user).await?;
        self.access(credentials.clone(), caller).check_credentials().await?;
        let session = self.sessions.insert(credentials);
        Ok(to_json(&SessionDocument { session, user }, &caller.reservation)?)
    }

    fn access(&self, credentials: Credentials, caller: &Caller) -> Access {
        Access {
            registry: self.registry.clone(),
            outbound_permits: Arc::clone(&self.outbound_permits),
            credentials,
            peer: caller.peer,
            reservation: Arc::clone(&caller.reservation),
        }
    }
}

fn parse<T: DeserializeOwned>(request: &ApiRequest<'_>, caller: &Caller) -> Result<T, ApiError> {
    let values = request.body.split(|byte| *byte == b',').count();
    caller.reservation.grow(2 * request.body.len() + values * VALUE_BYTES)?;
    serde_json::from_slice(request.body).map_err(|_| ApiError::malformed_request())
}
