//! A connection to one server: one command at a time, with a timeout on every operation.
//!
//! It uses RESP2 and never sends `HELLO`, so that a missing password surfaces as a plain `NOAUTH`
//! error. Error messages include the node's own text.
//!
//! A [`Connection`] can only be opened to an [`Endpoint`], and is returned only after the server
//! has reported the cluster, shard and node ID that the endpoint expects.

use std::{io, time::Duration};

use quoris_client::NO_LIMIT;
use quoris_resp::Reply;
use quoris_types::ReplyCode;
use tokio::{net::TcpStream, time::timeout};

pub use quoris_diagnostics::reply::ReplyExt;

use crate::{
    address::Address,
    connect::{
        Connector,
        diagnostics::{Fields, info_number, parse_info},
        tls::{Stream, certificate_advice},
    },
    endpoint::{Endpoint, Identity},
    error::{CliError, CliResult},
    view::View,
};

/// The default timeout for connecting and for a reply.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);

/// Error codes after which a retry may succeed.
const TRANSIENT_ERROR_CODES: [&str; 5] =
    ["TRYAGAIN", "LOADING", "CLUSTERDOWN", "MASTERDOWN", "BUSY "];

/// A safety limit, far above any reply to a single command that `cluster-cli` expects. Pipelines
/// and replication streams are exempt, because they carry values of any size.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// A RESP connection without timeouts.
pub type RespConnection = quoris_client::Connection<Box<dyn Stream>>;

/// An authenticated connection to a server whose identity has been verified.
#[derive(Debug)]
pub struct Connection {
    address: Address,
    identity: Identity,
    is_tls: bool,
    resp: RespConnection,
    reply_timeout: Duration,
}

impl Connection {
    /// Connects, authenticates and verifies the server's identity. A server other than the expected
    /// one counts as unreachable.
    pub async fn open(endpoint: &Endpoint, connector: &Connector) -> CliResult<Self> {
        let mut connection = Self::dial(endpoint, connector).await?;
        if let Some(args) = connector.login_command() {
            connection.call(&args).await?;
        }
        let info = parse_info(&connection.call(&["INFO", "cluster"]).await?);
        let node_id = if info_number(&info, "cluster_enabled") == Some(1) {
            connection.call(&["CLUSTER", "MYID"]).await?.text().unwrap_or_default()
        } else {
            String::new()
        };
        connection.identity = Identity::new(&info, node_id);
        let verified = endpoint.verify(&connection.identity);
        verified.map_err(CliError::unreachable)?;
        Ok(connection)
    }

    /// Sends `PING` to whichever server is at the address, and returns the reply.
    pub async fn ping(address: &Address, connector: &Connector) -> CliResult<Reply> {
        Self::probe(address, connector, &["PING"]).await
    }

    /// Returns the ports and IDs in the `INFO` of whichever server is at the address.
    pub async fn describe(address: &Address, connector: &Connector) -> CliResult<Fields> {
        Ok(parse_info(&Self::probe(address, connector, &["INFO", "server", "cluster"]).await?))
    }

    /// Runs one command without verifying the server's identity. Accepts a port that has no
    /// password, as the Sentinel port of a protected cluster may.
    async fn probe(address: &Address, connector: &Connector, command: &[&str]) -> CliResult<Reply> {
        let mut connection = Self::dial(address, connector).await?;
        if let Some(args) = connector.auth_command()
            && let Err(error) = connection.call(&args).await
            && !error.reply.starts_with("ERR AUTH <password> called without any password")
        {
            return Err(error);
        }
        connection.call(command).await
    }

