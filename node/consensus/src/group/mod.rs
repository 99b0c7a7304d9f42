//! One Raft group of a node, as the server uses it.

mod beats;
pub(crate) mod compact;
mod copy;
mod election;
mod found;
mod handover;
mod heartbeats;
mod members;
mod options;
mod probe;
mod proposer;
mod rebuild;
mod status;
mod vigil;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::{EmptyNode, ReadPolicy};
use quoris_storage::Disk;
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

pub use self::copy::CopyWriter;
pub use self::members::{Step, Wanted};
pub(crate) use self::options::Store;
pub use self::options::{GroupOptions, LogKind};
pub use self::status::{GroupStatus, Role, Standing};
use crate::archiving::{ArchiveBoard, Archiving};
use crate::bus::{Heard, Registration};
use crate::clock::{ClockSkew, FollowerClocks, NodeClock};
use crate::integrity::{Integrity, IntegrityEvent};
use crate::lease::Lease;
use crate::quarantine::Quarantine;
use crate::runtime::Scope;
use crate::saving::{Saving, SavingBoard};
use crate::timing::{Durability, Timing};
use crate::types::{GroupId, Proposal, Raft, RaftId, TypeConfig};
use crate::way::Way;
use crate::world::{Offload, Syncers};

/// This node does not lead the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("not the leader")]
pub struct NotLeader {
    /// Who does, as far as this node knows; never this node itself.
    pub leader: Option<RaftId>,
}

/// Why a group could not be started or changed.
#[derive(Debug, Error)]
pub enum GroupError {
    /// Only the leader can do that.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The group does not allow it now, and says why.
    #[error("{0}")]
    Refused(String),
    /// The group's storage failed.
    #[error("{doing}: {source}")]
    Storage {
        /// What was attempted, as a verb phrase.
        doing: &'static str,
        /// What went wrong.
        source: io::Error,
    },
    /// Entries are missing between the newest snapshot that is whole and the log.
    #[error("{0}")]
    Gap(String),
    /// A part of the data directory is missing or outdated, and there is no replica to catch up from.
    #[error(
        "state has been lost: {0}. This node has no replica: restore the directory from a backup, \
         or, if some data is left, start with that after cluster-cli repair --accept-loss"
    )]
    LostState(String),
    /// The group has stopped.
    #[error("the group has stopped: {0}")]
    Stopped(String),
}

/// A running group. Cheap to clone; all clones are the same group.
#[derive(Clone)]
pub struct GroupHandle(Arc<Inner>);

struct Inner {
    group: GroupId,
    me: RaftId,
    timing: Timing,
    raft: Raft,
    store: Store,
    syncers: Syncers,
    offload: Offload,
    lease: Lease,
    clock: NodeClock,
    follower_clocks: FollowerClocks,
    scope: Scope,
    beats: beats::Beats,
    quarantine: Quarantine,
    integrity: Arc<Integrity>,
    proposals: mpsc::UnboundedSender<proposer::Ordered>,
    standing: watch::Receiver<Standing>,
    heard: Heard,
    handover: handover::Handover,
    saving: SavingBoard,
    sizes: watch::Sender<crate::Sizes>,
    archiving: Option<ArchiveBoard>,
    registration: Mutex<Option<Registration>>,
    fetching: rebuild::Fetching,
    /// Where copies of a shard's state for others are written.
    copies: Option<(Arc<dyn Disk>, PathBuf)>,
}

impl GroupHandle {
    /// The group's name.
    pub fn group(&self) -> &GroupId {
        &self.0.group
    }

    /// Hands a batch to the log and returns at once. It is appended only if
    /// this node still leads the term that it leads now, so that what the
    /// leader decided from its applied state holds if the batch commits. What
    /// becomes of it shows in [`Machine::apply`](crate::Machine::apply) under
    /// its tag, or in an [`Outcome`](crate::Outcome).
    pub fn propose(&self, proposal: Proposal) {
        let (term, at) = (self.0.lease.led_term(), Instant::now());
        let ordered = proposer::Ordered { term, at, proposal };
        // The task that receives them lives as long as this handle.
        let _ = self.0.proposals.send(ordered);
    }

    /// Whether this node leads. It may not know yet that it has been deposed;
    /// reads need [`GroupHandle::can_read`].
    pub fn is_leader(&self) -> bool {
        self.0.lease.led_term().is_some()
    }

    /// Whether other nodes have a say in what commits.
    pub fn has_other_voters(&self) -> bool {
        self.0.standing.borrow().voters.iter().any(|voter| *voter != self.0.me)
    }

    /// Whether this node counts for majorities. One that has yet to catch up does not, and one that
    /// is to leave does no more.
    pub fn votes(&self) -> bool {
        !self.is_recovering() && self.0.standing.borrow().voters.contains(&self.0.me)
    }

    /// Whether this node has lost state and not caught up yet. It then neither votes nor campaigns,
    /// and its state must not be served.
    pub fn is_recovering(&self) -> bool {
        self.0.quarantine.is_recovering()
    }

