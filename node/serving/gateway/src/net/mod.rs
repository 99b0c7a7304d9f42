//! Transports: the sockets and TLS of clients, and calls to other gateways.

pub mod remote;
pub(crate) mod siblings;
pub(crate) mod socket;
pub(crate) mod tls;
