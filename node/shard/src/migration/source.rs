//! The source leader's side of a migration: sends the slots and transfers their ownership.
//!
//! Keys are sent once, and again whenever they change, until little is left. The slots are then
//! *sealed*: clients are held, the rest is sent, and the decision is proposed once the target has
//! acknowledged everything. The design minimizes the time for which clients are held: little data
//! is in flight before the seal, and no rate limit applies after it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream;
use quoris_cluster::Progress;
use quoris_consensus::ProposeError;
use quoris_engine::Exported;
use quoris_proto::migration::Receipt;
use quoris_proto::migration::receipt::Standing;
use quoris_topology::migration::{Mark, Side, SourceDuty, Step};
use quoris_topology::{JobId, Migration, ShardId};
use send_wrapper::SendWrapper;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, sleep_until};

use super::entries::{Fate, Say};
use super::outbox::Outbox;
use super::{Bell, Office, PAUSE, is_known_to_all, slots_of};
use crate::Shard;
use crate::budget::Chore;

/// One step of exporting keys into a chunk. The target applies a chunk without yielding, so its
/// size is limited to one step.
const EXPORT: Chore = Chore::new("slot-export", 2000);
/// Slots are sealed when about this many bytes remain unsent or unacknowledged.
const TAIL_BYTES: u64 = 256 << 10;
/// [`TAIL_BYTES`] doubles after each such interval, so that a migration ends even under heavy
/// writes.
const HASTE: Duration = Duration::from_secs(5);
/// Maximum wait for the target to report that it serves the slots, and for a new attempt to appear
/// in the topology.
const FAREWELL: Duration = Duration::from_secs(1);
/// Maximum time for which sealed slots wait for the final acknowledgments. The attempt then fails.
const SEALED_MAX: Duration = Duration::from_millis(1500);
/// Initial backoff before a repeated attempt starts sending.
const ATTEMPT_DELAY: Duration = Duration::from_millis(500);

/// State of the attempt that this leader is running.
struct Carried {
    attempt: u32,
    carrier: u64,
    post: Rc<Post>,
    /// The task that maintains the stream to the target. Aborted on drop.
    _streams: JoinSet<()>,
    exported: Exported,
    /// When the initial scan of the slots finished. Only changed keys remain after that.
    walked: Option<Instant>,
    /// When the slots were sealed.
    sealed: Option<Instant>,
    /// The target has been sent a time at or after the seal.
    has_sent_time: bool,
    pace: Pace,
    meter: Meter,
}

/// State shared with the stream task: outgoing chunks and the target's latest status.
#[derive(Default)]
struct Post {
    outbox: Outbox,
    /// Why the attempt must be restarted, if it must.
    lost: RefCell<Option<String>>,
    /// The target has staged the slots for this attempt.
    is_staged: Cell<bool>,
    /// The target serves the slots.
    is_served: Cell<bool>,
    /// Why the stream is not making progress. Empty if it is.
    problem: RefCell<String>,
}

/// Performs the actions that the job record and the log call for, until the job is finished here.
pub(super) async fn attend(office: &Office) {
    let mut bell = Bell::of(&office.shard);
    let mut carried: Option<Carried> = None;
    let mut reason = String::new();
    loop {
        bell.listen();
        let Some(job) = office.job() else { break };
        let (mark, slots) = office.mark(&job);
        let is_ours = |it: &Carried| (it.attempt, it.carrier) == (job.attempt, job.carrier);
        match job.source_duty(mark, carried.as_ref().is_some_and(is_ours)) {
            SourceDuty::Wait => bell.rung().await,
            SourceDuty::Begin if job.is_paused || !is_known_to_all(&office.shard) => {
                bell.rung().await;
            }
            SourceDuty::Begin => {
                drop(carried.take());
                carried = office.begin(&job, std::mem::take(&mut reason)).await;
            }
            SourceDuty::Carry => {
                let carried_on = carried.as_mut().expect("this leader runs the attempt");
                if let Err(problem) = office.carry(&job, mark, carried_on, &mut bell).await {
                    tracing::warn!(job = %job.id, attempt = job.attempt, error = %problem, "migration attempt failed");
                    (carried, reason) = (None, problem);
                }
            }
            SourceDuty::Unseal => {
                let Mark::Sealed(attempt) = mark else { continue };
                if office.shard.say(Say::Serve, (job.id, attempt), &slots).await != Fate::Done {
                    office.back_off().await;
                }
            }
            SourceDuty::Drop => {
                let Mark::Sealed(attempt) = mark else { continue };
                office.await_successor(carried.as_ref(), &mut bell).await;
                office.shard.release_slots(&slots);
                if office.shard.say(Say::Drop, (job.id, attempt), &slots).await != Fate::Done {
                    office.back_off().await;
                }
                office.shard.forget_released(&slots);
            }
            SourceDuty::Settle => {
                office.shard.cluster().settle(job.id, Side::Source).await;
                bell.rung().await;
            }
            SourceDuty::Rest => break,
        }
    }
    if let Ok(mut engine) = office.shard.engine.try_borrow_mut() {
        engine.end_export(*office.id.as_bytes());
    }
}

