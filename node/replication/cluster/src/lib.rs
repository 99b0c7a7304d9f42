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

mod addresses;
mod admin;
mod balance;
mod bootstrap;
mod bootstrap_config;
mod bus;
mod cluster;
mod copies;
mod digests;
mod drain;
mod events;
mod finalize;
mod fitness;
#[cfg(test)]
pub mod fixture;
mod gateways;
mod gossip;
mod groups;
mod health;
mod identity;
mod invitations;
mod leaders;
mod lifecycle;
mod members;
mod membership;
mod memory;
mod migrations;
mod monitor;
mod options;
mod own_address;
mod probe;
mod proposals;
mod recovery;
mod redis_replicas;
mod routes;
mod state_machine;
mod status;
mod sync_pacing;
mod tasks;
mod topology_poll;
mod versions;
mod view;

pub use quoris_topology::Route;

pub use self::addresses::Addresses;
pub use self::admin::ClusterAdmin;
pub use self::bootstrap_config::{
    BootstrapConfig, BootstrapConfigError, RotationError, RotationStep,
};
pub use self::bus::BusListeners;
pub use self::cluster::Cluster;
pub use self::digests::{DigestComparison, Digests};
pub use self::drain::Drain;
pub use self::finalize::{FinalizeError, FinalizeObstacle, Upgrade};
pub use self::fitness::{Fitness, GatewayConditions, ReplicaConditions, Unfit, Verdict};
pub use self::gateways::{GatewayStatus, Gateways, MasterTerm, PortPair};
pub use self::gossip::{Gossip, SettingsStatus};
pub use self::groups::Groups;
pub use self::identity::{Identity, raft_id};
pub use self::invitations::{MembershipError, ShardChoice};
pub use self::leaders::Leaders;
pub use self::membership::{
    AcceptPlanError, JoinState, Membership, PlanCheckResult, PlanRejection,
};
pub use self::memory::{AttributedMemory, MemoryReport, MemoryReports, ProcessMemory, VoterMemory};
pub use self::migrations::{MigrationProgress, Migrations};
pub use self::monitor::PeerMonitor;
pub use self::options::{ClusterOptions, LocalAddress};
pub use self::proposals::{CommitError, Proposer};
pub use self::recovery::RecoveryError;
pub use self::redis_replicas::RedisReplicas;
pub use self::status::Replica;
pub use self::sync_pacing::SyncPacing;
pub use self::versions::Versions;
pub use self::view::{ClusterView, RoutingChange};
