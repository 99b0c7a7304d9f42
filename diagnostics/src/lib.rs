//! Evaluates cluster health from the nodes' replies, and reports each problem with a suggested fix.
//! Shared by `cluster-cli` and the dashboard.
//!
//! The caller sends [`COMMANDS`] to each node and parses the replies into a
//! [`NodeReport`](status::NodeReport). The reports make up a
//! [`ClusterStatus`](status::ClusterStatus), which [`findings`] evaluates. This crate does no I/O.

pub mod address;
pub mod endpoint;
pub mod findings;
pub mod health;
pub mod job;
pub mod json;
pub mod naming;
pub mod reply;
pub mod status;
pub mod table;
pub mod view;

use std::fmt;

/// The commands sent to each node. The last one can take two seconds.
pub const COMMANDS: [&[&str]; 5] = [
    &["CLUSTER", "MYID"],
    &["CLUSTER", "SHARDS"],
    &["CLUSTER", "INFO"],
    &["INFO"],
    &["CLUSTER", "HEALTH"],
];

/// A one-line description of a reply that could not be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MalformedReply(String);

impl fmt::Display for MalformedReply {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for MalformedReply {}
