//! Receives migration chunks on the target shard and proposes them to its log.
//!
//! Only the leader that staged the slots knows how much of an attempt has been received. After a
//! leader change, the source must start a new attempt. A stream that reconnects to the same leader
//! resumes where it stopped.

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream;
use quoris_consensus::{Arrivals, Consignment, Receipts};
use quoris_proto::migration::receipt::Standing;
use quoris_proto::migration::{Opening, Parcel, Receipt};
use quoris_topology::migration::{Mark, Phase, Step};
use quoris_topology::{JobId, Migration};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, timeout_at};

use super::entries::{Fate, Say, import};
use super::{Bell, Office, is_known_to_all, slots_of};
use crate::Shard;

/// How long a new stream waits for its attempt to appear in this node's copy of the topology.
const PATIENCE: Duration = Duration::from_secs(1);
/// Maximum bytes of chunks that are proposed but not yet applied.
const IN_FLIGHT_MAX: usize = 1 << 20;

/// An incoming migration stream.
pub(super) struct Accepted {
    opening: Opening,
    parcels: Consignment,
    receipts: UnboundedSender<Receipt>,
}

/// Import progress of one attempt.
pub(super) struct Arrival {
    attempt: u32,
    /// The term in which the slots were staged.
    term: u64,
    /// Numbers of the last proposed chunk and of the last applied chunk.
    put: Cell<u64>,
    applied: Cell<u64>,
    /// Bytes of the chunks that are proposed but not yet applied.
    in_flight: Cell<usize>,
    /// A chunk was missing or rejected, or its outcome is unknown.
    is_broken: Cell<bool>,
}

impl Arrival {
    fn new(attempt: u32, term: u64) -> Rc<Arrival> {
        let (put, applied, in_flight) = (Cell::new(0), Cell::new(0), Cell::new(0));
        Rc::new(Arrival { attempt, term, put, applied, in_flight, is_broken: Cell::new(false) })
    }

    /// Proposes a chunk, unless it is a duplicate.
    fn take_in(self: &Rc<Self>, shard: &Shard, id: JobId, parcel: &Parcel) {
        if parcel.number <= self.put.get() {
            return;
        }
        if parcel.number != self.put.get() + 1 {
            self.is_broken.set(true);
            return;
        }
        self.put.set(parcel.number);
        let (arrival, bytes, number) = (Rc::clone(self), parcel.records.len(), parcel.number);
        self.in_flight.set(self.in_flight.get() + bytes);
        shard.make_room(bytes, 1);
        let payload = match bytes {
            0 => bytes::Bytes::new(),
            _ => import((id, self.attempt), &parcel.records),
        };
        shard.put_and(payload, move |fate| {
            arrival.in_flight.set(arrival.in_flight.get() - bytes);
            if fate == Fate::Done && number == arrival.applied.get() + 1 {
                arrival.applied.set(number);
            } else {
                arrival.is_broken.set(true);
            }
        });
    }
}

/// The shard's handler for the migration service of the cluster bus.
pub struct ShardArrivals(pub Weak<Shard>);

impl Arrivals for ShardArrivals {
    fn accept(&self, opening: Opening, parcels: Consignment) -> Receipts {
        let (receipts, answers) = tokio::sync::mpsc::unbounded_channel();
        if let Some(shard) = self.0.upgrade() {
            // The send fails only if the node is stopping.
            let _ = shard.migrating.accepted.send(Accepted { opening, parcels, receipts });
        }
        let answers = stream::unfold(answers, |mut answers| async move {
            answers.recv().await.map(|answer| (answer, answers))
        });
        answers.boxed_local()
    }
}

fn receipt(standing: Standing, number: u64, reason: &str) -> Receipt {
    Receipt { standing: standing.into(), number, reason: reason.to_owned() }
}