impl Office {
    /// Starts the next attempt. Returns `None` if another leader has started it, the job is decided
    /// or the outcome is unknown.
    async fn begin(&self, job: &Migration, reason: String) -> Option<Carried> {
        let shard = &self.shard;
        let (attempt, carrier) = (job.attempt + 1, shard.rng.borrow_mut().next_u64());
        self.decide(Step::Begin { attempt, carrier, reason }).await;
        let mut bell = Bell::of(shard);
        let until = Instant::now() + FAREWELL;
        let job = loop {
            bell.listen();
            let job = self.job()?;
            if job.attempt >= attempt || job.is_decided() || Instant::now() >= until {
                break job;
            }
            bell.rung().await;
        };
        if (job.attempt, job.carrier) != (attempt, carrier) || job.is_decided() {
            return None;
        }
        // Wait while a paused script borrows the engine.
        while let Err(_busy) = shard.engine.try_borrow_mut() {
            sleep(PAUSE).await;
        }
        shard.engine.borrow_mut().begin_export(*job.id.as_bytes(), slots_of(&job));
        let post = Rc::<Post>::default();
        let mut streams = JoinSet::new();
        let way = (job.id, attempt, job.to);
        streams.spawn_local(keep_stream(Rc::clone(shard), way, Rc::clone(&post)));
        // The cause of the previous attempt's failure may persist.
        let mut backoff = shard.cluster().backoff(ATTEMPT_DELAY, ATTEMPT_DELAY * 2);
        let delay = (1..attempt.min(4)).map(|_| backoff.next_delay()).last().unwrap_or_default();
        Some(Carried {
            attempt,
            carrier,
            post,
            _streams: streams,
            exported: Exported::default(),
            walked: None,
            sealed: None,
            has_sent_time: false,
            pace: Pace { from: Instant::now() + delay, bytes: 0 },
            meter: Meter::default(),
        })
    }

    /// Takes one step: sends a chunk, seals the slots or proposes the decision. An error ends the
    /// attempt.
    async fn carry(
        &self,
        job: &Migration,
        mark: Mark,
        carried: &mut Carried,
        bell: &mut Bell,
    ) -> Result<(), String> {
        if let Some(problem) = carried.post.lost.take() {
            return Err(problem);
        }
        let is_sealed = matches!(mark, Mark::Sealed(_));
        self.tell(is_sealed, carried);
        if is_sealed && carried.sealed.get_or_insert_with(Instant::now).elapsed() > SEALED_MAX {
            return Err("timed out waiting for the target to acknowledge the last chunks".to_owned());
        }
        let outbox = &carried.post.outbox;
        // Wait for the target to stage the slots. Empty slots produce no chunk whose ack would
        // prove that.
        let is_taken = carried.post.is_staged.get() && outbox.has_room();
        if !is_taken || job.is_paused && !is_sealed {
            bell.rung().await;
            return Ok(());
        }
        if !is_sealed && !carried.pace.allows(&self.shard, bell).await {
            return Ok(());
        }
        let Some(left) = self.export(carried)? else {
            // A paused script borrows the engine.
            sleep(PAUSE).await;
            return Ok(());
        };
        if is_sealed && left.keys_left == 0 {
            if !std::mem::replace(&mut carried.has_sent_time, true) {
                // Keys that were sent earlier may have expired here since.
                carried.post.outbox.push(Vec::new());
            }
            if !carried.post.outbox.is_empty() {
                bell.rung().await;
                return Ok(());
            }
            let (keys, bytes) = (left.keys_sent, left.bytes_sent);
            self.decide(Step::Move { attempt: carried.attempt, keys, bytes }).await;
            bell.rung().await;
            return Ok(());
        }
        if !is_sealed && carried.is_near_the_end() {
            return self.seal(job, carried.attempt).await;
        }
        // Let clients run.
        yield_now().await;
        Ok(())
    }

