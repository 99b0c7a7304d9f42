//! This node's part in a disaster recovery; see [`quoris_topology::recovery`].
//!
//! The node's *fence* is stored durably and includes that of the topology. Raft calls from the nodes
//! in it are rejected, and the replies to their pings carry it. A node that finds itself in a fence
//! is *fenced*: it restarts, and then neither serves, votes nor accepts entries. Its files remain.
//!
//! The leader of the topology group also pings the lost nodes at their last addresses. That fences a
//! node which no longer knows the address of any member, and reveals a *split*: two parts of a
//! cluster that were recovered separately.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use futures::future::join_all;
use quoris_consensus::{GroupHandle, RaftId};
use quoris_env::Exit;
use quoris_env::event_log::Event;
use quoris_storage::{Meta, MetaError, TERMS_PER_GENERATION, replace_private_file};
use quoris_topology::recovery::protocol::{GroupKind, LogStatus, NodeStatus};
use quoris_topology::recovery::{Completion, Fence, PoisonCommand};
use quoris_topology::{Address, Change, NodeId};
use tokio::time::Instant;

use super::addresses::{bus_address, host_port};
use super::{Cluster, RoutingChange};

/// Metadata key of the fence, as JSON.
const FENCE_KEY: &[u8] = b"cluster/fence";

/// Keeps one mistaken request from using up the generations.
const GENERATION_STEP_MAX: u64 = 10_000;

/// Lost nodes are pinged once in this many ping intervals.
const LOST_PING_INTERVALS: u32 = 5;

