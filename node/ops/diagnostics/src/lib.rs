//! Evaluates cluster health from the nodes' replies, and reports each problem with a suggested fix.
//! Shared by `cluster-cli` and the dashboard.
//!
//! The caller sends [`COMMANDS`] to each node and parses the replies into a
//! [`NodeReport`](status::NodeReport). The reports make up a
//! [`ClusterStatus`](status::ClusterStatus), which [`findings`] evaluates. The [`leadership`] module
//! runs operations on top of such reports. This crate opens no connections.
//!
//! # Examples
//!
//! A node whose shard has a quorum can serve keys while the topology group has no leader. It is
//! ready only if the probe excludes that group:
//!
//! ```
//! use quoris_diagnostics::health::{Exclusions, GroupHealth, NodeHealth, readiness};
//!
//! let id = "0a".repeat(20);
//! let shard = GroupHealth {
//!     leader: Some(id.clone()),
//!     has_quorum: true,
//!     voters: vec![id.clone()],
//!     ..GroupHealth::default()
//! };
//! let health = NodeHealth { shard, ..NodeHealth::default() };
//!
//! let reason = readiness(&id, &health, Exclusions::default()).unwrap_err();
//! assert_eq!(reason.to_string(), "has no contact with a leader of the topology group");
//!
//! let exclude = Exclusions { topology: true, ..Exclusions::default() };
//! assert_eq!(readiness(&id, &health, exclude), Ok(()));
//! ```

pub mod address;
pub mod endpoint;
pub mod feeds;
pub mod findings;
pub mod health;
pub mod job;
pub mod json;
pub mod leadership;
pub mod naming;
pub mod reply;
pub mod sites;
pub mod status;
pub mod table;
pub mod view;

/// The commands sent to each node. The last one can take two seconds.
pub const COMMANDS: [&[&str]; 5] = [
    &["CLUSTER", "MYID"],
    &["CLUSTER", "SHARDS"],
    &["CLUSTER", "INFO"],
    &["INFO"],
    &["CLUSTER", "HEALTH"],
];

/// A one-line description of a reply that could not be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MalformedReply(String);
