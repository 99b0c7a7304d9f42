//! Online slot migration between shards.
//!
//! The topology holds a record of each migration *job*; [`quoris_topology::migration`] describes
//! the protocol and why it is safe. This module executes it. The leader of the source shard sends
//! the slots ([`source`]), and the leader of the target shard imports them ([`target`]). Both
//! derive their next action from the job record and their own shard's log, so a new leader can
//! continue a job.
//!
//! An *attempt* is one transfer by one source leader. The target *stages* the slots (stores their
//! keys hidden from clients), and the source finally *seals* them (stops serving them). The
//! *decision* is the topology entry that changes their owner. Each side then *settles*: it cleans
//! up and reports that.
//!
//! ```text
//!  source                                     target
//!  begins an attempt                          stages the slots
//!  engine ─▶ chunks ──▶ [outbox] ── stream ─▶ quoris.import, in the shard's log
//!                          ▲                    │
//!                          └────── acks ◀───────┘  committed and applied
//!  little is left: seals the slots
//!  sends the rest and waits for all acks
//!  proposes the decision ─────▶ topology ────▶ serves the slots and reports that
//!  releases held clients with MOVED ◀──────────┘
//!  drops the slots
//! ```
//!
//! The tasks are event-driven. Every event that may unblock a job triggers one shared signal
//! ([`Migrations::notify`]), after which the waiting tasks recheck their conditions.
//!
//! # Effect on clients
//!
//! A command for a slot that is about to change owner is held for a few milliseconds ([`holds`]).
//! It then runs, or is redirected to a node that already serves the slot. When a slot leaves,
//! blocked clients, tracking clients and shard channel subscribers are notified as in Redis.

mod entries;
mod error;
mod holds;
mod outbox;
mod receiver;
mod reconcile;
mod recovery;
mod source;
mod target;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quoris_backoff::Backoff;
use quoris_bus::ProposeError;
use quoris_cluster::Cluster;
use quoris_engine::{SlotChange, SlotSet, SlotState};
use quoris_env::SpawnBoxed as _;
use quoris_topology::migration::{LocalSlotState, Side, Step};
use quoris_topology::{JobId, Migration};
use quoris_types::Term;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::entries::transition_entry;
pub(crate) use self::holds::SlotHolds;
pub(crate) use self::receiver::{IncomingStream, SlotReceiver, propose_scripts};
pub use self::recovery::SlotRecoveryError;
pub(crate) use self::source::{SlotSender, add_context};
use crate::budget::{BackgroundTask, StepRunner};
use crate::engine_cell::EngineCell;
use crate::group::GroupCell;
use crate::proposals::{InternalProposals, ProposalOutcome};

/// One step of freeing the keys of dropped slots.
const PURGE_TASK: BackgroundTask = BackgroundTask::new("slot-purge", 5000);
/// Pause between purge steps, and poll interval while a paused script borrows the engine.
const PAUSE: Duration = Duration::from_millis(1);
/// Waiting tasks recheck after this long, for events that trigger no signal.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the migration jobs that this node takes part in.
pub(crate) struct Migrations {
    access: Rc<JobAccess>,
    holds: Rc<SlotHolds>,
    sender: SlotSender,
    receiver: SlotReceiver,
    /// Whether dropped slots may have keys left to free.
    has_garbage: Cell<bool>,
    /// Whether a task is driving a job.
    has_running_jobs: Cell<bool>,
    stream_sender: mpsc::UnboundedSender<IncomingStream>,
    stream_receiver: RefCell<Option<mpsc::UnboundedReceiver<IncomingStream>>>,
}

/// Identifies a spawned task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TaskId {
    Job(JobId, Side),
    Stream,
}

impl Migrations {
    pub(crate) fn new(
        access: JobAccess,
        holds: Rc<SlotHolds>,
        sender: SlotSender,
        receiver: SlotReceiver,
    ) -> Self {
        let (stream_sender, stream_receiver) = mpsc::unbounded_channel();
        Migrations {
            access: Rc::new(access),
            holds,
            sender,
            receiver,
            has_garbage: Cell::new(false),
            has_running_jobs: Cell::new(false),
            stream_sender,
            stream_receiver: RefCell::new(Some(stream_receiver)),
        }
    }

    #[inline]
    pub(crate) fn holds(&self) -> &Rc<SlotHolds> {
        &self.holds
    }

