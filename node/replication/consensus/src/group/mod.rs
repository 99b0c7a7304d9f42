//! [`GroupHandle`], the server's interface to one Raft group: a shard or the topology group.

mod bootstrap;
mod compaction;
mod election;
mod env;
mod export;
mod fetch_snapshot;
mod force;
mod health;
mod latency;
mod leader_probe;
mod membership;
mod proposer;
mod start;
mod status;
mod timers;
mod transfer;

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::{EmptyNode, ReadPolicy};
use quoris_bus::Timing;
use quoris_env::{Durability, Offload, SyncerFactory};
use quoris_types::{GroupId, LogIndex, LogPosition, RaftId, Term};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

pub use self::bootstrap::has_log_or_snapshot;
pub use self::env::GroupEnv;
pub use self::export::ExportWriter;
pub use self::membership::{DesiredMembership, MembershipStep};
pub use self::status::GroupStatus;
pub use self::transfer::Activity;
use crate::archiver::{ArchiveHandle, ArchiveStatus};
use crate::disk::health::DiskHealth;
use crate::integrity::{Integrity, IntegrityEvent};
use crate::leadership::clock::{ClockSkew, FollowerClocks, NodeClock};
use crate::leadership::election_gate::ElectionGate;
use crate::leadership::leader_contact::LeaderContact;
use crate::leadership::lease::Lease;
use crate::log::LogStore;
use crate::log::budget::DiskBudget;
use crate::machine::adapter::Raft;
use crate::machine::catch_up::CatchUp;
use crate::network::chunking::IncomingEntry;
use crate::network::followers::Followers;
use crate::resume::Resumer;
use crate::runtime::RngScope;
use crate::service::{Registration, SnapshotReceiver};
use crate::snapshot::status::{SnapshotStatus, SnapshotTracker};
use crate::timeline::EntryTimeline;
use crate::types::error::{GroupError, NotLeader};
use crate::types::raft_state::RaftState;
use crate::types::{Proposal, TypeConfig, to_log_id};

/// Handle to a running group. Cheap to clone.
#[derive(Clone)]
pub struct GroupHandle(Arc<Inner>);

struct Inner {
    group: GroupId,
    me: RaftId,
    timing: Timing,
    raft: Raft,
    store: LogStore,
    syncers: SyncerFactory,
    offload: Offload,
    lease: Lease,
    clock: NodeClock,
    follower_clocks: FollowerClocks,
    followers: Followers,
    scope: RngScope,
    stall_heartbeats: crate::leadership::watchdog::StallHeartbeats,
    peers: quoris_bus::Peers,
    election_gate: ElectionGate,
    integrity: Arc<Integrity>,
    proposals: mpsc::UnboundedSender<proposer::QueuedProposal>,
    raft_state: watch::Receiver<RaftState>,
    leader_contact: LeaderContact,
    catch_up: CatchUp,
    incoming_entry: watch::Receiver<Option<IncomingEntry>>,
    transfer: Arc<transfer::LeaderTransfer>,
    disk_health: DiskHealth,
    snapshot_tracker: SnapshotTracker,
    compaction_limits: watch::Sender<crate::CompactionLimits>,
    budget: DiskBudget,
    archive: Option<ArchiveHandle>,
    registration: Mutex<Option<Registration>>,
    snapshot_receiver: SnapshotReceiver,
    export_dir: export::ExportDir,
    /// `Some` if the log is in memory.
    resumer: Option<Arc<Resumer>>,
    retention: Option<compaction::MemoryRetention>,
}

impl GroupHandle {
    pub fn group(&self) -> &GroupId {
        &self.0.group
    }

    /// Queues a batch for the log and returns immediately. The batch is appended only if this node
    /// is still the leader of the current term, so decisions based on the leader's applied state
    /// remain valid if it commits. The result is reported with the proposal's ID (its `tag`), to
    /// [`StateMachine::apply`](crate::StateMachine::apply) or as an [`Outcome`](crate::Outcome).
    pub fn propose(&self, proposal: Proposal) {
        self.propose_in_term(self.leader_term(), proposal);
    }

