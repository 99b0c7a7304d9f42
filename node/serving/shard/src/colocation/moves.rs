//! Moves the keys of a changed colocation rule to their new shards.
//!
//! The sender deletes a batch of keys once the receiver has committed it. Clients cannot access the
//! keys on either shard meanwhile, so storing a batch twice is harmless, and a new leader just sends
//! the keys that are left. Both entries name the version of the rules, and fail in any other.
//!
//! The receiver also waits for its standbys, so that a promotion does not find the keys on neither
//! shard. The wait is limited, because the keys are blocked meanwhile.
//!
//! If a batch is refused for a reason that lasts, the sender has the change undone.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use quoris_bus::MigrationChunkStream;
use quoris_engine::keyspace::{SearchCursor, chunk_has_longer_element};
use quoris_proto::migration::chunk_ack::Status;
use quoris_proto::migration::{ChunkAck, MigrationChunk};
use quoris_topology::{Change, ColocationReport, NodeId, ShardId};
use quoris_types::colocation::{Colocation, Scope};
use tokio::time::{Instant, sleep, timeout};

use super::{ColocationSync, FoundKey, RETRY_INTERVAL};
use crate::migration::{add_context, propose_scripts};
use crate::time::TimeMismatch;

/// A batch ends with the key that brings it to this size.
const BATCH_BYTES: u64 = 1 << 20;

/// How long a receiver waits for the sender's version of the rules, and for its time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A receiver does not wait for a standby that lags by more than this.
const STANDBY_LAG_MAX: Duration = Duration::from_secs(5);

/// How long a sender waits after the receiver has refused a batch.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// How often it sends a batch that the receiver cannot store, whose buffers may drain meanwhile.
const ATTEMPTS_MAX: u32 = 5;

/// Keys for one shard, with their databases.
#[derive(Default)]
struct Batch {
    keys: Vec<(u16, Vec<u8>)>,
    bytes: u64,
}

