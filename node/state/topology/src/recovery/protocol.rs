//! The argument and the replies of `CLUSTER RECOVER`, which are JSON documents.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use quoris_types::colocation::Colocation;
use quoris_types::{LogIndex, SlotRange, Term};
use serde::{Deserialize, Serialize};

use super::{Completion, Fence, PoisonCommand};
use crate::id::{ClusterId, JobId, NodeId, ShardId};
use crate::topology::Topology;

/// A request and its recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Envelope {
    /// Any other node rejects the request. May be omitted only for [`Request::Status`].
    pub to: Option<NodeId>,
    pub request: Request,
}

/// A step of a recovery on one node. Every step is idempotent. The reply is `null` unless stated
/// otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Request {
    /// Replies with a [`NodeStatus`].
    Status,
    /// Pings all other nodes, and replies with the IDs of those that answer.
    Probe,
    /// Writes a test file to the data directory, and replies with whether the disk is full.
    CheckSpace,
    /// Tests bus addresses (`host:port`) of unreachable nodes, and uses those that work.
    Reconnect(Vec<(NodeId, String)>),
    /// Stores the fence of a new generation durably, and replies with a [`NodeStatus`]. Fails if
    /// the node has already accepted this generation from another run, or a later one.
    Prepare {
        fence: Fence,
        /// A random number that identifies the run.
        run: u64,
    },
    /// Makes all replicas of a shard skip a command.
    Skip(PoisonCommand),
    /// A step that is valid only while `generation` is the node's newest.
    InGeneration { generation: u64, step: Step },
}

/// The steps that follow [`Request::Prepare`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Step {
    /// Makes the node the only voter of one of its groups.
    Force { group: GroupKind, learners: Vec<NodeId> },
    /// On a shard leader: replies with a [`SlotReport`].
    ReportSlots,
    /// On a shard leader: changes the state of slots in the shard's log.
    ChangeSlots { action: SlotAction, slots: Vec<SlotRange> },
    /// Lets this connection write to the slots that [`SlotAction::Reset`] has prepared, although
    /// the shard does not own them yet.
    BeginRestore,
    /// Commits the change to the topology.
    Complete(Completion),
}

/// One of a node's two Raft groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupKind {
    Shard,
    Topology,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotAction {
    /// Serve the keys that the shard has.
    Serve,
    /// Delete the keys and stop serving the slots.
    Drop,
    /// Delete the keys and serve the empty slots.
    Reset,
}

/// The state of a node, available whether or not its groups have leaders.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub id: NodeId,
    pub cluster: ClusterId,
    pub shard: ShardId,
    /// Why the node is not a member of its cluster, if it is not.
    pub membership_error: Option<String>,
    /// The node's announced host if it has one, or else the one at which this request arrived.
    pub host: String,
    pub bus_port: u16,
    pub fence: Fence,
    pub topology: Topology,
    pub shard_log: LogStatus,
    pub topology_log: LogStatus,
    /// The command at which the node has stopped in safe mode.
    pub poison: Option<PoisonCommand>,
    #[serde(default)]
    pub applied: AppliedState,
}

/// How far a node's copy of its shard has advanced.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedState {
    /// The Unix time in milliseconds of the last write that the node has; 0 if there is none.
    pub time_ms: u64,
    pub colocation: Colocation,
}

impl NodeStatus {
    pub fn log(&self, group: GroupKind) -> &LogStatus {
        match group {
            GroupKind::Shard => &self.shard_log,
            GroupKind::Topology => &self.topology_log,
        }
    }
}

/// A node's state in one Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogStatus {
    /// The term and index of the last entry. Logs are ordered by this pair.
    pub last: Option<(Term, LogIndex)>,
    /// The index of the last applied entry.
    pub applied: Option<LogIndex>,
    /// The Raft IDs of the voters: two sets during joint consensus, and otherwise one.
    pub voters: Vec<BTreeSet<u64>>,
    /// The node has lost part of its state, and does not vote.
    pub has_lost_state: bool,
    /// The node leads, has applied an entry of its term, and is in contact with a quorum.
    pub is_leader: bool,
    /// The error that stopped the group on this node.
    pub fault: Option<String>,
}

/// The slot states in a shard's log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotReport {
    /// The leader's term.
    pub term: Term,
    /// The slots that a migration or a recovery has changed. All others are served.
    pub changed: Vec<ChangedSlots>,
    /// The slots that hold visible keys.
    pub occupied: Vec<SlotRange>,
}

/// Slots that one attempt of a job has left in the same state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedSlots {
    pub state: SlotState,
    pub job: JobId,
    pub attempt: u64,
    pub slots: Vec<SlotRange>,
}

/// See [`crate::migration`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotState {
    Served,
    /// Also if the keys are retained, which leaves them as they were sealed.
    Sealed,
    Staged,
    Dropped,
}
