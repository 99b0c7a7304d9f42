//! The source leader's side of a migration: sends the slots and transfers their ownership.
//!
//! Keys are sent once, and again whenever they change, until little is left. The slots are then
//! *sealed*: clients are held, the rest is sent, and the *decision* (the topology entry that
//! changes the owner) is proposed once the target has acknowledged everything. The design minimizes
//! the time for which clients are held: little data is in flight before the seal, and no rate limit
//! applies after it.
//!
//! One such transfer by one leader is an *attempt*. It starts sending when the target has *staged*
//! the slots, that is, is ready to store their keys hidden from clients.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use quoris_cluster::MigrationProgress;
use quoris_engine::SentScripts;
use quoris_engine::{ExportProgress, Rng, SlotChange, SlotSet};
use quoris_env::{MigrationLimits, SpawnBoxed as _, next_tick};
use quoris_proto::migration::chunk_ack::Status;
use quoris_proto::migration::{ChunkAck, MigrationChunk, Script};
use quoris_topology::migration::{LocalSlotState, Phase, Side, SourceAction, Step};
use quoris_topology::{JobId, Migration, ShardId};
use quoris_types::LogIndex;
use send_wrapper::SendWrapper;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, sleep_until};

use super::error::MigrationError;
use super::outbox::Outbox;
use super::{ChangeSignal, JobAccess, LeaderJobContext, PAUSE, SlotHolds};
use crate::accountant::Accountant;
use crate::budget::{BackgroundTask, StepRunner};
use crate::engine_cell::EngineCell;
use crate::feeds::ShardFeeds;
use crate::host::HostLink;
use crate::proposals::ProposalOutcome;
use crate::time::ShardClock;

/// Maximum wait for the target to report that it serves the slots, and for a new attempt to appear
/// in the topology.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for which sealed slots wait for the final acknowledgments. The attempt then fails.
const SEAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// The slots are sealed only within this time after the topology group has committed an entry.
const QUORUM_CONFIRMATION_TTL: Duration = Duration::from_millis(500);
/// Initial backoff before a repeated attempt starts sending.
const ATTEMPT_DELAY: Duration = Duration::from_millis(500);

/// Interval between chunks while the shard serves clients. A burst of chunks would occupy both node
/// threads for milliseconds.
const CHUNK_INTERVAL: Duration = Duration::from_millis(1);
/// A shard that has neither read nor logged anything for this long has no clients to yield to.
const IDLE_AFTER: Duration = Duration::from_millis(100);

/// State of the attempt that this leader is running.
struct ActiveAttempt {
    attempt: u32,
    /// Random token that identifies this leader as the one that began the attempt.
    leader_token: u64,
    channel: Rc<TransferChannel>,
    /// The task that maintains the stream to the target. Aborted on drop.
    _streams: JoinSet<()>,
    exported: ExportProgress,
    /// When the initial scan of the slots finished. Only changed keys remain after that.
    scanned_at: Option<Instant>,
    /// When the topology group last committed an entry for this attempt's seal.
    quorum_confirmed_at: Option<Instant>,
    /// When the slots were sealed.
    sealed_at: Option<Instant>,
    /// The target has been sent a shard timestamp from the time of the seal or later.
    has_sent_seal_time: bool,
    has_handed_over_feeds: bool,
    rate_limiter: RateLimiter,
    meter: ProgressMeter,
    activity: ClientActivity,
}

/// State shared with the stream task: outgoing chunks and the target's latest status.
#[derive(Default)]
struct TransferChannel {
    outbox: Outbox,
    /// Why the attempt must be restarted, if it must.
    restart_reason: RefCell<Option<String>>,
    /// The target has staged the slots for this attempt.
    is_staged: Cell<bool>,
    /// The target serves the slots.
    is_served: Cell<bool>,
    /// See [`ChunkAck::chunk_bytes_max`].
    chunk_bytes_max: Cell<u64>,
    /// Why the stream is not making progress. Empty if it is.
    last_error: RefCell<String>,
}

/// Sends the slots of the jobs whose source is this shard.
pub(crate) struct SlotSender {
    pub(crate) limits: MigrationLimits,
    pub(crate) host: Rc<HostLink>,
    pub(crate) clock: Rc<ShardClock>,
    pub(crate) steps: Rc<StepRunner>,
    pub(crate) accountant: Rc<Accountant>,
    pub(crate) rng: Rc<RefCell<Rng>>,
    pub(crate) holds: Rc<SlotHolds>,
    pub(crate) feeds: Rc<ShardFeeds>,
}

