//! What clients touch of a node: listeners, connections and sessions, and the way of every request to
//! where it runs and of its reply back.
//!
//! One thread owns a node, so that a command never crosses a thread, and nothing here takes a lock.
//!
//! # The way of a command
//!
//! 1. The task of a connection ([`connection`]) reads what has arrived into a buffer that all
//!    connections use, and hands it to [`dispatch`].
//! 2. Commands are parsed sixteen at a time, checked in Redis's order and routed. A read runs at
//!    once while this node holds its lease. A write joins the batch of the turn ([`turn`]), and its
//!    connection runs nothing else until the batch has been applied; reads behind it ride along.
//! 3. When all connections that were ready have had their turn, the flusher ([`flush`]) proposes
//!    the batch to the [shard](quoris_shard) as one entry of its log, and sends every connection its
//!    replies, with one system call each.
//! 4. The entry comes back committed ([`applying`]): its commands run, the replies go to the
//!    sessions, and the next end of a turn sends them.
//!
//! # What a lost leadership means to a client
//!
//! A batch that provably never reached the log is answered with `-MOVED` or `-TRYAGAIN`. One whose
//! fate is unknown is answered with an error that says so. Nothing is ever repeated on a client's
//! behalf, and nothing is acknowledged that has not been committed and applied.
//!
//! # Where to look
//!
//! Commands that the node runs itself are declared in [`commands`], one file per group of siblings.
//! What waits does so in [`waits`] (for a leader, a lease, the end of a pause) or [`blocking`] (for a
//! key). [`Gateway`] is what all of it has in common, and [`running`] how the node starts and ends it.
//! How the shard replicates is none of its business: it proposes, and is called back.

mod applying;
mod archive;
mod blocking;
mod claims;
pub mod commands;
mod connection;
mod crowd;
mod defrag;
mod dispatch;
mod failing;
mod flush;
mod frontend;
mod functions;
mod gateway;
mod gather;
pub mod metrics;
mod migrate;
mod notifications;
pub mod observe;
pub mod process;
mod pubsub;
pub mod registry;
mod replicas;
pub mod replies;
mod routes;
mod running;
mod samples;
mod scripts;
mod session;
mod sessions;
pub mod settings;
mod stats;
mod stranded;
mod tally;
mod tracking;
mod transactions;
mod turn;
mod upkeep;
mod upstream;
mod users;
mod waits;

pub use self::connection::{CannotListen, Door, Doors, EvictionQueue, Ports, Tls, TlsError};
pub use self::gateway::{Gateway, Parts};
pub use self::routes::Routes;
pub use self::scripts::host_scripts;
pub use self::session::{Ending, Hold, ReplyMode, Session};
pub use self::sessions::Sessions;
pub use self::stats::{CommandStats, Histogram, Stats};
pub use self::users::BadUsers;
pub use self::waits::Pause;
