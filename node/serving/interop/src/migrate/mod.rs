//! `MIGRATE`: transfers keys to another server and deletes them once it has them.
//!
//! Writes on this node are paused during the transfer (Redis blocks entirely), so the deleted
//! values are the ones that were sent. The deletion is a log entry that includes each key's digest,
//! in case leadership changes in between. A key may then end up on both servers, but never on
//! neither.

mod request;
mod target;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::session::Session;
use quoris_gateway::{Gateway, ParkedClients, node_error};
use quoris_resp::encode_command;
use quoris_shard::tags::MIGRATE_COMMAND_DELETE;
use quoris_shard::{KeyView, Shard};
use quoris_shard_api::Writes;
use tokio::time::{Instant, sleep};

use self::request::MigrateArgs;
pub use self::target::{Dial, Target, dial};

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long to wait for entries to be committed and applied.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The internal command that deletes keys whose digests are unchanged. Its name is part of the log
/// format.
const DELETE_IF_DIGEST_COMMAND: &[u8] = b"quoris.delete-migrated";

/// One call of `MIGRATE`.
pub struct MigrateTask {
    request: MigrateArgs,
    db: u16,
    parked: Rc<ParkedClients>,
    writes: Rc<dyn Writes<Session>>,
    shard: Rc<Shard>,
    dial: Dial,
}

/// A key that the target has accepted, and the digest of its value.
type Transferred<'a> = (&'a [u8], u128);

impl MigrateTask {
    /// Parses a request on database `db`.
    ///
    /// # Errors
    /// Returns Redis's errors for invalid arguments.
    pub fn new(
        args: &Args<'_>,
        db: u16,
        gateway: &Gateway,
        shard: Rc<Shard>,
        dial: Dial,
    ) -> Result<Self> {
        let (parked, writes) = (Rc::clone(&gateway.parked), Rc::clone(&gateway.service));
        let (request, topology) = (MigrateArgs::parse(args)?, gateway.cluster.view.topology());
        let is_stream = |key: &Vec<u8>| topology.feeds().by_stream(db, key).is_some();
        if !request.copy && request.keys.iter().any(is_stream) {
            return Err(quoris_engine::feeds::PROTECTED);
        }
        Ok(MigrateTask { request, db, parked, writes, shard, dial })
    }

    /// Transfers the keys and returns the status reply, `OK` or `NOKEY`.
    ///
    /// # Errors
    /// `IOERR`, the target's error, or an error that tells whether the keys may have been deleted.
    pub async fn run(self) -> Result<&'static str> {
        let _pause = self.parked.pause_writes();
        self.drain_writes().await?;
        let keys: Vec<&[u8]> = self.request.keys.iter().map(Vec::as_slice).collect();
        let shard = &self.shard;
        // Like any read, this sees an expiry only once it is committed.
        if shard.committed_keys().await.has_pending_expiry(self.db)
            && tokio::time::timeout(COMMIT_TIMEOUT, shard.commit_current_time()).await != Ok(true)
        {
            return Err(node_error::TRY_AGAIN);
        }
        let largest =
            |view: KeyView<'_>| keys.iter().filter_map(|key| view.dump_bytes(self.db, key)).max();
        let Some(bytes_max) = largest(shard.committed_keys().await) else { return Ok("NOKEY") };
        // Peak memory is twice the largest `DUMP` payload, which is copied into the request.
        if 2 * bytes_max > shard.output_bytes_max() {
            return Err(quoris_engine::error::OUT_OF_MEMORY);
        }
        let mut target = Target::open(&self.dial, &self.request).await?;
        let (transferred, error) = self.transfer(&keys, &mut target).await;
        if !self.request.copy && !transferred.is_empty() {
            self.delete_transferred(&transferred).await?;
        }
        error.map_or(Ok("OK"), Err)
    }

    /// Waits until all accepted writes are applied, then confirms leadership.
    async fn drain_writes(&self) -> Result {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        while !self.writes.is_idle() || !self.shard.is_committed() {
            if Instant::now() > deadline {
                return Err(node_error::TRY_AGAIN);
            }
            sleep(POLL_INTERVAL).await;
        }
        self.shard.group().renew_lease().await.map_err(|_| node_error::TRY_AGAIN)
    }

    /// Sends the existing keys. Returns the ones that the target accepted, and any error.
    async fn transfer<'a>(
        &self,
        keys: &[&'a [u8]],
        target: &mut Target,
    ) -> (Vec<Transferred<'a>>, Option<CommandError>) {
        let mut sent = Vec::new();
        for key in keys {
            let Some(dump) = self.shard.committed_keys().await.dump_key(self.db, key) else {
                continue;
            };
            let now_ms = self.shard.now_ms();
            let ttl_ms = dump
                .expire_at_ms
                .map_or(0, |expire_at_ms| expire_at_ms.saturating_sub(now_ms).max(1));
            if let Err(error) = target.restore(&self.request, key, ttl_ms, &dump).await {
                // Earlier keys may have arrived, but none is acknowledged, so keep them all.
                return (Vec::new(), Some(error));
            }
            sent.push((*key, dump.digest));
        }
        let (mut transferred, mut first_error) = (Vec::new(), None);
        for sent_key in sent {
            match target.read_status().await {
                Ok(Ok(())) => transferred.push(sent_key),
                Ok(Err(rejection)) => first_error = first_error.or(Some(rejection)),
                Err(io_error) => return (transferred, Some(io_error)),
            }
        }
        (transferred, first_error)
    }

    /// Deletes the transferred keys and waits until that is applied.
    async fn delete_transferred(&self, transferred: &[Transferred<'_>]) -> Result {
        self.shard.propose(MIGRATE_COMMAND_DELETE, deletion_payload(self.db, transferred));
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        let is_any_present = |view: KeyView<'_>| {
            transferred.iter().any(|(key, digest)| view.is_key_unchanged(self.db, key, *digest))
        };
        while self.shard.keys().map_or(true, is_any_present) {
            if !self.shard.group().is_leader() || Instant::now() > deadline {
                return Err(node_error::OUTCOME_UNKNOWN);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// The log entry that deletes each key if its value still has the given digest.
fn deletion_payload(db: u16, transferred: &[Transferred<'_>]) -> Bytes {
    let mut out = Vec::new();
    encode_command(&mut out, [b"SELECT" as &[u8], db.to_string().as_bytes()].into_iter());
    let mut command = vec![DELETE_IF_DIGEST_COMMAND.to_vec()];
    for (key, digest) in transferred {
        command.extend([key.to_vec(), format!("{digest:032x}").into_bytes()]);
    }
    encode_command(&mut out, command.iter().map(Vec::as_slice));
    out.into()
}
