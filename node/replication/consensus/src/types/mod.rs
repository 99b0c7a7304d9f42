//! Basic types of this crate and their openraft configuration.
//!
//! The public types are free of openraft's generics, so dependent crates do not depend on openraft.

pub(crate) mod codec;
pub(crate) mod error;
pub(crate) mod outcome;
pub(crate) mod raft_state;

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_std::LeaderId;
use openraft::vote::RaftLeaderId;
use openraft::{EmptyNode, OptionalSend};
use quoris_types::{LogIndex, LogPosition, RaftId, Term};

use crate::runtime::Runtime;
use crate::types::outcome::ProposalResponder;

pub use quoris_storage::Stamp;

/// Maximum payload of an entry in bytes. The proposer must check it; the log and the cluster bus
/// can carry any entry up to this size.
pub const ENTRY_BYTES_MAX: usize = 2 << 30;

/// A batch to be appended to the log.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// An ID chosen by the proposer. Returned with the entry when it is applied on this node, or
    /// with the [`Outcome`](crate::Outcome) otherwise. Neither replicated nor stored.
    pub tag: u64,
    /// The timestamp, random seed and engine version for the batch, chosen by the leader.
    pub stamp: Stamp,
    /// The commands. Opaque to this crate.
    pub payload: Bytes,
}

/// A committed entry, as passed to the state machine.
#[derive(Clone, Copy, Debug)]
pub struct Committed<'a> {
    pub position: LogPosition,
    /// The timestamp, random seed and engine version that the leader chose.
    pub stamp: Stamp,
    /// The tag of the proposal. `None` if another node proposed the entry, or this node did before
    /// a restart.
    pub tag: Option<u64>,
    /// The commands.
    pub payload: &'a Bytes,
}

/// The payload of a normal log entry: a batch of commands, and the time, random seed and engine
/// version with which they run (the stamp).
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    pub(crate) stamp: Stamp,
    pub(crate) payload: Bytes,
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes at {}", self.payload.len(), self.stamp.now_ms)
    }
}

/// openraft's view of a group. Nodes carry no data: their addresses are looked
/// up in the address book for every connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Batch;
    type R = ();
    type NodeId = RaftId;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = LeaderId<u64, RaftId>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Payload = openraft::EntryPayload<Batch, RaftId, EmptyNode>;
    type Entry = openraft::impls::Entry<CommittedLeaderId, Self::Payload>;
    type Responder<T>
        = ProposalResponder<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type AsyncRuntime = Runtime;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// Identifies an elected leader, for which the term is sufficient.
pub(crate) type CommittedLeaderId = <LeaderId<u64, RaftId> as RaftLeaderId>::Committed;
pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type Payload = openraft::alias::PayloadOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<RaftId, EmptyNode>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;

/// The leader of a term that a node starts by itself. No node has this ID.
pub(crate) const NO_LEADER: RaftId = 0;

/// Whether no log can contain both entries.
pub(crate) fn conflicts(a: LogId, b: LogId) -> bool {
    supersedes(a, b) || supersedes(b, a)
}

/// Whether a log that contains `newer` cannot contain `older`, because `newer` has a higher term at
/// the same or a lower index.
pub(crate) fn supersedes(newer: LogId, older: LogId) -> bool {
    newer.leader_id.term > older.leader_id.term && newer.index <= older.index
}

pub(crate) fn to_position(id: LogId) -> LogPosition {
    LogPosition { term: Term(id.leader_id.term), index: LogIndex(id.index) }
}

pub(crate) fn to_log_id(position: LogPosition) -> LogId {
    LogId::new_term_index(position.term.0, position.index.0)
}
