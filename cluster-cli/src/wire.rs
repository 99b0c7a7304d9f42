//! A small RESP client: one connection, one command at a time, every wait with
//! a deadline.
//!
//! It speaks RESP2 and never says `HELLO`, so that it can talk to a node whose
//! later commands are refused for want of a password and report just that.
//! Errors keep the node's own words.
//!
//! A [`Connection`] can only be opened to an [`Endpoint`], and is returned only after the server has
//! reported the cluster, shard and node ID that the endpoint expects.

use std::{io, time::Duration};

use quoris_resp::{Reply, ReplyError, ReplyScanner, encode_command};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, split},
    net::TcpStream,
    time::timeout,
};

pub use quoris_survey::reply::Read;

use crate::{
    address::Address,
    endpoint::{Endpoint, Identity},
    failure::{Failure, Outcome},
    login::Login,
    survey::{fields, number},
    tls::{self, Stream},
    view::View,
};

/// How long a node may take to accept a connection or to answer.
pub const PATIENCE: Duration = Duration::from_secs(3);

/// Errors that go away by themselves, by their codes.
const TRANSIENT: [&str; 4] = ["TRYAGAIN", "LOADING", "CLUSTERDOWN", "MASTERDOWN"];

/// No reply that the tool asks for comes near this.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// Room for replies to begin with.
const READ_BYTES: usize = 64 << 10;

/// An authenticated connection to a server whose identity has been verified.
#[derive(Debug)]
pub struct Connection {
    address: Address,
    identity: Identity,
    by_tls: bool,
    stream: Box<dyn Stream>,
    patience: Duration,
}

impl Connection {
    /// Connects as the tool's own user. See [`Connection::open_as`].
    pub async fn open(endpoint: &Endpoint, password: Option<&str>) -> Outcome<Self> {
        Self::open_as(endpoint, &Login::own(password)).await
    }

    /// Connects, authenticates and verifies the server's identity. A server other than the expected one
    /// counts as unreachable.
    pub async fn open_as(endpoint: &Endpoint, login: &Login) -> Outcome<Self> {
        let mut connection = Self::dial(endpoint, login).await?;
        let info = fields(&connection.call(&["INFO", "cluster"]).await?);
        let node = if number(&info, "cluster_enabled") == Some(1) {
            connection.call(&["CLUSTER", "MYID"]).await?.text().unwrap_or_default()
        } else {
            String::new()
        };
        connection.identity = Identity::new(&info, node);
        let verified = endpoint.verify(&connection.identity);
        verified.map_err(|wrong| Failure::unreachable(wrong.to_string()))?;
        Ok(connection)
    }

    /// Sends `PING` to whichever server is at the address, and returns the reply.
    pub async fn ping(address: &Address, password: Option<&str>) -> Outcome<Reply> {
        Self::dial(address, &Login::own(password)).await?.call(&["PING"]).await
    }