    /// All losses and recoveries since the group started; the list only grows.
    pub fn integrity_events(&self) -> watch::Receiver<Vec<IntegrityEvent>> {
        self.0.integrity.events()
    }

    /// Whether the group counts `node` among its members, as far as this node knows.
    pub fn has_member(&self, node: RaftId) -> bool {
        let standing = self.0.standing.borrow();
        standing.voters.contains(&node) || standing.learners.contains(&node)
    }

    /// Whether this node knows of any member.
    pub fn has_members(&self) -> bool {
        !self.0.standing.borrow().voters.is_empty()
    }

    /// Stands for no election, or does again. The node still votes, and leads until somebody has taken
    /// over.
    pub fn stand_back(&self, does: bool) {
        self.0.quarantine.stand_back(does);
        self.0.raft.runtime_config().elect(self.0.quarantine.may_campaign());
    }

    /// Stands for election at once, if this node may. Nobody votes for it while the leader's lease runs.
    pub async fn campaign(&self) {
        if self.0.quarantine.may_campaign() {
            // A group that has stopped says so in its standing.
            let _ = self.0.scope.run(self.0.raft.trigger().elect(true)).await;
        }
    }

    /// Who leads, as far as this node knows.
    pub fn leader(&self) -> Option<RaftId> {
        self.0.standing.borrow().leader
    }

    /// The newest term that this node knows of.
    pub fn term(&self) -> u64 {
        self.0.standing.borrow().term
    }

    /// Whether the lease is valid, so that requests that arrived before this call may be answered from
    /// the applied state. `now` is a recent reading of the monotonic clock.
    pub fn can_read(&self, now: Instant) -> bool {
        self.0.lease.is_valid(&self.0.raft, &self.0.clock, now)
    }

    /// Compares this node's wall clock, which shows `own_ms`, with those of the other voters. `None`
    /// unless this node leads, has applied an entry of its own term and has heard from a quorum.
    pub fn clock_skew(&self, own_ms: u64) -> Option<ClockSkew> {
        let Inner { raft, lease, me, clock, follower_clocks, .. } = &*self.0;
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        if !lease.is_ready(&metrics) {
            return None;
        }
        // During a membership change, only the old voters are certain to have answered.
        let voters = metrics.membership_config.membership().get_joint_config().first()?;
        if voters.iter().eq([me]) {
            return Some(ClockSkew::default());
        }
        follower_clocks.compare(*me, voters, own_ms, clock.boot_time())
    }

    /// Changes for how long the node thread may be busy before this node stops sending heartbeats. It
    /// applies to all groups of the node.
    pub fn set_stall_timeout(&self, timeout: std::time::Duration) {
        if let Some(pulse) = &self.0.beats.pulse {
            pulse.set_stall_max(timeout);
        }
    }

    /// Asks the group whether this node still leads. After `Ok`, requests that
    /// had arrived before the call may be answered from the applied state.
    ///
    /// # Errors
    /// [`NotLeader`] if it does not, or a majority does not say so in time.
    pub async fn renew_lease(&self) -> Result<(), NotLeader> {
        if self.can_read(Instant::now()) && self.linearize(ReadPolicy::LeaseRead).await.is_ok() {
            return Ok(());
        }
        self.linearize(ReadPolicy::ReadIndex).await
    }

    /// A view of the group, assembled for the occasion.
    pub fn status(&self) -> GroupStatus {
        GroupStatus::of(&self.0.raft, self.0.standing.borrow().clone())
    }

    /// When another node last spoke as the group's leader, if one has since this
    /// node was started.
    pub fn heard_leader(&self) -> Option<Instant> {
        self.0.heard.last()
    }

    /// Who leads, which term, who the members are, and whether something has
    /// broken: changes whenever one of them does.
    pub fn watch(&self) -> watch::Receiver<Standing> {
        self.0.standing.clone()
    }

    /// Makes the first membership of a group that has none. To be called on
    /// one of the members only.
    ///
    /// # Errors
    /// [`GroupError::Refused`] if the group has a past.
    pub async fn initialize(&self, voters: BTreeSet<RaftId>) -> Result<(), GroupError> {
        let result = self.0.scope.run(self.0.raft.initialize(voters)).await;
        result.map_err(|error| match error {
            RaftError::APIError(error) => GroupError::Refused(error.to_string()),
            RaftError::Fatal(fatal) => GroupError::Stopped(fatal.to_string()),
        })
    }

    /// Adds a member that receives the log but does not count for majorities.
    /// Returns once the group has decided so, not once it has caught up.
    ///
    /// # Errors
    /// [`GroupError::NotLeader`], or [`GroupError::Refused`] while another
    /// change is under way.
    pub async fn add_learner(&self, node: RaftId) -> Result<(), GroupError> {
        let change = self.0.raft.add_learner(node, EmptyNode::new(), false);
        self.changed(self.0.scope.run(change).await)
    }

