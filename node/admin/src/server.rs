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
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quoris_consensus::{Tcp, Transport as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::board::{Asker, Board, Denied, Told};
use crate::connections::{Connection, Connections};
use crate::door::{Answer, Door, Secret, problem};
use crate::{exposition, guard, page};

/// Limit on a connection's lifetime: the longest dashboard command, and time to read its reply.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(90);
const HEADER_BYTES_MAX: usize = 32 << 10;
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: usize = 1 << 20;
/// Limit on the body of a request without a session.
const LOGIN_BYTES_MAX: usize = 32 << 10;
/// Delay after a failed `accept`, for example when file descriptors are exhausted.
const REST: Duration = Duration::from_millis(100);

const PLAIN: &str = "text/plain; charset=utf-8";

type Reply = Response<Full<Bytes>>;

/// State shared by all request handlers.
struct Desk {
    board: Board,
    door: Arc<Door>,
    connections: Arc<Connections>,
}

/// Starts the admin server on its own thread, where it runs until the process exits. Returns the
/// bound addresses.
///
/// An address paired with `true` is optional and is skipped if it cannot be bound. Inbound and
/// outbound connections together use at most `descriptors` file descriptors.
///
/// # Errors
/// Fails if a required address cannot be bound, or the runtime or thread cannot be created.
#[expect(clippy::disallowed_methods, reason = "a separate thread keeps this work off the node threads")]
pub fn serve(
    addresses: &[(IpAddr, bool)],
    port: u16,
    board: &Board,
    descriptors: usize,
    secret: Secret,
) -> io::Result<Vec<SocketAddr>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut listeners = Vec::new();
    for (address, may_miss) in addresses {
        match runtime.block_on(Tcp.bind((*address, port).into())) {
            Ok(listener) => listeners.push(listener),
            Err(_) if *may_miss => {}
            Err(error) => return Err(error),
        }
    }
    let bound = listeners.iter().map(TcpListener::local_addr).collect();
    let outbound = (descriptors / 3).max(1);
    let desk = Arc::new(Desk {
        board: board.clone(),
        door: Arc::new(Door::new(board.clone(), secret, outbound)),
        connections: Connections::new(descriptors.saturating_sub(outbound)),
    });
    for listener in listeners {
        runtime.spawn(accept(listener, Arc::clone(&desk)));
    }
    let thread = std::thread::Builder::new().name("admin".to_owned());
    thread.spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    bound
}

async fn accept(mut listener: TcpListener, desk: Arc<Desk>) {
    loop {
        let Ok((stream, peer)) = Tcp::accept(&mut listener).await else {
            tokio::time::sleep(REST).await;
            continue;
        };
        let (connection, desk) = (desk.connections.admit(peer.ip()), Arc::clone(&desk));
        tokio::spawn(async move {
            tokio::select! {
                _ = timeout(CONNECTION_TIMEOUT, talk(stream, peer, &connection, &desk)) => {}
                () = connection.evicted() => {}
            }
        });
        // Let an evicted connection release its descriptor, and serve requests that have arrived.
        tokio::task::yield_now().await;
    }
}

