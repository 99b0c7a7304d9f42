//! The other nodes of the cluster: their addresses, their health and the leaders among them.

pub(crate) mod addresses;
pub(crate) mod bus;
pub(crate) mod copies;
pub(crate) mod gateways;
pub(crate) mod health;
pub(crate) mod leaders;
pub(crate) mod monitor;
pub(crate) mod own_address;
