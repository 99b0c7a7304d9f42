//! The simulated application client. It follows redirects, retries rejected requests, times out,
//! and distinguishes "not executed" from "outcome unknown".

use std::io;
use std::time::Duration;

use quoris_resp::{Reply, encode_command};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use turmoil::net::TcpStream;

use crate::world::Seeds;

/// The timeout for connecting and for one reply, in simulated time.
const PATIENCE: Duration = Duration::from_secs(2);
/// The delay before retrying a rejected request.
const PAUSE: Duration = Duration::from_millis(30);
/// The number of attempts before a request is reported as refused.
const ATTEMPTS: u32 = 60;

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The server's reply.
    Reply(Reply),
    /// The request was definitely not executed.
    Refused,
    /// The request may have been executed, or may still be.
    Unknown,
}

/// A cluster client with at most one open connection.
pub struct Client {
    /// The nodes that the client may connect to.
    nodes: Seeds,
    /// The address of the node that receives the next request.
    at: String,
    stream: Option<TcpStream>,
    /// If false, the client unsafely retries requests whose outcome is unknown. Used only to test
    /// the checkers.
    is_careful: bool,
}

impl Client {
    /// Creates a client that first contacts node `first`, modulo the number of nodes.
    pub fn new(nodes: Seeds, first: usize, is_careful: bool) -> Self {
        let all = nodes.all();
        let at = all[first % all.len()].clone();
        Client { nodes, at, stream: None, is_careful }
    }

    /// Sends one command, following redirects and retrying rejections.
    pub async fn request(&mut self, words: &[&str]) -> Answer {
        self.insist(&[words.to_vec()], PATIENCE).await
    }

    /// Like [`Client::request`] with a custom timeout, for blocking commands. The client closes the
    /// connection when the timeout expires.
    pub async fn wait(&mut self, words: &[&str], patience: Duration) -> Answer {
        self.insist(&[words.to_vec()], patience).await
    }

    /// Sends `commands` in a `MULTI`/`EXEC` transaction and returns the outcome of `EXEC`.
    pub async fn transaction(&mut self, commands: &[&[&str]]) -> Answer {
        self.insist(&transaction(commands), PATIENCE).await
    }

    /// Watches `keys` and returns their values, keeping the connection for [`Client::exec`].
    /// Returns `None` if the caller must retry.
    pub async fn watch(&mut self, keys: &[&str]) -> Option<Vec<Reply>> {
        let mut requests = vec![[&["WATCH"][..], keys].concat()];
        requests.extend(keys.iter().map(|key| vec!["GET", *key]));
        match self.attempt(&requests, PATIENCE).await {
            Attempt::Done(mut replies) => {
                replies.remove(0);
                Some(replies)
            }
            failed => {
                self.move_on(failed).await;
                None
            }
        }
    }

    /// Runs a transaction on the connection of the preceding [`Client::watch`]. Returns the outcome
    /// of `EXEC`, which is a null reply if a watched key changed.
    pub async fn exec(&mut self, commands: &[&[&str]]) -> Answer {
        if self.stream.is_none() || !self.nodes.has(&self.at) {
            // A new connection would not be watching the keys.
            return Answer::Refused;
        }
        match self.attempt(&transaction(commands), PATIENCE).await {
            Attempt::Done(replies) => Answer::last_of(replies),
            Attempt::Unknown => Answer::Unknown,
            refused => {
                self.move_on(refused).await;
                Answer::Refused
            }
        }
    }

    async fn insist(&mut self, requests: &[Vec<&str>], patience: Duration) -> Answer {
        for _ in 0..ATTEMPTS {
            match self.attempt(requests, patience).await {
                Attempt::Done(replies) => return Answer::last_of(replies),
                Attempt::Unknown if self.is_careful => return Answer::Unknown,
                failed => self.move_on(failed).await,
            }
        }
        Answer::Refused
    }

