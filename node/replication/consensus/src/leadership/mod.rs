//! The conditions under which a node may become the leader, remain it and serve reads.

mod busy;
pub(crate) mod clock;
pub(crate) mod election_gate;
pub(crate) mod leader_contact;
pub(crate) mod lease;
pub(crate) mod watchdog;