    /// Wakes all tasks that wait for a job to become unblocked.
    pub(crate) fn notify(&self) {
        self.access.notify();
    }

    /// Called when an entry or a snapshot has changed which slots the shard serves.
    pub(crate) fn on_slots_changed(&self) {
        self.has_garbage.set(true);
        self.holds.on_ownership_change();
        self.notify();
    }

    /// Queues a stream from a source shard. It is dropped if the node is stopping.
    pub(crate) fn accept(&self, incoming: IncomingStream) {
        let _ = self.stream_sender.send(incoming);
    }

    /// Spawns a task for each job side that this node leads and for each incoming stream. Runs
    /// until dropped.
    pub(crate) async fn run(self: Rc<Self>) {
        let Some(mut stream_receiver) = self.stream_receiver.take() else { return };
        let (mut raft_state, mut topology) =
            (self.access.group.get().watch(), self.access.cluster.view.changes());
        let mut tasks: JoinSet<TaskId> = JoinSet::new();
        let mut running = BTreeSet::new();
        loop {
            raft_state.borrow_and_update();
            topology.borrow_and_update();
            self.notify();
            for (id, side) in self.unsettled_jobs() {
                if running.insert(TaskId::Job(id, side)) {
                    tasks.spawn_boxed(Rc::clone(&self).run_job(id, side));
                }
            }
            self.has_running_jobs.set(!running.is_empty());
            tokio::select! {
                result = raft_state.changed() => if result.is_err() { return },
                result = topology.changed() => if result.is_err() { return },
                incoming = stream_receiver.recv() => {
                    let Some(incoming) = incoming else { return };
                    let migrations = Rc::downgrade(&self);
                    tasks.spawn_boxed(async move {
                        if let Some(migrations) = migrations.upgrade() {
                            migrations.receiver.receive(&migrations.access, incoming).await;
                        }
                        TaskId::Stream
                    });
                }
                Some(result) = tasks.join_next(), if !tasks.is_empty() => match result {
                    Ok(task) => { running.remove(&task); }
                    Err(error) => tracing::error!(%error, "migration task failed"),
                },
            }
        }
    }

    /// Returns the unsettled job sides of this shard, if this node may run them.
    fn unsettled_jobs(&self) -> Vec<(JobId, Side)> {
        if !self.access.may_run_jobs() {
            return Vec::new();
        }
        let cluster = &self.access.cluster;
        let (topology, own_shard) = (cluster.view.topology(), cluster.view.shard_id());
        let sides = |job: &Migration| {
            let source =
                (job.from == own_shard && !job.source_settled).then_some((job.id, Side::Source));
            let has_work = !job.target_settled || job.awaits_standbys;
            let target = (job.to == own_shard && has_work).then_some((job.id, Side::Target));
            source.into_iter().chain(target)
        };
        topology.migrations().iter().flat_map(sides).collect()
    }

    /// Drives one side of a job until it is finished or this node loses leadership.
    async fn run_job(self: Rc<Self>, id: JobId, side: Side) -> TaskId {
        let ctx = LeaderJobContext::new(&self.access, id);
        // The state of the slots is known only after the log has been applied.
        let group = self.access.group.get();
        if group.renew_lease().await.is_err()
            || group.is_resuming()
            || !self.access.has_current_rules()
        {
            sleep(RECHECK_INTERVAL).await;
        } else if side == Side::Source {
            self.sender.run(&ctx).await;
        } else {
            target::run(&ctx, &self.receiver).await;
        }
        TaskId::Job(id, side)
    }

