//! The request/reply interface between the code that serves clients and a shard.
//!
//! ```text
//!             ShardService: requests
//! frontend ───────────────────────────► shard
//!          ◄───────────────────────────
//!             Frontend, ReplySink: replies and events
//! ```
//!
//! The *frontend* owns connections, users and the order of replies. The shard owns the data, the
//! Raft group, the leader lease, group commit, blocked clients, watched keys and running scripts.
//! Neither trait mentions a socket, a keyspace or a log.
//!
//! A read is answered by the call that requests it. A write is [submitted](Writes::submit) and
//! ends in exactly one of these ways:
//!
//! | Outcome | Reported through |
//! |---|---|
//! | Done | [`Outcome::Done`], with the reply in the client's output |
//! | Blocked | [`Outcome::Blocked`], later [`ClientEvent::Unblocked`] |
//! | Not appended, so it may be redirected or retried | [`Rejection::NotAppended`] |
//! | Unknown | [`Rejection::Unknown`] |
//!
//! Both sides run on the node thread. The shard is generic over its frontend, so the callbacks for
//! each command are inlined.

mod command;
pub mod error;
mod frontend;
mod memory_guard;
mod multi;
mod request;
mod service;

pub use self::command::{CommandInfo, Keys, ReadOnlyVariant};
pub use self::frontend::{
    BatchTimes, BatchTrace, Call, Client, ClientEvent, ClientId, Frontend, Outcome, Rejection,
    ReplySink, ServiceOptions, ShardEvent, UnblockReason,
};
pub use self::memory_guard::{MemoryGuard, MemoryShortage};
pub use self::multi::{Condition, Predicate, Transaction};
pub use self::request::{ForwardedRequest, ItemKind, Request, is_null_reply, parse_spans};
pub use self::service::{
    Admission, BlockedRequest, Blocking, BlockingStats, FeedBacklog, FiberResult, KeyCheck,
    LeaderState, Leadership, LockSubject, Memory, NoRoom, Reads, ReplicaState, RunningScript,
    Scripts, ServiceState, Sessions, ShardService, StopScriptError, Transactions, Unresolved,
    WatchStatus, Watches, Writes,
};
