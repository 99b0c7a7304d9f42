//! Detection of, and recovery from, state lost by a node or by a majority of its group.
//!
//! Raft assumes that a node never forgets its vote or an entry that it has acknowledged. A node
//! that has forgotten entries could help to elect a leader that lacks committed writes. So it
//! enters *recovery*: it follows a leader and acknowledges entries, but neither votes nor campaigns
//! until it has applied an entry that the leader committed in its own term, and everything it is
//! known to have had before. The flag is stored in the [`GroupWatermark`], so it survives restarts.
//! That *watermark* is a separate file that records how far the log and the vote had advanced.
//!
//! A loss is detected in three ways:
//!
//! - At startup, by comparing the log, the vote and the watermark with each other ([`startup`]).
//! - By the leader, which opens every stream with a summary of its log ([`wire::LeaderView`], the
//!   *view*): the last entry that this node has acknowledged to it, and the first index of each
//!   term. That catches a consistent rollback of the whole directory, until the leader changes.
//! - By any peer that remembers a position which this node had synced. That catches such a rollback
//!   for as long as one of those peers keeps running.
//!
//! The opposite case is a node that has entries which a majority has lost ([`discarded`]).

mod discarded;
mod startup;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver as _;
use quoris_env::Offload;
use quoris_env::next_tick;
use quoris_proto::raft as wire;
use quoris_storage::disk::is_out_of_space;
use quoris_storage::{GroupWatermark, LostWrites, Meta};
use quoris_types::{GroupId, LogIndex, LogPosition, RaftId, Term};
use tokio::sync::{Notify, watch};

pub(crate) use self::startup::{StartupCheck, check_at_startup};
use crate::disk::fault::GroupFault;
use crate::leadership::election_gate::ElectionGate;
use crate::log::LogStore;
use crate::machine::adapter::Raft;
use crate::resume::ResumeState;
use crate::snapshot::store::SnapshotStore;
use crate::types::codec;
use crate::types::raft_state::{RaftState, Role};
use crate::types::{LogId, TypeConfig, Vote, to_position};

/// How often a changed watermark is synced. Bounds the watermark's lag after a power failure.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The limit of [`Integrity::record_first_commits`].
const PROMPT_RECORDS_MAX: usize = 16;
/// How often a recovering node checks whether it has caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An event concerning a group's storage on this node, to be reported to the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IntegrityEvent {
    /// The node has entered recovery.
    StateLost {
        /// Describes the missing state.
        reason: String,
    },
    /// The node has caught up and votes again.
    CaughtUp,
    /// A quorum of a group without persistence has restarted, and the group continues from this
    /// node's log.
    Resumed {
        /// The end of that log, or `None` if the group is empty.
        last_index: Option<LogIndex>,
    },
    /// The node has saved a copy of entries that the leader does not have.
    DivergentEntriesSaved {
        /// The directory of the copy.
        path: PathBuf,
        /// Whether some of them are known to have been committed.
        were_committed: bool,
    },
}

/// Detects that this node has lost a Raft group's log or vote, and tracks its recovery.
pub(crate) struct Integrity {
    pub(crate) group: GroupId,
    pub(crate) raft: Raft,
    pub(crate) store: LogStore,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) meta: Arc<Meta>,
    pub(crate) watermark: GroupWatermark,
    /// Stores the copies of divergent entries.
    pub(crate) lost_writes: LostWrites,
    pub(crate) has_client_writes: fn(&[u8]) -> bool,
    pub(crate) election_gate: ElectionGate,
    pub(crate) fault: GroupFault,
    pub(crate) offload: Offload,
    pub(crate) state: IntegrityState,
}

/// The mutable part of [`Integrity`].
pub(crate) struct IntegrityState {
    target: Mutex<RecoveryTarget>,
    recovery_started: Notify,
    /// The last term whose leader's log has been compared with this node's.
    compared_term: tokio::sync::Mutex<Option<Term>>,
    /// The end of the log at startup. Entries up to here may have been committed by then.
    last_at_startup: Option<LogPosition>,
    /// An operator has allowed this start to continue with the remaining state.
    accepts_loss: bool,
    events: watch::Sender<Vec<IntegrityEvent>>,
}