/// Serves one request. Without keep-alive, no peer can hold a connection beyond the timeouts.
async fn talk(stream: TcpStream, peer: SocketAddr, connection: &Connection, desk: &Desk) {
    let service = service_fn(async |request| {
        Ok::<_, Infallible>(answer(request, peer, connection, desk).await)
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = served.await {
        tracing::debug!(%peer, %error, "admin connection failed");
    }
}

async fn answer(
    request: Request<Incoming>,
    peer: SocketAddr,
    connection: &Connection,
    desk: &Desk,
) -> Reply {
    let is_get = matches!(*request.method(), Method::GET | Method::HEAD);
    match request.uri().path() {
        path if path.starts_with("/api/") && request.method() == Method::POST => {
            let (status, json) = act(request, peer, connection, &desk.door).await;
            reply(status, "application/json", json)
        }
        _ if !is_get => reply(StatusCode::METHOD_NOT_ALLOWED, PLAIN, "method not allowed\n"),
        _ if guard::is_cross_origin(request.headers()) => {
            reply(StatusCode::FORBIDDEN, PLAIN, "cross-origin requests are not allowed\n")
        }
        "/metrics" => {
            let credentials = credentials(&request);
            let host = guard::dns_name(request.headers()).map(str::to_owned);
            metrics(&desk.board, &Asker { peer: peer.ip(), host, credentials }).await
        }
        "/healthz" => reply(StatusCode::OK, PLAIN, "ok\n"),
        "/readyz" => readiness(&desk.board, request.uri().query()).await,
        path => match page::find(path) {
            Some((kind, content)) => reply(StatusCode::OK, kind, content),
            None => reply(StatusCode::NOT_FOUND, PLAIN, "not found\n"),
        },
    }
}

/// Handles a `POST` to `/api/…`.
async fn act(
    request: Request<Incoming>,
    peer: SocketAddr,
    connection: &Connection,
    door: &Arc<Door>,
) -> Answer {
    if guard::is_foreign(request.headers()) {
        return problem(StatusCode::FORBIDDEN, "cross-site requests are not allowed");
    }
    let (head, body) = request.into_parts();
    let session = head.headers.get(guard::SESSION).and_then(|value| value.to_str().ok());
    let session = session.unwrap_or_default();
    let (host, user) = (guard::dns_name(&head.headers), door.user_of(session));
    let mut body_bytes_max = LOGIN_BYTES_MAX;
    if let Some(user) = user {
        if let Err(refusal) = door.check_host(host, &user).await {
            return refusal;
        }
        connection.promote().await;
        body_bytes_max = BODY_BYTES_MAX;
    }
    let body = timeout(BODY_TIMEOUT, Limited::new(body, body_bytes_max).collect()).await;
    let Ok(Ok(body)) = body else {
        return problem(StatusCode::BAD_REQUEST, "the request body is too large or incomplete");
    };
    let body = body.to_bytes();
    match head.uri.path() {
        "/api/login" => door.login(&body, peer, host).await,
        "/api/logout" => door.logout(session),
        "/api/run" => door.run(session, &body, peer).await,
        "/api/survey" => door.survey(session, peer).await,
        "/api/directives" => door.directives(session),
        _ => problem(StatusCode::NOT_FOUND, "not found"),
    }
}

async fn metrics(board: &Board, by: &Asker) -> Reply {
    let mut nodes = Vec::new();
    for (port, told) in board.metrics(Some(by)).await {
        match told {
            Told::Answer(Ok(samples)) => nodes.push((port, samples)),
            Told::Answer(Err(Denied::Credentials)) => return stranger(),
            Told::Answer(Err(Denied::Host)) => {
                return reply(StatusCode::FORBIDDEN, PLAIN, format!("{}\n", guard::HOST_DENIED));
            }
            // Omit the node. The missing `redis_up` sample triggers an alert.
            Told::Absent | Told::Silent => {}
        }
    }
    reply(StatusCode::OK, exposition::CONTENT_TYPE, exposition::text(nodes))
}

fn stranger() -> Reply {
    let text = "authentication required: use the credentials of a user who may run INFO\n";
    let mut reply = reply(StatusCode::UNAUTHORIZED, PLAIN, text);
    let scheme = "valid header value".parse().expect("visible characters");
    reply.headers_mut().insert(WWW_AUTHENTICATE, scheme);
    reply
}

async fn readiness(board: &Board, query: Option<&str>) -> Reply {
    let with_topology = !query.unwrap_or_default().split('&').any(|it| it == "exclude=topology");
    let (mut text, mut status) = (String::new(), StatusCode::OK);
    for (port, told) in board.readiness(with_topology).await {
        let problem = match told {
            Told::Answer(readiness) => readiness.err(),
            Told::Absent => Some("is not running".to_owned()),
            Told::Silent => Some("is not responding".to_owned()),
        };
        if problem.is_some() {
            status = StatusCode::SERVICE_UNAVAILABLE;
        }
        let _ = writeln!(text, "{port}: {}", problem.as_deref().unwrap_or("ready"));
    }
    reply(status, PLAIN, text)
}

fn reply(status: StatusCode, content_type: &'static str, text: impl Into<Bytes>) -> Reply {
    let reply = Response::builder()
        .status(status)
        .header(CONTENT_TYPE, content_type)
        .header(CACHE_CONTROL, "no-store")
        .header(CONTENT_SECURITY_POLICY, page::POLICY)
        .header(REFERRER_POLICY, "no-referrer")
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff");
    reply.body(Full::new(text.into())).expect("all headers are valid")
}

/// Parses the user name and password of HTTP basic authentication.
fn credentials(request: &Request<Incoming>) -> Option<(String, String)> {
    let value = request.headers().get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = value.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let text = String::from_utf8(decoded).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (user, password) = text.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}
