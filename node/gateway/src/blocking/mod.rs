//! Clients blocked on keys: `BLPOP` and related commands, `XREAD` and `XREADGROUP`.
//!
//! A *waiter* is a blocked client, an *attempt* is one execution of its command, and a *batch*
//! holds the commands that become one log entry.
//!
//! ```text
//! the request     joins a batch like any write; this is the first attempt
//! nothing found   the session blocks and is queued on each of its keys
//! a push          joins a batch; attempts for the first waiters are added right after it
//! the entry       is applied; the result is the same on every replica and after a failover
//! ```
//!
//! An attempt is an ordinary command in the log, such as `BLPOP key 0` for one of the waiter's
//! keys. A pop for a blocked client therefore has the same outcome on all replicas, and nothing is
//! popped for a client that has disconnected or timed out by the time the attempt would be
//! proposed. If an attempt finds nothing, because another client was faster or the push failed, the
//! waiter keeps its position in the queue. Each waiter has at most one attempt in flight, since
//! that attempt may serve it.
//!
//! Command declarations state which writes can serve a waiter. For all other writes, and for
//! leftover elements, the keys that an entry touched are checked after it is applied.
//!
//! Stream readers use the same queues; [`streams`] describes the differences.
//!
//! While an attempt is in flight, a timeout, `CLIENT UNBLOCK` or the loss of the slot must wait for
//! its outcome, because the client may have been served.

mod queues;
mod serve;
mod streams;
mod waiter;

pub(crate) use self::queues::{BlockedClients, run};
pub(crate) use self::streams::is_null_reply;
pub(crate) use self::waiter::{BlockState, UnblockReason, Waiter, may_block};