impl ColocationSync<'_> {
    /// Moves the keys in `scope` that `rules` assign to other shards. Returns `None` if some may be
    /// left.
    pub(super) async fn send_keys(&self, scope: &Scope, rules: &Colocation) -> Option<()> {
        let (term, own) = (self.group.leader_term()?, self.cluster.view.shard_id());
        let (mut cursor, mut is_complete) = (SearchCursor::default(), false);
        let (mut open, mut scripts) = (BTreeMap::<_, Batch>::new(), BTreeMap::new());
        let mut time_ms = None;
        while !is_complete {
            let mut due = Vec::new();
            let collect = |key: FoundKey<'_>| {
                let owner = key.owner;
                if owner != own {
                    let batch = open.entry(owner).or_default();
                    batch.keys.push((key.db, key.name.to_vec()));
                    batch.bytes += key.transfer_bytes();
                    if batch.bytes >= BATCH_BYTES {
                        due.extend(open.remove_entry(&owner));
                    }
                }
            };
            is_complete = self.search(scope, rules, term, &mut cursor, collect).await?;
            if is_complete {
                due.extend(std::mem::take(&mut open));
            }
            for (shard, batch) in due {
                let accountant = &self.admission.accountant;
                if batch.bytes
                    > accountant.output_bytes_max().max(accountant.step_bytes_min()) as u64
                {
                    tracing::warn!(batch.bytes, "too little free memory to send colocated keys");
                    return self.give_up(rules.version).await;
                }
                let (values, deletions) =
                    self.committed_engine(term).await?.export_keys(&batch.keys);
                if values.is_empty() {
                    continue;
                }
                let (records, reserved_bytes) = (values.into(), batch.bytes);
                let mut chunk = MigrationChunk { records, reserved_bytes, ..Default::default() };
                add_context(&mut chunk, self.engine, self.clock, scripts.entry(shard).or_default());
                // A receiver with a slow clock has to wait for it only once.
                chunk.now_ms = *time_ms.get_or_insert(chunk.now_ms);
                self.send_batch(shard, rules.version, chunk).await?;
                self.commit_batch(rules.version, &deletions).await?;
            }
        }
        Some(())
    }

    /// Returns `None` unless the shard has committed it.
    async fn send_batch(&self, shard: ShardId, version: u64, chunk: MigrationChunk) -> Option<()> {
        let leader = self.cluster.leaders.leader_of(shard)?;
        let is_replaced = || async {
            while self.cluster.leaders.leader_of(shard) == Some(leader)
                && self.cluster.view.topology().colocation().version == version
            {
                sleep(RETRY_INTERVAL).await;
            }
        };
        for _ in 0..ATTEMPTS_MAX {
            let ack = tokio::select! {
                biased;
                () = is_replaced() => return None,
                ack = self.cluster.migrations.send_moving_keys(leader, version, chunk.clone()) => ack?,
            };
            if ack.status() == Status::Accepting {
                return Some(());
            }
            tracing::warn!(%shard, reason = %ack.reason, "failed to move colocated keys");
            // A full receiver stays so for long. A new leader is tried at once.
            if timeout(REFUSAL_DELAY, is_replaced()).await.is_ok() || ack.status() != Status::Lost {
                return None;
            }
        }
        self.give_up(version).await
    }

    /// Has the change undone, if that is possible. Always returns `None`.
    async fn give_up(&self, version: u64) -> Option<()> {
        if self.cluster.view.topology().can_undo_colocation() {
            tracing::warn!("undoing the change of a colocation rule whose keys cannot move");
            let report = ColocationReport { version, is_stuck: true, ..Default::default() };
            let change = Change::FollowColocation { shard: self.cluster.view.shard_id(), report };
            if self.cluster.proposer.propose(&change).await.is_ok() {
                return None;
            }
        }
        sleep(REFUSAL_DELAY).await;
        None
    }

    async fn commit_batch(&self, version: u64, records: &[u8]) -> Option<()> {
        self.propose(&[b"quoris.move-keys", version.to_string().as_bytes(), records]).await
    }

    /// Stores the batch that another shard sends in this version of the rules.
    pub(crate) async fn receive_keys(
        &self,
        version: u64,
        chunks: MigrationChunkStream,
    ) -> ChunkAck {
        let result = self.store_batch(version, chunks).await;
        let status = match result {
            Ok(()) => Status::Accepting,
            Err(StoreError::NotReady | StoreError::Compacting | StoreError::NotCommitted) => {
                Status::NotReady
            }
            Err(
                StoreError::Full
                | StoreError::LongElement
                | StoreError::Time(_)
                | StoreError::Databases,
            ) => Status::Lost,
        };
        let reason = result.err().map_or_else(String::new, |error| error.to_string());
        ChunkAck { status: status.into(), reason, ..ChunkAck::default() }
    }

    /// `maxmemory` does not apply, because keys that move back have nowhere else to go.
    async fn store_batch(
        &self,
        version: u64,
        mut chunks: MigrationChunkStream,
    ) -> Result<(), StoreError> {
        let chunk = chunks.next().await.ok_or(StoreError::NotReady)?;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while let Err(error) = self.catch_up(version, chunk.now_ms) {
            if !self.group.is_leader() || Instant::now() >= deadline {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
        let (accountant, bytes) = (&self.admission.accountant, chunk.records.len() as u64);
        let stored_bytes = bytes.max(chunk.reserved_bytes);
        if stored_bytes > accountant.write_bytes_max() {
            return Err(StoreError::Full);
        }
        let element_bytes_max = accountant.element_bytes_max();
        if stored_bytes > element_bytes_max as u64
            && self.cluster.view.topology().can_undo_colocation()
            && chunk_has_longer_element(&chunk.records, element_bytes_max)
        {
            return Err(StoreError::LongElement);
        }
        if accountant.must_wait_for_disk(bytes) {
            return Err(StoreError::Compacting);
        }
        propose_scripts(self.engine, self.proposals, &chunk);
        if self.commit_batch(version, &chunk.records).await.is_none() {
            let lacks_database =
                chunk.databases > self.engine.metadata().settings().databases.into();
            return Err(if lacks_database {
                StoreError::Databases
            } else {
                StoreError::NotCommitted
            });
        }
        self.admission.eviction.record_growth(stored_bytes);
        self.await_standbys().await.ok_or(StoreError::NotReady)
    }

    /// Waits until the standbys that keep up have the log. Returns `None` unless this node leads.
    async fn await_standbys(&self) -> Option<()> {
        let (standbys, index) = (&self.cluster.standbys, self.group.get().status().last_index?);
        loop {
            let (sites, topology) = (standbys.sites_without(index)?, self.cluster.view.topology());
            let is_awaited = |(node, lag): (NodeId, Duration)| {
                lag < STANDBY_LAG_MAX
                    && topology.node(node).is_some_and(|it| sites.contains(&it.site))
            };
            if !standbys.lags().into_iter().any(is_awaited) {
                return Some(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Keys that a client has seen expire on the sender must not reappear here.
    fn catch_up(&self, version: u64, time_ms: u64) -> Result<(), StoreError> {
        if self.engine.metadata().colocation().version < version {
            return Err(StoreError::NotReady);
        }
        Ok(self.clock.adopt_time(time_ms)?)
    }
}

/// Why the sender must try again.
#[derive(Debug, thiserror::Error)]
enum StoreError {
    #[error("the receiver has another leader, or another version of the rules")]
    NotReady,
    #[error("the receiver has run out of memory or disk space")]
    Full,
    #[error("a key name or an element is too long for the memory of the receiver")]
    LongElement,
    #[error("the receiver is compacting its log")]
    Compacting,
    #[error("the receiver has too few `databases`")]
    Databases,
    #[error(transparent)]
    Time(#[from] TimeMismatch),
    #[error("the receiver has no quorum")]
    NotCommitted,
}
