//! The client side of the cluster bus.

pub(crate) mod admin;
pub(crate) mod dial;
mod forwarding;
mod gateway;
pub(crate) mod link;
mod migration;
pub(crate) mod names;
pub(crate) mod peers;
mod pubsub;
