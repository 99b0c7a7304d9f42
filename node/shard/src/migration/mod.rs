//! Slots that move between shards while clients use them.
//!
//! The topology has a record of each job, and [`quoris_topology::migration`] tells what its parts are and
//! why they suffice. This is the part that does it: whoever leads the source of a job sends the slots
//! ([`source`]), whoever leads the target takes them in ([`target`]), and both do what the record and
//! their own log ask of a leader, be it a new one.
//!
//! ```text
//!  source                                     target
//!  begins an attempt                          stages the slots
//!  engine ─▶ parcels ─▶ [outbox] ── stream ─▶ quoris.import, in the shard's log
//!                          ▲                    │
//!                          └──── receipts ◀─────┘  committed and applied
//!  little is left: seals the slots
//!  sends the rest, is confirmed everything
//!  proposes the decision ─────▶ topology ────▶ serves the slots, and says so
//!  lets clients go, who get MOVED ◀────────────┘
//!  drops the slots
//! ```
//!
//! Nothing here waits for a clock where there is an event: everything that may let a job go on rings one
//! bell ([`Migrating::ring`]), and whoever waits looks again.
//!
//! # What clients see
//!
//! A command for a slot that is about to change hands waits ([`holds`]); it is milliseconds, and then it
//! runs or is redirected to a node that serves the slot already. Who waits for a key, caches what it read
//! or listens to a channel of the shard is told as in Redis when a slot leaves.

mod arrival;
mod entries;
mod holds;
mod outbox;
mod source;
mod target;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::Backoff;
use quoris_engine::{SlotSet, SlotState, version};
use quoris_topology::migration::{Mark, Side};
use quoris_topology::{JobId, Migration};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::arrival::Arrival;
pub use self::arrival::ShardArrivals;
use self::entries::Entries;
pub(crate) use self::entries::{Fate, applied, lost};
use crate::Shard;
use crate::budget::Chore;

/// Dropping what was in slots that have left.
const PURGE: Chore = Chore::new("slot-purge", 5000);
/// Between two looks at an engine that a script reads.
const PAUSE: Duration = Duration::from_millis(1);
/// After this long whoever waits looks again, for what rings no bell.
const LOOK: Duration = Duration::from_millis(100);

/// Jobs that this node has a part in, and what it knows beside the logs.
pub(crate) struct Migrating {
    entries: Entries,
    /// Slots that are about to be sealed: nothing for them may follow that in the log.
    closing: RefCell<SlotSet>,
    /// Slots that are still sealed here and served elsewhere.
    released: RefCell<SlotSet>,
    arrivals: RefCell<BTreeMap<JobId, Rc<Arrival>>>,
    bell: watch::Sender<()>,
    /// Slots were emptied, and what was in them is to be dropped.
    has_garbage: Cell<bool>,
    accepted: mpsc::UnboundedSender<arrival::Accepted>,
    inbox: RefCell<Option<mpsc::UnboundedReceiver<arrival::Accepted>>>,
}

impl Default for Migrating {
    fn default() -> Self {
        let (accepted, inbox) = mpsc::unbounded_channel();
        Migrating {
            entries: Entries::default(),
            closing: RefCell::default(),
            released: RefCell::default(),
            arrivals: RefCell::default(),
            bell: watch::channel(()).0,
            has_garbage: Cell::new(false),
            accepted,
            inbox: RefCell::new(Some(inbox)),
        }
    }
}

impl Migrating {
    /// Something has happened that may let a job go on.
    pub(crate) fn ring(&self) {
        self.bell.send_replace(());
    }
}

/// Hears the bell. What has rung before [`Bell::listen`] is past.
struct Bell(watch::Receiver<()>);

impl Bell {
    fn of(shard: &Shard) -> Bell {
        Bell(shard.migrating.bell.subscribe())
    }

    /// From here on it is heard.
    fn listen(&mut self) {
        self.0.borrow_and_update();
    }

    /// Waits until it has rung since, or for long enough to look again anyway.
    async fn rung(&mut self) {
        let _ = timeout(LOOK, self.0.changed()).await;
    }
}

/// Whether the log may speak of slots: a node of an older release would stop at such an entry.
fn is_known_to_all(shard: &Shard) -> bool {
    shard.engine_version() >= version::MIGRATION
}

/// What a task does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Job(JobId, Side),
    Stream,
}

