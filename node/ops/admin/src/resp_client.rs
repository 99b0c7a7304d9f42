//! Runs the dashboard API's commands on nodes.

use std::io;
use std::time::Duration;

use quoris_client::Connection;
use quoris_diagnostics::address::InvalidAddress;
use quoris_diagnostics::endpoint::{Endpoint, Identity, WrongNode};
use quoris_diagnostics::status::parse_info;
use quoris_env::{Tcp, Transport as _};
use quoris_gateway::AdminTls;
use quoris_gateway::session::DASHBOARD_CLIENT_NAME;
use quoris_resp::{Reply, encode_command};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::connection_state;
use crate::memory::{ReplyReader, Reservation};

/// A command name and its arguments.
pub(crate) type Command = Vec<Vec<u8>>;

/// User name and password; `None` to skip authentication.
pub(crate) type Credentials = Option<(String, String)>;

/// Limit on the total size of the replies to one pipeline.
const REPLIES_BYTES_MAX: usize = 16 << 20;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why commands could not be run on a node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// The node's error reply to the handshake.
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    WrongNode(#[from] WrongNode),
    #[error(transparent)]
    Address(#[from] InvalidAddress),
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("the node only accepts TLS clients, and this node has no TLS port")]
    TlsOnly,
    #[error("too many concurrent dashboard requests")]
    Overloaded,
    #[error("the node is not responding")]
    Timeout,
}

/// How a node is reached.
pub(crate) enum Route<'a> {
    /// In memory, to a node of this process that was looked up by its ID.
    Local(DuplexStream),
    /// Over TCP or TLS. No command is sent until the server has proved to be this member.
    Remote(&'a Endpoint, Option<AdminTls>),
}

/// Connects, logs in, sends `commands`, and returns the reply to each. The replies end early if a
/// command such as `SELECT` or `MULTI` fails, because the later ones depend on it.
///
/// # Errors
/// If the node refuses the user, is not the expected one, or the connection fails.
pub(crate) async fn run_commands(
    route: Route<'_>,
    credentials: &Credentials,
    commands: &[Command],
    reservation: &Reservation,
) -> Result<Vec<Reply>, ClientError> {
    match route {
        Route::Local(stream) => exchange(stream, None, credentials, commands, reservation).await,
        Route::Remote(member, tls) => {
            let connected = timeout(CONNECT_TIMEOUT, Tcp.connect(&member.to_string())).await;
            let stream = connected.map_err(io::Error::from)??;
            let Some(tls) = tls else {
                return exchange(stream, Some(member), credentials, commands, reservation).await;
            };
            let name =
                ServerName::try_from(member.address().host.clone()).map_err(io::Error::other)?;
            let stream = Box::new(TlsConnector::from(tls.client).connect(name, stream).await?);
            // Without `AUTH`, `tls-auth-clients-user` would select the user of this node's certificate.
            let login = credentials.clone().or_else(|| Some(("default".to_owned(), String::new())));
            exchange(stream, Some(member), &login, commands, reservation).await
        }
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    expected: Option<&Endpoint>,
    credentials: &Credentials,
    commands: &[Command],
    reservation: &Reservation,
) -> Result<Vec<Reply>, ClientError> {
    let mut hello = vec!["HELLO", "3"];
    if let Some((user, password)) = credentials {
        hello.extend(["AUTH", user, password]);
    }
    hello.extend(["SETNAME", DASHBOARD_CLIENT_NAME]);
    let (inner, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(ReplyReader { inner, reservation }, writer);
    let mut connection = Connection::new(stream, REPLIES_BYTES_MAX);
    if let Reply::Error(text) = connection.query(&hello).await? {
        return Err(ClientError::Rejected(text));
    }
    if let Some(expected) = expected {
        let ids = connection.pipeline(b"INFO cluster\r\nCLUSTER MYID\r\n", 2).await?;
        if let Some(error) = ids.iter().find_map(Reply::as_error) {
            return Err(ClientError::Rejected(error.to_owned()));
        }
        let found =
            Identity::new(&parse_info(&ids[0]), ids[1].as_str().unwrap_or_default().to_owned());
        expected.verify(&found)?;
    }
    let mut replies = Vec::new();
    for part in commands.split_inclusive(|command| connection_state::is_changed_by(command)) {
        let mut requests = Vec::new();
        let bytes: usize = part.iter().flatten().map(|arg| arg.len() + 16).sum();
        reservation.grow(2 * bytes).map_err(io::Error::other)?;
        for command in part {
            encode_command(&mut requests, command.iter().map(Vec::as_slice));
        }
        replies.extend(connection.pipeline(&requests, part.len()).await?);
        if matches!(replies.last(), Some(Reply::Error(_))) {
            break;
        }
    }
    Ok(replies)
}
