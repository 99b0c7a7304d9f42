//! The client-facing side of a node: listeners, connections, sessions, and the dispatch of requests
//! and replies.
//!
//! A node runs on a single thread, so commands never cross threads and this crate takes no locks.
//!
//! # Command path
//!
//! 1. The connection task (`connection`) reads into a buffer shared by all connections and passes
//!    the input to `dispatch`.
//! 2. Commands are parsed sixteen at a time, checked in the same order as in Redis, and routed to
//!    the [shard](quoris_shard_api). A read is answered immediately while this node holds the leader
//!    lease. A write joins the shard's open batch. Its connection runs nothing else until the batch
//!    is answered, and reads pipelined after the write join the batch too.
//! 3. After all ready connections have been polled, the flusher (`flush`) lets the shard propose the
//!    batch, and sends each connection its replies with one system call.
//! 4. When the entry is committed, the shard appends the replies to the sessions (`replies`) and
//!    resumes them (`frontend`). The next flush sends them.
//!
//! # Loss of leadership
//!
//! A batch that provably never reached the log is answered with `-MOVED` or `-TRYAGAIN`. Any other
//! failed batch gets an "outcome unknown" error. Only on the standalone port (`standalone`) does the
//! gateway retry on a client's behalf.
//!
//! # Terms
//!
//! - A *batch* holds the commands that become one log entry. It is *open* while it collects
//!   commands, and *pending* from its proposal until it is applied or fails.
//! - A *node command* is handled by the node (`CLIENT`, `INFO`) instead of the engine.
//! - A client is *parked* while the gateway does not run its input.
//!
//! # Layout
//!
//! Each layer uses only those below it.
//!
//! ```text
//! request path   connection, dispatch, flush, frontend, replies, scripts, transactions,
//!                standalone, proxy, sentinel
//! composition    gateway
//! components     acl, notifications, tracking, pubsub, observe, parking, forwarder
//! clients        clients, session, unauthenticated
//! values         registry, routing, users, stats, trace, socket, tls, node_error, outbox,
//!                split, cross_slot, remote
//! ```
//!
//! The gateway reaches its shard only through [`Gateway::service`], so it has no access to a
//! keyspace, a Raft group or storage. It calls the rest of the node through [`NodeCommands`] and
//! [`RedisReplicas`].

pub mod acl;
mod chunk;
pub mod client_info;
mod clients;
mod command_timer;
mod connection;
mod cross_slot;
mod dispatch;
mod flush;
mod forwarder;
mod frontend;
mod gateway;
mod hooks;
mod lifecycle;
mod min_replicas;
pub mod node_error;
mod notifications;
pub mod observe;
mod outbox;
mod parking;
pub mod process;
mod proxy;
pub mod pubsub;
pub mod registry;
mod release;
pub mod remote;
mod replies;
mod routing;
mod scripts;
mod sentinel;
pub mod session;
mod socket;
mod split;
mod standalone;
mod stats;
mod tasks;
mod tls;
pub mod trace;
mod tracking;
pub mod transactions;
mod unauthenticated;
pub mod users;

pub use self::clients::Clients;
pub use self::connection::{ListenError, Listener, Listeners, UnixSocket};
pub use self::cross_slot::CrossSlotStats;
pub use self::forwarder::{Forwarder, ForwardingStats};
pub use self::gateway::{Gateway, GatewayConfig, GatewayParts, ReplicaParts};
pub use self::hooks::{NodeCommands, Outcome, RedisReplicas};
pub use self::min_replicas::MinReplicas;
pub use self::parking::{ParkedClients, Pause};
pub use self::routing::{MasterLink, Routes, Routing};
pub use self::socket::{Ports, Socket, host_and_port};
pub use self::stats::{CommandStats, Histogram, Stats};
pub use self::tasks::Tasks;
pub use self::tls::{Tls, TlsError};
pub use self::unauthenticated::EvictionQueue;