    async fn dial(address: &Address, connector: &Connector) -> CliResult<Self> {
        let dial = async {
            let stream = TcpStream::connect((address.host.as_str(), address.port)).await?;
            connector.secure(stream, &address.host).await
        };
        let stream = match timeout(DEFAULT_TIMEOUT, dial).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                let hint = if let Some(advice) = certificate_advice(&error) {
                    advice
                } else if error.kind() == io::ErrorKind::InvalidData {
                    "check the TLS options, or omit --tls and rediss:// for a port without TLS"
                } else {
                    "is the node running?"
                };
                return Err(CliError::connection(
                    &error,
                    format!("cannot connect to {address}: {error}; {hint}"),
                ));
            }
            Err(_) => return Err(timed_out(address, DEFAULT_TIMEOUT)),
        };
        Ok(Self {
            address: address.clone(),
            identity: Identity::default(),
            is_tls: connector.is_tls(),
            resp: RespConnection::new(stream, REPLY_BYTES_MAX),
            reply_timeout: DEFAULT_TIMEOUT,
        })
    }

    /// The IDs that the server reported.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// An endpoint for further connections to this very server.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint::member(self.address.clone(), self.identity.clone())
    }

    /// The cluster as this server sees it (`CLUSTER SHARDS`).
    pub async fn view(&mut self) -> CliResult<View> {
        let reply = self.call(&["CLUSTER", "SHARDS"]).await?;
        self.parse_view(&reply)
    }

    /// Parses this server's reply to `CLUSTER SHARDS`.
    pub fn parse_view(&self, reply: &Reply) -> CliResult<View> {
        Ok(View::parse(reply, &self.identity.cluster, &self.address, self.is_tls)?)
    }

    /// Sets the reply timeout.
    pub fn with_timeout(mut self, reply_timeout: Duration) -> Self {
        self.reply_timeout = reply_timeout;
        self
    }

    /// Returns the underlying connection, for protocols that are not request-reply.
    pub fn into_resp(mut self) -> RespConnection {
        self.resp.buffer().set_limit(NO_LIMIT);
        self.resp
    }

    /// Sends one command and waits for its reply; an error reply is a failure.
    pub async fn call(&mut self, command: &[&str]) -> CliResult<Reply> {
        match self.call_raw(command).await? {
            Reply::Error(text) => Err(reply_error(&self.address, command, &text)),
            reply => Ok(reply),
        }
    }

    /// Like [`Connection::call`], with a custom timeout. Resets the timeout to the default
    /// afterwards.
    pub async fn call_with_timeout(
        &mut self,
        command: &[&str],
        reply_timeout: Duration,
    ) -> CliResult<Reply> {
        self.reply_timeout = reply_timeout;
        let result = self.call(command).await;
        self.reply_timeout = DEFAULT_TIMEOUT;
        result
    }

    /// Sends `count` encoded commands and returns their replies, including error replies.
    pub async fn pipeline(
        &mut self,
        requests: &[u8],
        count: usize,
        reply_timeout: Duration,
    ) -> CliResult<Vec<Reply>> {
        self.resp.buffer().set_limit(NO_LIMIT);
        match timeout(reply_timeout, self.resp.pipeline(requests, count)).await {
            Ok(Ok(replies)) => Ok(replies),
            Ok(Err(error)) => Err(connection_lost(&self.address, &error)),
            Err(_) => Err(timed_out(&self.address, reply_timeout)),
        }
    }

    /// Sends one command with binary arguments. An error reply is returned as a reply.
    pub async fn call_binary(&mut self, command: &[&[u8]], limit: Duration) -> CliResult<Reply> {
        let mut request = Vec::new();
        quoris_resp::encode_command(&mut request, command.iter().copied());
        Ok(self.pipeline(&request, 1, limit).await?.remove(0))
    }

    /// Sends one command and returns its reply, even if that is an error reply.
    pub async fn call_raw(&mut self, command: &[&str]) -> CliResult<Reply> {
        self.resp.buffer().set_limit(REPLY_BYTES_MAX);
        match timeout(self.reply_timeout, self.resp.query(command)).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(connection_lost(&self.address, &error)),
            Err(_) => Err(timed_out(&self.address, self.reply_timeout)),
        }
    }
}

/// Whether the same command may succeed in a moment.
pub fn is_transient(error: &str) -> bool {
    TRANSIENT_ERROR_CODES.iter().any(|code| error.starts_with(code))
}

/// Whether the error says that the command or subcommand is unknown.
pub fn is_unknown_command(error: &str) -> bool {
    let error = error.to_ascii_lowercase();
    error.starts_with("err unknown command") || error.starts_with("err unknown subcommand")
}

/// Converts an error reply into a [`CliError`] with an exit code and a hint for the user.
pub fn reply_error(address: &Address, command: &[&str], reply: &str) -> CliError {
    let command = command_name(command);
    let (text, code) = ReplyCode::split(reply);
    let mut error = if text.starts_with("NOPERM") {
        CliError::aborted(format!(
            "{address} denied this user permission to run {command} ({text}); choose another \
             user with --user"
        ))
    } else if text.starts_with("NOAUTH") || text.starts_with("WRONGPASS") {
        let hint = "pass the correct password with --password-file, which overrides a URL and \
                    the environment";
        CliError::unreachable(format!("authentication failed on {address} ({text}); {hint}"))
    } else if text.starts_with("DENIED") {
        CliError::unreachable(format!(
            "{address} is in protected mode and accepts only local connections; set \
             requirepass on it, or protected-mode no in a trusted network"
        ))
    } else if code == Some(ReplyCode::NodeRemoved) {
        CliError::unreachable(format!(
            "{address} is no longer a member; name another node ({text})"
        ))
    } else if text.starts_with("BUSY ") {
        CliError::unfinished(format!(
            "{address} is running a long script; wait, or name another node ({text})"
        ))
    } else if is_transient(text) {
        CliError::unfinished(format!("{address} cannot serve {command} yet: {text}"))
    } else if code == Some(ReplyCode::ChangeInDoubt) {
        CliError::unfinished(format!("the outcome of {command} on {address} is unknown: {text}"))
    } else if is_unknown_command(text) {
        CliError::aborted(format!(
            "{address} does not support {command}: its release is older than cluster-cli; \
             upgrade it"
        ))
    } else {
        CliError::aborted(format!("{address} refused {command}: {text}"))
    };
    error.reply = reply.into();
    error
}

