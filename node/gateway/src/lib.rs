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
//! failed batch gets an "outcome unknown" error. The gateway never retries on a client's behalf.
//!
//! # Terms
//!
//! - A *batch* holds the commands that become one log entry. It is *open* while it collects
//!   commands, and *pending* from its proposal until it is applied or fails.
//! - A *node command* is handled by the gateway (`CLIENT`, `INFO`) instead of the engine.
//! - A client is *parked* while the gateway does not run its input.
//!
//! # Layout
//!
//! [`commands`] declares the commands that the node handles itself, one file per command group.
//! `parking` holds requests that wait for a leader, a lease or the end of a pause. [`Gateway`] is the
//! shared state, and `lifecycle` starts and stops it. Requests for data use only
//! [`Gateway::service`]; server commands and Redis replication also use [`Gateway::shard`].

pub mod admin;
mod archive;
mod client_limits;
mod command_timer;
pub mod commands;
mod connection;
mod cron;
mod defrag;
mod dispatch;
mod fencing;
mod flush;
mod frontend;
mod functions;
mod gateway;
mod lifecycle;
mod migrate;
pub mod node_error;
mod notifications;
pub mod observe;
mod parking;
pub mod process;
mod psync;
mod pubsub;
pub mod registry;
mod replies;
mod routes;
mod samples;
mod scripts;
mod session;
mod sessions;
pub mod settings;
mod shard_host;
mod stats;
mod storage_faults;
mod tracking;
mod transactions;
mod upstream;
mod users;

pub use self::connection::{EvictionQueue, ListenError, Listener, Listeners, Ports, Tls, TlsError};
pub use self::gateway::{Gateway, GatewayParts};
pub use self::parking::Pause;
pub use self::routes::Routes;
pub use self::scripts::host_scripts;
pub use self::session::{CloseState, ConnectionState, ReplyMode, Session};
pub use self::sessions::Sessions;
pub use self::stats::{CommandStats, Histogram, Stats};
pub use self::users::AclConfigError;