impl SlotSender {
    /// Performs the actions that the job record and the log call for, until the job is finished
    /// here.
    pub(super) async fn run(&self, ctx: &LeaderJobContext) {
        let mut signal = ctx.access.subscribe();
        let mut active: Option<ActiveAttempt> = None;
        let mut reason = String::new();
        loop {
            signal.mark_seen();
            let Some(job) = ctx.job() else { break };
            let (local_state, slots) = ctx.local_slot_state(&job);
            let is_current = |candidate: &ActiveAttempt| {
                (candidate.attempt, candidate.leader_token) == (job.attempt, job.leader_token)
            };
            match job.source_action(local_state, active.as_ref().is_some_and(is_current)) {
                SourceAction::Wait => signal.wait().await,
                SourceAction::Begin if job.is_paused => signal.wait().await,
                SourceAction::Begin => {
                    drop(active.take());
                    active = self.begin_attempt(ctx, &job, std::mem::take(&mut reason)).await;
                }
                SourceAction::Continue => {
                    let current = active.as_mut().expect("this leader runs the attempt");
                    if let Err(error) =
                        self.advance_attempt(ctx, &job, local_state, current, &mut signal).await
                    {
                        tracing::warn!(job = %job.id, attempt = job.attempt, %error, "migration attempt failed");
                        (active, reason) = (None, error.to_string());
                    }
                }
                SourceAction::Unseal => {
                    ctx.end_seal(&job, SlotChange::Serve, local_state, &slots).await
                }
                SourceAction::Drop if matches!(local_state, LocalSlotState::Retained(_)) => {
                    ctx.end_seal(&job, SlotChange::Drop, local_state, &slots).await;
                }
                action @ (SourceAction::Retain | SourceAction::Drop) => {
                    let retains = action == SourceAction::Retain;
                    let change = if retains { SlotChange::Retain } else { SlotChange::Drop };
                    ctx.wait_for_target(active.as_ref(), &mut signal).await;
                    self.holds.release_slots(&slots);
                    ctx.end_seal(&job, change, local_state, &slots).await;
                    self.holds.clear_released(&slots);
                    if retains {
                        // The wait can be long, and the export would keep tracking the slots.
                        active = None;
                        ctx.end_export();
                    }
                }
                SourceAction::Settle => {
                    ctx.access.cluster.migrations.settle_migration(job.id, Side::Source).await;
                    signal.wait().await;
                }
                SourceAction::Done => break,
            }
        }
        ctx.end_export();
    }

    /// Starts the next attempt. Returns `None` if another leader has started it, the job is decided
    /// or the outcome is unknown.
    async fn begin_attempt(
        &self,
        ctx: &LeaderJobContext,
        job: &Migration,
        reason: String,
    ) -> Option<ActiveAttempt> {
        let access = &ctx.access;
        let (attempt, leader_token) = (job.attempt + 1, self.rng.borrow_mut().next_u64());
        ctx.propose_step(Step::Begin { attempt, leader_token, reason }).await;
        let mut signal = access.subscribe();
        let deadline = Instant::now() + CONFIRM_TIMEOUT;
        let job = loop {
            signal.mark_seen();
            let job = ctx.job()?;
            if job.attempt >= attempt || job.is_decided() || Instant::now() >= deadline {
                break job;
            }
            signal.wait().await;
        };
        if (job.attempt, job.leader_token) != (attempt, leader_token) || job.is_decided() {
            return None;
        }
        // Wait while a paused script borrows the engine.
        loop {
            access.engine.committed().await;
            if let Ok(mut engine) = access.engine.try_borrow_mut() {
                engine.begin_export(*job.id.as_bytes(), job.slots().collect());
                break;
            }
            sleep(PAUSE).await;
        }
        let channel = Rc::<TransferChannel>::default();
        let mut streams = JoinSet::new();
        let (clock, route) = (Rc::clone(&self.clock), (job.id, attempt, job.to));
        streams.spawn_boxed(maintain_stream(Rc::clone(access), clock, route, Rc::clone(&channel)));
        // The cause of the previous attempt's failure may persist.
        let mut backoff = access.cluster.peers.backoff(ATTEMPT_DELAY, ATTEMPT_DELAY * 2);
        let delay = (1..attempt.min(4)).map(|_| backoff.next_delay()).last().unwrap_or_default();
        Some(ActiveAttempt {
            attempt,
            leader_token,
            channel,
            _streams: streams,
            exported: ExportProgress::default(),
            scanned_at: None,
            quorum_confirmed_at: None,
            sealed_at: None,
            has_sent_seal_time: false,
            has_handed_over_feeds: false,
            rate_limiter: RateLimiter { last_sent_at: Instant::now() + delay, last_chunk_bytes: 0 },
            meter: ProgressMeter::default(),
            activity: ClientActivity::default(),
        })
    }

