//! What a replica says to its master, and hears from it.
//!
//! ```text
//! AUTH …, REPLCONF …
//! PSYNC ? -1              +FULLRESYNC history offset   $length   an RDB file   writes …
//! PSYNC history offset    +CONTINUE history                                    writes …
//! REPLCONF ACK offset     after whatever was applied, and every second
//! ```

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use quoris_consensus::Backoff;
use quoris_resp::encode_command;
use quoris_shard::Intake;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::{Instant, sleep, timeout};

use super::Link;
use crate::connection::Socket;
use crate::gateway::Gateway;

/// Between two `REPLCONF ACK`s, and the longest delay between two attempts to connect.
const PERIOD: Duration = Duration::from_secs(1);
/// Applied at once: about a millisecond of small keys.
const PIECE_BYTES: usize = 64 << 10;
/// No answer of a master is longer.
const LINE_BYTES_MAX: u64 = 1024;
/// How files begin of releases before 7.0, which tell times to live as durations and scripts as their text.
const TOO_OLD: &[u8; 8] = b"REDIS000";

/// Why a connection has ended.
enum Broken {
    /// Another attempt may help.
    Link(String),
    /// The node cannot become what the master is.
    Data(String),
}

impl From<io::Error> for Broken {
    fn from(error: io::Error) -> Self {
        Broken::Link(error.to_string())
    }
}

/// A whole copy of the master's data.
struct Replica {
    /// The name of the stream that it goes on with.
    history: String,
    intake: Intake,
}

/// Follows a master over one connection after the other, for as long as that makes sense.
pub(super) async fn follow(gateway: &Gateway, host: &str, port: u16) {
    let address =
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let (upstream, mut replica) = (&gateway.upstream, None);
    let mut backoff = Backoff::new(PERIOD / 4, PERIOD, gateway.entropy.next_u64());
    loop {
        let started = Instant::now();
        let Err(broken) = replicate(gateway, &address, &mut replica).await;
        if started.elapsed() > PERIOD {
            backoff.reset();
        }
        upstream.link.set(Some(Link::Down));
        let (Broken::Link(problem) | Broken::Data(problem)) = &broken;
        let problem = problem.replace(char::is_control, " ");
        let is_news = upstream.problem.replace(Some(problem.clone())).as_ref() != Some(&problem);
        if matches!(broken, Broken::Data(_)) {
            tracing::error!("{address} cannot be followed any further: {problem}");
            return;
        }
        if is_news {
            tracing::warn!("follow {address}: {problem}; retrying");
        }
        sleep(backoff.next_delay()).await;
    }
}

async fn replicate(
    gateway: &Gateway,
    address: &str,
    replica: &mut Option<Replica>,
) -> Result<Infallible, Broken> {
    let mut master = Master::greet(gateway, address).await?;
    let (history, next) = replica.as_ref().map_or(("?", "-1".to_owned()), |known| {
        let received = known.intake.applied() + known.intake.waiting_bytes() as u64;
        (&known.history, (received + 1).to_string())
    });
    let answer = master.ask(&["PSYNC", history, &next]).await?;
    let strange = || Broken::Link(format!("it has answered {answer:?}"));
    match (&answer.split(' ').collect::<Vec<_>>()[..], replica.as_mut()) {
        (["+FULLRESYNC", history, offset], _) => {
            let offset = offset.parse::<i64>().ok().and_then(|it| it.try_into().ok());
            *replica = None;
            let intake = master.receive_file(offset.ok_or_else(strange)?).await?;
            *replica = Some(Replica { history: (*history).to_owned(), intake });
            tracing::info!("took in {} keys of {address}", gateway.shard.key_count());
        }
        (["+CONTINUE", history], Some(known)) => (*history).clone_into(&mut known.history),
        (["+CONTINUE"], Some(_)) => {}
        _ => return Err(strange()),
    }
    gateway.upstream.link.set(Some(Link::Up));
    gateway.upstream.problem.take();
    master.receive_writes(&mut replica.as_mut().expect("it was made, or known").intake).await
}

/// A connection to the master.
struct Master<'a> {
    gateway: &'a Gateway,
    socket: BufReader<Box<dyn Socket>>,
    /// `repl-timeout`
    patience: Duration,
}

