//! The state of this node that is not replicated: its identity, its options, the cluster that it
//! belongs to and its versions.

pub(crate) mod bootstrap_config;
pub(crate) mod identity;
pub(crate) mod options;
pub(crate) mod stored_topology;
pub(crate) mod versions;
