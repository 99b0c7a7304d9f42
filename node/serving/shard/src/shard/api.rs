//! The part of the public API that forwards to a component, where each method is documented.

#![expect(clippy::missing_errors_doc, reason = "the components document their errors")]

use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::{StreamExt as _, stream};
use quoris_bus::{ChunkAckStream, MigrationChunkStream, MigrationHandler};
use quoris_consensus::ClockSkew;
use quoris_engine::FunctionDryRun;
use quoris_engine::{Args, SlotSet, SlotState, WorkBudget};
use quoris_proto::migration::{FeedReply, MigrationHeader, feed_request};
use quoris_search::Definition;
use quoris_storage::SnapshotFile;
use quoris_topology::IndexRecord;
use quoris_topology::recovery::protocol::{AppliedState, SlotAction, SlotReport};
use quoris_topology::survey::Survey;
use quoris_types::colocation::Scope;
use tokio::time::Instant;

use super::Shard;
use crate::budget::BackgroundTask;
use crate::full_resync::{FileKind, ResyncSnapshot};
use crate::indexes::{IndexStats, Workers};
use crate::loading::{Loading, LoadingStatus};
use crate::migration::{IncomingStream, SlotRecoveryError};
use crate::saves;
use crate::time_reset::{self, ResetTimeError};

/// Proposals; see [`crate::sequencer::Sequencer`] and [`crate::proposals::InternalProposals`].
impl Shard {
    pub fn propose(&self, tag: u64, payload: Bytes) {
        self.sequencer.propose(tag, payload);
    }

    pub async fn commit_current_time(&self) -> bool {
        self.proposals.commit_current_time().await
    }
}

/// Colocation rules; see [`crate::colocation::ColocationSync`].
impl Shard {
    pub async fn survey(&self, scope: &Scope) -> Option<Survey> {
        self.colocation().survey(scope).await
    }
}

/// Search indexes; see [`crate::indexes::SearchIndexes`].
impl Shard {
    pub fn index_definition(&self, record: &IndexRecord) -> quoris_search::Result<Arc<Definition>> {
        self.indexes.definition(record)
    }

    pub fn search_workers(&self) -> &Workers {
        self.indexes.workers()
    }

    pub fn is_building_first_indexes(&self) -> bool {
        self.indexes.is_starting()
    }

    pub fn index_stats(&self) -> IndexStats {
        self.indexes.stats()
    }
}

/// Time; see [`crate::time::ShardClock`] and [`time_reset::reset_time`].
impl Shard {
    #[inline]
    pub fn unix_ms(&self, now: Instant) -> u64 {
        self.clock.unix_ms(now)
    }

    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// How far this replica has advanced. The time is 0 while a script is running.
    pub fn applied_state(&self) -> AppliedState {
        let time_ms = self.engine.try_borrow().map_or(0, |engine| engine.last_stamp().now_ms);
        AppliedState { time_ms, colocation: self.engine.metadata().colocation().clone() }
    }

    pub fn clock_skew(&self) -> Option<ClockSkew> {
        self.clock.clock_skew()
    }

    pub fn time_ahead_ms(&self) -> u64 {
        self.clock.time_ahead_ms()
    }

    pub async fn reset_time(&self) -> Result<u64, ResetTimeError> {
        let Shard { clock, engine, group, clients, proposals, expiry, .. } = self;
        time_reset::reset_time(clock, engine, group, clients, proposals, expiry).await
    }
}

/// Limits that follow from the free memory of the process; see [`crate::accountant::Accountant`].
impl Shard {
    /// The memory to which `maxmemory` applies.
    pub fn data_bytes(&self) -> u64 {
        self.accountant.data_bytes()
    }

    /// Has the free memory measured again, after a large allocation outside the shard.
    pub fn remeasure_memory(&self) {
        self.accountant.invalidate();
    }