impl<'a> Master<'a> {
    async fn greet(gateway: &'a Gateway, address: &str) -> io::Result<Self> {
        let config = gateway.config.borrow().clone();
        let patience = config.repl_timeout();
        let socket = timeout(patience, (gateway.dial)(address.to_owned())).await??;
        let mut master = Master { gateway, socket: BufReader::new(socket), patience };
        if let Some(password) = config.masterauth() {
            master.ask(&["AUTH", config.masteruser().unwrap_or("default"), password]).await?;
        }
        let port = gateway.ports.get().main().to_string();
        master.ask(&["REPLCONF", "listening-port", &port, "capa", "psync2"]).await?;
        // Valkey sends fields that expire to its equals only. Redis refuses the word, which does no harm.
        master.say(&["REPLCONF", "version", "9.0.0"]).await?;
        master.line().await?;
        Ok(master)
    }

    async fn say(&mut self, words: &[&str]) -> io::Result<()> {
        let mut request = Vec::new();
        encode_command(&mut request, words.iter().map(|word| word.as_bytes()));
        timeout(self.patience, self.socket.write_all(&request)).await?
    }

    async fn ask(&mut self, words: &[&str]) -> io::Result<String> {
        self.say(words).await?;
        let answer = self.line().await?;
        match answer.strip_prefix('-') {
            Some(error) => Err(io::Error::other(format!("{}: {error}", words[0]))),
            None => Ok(answer),
        }
    }

    /// The next line that is not empty: those are sent while a file is made.
    async fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        while line.trim().is_empty() {
            line.clear();
            let mut bounded = (&mut self.socket).take(LINE_BYTES_MAX);
            not_the_end(timeout(self.patience, bounded.read_line(&mut line)).await??)?;
        }
        Ok(line.trim().to_owned())
    }

    /// Replaces all data by what the master has had at an offset.
    async fn receive_file(&mut self, offset: u64) -> Result<Intake, Broken> {
        let head = self.line().await?;
        let len = head.strip_prefix('$').and_then(|len| len.parse::<u64>().ok());
        let len = len.ok_or_else(|| Broken::Link(format!("{head:?} instead of a file")))?;
        let (mut file, mut magic) = ((&mut self.socket).take(len), [0; TOO_OLD.len()]);
        timeout(self.patience, file.read_exact(&mut magic)).await.map_err(io::Error::from)??;
        if magic == *TOO_OLD {
            return Err(Broken::Data("it is older than Redis 7.0: see cluster-cli import".into()));
        }
        check_alone(self.gateway)?;
        if !self.gateway.shard.pending_settings.are_settled() {
            return Err(Broken::Link("this node is still starting".into()));
        }
        self.gateway.upstream.link.set(Some(Link::Syncing));
        let (mut intake, mut piece) = (Intake::begin(&self.gateway.shard), vec![0; PIECE_BYTES]);
        intake.take(&magic).await.map_err(Broken::Data)?;
        while file.limit() > 0 {
            let read = timeout(self.patience, file.read(&mut piece)).await;
            let count = not_the_end(read.map_err(io::Error::from)??)?;
            intake.take(&piece[..count]).await.map_err(Broken::Data)?;
        }
        intake.end_file(offset).await.map_err(Broken::Data)?;
        Ok(intake)
    }

    async fn receive_writes(&mut self, intake: &mut Intake) -> Result<Infallible, Broken> {
        let mut heard = Instant::now();
        while heard.elapsed() < self.patience {
            self.gateway.upstream.offset.set(intake.applied());
            self.say(&["REPLCONF", "ACK", &intake.applied().to_string()]).await?;
            // A transaction is looked at from its beginning whenever more of it has come.
            let mut piece = Vec::with_capacity(PIECE_BYTES.max(intake.waiting_bytes()));
            if let Ok(read) = timeout(PERIOD, self.socket.read_buf(&mut piece)).await {
                not_the_end(read?)?;
                check_alone(self.gateway)?;
                intake.take(&piece).await.map_err(Broken::Data)?;
                heard = Instant::now();
            }
        }
        Err(Broken::Link("it says nothing any more".into()))
    }
}

/// Another node would not know that it may not write.
fn check_alone(gateway: &Gateway) -> Result<(), Broken> {
    let has_company = || Broken::Data("other nodes have joined this one".into());
    gateway.cluster().is_alone().then_some(()).ok_or_else(has_company)
}

fn not_the_end(count: usize) -> io::Result<usize> {
    if count == 0 { Err(io::Error::other("it has closed the connection")) } else { Ok(count) }
}