/// The point that a recovering node has to reach.
struct RecoveryTarget {
    /// The last entry that the node is known to have stored.
    last_known: Option<LogPosition>,
    /// The first commit index of its own term that the current leader has sent.
    committed: Option<LogPosition>,
}

impl IntegrityState {
    pub(crate) fn new(startup: StartupCheck) -> Self {
        let loss_event = startup.loss.map(|reason| IntegrityEvent::StateLost { reason });
        Self {
            target: Mutex::new(RecoveryTarget { last_known: startup.last_known, committed: None }),
            recovery_started: Notify::new(),
            compared_term: tokio::sync::Mutex::default(),
            last_at_startup: startup.last,
            accepts_loss: startup.accepts_loss,
            events: watch::Sender::new(loss_event.into_iter().collect()),
        }
    }
}

impl Integrity {
    /// All events since the group started.
    pub(crate) fn events(&self) -> watch::Receiver<Vec<IntegrityEvent>> {
        self.state.events.subscribe()
    }

    /// Compares this node's log with the leader's view. Must complete before openraft sees a
    /// request of that stream, because openraft would truncate or refill the log silently.
    ///
    /// # Errors
    /// The group has stopped, or stops now because the leader lacks entries that were applied here.
    pub(crate) async fn check_against_leader(
        self: &Arc<Self>,
        leader_vote: Vote,
        view: Option<wire::LeaderView>,
    ) -> io::Result<()> {
        let Some(view) = view else { return Ok(()) };
        // On a task of its own, so that a stream that breaks does not abandon a copy half-way.
        let this = Arc::clone(self);
        quoris_env::spawn(async move {
            this.compare_with_view(Term(leader_vote.leader_id.term), view).await
        })
        .await?
    }

    /// Starts recovery if the log lacks an acknowledged entry. Once per term, also backs up the
    /// entries that the leader will overwrite.
    async fn compare_with_view(
        self: Arc<Self>,
        term: Term,
        view: wire::LeaderView,
    ) -> io::Result<()> {
        let mut compared_term = self.state.compared_term.lock().await;
        let local_state = self.raft.with_raft_state(|state| {
            (state.vote_ref().leader_id.term, state.log_ids.last().copied())
        });
        let (own_term, last) = local_state.await.map_err(io::Error::other)?;
        if term < Term(own_term) {
            return Ok(());
        }
        let position_of = |id| to_position(codec::log_id_from_wire(id));
        if let Some(last_known) = view.acknowledged.map(position_of)
            && last.map(to_position) < Some(last_known)
        {
            self.begin_recovery(last_known).await?;
        }
        if *compared_term < Some(term) {
            let term_starts: Vec<_> = view.term_starts.into_iter().map(position_of).collect();
            self.back_up_divergent_entries(&term_starts).await?;
            *compared_term = Some(term);
        }
        Ok(())
    }

    /// Starts recovery if the log ends before a position that this node once had.
    pub(crate) async fn check_for_rollback(&self, had: LogId) {
        let last = self.raft.with_raft_state(|state| state.log_ids.last().copied()).await;
        if !self.state.accepts_loss && last.is_ok_and(|last| last < Some(had)) {
            // A failure is reported through the group's fault.
            let _ = self.begin_recovery(to_position(had)).await;
        }
    }

    /// Starts recovery because a snapshot from a leader is about to replace the state. openraft
    /// counts a streamed snapshot as part of the log before it has arrived.
    pub(crate) fn expect_snapshot(&self, leader_vote: Vote, last: Option<LogPosition>) {
        if leader_vote.leader_id.term >= self.raft.metrics().borrow_watched().current_term {
            self.enter_recovery(last);
        }
    }

    /// Records the commit index in a request from a leader.
    #[inline]
    pub(crate) fn observe_commit(&self, leader_vote: Vote, commit: Option<LogId>) {
        if !self.election_gate.is_recovering() {
            return;
        }
        // Until a leader has committed an entry of its own term, its commit index may be too low.
        let term = leader_vote.leader_id.term;
        let commit = commit.map(to_position).filter(|commit| commit.term == Term(term));
        let is_current = term >= self.raft.metrics().borrow_watched().current_term;
        let mut target = self.target();
        if is_current
            && commit.is_some()
            && target.committed.is_none_or(|recorded| recorded.term < Term(term))
        {
            target.committed = commit;
        }
    }