/// Serves a stream until it ends.
pub(super) async fn receive(shard: Weak<Shard>, accepted: Accepted) {
    let Accepted { opening, mut parcels, receipts } = accepted;
    let Some(shard) = shard.upgrade() else { return };
    let (Ok(id), Ok(attempt)) = (opening.job[..].try_into(), u32::try_from(opening.attempt)) else {
        return;
    };
    let id = JobId::new(id);
    let office = Office::new(shard, id);
    let arrival = match admit(&office, attempt).await {
        Ok(arrival) => arrival,
        Err(refusal) => {
            let _ = receipts.send(refusal);
            return;
        }
    };
    let mut bell = Bell::of(&office.shard);
    let mut told = None;
    loop {
        bell.listen();
        let Some(job) = office.job() else { return };
        let answer = answer(&office, &job, &arrival);
        if told.as_ref() != Some(&answer) {
            if receipts.send(answer.clone()).is_err() {
                return;
            }
            told = Some(answer);
        }
        tokio::select! {
            () = bell.rung() => if receipts.is_closed() { return },
            parcel = parcels.next(), if arrival.in_flight.get() < IN_FLIGHT_MAX => match parcel {
                Some(parcel) => {
                    // An older release sends no time.
                    if parcel.now_ms > 0
                        && let Err(reason) = office.shard.adopt_time(parcel.now_ms)
                    {
                        return office.decide(Step::Cancel { reason }).await;
                    }
                    arrival.take_in(&office.shard, id, &parcel);
                }
                None => return,
            },
        }
    }
}

/// Builds the acknowledgment for the current state.
fn answer(office: &Office, job: &Migration, arrival: &Arrival) -> Receipt {
    let number = arrival.applied.get();
    let is_over = job.attempt != arrival.attempt || job.phase == Phase::Cancelled;
    if is_over || arrival.is_broken.get() {
        return receipt(Standing::Lost, number, "the target failed to import all chunks");
    }
    let is_served = job.phase == Phase::Moved && office.mark(job).0 == Mark::None;
    receipt(if is_served { Standing::Serves } else { Standing::Takes }, number, "")
}

/// Returns the progress of an attempt. For a new attempt, stages the slots first. The error is the
/// rejection to send to the source.
async fn admit(office: &Office, attempt: u32) -> Result<Rc<Arrival>, Receipt> {
    let not_yet = |reason: &str| receipt(Standing::NotYet, 0, reason);
    let lost = |reason: &str| receipt(Standing::Lost, 0, reason);
    if office.shard.group().renew_lease().await.is_err() {
        return Err(not_yet("the target has another leader"));
    }
    if !is_known_to_all(&office.shard) {
        return Err(not_yet("a node of the target may run an older release"));
    }
    let deadline = Instant::now() + PATIENCE;
    let mut bell = Bell::of(&office.shard);
    let job = loop {
        bell.listen();
        match office.job() {
            Some(job) if job.attempt >= attempt => break job,
            _ if timeout_at(deadline, bell.rung()).await.is_err() => {
                return Err(not_yet("the attempt is not in the target's topology yet"));
            }
            _ => {}
        }
    };
    if job.attempt > attempt || job.phase == Phase::Cancelled {
        return Err(lost("the attempt has ended"));
    }
    let known = office.shard.migrating.arrivals.borrow().get(&office.id).cloned();
    let is_same = |arrival: &Rc<Arrival>| (arrival.attempt, arrival.term) == (attempt, office.term);
    if let Some(arrival) = known.filter(is_same) {
        return Ok(arrival);
    }
    match office.mark(&job).0 {
        Mark::None if job.phase == Phase::Moved => return Ok(Arrival::new(attempt, office.term)),
        Mark::Staged(staged) if staged == attempt => {
            return Err(lost("the target has a new leader and lost track of the received chunks"));
        }
        _ => {}
    }
    match office.shard.say(Say::Stage, (office.id, attempt), &slots_of(&job)).await {
        Fate::Done => {
            let arrival = Arrival::new(attempt, office.term);
            let mut arrivals = office.shard.migrating.arrivals.borrow_mut();
            let topology = office.shard.cluster().topology();
            arrivals.retain(|id, _| topology.migrations().iter().any(|job| job.id == *id));
            arrivals.insert(office.id, Rc::clone(&arrival));
            Ok(arrival)
        }
        Fate::Refused => {
            Err(not_yet("the target has keys in the slots, or they are part of another job"))
        }
        Fate::Unknown => Err(not_yet("the target has no quorum")),
    }
}