/// Does this node's part of all jobs, until it is dropped.
pub(crate) async fn run(shard: Rc<Shard>) {
    let Some(mut inbox) = shard.migrating.inbox.take() else { return };
    let (mut standing, mut topology) = (shard.group().watch(), shard.cluster().changes());
    let mut tasks: JoinSet<Part> = JoinSet::new();
    let mut attended = BTreeSet::new();
    loop {
        standing.borrow_and_update();
        topology.borrow_and_update();
        shard.migrating.ring();
        for (id, side) in duties(&shard) {
            if attended.insert(Part::Job(id, side)) {
                tasks.spawn_local(attend(Rc::clone(&shard), id, side));
            }
        }
        tokio::select! {
            gone = standing.changed() => if gone.is_err() { return },
            gone = topology.changed() => if gone.is_err() { return },
            accepted = inbox.recv() => {
                let Some(accepted) = accepted else { return };
                let shard = Rc::downgrade(&shard);
                tasks.spawn_local(async move {
                    arrival::receive(shard, accepted).await;
                    Part::Stream
                });
            }
            Some(ended) = tasks.join_next(), if !tasks.is_empty() => match ended {
                Ok(part) => { attended.remove(&part); }
                Err(error) => tracing::error!("a migration's task has failed: {error}"),
            },
        }
    }
}

/// The jobs that this node has to do something about, as the leader of a side.
fn duties(shard: &Shard) -> Vec<(JobId, Side)> {
    if !shard.group().is_leader() {
        return Vec::new();
    }
    let cluster = shard.cluster();
    let (topology, home) = (cluster.topology(), cluster.formation().shard().id);
    let sides = |job: &Migration| {
        let source = (job.from == home && !job.source_settled).then_some((job.id, Side::Source));
        let target = (job.to == home && !job.target_settled).then_some((job.id, Side::Target));
        source.into_iter().chain(target)
    };
    topology.migrations().iter().flat_map(sides).collect()
}

/// Does one side of a job for as long as this node leads, or until there is nothing left to do.
async fn attend(shard: Rc<Shard>, id: JobId, side: Side) -> Part {
    let office = Office::new(shard, id);
    // Before it has applied what its log holds, a leader does not know what its shard has done.
    if office.shard.group().renew_lease().await.is_err() {
        sleep(LOOK).await;
    } else if side == Side::Source {
        source::attend(&office).await;
    } else {
        target::attend(&office).await;
    }
    Part::Job(id, side)
}

/// A leader's view of a job.
struct Office {
    shard: Rc<Shard>,
    id: JobId,
    term: u64,
    backoff: RefCell<Backoff>,
}

impl Office {
    fn new(shard: Rc<Shard>, id: JobId) -> Self {
        let term = shard.group().term();
        let backoff = RefCell::new(shard.cluster().retry_backoff());
        Self { shard, id, term, backoff }
    }

    /// Waits before a failed proposal is repeated.
    async fn back_off(&self) {
        let delay = self.backoff.borrow_mut().next_delay();
        sleep(delay).await;
    }

    /// The job, for as long as this node leads in the same term.
    fn job(&self) -> Option<Migration> {
        let group = self.shard.group();
        let leads = group.is_leader() && group.term() == self.term;
        leads.then(|| self.shard.cluster().topology().migration(self.id).cloned()).flatten()
    }

    /// What the shard's own log says about the slots of the job, and of which it does.
    fn mark(&self, job: &Migration) -> (Mark, SlotSet) {
        let engine = self.shard.engine.borrow();
        let slots = engine.keyspace().slots();
        let mut mark = Mark::None;
        let marked = job.slots().filter_map(|slot| {
            let slot = quoris_engine::Slot::new(slot.get())?;
            let state = slots.state(slot);
            let attempt =
                slots.attempt(slot).filter(|attempt| attempt.job == *self.id.as_bytes())?;
            mark = match state {
                SlotState::Sealed => Mark::Sealed(attempt.number as u32),
                SlotState::Staged => Mark::Staged(attempt.number as u32),
                SlotState::Served | SlotState::Dropped => return None,
            };
            Some(slot)
        });
        let marked = marked.collect();
        (mark, marked)
    }
}

/// The slots of a job, as the engine counts them.
fn slots_of(job: &Migration) -> SlotSet {
    job.slots().filter_map(|slot| quoris_engine::Slot::new(slot.get())).collect()
}

/// Drops what was in slots that were emptied, on every replica, until it is dropped.
pub(crate) async fn purge(shard: Rc<Shard>) {
    let mut bell = Bell::of(&shard);
    loop {
        bell.listen();
        while shard.migrating.has_garbage.get() {
            let is_clean = shard.step(&PURGE, |work| {
                shard.engine.try_borrow_mut().is_ok_and(|mut engine| engine.purge(work))
            });
            shard.migrating.has_garbage.set(!is_clean);
            sleep(PAUSE).await;
        }
        if bell.0.changed().await.is_err() {
            return;
        }
    }
}