    /// Syncs the watermark and ends recoveries until the group stops.
    pub(crate) async fn run(self: Arc<Self>, mut raft_state: watch::Receiver<RaftState>) {
        loop {
            let delay = if self.election_gate.is_recovering() {
                CATCH_UP_POLL_INTERVAL
            } else {
                SYNC_INTERVAL
            };
            tokio::select! {
                biased;
                _ = raft_state.wait_for(|state| state.role == Role::Stopped) => return,
                () = self.state.recovery_started.notified() => {}
                () = next_tick(delay) => {}
                () = self.record_first_commits(), if !self.election_gate.is_recovering() => {}
            }
            let result = if !self.election_gate.is_recovering() {
                self.record_applied();
                self.sync_watermark().await
            } else if self.has_caught_up() {
                self.end_recovery().await
            } else {
                continue;
            };
            if let Err(error) = result {
                self.fault.raise("write the watermark", error);
                return;
            }
        }
    }

    /// Records the first few applied positions after a sync without delay, so that a quiet shard
    /// knows after a crash that its last writes were acknowledged. Never completes.
    async fn record_first_commits(&self) {
        let (mut metrics, mut recorded, mut count) = (self.raft.metrics(), None, 0);
        while count < PROMPT_RECORDS_MAX && matches!(self.store, LogStore::Segments(_)) {
            if self.applied() != recorded {
                (recorded, count) = (self.applied(), count + 1);
                self.record_applied();
            }
            if metrics.changed().await.is_err() {
                break;
            }
        }
        std::future::pending().await
    }

    /// Writes and syncs the watermark, to test the disk.
    pub(crate) async fn rewrite_watermark(&self) -> io::Result<()> {
        let watermark = self.watermark.clone();
        self.offload.run(move || watermark.rewrite()).await?
    }

    /// Records the final applied position. The watermark is not written afterwards.
    pub(crate) fn close(&self) {
        self.record_applied();
        self.watermark.close();
    }

    /// Returns false if the node was recovering already.
    fn enter_recovery(&self, last_known: Option<LogPosition>) -> bool {
        {
            let mut target = self.target();
            target.last_known = target.last_known.max(last_known);
            if self.election_gate.is_recovering() {
                return false;
            }
            target.committed = None;
        }
        self.set_recovering(true);
        self.state.recovery_started.notify_one();
        true
    }

    async fn begin_recovery(&self, last_known: LogPosition) -> io::Result<()> {
        if !self.enter_recovery(Some(last_known)) {
            return Ok(());
        }
        let reason = format!("the log lacks entry {}, which it acknowledged", last_known.index);
        log_state_loss(&self.group, &reason);
        self.report(IntegrityEvent::StateLost { reason });
        let synced = self.sync_watermark().await;
        synced.map_err(|error| self.fault.raise("write the watermark", error))
    }

    fn has_caught_up(&self) -> bool {
        let target = self.target();
        target.committed.is_some() && self.applied() >= target.committed.max(target.last_known)
    }

    pub(crate) async fn end_recovery(&self) -> io::Result<()> {
        if let LogStore::Segments(log) = &self.store {
            log.sync().await?;
        }
        self.set_recovering(false);
        tracing::info!(group = %self.group, "caught up after losing state; voting again");
        self.report(IntegrityEvent::CaughtUp);
        self.sync_watermark().await
    }

    fn set_recovering(&self, is_recovering: bool) {
        self.watermark.update(|marks| marks.is_recovering = is_recovering);
        self.election_gate.set_recovering(is_recovering);
        self.raft.runtime_config().elect(self.election_gate.may_campaign());
    }

    fn applied(&self) -> Option<LogPosition> {
        self.raft.metrics().borrow_watched().last_applied.map(to_position)
    }

