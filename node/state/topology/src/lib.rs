//! Replicated cluster metadata: the nodes and their addresses, slot ownership, and the leader of
//! each shard.
//!
//! # The state machine
//!
//! A [`Topology`] is the state machine of the *topology group*, a small Raft group separate from
//! the shard groups. Its log entries are [`Change`]s. [`Topology::apply`] is deterministic, so all
//! nodes hold the same topology at the same log index. Up to five nodes are voters and all others
//! are learners, so every node can answer `MOVED` and `CLUSTER …` from its local copy, even in a
//! minority partition.
//!
//! The local copy may be stale. That is acceptable for redirects, because a misdirected client is
//! redirected again. It is never sufficient to *serve* a slot: a shard decides that from its own
//! log. Nodes are identified by ID rather than by address, so a node that restarts at another
//! address is the same node. Leaders are recorded with their term, so a delayed announcement is
//! recognized as stale.
//!
//! # Cluster lifecycle
//!
//! A [`Plan`] describes the initial nodes, shards and slot ownership of a cluster. A new node is a
//! complete cluster: [`Plan::single_node`] describes one shard with one node that owns all slots.
//! `cluster-cli create` builds a plan from several such nodes with [`Plan::new`] and sends it to
//! each of them, where it becomes the first entry of a new topology group ([`Change::form`]). After
//! that, nodes announce their addresses ([`Change::SetAddress`]), leaders announce their election
//! ([`Change::SetLeader`]), and slots move as described in [`migration`].
//!
//! A node joins by invitation ([`Plan::invitation`]): it is recorded first ([`Change::AddNode`],
//! [`Change::AddShard`]) and notified afterwards. Removal is permanent ([`Change::RemoveNode`]),
//! and a shard is removed with its last node. The topology holds the *desired* membership; the
//! leader of each Raft group reconciles its configuration with it.
//!
//! Every client-visible change advances the [`Epoch`]. Each shard stores the epoch of its own last
//! change, which Redis calls the config epoch.
//!
//! A failover must not wait for two Raft groups in sequence, so new leaders also notify all nodes
//! directly. These notifications are kept outside the replicated state, in [`LeaderHints`], and the
//! higher term wins.
//!
//! # Queries
//!
//! - [`Routing::route`] routes a command by slot. It is on the hot path.
//! - [`View`] produces the replies to `CLUSTER NODES`, `SLOTS`, `SHARDS`, `INFO`, `REPLICAS` and
//!   `LINKS` in Redis's exact format.
//! - [`Topology::node_by_raft_id`] resolves peer addresses for the cluster bus.
//!
//! # Scope
//!
//! The crate is `no_std` and has no clock, randomness or I/O: callers supply IDs and timestamps. It
//! does not encode RESP and does not transfer data.
//!
//! # Example
//!
//! ```
//! use quoris_topology::split_slots_evenly;
//!
//! // A new cluster divides the slots evenly among its shards.
//! assert_eq!(split_slots_evenly(3)[0].to_string(), "0-5460");
//! ```

#![no_std]

extern crate alloc;

mod apply;
mod change;
pub mod codec;
mod colocation;
mod departure;
mod dictionaries;
pub mod format;
mod functions;
pub mod health;
mod id;
mod indexes;
mod leader_balance;
mod leaders;
pub mod migration;
mod node;
mod plan;
pub mod recovery;
mod routing;
mod settings;
mod shared_map;
mod site;
mod slot_map;
pub mod survey;
#[cfg(test)]
mod tests;
mod text;
mod topology;
mod users;
mod version;

pub use change::{Change, ChangeError, ChangeOutcome};
pub use codec::DecodeError;
pub use colocation::ColocationReport;
pub use departure::{DEPARTURES_MAX, Departure};
pub use dictionaries::{Dictionary, WordChange};
pub use format::View;
pub use functions::Functions;
pub use id::{ClusterId, JobId, NodeId, ParseIdError, ShardId};
pub use indexes::{IndexChange, IndexRecord, Indexes, Synonym};
pub use leader_balance::next_leader_transfer;
pub use leaders::LeaderHints;
pub use migration::Migration;
pub use node::{Address, AddressError, EndpointType, Node};
pub use plan::{
    Invitee, Plan, PlanError, PlanKey, PlanOptions, PlanWarning, PlannedShard, SHARD_MEMBERS_MAX,
    Secret, TOPOLOGY_VOTERS_MAX, choose_voters, revise_voters, split_slots_evenly,
};
pub use quoris_types::{Epoch, Term};
pub use quoris_types::{InvalidSlot, SLOT_COUNT, Slot, SlotRange, SlotSet};
pub use routing::{Down, Route, Routing};
pub use settings::{ClusterSettings, Setting, SettingsChange};
pub use site::{InvalidSite, SITES_MAX, Site};
pub use text::ByteString;
pub use topology::{FINISHED_JOBS_MAX, Shard, Topology};
pub use users::{REMOVED_USERS_MAX, USERS_BYTES_MAX, UserChange, UserEntry, Users, credentials};
