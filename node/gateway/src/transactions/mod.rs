//! Transactions: `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! After `MULTI`, a session queues its commands in a [`Transaction`]. Each is checked on arrival as
//! if it were about to run: existence, arity, permissions, and keys in one slot of this shard. A
//! rejected command gets its error immediately and makes `EXEC` fail.
//!
//! `EXEC` adds all commands to the open batch (the commands that become the next log entry)
//! together, so they are contiguous in one entry. Reads and node commands, which the gateway
//! handles itself, run in order while the entry is applied, but are not logged. A transaction
//! without writes needs no entry and runs immediately, like a read.
//!
//! ```text
//! payload   … | MULTI | SET a 1 | INCR b | EXEC | …
//! items     … | EXEC (3 follow) | SET a 1 | GET a | INCR b | …
//! ```
//!
//! # WATCH
//!
//! The leader decides whether `EXEC` runs when it joins a batch. The decision still holds when the
//! batch commits, because nothing else can enter the leader's log before it. By then, one of three
//! things may have happened to a watched key:
//!
//! 1. An entry that changed it *has been applied*. Its effects invalidate the watcher: see
//!    [`WatchTable`].
//! 2. A write to it is *in flight*, in a proposed batch or the open one. Whether it changes the key
//!    is known only once it is applied, so `EXEC` waits. It also waits for timed-out batches that
//!    may still be applied.
//! 3. It *has expired*, or would before the entry is stamped. A batch with such an `EXEC` is
//!    therefore proposed immediately, stamped with the time of the decision.
//!
//! Another leader's writes are not visible here, so `EXEC` requires the lease. A node holds the
//! lease only after applying everything that was in the log when its term began, and losing
//! leadership invalidates all watchers.
//!
//! `EXEC` can also carry [`Conditions`] on keys. They are checked at the same point and by the same
//! reasoning, without a preceding `WATCH`.

mod commands;
mod conditions;
mod node_command;
mod queue;
mod watch;

pub(crate) use self::commands::COMMANDS;
pub(crate) use self::conditions::Conditions;
pub(crate) use self::node_command::run_queued_node_command;
pub(crate) use self::queue::Transaction;
pub(crate) use self::watch::{WatchState, WatchTable, WatchedKey, may_touch};
