//! Disaster recovery: its replicated state, and the requests that `cluster-cli recover` sends to the
//! surviving nodes. The crate `quoris-recovery` describes the procedure.
//!
//! Each recovery starts a new *generation* of the cluster. Its [`Fence`] is stored first on every
//! survivor and finally in the topology. In between, the recovery is *pending* and slot migrations
//! are suspended.

pub mod protocol;

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use quoris_types::{Epoch, LogIndex, SlotRange, Term};
use serde::{Deserialize, Serialize};

use crate::id::{JobId, NodeId, ShardId};
use crate::site::Site;

/// How many skipped commands the topology remembers.
pub const SKIPPED_COMMANDS_MAX: usize = 64;

/// How many addresses of lost nodes the topology remembers.
pub const LOST_ADDRESSES_MAX: usize = 32;

/// The generation of a cluster and the nodes that are excluded from it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fence {
    /// 0 until the first recovery.
    pub generation: u64,
    /// The nodes that this or an earlier recovery has declared lost.
    pub lost: BTreeSet<NodeId>,
}

impl Fence {
    /// Adds the contents of `other`, and returns whether anything was new.
    pub fn merge(&mut self, other: &Fence) -> bool {
        let before = (self.generation, self.lost.len());
        self.generation = self.generation.max(other.generation);
        self.lost.extend(&other.lost);
        before != (self.generation, self.lost.len())
    }

    /// Whether the node with this Raft ID was declared lost.
    pub fn excludes(&self, raft_id: u64) -> bool {
        let mut candidates = self.lost.range(NodeId::first_with_raft_id(raft_id)..);
        candidates.next().is_some_and(|node| node.raft_id() == raft_id)
    }
}

impl JobId {
    /// The ID under which a recovery changes slot states in a shard's log: 12 zero bytes and the
    /// generation.
    pub fn for_recovery(generation: u64) -> JobId {
        let mut bytes = [0; 20];
        bytes[12..].copy_from_slice(&generation.to_be_bytes());
        JobId::new(bytes)
    }

    /// The inverse of [`JobId::for_recovery`]. `None` for the ID of a migration.
    pub fn recovery_generation(&self) -> Option<u64> {
        quoris_types::recovery_generation(self.as_bytes())
    }
}

/// The topology change that completes a recovery. It removes the lost nodes, ends all migrations
/// and assigns the slots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Completion {
    pub fence: Fence,
    /// The highest epoch that any survivor has seen. The topology continues after it.
    pub epoch: Epoch,
    /// The slots of each surviving shard.
    pub owners: Vec<(ShardId, Vec<SlotRange>)>,
    /// The site that becomes the primary one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted_site: Option<Site>,
}

/// A command in a shard's log that crashes a replica, or that a replica cannot apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PoisonCommand {
    pub shard: ShardId,
    /// The index of the log entry.
    pub index: LogIndex,
    /// The term of the log entry.
    pub term: Term,
    /// The byte offset of the command in the entry's payload.
    pub offset: usize,
    /// The command's name and first argument, abbreviated.
    pub text: String,
}

impl PoisonCommand {
    /// The `offset` of a valid entry that needs another release. It must not be skipped, and `text`
    /// holds the advice for the operator.
    pub const OTHER_RELEASE: usize = u32::MAX as usize;

    pub fn needs_other_release(&self) -> bool {
        self.offset == Self::OTHER_RELEASE
    }
}

impl fmt::Display for PoisonCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.needs_other_release() {
            return write!(f, "log entry {} {}", self.index, self.text);
        }
        write!(f, "`{}` in log entry {}", self.text, self.index)
    }
}
