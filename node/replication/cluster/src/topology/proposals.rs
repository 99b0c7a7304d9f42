//! Proposes topology changes, forwarding them to the topology group's leader if necessary.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use quoris_backoff::Backoff;
use quoris_bus::{Deadline, Peers, ProposeError};
use quoris_consensus::{Proposal, Stamp};
use quoris_env::Clock;
use quoris_topology::{Change, ChangeOutcome, IndexChange, SettingsChange, Topology};
use quoris_types::colocation::Scope;
use quoris_types::{GroupId, LogIndex, RaftId, ReplyCode};
use tokio::time::sleep;

use crate::topology::groups::Groups;
use crate::topology::state_machine::PendingProposals;
use crate::topology::view::ClusterView;

const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why a topology change was not committed.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// The reply of the topology group's leader.
    #[error("{0}")]
    Refused(String),
    #[error(
        "the topology group has no reachable leader; a quorum of its voters must be up. The \
         change may still be applied {}",
        ReplyCode::ChangeInDoubt
    )]
    Unavailable,
}

impl CommitError {
    pub(crate) fn is_refusal(&self, code: ReplyCode) -> bool {
        matches!(self, Self::Refused(reply) if ReplyCode::of(reply) == Some(code))
    }
}

/// The versions of the users, settings, function libraries, colocation rules, search indexes and
/// change feeds in a topology.
struct RecordVersions {
    users: u64,
    settings: u64,
    functions: u64,
    colocation: u64,
    /// The commit index of the topology group.
    index: u64,
    search_indexes: u64,
    feeds: u64,
}

impl RecordVersions {
    /// Encodes the versions as big-endian integers.
    fn encode(&self) -> Bytes {
        [
            self.users,
            self.settings,
            self.functions,
            self.colocation,
            self.index,
            self.search_indexes,
            self.feeds,
        ]
        .map(u64::to_be_bytes)
        .concat()
        .into()
    }

    fn decode(mut bytes: &[u8]) -> Self {
        let mut next = || bytes.try_get_u64().unwrap_or(0);
        RecordVersions {
            users: next(),
            settings: next(),
            functions: next(),
            colocation: next(),
            index: next(),
            search_indexes: next(),
            feeds: next(),
        }
    }
}

/// Changes the topology through its Raft group.
pub struct Proposer {
    view: Rc<ClusterView>,
    groups: Rc<Groups>,
    peers: Peers,
    clock: Rc<dyn Clock>,
    pending_proposals: PendingProposals,
    /// The leader according to a peer, while the local group has stopped.
    polled_leader: Cell<Option<RaftId>>,
}

impl Proposer {
    pub(crate) fn new(
        view: Rc<ClusterView>,
        groups: Rc<Groups>,
        peers: Peers,
        clock: Rc<dyn Clock>,
        pending_proposals: PendingProposals,
    ) -> Self {
        Self { view, groups, peers, clock, pending_proposals, polled_leader: Cell::default() }
    }

    pub(crate) fn polled_leader(&self) -> Option<RaftId> {
        self.polled_leader.get()
    }

    pub(crate) fn set_polled_leader(&self, leader: Option<RaftId>) {
        self.polled_leader.set(leader);
    }

    /// The local topology includes the changes up to this log index.
    pub(crate) fn local_index(&self) -> LogIndex {
        let applied = self.groups.topology_group().and_then(|group| group.status().applied);
        applied.map(|position| position.index).unwrap_or_default().max(self.view.polled_index())
    }

    /// Starts a wait of at most the quorum timeout for this node's two groups.
    pub fn quorum_deadline(&self) -> Deadline {
        self.peers.deadline(self.peers.timing().quorum_timeout(), self.groups.voters())
    }

    /// Starts to add or remove a colocation rule, and waits until the local topology shows that.
    ///
    /// # Errors
    /// Returns the topology's rejection, or that its group has no quorum.
    pub async fn colocate(&self, scope: Scope, is_enabled: bool) -> Result<(), CommitError> {
        self.commit_change(&Change::Colocate { scope, is_enabled }).await?;
        let deadline = &self.quorum_deadline();
        self.catch_up_on_records(deadline).await.then_some(()).ok_or(CommitError::Unavailable)
    }

    /// Commits an idempotent change, retrying until the quorum timeout.
    ///
    /// # Errors
    /// See [`CommitError`].
    pub async fn commit_change(&self, change: &Change) -> Result<(), CommitError> {
        let commit = self.commit_while(change, self.peers.retry_backoff(), || true);
        self.quorum_deadline().run(commit).await.unwrap_or(Err(CommitError::Unavailable))
    }

