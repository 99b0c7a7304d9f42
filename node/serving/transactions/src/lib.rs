//! Transactions across shards, by two-phase locking and two-phase commit.
//!
//! The client's gateway is the [coordinator], and stores nothing durable. The leader of each shard
//! is a [participant]. Both are state machines that perform no I/O and read no clock.
//!
//! A *part* is the commands of a transaction for one shard, and a shard with a part is a *writer*.
//! The first writer is the *home*, whose log holds the decision. No part executes before the
//! decision, so nothing is ever undone.
//!
//! | Step | Sent to | Logged | Effect |
//! |---|---|---|---|
//! | 1. Lock | all shards | no | Locks the keys, checks watched keys, and runs the reads. |
//! | 1. Call | any shard, any number of times | no | Runs a command on a large value, or on a clone of it. |
//! | 1. Extend | any shard, any number of times | no | Locks and reads the keys that a script has not declared. |
//! | 2. Unlock | shards without a part | no | Validates the grant, and releases it. |
//! | 2. Prepare | the other writers | yes | Validates the grant, and stores the part with its locks. |
//! | 3. Decide | the home | yes | Validates the grant, and executes the part. **The commit point.** |
//! | 4. Commit | the other writers | yes | Executes the part. The client is then answered. |
//! | 5. Forget | all writers | with a later entry | Drops the decision and the stored replies. |
//!
//! # Grants
//!
//! The locks of step 1 are a *grant*, which exists only in the leader's memory. It ends with the
//! leader's term, with the gateway's stream, or when the gateway falls silent. A grant that passes
//! validation has been held without interruption, so all grants were held together between steps 1
//! and 2. The transaction takes effect at that instant.
//!
//! The first attempt asks all shards at once, and waits for none. After a conflict, the next one
//! waits for one shard after another in the order of their IDs, which cannot deadlock. Each attempt
//! has a new ID.
//!
//! A script that meets an undeclared key extends its grant, or takes one on another shard. It never
//! waits for a lock then, because that would be out of order. After a conflict, the next attempt starts
//! with all keys seen so far. No lock is released before step 2, so this is still two-phase locking.
//!
//! A job with many such scripts first runs each up to its first undeclared key, and the next attempt
//! starts with those keys. They then share one round trip.
//!
//! An attempt that waits long for one shard releases its other grants, and asks for them again with
//! new reads once that shard has answered. A slow shard thus delays no keys of the others.
//!
//! # Expiry
//!
//! A part executes at the shard time of its grant, and neither expiry nor eviction removes a locked
//! key. An exclusive lock thus postpones an expiry, which no other request can observe. Under a
//! shared lock another reader could, so the validation fails and the next attempt locks all keys
//! exclusively. An extension keeps the time of its grant, so it fails if a key or field is due: others
//! may have seen it expire. The next attempt locks that key from the start.
//!
//! # Recovery
//!
//! A coordinator that has lost the reply to its decision asks the home to abort, and learns whether
//! that came too late. It starts another attempt only once every writer has confirmed that it
//! executed nothing, because a disaster recovery can discard a decision.
//!
//! Leaders finish the transactions of a gateway that has died. A writer with an overdue part asks
//! the home, and aborts if that has neither a decision nor a grant (presumed abort). A home with an
//! overdue decision asks the writers, and forgets it once none has a part.
//!
//! A transaction is *separable* if it only keeps pipelines in order: none of its units has keys on
//! several shards. A writer also aborts such a part if the home has been silent for too long. That
//! loses no acknowledged write, because the reply follows all commits. A writer never commits on its
//! own, because the gateway may have retried.
//!
//! # Causal time
//!
//! Every message carries the highest [causal time](quoris_engine::Engine::causal_time_ms) that its
//! transaction has seen. A point-in-time recovery cuts all logs at one causal time, so it never has
//! a later step without the earlier ones.
//!
//! # Invariants
//!
//! - No two transactions hold conflicting locks, and a request waits only for an earlier one.
//! - A part is logged only under its locks, and keeps them until the log has finished it.
//! - An attempt prepares and decides only if it has all its grants and has lost no stream.
//! - Once the decision is sent, only the home aborts, unless the transaction is separable.
//! - No writer commits before the home has.
//! - An attempt waits for the locks of shards in the order of their IDs.
//! - A client has one request at a time, which gets one outcome.
//!
//! Assertions check what follows from one node's own state. The randomized test also checks what
//! depends on several nodes: atomicity, strict serializability, and that every transaction ends.
//!
//! Sources: Corbett et al., "Spanner", OSDI 2012; Mohan et al., "Transaction Management in the R*
//! Distributed Database Management System", TODS 1986; Kulkarni et al., "Logical Physical Clocks",
//! OPODIS 2014.

pub mod coordinator;
pub mod locks;
pub mod participant;
#[cfg(test)]
mod tests;

pub use quoris_engine::transactions::TransactionId;
use quoris_topology::ShardId;

/// A client's ID on the node that holds its connection.
pub type ClientId = u64;

/// The limit on all parts of a transaction together, and on the values that it copies.
pub const BYTES_MAX: usize = 64 << 20;

/// A transaction writes only if the times of its shards differ by at most this much.
pub const TIME_DIFFERENCE_MS_MAX: u64 = 60_000;

/// Decodes the [peers of a part](quoris_engine::transactions::Part::peers).
pub fn decode_shards(peers: &[u8]) -> impl Iterator<Item = ShardId> {
    peers.as_chunks().0.iter().copied().map(ShardId::new)
}

/// Encodes the peers of a prepared part: the ID of its home, and one more byte if its transaction is
/// separable.
pub(crate) fn encode_home(home: ShardId, is_separable: bool) -> Vec<u8> {
    home.as_bytes().iter().copied().chain(is_separable.then_some(1)).collect()
}

/// Whether the peers of a prepared part mark its transaction as separable.
pub fn is_separable(peers: &[u8]) -> bool {
    peers.len() == size_of::<ShardId>() + 1
}
