//! A connection of the API to a node.

use std::io;
use std::time::Duration;

use quoris_client::Connection;
use quoris_diagnostics::address::InvalidAddress;
use quoris_diagnostics::endpoint::{Endpoint, Identity, WrongNode};
use quoris_diagnostics::status::parse_info;
use quoris_env::{Tcp, Transport as _};
use quoris_gateway::AdminTls;
use quoris_resp::{Reply, encode_command};
use quoris_types::observer::DASHBOARD_CLIENT_NAME;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, DuplexStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::memory::{ReplyReader, Reservation};

/// A command name and its arguments.
pub(super) type Command = Vec<Vec<u8>>;

/// User name and password; `None` to skip authentication.
pub(super) type Credentials = Option<(String, String)>;

/// Limit on the total size of the replies to one pipeline.
const REPLIES_BYTES_MAX: usize = 16 << 20;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn command(words: &[&str]) -> Command {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

pub(super) fn user_name(credentials: &Credentials) -> &str {
    credentials.as_ref().map_or("default", |(user, _)| user)
}

/// Why commands could not be run on a node.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClientError {
    /// An error reply on which later commands depend, such as that to the login.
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
    #[error("no node is running in this process")]
    NotRunning,
    #[error("the node is not a member of this cluster")]
    NotMember,
}

impl ClientError {
    pub(super) fn is_authentication_failure(&self) -> bool {
        let Self::Rejected(text) = self else { return false };
        text.starts_with("WRONGPASS") || text.starts_with("NOAUTH")
    }
}

/// The client that a node sees.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// Uses RESP3. The node leaves its polls out of the statistics.
    Page,
    /// Uses RESP2, like redis-cli.
    Console,
}

trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for S {}

/// A logged-in connection. It must not be used again after a failed or canceled call.
///
/// It holds no buffer between calls, so that all memory belongs to a request's [`Reservation`].
pub(super) struct NodeConnection(Box<dyn Stream>);

impl NodeConnection {
    /// Logs in to a node of this process.
    pub(super) async fn local(
        stream: DuplexStream,
        credentials: &Credentials,
        purpose: Purpose,
        reservation: &Reservation,
    ) -> Result<Self, ClientError> {
        let mut connection = Self(Box::new(stream));
        connection.log_in(credentials, purpose, reservation).await?;
        Ok(connection)
    }

    /// Logs in over TCP or TLS, and checks that the server is `member`.
    pub(super) async fn remote(
        member: &Endpoint,
        tls: Option<AdminTls>,
        credentials: &Credentials,
        purpose: Purpose,
        reservation: &Reservation,
    ) -> Result<Self, ClientError> {
        let connected = timeout(CONNECT_TIMEOUT, Tcp.connect(&member.to_string())).await;
        let stream = connected.map_err(io::Error::from)??;
        let mut credentials = credentials.clone();
        let mut connection = if let Some(tls) = tls {
            // Without `AUTH`, `tls-auth-clients-user` would select the user of this node's certificate.
            credentials.get_or_insert_with(|| ("default".to_owned(), String::new()));
            let name =
                ServerName::try_from(member.address().host.clone()).map_err(io::Error::other)?;
            Self(Box::new(TlsConnector::from(tls.client).connect(name, stream).await?))
        } else {
            Self(Box::new(stream))
        };
        connection.log_in(&credentials, purpose, reservation).await?;
        let commands = [command(&["INFO", "cluster"]), command(&["CLUSTER", "MYID"])];
        let ids = connection.require(&commands, reservation).await?;
        let id = ids[1].as_str().unwrap_or_default().to_owned();
        member.verify(&Identity::new(&parse_info(&ids[0]), id))?;
        Ok(connection)
    }

    async fn log_in(
        &mut self,
        credentials: &Credentials,
        purpose: Purpose,
        reservation: &Reservation,
    ) -> Result<(), ClientError> {
        let mut hello = match purpose {
            Purpose::Page => vec!["HELLO", "3", "SETNAME", DASHBOARD_CLIENT_NAME],
            Purpose::Console => vec!["HELLO", "2", "SETNAME", "quoris-console"],
        };
        if let Some((user, password)) = credentials {
            hello.extend(["AUTH", user, password]);
        }
        self.require(&[command(&hello)], reservation).await.map(drop)
    }

    /// Selects a database on a new connection. A user who may not run `SELECT` can use database 0.
    pub(super) async fn select(
        &mut self,
        db: u16,
        reservation: &Reservation,
    ) -> Result<(), ClientError> {
        if db != 0 {
            self.require(&[command(&["SELECT", &db.to_string()])], reservation).await?;
        }
        Ok(())
    }

    /// Like [`Self::pipeline`], but an error reply is a failure.
    async fn require(
        &mut self,
        commands: &[Command],
        reservation: &Reservation,
    ) -> Result<Vec<Reply>, ClientError> {
        let replies = self.pipeline(commands, reservation).await?;
        match replies.iter().find_map(Reply::as_error) {
            Some(error) => Err(ClientError::Rejected(error.to_owned())),
            None => Ok(replies),
        }
    }

    /// Sends `commands`, and returns the reply to each.
    pub(super) async fn pipeline(
        &mut self,
        commands: &[Command],
        reservation: &Reservation,
    ) -> Result<Vec<Reply>, ClientError> {
        let bytes: usize = commands.iter().flatten().map(|arg| arg.len() + 16).sum();
        reservation.grow(2 * bytes).map_err(io::Error::other)?;
        let mut requests = Vec::new();
        for command in commands {
            encode_command(&mut requests, command.iter().map(Vec::as_slice));
        }
        let (inner, writer) = tokio::io::split(&mut self.0);
        let stream = tokio::io::join(ReplyReader { inner, reservation }, writer);
        let mut connection = Connection::new(stream, REPLIES_BYTES_MAX);
        Ok(connection.pipeline(&requests, commands.len()).await?)
    }

    /// Whether the node has closed the connection, or has sent something that answers no command.
    pub(super) async fn is_broken(&mut self) -> bool {
        timeout(Duration::ZERO, self.0.read_u8()).await.is_ok()
    }
}