    /// The most data that a cache can hold under the process limit.
    pub fn data_bytes_max(&self) -> u64 {
        self.accountant.data_bytes_max()
    }

    pub fn buffers(&self) -> crate::BufferUsage {
        self.accountant.buffers()
    }

    #[inline]
    pub fn output_bytes_max(&self) -> usize {
        self.accountant.output_bytes_max()
    }

    pub fn conversion_bytes_max(&self, received_bytes: usize) -> usize {
        self.accountant.conversion_bytes_max(received_bytes)
    }

    pub fn out_of_memory_reason(&self) -> &'static str {
        self.accountant.out_of_memory_reason()
    }

    pub fn admit_topology_change(&self, bytes: usize, decoded_bytes: u64) -> quoris_engine::Result {
        self.accountant.admit_topology_change(bytes, decoded_bytes)
    }
}

/// `maxmemory`; see [`crate::eviction::Eviction`] and [`crate::admission::MemoryAdmission`].
impl Shard {
    #[inline]
    pub fn is_out_of_memory(&self) -> bool {
        self.eviction.is_out_of_memory()
    }

    pub fn memory_limit_changed(&self) {
        self.eviction.memory_limit_changed();
    }
}

/// Slots; see [`crate::migration::SlotHolds`] and [`crate::migration::Migrations`].
impl Shard {
    /// The number of slots that are sealed for a migration. Zero while a paused script borrows the
    /// engine.
    pub fn sealed_slot_count(&self) -> usize {
        let engine = self.engine.try_metadata().ok();
        let engine = engine.filter(crate::engine_cell::Metadata::is_any_sealed);
        engine.map_or(0, |engine| engine.slots().slots_in_state(SlotState::Sealed).iter().count())
    }

    pub async fn report_slots(&self) -> Result<SlotReport, SlotRecoveryError> {
        self.migrations.report_slots().await
    }

    pub async fn serves_keys_in(&self, slots: &SlotSet) -> Result<bool, SlotRecoveryError> {
        self.migrations.serves_keys_in(slots).await
    }

    pub async fn change_slots(
        &self,
        action: SlotAction,
        slots: &SlotSet,
    ) -> Result<(), SlotRecoveryError> {
        self.migrations.change_slots(action, slots).await
    }
}

/// Background work.
impl Shard {
    /// See [`crate::budget::StepRunner::run`].
    pub fn step<R>(&self, task: &BackgroundTask, run: impl FnOnce(&mut WorkBudget) -> R) -> R {
        self.steps.run(task, run)
    }

    /// See [`saves::snapshot_file`].
    pub async fn snapshot_file(&self) -> io::Result<SnapshotFile> {
        saves::snapshot_file(&self.group()).await
    }

    /// Like [`Shard::snapshot_file`], but with only the keys that this shard owns. The future must
    /// run to completion.
    pub async fn dump_file(&self) -> io::Result<SnapshotFile> {
        let snapshot = self.snapshot_file().await?;
        let states = snapshot.preamble()?.slot_states;
        let hidden = [SlotState::Staged, SlotState::Retained].map(SlotState::name);
        if !states.lines().any(|line| hidden.iter().any(|name| line.starts_with(name))) {
            return Ok(snapshot);
        }
        while self.is_loaded() && self.engine.has_valid_state() && !self.is_recovering() {
            self.committed().await;
            if self.resync.begin(FileKind::Dump, &self.verifier) {
                return Ok(self.resync.write(drop).await?.file);
            }
            tokio::time::sleep(saves::POLL_INTERVAL).await;
        }
        Err(io::Error::other("the state is being replaced"))
    }

    /// Whether this node has applied the log that it started with, and the entries that were
    /// committed before it started or joined. Until then its data must not be served.
    pub fn is_loaded(&self) -> bool {
        self.loading().status(self).is_none()
            && !self.try_group().is_some_and(|group| group.is_catching_up())
    }