    /// Commits a change of the settings, retrying until `deadline`, and returns a version that
    /// includes it.
    ///
    /// # Errors
    /// Returns the topology's rejection, or whether some attempt may still be committed.
    pub async fn commit_settings(
        &self,
        change: SettingsChange,
        deadline: &Deadline,
    ) -> Result<u64, ProposeError> {
        Ok(self.commit_record(Change::SetSettings(change), deadline).await?.settings)
    }

    /// Like [`Proposer::commit_settings`], for search indexes.
    ///
    /// # Errors
    /// Returns the topology's rejection, or whether some attempt may still be committed.
    pub async fn commit_indexes(
        &self,
        change: IndexChange,
        deadline: &Deadline,
    ) -> Result<u64, ProposeError> {
        Ok(self.commit_record(Change::SetIndexes(change), deadline).await?.search_indexes)
    }

    async fn commit_record(
        &self,
        change: Change,
        deadline: &Deadline,
    ) -> Result<RecordVersions, ProposeError> {
        let mut backoff = self.peers.retry_backoff();
        let mut error = ProposeError::NotAppended { leader: None };
        while let Some(group) = self.groups.topology_group().filter(|_| !deadline.has_passed()) {
            let mut raft_state = group.watch();
            let term = raft_state.borrow().term;
            let result = tokio::select! {
                biased;
                result = deadline.run(self.propose_for_reply(&change)) => result.ok(),
                // A hung leader is replaced long before the proposal times out.
                Ok(_) = raft_state.wait_for(|state| state.term > term) => None,
            };
            match result {
                Some(Ok(reply)) => return Ok(RecordVersions::decode(&reply)),
                Some(Err(refusal @ ProposeError::Refused(_))) => return Err(refusal),
                Some(Err(ProposeError::NotAppended { .. })) => {}
                Some(Err(ProposeError::Unknown)) | None => error = ProposeError::Unknown,
            }
            sleep(backoff.next_delay()).await;
        }
        Err(error)
    }

    /// Waits until the local topology satisfies `condition`, up to the quorum timeout.
    pub(crate) async fn wait_for_topology(
        &self,
        condition: impl Fn(&Topology) -> bool,
    ) -> Result<(), CommitError> {
        let mut changes = self.view.changes();
        let applied = async {
            // The sender lives as long as this node.
            while !condition(&self.view.topology()) && changes.changed().await.is_ok() {}
        };
        self.quorum_deadline().run(applied).await.map_err(|_| CommitError::Unavailable)
    }

