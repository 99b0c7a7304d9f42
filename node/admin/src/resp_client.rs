//! A minimal RESP client with which the dashboard API runs commands on nodes.

use std::io;
use std::time::Duration;

use quoris_consensus::{Tcp, Transport as _};
use quoris_diagnostics::endpoint::{Endpoint, Identity};
use quoris_diagnostics::status::parse_info;
use quoris_resp::{Reply, ReplyScanner, encode_command};
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, split,
};
use tokio::time::timeout;

/// A command name and its arguments.
pub(crate) type Command = Vec<String>;

/// User name and password; `None` to skip authentication.
pub(crate) type Credentials = Option<(String, String)>;

/// Limit on the total size of the replies to one pipeline.
const REPLIES_BYTES_MAX: usize = 16 << 20;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The name under which these connections appear in `CLIENT LIST`.
const CLIENT_NAME: &str = "dashboard";

#[derive(Debug)]
pub(crate) enum ClientError {
    /// The handshake failed: the node's error reply, or a description of an identity mismatch.
    Rejected(String),
    Io(io::Error),
}

impl From<io::Error> for ClientError {
    fn from(error: io::Error) -> Self {
        ClientError::Io(error)
    }
}

/// How a node is reached.
pub(crate) enum Route<'a> {
    /// In memory, to a node of this process that was looked up by its ID.
    Local(DuplexStream),
    /// Over TCP. No command is sent until the server has proved to be this member.
    Remote(&'a Endpoint),
}

/// Connects, logs in, sends `commands`, and returns the reply to each.
///
/// # Errors
/// If the node refuses the user, is not the expected one, or the connection fails.
pub(crate) async fn run_commands(
    route: Route<'_>,
    credentials: &Credentials,
    commands: &[Command],
) -> Result<Vec<Reply>, ClientError> {
    match route {
        Route::Local(stream) => exchange(stream, None, credentials, commands).await,
        Route::Remote(member) => {
            let connected = timeout(CONNECT_TIMEOUT, Tcp.connect(&member.to_string())).await;
            let stream = connected.map_err(io::Error::from)??;
            exchange(stream, Some(member), credentials, commands).await
        }
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite,
    expected: Option<&Endpoint>,
    credentials: &Credentials,
    commands: &[Command],
) -> Result<Vec<Reply>, ClientError> {
    let mut hello = vec!["HELLO", "3"];
    if let Some((user, password)) = credentials {
        hello.extend(["AUTH", user, password]);
    }
    hello.extend(["SETNAME", CLIENT_NAME]);
    let mut requests = Vec::new();
    encode_command(&mut requests, hello.iter().map(|word| word.as_bytes()));
    let (mut reader, mut writer) = split(stream);
    writer.write_all(&requests).await?;
    if let Reply::Error(text) = read_replies(&mut reader, 1).await?.remove(0) {
        return Err(ClientError::Rejected(text));
    }
    if let Some(expected) = expected {
        writer.write_all(b"INFO cluster\r\nCLUSTER MYID\r\n").await?;
        let ids = read_replies(&mut reader, 2).await?;
        if let Some(error) = ids.iter().find_map(Reply::as_error) {
            return Err(ClientError::Rejected(error.to_owned()));
        }
        let found =
            Identity::new(&parse_info(&ids[0]), ids[1].as_str().unwrap_or_default().to_owned());
        expected.verify(&found).map_err(|wrong| ClientError::Rejected(wrong.to_string()))?;
    }
    requests.clear();
    for command in commands {
        encode_command(&mut requests, command.iter().map(String::as_bytes));
    }
    // A node stops reading while its replies are unread, so write and read concurrently.
    let result =
        tokio::try_join!(writer.write_all(&requests), read_replies(&mut reader, commands.len()));
    Ok(result?.1)
}

async fn read_replies(
    reader: &mut (impl AsyncRead + Unpin),
    count: usize,
) -> io::Result<Vec<Reply>> {
    let malformed = |error: quoris_resp::ReplyError| {
        io::Error::new(io::ErrorKind::InvalidData, error.to_string())
    };
    let (mut replies, mut received, mut total_bytes) = (Vec::new(), Vec::new(), 0);
    let mut scanner = ReplyScanner::default();
    while replies.len() < count {
        if scanner.scan(&received).map_err(malformed)?.is_some() {
            let parsed = Reply::parse(&received).map_err(malformed)?;
            let (reply, len) = parsed.expect("the scanner found a complete reply");
            received.drain(..len);
            scanner = ReplyScanner::default();
            // Push messages are not replies to any command.
            if !matches!(reply, Reply::Push(_)) {
                replies.push(reply);
            }
            continue;
        }
        let len = reader.read_buf(&mut received).await?;
        total_bytes += len;
        if len == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if total_bytes > REPLIES_BYTES_MAX {
            let text = "the reply is longer than 16 MB";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
    }
    Ok(replies)
}