    /// Like [`GroupHandle::propose`], for a proposal that was made when
    /// [`GroupHandle::leader_term`] returned `term`. With `None` it is never appended.
    pub fn propose_in_term(&self, term: Option<Term>, proposal: Proposal) {
        let queued = proposer::QueuedProposal { term, queued_at: Instant::now(), proposal };
        // The proposer task lives as long as this handle.
        let _ = self.0.proposals.send(queued);
    }

    /// Whether this node considers itself the leader. It may already have been deposed, so reads
    /// must use [`GroupHandle::can_read`].
    pub fn is_leader(&self) -> bool {
        self.leader_term().is_some()
    }

    /// The term in which this node considers itself the leader, if it does.
    pub fn leader_term(&self) -> Option<Term> {
        self.0.lease.leader_term()
    }

    /// How many proposals can be in flight without delaying each other. It exceeds 1 if commits
    /// spend a large part of their time on the network.
    pub fn pipeline_depth(&self) -> usize {
        self.0.followers.pipeline_depth()
    }

    pub fn has_other_voters(&self) -> bool {
        self.0.raft_state.borrow().voters.iter().any(|voter| *voter != self.0.me)
    }

    /// Whether this node is a voter and is not recovering from lost state.
    pub fn is_voter(&self) -> bool {
        !self.is_recovering() && self.0.raft_state.borrow().voters.contains(&self.0.me)
    }

    /// Whether this node has lost state and not caught up yet. It then neither votes nor campaigns,
    /// and its state must not be served.
    pub fn is_recovering(&self) -> bool {
        self.0.election_gate.is_recovering()
    }

    /// Whether [`RaftState::fault`] was caused by a full disk.
    pub fn is_out_of_space(&self) -> bool {
        self.0.integrity.fault.is_out_of_space()
    }

    /// Whether the log is of kind [`LogKind::Memory`](crate::LogKind::Memory).
    pub fn is_in_memory(&self) -> bool {
        self.0.resumer.is_some()
    }

    /// Whether [`RaftState::fault`] is repaired by starting the group again. Only a group in memory
    /// has such faults.
    pub fn needs_resync(&self) -> bool {
        self.0.integrity.fault.needs_resync()
    }

    /// Whether a quorum of a group in memory has restarted, so that its log may lack committed
    /// entries. True on every leader from then on, until one calls [`GroupHandle::finish_resume`].
    /// If that leader fails before its next entry commits, its successor may have to call it again.
    #[inline]
    pub fn is_resuming(&self) -> bool {
        self.0.resumer.as_ref().is_some_and(|resumer| resumer.state.is_resuming())
    }

    /// While the disk is full, this node cannot record a membership, and on some file systems not
    /// even a vote. It tells other members not to rely on it, and stops campaigning. Call
    /// [`GroupHandle::check_vote_storage`] before enabling that again.
    pub fn set_disk_full(&self, is_full: bool) {
        self.0.election_gate.set_disk_full(is_full);
        if is_full {
            self.set_campaign_disabled(true);
        }
    }

    /// Checks that a group in memory can store a vote, by overwriting its watermark.
    ///
    /// # Errors
    /// Returns the I/O error, as on a full copy-on-write file system. The group keeps running.
    pub async fn check_vote_storage(&self) -> io::Result<()> {
        self.0.integrity.rewrite_watermark().await
    }

    /// Whether a full disk has stopped the group, or [`GroupHandle::set_disk_full`] has reported one.
    pub fn is_disk_full(&self) -> bool {
        self.is_out_of_space() || self.0.election_gate.is_disk_full()
    }

    /// When the group last resumed from this node, if it has since the node started.
    pub fn resumed_at(&self) -> Option<Instant> {
        *self.0.resumer.as_ref()?.resumed_at.lock().expect("the mutex is not poisoned")
    }

    /// Ends [`GroupHandle::is_resuming`]. The caller leads `term`, and has committed the entries
    /// that make up for the lost ones.
    pub fn finish_resume(&self, term: Term) {
        if let Some(resumer) = &self.0.resumer {
            resumer.state.finish(term);
        }
    }