    /// Takes one step: sends a chunk, seals the slots or proposes the decision. An error ends the
    /// attempt.
    async fn advance_attempt(
        &self,
        ctx: &LeaderJobContext,
        job: &Migration,
        local_state: LocalSlotState,
        active: &mut ActiveAttempt,
        signal: &mut ChangeSignal,
    ) -> Result<(), MigrationError> {
        if let Some(error) = active.channel.restart_reason.take() {
            return Err(MigrationError::Target(error));
        }
        let is_sealed = matches!(local_state, LocalSlotState::Sealed(_));
        ctx.report_progress(is_sealed, active);
        if is_sealed && active.sealed_at.get_or_insert_with(Instant::now).elapsed() > SEAL_TIMEOUT {
            return Err(MigrationError::SealTimeout);
        }
        let (outbox, limits) = (&active.channel.outbox, self.limits);
        // Wait for the target to stage the slots. Empty slots produce no chunk whose ack would
        // prove that.
        let can_send = active.channel.is_staged.get() && outbox.has_room(limits.window_bytes);
        if !can_send || job.is_paused && !is_sealed {
            signal.wait().await;
            return Ok(());
        }
        if !is_sealed && !active.rate_limiter.wait_for_capacity(&self.host, signal).await {
            return Ok(());
        }
        let unacknowledged_bytes = outbox.bytes();
        let Some(progress) = self.export(ctx, active).await? else {
            // A paused script borrows the engine.
            sleep(PAUSE).await;
            return Ok(());
        };
        if is_sealed && progress.keys_left == 0 {
            if !std::mem::replace(&mut active.has_sent_seal_time, true) {
                // Keys that were sent earlier may have expired here since. An empty chunk carries
                // the current time to the target.
                active.channel.outbox.push(Vec::new(), 0);
            }
            if !active.channel.outbox.is_empty() {
                signal.wait().await;
                return Ok(());
            }
            assert!(
                progress.is_first_pass_done && !progress.has_oversized_element,
                "all keys are sent before the slots change owner"
            );
            if !active.has_handed_over_feeds {
                active.has_handed_over_feeds = self.feeds.hand_over(job.to).await;
                if !active.has_handed_over_feeds {
                    sleep(PAUSE).await;
                    return Ok(());
                }
            }
            let (keys, bytes) = (progress.keys_sent, progress.bytes_sent);
            debug_assert!(
                ctx.local_slot_state(job)
                    == (LocalSlotState::Sealed(active.attempt), job.slots().collect()),
                "this attempt has sealed all slots before they change owner"
            );
            ctx.propose_step(Step::Move { attempt: active.attempt, keys, bytes }).await;
            signal.wait().await;
            return Ok(());
        }
        if !is_sealed && active.is_ready_to_seal(limits) {
            if active.quorum_confirmed_at.is_some_and(|at| at.elapsed() < QUORUM_CONFIRMATION_TTL) {
                return self.seal(ctx, job, active.attempt).await;
            }
            ctx.confirm_quorum(active).await;
            return Ok(());
        }
        let has_sent_chunk = active.channel.outbox.bytes() > unacknowledged_bytes;
        if progress.is_first_pass_done && !has_sent_chunk && unacknowledged_bytes > 0 {
            // Only acknowledgments can bring the remaining data below the limit for sealing.
            signal.wait().await;
        } else if !progress.is_first_pass_done && active.activity.has_clients(&ctx.access) {
            // Later passes are not slowed down, because they must outpace the clients' writes.
            next_tick(CHUNK_INTERVAL).await;
        } else {
            yield_now().await;
        }
        Ok(())
    }

