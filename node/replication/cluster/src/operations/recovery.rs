//! This node's part in a disaster recovery; see [`quoris_topology::recovery`].
//!
//! The leader of the topology group pings the lost nodes at their last addresses. That fences a
//! node which no longer knows the address of any member, and reveals a *split*: two parts of a
//! cluster that were recovered separately.

use std::fmt::Write as _;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use quoris_consensus::GroupHandle;
use quoris_env::next_tick;
use quoris_storage::{MetaError, TERMS_PER_GENERATION, replace_private_file};
use quoris_topology::recovery::protocol::{AppliedState, GroupKind, LogStatus, NodeStatus};
use quoris_topology::recovery::{Completion, Fence, PoisonCommand};
use quoris_topology::{Change, NodeId};
use quoris_types::{ReplyCode, Term};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::membership::LOST_PING_INTERVALS;
use crate::peers::addresses::bus_address;
use crate::topology::proposals::CommitError;

/// Keeps one mistaken request from using up the generations.
const GENERATION_STEP_MAX: u64 = 10_000;

/// Why a step of a recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("this node is still starting {}", ReplyCode::Starting)]
    Starting,
    #[error("another recovery has reached generation {0} on this node {code}", code = ReplyCode::Superseded)]
    Superseded(u64),
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Commit(#[from] CommitError),
    #[error(transparent)]
    Group(#[from] quoris_consensus::GroupError),
    #[error(transparent)]
    Meta(#[from] MetaError),
    #[error("failed to save a copy of the previous state: {0}")]
    Copy(#[from] io::Error),
}

impl Cluster {
    /// Returns this node's state, without that of its engine. `local_host` is the address at which the request arrived.
    ///
    /// # Errors
    /// [`RecoveryError::Starting`].
    pub async fn recovery_status(&self, local_host: String) -> Result<NodeStatus, RecoveryError> {
        let shard_log = log_status(&self.group(GroupKind::Shard)?).await;
        let topology_log = log_status(&self.group(GroupKind::Topology)?).await;
        let config = self.view.bootstrap_config();
        Ok(NodeStatus {
            id: config.node_id(),
            cluster: config.plan().cluster_id,
            shard: config.shard().id,
            membership_error: self
                .membership
                .membership_error()
                .filter(|_| self.membership.is_removed() || self.membership.awaits_join())
                .map(str::to_owned),
            host: self.view.options().address.host.clone().unwrap_or(local_host),
            bus_port: self.own_address.address().bus_port,
            fence: self.membership.fence(),
            topology: (*self.view.topology()).clone(),
            shard_log,
            topology_log,
            poison: self.membership.poison(),
            applied: AppliedState::default(),
        })
    }

    /// Returns the peers that answer a ping now.
    pub async fn answering_peers(&self) -> Vec<NodeId> {
        let (cluster_id, time_limit) = (self.view.cluster_id(), self.peers.timing().rpc_timeout());
        let pings = self.view.peer_ids().into_iter().map(async |node| {
            self.peers.retry_now(node.raft_id());
            let ping = self.peers.ping(self.view.raft_id(), node.raft_id(), &cluster_id);
            matches!(tokio::time::timeout(time_limit, ping).await, Ok(Ok(()))).then_some(node)
        });
        join_all(pings).await.into_iter().flatten().collect()
    }

    /// Starts a generation on this node, after saving the state that the recovery may replace.
    ///
    /// # Errors
    /// Fails if the generation is not new, if the fence includes this node, or if it cannot be
    /// stored.
    pub async fn prepare_recovery(&self, fence: &Fence, run: u64) -> Result<(), RecoveryError> {
        let previous = self.recovery_status(String::new()).await?;
        if self.membership.is_prepared(fence.generation, run) {
            return Ok(());
        }
        if fence.generation <= self.membership.generation() {
            return Err(RecoveryError::Superseded(self.membership.generation()));
        }
        if fence.excludes(self.view.raft_id()) {
            return Err(RecoveryError::Rejected("this node cannot declare itself lost".into()));
        }
        let limit = self.membership.generation().saturating_add(GENERATION_STEP_MAX);
        if fence.generation >= limit.min(u64::MAX / TERMS_PER_GENERATION) {
            return Err(RecoveryError::Rejected("the generation is out of range".into()));
        }
        self.save_previous_state(fence, &previous)?;
        tracing::warn!(generation = fence.generation, lost = ?fence.lost, "disaster recovery started");
        Ok(self.membership.begin_generation(fence, run)?)
    }

    /// The directory for copies of the state that a recovery replaces.
    pub fn recovery_dir(&self, generation: u64) -> PathBuf {
        self.dir.join("recovery").join(format!("generation-{generation}"))
    }

    fn save_previous_state(&self, fence: &Fence, previous: &NodeStatus) -> io::Result<()> {
        let dir = self.recovery_dir(fence.generation);
        self.disk.create_dir_all(&dir)?;
        // The first byte of a snapshot is its format.
        replace_private_file(
            &*self.disk,
            &dir.join("topology.json"),
            &previous.topology.snapshot()[1..],
        )?;
        let mut text = String::new();
        for (name, log) in [("shard", &previous.shard_log), ("topology", &previous.topology_log)] {
            let (term, index) = log.last.unwrap_or_default();
            let voters = &log.voters;
            let _ =
                writeln!(text, "{name}: last entry {index} in term {term}, voters {voters:016x?}");
        }
        fence.lost.iter().for_each(|node| _ = writeln!(text, "declared lost: {node}"));
        replace_private_file(&*self.disk, &dir.join("raft.txt"), text.as_bytes())
    }

    /// Makes this node the only voter of a group, in the first term of the current generation.
    ///
    /// # Errors
    /// Fails if the group has stopped or cannot write its log.
    pub async fn force_membership(
        &self,
        kind: GroupKind,
        learners: &[NodeId],
    ) -> Result<(), RecoveryError> {
        let (group, term) =
            (self.group(kind)?, self.membership.generation() * TERMS_PER_GENERATION);
        tracing::warn!(group = %group.group(), term, "continuing the group from this node's log");
        Ok(group
            .force_membership(Term(term), learners.iter().map(NodeId::raft_id).collect())
            .await?)
    }

    /// Commits the end of a recovery to the topology.
    ///
    /// # Errors
    /// Fails if the change is rejected or times out.
    pub async fn complete_recovery(&self, completion: Completion) -> Result<(), RecoveryError> {
        let change = Change::Recover { completion, at_ms: self.clock.unix_ms() };
        Ok(self.proposer.commit_change(&change).await?)
    }

    /// Records in the topology that the replicas must skip the command which has stopped this node.
    ///
    /// # Errors
    /// Fails if this node has not stopped at `command`, or if the change times out.
    pub async fn skip_command(&self, command: PoisonCommand) -> Result<(), RecoveryError> {
        if self.view.topology().skipped_commands().contains(&command) {
            return Ok(());
        }
        if command.needs_other_release() {
            return Err(RecoveryError::Rejected(command.to_string()));
        }
        if self.membership.poison().as_ref() != Some(&command) {
            return Err(RecoveryError::Rejected(format!("this node has not stopped at {command}")));
        }
        Ok(self.proposer.commit_change(&Change::SkipCommand(command)).await?)
    }

    /// Tests each address for its node, and uses it if the node answers there.
    pub async fn reconnect(&self, addresses: Vec<(NodeId, String)>) {
        let attempts = addresses
            .into_iter()
            .map(|(node, address)| self.gossip.try_address(node.raft_id(), address));
        join_all(attempts).await;
    }

    fn group(&self, kind: GroupKind) -> Result<GroupHandle, RecoveryError> {
        let group = match kind {
            GroupKind::Shard => self.groups.shard_group(),
            GroupKind::Topology => self.groups.topology_group(),
        };
        group.ok_or(RecoveryError::Starting)
    }
}

/// Finishes the fence check when every peer has been heard from or has failed a ping. One reply is
/// not enough, because its sender may be lost too. The wait is limited so that a shard does not
/// depend on the others.
pub(crate) async fn check_fence(cluster: Rc<Cluster>) {
    let deadline = Instant::now() + cluster.peers.timing().rpc_timeout();
    let is_pending = |node| {
        let detector = cluster.monitor.detector();
        !detector.was_ever_seen(node) && !detector.is_unresponsive(node)
    };
    while cluster.view.peer_ids().into_iter().any(is_pending) && Instant::now() < deadline {
        sleep(Duration::from_millis(2)).await;
    }
    cluster.membership.finish_fence_check();
}

/// Background task that pings the lost nodes while this node leads the topology group.
pub(crate) async fn contact_lost_nodes(cluster: Rc<Cluster>) {
    loop {
        next_tick(cluster.peers.timing().ping_interval() * LOST_PING_INTERVALS).await;
        let (topology, time_limit) =
            (cluster.view.topology(), cluster.peers.timing().connect_timeout());
        let is_leader = cluster.groups.topology_group().is_some_and(|group| group.is_leader());
        let lost = topology.lost_addresses().iter().filter(|_| is_leader);
        let replies = lost.map(async |(node, address)| {
            let reply =
                cluster.gossip.ping_at(node.raft_id(), bus_address(address)?, time_limit).await?;
            cluster.gossip.on_lost_node_reply(node.raft_id(), &reply);
            Some(())
        });
        join_all(replies).await;
    }
}

async fn log_status(group: &GroupHandle) -> LogStatus {
    // A stopped group reports its fault instead.
    let (last, voters) = group.log_end_and_voters().await.unwrap_or_default();
    let status = group.status();
    LogStatus {
        last: last.map(|last| (last.term, last.index)),
        applied: status.applied.map(|applied| applied.index),
        voters,
        has_lost_state: group.is_recovering(),
        is_leader: status.raft_state.is_ready_leader && group.has_quorum(),
        fault: status.raft_state.fault,
    }
}
