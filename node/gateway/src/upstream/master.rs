//! The replica side of Redis's replication protocol.
//!
//! ```text
//! AUTH …, REPLCONF …
//! PSYNC ? -1              +FULLRESYNC replid offset   $length   an RDB file   writes …
//! PSYNC replid offset     +CONTINUE replid                                    writes …
//! REPLCONF ACK offset     after applying input, and every second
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

/// Interval of `REPLCONF ACK`, and the maximum delay between connection attempts.
const PERIOD: Duration = Duration::from_secs(1);
/// Bytes applied at a time: about a millisecond's worth of small keys.
const PIECE_BYTES: usize = 64 << 10;
/// Limit on a reply line from the master.
const LINE_BYTES_MAX: u64 = 1024;
/// The RDB magic of releases before 7.0, which replicate relative TTLs and scripts verbatim.
const TOO_OLD: &[u8; 8] = b"REDIS000";

/// Why replication over one connection ended.
enum Broken {
    /// A connection failure; replication is retried.
    Link(String),
    /// The master's data cannot be replicated; replication stops.
    Data(String),
}

impl From<io::Error> for Broken {
    fn from(error: io::Error) -> Self {
        Broken::Link(error.to_string())
    }
}

/// The state after a full resync, which later connections continue with a partial one.
struct Replica {
    /// The master's replication ID.
    history: String,
    intake: Intake,
}

/// Replicates from a master, reconnecting with backoff, until a fatal error.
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
            tracing::error!(master = %address, error = %problem, "replication stopped");
            return;
        }
        if is_news {
            tracing::warn!(master = %address, error = %problem, "replication link failed; retrying");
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
    let strange = || Broken::Link(format!("unexpected reply to PSYNC: {answer:?}"));
    match (&answer.split(' ').collect::<Vec<_>>()[..], replica.as_mut()) {
        (["+FULLRESYNC", history, offset], _) => {
            let offset = offset.parse::<i64>().ok().and_then(|it| it.try_into().ok());
            *replica = None;
            let intake = master.receive_file(offset.ok_or_else(strange)?).await?;
            *replica = Some(Replica { history: (*history).to_owned(), intake });
            tracing::info!(master = %address, keys = gateway.shard.key_count(), "full resync finished");
        }
        (["+CONTINUE", history], Some(known)) => (*history).clone_into(&mut known.history),
        (["+CONTINUE"], Some(_)) => {}
        _ => return Err(strange()),
    }
    gateway.upstream.link.set(Some(Link::Up));
    gateway.upstream.problem.take();
    master.receive_writes(&mut replica.as_mut().expect("a resync has succeeded").intake).await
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
        // Valkey sends hash field TTLs only to replicas that announce its version. Redis rejects
        // the option, which is harmless.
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

    /// Reads the next non-empty line. The master sends empty lines as keepalives while it writes
    /// the RDB file.
    async fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        while line.trim().is_empty() {
            line.clear();
            let mut bounded = (&mut self.socket).take(LINE_BYTES_MAX);
            not_the_end(timeout(self.patience, bounded.read_line(&mut line)).await??)?;
        }
        Ok(line.trim().to_owned())
    }

    /// Replaces all data with the master's RDB file, which was taken at `offset`.
    async fn receive_file(&mut self, offset: u64) -> Result<Intake, Broken> {
        let head = self.line().await?;
        let len = head.strip_prefix('$').and_then(|len| len.parse::<u64>().ok());
        let len = len.ok_or_else(|| Broken::Link(format!("expected an RDB file, got {head:?}")))?;
        let (mut file, mut magic) = ((&mut self.socket).take(len), [0; TOO_OLD.len()]);
        timeout(self.patience, file.read_exact(&mut magic)).await.map_err(io::Error::from)??;
        if magic == *TOO_OLD {
            return Err(Broken::Data("the master is older than Redis 7.0: see cluster-cli import".into()));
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
            // An incomplete transaction is parsed again from its start, so grow the read size with
            // it.
            let mut piece = Vec::with_capacity(PIECE_BYTES.max(intake.waiting_bytes()));
            if let Ok(read) = timeout(PERIOD, self.socket.read_buf(&mut piece)).await {
                not_the_end(read?)?;
                check_alone(self.gateway)?;
                intake.take(&piece).await.map_err(Broken::Data)?;
                heard = Instant::now();
            }
        }
        Err(Broken::Link("the master timed out".into()))
    }
}

/// Fails if the node is no longer standalone, because another node would not know that writes are
/// forbidden.
fn check_alone(gateway: &Gateway) -> Result<(), Broken> {
    let has_company = || Broken::Data("other nodes have joined this one".into());
    gateway.cluster().is_alone().then_some(()).ok_or_else(has_company)
}

fn not_the_end(count: usize) -> io::Result<usize> {
    if count == 0 { Err(io::Error::other("the master closed the connection")) } else { Ok(count) }
}