    /// Exports the next keys into the outbox. Returns the export's progress, or `None` if the
    /// engine is borrowed. Cancels the job if either side cannot hold the chunk.
    async fn export(
        &self,
        ctx: &LeaderJobContext,
        active: &mut ActiveAttempt,
    ) -> Result<Option<ExportProgress>, MigrationError> {
        let (access, mut chunk) = (&ctx.access, Vec::new());
        let task = BackgroundTask::new("slot-export", self.limits.chunk_work);
        access.engine.committed().await;
        self.accountant.limit_step_bytes();
        let exported = self.steps.run(&task, |work| {
            let Ok(mut engine) = access.engine.try_borrow_mut() else { return Some(None) };
            engine.export(*ctx.id.as_bytes(), &mut chunk, work).map(Some)
        });
        let Some(exported) = exported.ok_or(MigrationError::StateReplaced)? else {
            return Ok(None);
        };
        let reserved_bytes = exported.bytes_reserved - active.exported.bytes_reserved;
        active.exported = exported;
        let limit = active.channel.chunk_bytes_max.get();
        let cancel_reason = if exported.has_oversized_element {
            Some(MigrationError::SourceMemory)
        } else {
            (limit > 0 && chunk.len() as u64 > limit)
                .then_some(MigrationError::TargetMemory(chunk.len() as u64))
        };
        if let Some(reason) = cancel_reason {
            drop(chunk);
            ctx.propose_step(Step::Cancel { reason: reason.to_string() }).await;
            return Err(reason);
        }
        if !chunk.is_empty() {
            active.rate_limiter.record_chunk(chunk.len(), &self.host);
            active.channel.outbox.push(chunk, reserved_bytes);
        }
        if active.exported.is_first_pass_done && active.scanned_at.is_none() {
            active.scanned_at = Some(Instant::now());
        }
        Ok(Some(exported))
    }

    /// Seals the slots. Clients that access them are held from here on.
    async fn seal(
        &self,
        ctx: &LeaderJobContext,
        job: &Migration,
        attempt: u32,
    ) -> Result<(), MigrationError> {
        assert!(attempt == job.attempt && !job.is_decided(), "only the current attempt seals");
        let slots: SlotSet = job.slots().collect();
        if !self.holds.begin_sealing(&ctx.access.engine, &slots).await {
            next_tick(ctx.access.cluster.peers.timing().election_max).await;
            return Ok(());
        }
        let outcome = ctx.transition_slots(SlotChange::Seal, attempt, &slots).await;
        self.holds.end_sealing(&slots);
        match outcome {
            ProposalOutcome::Applied => Ok(()),
            ProposalOutcome::Rejected => Err(MigrationError::SealRejected),
            ProposalOutcome::Unknown => Err(MigrationError::NoQuorum),
        }
    }
}

impl LeaderJobContext {
    fn end_export(&self) {
        if let Ok(mut engine) = self.access.engine.maintenance() {
            engine.end_export(*self.id.as_bytes());
        }
    }

    async fn end_seal(
        &self,
        job: &Migration,
        change: SlotChange,
        state: LocalSlotState,
        slots: &SlotSet,
    ) {
        let (LocalSlotState::Sealed(attempt) | LocalSlotState::Retained(attempt)) = state else {
            unreachable!("the slots are sealed or retained")
        };
        let has_moved = job.phase == Phase::Moved;
        assert_eq!(change != SlotChange::Serve, has_moved, "exactly the moved slots are given up");
        if self.transition_slots(change, attempt, slots).await != ProposalOutcome::Applied {
            self.back_off().await;
        }
    }

    /// Checks that the topology group can commit. Only its entries end a seal, so clients would
    /// otherwise be held until it has a quorum again.
    async fn confirm_quorum(&self, active: &mut ActiveAttempt) {
        let is_confirmed = self.access.cluster.proposer.confirm_quorum().await;
        active.quorum_confirmed_at = is_confirmed.then(Instant::now);
        if !is_confirmed {
            let reason = "the handover waits for a quorum of the topology group";
            tracing::warn!(job = %self.id, "{reason}");
            reason.clone_into(&mut active.channel.last_error.borrow_mut());
        }
    }

    /// Waits until the target serves the slots. Clients redirected earlier would be bounced back.
    async fn wait_for_target(&self, active: Option<&ActiveAttempt>, signal: &mut ChangeSignal) {
        let deadline = Instant::now() + CONFIRM_TIMEOUT;
        loop {
            signal.mark_seen();
            let is_serving = active.is_some_and(|active| active.channel.is_served.get());
            let is_settled = self.job().is_none_or(|job| job.target_settled);
            if is_serving || is_settled || Instant::now() >= deadline {
                return;
            }
            signal.wait().await;
        }
    }

