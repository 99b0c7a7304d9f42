//! What the leader of a source does about a job: sends its slots, and hands them over.
//!
//! Keys are sent as they are, and again when they change, until little is left. Then the slots are
//! *sealed*: clients wait, the rest is sent, and when the target has confirmed everything the decision is
//! proposed. How long clients wait is what this is made for. So before the seal nothing may be under way
//! that takes long, and after it nothing waits for its turn.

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

/// Writing the next keys into a parcel. The target applies it in one go, so it is no more than one step.
const EXPORT: Chore = Chore::new("slot-export", 2000);
/// Slots are sealed when about this much is left to be sent and confirmed …
const TAIL_BYTES: u64 = 256 << 10;
/// … and twice as much whenever clients have written faster than that for so long.
const HASTE: Duration = Duration::from_secs(5);
/// How long clients wait at most for the word that the target serves them.
const FAREWELL: Duration = Duration::from_secs(1);
/// How long clients wait at most for the target to confirm the rest; then the attempt is given up.
const SEALED_MAX: Duration = Duration::from_millis(1500);
/// Initial backoff before a repeated attempt starts sending.
const ATTEMPT_DELAY: Duration = Duration::from_millis(500);

/// An attempt that this leader carries.
struct Carried {
    attempt: u32,
    carrier: u64,
    post: Rc<Post>,
    /// Keeps a stream to the target.
    _streams: JoinSet<()>,
    exported: Exported,
    /// Since when only changes are left.
    walked: Option<Instant>,
    /// Since when clients wait.
    sealed: Option<Instant>,
    /// The target has been sent a time at or after the seal.
    has_sent_time: bool,
    pace: Pace,
    meter: Meter,
}

/// What goes to the target, and what comes back.
#[derive(Default)]
struct Post {
    outbox: Outbox,
    /// Why it has to begin anew.
    lost: RefCell<Option<String>>,
    /// The target has staged the slots for this attempt.
    is_staged: Cell<bool>,
    /// The target serves the slots.
    is_served: Cell<bool>,
    /// What keeps it from taking anything.
    problem: RefCell<String>,
}

/// Does what the record and the log ask for, until there is nothing left.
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
                let carried_on = carried.as_mut().expect("it carries the attempt");
                if let Err(problem) = office.carry(&job, mark, carried_on, &mut bell).await {
                    tracing::warn!("migration {}: attempt {}: {problem}", job.id, job.attempt);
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
    /// Begins the next attempt; none if somebody else has, or nobody knows.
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
        // While a script reads, nothing is begun.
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

    /// Sends some more, or does what comes next.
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
            return Err("the target took too long to confirm the rest".to_owned());
        }
        let outbox = &carried.post.outbox;
        // Slots without keys make no parcel whose receipt would say that the target knows of them.
        let is_taken = carried.post.is_staged.get() && outbox.has_room();
        if !is_taken || job.is_paused && !is_sealed {
            bell.rung().await;
            return Ok(());
        }
        if !is_sealed && !carried.pace.allows(&self.shard, bell).await {
            return Ok(());
        }
        let Some(left) = self.export(carried)? else {
            // A script reads, and nothing changes meanwhile.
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
        // Clients have their turn.
        yield_now().await;
        Ok(())
    }

    /// Reads the next keys, and sends them. Returns how much is left as of now, if that
    /// can be told.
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

    /// Has clients wait from here on.
    async fn seal(&self, job: &Migration, attempt: u32) -> Result<(), String> {
        let (shard, slots) = (&self.shard, slots_of(job));
        // What they have written so far goes first.
        shard.frontend().close_batch();
        shard.close_slots(&slots);
        let fate = shard.say(Say::Seal, (job.id, attempt), &slots).await;
        shard.open_slots(&slots);
        match fate {
            Fate::Done => Ok(()),
            Fate::Refused => Err("the source cannot seal the slots".to_owned()),
            Fate::Unknown => Err("the source has no majority".to_owned()),
        }
    }

    /// Has the topology take a step. Whether it has, the record will tell.
    pub(super) async fn decide(&self, step: Step) {
        let cluster = self.shard.cluster();
        match cluster.propose(&cluster.step(self.id, step)).await {
            Ok(()) => self.backoff.borrow_mut().reset(),
            Err(ProposeError::Refused(reason)) => {
                let reason = String::from_utf8_lossy(&reason);
                tracing::info!("migration {}: the topology refuses: {reason}", self.id);
            }
            Err(error) => {
                tracing::debug!("migration {}: ask the topology: {error}", self.id);
                self.back_off().await;
            }
        }
    }

    /// Waits until the target serves the slots: clients that were sent there before would be sent back.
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

    /// Notes how far it is, for whoever asks.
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
    /// Whether so little is left that clients will hardly notice.
    fn is_near_the_end(&self) -> bool {
        let Some(walked) = self.walked else { return false };
        let Exported { bytes_left, bytes_held, .. } = self.exported;
        let left = bytes_left.saturating_sub(bytes_held) + self.post.outbox.bytes() as u64;
        let haste = walked.elapsed().as_millis() / HASTE.as_millis();
        left <= TAIL_BYTES << haste.min(16)
    }
}

/// What was told last of how far it is.
#[derive(Default)]
struct Meter {
    told: Option<Instant>,
    is_sealed: bool,
    bytes: u64,
    /// Bytes in a second, of late.
    rate: u64,
}

impl Meter {
    /// Whether there is something to tell: once a second, or when clients begin to wait.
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

/// Keeps to `migration-max-bytes-per-sec`, whatever that is by then.
struct Pace {
    /// When the last parcel was sent, or could have been.
    from: Instant,
    bytes: usize,
}

impl Pace {
    /// How far a parcel may be behind its time and count as in time.
    const SLACK: Duration = Duration::from_millis(10);

    /// When the next parcel may be sent.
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

    /// Whether there may be more. If not, waits until then, or until something has happened.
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

/// Keeps a stream to whoever leads the target, until it is dropped.
async fn keep_stream(shard: Rc<Shard>, way: (JobId, u32, ShardId), post: Rc<Post>) {
    let mut backoff = shard.cluster().retry_backoff();
    loop {
        let problem = match converse(&shard, way, &post).await {
            Ok(()) => {
                backoff.reset();
                "the stream to the target has broken".to_owned()
            }
            Err(problem) => problem,
        };
        tracing::debug!("migration {}: {problem}", way.0);
        *post.problem.borrow_mut() = problem;
        sleep(backoff.next_delay()).await;
    }
}

/// Sends parcels on one stream until it ends.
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
    let mut receipts = receipts.map_err(|error| format!("reach node {leader}: {error}"))?;
    while let Some(receipt) = receipts.next().await {
        post.hear(receipt)?;
        shard.migrating.ring();
    }
    Ok(())
}

impl Post {
    /// Takes in what the target says.
    ///
    /// # Errors
    /// Why it takes nothing on this stream.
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
