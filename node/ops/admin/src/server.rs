//! The HTTP server of the admin port: listeners, routing and response headers.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quoris_diagnostics::health::{Exclusions, NotReady};
use quoris_env::{Tcp, Transport as _};
use quoris_gateway::{AdminTls, RelayedPeer, Security};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::api::{Api, ApiError, ApiRequest, ApiResult, Caller, TokenSource};
use crate::connections::{Connection, Connections};
use crate::node_registry::{Denied, NodeRegistry, NodeStatus, Requester};
use crate::{assets, csrf, exposition};

/// Limit on a connection's lifetime: the longest dashboard command, and time to read its reply.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(90);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HEADER_BYTES_MAX: usize = 32 << 10;
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: usize = 1 << 20;
/// Limit on the body of a request without a session.
const LOGIN_BYTES_MAX: usize = 32 << 10;
/// Delay after a failed `accept`, for example when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

type HttpResponse = Response<Full<Bytes>>;

/// State shared by all request handlers.
struct AppState {
    registry: NodeRegistry,
    api: Api,
    connections: Arc<Connections>,
    /// The certificate for when no node is running. `None` for plain HTTP.
    initial_tls: Option<AdminTls>,
}

/// Starts the admin server on its own thread, where it runs until the process exits. Returns the
/// bound addresses.
///
/// An address paired with `true` is optional and is skipped if it cannot be bound. Inbound and
/// outbound connections together use at most `fd_limit` file descriptors. With `initial_tls`, the
/// port serves HTTPS, and follows the certificate reloads of the nodes.
///
/// # Errors
/// Fails if a required address cannot be bound, or the runtime or thread cannot be created.
#[expect(
    clippy::disallowed_methods,
    reason = "a separate thread keeps this work off the node threads"
)]
pub fn serve(
    addresses: &[(IpAddr, bool)],
    port: u16,
    initial_tls: Option<AdminTls>,
    registry: &NodeRegistry,
    fd_limit: usize,
    token_source: TokenSource,
) -> io::Result<Vec<SocketAddr>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut listeners = Vec::new();
    for (address, is_optional) in addresses {
        match runtime.block_on(Tcp.bind((*address, port).into())) {
            Ok(listener) => listeners.push(listener),
            Err(_) if *is_optional => {}
            Err(error) => return Err(error),
        }
    }
    let bound = listeners.iter().map(TcpListener::local_addr).collect();
    let outbound = (fd_limit / 3).max(1);
    let state = Arc::new(AppState {
        registry: registry.clone(),
        api: Api::new(registry.clone(), token_source, outbound),
        connections: Connections::new(fd_limit.saturating_sub(outbound)),
        initial_tls,
    });
    for listener in listeners {
        runtime.spawn(accept_loop(listener, Arc::clone(&state)));
    }
    let thread = std::thread::Builder::new().name("admin".to_owned());
    thread.spawn(move || runtime.block_on(state.api.expire_sessions()))?;
    bound
}

async fn accept_loop(mut listener: TcpListener, state: Arc<AppState>) {
    loop {
        let Ok((stream, peer)) = Tcp::accept(&mut listener).await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let (connection, state) = (state.connections.admit(peer.ip()), Arc::clone(&state));
        tokio::spawn(async move {
            tokio::select! {
                _ = timeout(CONNECTION_TIMEOUT, serve_connection(stream, peer, &connection, &state)) => {}
                () = connection.evicted() => {}
            }
        });
        // Let an evicted connection release its descriptor, and serve requests that have arrived.
        tokio::task::yield_now().await;
    }
}

async fn serve_connection(
    stream: TcpStream,
    peer: SocketAddr,
    connection: &Connection,
    state: &AppState,
) {
    let relayed = |security| RelayedPeer { address: peer, security };
    let Some(initial_tls) = &state.initial_tls else {
        return serve_request(stream, relayed(Security::Plaintext), connection, state).await;
    };
    let tls = state.registry.tls().unwrap_or_else(|| initial_tls.clone());
    let handshake = timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(tls.server).accept(stream));
    match handshake.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(stream) => {
            // The handshake has verified it.
            let has_certificate = stream.get_ref().1.peer_certificates().is_some();
            let security = if has_certificate { Security::MutualTls } else { Security::Tls };
            serve_request(Box::new(stream), relayed(security), connection, state).await;
        }
        Err(error) => tracing::debug!(%peer, %error, "admin TLS handshake failed"),
    }
}