    /// Publishes the attempt's progress.
    fn report_progress(&self, is_sealed: bool, active: &mut ActiveAttempt) {
        let ExportProgress { keys_sent, keys_left, bytes_sent, .. } = active.exported;
        if !active.meter.update(is_sealed, bytes_sent) {
            return;
        }
        let progress = MigrationProgress {
            attempt: active.attempt,
            is_sealed,
            keys_total: keys_sent + keys_left,
            keys_sent,
            bytes_sent,
            bytes_per_second: active.meter.bytes_per_second,
            last_error: active.channel.last_error.borrow().clone(),
        };
        self.access.cluster.migrations.set_progress(self.id, progress);
    }
}

impl ActiveAttempt {
    /// Whether little enough data remains to seal the slots.
    fn is_ready_to_seal(&self, limits: MigrationLimits) -> bool {
        let Some(scanned_at) = self.scanned_at else { return false };
        let ExportProgress { bytes_left, bytes_held, .. } = self.exported;
        debug_assert!(bytes_held <= bytes_left, "held values are among the remaining ones");
        let remaining_bytes = bytes_left - bytes_held + self.channel.outbox.bytes() as u64;
        let doublings =
            scanned_at.elapsed().as_millis() / limits.tail_doubling_interval.as_millis();
        remaining_bytes <= limits.tail_bytes << doublings.min(16)
    }
}

/// Detects whether clients use the shard.
#[derive(Default)]
struct ClientActivity {
    /// The number of key lookups and the last log index, and when they last changed.
    latest: Option<((u64, Option<LogIndex>), Instant)>,
}

impl ClientActivity {
    fn has_clients(&mut self, access: &JobAccess) -> bool {
        let engine = access.engine.metadata();
        let lookups = engine.lookups().hits.get() + engine.lookups().misses.get();
        self.has_changed_recently((lookups, access.group.get().status().last_index))
    }

    fn has_changed_recently(&mut self, counters: (u64, Option<LogIndex>)) -> bool {
        self.latest.take_if(|(previous, _)| *previous != counters);
        self.latest.get_or_insert((counters, Instant::now())).1.elapsed() < IDLE_AFTER
    }
}

/// Throttles progress reports and measures the transfer rate.
#[derive(Default)]
struct ProgressMeter {
    reported_at: Option<Instant>,
    is_sealed: bool,
    /// Total bytes sent at the previous report.
    bytes: u64,
    /// Bytes per second since the previous report.
    bytes_per_second: u64,
}

impl ProgressMeter {
    /// Returns whether a report is due: once per second, and when the slots are sealed.
    fn update(&mut self, is_sealed: bool, bytes: u64) -> bool {
        let elapsed = self.reported_at.map(|reported_at| reported_at.elapsed());
        let is_due = elapsed.is_none_or(|elapsed| elapsed >= Duration::from_secs(1));
        if !is_due && is_sealed == self.is_sealed {
            return false;
        }
        if let Some(elapsed) = elapsed.filter(|elapsed| !elapsed.is_zero()) {
            self.bytes_per_second = ((bytes - self.bytes) as f64 / elapsed.as_secs_f64()) as u64;
        }
        (self.reported_at, self.is_sealed, self.bytes) = (Some(Instant::now()), is_sealed, bytes);
        true
    }
}

/// Enforces the current value of `migration-max-bytes-per-sec`.
struct RateLimiter {
    /// When the last chunk was sent, or was due to be.
    last_sent_at: Instant,
    last_chunk_bytes: usize,
}

impl RateLimiter {
    /// How late a chunk may be sent without delaying the following ones.
    const SLACK: Duration = Duration::from_millis(10);

    /// The earliest time for the next chunk.
    fn next_send_time(&self, host: &HostLink) -> Instant {
        let rate = host.get().options().migration_bytes_per_sec;
        let wait =
            rate.map(|rate| Duration::from_secs_f64(self.last_chunk_bytes as f64 / rate as f64));
        self.last_sent_at + wait.unwrap_or_default()
    }

    fn record_chunk(&mut self, bytes: usize, host: &HostLink) {
        let now = Instant::now();
        self.last_sent_at =
            self.next_send_time(host).max(now.checked_sub(Self::SLACK).unwrap_or(now));
        self.last_chunk_bytes = bytes;
    }

    /// Returns true if a chunk may be sent now. Otherwise waits until then or for a signal, and
    /// returns false.
    async fn wait_for_capacity(&self, host: &HostLink, signal: &mut ChangeSignal) -> bool {
        let next = self.next_send_time(host);
        if next <= Instant::now() {
            return true;
        }
        tokio::select! {
            () = sleep_until(next) => {}
            () = signal.wait() => {}
        }
        false
    }
}