    /// Subscribes to the list of state losses and recoveries since the group started. It only
    /// grows.
    pub fn integrity_events(&self) -> watch::Receiver<Vec<IntegrityEvent>> {
        self.0.integrity.events()
    }

    /// Whether the group counts `node` among its members, as far as this node knows.
    pub fn has_member(&self, node: RaftId) -> bool {
        let state = self.0.raft_state.borrow();
        state.voters.contains(&node) || state.learners.contains(&node)
    }

    /// Whether this node knows any membership of the group. False until the group is initialized or
    /// a leader has replicated its membership here.
    pub fn has_members(&self) -> bool {
        !self.0.raft_state.borrow().voters.is_empty()
    }

    /// Disables or re-enables campaigning. The node still votes, and a leader stays leader until it
    /// is replaced.
    pub fn set_campaign_disabled(&self, disabled: bool) {
        self.0.election_gate.set_campaign_disabled(disabled);
        self.0.raft.runtime_config().elect(self.0.election_gate.may_campaign());
    }

    /// Like [`GroupHandle::set_campaign_disabled`], for a node that must not lead even if no other
    /// member can. The two settings are independent.
    pub fn set_suspended(&self, is_suspended: bool) {
        self.0.election_gate.set_suspended(is_suspended);
        self.0.raft.runtime_config().elect(self.0.election_gate.may_campaign());
    }

    /// Declares that this node is about to shut down or restart. It stops campaigning, and tells
    /// leaders that it cannot take over. It still votes and replicates.
    pub fn prepare_stop(&self) {
        self.0.election_gate.set_stopping();
        self.0.raft.runtime_config().elect(false);
    }

    /// Whether [`GroupHandle::prepare_stop`] has been called.
    pub fn is_stopping(&self) -> bool {
        self.0.election_gate.is_stopping()
    }

    /// A committed position that this node has synced. Its log never ends before it, unless the
    /// data directory is rolled back.
    pub fn durable_commit(&self) -> Option<LogPosition> {
        let marks = self.0.integrity.watermark.marks();
        marks.durable.min(marks.committed)
    }

    /// Enters recovery if the log ends before `position`, which a peer remembers as this node's
    /// [`GroupHandle::durable_commit`].
    pub async fn check_for_rollback(&self, position: LogPosition) {
        if self.has_other_voters() && !self.is_leader() {
            self.0.scope.run(self.0.integrity.check_for_rollback(to_log_id(position))).await;
        }
    }

    /// Starts an election now, if this node may campaign. Voters reject it while the leader's lease
    /// is valid.
    pub async fn campaign(&self) {
        if self.0.election_gate.may_campaign() {
            // A stopped group reports the error in its `RaftState`.
            let _ = self.0.scope.run(self.0.raft.trigger().elect(true)).await;
        }
    }

    /// The leader known to this node, if any.
    pub fn leader(&self) -> Option<RaftId> {
        self.0.raft_state.borrow().leader
    }

    /// Whether a fault has stopped the group.
    pub fn has_fault(&self) -> bool {
        self.0.raft_state.borrow().fault.is_some()
    }

    /// The newest term that this node knows of.
    pub fn term(&self) -> Term {
        self.0.raft_state.borrow().term
    }

    /// Whether the lease is valid, so that requests that arrived before this call may be answered
    /// from the applied state. `now` is a recent reading of the monotonic clock.
    pub fn can_read(&self, now: Instant) -> bool {
        self.0.lease.is_valid(|| self.0.raft.metrics(), &self.0.clock, now)
    }

    /// Compares this node's wall clock, which shows `own_ms`, with those of the other voters.
    /// `None` unless this node leads, has applied an entry of its own term and has heard from a
    /// quorum.
    pub fn clock_skew(&self, own_ms: u64) -> Option<ClockSkew> {
        let Inner { raft, lease, me, clock, follower_clocks, .. } = &*self.0;
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        if !lease.has_applied_own_term(&metrics) {
            return None;
        }
        // During a membership change, only the old voters are certain to have answered.
        let voters = metrics.membership_config.membership().get_joint_config().first()?;
        if voters.iter().eq([me]) {
            return Some(ClockSkew::default());
        }
        follower_clocks.skew_among(*me, voters, own_ms, clock.boot_time())
    }

