//! What the nodes of a cluster have told a client, put together: how the cluster is, what is wrong with it
//! and what mends that. `cluster-cli` and the dashboard both say it from here.
//!
//! Whoever asks the nodes sends [`COMMANDS`] to each and makes a [`Report`](survey::Report) of the replies;
//! a [`Survey`](survey::Survey) is made of these, and [`findings`] judge it. Nothing here connects to
//! anything.

pub mod address;
pub mod document;
pub mod endpoint;
pub mod findings;
pub mod health;
pub mod job;
pub mod naming;
pub mod reply;
pub mod survey;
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

/// A reply that makes no sense, told in a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable(String);

impl fmt::Display for Unreadable {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for Unreadable {}
