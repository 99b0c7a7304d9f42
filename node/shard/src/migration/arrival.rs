//! Parcels that arrive, and how they get into the shard's log.
//!
//! What has arrived of an attempt is known to the leader that has staged its slots, and to nobody after
//! it: the next one has the source begin anew. A stream that breaks and comes back to the same leader
//! goes on where it stopped.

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

/// How long a stream waits for this node to hear of the attempt that it is for.
const PATIENCE: Duration = Duration::from_secs(1);
/// Bytes of parcels that may be on their way through the log.
const IN_FLIGHT_MAX: usize = 1 << 20;

/// A stream that was opened.
pub(super) struct Accepted {
    opening: Opening,
    parcels: Consignment,
    receipts: UnboundedSender<Receipt>,
}

/// What has arrived of an attempt.
pub(super) struct Arrival {
    attempt: u32,
    /// The term in which the slots were staged.
    term: u64,
    /// The last parcel that was put into the log, and the last that has been applied.
    put: Cell<u64>,
    applied: Cell<u64>,
    /// Bytes of those between.
    in_flight: Cell<usize>,
    /// A parcel got lost, or was refused.
    is_broken: Cell<bool>,
}

impl Arrival {
    fn new(attempt: u32, term: u64) -> Rc<Arrival> {
        let (put, applied, in_flight) = (Cell::new(0), Cell::new(0), Cell::new(0));
        Rc::new(Arrival { attempt, term, put, applied, in_flight, is_broken: Cell::new(false) })
    }

    /// Puts a parcel into the log, unless it is there already.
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

/// The service, as the bus calls it.
pub struct ShardArrivals(pub Weak<Shard>);

impl Arrivals for ShardArrivals {
    fn accept(&self, opening: Opening, parcels: Consignment) -> Receipts {
        let (receipts, answers) = tokio::sync::mpsc::unbounded_channel();
        if let Some(shard) = self.0.upgrade() {
            // A node that stops takes nothing in.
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

/// What the source is told now.
fn answer(office: &Office, job: &Migration, arrival: &Arrival) -> Receipt {
    let number = arrival.applied.get();
    let is_over = job.attempt != arrival.attempt || job.phase == Phase::Cancelled;
    if is_over || arrival.is_broken.get() {
        return receipt(Standing::Lost, number, "the target could not take everything in");
    }
    let is_served = job.phase == Phase::Moved && office.mark(job).0 == Mark::None;
    receipt(if is_served { Standing::Serves } else { Standing::Takes }, number, "")
}

/// Finds out what has arrived of an attempt; if it is a new one, that is nothing, and its slots are
/// staged.
async fn admit(office: &Office, attempt: u32) -> Result<Rc<Arrival>, Receipt> {
    let not_yet = |reason: &str| receipt(Standing::NotYet, 0, reason);
    let lost = |reason: &str| receipt(Standing::Lost, 0, reason);
    if office.shard.group().renew_lease().await.is_err() {
        return Err(not_yet("the target has another leader"));
    }
    if !is_known_to_all(&office.shard) {
        return Err(not_yet("a node of the target may be of an older release"));
    }
    let deadline = Instant::now() + PATIENCE;
    let mut bell = Bell::of(&office.shard);
    let job = loop {
        bell.listen();
        match office.job() {
            Some(job) if job.attempt >= attempt => break job,
            _ if timeout_at(deadline, bell.rung()).await.is_err() => {
                return Err(not_yet("the target has not heard of the attempt"));
            }
            _ => {}
        }
    };
    if job.attempt > attempt || job.phase == Phase::Cancelled {
        return Err(lost("the attempt is over"));
    }
    let known = office.shard.migrating.arrivals.borrow().get(&office.id).cloned();
    let is_same = |arrival: &Rc<Arrival>| (arrival.attempt, arrival.term) == (attempt, office.term);
    if let Some(arrival) = known.filter(is_same) {
        return Ok(arrival);
    }
    match office.mark(&job).0 {
        Mark::None if job.phase == Phase::Moved => return Ok(Arrival::new(attempt, office.term)),
        Mark::Staged(staged) if staged == attempt => {
            return Err(lost("the target has a new leader, who does not know what has arrived"));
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
        Fate::Unknown => Err(not_yet("the target has no majority")),
    }
}