    /// Changes for how long the node thread may be busy before this node stops sending heartbeats.
    /// It applies to all groups of the node.
    pub fn set_stall_timeout(&self, timeout: std::time::Duration) {
        if let Some(watchdog) = &self.0.stall_heartbeats.watchdog {
            watchdog.set_stall_max(timeout);
        }
    }

    /// Confirms leadership, with a `ReadIndex` round if the lease has expired. After `Ok`, requests
    /// that arrived before the call may be answered from the applied state.
    ///
    /// # Errors
    /// [`NotLeader`] if this node is not the leader or no quorum confirms it in time. It keeps
    /// trying while voters are busy.
    pub async fn renew_lease(&self) -> Result<(), NotLeader> {
        if self.can_read(Instant::now()) && self.linearize(ReadPolicy::LeaseRead).await.is_ok() {
            return Ok(());
        }
        loop {
            let started_at = Instant::now();
            let result = self.linearize(ReadPolicy::ReadIndex).await;
            let is_voter = |node| self.0.raft_state.borrow().voters.contains(&node);
            if result.is_ok()
                || !self.is_leader()
                || !self.0.peers.liveness().has_paused_since(started_at, is_voter)
            {
                return result;
            }
        }
    }

    /// Starts a wait of at most `limit` for the group's voters.
    pub fn deadline(&self, limit: std::time::Duration) -> quoris_bus::Deadline {
        self.0.peers.deadline(limit, self.0.raft_state.borrow().voters.iter().copied())
    }

    /// Whether a wait for the group's voters that is `age` old has lasted `limit`.
    pub fn has_timed_out(&self, age: std::time::Duration, limit: std::time::Duration) -> bool {
        let is_voter = |node| self.0.raft_state.borrow().voters.contains(&node);
        self.0.peers.liveness().has_timed_out(age, limit, is_voter)
    }

    /// Returns the current Raft state and log positions.
    pub fn status(&self) -> GroupStatus {
        let status = GroupStatus::from_raft(&self.0.raft, self.0.raft_state.borrow().clone());
        GroupStatus { snapshot: status.snapshot.filter(|_| !self.is_in_memory()), ..status }
    }

    /// When this node last received a request from a leader, if it has since startup.
    pub fn last_leader_contact(&self) -> Option<Instant> {
        self.0.leader_contact.last()
    }

    /// Subscribes to changes of role, leader, term, membership and fault.
    pub fn watch(&self) -> watch::Receiver<RaftState> {
        self.0.raft_state.clone()
    }

    /// Bootstraps the group with its initial membership. Must be called on only one member.
    ///
    /// # Errors
    /// [`GroupError::Refused`] if the group is already initialized.
    pub async fn initialize(&self, voters: BTreeSet<RaftId>) -> Result<(), GroupError> {
        let result = self.0.scope.run(self.0.raft.initialize(voters)).await;
        result.map_err(|error| match error {
            RaftError::APIError(error) => GroupError::Refused(error.to_string()),
            RaftError::Fatal(fatal) => GroupError::Stopped(fatal.to_string()),
        })
    }

    /// Adds a learner, which receives the log but does not vote. Returns once the change is
    /// committed, without waiting for the learner to catch up.
    ///
    /// # Errors
    /// [`GroupError::NotLeader`], or [`GroupError::Refused`] while another membership change is in
    /// progress.
    pub async fn add_learner(&self, node: RaftId) -> Result<(), GroupError> {
        let change = self.0.raft.add_learner(node, EmptyNode::new(), false);
        self.map_change_result(self.0.scope.run(change).await)
    }