    /// Frees the keys of dropped slots in steps, on every replica. Runs until dropped.
    pub(crate) async fn purge_dropped_slots(&self, steps: &StepRunner) {
        let mut signal = self.access.subscribe();
        loop {
            signal.mark_seen();
            while self.has_garbage.get() {
                let is_clean = steps.run(&PURGE_TASK, |work| {
                    self.access.engine.maintenance().is_ok_and(|mut engine| engine.purge(work))
                });
                self.has_garbage.set(!is_clean);
                sleep(PAUSE).await;
            }
            if signal.0.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Access to the two places in which a job is recorded: the topology and the shard's log.
pub(crate) struct JobAccess {
    /// Signals that either may have changed.
    signal: watch::Sender<()>,
    engine: Rc<EngineCell>,
    group: Rc<GroupCell>,
    cluster: Rc<Cluster>,
    proposals: Rc<InternalProposals>,
}

impl JobAccess {
    pub(crate) fn new(
        engine: &Rc<EngineCell>,
        group: &Rc<GroupCell>,
        cluster: &Rc<Cluster>,
        proposals: &Rc<InternalProposals>,
    ) -> Self {
        JobAccess {
            signal: watch::channel(()).0,
            engine: Rc::clone(engine),
            group: Rc::clone(group),
            cluster: Rc::clone(cluster),
            proposals: Rc::clone(proposals),
        }
    }

    fn notify(&self) {
        self.signal.send_replace(());
    }

    /// Whether this node is the leader, its slot states are those of its applied log, and no disaster
    /// recovery is pending. A node that waits to reload its state skips entries, but can be elected.
    fn may_run_jobs(&self) -> bool {
        self.group.get().is_leader()
            && self.engine.has_valid_state()
            && !self.cluster.membership.is_recovery_pending()
    }

    /// Whether both shards of a job can agree on the keys of its slots. The colocation rules of
    /// the topology do not change while it has a job.
    fn has_current_rules(&self) -> bool {
        crate::colocation::is_current(&self.engine, &self.cluster)
    }

    fn subscribe(&self) -> ChangeSignal {
        ChangeSignal(self.signal.subscribe())
    }
}

/// Receives [`Migrations::notify`] signals.
struct ChangeSignal(watch::Receiver<()>);

impl ChangeSignal {
    /// Discards earlier signals. Call it before checking a condition.
    fn mark_seen(&mut self) {
        self.0.borrow_and_update();
    }

    /// Waits for a signal since [`ChangeSignal::mark_seen`], or for [`RECHECK_INTERVAL`].
    async fn wait(&mut self) {
        let _ = timeout(RECHECK_INTERVAL, self.0.changed()).await;
    }
}

/// A leader's context for one job, valid for one term.
struct LeaderJobContext {
    access: Rc<JobAccess>,
    id: JobId,
    term: Term,
    backoff: RefCell<Backoff>,
}

impl LeaderJobContext {
    fn new(access: &Rc<JobAccess>, id: JobId) -> Self {
        let term = access.group.get().term();
        let backoff = RefCell::new(access.cluster.peers.retry_backoff());
        Self { access: Rc::clone(access), id, term, backoff }
    }

    /// Waits before a failed proposal is repeated.
    async fn back_off(&self) {
        let delay = self.backoff.borrow_mut().next_delay();
        sleep(delay).await;
    }

    /// Returns the job's record, or `None` if it is gone, the term has changed, or this node may no
    /// longer [run jobs](JobAccess::may_run_jobs).
    fn job(&self) -> Option<Migration> {
        let group = self.access.group.get();
        let is_active =
            self.access.may_run_jobs() && group.term() == self.term && !group.is_resuming();
        is_active.then(|| self.access.cluster.view.topology().migration(self.id).cloned()).flatten()
    }

    /// Returns the job's state according to this shard's log, and the slots that are in that state.
    fn local_slot_state(&self, job: &Migration) -> (LocalSlotState, SlotSet) {
        let engine = self.access.engine.metadata();
        let slots = engine.slots();
        let mut local_state = LocalSlotState::None;
        let job_slots = job.slots().filter_map(|slot| {
            let state = slots.state(slot);
            let attempt =
                slots.attempt(slot).filter(|attempt| attempt.job == *self.id.as_bytes())?;
            local_state = match state {
                SlotState::Sealed => LocalSlotState::Sealed(attempt.number as u32),
                SlotState::Retained => LocalSlotState::Retained(attempt.number as u32),
                SlotState::Staged => LocalSlotState::Staged(attempt.number as u32),
                SlotState::Served | SlotState::Dropped => return None,
            };
            Some(slot)
        });
        let job_slots = job_slots.collect();
        (local_state, job_slots)
    }

    /// Proposes a step of the job to the topology group. The caller reads the result from the job
    /// record.
    async fn propose_step(&self, step: Step) {
        let cluster = &self.access.cluster;
        match cluster.proposer.propose(&cluster.migrations.migration_step(self.id, step)).await {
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

    /// Proposes a slot transition to the shard and waits for its outcome.
    async fn transition_slots(
        &self,
        transition: SlotChange,
        attempt: u32,
        slots: &SlotSet,
    ) -> ProposalOutcome {
        let entry = transition_entry(transition, (self.id, attempt), slots);
        self.access.proposals.propose_and_wait(entry).await
    }
}