    /// Exports the next keys into the outbox. Returns the export's progress, or `None` if the
    /// engine is borrowed.
    fn export(&self, carried: &mut Carried) -> Result<Option<Exported>, String> {
        let (shard, mut parcel) = (&self.shard, Vec::new());
        let exported = shard.step(&EXPORT, |work| {
            let Ok(mut engine) = shard.engine.try_borrow_mut() else { return Some(None) };
            engine.export(*self.id.as_bytes(), &mut parcel, work).map(Some)
        });
        let gone = || "the state of the source was replaced".to_owned();
        let Some(exported) = exported.ok_or_else(gone)? else { return Ok(None) };
        carried.exported = exported;
        if !parcel.is_empty() {
            carried.pace.count(parcel.len(), shard);
            carried.post.outbox.push(parcel);
        }
        if carried.exported.is_walked && carried.walked.is_none() {
            carried.walked = Some(Instant::now());
        }
        Ok(Some(exported))
    }

    /// Seals the slots. Clients that access them are held from here on.
    async fn seal(&self, job: &Migration, attempt: u32) -> Result<(), String> {
        let (shard, slots) = (&self.shard, slots_of(job));
        // Pending client writes must precede the seal in the log.
        shard.frontend().close_batch();
        shard.close_slots(&slots);
        let fate = shard.say(Say::Seal, (job.id, attempt), &slots).await;
        shard.open_slots(&slots);
        match fate {
            Fate::Done => Ok(()),
            Fate::Refused => Err("the source cannot seal the slots".to_owned()),
            Fate::Unknown => Err("the source has no quorum".to_owned()),
        }
    }

    /// Proposes a step of the job to the topology group. The caller reads the result from the job
    /// record.
    pub(super) async fn decide(&self, step: Step) {
        let cluster = self.shard.cluster();
        match cluster.propose(&cluster.step(self.id, step)).await {
            Ok(()) => self.backoff.borrow_mut().reset(),
            Err(ProposeError::Refused(reason)) => {
                let reason = String::from_utf8_lossy(&reason);
                tracing::info!(job = %self.id, %reason, "the topology group rejected a migration step");
            }
            Err(error) => {
                tracing::debug!(job = %self.id, %error, "failed to propose a migration step");
                self.back_off().await;
            }
        }
    }

    /// Waits until the target serves the slots. Clients redirected earlier would be bounced back.
    async fn await_successor(&self, carried: Option<&Carried>, bell: &mut Bell) {
        let until = Instant::now() + FAREWELL;
        loop {
            bell.listen();
            let is_told = carried.is_some_and(|carried| carried.post.is_served.get());
            let is_settled = self.job().is_none_or(|job| job.target_settled);
            if is_told || is_settled || Instant::now() >= until {
                return;
            }
            bell.rung().await;
        }
    }

    /// Publishes the attempt's progress.
    fn tell(&self, is_sealed: bool, carried: &mut Carried) {
        let Exported { keys_sent, keys_left, bytes_sent, .. } = carried.exported;
        if !carried.meter.look(is_sealed, bytes_sent) {
            return;
        }
        let progress = Progress {
            attempt: carried.attempt,
            is_sealed,
            keys_total: keys_sent + keys_left,
            keys_sent,
            bytes_sent,
            bytes_per_second: carried.meter.rate,
            problem: carried.post.problem.borrow().clone(),
        };
        self.shard.cluster().note_progress(self.id, progress);
    }
}

impl Carried {
    /// Whether little enough data remains to seal the slots.
    fn is_near_the_end(&self) -> bool {
        let Some(walked) = self.walked else { return false };
        let Exported { bytes_left, bytes_held, .. } = self.exported;
        let left = bytes_left.saturating_sub(bytes_held) + self.post.outbox.bytes() as u64;
        let haste = walked.elapsed().as_millis() / HASTE.as_millis();
        left <= TAIL_BYTES << haste.min(16)
    }
}

/// Throttles progress reports and measures the transfer rate.
#[derive(Default)]
struct Meter {
    told: Option<Instant>,
    is_sealed: bool,
    bytes: u64,
    /// Bytes per second since the previous report.
    rate: u64,
}

