//! Procedures that change the cluster or bring this node in line with the topology. Each uses
//! several components of [`Cluster`](crate::Cluster).

pub(crate) mod balance;
pub(crate) mod bootstrap;
pub(crate) mod finalize;
pub(crate) mod invitations;
pub(crate) mod members;
pub(crate) mod recovery;
pub(crate) mod topology_poll;