    /// Replaces the set of voters with `voters`, which must all be members. Former voters become
    /// learners if `keep_learners` is set, and are removed otherwise.
    ///
    /// # Errors
    /// As [`GroupHandle::add_learner`].
    pub async fn change_voters(
        &self,
        voters: BTreeSet<RaftId>,
        keep_learners: bool,
    ) -> Result<(), GroupError> {
        let change = self.0.raft.change_membership(voters, keep_learners);
        self.map_change_result(self.0.scope.run(change).await)
    }

    /// Starts a snapshot unless one is in progress, after which the log is compacted. A failed
    /// snapshot is retried immediately. A log in memory is only compacted.
    ///
    /// # Errors
    /// [`GroupError::Stopped`].
    pub async fn trigger_snapshot(&self) -> Result<(), GroupError> {
        self.0.snapshot_tracker.retry_now();
        self.0.scope.run(self.0.raft.trigger().snapshot()).await.map_err(stopped_error)
    }

    pub fn snapshot_status(&self) -> SnapshotStatus {
        self.0.snapshot_tracker.status()
    }

    /// Returns the record of when entries were written, synced and replicated.
    pub fn timeline(&self) -> EntryTimeline {
        self.0.store.timeline()
    }

    /// Returns `None` if archiving is not configured.
    pub fn archive_status(&self) -> Option<ArchiveStatus> {
        self.0.archive.as_ref().map(ArchiveHandle::status)
    }

    /// Changes the snapshot threshold and the log retention. The retention applies from the next
    /// snapshot on.
    pub fn set_compaction_limits(&self, limits: crate::CompactionLimits) {
        self.0.compaction_limits.send_replace(limits.for_store(&self.0.store));
    }

    /// The bytes by which the data may grow on this node's disk. `None` if there is no known limit.
    pub fn own_disk_writable_bytes(&self) -> Option<u64> {
        self.0.budget.report().map(|report| report.writable_bytes)
    }

    /// The bytes by which a leader may let the data grow, given the disks of the voters.
    #[inline]
    pub fn disk_writable_bytes(&self) -> u64 {
        self.0.budget.shard_writable_bytes()
    }

    /// The bytes that other files may take from this node's volume without preventing a snapshot.
    pub fn unclaimed_disk_bytes(&self) -> u64 {
        self.0.budget.unclaimed_bytes()
    }

    /// The size of the largest entry for which the disks of the voters have space.
    pub fn disk_entry_bytes_max(&self) -> u64 {
        self.0.budget.entry_bytes_max()
    }

    /// Whether the disk is full, and the next start of the group would delete files to free space.
    pub fn start_would_free_disk_space(&self) -> bool {
        let snapshot = self.0.raft.metrics().borrow_watched().snapshot;
        snapshot.is_some_and(|last| self.0.budget.can_free_reserve(LogIndex(last.index)))
    }

    /// Whether a leader must delay `bytes` of writes until the log has been compacted. Nothing
    /// signals the end of the delay.
    #[inline]
    pub fn must_wait_for_compaction(&self, bytes: u64) -> bool {
        self.0.budget.must_wait(bytes)
    }

    /// Whether this node leads and refuses growth for lack of disk space, which another leader would
    /// not.
    pub fn lacks_disk_space_to_lead(&self) -> bool {
        self.is_leader() && self.0.budget.is_replaceable()
    }

    /// Whether `follower` has told this leader that it has disk space for more data.
    pub fn has_disk_space(&self, follower: RaftId) -> bool {
        self.0.budget.has_space(follower)
    }

    /// Archives all applied entries without waiting for a full segment. Returns when that is done
    /// or has failed; see [`GroupHandle::archive_status`].
    pub async fn flush_archive(&self) {
        if let Some(archive) = &self.0.archive {
            archive.flush(self.status().applied.map(|applied| applied.index)).await;
        }
    }

    /// Replaces this member's watermarks in the archive, if there is one. They prove how far the
    /// archive is complete while the shard is idle.
    ///
    /// # Errors
    /// The I/O error of the archive.
    pub async fn write_watermarks(
        &self,
        watermarks: quoris_storage::ArchiveWatermarks,
    ) -> io::Result<()> {
        let Some(archive) = &self.0.archive else { return Ok(()) };
        archive.write_watermarks(self.0.offload, self.0.me, watermarks).await
    }