    /// Connects and authenticates. Private, because the identity is not verified yet.
    async fn dial(address: &Address, login: &Login) -> Outcome<Self> {
        let dial = async {
            let stream = TcpStream::connect((address.host.as_str(), address.port)).await?;
            tls::secure(stream, &address.host, login.side).await
        };
        let stream = match timeout(PATIENCE, dial).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                return Err(Failure::unreachable(format!(
                    "cannot connect to {address}: {error}; is it running there?"
                )));
            }
            Err(_) => return Err(silent(address, PATIENCE)),
        };
        let mut connection = Self {
            address: address.clone(),
            identity: Identity::default(),
            by_tls: tls::is_on_for(login.side),
            stream,
            patience: PATIENCE,
        };
        if let Some(words) = login.words() {
            connection.call(&words).await?;
        }
        Ok(connection)
    }

    /// The IDs that the server reported.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// An endpoint for further connections to this very server.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint::member(self.address.clone(), self.identity.clone())
    }

    /// The cluster as this server sees it (`CLUSTER SHARDS`).
    pub async fn view(&mut self) -> Outcome<View> {
        let reply = self.call(&["CLUSTER", "SHARDS"]).await?;
        self.read_view(&reply)
    }

    /// Parses this server's reply to `CLUSTER SHARDS`.
    pub fn read_view(&self, reply: &Reply) -> Outcome<View> {
        Ok(View::read(reply, &self.identity.cluster, &self.address, self.by_tls)?)
    }

    /// The same connection, over which a node may take its time.
    pub fn with_patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// What is behind it, for whoever speaks otherwise than in questions and answers.
    pub fn into_stream(self) -> Box<dyn Stream> {
        self.stream
    }

    /// Sends one command and waits for its reply; an error reply is a failure.
    pub async fn call(&mut self, command: &[&str]) -> Outcome<Reply> {
        match self.ask(command).await? {
            Reply::Error(text) => Err(refusal(&self.address, command, &text)),
            reply => Ok(reply),
        }
    }

    /// The same for a command over which a node may take its time.
    pub async fn call_patiently(&mut self, command: &[&str], patience: Duration) -> Outcome<Reply> {
        self.patience = patience;
        let outcome = self.call(command).await;
        self.patience = PATIENCE;
        outcome
    }

    /// Sends requests that are encoded already, and returns their replies, errors among them.
    pub async fn pipeline(
        &mut self,
        requests: &[u8],
        count: usize,
        patience: Duration,
    ) -> Outcome<Vec<Reply>> {
        let (mut reader, mut writer) = split(&mut self.stream);
        // A node stops reading when nobody takes its replies, so both go on at once.
        let exchange = async {
            tokio::try_join!(writer.write_all(requests), read_replies(&mut reader, count))
        };
        match timeout(patience, exchange).await {
            Ok(Ok(((), replies))) => Ok(replies),
            Ok(Err(error)) => Err(broken(&self.address, &error)),
            Err(_) => Err(silent(&self.address, patience)),
        }
    }

    /// The same, with an error of the node among the replies.
    pub async fn ask(&mut self, command: &[&str]) -> Outcome<Reply> {
        let mut request = Vec::new();
        encode_command(&mut request, command.iter().map(|word| word.as_bytes()));
        let exchange = async {
            self.stream.write_all(&request).await?;
            read_reply(&mut *self.stream).await
        };
        match timeout(self.patience, exchange).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(broken(&self.address, &error)),
            Err(_) => Err(silent(&self.address, self.patience)),
        }
    }
}

/// Whether the same command may succeed in a moment.
pub fn is_transient(error: &str) -> bool {
    TRANSIENT.iter().any(|code| error.starts_with(code))
}

/// Whether the node has never heard of the command.
pub fn is_unknown(error: &str) -> bool {
    let error = error.to_ascii_lowercase();
    error.starts_with("err unknown command") || error.starts_with("err unknown subcommand")
}

/// What a node's error means to whoever typed the command of ours.
pub fn refusal(address: &Address, command: &[&str], text: &str) -> Failure {
    let command = spoken(command);
    if text.starts_with("NOPERM") {
        Failure::refused(format!(
            "{address} does not let this user do {command} ({text}); name another one with --user or \
             QUORIS_USER"
        ))
    } else if text.starts_with("NOAUTH") || text.starts_with("WRONGPASS") {
        let way_out = "give the right one with --password-file or QUORIS_PASSWORD";
        Failure::unreachable(format!("{address} wants a password ({text}); {way_out}"))
    } else if text.starts_with("DENIED") {
        Failure::unreachable(format!(
            "{address} is in protected mode and answers its own machine only; set requirepass on \
             it, or protected-mode no in a network that you trust"
        ))
    } else if is_transient(text) {
        Failure::unfinished(format!("{address} cannot answer {command} yet: {text}"))
    } else if is_unknown(text) {
        Failure::refused(format!(
            "{address} does not know {command}: its release is older than this tool; upgrade it"
        ))
    } else {
        Failure::refused(format!("{address} refused {command}: {text}"))
    }
}

/// A command as an error may show it: a subcommand, but never a password or a plan.
fn spoken(command: &[&str]) -> String {
    match command {
        ["CLUSTER" | "CONFIG", subcommand, ..] => format!("{} {subcommand}", command[0]),
        _ => command[0].into(),
    }
}