/// Why a step of a recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("this node is still starting")]
    Starting,
    #[error("another recovery has reached generation {0} on this node")]
    Superseded(u64),
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Group(#[from] quoris_consensus::GroupError),
    #[error(transparent)]
    Meta(#[from] MetaError),
    #[error("failed to save a copy of the previous state: {0}")]
    Copy(#[from] io::Error),
}

/// The recovery state of this node.
pub(super) struct RecoveryState {
    fence: RefCell<Fence>,
    /// The run that has prepared the current generation since this node started.
    run: Cell<Option<u64>>,
    /// The command at which the node has stopped in safe mode.
    poison: RefCell<Option<PoisonCommand>>,
    /// The client addresses of nodes that were recovered separately, and the time of their last
    /// message.
    split_from: RefCell<BTreeMap<String, Instant>>,
}

impl RecoveryState {
    pub(super) fn load(meta: &dyn Meta) -> Result<Self, MetaError> {
        let fence = meta.get(FENCE_KEY)?.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let fence = RefCell::new(fence.unwrap_or_default());
        let (run, poison, split_from) = Default::default();
        Ok(Self { fence, run, poison, split_from })
    }
}

impl Cluster {
    /// The newest generation that this node knows of.
    pub fn generation(&self) -> u64 {
        self.recovery.fence.borrow().generation
    }

    /// Whether a recovery has started on this node and is not in its topology yet.
    pub fn is_recovery_pending(&self) -> bool {
        self.generation() > self.topology.borrow().fence().generation
    }

    /// Whether a recovery has declared this node lost.
    pub fn is_fenced(&self) -> bool {
        self.is_lost(self.raft_id())
    }

    pub(super) fn is_lost(&self, node: RaftId) -> bool {
        self.recovery.fence.borrow().excludes(node)
    }

    /// The fence to send to `node`, if it concerns that node.
    pub(super) fn fence_for(&self, node: RaftId) -> Option<Fence> {
        self.is_lost(node).then(|| self.recovery.fence.borrow().clone())
    }

    pub(super) fn split_from(&self) -> Vec<String> {
        let timing = self.timing();
        let max_age = (timing.ping_interval() * LOST_PING_INTERVALS + timing.connect_timeout()) * 2;
        let mut nodes = self.recovery.split_from.borrow_mut();
        nodes.retain(|_, seen_at| seen_at.elapsed() < max_age);
        nodes.keys().cloned().collect()
    }

    /// Notes a message from a node that was recovered separately.
    pub(super) fn record_split(&self, address: &Address) {
        let node = host_port(&address.host, address.port);
        if !self.split_from().contains(&node) {
            tracing::error!(node, "the cluster is split: a node was recovered separately");
        }
        self.recovery.split_from.borrow_mut().insert(node, Instant::now());
    }

    /// The command at which this node has stopped in safe mode.
    pub fn poison(&self) -> Option<PoisonCommand> {
        self.recovery.poison.borrow().clone()
    }

    #[inline]
    pub fn is_in_safe_mode(&self) -> bool {
        self.recovery.poison.borrow().is_some()
    }

    /// Enters or leaves safe mode, in which the node serves no data and does not lead its shard.
    pub fn set_poison(&self, poison: Option<PoisonCommand>) {
        if let Some(PoisonCommand { index, text, .. }) = &poison {
            tracing::error!(
                index,
                command = text,
                "starting in safe mode because a command crashes this node; run `cluster-cli doctor`"
            );
            self.event_log.record(Event::SafeMode { index: *index, command: text.clone() });
        }
        *self.recovery.poison.borrow_mut() = poison;
        self.update_suspension();
        self.notify_routing_change(RoutingChange::Topology);
    }

    /// Keeps a fenced node from leading, and a node in safe mode from leading its shard.
    pub(super) fn update_suspension(&self) {
        if let Some(groups) = &*self.groups.borrow() {
            groups.shard.set_suspended(self.is_fenced() || self.is_in_safe_mode());
            groups.topology.set_suspended(self.is_fenced());
        }
    }

    /// Makes the cluster bus reject the nodes in the fence.
    pub(super) fn enforce_fence(&self) {
        self.registry.fence(self.recovery.fence.borrow().lost.iter().map(NodeId::raft_id));
    }

    /// Adds a fence from the topology or from a peer to this node's own.
    pub(super) fn learn_fence(&self, fence: &Fence) {
        if let Err(error) = self.extend_fence(fence) {
            tracing::error!(%error, "failed to store the nodes that were declared lost");
        }
    }

    /// The fence takes effect even if it cannot be stored.
    fn extend_fence(&self, fence: &Fence) -> Result<(), MetaError> {
        let was_fenced = self.is_fenced();
        if !self.recovery.fence.borrow_mut().merge(fence) {
            return Ok(());
        }
        self.enforce_fence();
        self.changes.send_replace(());
        let bytes = serde_json::to_vec(&*self.recovery.fence.borrow());
        let stored = self.meta.put_durable(FENCE_KEY, &bytes.expect("a fence serializes as JSON"));
        if self.is_fenced() && !was_fenced {
            let generation = self.generation();
            tracing::error!(generation, "this node was declared lost; its data directory is kept");
            self.event_log.record(Event::Fenced { generation });
            self.on_removed();
            // Ends this node's leadership and its streams to other lost nodes.
            self.stop.request(Exit::Restart);
        }
        stored
    }

    /// Returns this node's state. `local_host` is the address at which the request arrived.
    ///
    /// # Errors
    /// [`RecoveryError::Starting`].
    pub async fn recovery_status(&self, local_host: String) -> Result<NodeStatus, RecoveryError> {
        let shard_log = log_status(&self.group(GroupKind::Shard)?).await;
        let topology_log = log_status(&self.group(GroupKind::Topology)?).await;
        let config = &self.bootstrap_config;
        Ok(NodeStatus {
            id: config.node_id(),
            cluster: config.plan().cluster_id,
            shard: config.shard().id,
            membership_error: self
                .membership_error()
                .filter(|_| self.is_removed() || self.awaits_join())
                .map(str::to_owned),
            host: self.options().address.host.clone().unwrap_or(local_host),
            bus_port: self.address().bus_port,
            fence: self.recovery.fence.borrow().clone(),
            topology: (*self.topology()).clone(),
            shard_log,
            topology_log,
            poison: self.poison(),
        })
    }

    /// Returns the peers that answer a ping now.
    pub async fn answering_peers(&self) -> Vec<NodeId> {
        let (cluster_id, time_limit) = (self.cluster_id(), self.timing().rpc_timeout());
        let pings = self.peer_ids().into_iter().map(async |node| {
            self.peers().retry_now(node.raft_id());
            let ping = self.peers().ping(self.raft_id(), node.raft_id(), &cluster_id);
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
        if (fence.generation, Some(run)) == (self.generation(), self.recovery.run.get()) {
            return Ok(());
        }
        if fence.generation <= self.generation() {
            return Err(RecoveryError::Superseded(self.generation()));
        }
        if fence.excludes(self.raft_id()) {
            return Err(RecoveryError::Rejected("this node cannot declare itself lost".into()));
        }
        let limit = self.generation().saturating_add(GENERATION_STEP_MAX);
        if fence.generation >= limit.min(u64::MAX / TERMS_PER_GENERATION) {
            return Err(RecoveryError::Rejected("the generation is out of range".into()));
        }
        self.save_previous_state(fence, &previous)?;
        tracing::warn!(generation = fence.generation, lost = ?fence.lost, "disaster recovery started");
        self.extend_fence(fence)?;
        self.recovery.run.set(Some(run));
        Ok(())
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
        let (group, term) = (self.group(kind)?, self.generation() * TERMS_PER_GENERATION);
        tracing::warn!(group = %group.group(), term, "continuing the group from this node's log");
        Ok(group.force_membership(term, learners.iter().map(NodeId::raft_id).collect()).await?)
    }

    /// Commits the end of a recovery to the topology.
    ///
    /// # Errors
    /// Fails if the change is rejected or times out.
    pub async fn complete_recovery(&self, completion: Completion) -> Result<(), RecoveryError> {
        let change = Change::Recover { completion, at_ms: self.clock.unix_ms() };
        self.commit_change(&change).await.map_err(RecoveryError::Rejected)
    }

    /// Records in the topology that the replicas must skip the command which has stopped this node.
    ///
    /// # Errors
    /// Fails if this node has not stopped at `command`, or if the change times out.
    pub async fn skip_command(&self, command: PoisonCommand) -> Result<(), RecoveryError> {
        if self.topology().skipped_commands().contains(&command) {
            return Ok(());
        }
        if self.poison().as_ref() != Some(&command) {
            return Err(RecoveryError::Rejected(format!("this node has not stopped at {command}")));
        }
        self.commit_change(&Change::SkipCommand(command)).await.map_err(RecoveryError::Rejected)
    }

    /// Tests each address for its node, and uses it if the node answers there.
    pub async fn reconnect(self: &Rc<Self>, addresses: Vec<(NodeId, String)>) {
        let attempts =
            addresses.into_iter().map(|(node, address)| self.try_address(node.raft_id(), address));
        join_all(attempts).await;
    }

    fn group(&self, kind: GroupKind) -> Result<GroupHandle, RecoveryError> {
        let group = match kind {
            GroupKind::Shard => self.shard_group(),
            GroupKind::Topology => self.topology_group(),
        };
        group.ok_or(RecoveryError::Starting)
    }
}

/// Background task that pings the lost nodes while this node leads the topology group.
pub(super) async fn contact_lost_nodes(cluster: Rc<Cluster>) {
    loop {
        tokio::time::sleep(cluster.timing().ping_interval() * LOST_PING_INTERVALS).await;
        let (topology, time_limit) = (cluster.topology(), cluster.timing().connect_timeout());
        let is_leader = cluster.topology_group().is_some_and(|group| group.is_leader());
        let lost = topology.lost_addresses().iter().filter(|_| is_leader);
        let replies = lost.map(async |(node, address)| {
            let reply = cluster.ping_at(node.raft_id(), bus_address(address)?, time_limit).await?;
            cluster.on_lost_node_reply(node.raft_id(), &reply);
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
