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
//! 3. After all ready connections have been polled, the flusher lets the shard propose the
//!    batch, and sends each connection its replies with one system call.
//! 4. When the entry is committed, the shard appends the replies to the sessions and resumes
//!    them (`frontend`). The next flush sends them.
//!
//! # Loss of leadership
//!
//! A batch that provably never reached the log is answered with `-MOVED` or `-TRYAGAIN`. Any other
//! failed batch gets an "outcome unknown" error. Only on the standalone port (`forwarding`) does the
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
//! request path   connection   listeners, the connection task, the Sentinel port, shutdown
//!                frontend     replies and events from the shard, and the flusher
//!                dispatch     checks and execution of commands and transactions
//!                forwarding   the drivers of the standalone port's state machines
//! composition    gateway      the components, and the calls that scripts make to them
//! components     acl          authentication and permission checks
//!                pubsub       messages, keyspace notifications and invalidations
//!                observe      slow log, MONITOR, latency, hot keys
//! clients        clients      the client table, output, memory limits, parking
//!                session      the state of one client
//! values         registry, routing, users, telemetry, net
//! ```
//!
//! The gateway reaches its shard only through [`Gateway::service`], so it has no access to a
//! keyspace, a Raft group or storage. It calls the rest of the node through [`NodeCommands`] and
//! [`RedisReplicas`].

pub mod acl;
mod clients;
mod connection;
mod dispatch;
mod forwarding;
mod frontend;
mod gateway;
mod hooks;
mod net;
pub mod observe;
pub mod pubsub;
pub mod registry;
mod routing;
pub mod session;
mod telemetry;
pub mod users;

pub use self::clients::parking::{ParkedClients, Pause};
pub use self::clients::tasks::Tasks;
pub use self::clients::{Clients, HeldMemory};
pub use self::connection::{ListenError, Listener, Listeners, UnixSocket};
pub use self::dispatch::multi;
pub use self::gateway::{Gateway, GatewayConfig, GatewayParts, ReplicaParts};
pub use self::hooks::{NodeCommands, Outcome, RedisReplicas};
pub use self::net::remote;
pub use self::net::siblings::Siblings;
pub use self::net::socket::{ListenerKind, Ports, RelayedPeer, Security, Socket, host_and_port};
pub use self::net::tls::{AdminTls, Outbound, Tls, TlsError};
pub use self::registry::node_error;
pub use self::routing::cross_slot::CrossSlotStats;
pub use self::routing::min_replicas::{Followers, MinReplicas};
pub use self::routing::{MasterLink, Routes, Routing};
pub use self::session::unauthenticated::EvictionQueue;
pub use self::telemetry::stats::{CommandStats, Stats, TrafficCounter};
pub use self::telemetry::{process, trace};