fn broken(address: &Address, error: &io::Error) -> Failure {
    Failure::unreachable(format!("{address} broke the connection off: {error}; see its log"))
}

fn silent(address: &Address, patience: Duration) -> Failure {
    let seconds = patience.as_secs();
    Failure::unreachable(format!(
        "{address} did not answer within {seconds} s; check the address and the node's log"
    ))
}

async fn read_reply(stream: &mut dyn Stream) -> io::Result<Reply> {
    let malformed =
        |error: ReplyError| io::Error::new(io::ErrorKind::InvalidData, error.to_string());
    let mut scanner = ReplyScanner::default();
    let mut received = Vec::new();
    loop {
        if stream.read_buf(&mut received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if scanner.scan(&received).map_err(malformed)?.is_some() {
            let (reply, _) = Reply::parse(&received).map_err(malformed)?.expect("it was scanned");
            return Ok(reply);
        }
        if received.len() > REPLY_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "an endless reply"));
        }
    }
}

async fn read_replies(
    stream: &mut (impl AsyncReadExt + Unpin),
    count: usize,
) -> io::Result<Vec<Reply>> {
    let malformed =
        |error: ReplyError| io::Error::new(io::ErrorKind::InvalidData, error.to_string());
    let mut scanner = ReplyScanner::default();
    let (mut received, mut start) = (Vec::with_capacity(READ_BYTES), 0);
    let mut replies = Vec::with_capacity(count);
    while replies.len() < count {
        if let Some(length) = scanner.scan(&received[start..]).map_err(malformed)? {
            let reply = Reply::parse(&received[start..start + length]).map_err(malformed)?;
            replies.push(reply.expect("it was scanned").0);
            start += length;
            continue;
        }
        received.drain(..start);
        start = 0;
        if stream.read_buf(&mut received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(replies)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// What the client makes of a node that answers with these bytes.
    async fn hear(bytes: &'static [u8]) -> Outcome<Reply> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("it is bound").port();
        let node = async {
            let (mut stream, _) = listener.accept().await.expect("the client comes");
            let mut request = [0; 14];
            stream.read_exact(&mut request).await.expect("the client asks");
            assert_eq!(&request, b"*1\r\n$4\r\nPING\r\n");
            stream.write_all(bytes).await.expect("the client listens");
        };
        let client = async { Connection::ping(&Address::new("127.0.0.1", port), None).await };
        tokio::join!(node, client).1
    }

    #[tokio::test]
    async fn every_kind_of_reply_is_understood() {
        let pong = hear(b"+PONG\r\n").await.expect("simple");
        assert_eq!(pong.text().as_deref(), Some("PONG"));
        let bulk = hear(b"$3\r\na\r\n\r\n").await.expect("bulk");
        assert_eq!(bulk.text().as_deref(), Some("a\r\n"));
        assert_eq!(hear(b":-7\r\n").await.expect("integer"), Reply::Integer(-7));
        assert_eq!(hear(b"$-1\r\n").await.expect("null"), Reply::Null);
        assert_eq!(hear(b"*-1\r\n").await.expect("null array"), Reply::Null);
        let map = hear(b"*2\r\n+slots\r\n*1\r\n:5\r\n").await.expect("array");
        assert_eq!(map.field("slots"), Some(&Reply::Array(vec![Reply::Integer(5)])));
    }

    #[tokio::test]
    async fn an_error_keeps_the_nodes_words() {
        let failure = hear(b"-ERR no such thing\r\n").await.expect_err("an error");
        assert!(failure.to_string().ends_with("refused PING: ERR no such thing"), "{failure}");
        let failure = hear(b"-NOAUTH Authentication required.\r\n").await.expect_err("an error");
        assert!(failure.to_string().contains("--password"), "{failure}");
    }

    #[tokio::test]
    async fn what_is_no_reply_is_refused() {
        for bytes in
            [&b"HTTP/1.1 400\r\n"[..], b"$5\r\nab\r\nxyz", b"$99999999999\r\n", b":x\r\n", b"+cut"]
        {
            let failure = hear(bytes).await.expect_err("no reply");
            assert_eq!(failure.code, crate::failure::Code::Unreachable, "{failure}");
        }
    }
}