    /// Makes `voters`, all of which must be members, the ones that count. With
    /// `keep_learners` the others stay as learners, otherwise they leave.
    ///
    /// # Errors
    /// As [`GroupHandle::add_learner`].
    pub async fn change_voters(
        &self,
        voters: BTreeSet<RaftId>,
        keep_learners: bool,
    ) -> Result<(), GroupError> {
        let change = self.0.raft.change_membership(voters, keep_learners);
        self.changed(self.0.scope.run(change).await)
    }

    /// Starts a snapshot, unless one is being written; the log is compacted when it is done. One that
    /// could not be written is tried again now.
    ///
    /// # Errors
    /// [`GroupError::Stopped`].
    pub async fn trigger_snapshot(&self) -> Result<(), GroupError> {
        self.0.saving.hurry();
        self.0.scope.run(self.0.raft.trigger().snapshot()).await.map_err(stopped)
    }

    /// The snapshot that is being written, and how those before it went.
    pub fn saving(&self) -> Saving {
        self.0.saving.now()
    }

    /// When entries were written, synced and taken over by followers.
    pub fn way(&self) -> Way {
        self.0.store.way()
    }

    /// How far the log is archived; none if it is not.
    pub fn archiving(&self) -> Option<Archiving> {
        self.0.archiving.as_ref().map(ArchiveBoard::now)
    }

    /// Changes the snapshot threshold and the log retention. The retention applies from the next
    /// snapshot on.
    pub fn set_log_sizes(&self, sizes: crate::Sizes) {
        self.0.sizes.send_replace(sizes);
    }

    /// Archives all applied entries without waiting for a full segment. Returns when that is done or
    /// has failed; see [`GroupHandle::archiving`].
    pub async fn flush_archive(&self) {
        if let Some(board) = &self.0.archiving {
            board.flush(self.status().applied.map(|applied| applied.index)).await;
        }
    }

    /// Replaces this member's watermarks in the archive, if there is one.
    ///
    /// # Errors
    /// The I/O error of the archive.
    pub async fn write_watermarks(&self, watermarks: quoris_storage::Watermarks) -> io::Result<()> {
        let Some(board) = &self.0.archiving else { return Ok(()) };
        board.write_watermarks(self.0.offload, self.0.me, watermarks).await
    }

    /// Changes what "written" means, from the next entry on. The topology
    /// group's entries are always synced.
    ///
    /// # Errors
    /// If the operating system cannot start the thread that syncs.
    pub fn set_durability(&self, durability: Durability) -> io::Result<()> {
        if let Store::Segments(store) = &self.0.store {
            store.set_syncer((self.0.syncers)(durability)?);
        }
        Ok(())
    }

    /// Waits until what this node's log holds by now is synced, whatever the durability. It may
    /// take as long as the durability lets a sync take: with [`Durability::EverySec`] a second.
    ///
    /// # Errors
    /// What the disk said.
    pub async fn sync(&self) -> io::Result<()> {
        match &self.0.store {
            Store::Segments(store) => store.sync().await,
            Store::Meta(_) => Ok(()),
        }
    }

    /// Bytes of the group's log that are in memory. A shard without followers keeps little of what
    /// it has applied.
    pub fn log_memory_bytes(&self) -> usize {
        match &self.0.store {
            Store::Segments(store) => store.cached_bytes(),
            Store::Meta(_) => 0,
        }
    }

    /// Bytes of the group's log that are yet to be applied, to within 64 KiB.
    pub fn unapplied_bytes(&self) -> u64 {
        let applied = self.0.raft.metrics().borrow_watched().last_applied.map(|last| last.index);
        self.0.store.bytes_after(applied)
    }

    /// Leaves the bus and stops. Proposals that are under way end as unknown.
    pub async fn shutdown(&self) {
        self.0.lease.poison();
        self.0.beats.leave();
        let registration = self.0.registration.lock().expect("no panic while held").take();
        drop(registration);
        // The only error is that the core panicked, which it has reported.
        let _ = self.0.scope.run(self.0.raft.shutdown()).await;
        self.0.integrity.close();
    }

    async fn linearize(&self, policy: ReadPolicy) -> Result<(), NotLeader> {
        let read = async {
            let linearizer = self.0.raft.get_read_linearizer(policy).await?;
            Ok::<_, RaftError<TypeConfig, LinearizableReadError<TypeConfig>>>(
                linearizer.await_ready(&self.0.raft).await?,
            )
        };
        match self.0.scope.run(read).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(self.not_leader(forward.leader_id))
            }
            Err(_) => Err(NotLeader { leader: None }),
        }
    }

    fn changed(
        &self,
        result: Result<
            ClientWriteResponse<TypeConfig>,
            RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
        >,
    ) -> Result<(), GroupError> {
        match result {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(self.not_leader(forward.leader_id).into())
            }
            Err(RaftError::APIError(error)) => Err(GroupError::Refused(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(stopped(fatal)),
        }
    }

    fn not_leader(&self, leader: Option<RaftId>) -> NotLeader {
        NotLeader { leader: leader.filter(|leader| *leader != self.0.me) }
    }
}

fn stopped(fatal: impl std::fmt::Display) -> GroupError {
    GroupError::Stopped(fatal.to_string())
}