    /// Waits until this replica has every write that was acknowledged before the call. Returns false
    /// if no leader confirms that within a few seconds.
    pub async fn catch_up(&self) -> bool {
        const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
        self.group().deadline(TIMEOUT).run(self.group().apply_committed()).await.is_ok()
    }

    /// See [`crate::full_resync::ResyncWriter::begin`].
    pub fn begin_full_resync(&self) -> bool {
        self.is_loaded() && self.resync.begin(FileKind::FullResync, &self.verifier)
    }

    /// See [`crate::full_resync::ResyncWriter::write`].
    pub async fn write_full_resync(&self) -> io::Result<ResyncSnapshot> {
        self.resync.write(|bytes| self.on_resync_progress(bytes)).await
    }

    /// Notes that `bytes` of a full resync were written or sent, which may slow the shard's writers.
    pub fn on_resync_progress(&self, bytes: usize) {
        self.accountant.on_sync_progress(bytes, u64::MAX);
    }

    /// Starts a verification round. Must be called on the leader.
    pub fn propose_verification(&self) {
        self.verifier.begin_round();
    }

    /// Overwrites the node's configuration with the shard's replicated settings.
    pub fn sync_settings(&self) {
        self.settings.sync_config();
    }

    /// Executes the `FUNCTION` command in `args` across the cluster. `admit` is called before each
    /// attempt, once this node has the current users. It completes when no script is paused, and fails
    /// at the given deadline or if the client has lost its permission. If `may_be_broadcast`, the
    /// command may repeat a change that came from another shard.
    ///
    /// # Errors
    /// Returns the command's own error, or an error if the topology group does not commit the change in
    /// time.
    pub async fn change_functions(
        &self,
        args: &Args<'_>,
        may_be_broadcast: bool,
        admit: impl AsyncFn(&quoris_bus::Deadline) -> quoris_engine::Result,
    ) -> quoris_engine::Result<FunctionDryRun> {
        self.libraries.change(args, may_be_broadcast, admit).await
    }
}

impl Loading {
    /// Returns the progress, or `None` once loading is complete.
    pub fn status(&self, shard: &Shard) -> Option<LoadingStatus> {
        self.status_in(&shard.group)
    }

    /// Reports progress until loading is complete. A node that waits for a cluster then resumes
    /// serving alone if it has data.
    pub async fn run(shard: Rc<Shard>) {
        shard.loading.track(&shard.group).await;
        let membership = &shard.cluster.membership;
        if membership.awaits_join() && shard.has_data() {
            membership.resume_standalone();
        }
    }
}

impl Shard {
    /// Whether clients have stored anything that joining a cluster would erase.
    pub fn has_data(&self) -> bool {
        self.key_count() > 0
            || self.scripting_stats().libraries > 0
            || self.cluster.view.topology().indexes().ids_in_scope(None).next().is_some()
    }
}

/// The shard's handler for the migration service of the cluster bus.
pub struct ShardMigrationHandler(pub Weak<Shard>);

impl MigrationHandler for ShardMigrationHandler {
    fn accept(&self, header: MigrationHeader, chunks: MigrationChunkStream) -> ChunkAckStream {
        if let version @ 1.. = header.colocation_version {
            let Some(shard) = self.0.upgrade() else { return stream::empty().boxed_local() };
            let ack = async move { shard.colocation().receive_keys(version, chunks).await };
            return stream::once(ack).boxed_local();
        }
        let (incoming, acks) = IncomingStream::new(header, chunks);
        if let Some(shard) = self.0.upgrade() {
            shard.migrations.accept(incoming);
        }
        acks
    }

    fn feed(&self, action: feed_request::Action) -> LocalBoxFuture<'static, FeedReply> {
        let shard = self.0.upgrade().filter(|shard| shard.is_leader());
        Box::pin(async move {
            match shard {
                Some(shard) => shard.feeds.answer(action).await,
                None => FeedReply::default(),
            }
        })
    }
}