/// Serves one request. Without keep-alive, no peer can hold a connection beyond the timeouts.
async fn serve_request(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: RelayedPeer,
    connection: &Connection,
    state: &AppState,
) {
    let service = service_fn(async |request| {
        Ok::<_, Infallible>(route_request(request, peer, connection, state).await)
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = serving.await {
        tracing::debug!(peer = %peer.address, %error, "admin connection failed");
    }
}

async fn route_request(
    request: Request<Incoming>,
    peer: RelayedPeer,
    connection: &Connection,
    state: &AppState,
) -> HttpResponse {
    let is_get = matches!(*request.method(), Method::GET | Method::HEAD);
    let hung_disks = state.registry.hung_disks();
    match request.uri().path() {
        path if path.starts_with("/api/") && request.method() == Method::POST => {
            let result = async {
                let caller = state.api.admit(peer).await?;
                let json = handle_api_request(request, &caller, connection, &state.api).await?;
                Ok::<_, ApiError>(caller.reservation.into_body(json))
            };
            match result.await {
                Ok(json) => build_response(StatusCode::OK, "application/json", json),
                Err(error) => build_response(error.status, "application/json", error.to_json()),
            }
        }
        _ if !is_get => text_response(StatusCode::METHOD_NOT_ALLOWED, "method not allowed\n"),
        _ if csrf::is_cross_origin(request.headers()) => {
            text_response(StatusCode::FORBIDDEN, "cross-origin requests are not allowed\n")
        }
        "/metrics" => handle_metrics(&state.registry, &requester(&request, peer)).await,
        "/healthz" | "/readyz" | "/readyz/standalone" if !hung_disks.is_empty() => {
            readiness_response(hung_disks)
        }
        "/discovery" => handle_discovery(&state.registry, requester(&request, peer)).await,
        "/healthz" => text_response(StatusCode::OK, "ok\n"),
        "/readyz/standalone" => readiness_response(state.registry.standalone_readiness().await),
        "/readyz" => handle_readiness(&state.registry, request.uri().query()).await,
        path => match assets::find(path) {
            Some((content_type, content)) => build_response(StatusCode::OK, content_type, content),
            None => text_response(StatusCode::NOT_FOUND, "not found\n"),
        },
    }
}

/// Handles a `POST` to `/api/…`.
async fn handle_api_request(
    request: Request<Incoming>,
    caller: &Caller,
    connection: &Connection,
    api: &Api,
) -> ApiResult {
    if csrf::may_be_cross_site(request.headers()) {
        return Err(ApiError::new(StatusCode::FORBIDDEN, "cross-site requests are not allowed"));
    }
    let (head, body) = request.into_parts();
    let token = head.headers.get(csrf::SESSION_HEADER).and_then(|value| value.to_str().ok());
    let token = token.unwrap_or_default();
    let host = csrf::dns_name(&head.headers);
    let mut body_bytes_max = LOGIN_BYTES_MAX;
    if let Some(user) = api.user_of(token) {
        api.check_host(host, &user).await?;
        connection.mark_authenticated().await;
        body_bytes_max = BODY_BYTES_MAX;
    }
    let announced_bytes = body.size_hint().exact().map_or(usize::MAX, |bytes| bytes as usize);
    caller.reservation.grow(2 * announced_bytes.min(body_bytes_max))?;
    let body = timeout(BODY_TIMEOUT, Limited::new(body, body_bytes_max).collect()).await;
    let Ok(Ok(body)) = body else {
        let text = "the request body is too large or incomplete";
        return Err(ApiError::new(StatusCode::BAD_REQUEST, text));
    };
    let body = body.to_bytes();
    api.handle(&ApiRequest { path: head.uri.path(), token, host, body: &body }, caller).await
}

async fn handle_metrics(registry: &NodeRegistry, requester: &Requester) -> HttpResponse {
    let mut nodes = Vec::new();
    for (port, node_status) in registry.metrics(Some(requester)).await {
        match node_status {
            NodeStatus::Responded(Ok(samples)) => nodes.push((port, samples)),
            NodeStatus::Responded(Err(denied)) => return denial_response(&denied),
            // Omit the node. The missing `redis_up` sample triggers an alert.
            NodeStatus::NotRunning | NodeStatus::Unresponsive => {}
        }
    }
    build_response(StatusCode::OK, exposition::CONTENT_TYPE, exposition::render(nodes))
}

async fn handle_discovery(registry: &NodeRegistry, mut requester: Requester) -> HttpResponse {
    // `cluster-cli` sends no `Host` header. A browser always does.
    requester.host.take_if(|host| host.is_empty());
    match registry.authorize(requester).await {
        Some(Ok(())) => {
            build_response(StatusCode::OK, "application/json", registry.discovery().to_string())
        }
        Some(Err(denied)) => denial_response(&denied),
        None => text_response(StatusCode::SERVICE_UNAVAILABLE, "no node is responding\n"),
    }
}

fn requester(request: &Request<Incoming>, peer: RelayedPeer) -> Requester {
    let host = csrf::dns_name(request.headers()).map(str::to_owned);
    Requester { peer, host, credentials: basic_auth_credentials(request) }
}

fn denial_response(denied: &Denied) -> HttpResponse {
    if matches!(denied, Denied::Host) {
        return text_response(StatusCode::FORBIDDEN, format!("{}\n", csrf::HOST_DENIED));
    }
    let text = "authentication required: use the credentials of a user who may run INFO\n";
    let mut response = text_response(StatusCode::UNAUTHORIZED, text);
    let scheme = "Basic realm=\"quoris\"".parse().expect("valid header value");
    response.headers_mut().insert(WWW_AUTHENTICATE, scheme);
    response
}

async fn handle_readiness(registry: &NodeRegistry, query: Option<&str>) -> HttpResponse {
    let has = |parameter| query.unwrap_or_default().split('&').any(|param| param == parameter);
    let exclude = Exclusions { topology: has("exclude=topology"), writes: has("exclude=writes") };
    readiness_response(registry.readiness(exclude).await)
}

/// Fails unless all `nodes` are ready. A removed node counts only if it is the first, to which load
/// balancers connect: the others keep running in every process until `nodes` is lowered.
fn readiness_response(nodes: Vec<(u16, NodeStatus<Result<(), NotReady>>)>) -> HttpResponse {
    let (mut text, mut status) = (String::new(), StatusCode::OK);
    for (position, (port, node_status)) in nodes.into_iter().enumerate() {
        // Adding and removing a shard must not take the other nodes of its hosts out of service.
        let is_outside_cluster = matches!(
            node_status,
            NodeStatus::Responded(Err(NotReady::Removed | NotReady::NotJoined))
        );
        let error = match node_status {
            NodeStatus::Responded(readiness) => readiness.err().map(|it| it.to_string()),
            NodeStatus::NotRunning => Some("is not running".to_owned()),
            NodeStatus::Unresponsive => Some("is not responding".to_owned()),
        };
        if error.is_some() && (position == 0 || !is_outside_cluster) {
            status = StatusCode::SERVICE_UNAVAILABLE;
        }
        let _ = writeln!(text, "{port}: {}", error.as_deref().unwrap_or("ready"));
    }
    text_response(status, text)
}

fn build_response(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> HttpResponse {
    let builder = Response::builder()
        .status(status)
        .header(CONTENT_TYPE, content_type)
        .header(CACHE_CONTROL, "no-store")
        .header(CONTENT_SECURITY_POLICY, assets::SECURITY_POLICY)
        .header(REFERRER_POLICY, "no-referrer")
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff");
    builder.body(Full::new(body.into())).expect("all headers are valid")
}

/// Parses the user name and password of HTTP basic authentication.
fn basic_auth_credentials(request: &Request<Incoming>) -> Option<(String, String)> {
    let value = request.headers().get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = value.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let text = String::from_utf8(decoded).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (user, password) = text.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

fn text_response(status: StatusCode, text: impl Into<Bytes>) -> HttpResponse {
    build_response(status, "text/plain; charset=utf-8", text)
}