/// Maintains a stream to the target's leader, reconnecting with backoff. `route` is the job, the
/// attempt number and the target shard. Runs until dropped.
async fn maintain_stream(
    access: Rc<JobAccess>,
    clock: Rc<ShardClock>,
    route: (JobId, u32, ShardId),
    channel: Rc<TransferChannel>,
) {
    let mut backoff = access.cluster.peers.retry_backoff();
    loop {
        let error = match run_stream(&access, &clock, route, &channel).await {
            Ok(()) => {
                backoff.reset();
                "the stream to the target was closed".to_owned()
            }
            Err(error) => error.to_string(),
        };
        tracing::debug!(job = %route.0, %error, "migration stream ended");
        *channel.last_error.borrow_mut() = error;
        sleep(backoff.next_delay()).await;
    }
}

/// Sends chunks on one stream until it ends.
async fn run_stream(
    access: &Rc<JobAccess>,
    clock: &Rc<ShardClock>,
    (id, attempt, target_shard): (JobId, u32, ShardId),
    channel: &Rc<TransferChannel>,
) -> Result<(), MigrationError> {
    let cluster = &access.cluster;
    let leader = cluster.leaders.leader_of(target_shard).ok_or(MigrationError::NoTargetLeader)?;
    let (stream_id, shared_channel) = (channel.outbox.begin_stream(), Rc::clone(channel));
    let chunks = stream::poll_fn(move |cx| shared_channel.outbox.poll_chunk(stream_id, cx));
    let (weak_engine, weak_clock) = (Rc::downgrade(&access.engine), Rc::downgrade(clock));
    let mut sent_scripts = SentScripts::default();
    let chunks = chunks.map(move |mut chunk| {
        if let Some((engine, clock)) = weak_engine.upgrade().zip(weak_clock.upgrade()) {
            add_context(&mut chunk, &engine, &clock, &mut sent_scripts);
        }
        chunk
    });
    let acks = cluster
        .migrations
        .open_migration_stream(leader, (id, attempt), SendWrapper::new(chunks))
        .await;
    let mut acks = acks.map_err(|error| MigrationError::Unreachable(leader, error))?;
    while let Some(ack) = acks.next().await {
        channel.on_ack(ack)?;
        access.notify();
    }
    Ok(())
}

/// Adds what the target needs besides the records of a chunk.
pub(crate) fn add_context(
    chunk: &mut MigrationChunk,
    engine: &EngineCell,
    clock: &ShardClock,
    sent_scripts: &mut SentScripts,
) {
    // The target adopts it, so a restore has the keys there only with their transactions.
    chunk.now_ms = clock.now_ms().max(engine.metadata().causal_time_ms());
    chunk.databases = engine.key_counts().last().map_or(0, |last| u32::from(last.db) + 1);
    let scripts = engine.metadata().scripts_to_send(sent_scripts).into_iter();
    let to_wire = |(source, is_loaded): (Vec<u8>, _)| Script { source: source.into(), is_loaded };
    chunk.scripts = scripts.map(to_wire).collect();
}

impl TransferChannel {
    /// Processes an acknowledgment from the target.
    ///
    /// # Errors
    /// Returns the target's reason if it is not ready to receive.
    fn on_ack(&self, ack: ChunkAck) -> Result<(), MigrationError> {
        let status = ack.status();
        let must_restart =
            status == Status::Lost || status == Status::Accepting && !self.outbox.ack(ack.number);
        if must_restart {
            *self.restart_reason.borrow_mut() = Some(ack.reason);
            return Ok(());
        }
        if status == Status::NotReady {
            return Err(MigrationError::Target(ack.reason));
        }
        self.is_staged.set(true);
        self.chunk_bytes_max.set(ack.chunk_bytes_max);
        self.is_served.set(status == Status::Serving);
        self.last_error.borrow_mut().clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn read_or_write_paces_the_migration_until_the_shard_is_idle_again() {
        let mut activity = ClientActivity::default();
        for (lookups, last_index) in [(0, 1), (1, 1), (1, 2)] {
            let counters = (lookups, Some(LogIndex(last_index)));
            for is_paced in [true, true, false] {
                assert_eq!(activity.has_changed_recently(counters), is_paced, "{counters:?}");
                sleep(IDLE_AFTER / 2).await;
            }
        }
    }
}