    /// Changes the durability level, starting with the next entry. The topology group's entries are
    /// always synced.
    ///
    /// # Errors
    /// If the operating system cannot start the thread that syncs.
    pub fn set_durability(&self, durability: Durability) -> io::Result<()> {
        if let LogStore::Segments(store) = &self.0.store {
            store.set_syncer((self.0.syncers)(durability)?);
        }
        Ok(())
    }

    /// Waits until all entries now in this node's log are synced, regardless of the durability
    /// level. With [`Durability::EverySec`] this can take a second.
    ///
    /// # Errors
    /// Returns the I/O error if the sync fails. A log in memory has nothing to sync.
    pub async fn sync(&self) -> io::Result<()> {
        match &self.0.store {
            LogStore::Segments(store) => store.sync().await,
            LogStore::Meta(_) | LogStore::Memory(_) => Ok(()),
        }
    }

    /// Bytes of the log that are cached in memory. A shard without followers caches few applied
    /// entries.
    pub fn log_memory_bytes(&self) -> usize {
        match &self.0.store {
            LogStore::Segments(store) => store.with_log(|log| log.cached_bytes()),
            LogStore::Meta(_) => 0,
            LogStore::Memory(log) => log.memory_bytes(),
        }
    }

    /// If the log is in memory, the bytes by which it may grow for a follower that is catching up.
    pub fn log_room_bytes(&self) -> Option<u64> {
        self.0.retention.as_ref().map(compaction::MemoryRetention::room_bytes)
    }

    /// Bytes of the group's log that are yet to be applied, to within 64 KiB.
    pub fn unapplied_bytes(&self) -> u64 {
        let applied = self.0.raft.metrics().borrow_watched().last_applied.map(|last| last.index);
        self.0.store.bytes_after(applied.map(LogIndex))
    }

    /// Changes when a large entry begins to arrive from the leader.
    pub fn watch_incoming_entry(&self) -> watch::Receiver<Option<IncomingEntry>> {
        self.0.incoming_entry.clone()
    }

    /// The size of the latest large entry from the leader, until it has been applied.
    pub fn incoming_bytes(&self) -> u64 {
        let Some(IncomingEntry { index, bytes }) = *self.0.incoming_entry.borrow() else {
            return 0;
        };
        let applied = self.0.raft.metrics().borrow_watched().last_applied;
        if applied.is_some_and(|last| last.index >= index.0) { 0 } else { bytes }
    }

    /// Unregisters the group from the cluster bus and stops it. The outcome of pending proposals is
    /// unknown.
    pub async fn shutdown(&self) {
        self.0.lease.poison();
        self.0.stall_heartbeats.unregister();
        let registration = self.0.registration.lock().expect("the mutex is not poisoned").take();
        drop(registration);
        // The only error is that the core panicked, which it has reported.
        let _ = self.0.scope.run(self.0.raft.shutdown()).await;
        self.0.integrity.close();
    }

    /// Confirms leadership according to `policy`, and waits until the read index has been applied.
    async fn linearize(&self, policy: ReadPolicy) -> Result<(), NotLeader> {
        let read = async {
            let linearizer = self.0.raft.get_read_linearizer(policy).await?;
            linearizer.await_ready(&self.0.raft).await.map_err(RaftError::Fatal)
        };
        match self.0.scope.run(read).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(self.not_leader(forward.leader_id))
            }
            Err(_) => Err(NotLeader { leader: None }),
        }
    }

    fn map_change_result<T>(
        &self,
        result: Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>,
    ) -> Result<(), GroupError> {
        match result {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(self.not_leader(forward.leader_id).into())
            }
            Err(RaftError::APIError(error)) => Err(GroupError::Refused(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(stopped_error(fatal)),
        }
    }

    fn not_leader(&self, leader: Option<RaftId>) -> NotLeader {
        NotLeader { leader: leader.filter(|leader| *leader != self.0.me) }
    }
}

fn stopped_error(fatal: impl std::fmt::Display) -> GroupError {
    GroupError::Stopped(fatal.to_string())
}