    /// Stores the applied position in the watermark, as a lower bound of the commit index.
    fn record_applied(&self) {
        // Without a stored log, there is nothing to compare the position with after a restart.
        let applied = self.applied().filter(|_| !matches!(self.store, LogStore::Memory(_)));
        self.watermark.update(|marks| marks.committed = marks.committed.max(applied));
    }

    async fn sync_watermark(&self) -> io::Result<()> {
        if self.watermark.is_synced() {
            return Ok(());
        }
        let (watermark, meta) = (self.watermark.clone(), Arc::clone(&self.meta));
        let group = self.group.clone();
        if !matches!(self.store, LogStore::Memory(_)) {
            return self.offload.run(move || sync_watermark(&watermark, &meta, &group)).await?;
        }
        // A full disk must not stop a group in memory, or make the metadata store fail. The
        // watermark of such a group only has the vote, which was synced when it was saved.
        match self.offload.run(move || watermark.sync(|_| Ok(()))).await? {
            Err(error) if is_out_of_space(&error) => Ok(()),
            result => result,
        }
    }

    pub(crate) fn report(&self, event: IntegrityEvent) {
        self.state.events.send_modify(|events| events.push(event));
    }

    fn target(&self) -> MutexGuard<'_, RecoveryTarget> {
        self.state.target.lock().expect("the mutex is not poisoned")
    }
}

/// Builds the [`wire::LeaderView`] with which a leader opens a stream.
#[derive(Clone)]
pub(crate) struct LeaderViewSource {
    store: LogStore,
    pub(crate) resume_state: ResumeState,
    metrics: Arc<OnceLock<crate::runtime::watch::Receiver<RaftMetrics<TypeConfig>>>>,
}

impl LeaderViewSource {
    pub(crate) fn new(store: LogStore, resume_state: ResumeState) -> Self {
        Self { store, resume_state, metrics: Arc::default() }
    }

    /// Supplies the Raft instance, which is created after the network that holds this source.
    pub(crate) fn attach_raft(&self, raft: &Raft) {
        self.metrics.get_or_init(|| raft.metrics());
    }

    /// See [`wire::AppendRequest::is_resume_finished`].
    #[inline]
    pub(crate) fn is_resume_finished(&self) -> bool {
        matches!(self.store, LogStore::Memory(_)) && !self.resume_state.is_resuming()
    }

    /// The view for `follower`. This node must be the leader of `term`, unless its log is in memory.
    pub(crate) fn view(&self, term: Term, follower: RaftId) -> wire::LeaderView {
        let acknowledged = self.metrics.get().and_then(|metrics| {
            let metrics = metrics.borrow_watched();
            let matched =
                metrics.replication.as_ref().filter(|_| metrics.current_term == term.0)?;
            *matched.get(&follower)?
        });
        let mut starts = Vec::new();
        if let LogStore::Segments(log) = &self.store {
            let last;
            (starts, last) = log.with_log(|log| (log.term_starts(), log.last()));
            // A new leader may not have appended the first entry of its term yet.
            let last_of_earlier_term = last.filter(|(_, last_term)| *last_term < term);
            starts.extend(
                last_of_earlier_term.map(|(index, _)| LogPosition { term, index: index + 1 }),
            );
        }
        let to_wire = |LogPosition { term, index }| wire::LogId { term: term.0, index: index.0 };
        wire::LeaderView {
            acknowledged: acknowledged.map(codec::log_id_to_wire),
            term_starts: starts.into_iter().map(to_wire).collect(),
            is_resuming: self.resume_state.is_resuming(),
        }
    }
}

/// Where the metadata store keeps the sequence number of the last synced watermark.
fn sequence_key(group: &GroupId) -> Vec<u8> {
    format!("raft/{group}/watermark").into_bytes()
}

fn sync_watermark(watermark: &GroupWatermark, meta: &Meta, group: &GroupId) -> io::Result<()> {
    watermark.sync(|sequence| Ok(meta.put(&sequence_key(group), &sequence.to_le_bytes())?))
}

fn log_state_loss(group: &GroupId, reason: &str) {
    tracing::error!(
        %group,
        reason,
        "this node has lost state; it does not vote or serve until it has caught up from a leader"
    );
}
