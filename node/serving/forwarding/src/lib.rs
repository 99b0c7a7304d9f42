//! The forwarding protocol, by which every node appears as one Redis primary on its standalone port.
//!
//! The node that holds a client's connection is its *gateway*. The gateway authenticates the client,
//! runs its node commands, and forwards its data commands to the leader of their shard. There a
//! *proxy* session runs them. A gateway that is the leader forwards writes to itself,
//! and serves reads directly under its lease.
//!
//! [`gateway`] and [`leader`] are the state machines of the two sides. They perform no I/O, read no
//! clock and share no state: the caller passes in messages and the time, and takes out frames and
//! effects. Like the `Endpoint` and `Connection` of quinn-proto, each side has one type for what its
//! clients share and one for a client. [`channel`] has the framing and the flow control.
//!
//! # Exactly once
//!
//! ```text
//! gateway                                  leader                       log
//!    │── Open(epoch 1) ───────────────────►│─────────────────────────► open 1
//!    │── Request 7: INCR a, INCR b ───────►│─────────────────────────► request 7: INCR a, INCR b
//!    │                                     ✗
//!    │── Open(epoch 2, outstanding 7) ──────────► new leader ────────► open 2
//!    │◄─ Opened: 7 has executed 2 commands, with these replies
//! ```
//!
//! 1. A client has at most one request outstanding on a shard. The leader executes a prefix of it,
//!    and the gateway sends the rest as a new request.
//! 2. Every replica records the executed prefix and its replies in the
//!    [session table](quoris_engine::sessions).
//! 3. After any failure the gateway opens a new stream. The leader closes the previous one, and
//!    commits an entry for the new epoch. Requests are appended only in the term of their stream, so
//!    none of an earlier epoch can follow that entry.
//! 4. The table then tells which commands were executed. The gateway delivers their replies and
//!    sends the others again, so the leader never receives a duplicate.
//!
//! Watched keys, blocked commands and tracked keys belong to one stream. When it ends, `EXEC` fails,
//! a blocking command is sent again with the rest of its timeout, and client caches are invalidated.
//!
//! A request is not sent again if its leader has reported it as the cause of a stall or panic, or if
//! two leaders in a row have failed with it in flight.
//!
//! # Pipelined pops
//!
//! A blocking command shares its request only with the blocking writes (*pops*) that directly follow
//! it, and only if it is one itself. The leader runs them in one entry, up to the first that finds
//! nothing. That one blocks if it leads the request, and otherwise ends the request unexecuted. Pops
//! that change shard often run as a transaction, which ends in the same way but never blocks.
//!
//! Once the first pop has blocked or has an answer, those without one return to their connection's
//! input. Each thus passes all checks again, and starts its timeout, when its turn comes.
//!
//! # Permissions
//!
//! The gateway checks permissions, and each request names the version of the ACL users that it was
//! checked with. A leader with a later version returns the request unexecuted. It also serves none of
//! the gateway's blocked clients until the gateway reports that version.
//!
//! # Several shards
//!
//! The gateway has one stream and one session per shard. A client's requests follow one another, so
//! its commands take effect in order. Only the parts of a [split](gateway::Split) command are in
//! flight together. A request in doubt is settled by the shard that it was sent to, so sessions do not
//! migrate with slots.
//!
//! A request with keys on several shards, or a pipeline that changes shard often, runs as a
//! [transaction](quoris_transactions) instead. Its steps share the streams and the sessions.
//!
//! # Timeouts
//!
//! If no leader serves a command within `standalone-timeout`, it gets an error that tells whether it
//! may have been executed. The client's next command for that shard waits for a new epoch, even if it
//! is a read on the leader.
//!
//! # Invariants
//!
//! - A gateway has at most one stream per shard, and the epochs of a session increase.
//! - A client has at most one request per shard, and sends no other before all are settled. Only a
//!   new stream to its shard settles a request in doubt.
//! - A unit that has an answer, or that its client has withdrawn, is not sent.
//! - A leader runs requests only on a stream that is confirmed and open, and responds to each once.
//! - A sender has at most one window in flight, and one transfer per client.
//!
//! Assertions check what follows from one node's own state. The randomized test also checks what
//! depends on both sides: each write executes at most once and in order, each unit gets one true
//! reply, and everything drains once the faults end.

mod channel;
pub mod gateway;
pub mod leader;
#[cfg(test)]
mod tests;
mod window;

pub use self::channel::{Link, PAYLOAD_BYTES_MAX, Reassembly};

/// A client's ID on its gateway. Messages about a whole stream have 0.
pub type ClientId = u64;

/// Why a stream ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    #[error("refused by the leader")]
    Refused,
    #[error("closed by the leader")]
    Ended,
    #[error("invalid or oversized message")]
    InvalidMessage,
}