/// Names a command for an error message. Omits the arguments, which may hold a password or a plan.
fn command_name(command: &[&str]) -> String {
    match command {
        ["CLUSTER" | "CONFIG", subcommand, ..] => format!("{} {subcommand}", command[0]),
        _ => command[0].into(),
    }
}

fn connection_lost(address: &Address, error: &io::Error) -> CliError {
    let hint = if error.kind() == io::ErrorKind::InvalidData {
        "check the TLS options, and that this is not the bus port"
    } else {
        "see the node's log"
    };
    CliError::connection(error, format!("lost the connection to {address}: {error}; {hint}"))
}

fn timed_out(address: &Address, reply_timeout: Duration) -> CliError {
    let seconds = reply_timeout.as_secs();
    CliError::unreachable(format!(
        "{address} did not respond within {seconds} s; check the address and the node's log"
    ))
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;
    use crate::{args::Cli, error::ErrorCode};

    /// Sends `PING` to a fake node that replies with `bytes`.
    async fn ping_with_reply(bytes: &'static [u8]) -> CliResult<Reply> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind a port");
        let port = listener.local_addr().expect("the listener is bound").port();
        let node = async {
            let (mut stream, _) = listener.accept().await.expect("failed to accept the client");
            let mut request = [0; 14];
            stream.read_exact(&mut request).await.expect("failed to read the request");
            assert_eq!(&request, b"*1\r\n$4\r\nPING\r\n");
            stream.write_all(bytes).await.expect("failed to write the reply");
        };
        let cli = <Cli as clap::Parser>::parse_from(["cluster-cli", "man"]);
        let connector = Connector::new(&cli).expect("TLS is off");
        let client = async { Connection::ping(&Address::new("127.0.0.1", port), &connector).await };
        tokio::join!(node, client).1
    }

    #[tokio::test]
    async fn all_reply_types_are_parsed() {
        let pong = ping_with_reply(b"+PONG\r\n").await.expect("a simple string parses");
        assert_eq!(pong.text().as_deref(), Some("PONG"));
        let bulk = ping_with_reply(b"$3\r\na\r\n\r\n").await.expect("a bulk string parses");
        assert_eq!(bulk.text().as_deref(), Some("a\r\n"));
        assert_eq!(
            ping_with_reply(b":-7\r\n").await.expect("an integer parses"),
            Reply::Integer(-7)
        );
        assert_eq!(ping_with_reply(b"$-1\r\n").await.expect("a null parses"), Reply::Null);
        assert_eq!(ping_with_reply(b"*-1\r\n").await.expect("a null array parses"), Reply::Null);
        let map = ping_with_reply(b"*2\r\n+slots\r\n*1\r\n:5\r\n").await.expect("an array parses");
        assert_eq!(map.field("slots"), Some(&Reply::Array(vec![Reply::Integer(5)])));
    }

    #[tokio::test]
    async fn error_includes_node_text() {
        let error = ping_with_reply(b"-ERR no such thing\r\n")
            .await
            .expect_err("an error reply fails the call");
        assert!(error.to_string().ends_with("refused PING: ERR no such thing"), "{error}");
        let error = ping_with_reply(b"-NOAUTH Authentication required.\r\n")
            .await
            .expect_err("NOAUTH fails the call");
        assert!(error.to_string().contains("--password"), "{error}");
    }

    #[tokio::test]
    async fn malformed_reply_is_rejected() {
        for bytes in
            [&b"HTTP/1.1 400\r\n"[..], b"$5\r\nab\r\nxyz", b"$99999999999\r\n", b":x\r\n", b"+cut"]
        {
            let error = ping_with_reply(bytes).await.expect_err("a malformed reply fails the call");
            assert_eq!(error.code, ErrorCode::Unreachable, "{error}");
        }
    }

    #[test]
    fn errors_are_classified_by_code_and_not_by_wording() {
        let error = |reply| reply_error(&Address::new("node", 1), &["PING"], reply);
        let removed = error("CLUSTERDOWN reworded [NodeRemoved]");
        assert!(removed.has_code(ReplyCode::NodeRemoved));
        assert_eq!(removed.code, ErrorCode::Unreachable);
        assert!(removed.to_string().ends_with("(CLUSTERDOWN reworded)"), "{removed}");
        assert_eq!(error("ERR reworded [ChangeInDoubt]").code, ErrorCode::Unfinished);
        assert_eq!(error("ERR it may still be applied").code, ErrorCode::Aborted);
        assert!(error("NOPERM reworded").is_permission_denied());
        assert!(!error("ERR cannot write /data/NOPERM").is_permission_denied());
    }
}
