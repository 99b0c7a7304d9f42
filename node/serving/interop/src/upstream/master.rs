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

use quoris_backoff::Backoff;
use quoris_client::Connection;
use quoris_gateway::{MasterLink, Socket, host_and_port};
use quoris_shard::{DataError, ReplicationImporter};
use tokio::time::{Instant, sleep, timeout};

use super::Upstream;

/// Interval of `REPLCONF ACK`, and the maximum delay between connection attempts.
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes applied at a time: about a millisecond's worth of small keys.
const CHUNK_BYTES: usize = 64 << 10;
/// Limit on a reply line from the master. Redis's protected mode error exceeds 1 KiB.
const LINE_BYTES_MAX: usize = 4 << 10;
/// The RDB magic of releases before 7.0, which replicate relative TTLs and scripts verbatim.
const PRE_7_0_MAGIC: &[u8; 8] = b"REDIS000";

/// Why replication over one connection ended.
enum ReplicationError {
    /// A connection failure; replication is retried.
    Transient(String),
    /// The master's data cannot be replicated; replication stops.
    Fatal(String),
}

impl From<DataError> for ReplicationError {
    fn from(error: DataError) -> Self {
        Self::Fatal(error.to_string())
    }
}

impl From<io::Error> for ReplicationError {
    fn from(error: io::Error) -> Self {
        ReplicationError::Transient(error.to_string())
    }
}

/// The state after a full resync, which later connections continue with a partial one.
struct SyncState {
    /// The master's replication ID.
    replid: String,
    importer: ReplicationImporter,
}

/// Replicates from a master, reconnecting with backoff, until a fatal error.
pub(super) async fn replicate_with_retries(upstream: &Upstream, host: &str, port: u16) {
    let (address, mut sync_state) = (host_and_port(host, port), None);
    let mut backoff = Backoff::new(ACK_INTERVAL / 4, ACK_INTERVAL, upstream.entropy.next_u64());
    loop {
        let started_at = Instant::now();
        let Err(failure) = replicate(upstream, &address, &mut sync_state).await;
        if started_at.elapsed() > ACK_INTERVAL {
            backoff.reset();
        }
        upstream.routing.set_master_link(Some(MasterLink::Down));
        let (ReplicationError::Transient(error) | ReplicationError::Fatal(error)) = &failure;
        let error = error.replace(char::is_control, " ");
        let is_new_error =
            upstream.last_error.replace(Some(error.clone())).as_ref() != Some(&error);
        if matches!(failure, ReplicationError::Fatal(_)) {
            tracing::error!(master = %address, %error, "replication stopped");
            return;
        }
        if is_new_error {
            tracing::warn!(master = %address, %error, "replication link failed; retrying");
        }
        sleep(backoff.next_delay()).await;
    }
}

async fn replicate(
    upstream: &Upstream,
    address: &str,
    sync_state: &mut Option<SyncState>,
) -> Result<Infallible, ReplicationError> {
    let mut master = Master::handshake(upstream, address).await?;
    let (replid, next_offset) = sync_state.as_ref().map_or(("?", "-1".to_owned()), |state| {
        let received = state.importer.applied_offset() + state.importer.buffered_bytes() as u64;
        (&state.replid, (received + 1).to_string())
    });
    let reply = master.call(&["PSYNC", replid, &next_offset]).await?;
    let unexpected =
        || ReplicationError::Transient(format!("unexpected reply to PSYNC: {reply:?}"));
    match (&reply.split(' ').collect::<Vec<_>>()[..], sync_state.as_mut()) {
        (["+FULLRESYNC", replid, offset], _) => {
            let offset = offset.parse::<i64>().ok().and_then(|value| value.try_into().ok());
            *sync_state = None;
            let importer = master.receive_rdb(offset.ok_or_else(unexpected)?).await?;
            *sync_state = Some(SyncState { replid: (*replid).to_owned(), importer });
            tracing::info!(master = %address, keys = upstream.shard.key_count(), "full resync finished");
        }
        (["+CONTINUE", replid], Some(state)) => (*replid).clone_into(&mut state.replid),
        (["+CONTINUE"], Some(_)) => {}
        _ => return Err(unexpected()),
    }
    upstream.routing.set_master_link(Some(MasterLink::Up));
    upstream.last_error.take();
    master.receive_writes(&mut sync_state.as_mut().expect("a resync has succeeded").importer).await
}

/// A connection to the master.
struct Master<'a> {
    upstream: &'a Upstream,
    connection: Connection<Box<dyn Socket>>,
    /// `repl-timeout`
    repl_timeout: Duration,
}

