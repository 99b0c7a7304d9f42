//! The reply to `CLUSTER HEALTH`: one node's live Raft state, as JSON.
//!
//! Nodes only report their state. The crate `quoris-diagnostics` evaluates it for `cluster-cli` and
//! the dashboard. Node IDs are 40 hex digits; a Raft member that the topology no longer lists has
//! only its first 16.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use quoris_types::Term;
use quoris_types::colocation::Scope;
use serde::{Deserialize, Serialize};

use crate::recovery::PoisonCommand;

/// A node's state in its two Raft groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "the conditions are independent")]
pub struct NodeHealth {
    /// Why the node cannot serve its shard's data in any role, for example "is loading its data".
    pub unavailable: Option<String>,
    /// Why the node, as leader, rejects or holds client writes although its log accepts entries.
    pub rejects_writes: Option<String>,
    /// Whether the node is about to shut down or restart. It may still serve as the leader.
    pub is_stopping: bool,
    /// Whether the node is in a standby site, and so is not meant to vote.
    pub is_standby: bool,
    /// On a shard's leader, by standby: for how long it has lacked the oldest entry that it lacks.
    pub standby_lags_ms: BTreeMap<String, u64>,
    /// The number of migrations whose source retains keys for the standby sites.
    pub retaining_migrations: usize,
    /// The node's shard.
    pub shard: GroupHealth,
    /// The topology group.
    pub topology: GroupHealth,
    /// The peers to which this node cannot open a bus connection.
    pub unreachable: Vec<UnreachablePeer>,
    /// The peers that report a slow command, by ID.
    pub busy: BTreeMap<String, BusyPeer>,
    /// The command at which the node has stopped in safe mode.
    pub poison: Option<PoisonCommand>,
    /// Whether the node takes part in a disaster recovery that has not been completed.
    pub is_recovery_pending: bool,
    /// The IDs under which two processes have recently pinged this node.
    pub duplicates: Vec<String>,
    /// The client addresses of running nodes of this cluster that were recovered separately. Only the
    /// leader of the topology group looks for them.
    pub split_from: Vec<String>,
    /// Whether the node accepts more than one cluster secret, as it does during a rotation.
    pub is_rotating_secret: bool,
    /// The number of slots that the shard's log has sealed for a migration. Their clients wait.
    pub sealed_slots: usize,
    /// The leader from which the node polls the topology while a storage fault has stopped its
    /// topology group. `None` if that leader has no quorum.
    pub polled_topology_leader: Option<String>,
    /// The scope of the colocation rule that is being changed, whose keys are blocked.
    pub pending_colocation: Option<Scope>,
    /// The requests of its standalone clients that cannot run across shards, unless a rule now covers
    /// them. With several shards they have failed.
    pub cross_slot: Vec<CrossSlotCount>,
    /// The requests across shards that have waited for the locks of another one.
    pub contended: Vec<CrossSlotCount>,
    /// The scripts that have run as transactions across shards, or would have on several shards.
    pub cross_slot_scripts: Vec<CrossSlotCount>,
    /// The requests that have copied more than 1 MiB to the gateway.
    pub large_copies: Vec<CrossSlotCount>,
    pub stuck_locks: Vec<StuckLock>,
    /// The values of the directives that the nodes of a cluster normally share.
    pub settings: BTreeMap<String, String>,
    /// The directives that the cluster stores, and that the cluster port changes only until a restart.
    pub stored_settings: Vec<String>,
    /// The edits of the node's configuration that the cluster lacks, with the reasons.
    pub unapplied_edits: Vec<String>,
    /// The directories with acknowledged writes that the node has discarded.
    pub lost_writes: Vec<String>,
    /// The directories with discarded writes that are not known to have been acknowledged.
    pub unconfirmed_writes: Vec<String>,
}

impl NodeHealth {
    /// The error that has stopped one of the node's two groups.
    pub fn fault(&self) -> Option<&str> {
        self.shard.fault.as_deref().or(self.topology.fault.as_deref())
    }
}

/// A node whose thread is executing a slow command, and does not respond meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BusyPeer {
    /// For example "entry 7 (SUNIONSTORE)".
    pub work: String,
    pub seconds: u64,
}

/// The cross-slot requests in one database that one colocation rule would allow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrossSlotCount {
    pub db: u16,
    pub scope: Scope,
    pub requests: u64,
    /// The name of the latest command, or `exec` for a transaction.
    pub command: String,
}

/// The keys of a prepared part whose decision is overdue. Their names are omitted, because the
/// report needs no permission for keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckLock {
    /// The shard that has the decision.
    pub home: crate::ShardId,
    pub key_count: usize,
    pub first_slot: u16,
}

/// A node's state in one Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "the conditions are independent")]
pub struct GroupHealth {
    /// The node's current term.
    pub term: Term,
    /// The node itself if it leads, or the leader it has heard from recently.
    pub leader: Option<String>,
    /// Whether a quorum has acknowledged that leader within the election timeout. A follower learns
    /// this from the leader's pings, up to a second late.
    pub has_quorum: bool,
    /// The voters in the node's Raft configuration.
    pub voters: Vec<String>,
    /// Whether `voters` differs from the desired voters in the topology.
    pub is_reconfiguring: bool,
    /// Entries that the leader has announced as committed and the node has not applied.
    pub lag_entries: u64,
    /// Whether the node has lost part of its state, and does not vote.
    pub has_lost_state: bool,
    /// The error that stopped the group on this node.
    pub fault: Option<String>,
    /// Whether a full disk has caused the fault.
    pub is_out_of_space: bool,
    /// The latest cause of a delayed or canceled transfer of the node's current leadership.
    pub transfer_obstacle: Option<String>,
    /// The result of a write probe. Present if the node has just committed and applied a no-op
    /// entry as leader; lists the members that have written that entry to their logs, including
    /// learners and the leader.
    pub probe: Option<Vec<String>>,
    /// The median time that the node's latest appends to a shard's log took to become durable.
    pub sync_us: Option<u64>,
    /// On a leader, the shortest recent round trip to each other member, without the time for which
    /// that member held the request.
    pub round_trips_us: BTreeMap<String, u64>,
}

/// A peer that does not answer on the bus.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreachablePeer {
    /// Its node ID.
    pub id: String,
    /// The bus address that was tried, as `host:port`.
    pub bus: String,
}