    /// Sends `requests` as one pipeline to the current node.
    async fn attempt(&mut self, requests: &[Vec<&str>], patience: Duration) -> Attempt {
        if !self.nodes.has(&self.at) {
            // The node left the cluster and may belong to another one by now.
            self.go_to(self.next_node());
        }
        if self.stream.is_none() {
            match timeout(PATIENCE, TcpStream::connect(self.at.as_str())).await {
                Ok(Ok(stream)) => self.stream = Some(stream),
                // Nothing was sent yet.
                Ok(Err(_)) | Err(_) => return Attempt::Later,
            }
        }
        let stream = self.stream.as_mut().expect("connected above");
        if let Ok(Ok(replies)) = timeout(patience, exchange(stream, requests)).await {
            // Classify by the first error: EXECABORT only reports that an earlier command was
            // rejected.
            let mut errors = replies.iter().filter_map(Reply::as_error);
            let error = errors.find(|text| !is_an_answer(text)).map(judge);
            return error.unwrap_or(Attempt::Done(replies));
        }
        // The request may still be delivered late, so the connection must not be reused.
        self.go_to(self.next_node());
        Attempt::Unknown
    }

    async fn move_on(&mut self, from: Attempt) {
        if let Attempt::Elsewhere(address) = from {
            return self.go_to(address);
        }
        self.go_to(self.next_node());
        tokio::time::sleep(PAUSE).await;
    }

    fn go_to(&mut self, address: String) {
        self.at = address;
        self.stream = None;
    }

    fn next_node(&self) -> String {
        let nodes = self.nodes.all();
        let here = nodes.iter().position(|node| *node == self.at).unwrap_or(0);
        nodes[(here + 1) % nodes.len()].clone()
    }
}

impl Answer {
    fn last_of(mut replies: Vec<Reply>) -> Answer {
        Answer::Reply(replies.pop().expect("every request has a reply"))
    }
}

enum Attempt {
    /// One reply per request.
    Done(Vec<Reply>),
    /// The requests may have been executed, or may still be.
    Unknown,
    /// Not executed; retry at this address.
    Elsewhere(String),
    /// Not executed; retry after a delay.
    Later,
}

fn transaction<'a>(commands: &[&[&'a str]]) -> Vec<Vec<&'a str>> {
    let mut requests = vec![vec!["MULTI"]];
    requests.extend(commands.iter().map(|words| words.to_vec()));
    requests.push(vec!["EXEC"]);
    requests
}

/// Returns whether the workload handles this error itself: an existing consumer group or an unknown
/// script.
fn is_an_answer(error: &str) -> bool {
    ["BUSYGROUP", "NOSCRIPT"].iter().any(|word| error.starts_with(word))
}

/// Determines from an error reply whether the request may have been executed.
fn judge(text: &str) -> Attempt {
    let mut words = text.split(' ');
    match words.next() {
        Some("MOVED") => {
            words.nth(1).map_or(Attempt::Later, |to| Attempt::Elsewhere(to.to_owned()))
        }
        // A follower replies READONLY to a write that has no key to redirect by.
        Some(
            "CLUSTERDOWN" | "TRYAGAIN" | "LOADING" | "MASTERDOWN" | "UNBLOCKED" | "EXECABORT"
            | "READONLY",
        ) => Attempt::Later,
        _ if text.starts_with("ERR outcome unknown") => Attempt::Unknown,
        _ => panic!("unexpected error reply: {text}"),
    }
}

/// Sends one command to one node on a new connection.
///
/// # Errors
/// Returns an error if the connection fails or no reply arrives within the time limit.
pub async fn ask(address: &str, words: &[&str], patience: Duration) -> io::Result<Reply> {
    let asked = async {
        let mut stream = TcpStream::connect(address).await?;
        let mut replies = exchange(&mut stream, &[words.to_vec()]).await?;
        Ok(replies.pop().expect("a request has a reply"))
    };
    timeout(patience, asked).await?
}

async fn exchange(stream: &mut TcpStream, requests: &[Vec<&str>]) -> io::Result<Vec<Reply>> {
    let mut sent = Vec::new();
    for words in requests {
        encode_command(&mut sent, words.iter().map(|word| word.as_bytes()));
    }
    stream.write_all(&sent).await?;
    let (mut received, mut replies) = (Vec::new(), Vec::new());
    while replies.len() < requests.len() {
        let parsed = Reply::parse(&received)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
        if let Some((reply, length)) = parsed {
            received.drain(..length);
            replies.push(reply);
        } else if stream.read_buf(&mut received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(replies)
}
