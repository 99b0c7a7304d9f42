//! This node's Raft groups, its copy of the topology, and the proposals that change the topology.

pub(crate) mod groups;
pub(crate) mod proposals;
pub(crate) mod state_machine;
pub(crate) mod view;
