//! The cluster bus: authenticated gRPC between the nodes of a cluster.
//!
//! [`Bus`] is a node's endpoint and [`Peers`] its client for all other nodes. They carry six
//! services: Raft, administration, Pub/Sub, slot migration, forwarded commands and calls between
//! gateways. The crates above implement them as [`RaftHandler`], [`Admin`], [`PubSubHandler`],
//! [`MigrationHandler`], [`ForwardingHandler`] and [`GatewayHandler`].
//!
//! Each [`TrafficClass`] has its own connection to a peer, so that bulk data never delays a
//! heartbeat. Connections can be encrypted ([`BusTls`]). Every call carries the cluster [`Secret`]
//! and identifies the cluster and both nodes, so a node rejects unauthenticated callers as well as
//! calls that reach it because an address was reassigned. A node without a secret has no peers and
//! rejects all calls.
//!
//! Timeouts that wait for another node do not count the time in which it is busy ([`Liveness`]).
//!
//! Processes that run several nodes share their control and pub/sub connections ([`Multiplexer`]).
//!
//! The bus queries the [`AddressBook`] for every connection, and stores only the last answers of
//! the resolver ([`NameCache`]).

mod client;
mod fatal_requests;
mod liveness;
mod multiplexer;
mod secret;
mod server;
mod timing;
mod tls;

pub use client::admin::BusyReport;
pub use client::link::Channel;
pub use client::names::NameCache;
pub use client::peers::{AddressBook, MESSAGE_BYTES_MAX, Peers, TrafficClass};
pub use fatal_requests::{FatalRequests, ForwardedId};
pub use liveness::{Activity, AppliedEntry, Deadline, Executing, Liveness, Pause, Work};
pub use multiplexer::Multiplexer;
pub use secret::Secret;
pub use server::{
    Admin, Admission, Announcement, Bus, ChunkAckStream, ForwardingHandler, GatewayFrames,
    GatewayHandler, InterestStream, LeaderFrames, MigrationChunkStream, MigrationHandler,
    OutputStream, ProposeError, PubSubHandler, PublishStream, RaftHandler, TopologyCopy,
    TransferError, UNAUTHENTICATED_MAX, wait_until_true,
};
pub use timing::Timing;
pub use tls::{BusTls, Encryption};
