//! Full and partial resynchronization of Redis replicas.

use std::pin::pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use quoris_engine::{CommandError, ReplicationStream, Result, ResyncStatus};
use quoris_gateway::node_error;
use quoris_gateway::session::{ReplicaLink, ReplicaState, Session};
use quoris_resp::encode_command;
use quoris_shard::ResyncSnapshot;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use super::Psync;
use crate::CopyScope;

/// Size of one chunk of the RDB file.
const CHUNK_BYTES: usize = 1 << 18;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Interval of the keepalive newlines while a replica waits for its snapshot.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a resync waits for this node to catch up with a replica that is ahead.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

const SNAPSHOT_FAILED: CommandError =
    CommandError::fixed("ERR Failed to create the snapshot for a full resync, see the node's log");

/// Makes the replica retry.
const NO_LEADER: CommandError = CommandError::fixed(
    "NOMASTERLINK This node is behind the replica, and its shard has no leader",
);

/// A replica waiting for the snapshot of its full resync.
pub(super) struct PendingSync {
    session: Weak<Session>,
    snapshot_tx: oneshot::Sender<SyncSnapshot>,
}

/// A finished snapshot and the stream position at which it started.
#[derive(Clone)]
struct SyncSnapshot {
    rdb: Rc<ResyncSnapshot>,
    /// `None` for an `rdb-only` client.
    stream: Option<ReplicationStream>,
}

impl Psync {
    fn register_replica(&self, session: &Rc<Session>, state: ReplicaState) {
        session.replica_link.borrow_mut().get_or_insert_default().state = state;
        let mut replicas = self.replicas.borrow_mut();
        if replicas.iter().all(|replica| replica.id != session.id) {
            replicas.push(Rc::clone(session));
        }
    }

    fn replication_stream(&self) -> Option<ReplicationStream> {
        self.shard.replication_stream(ReplicationStream::clone)
    }
}

/// Handles `PSYNC` for a replica that has `received` bytes of the stream `id`. Falls back to a full
/// resync if a partial one is impossible.
///
/// # Errors
/// Fails if the replica cannot be served now. It then retries.
pub async fn resync(
    psync: Rc<Psync>,
    session: Rc<Session>,
    (id, received): (Vec<u8>, u64),
) -> Result {
    session.replica_link.borrow_mut().get_or_insert_default().uses_psync = true;
    let started_at = Instant::now();
    loop {
        match psync.replication_stream().map(|stream| stream.resync_status(&id, received)) {
            Some(ResyncStatus::Resumable(id)) => {
                let Some(rest) = psync.backlog.borrow().read_from(received) else { break };
                tracing::info!(
                    client = session.id,
                    backlog_bytes = rest.len(),
                    "accepted a partial resync"
                );
                psync.clients.push(&session, |reply| {
                    reply.simple(&format!("CONTINUE {id}"));
                    reply.raw(&rest);
                });
                psync.stats.partial_resyncs.update(|count| count + 1);
                psync.register_replica(&session, ReplicaState::Online);
                return Ok(());
            }
            // This node has not yet applied entries that the replica got from another node.
            Some(ResyncStatus::Ahead) if started_at.elapsed() < CATCH_UP_TIMEOUT => {
                sleep(POLL_INTERVAL).await
            }
            Some(ResyncStatus::Ahead)
                if psync.shard.try_group().is_none_or(|group| group.leader().is_none()) =>
            {
                return Err(NO_LEADER);
            }
            _ => break,
        }
    }
    if id != b"?" {
        psync.stats.failed_partial_resyncs.update(|count| count + 1);
    }
    full_resync(psync, session).await
}

/// Sends a snapshot, followed by the stream from that point on.
///
/// # Errors
/// Fails if the replica cannot be served now. It then retries.
pub async fn full_resync(psync: Rc<Psync>, session: Rc<Session>) -> Result {
    let rdb_only = session.replica_link.borrow().as_ref().is_some_and(|link| link.rdb_only);
    let mut request = pin!(request_snapshot(&psync, &session, rdb_only));
    let snapshot = loop {
        match timeout(KEEPALIVE_INTERVAL, &mut request).await {
            Ok(snapshot) => break snapshot?,
            Err(_) => psync.clients.push(&session, |reply| reply.raw(b"\n")),
        }
    };
    if let Err(error) = CopyScope::of(&session).check(&psync.shard) {
        session.transport.close_after_reply();
        return Err(error);
    }
    let SyncSnapshot { rdb, stream: replication_stream } = snapshot;
    let uses_psync = session.replica_link.borrow().as_ref().ok_or(SNAPSHOT_FAILED)?.uses_psync;
    if uses_psync {
        // The commands that follow the snapshot count toward the offset, so subtract their length
        // from the announced offset.
        let snapshot_offset = replication_stream.as_ref().map_or(0, |stream| stream.end_offset);
        let id =
            replication_stream.map_or_else(|| "0".repeat(40), |stream| stream.id(snapshot_offset));
        let offset = snapshot_offset.saturating_sub(rdb.trailing_commands.len() as u64);
        psync.clients.push(&session, |reply| reply.simple(&format!("FULLRESYNC {id} {offset}")));
    }
    psync.stats.full_resyncs.update(|count| count + 1);
    send_rdb(&psync, &session, &rdb).await?;
    if rdb_only {
        session.transport.close_after_reply();
        return Ok(());
    }
    let set_online =
        |link: &mut ReplicaLink| std::mem::replace(&mut link.state, ReplicaState::Online);
    let state = session.replica_link.borrow_mut().as_deref_mut().map(set_online);
    let Some(ReplicaState::FullSync { buffered }) = state else { return Err(SNAPSHOT_FAILED) };
    tracing::info!(
        client = session.id,
        buffered_bytes = buffered.iter().map(Vec::len).sum::<usize>(),
        "sent the snapshot for a full resync"
    );
    psync.send_stream(&session, &rdb.trailing_commands);
    buffered.into_iter().for_each(|chunk| psync.send_stream(&session, &chunk));
    Ok(())
}

