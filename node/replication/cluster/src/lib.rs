//! Cluster membership from one node's point of view: the local copy of the topology, peer addresses
//! and health, and shard leaders.
//!
//! # Bootstrap and membership changes
//!
//! A new node is a single-node cluster. `CLUSTER FORM` gives it a bootstrap *plan* (the initial
//! nodes, shards and slots), which it stores in a file and adopts by restarting in place
//! (`bootstrap_config`). The first node of the plan and the first member of each shard bootstrap
//! the Raft groups (`bootstrap`). `cluster-cli create` only has to deliver the same plan to every
//! node; the rest follows from the plan, even across crashes.
//!
//! Later, nodes join by invitation and are removed permanently (`invitations`). Both only change
//! the topology. The group leaders then reconcile their Raft configurations with it (`members`),
//! and a removed node learns of its removal (`membership`). If a group has lost its quorum for good, an
//! operator declares the missing nodes lost (`recovery`).
//!
//! # Sources of cluster state
//!
//! The *topology* is replicated to all nodes by the topology group (`state_machine`). Any node can
//! propose a change, which is forwarded to that group's leader (`proposals`). A node whose group
//! has stopped polls its peers instead (`topology_poll`). Gossip is faster but may be wrong: leaders
//! announce themselves to all nodes (`leaders`), and pings carry addresses (`gossip`). Gossip only
//! decides where a client or a message is sent next. Whether a node may *serve* a request is decided
//! by its own Raft group.
//!
//! Each node persists the last topology it has seen. After a full restart, nodes therefore find
//! each other even if all their addresses have changed since the cluster was formed.
//!
//! # Components
//!
//! [`Cluster`] connects components that each own one part of the state. [`ClusterView`] and
//! [`Groups`] depend on no other. [`Gossip`] depends on nearly all, because pings carry their
//! state. The multi-step operations, such as invitations and recovery, are built on top of it.
//!
//! # Queries
//!
//! The crate provides redirects (`routes`) and the data behind `CLUSTER …`, `HELLO`, `ROLE` and
//! `INFO` (`status`). The gateway implements the commands themselves; this crate has no access to
//! sessions, the engine or the data.

mod cluster;
mod fitness;
#[cfg(test)]
pub mod fixture;
mod gossip;
mod local;
mod membership;
mod operations;
mod peers;
mod replicas;
mod tasks;
mod topology;

pub use quoris_topology::Route;

pub use self::cluster::Cluster;
pub use self::cluster::admin::ClusterAdmin;
pub use self::cluster::status::Replica;
pub use self::fitness::drain::Drain;
pub use self::fitness::placement::Placement;
pub use self::fitness::{Fitness, GatewayConditions, ReplicaConditions, Unfit, Verdict};
pub use self::gossip::{Gossip, SettingsStatus};
pub use self::local::bootstrap_config::{
    BootstrapConfig, BootstrapConfigError, RotationError, RotationStep,
};
pub use self::local::identity::{Identity, raft_id};
pub use self::local::options::{ClusterOptions, LocalAddress};
pub use self::local::versions::Versions;
pub use self::membership::{
    AcceptPlanError, JoinState, Membership, NoRequireJoin, PlanCheckResult, PlanRejection,
    STANDALONE_MARKER,
};
pub use self::operations::finalize::{FinalizeError, FinalizeObstacle, Upgrade};
pub use self::operations::invitations::{MembershipError, ShardChoice};
pub use self::operations::recovery::RecoveryError;
pub use self::peers::addresses::Addresses;
pub use self::peers::bus::BusListeners;
pub use self::peers::gateways::{GatewayStatus, Gateways, MasterTerm, PortPair};
pub use self::peers::leaders::Leaders;
pub use self::peers::monitor::PeerMonitor;
pub use self::replicas::digests::{DigestComparison, Digests};
pub use self::replicas::memory::{
    AttributedMemory, MemoryReport, MemoryReports, ProcessMemory, VoterMemory,
};
pub use self::replicas::migrations::{MigrationProgress, Migrations};
pub use self::replicas::redis_replicas::RedisReplicas;
pub use self::replicas::standbys::Standbys;
pub use self::replicas::sync_pacing::SyncPacing;
pub use self::topology::groups::Groups;
pub use self::topology::proposals::{CommitError, Proposer};
pub use self::topology::view::{ClusterView, RoutingChange};