impl Meter {
    /// Returns whether a report is due: once per second, and when the slots are sealed.
    fn look(&mut self, is_sealed: bool, bytes: u64) -> bool {
        let passed = self.told.map(|told| told.elapsed());
        let is_due = passed.is_none_or(|passed| passed >= Duration::from_secs(1));
        if !is_due && is_sealed == self.is_sealed {
            return false;
        }
        if let Some(passed) = passed.filter(|passed| !passed.is_zero()) {
            self.rate = ((bytes - self.bytes) as f64 / passed.as_secs_f64()) as u64;
        }
        (self.told, self.is_sealed, self.bytes) = (Some(Instant::now()), is_sealed, bytes);
        true
    }
}

/// Enforces the current value of `migration-max-bytes-per-sec`.
struct Pace {
    /// When the last chunk was sent, or was due to be.
    from: Instant,
    bytes: usize,
}

impl Pace {
    /// How late a chunk may be sent without delaying the following ones.
    const SLACK: Duration = Duration::from_millis(10);

    /// The earliest time for the next chunk.
    fn next(&self, shard: &Shard) -> Instant {
        let rate = shard.frontend().options().migration_bytes_per_sec;
        let wait = rate.map(|rate| Duration::from_secs_f64(self.bytes as f64 / rate as f64));
        self.from + wait.unwrap_or_default()
    }

    fn count(&mut self, bytes: usize, shard: &Shard) {
        let now = Instant::now();
        self.from = self.next(shard).max(now.checked_sub(Self::SLACK).unwrap_or(now));
        self.bytes = bytes;
    }

    /// Returns true if a chunk may be sent now. Otherwise waits until then or for a signal, and
    /// returns false.
    async fn allows(&self, shard: &Shard, bell: &mut Bell) -> bool {
        let next = self.next(shard);
        if next <= Instant::now() {
            return true;
        }
        tokio::select! {
            () = sleep_until(next) => {}
            () = bell.rung() => {}
        }
        false
    }
}

/// Maintains a stream to the target's leader, reconnecting with backoff. Runs until dropped.
async fn keep_stream(shard: Rc<Shard>, way: (JobId, u32, ShardId), post: Rc<Post>) {
    let mut backoff = shard.cluster().retry_backoff();
    loop {
        let problem = match converse(&shard, way, &post).await {
            Ok(()) => {
                backoff.reset();
                "the stream to the target was closed".to_owned()
            }
            Err(problem) => problem,
        };
        tracing::debug!(job = %way.0, error = %problem, "migration stream ended");
        *post.problem.borrow_mut() = problem;
        sleep(backoff.next_delay()).await;
    }
}

/// Sends chunks on one stream until it ends.
async fn converse(
    shard: &Rc<Shard>,
    (id, attempt, to): (JobId, u32, ShardId),
    post: &Rc<Post>,
) -> Result<(), String> {
    let cluster = shard.cluster();
    let leader = cluster.leader_of(to).ok_or("the target has no leader")?;
    let (number, source) = (post.outbox.begin_stream(), Rc::clone(post));
    let parcels = stream::poll_fn(move |cx| source.outbox.poll_parcel(number, cx));
    let clock = Rc::downgrade(shard);
    let parcels = parcels.map(move |mut parcel| {
        parcel.now_ms = clock.upgrade().map_or(0, |shard| shard.now_ms());
        parcel
    });
    let receipts = cluster.transfer(leader, (id, attempt), SendWrapper::new(parcels)).await;
    let mut receipts = receipts.map_err(|error| format!("failed to reach node {leader}: {error}"))?;
    while let Some(receipt) = receipts.next().await {
        post.hear(receipt)?;
        shard.migrating.ring();
    }
    Ok(())
}

impl Post {
    /// Processes an acknowledgment from the target.
    ///
    /// # Errors
    /// Returns the target's reason if it is not ready to receive.
    fn hear(&self, receipt: Receipt) -> Result<(), String> {
        let standing = receipt.standing();
        let has_lost = standing == Standing::Lost
            || standing == Standing::Takes && !self.outbox.confirm(receipt.number);
        if has_lost {
            *self.lost.borrow_mut() = Some(receipt.reason);
            return Ok(());
        }
        if standing == Standing::NotYet {
            return Err(receipt.reason);
        }
        self.is_staged.set(true);
        self.is_served.set(standing == Standing::Serves);
        self.problem.borrow_mut().clear();
        Ok(())
    }
}