/// Returns a snapshot with every write that was acknowledged before the call.
async fn request_snapshot(
    psync: &Rc<Psync>,
    session: &Rc<Session>,
    rdb_only: bool,
) -> Result<SyncSnapshot> {
    while !psync.shard.is_loaded() || psync.shard.is_recovering() {
        sleep(POLL_INTERVAL).await;
    }
    if !psync.shard.catch_up().await {
        return Err(node_error::STALE_COPY);
    }
    if rdb_only {
        // The file for a replica is complete only with its trailing commands.
        let (shard, (file_tx, file)) = (Rc::clone(&psync.shard), oneshot::channel());
        // A task, because the client may disconnect.
        psync.tasks.spawn(async move { drop(file_tx.send(shard.dump_file().await)) });
        let file = file.await.map_err(|_| SNAPSHOT_FAILED)?.map_err(|error| {
            tracing::error!(%error, "failed to create the snapshot for a download");
            SNAPSHOT_FAILED
        })?;
        let rdb = Rc::new(ResyncSnapshot { file, trailing_commands: Vec::new() });
        return Ok(SyncSnapshot { rdb, stream: None });
    }
    let (snapshot_tx, receiver) = oneshot::channel();
    psync.waiting.borrow_mut().push(PendingSync { session: Rc::downgrade(session), snapshot_tx });
    if !psync.is_snapshotting.replace(true) {
        psync.tasks.spawn(take_snapshots(Rc::clone(psync)));
    }
    receiver.await.map_err(|_| SNAPSHOT_FAILED)
}

/// Sends the RDB file, at the pace at which the replica reads it.
async fn send_rdb(psync: &Psync, session: &Rc<Session>, rdb: &ResyncSnapshot) -> Result {
    let len = rdb.file.file_bytes();
    psync.clients.push(session, |reply| reply.raw(format!("${len}\r\n").as_bytes()));
    let mut position = 0;
    while position < len {
        let (group, file, lock) =
            (psync.shard.group(), rdb.file.clone(), Rc::clone(&psync.read_lock));
        let (chunk_tx, chunk) = oneshot::channel();
        // A connection that cannot write does not poll this future, so it must not hold the lock.
        psync.tasks.spawn(async move {
            let _guard = lock.lock().await;
            drop(chunk_tx.send(group.read_snapshot(file, position, CHUNK_BYTES).await));
        });
        let chunk = chunk.await.map_err(|_| SNAPSHOT_FAILED)?.map_err(|error| {
            tracing::error!(%error, "failed to read the snapshot for a full resync");
            session.transport.kill();
            SNAPSHOT_FAILED
        })?;
        position += chunk.len() as u64;
        if session.replica_link.borrow().as_ref().is_some_and(|link| !link.rdb_only) {
            psync.shard.on_resync_progress(chunk.len());
        }
        psync.clients.push(session, |reply| reply.raw(&chunk));
        // The connection task polls this future again once the chunk is sent.
        yield_now().await;
        while session.transport.output_bytes() > 0 && !session.transport.is_write_blocked() {
            sleep(Duration::from_millis(1)).await;
        }
    }
    Ok(())
}

/// Takes snapshots while replicas are waiting. All replicas that are waiting at the start of one
/// share it.
async fn take_snapshots(psync: Rc<Psync>) {
    loop {
        psync.waiting.borrow_mut().retain(|pending| !pending.snapshot_tx.is_closed());
        if psync.waiting.borrow().is_empty() {
            break;
        }
        psync.shard.committed().await;
        let stream = psync.replication_stream();
        if stream.is_none() {
            psync.shard.cluster().gossip.set_has_redis_replicas(true);
            psync.maintain_stream();
            sleep(POLL_INTERVAL).await;
            continue;
        }
        if !psync.shard.begin_full_resync() {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let waiting = psync.waiting.take();
        for pending in &waiting {
            if let Some(session) = pending.session.upgrade() {
                psync.register_replica(&session, ReplicaState::default());
            }
        }
        match psync.shard.write_full_resync().await {
            Ok(mut rdb) => {
                // The stream continues in the database that it had selected.
                if let Some(db) = stream.as_ref().and_then(|stream| stream.db) {
                    let number = db.to_string();
                    let select = [&b"SELECT"[..], number.as_bytes()];
                    encode_command(&mut rdb.trailing_commands, select.into_iter());
                }
                let snapshot = SyncSnapshot { rdb: Rc::new(rdb), stream };
                waiting
                    .into_iter()
                    .for_each(|pending| drop(pending.snapshot_tx.send(snapshot.clone())));
            }
            Err(error) => {
                tracing::error!(%error, "failed to create the snapshot for a full resync")
            }
        }
    }
    psync.is_snapshotting.set(false);
}