impl<'a> Master<'a> {
    async fn handshake(upstream: &'a Upstream, address: &str) -> io::Result<Self> {
        let config = upstream.config.borrow().clone();
        let repl_timeout = config.repl_timeout();
        let socket = timeout(repl_timeout, (upstream.dial)(address.to_owned())).await??;
        let connection = Connection::new(socket, LINE_BYTES_MAX);
        let mut master = Master { upstream, connection, repl_timeout };
        if let Some(password) = config.masterauth() {
            master.call(&["AUTH", config.masteruser().unwrap_or("default"), password]).await?;
        }
        let port = upstream.ports.get().main().to_string();
        master.call(&["REPLCONF", "listening-port", &port, "capa", "psync2"]).await?;
        // Valkey sends hash field TTLs only to replicas that announce its version. Redis rejects
        // the option, which is harmless.
        master.send(&["REPLCONF", "version", "9.0.0"]).await?;
        master.read_line().await?;
        Ok(master)
    }

    async fn send(&mut self, args: &[&str]) -> io::Result<()> {
        timeout(self.repl_timeout, self.connection.send(args)).await?
    }

    async fn call(&mut self, args: &[&str]) -> io::Result<String> {
        self.send(args).await?;
        let reply = self.read_line().await?;
        match reply.strip_prefix('-') {
            Some(error) => Err(io::Error::other(format!("{}: {error}", args[0]))),
            None => Ok(reply),
        }
    }

    /// Reads the next line that is not a keepalive. Each keepalive restarts the timeout.
    async fn read_line(&mut self) -> io::Result<String> {
        loop {
            if let Some(line) = self.connection.buffer().next_line() {
                return Ok(line);
            }
            timeout(self.repl_timeout, self.connection.fill()).await??;
        }
    }

    /// Replaces all data with the master's RDB file, which was taken at `offset`.
    async fn receive_rdb(&mut self, offset: u64) -> Result<ReplicationImporter, ReplicationError> {
        let header = self.read_line().await?;
        let len = header.strip_prefix('$').and_then(|len| len.parse::<usize>().ok());
        let mut remaining =
            len.and_then(|len| len.checked_sub(PRE_7_0_MAGIC.len())).ok_or_else(|| {
                ReplicationError::Transient(format!("expected an RDB file, got {header:?}"))
            })?;
        let read = timeout(self.repl_timeout, self.connection.receive_exact(PRE_7_0_MAGIC.len()));
        let magic = read.await.map_err(io::Error::from)??;
        if magic == PRE_7_0_MAGIC {
            return Err(ReplicationError::Fatal(
                "the master is older than Redis 7.0: see cluster-cli import".into(),
            ));
        }
        check_standalone(self.upstream)?;
        if self.upstream.shard.has_pending_settings() {
            return Err(ReplicationError::Transient("this node is still starting".into()));
        }
        self.upstream.routing.set_master_link(Some(MasterLink::Syncing));
        let mut importer = ReplicationImporter::begin_full_resync(&self.upstream.shard);
        importer.feed(magic).await?;
        while remaining > 0 {
            let read = self.connection.receive_up_to(remaining.min(CHUNK_BYTES));
            let chunk = timeout(self.repl_timeout, read).await.map_err(io::Error::from)??;
            remaining -= chunk.len();
            importer.feed(chunk).await?;
        }
        importer.end_file(offset).await?;
        Ok(importer)
    }

    async fn receive_writes(
        &mut self,
        importer: &mut ReplicationImporter,
    ) -> Result<Infallible, ReplicationError> {
        let mut last_input = Instant::now();
        while last_input.elapsed() < self.repl_timeout {
            self.upstream.offset.set(importer.applied_offset());
            self.send(&["REPLCONF", "ACK", &importer.applied_offset().to_string()]).await?;
            // An incomplete transaction is parsed again from its start, so grow the read size with
            // it.
            let read = self.connection.receive_up_to(CHUNK_BYTES.max(importer.buffered_bytes()));
            if let Ok(chunk) = timeout(ACK_INTERVAL, read).await {
                let chunk = chunk?;
                check_standalone(self.upstream)?;
                importer.feed(chunk).await?;
                last_input = Instant::now();
            }
        }
        Err(ReplicationError::Transient("the master timed out".into()))
    }
}

/// Fails if the node is no longer standalone, because another node would not know that writes are
/// forbidden.
fn check_standalone(upstream: &Upstream) -> Result<(), ReplicationError> {
    let not_standalone = || ReplicationError::Fatal("other nodes have joined this one".into());
    upstream.shard.cluster().view.is_single_node().then_some(()).ok_or_else(not_standalone)
}