    /// Proposes an encoded change on the topology group's leader, which must be this node, and
    /// waits until it is applied. The reply is the encoded [`RecordVersions`] after the change.
    ///
    /// # Errors
    /// Fails if the change is malformed or rejected, if this node is not the leader, or if the
    /// outcome is unknown.
    pub(crate) async fn propose_local(&self, payload: Bytes) -> Result<Bytes, ProposeError> {
        if let Err(error) = Change::decode(&payload) {
            return Err(ProposeError::Refused(error.to_string().into()));
        }
        let Some(group) = self.groups.topology_group() else {
            return Err(ProposeError::NotAppended { leader: None });
        };
        // The tag (proposal ID) matches the applied entry, or its failure, to this caller.
        let (tag, result) = self.pending_proposals.register();
        let now_ms = self.clock.unix_ms();
        let stamp =
            Stamp { now_ms, seed: 0, engine_version: self.view.topology().cluster_version() };
        group.propose(Proposal { tag, stamp, payload });
        match result.await {
            Ok(Ok(ChangeOutcome::Applied { .. } | ChangeOutcome::Unchanged)) => {
                Ok(self.record_versions().encode())
            }
            Ok(Ok(ChangeOutcome::Rejected(rejection))) => {
                let code = rejection.code().map(|code| format!(" {code}")).unwrap_or_default();
                Err(ProposeError::Refused(format!("{rejection}{code}").into()))
            }
            Ok(Err(quoris_consensus::Outcome::NotAppended { leader })) => {
                Err(ProposeError::NotAppended { leader })
            }
            Ok(Err(quoris_consensus::Outcome::Unknown)) | Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Proposes a change to the topology group's leader, without retrying.
    ///
    /// # Errors
    /// Returns [`ProposeError::NotAppended`] if there is no leader, [`ProposeError::Unknown`] after
    /// the quorum timeout, or the topology's rejection.
    pub async fn propose(&self, change: &Change) -> Result<(), ProposeError> {
        self.propose_for_reply(change).await.map(drop)
    }

    /// Waits until this node has every change of users, settings, function libraries, colocation
    /// rules, search indexes and feeds that was committed before the call. Returns false if that cannot be
    /// confirmed by `deadline`.
    ///
    /// A request that would change nothing according to the local topology must call this before
    /// it is acknowledged, because the local topology may be stale.
    pub async fn catch_up_on_records(&self, deadline: &Deadline) -> bool {
        let mut changes = self.view.changes();
        let catch_up = async {
            let leader = self.committed_versions().await;
            let is_current = |(): &()| {
                let local = self.record_versions();
                local.users >= leader.users
                    && local.settings >= leader.settings
                    && local.functions >= leader.functions
                    && local.colocation >= leader.colocation
                    && local.search_indexes >= leader.search_indexes
                    && local.feeds >= leader.feeds
            };
            changes.wait_for(is_current).await.is_ok()
        };
        self.view.is_single_node() || deadline.run(catch_up).await.unwrap_or(false)
    }

    /// Like [`Proposer::catch_up_on_records`], for all changes of the topology.
    pub async fn catch_up(&self, deadline: &Deadline) -> bool {
        let catch_up = async {
            let index = self.committed_versions().await.index;
            while self.local_index().0 < index {
                sleep(APPLY_POLL_INTERVAL).await;
            }
        };
        self.view.is_single_node() || deadline.run(catch_up).await.is_ok()
    }

    /// Returns whether the topology group commits a change without effect within the quorum timeout.
    pub async fn confirm_quorum(&self) -> bool {
        self.quorum_deadline().run(self.committed_versions()).await.is_ok()
    }

    /// Commits a change without effect, and returns the leader's versions after it.
    async fn committed_versions(&self) -> RecordVersions {
        let no_op = Change::FollowFunctions { shard: self.view.shard_id(), version: 0 };
        let mut backoff = self.peers.retry_backoff();
        loop {
            match self.propose_for_reply(&no_op).await {
                Ok(reply) => return RecordVersions::decode(&reply),
                Err(_) => sleep(backoff.next_delay()).await,
            }
        }
    }

    fn record_versions(&self) -> RecordVersions {
        let topology = self.view.topology();
        let committed = self.groups.topology_group().and_then(|group| group.status().committed);
        RecordVersions {
            users: topology.user_version(),
            settings: topology.settings().version(),
            functions: topology.function_version(),
            colocation: topology.colocation().version,
            index: committed.map_or(0, |position| position.index.0),
            search_indexes: topology.indexes().version(),
            feeds: topology.feeds().version,
        }
    }

    async fn propose_for_reply(&self, change: &Change) -> Result<Bytes, ProposeError> {
        let payload = Bytes::from(change.encode());
        let group = self.groups.topology_group();
        let leader = group
            .and_then(|it| if it.has_fault() { self.polled_leader.get() } else { it.leader() });
        let Some(leader) = leader else {
            return Err(ProposeError::NotAppended { leader: None });
        };
        let deadline = self.quorum_deadline();
        let result = if leader == self.view.raft_id() {
            // The first leader must commit the plan first, or the change would be rejected.
            if !self.view.is_formed() && !matches!(change, Change::Form(_)) {
                return Err(ProposeError::NotAppended { leader: None });
            }
            deadline.run(self.propose_local(payload)).await
        } else {
            let (cluster_id, group) = (self.view.cluster_id(), GroupId::topology());
            deadline.run(self.peers.propose(leader, &cluster_id, &group, payload)).await
        };
        result.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Retries a proposal until it is applied or rejected, or `should_retry` returns false. The
    /// change must be idempotent.
    pub(crate) async fn propose_with_retry(
        &self,
        change: &Change,
        should_retry: impl Fn() -> bool,
    ) {
        let result = self.commit_while(change, self.peers.background_backoff(), should_retry).await;
        if let Err(CommitError::Refused(reason)) = result {
            tracing::warn!(?change, %reason, "topology change rejected");
        }
    }

    async fn commit_while(
        &self,
        change: &Change,
        mut backoff: Backoff,
        should_retry: impl Fn() -> bool,
    ) -> Result<(), CommitError> {
        while should_retry() {
            match self.propose(change).await {
                Ok(()) => return Ok(()),
                Err(ProposeError::Refused(reason)) => {
                    return Err(CommitError::Refused(String::from_utf8_lossy(&reason).into()));
                }
                Err(ProposeError::NotAppended { .. } | ProposeError::Unknown) => {}
            }
            sleep(backoff.next_delay()).await;
        }
        Err(CommitError::Unavailable)
    }
}
