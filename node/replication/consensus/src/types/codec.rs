//! Conversions between openraft's types, protobuf messages and log records.
//!
//! The protobuf encoding of a membership is also its on-disk format.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::{EmptyNode, EntryPayload};
use prost::Message;
use quoris_proto::raft as wire;
use quoris_storage::log::{Record, RecordKind};
use quoris_types::{LogIndex, Term};
use thiserror::Error;

use crate::types::{Batch, Entry, LogId, Membership, SnapshotMeta, Stamp, StoredMembership, Vote};

/// A message that is incomplete or cannot be decoded.
#[derive(Debug, Error)]
pub(crate) enum MalformedMessage {
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("unknown entry kind {0}")]
    UnknownKind(i32),
    #[error("failed to decode membership: {0}")]
    Undecodable(#[from] prost::DecodeError),
    #[error("membership is inconsistent: {0}")]
    Inconsistent(String),
    #[error("the entry before index {0} is missing")]
    Gap(u64),
}

impl From<MalformedMessage> for std::io::Error {
    fn from(error: MalformedMessage) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

impl From<MalformedMessage> for tonic::Status {
    fn from(error: MalformedMessage) -> Self {
        Self::invalid_argument(error.to_string())
    }
}

pub(crate) fn vote_to_wire(vote: &Vote) -> wire::Vote {
    wire::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

pub(crate) fn vote_from_wire(vote: Option<wire::Vote>) -> Result<Vote, MalformedMessage> {
    let vote = vote.ok_or(MalformedMessage::Missing("vote"))?;
    Ok(if vote.committed {
        Vote::new_committed(vote.term, vote.node)
    } else {
        Vote::new(vote.term, vote.node)
    })
}

pub(crate) fn log_id_to_wire(id: LogId) -> wire::LogId {
    wire::LogId { term: id.leader_id.term, index: id.index }
}

pub(crate) fn log_id_from_wire(id: wire::LogId) -> LogId {
    LogId::new_term_index(id.term, id.index)
}

pub(crate) fn membership_to_wire(membership: &Membership) -> wire::Membership {
    let configs = membership.get_joint_config().iter();
    wire::Membership {
        configs: configs
            .map(|voters| wire::VoterSet { nodes: voters.iter().copied().collect() })
            .collect(),
        nodes: membership.nodes().map(|(id, _)| *id).collect(),
    }
}

#[expect(clippy::zero_sized_map_values, reason = "openraft's membership is a map to nodes")]
pub(crate) fn membership_from_wire(
    wire: &wire::Membership,
) -> Result<Membership, MalformedMessage> {
    if wire.configs.is_empty() {
        return Ok(Membership::default());
    }
    let configs: Vec<BTreeSet<_>> =
        wire.configs.iter().map(|set| set.nodes.iter().copied().collect()).collect();
    let nodes: BTreeMap<_, _> = wire.nodes.iter().map(|id| (*id, EmptyNode::new())).collect();
    Membership::new(configs, nodes)
        .map_err(|error| MalformedMessage::Inconsistent(error.to_string()))
}

/// A snapshot header with only the position and the membership.
pub(crate) fn snapshot_header(
    last: Option<LogId>,
    stored: &StoredMembership,
) -> wire::SnapshotHeader {
    wire::SnapshotHeader {
        last: last.map(log_id_to_wire),
        membership_at: stored.log_id().map(log_id_to_wire),
        membership: Some(membership_to_wire(stored.membership())),
        ..Default::default()
    }
}

pub(crate) fn snapshot_meta(
    header: &wire::SnapshotHeader,
) -> Result<SnapshotMeta, MalformedMessage> {
    let last_membership =
        stored_membership_from_wire(header.membership_at, header.membership.clone())?;
    Ok(SnapshotMeta { last_log_id: header.last.map(log_id_from_wire), last_membership })
}

/// Encodes a membership and the log id of its entry for a snapshot header.
pub(crate) fn stored_membership_to_bytes(stored: &StoredMembership) -> Vec<u8> {
    snapshot_header(None, stored).encode_to_vec()
}

pub(crate) fn stored_membership_from_bytes(
    bytes: &[u8],
) -> Result<StoredMembership, MalformedMessage> {
    let header = wire::SnapshotHeader::decode(bytes)?;
    stored_membership_from_wire(header.membership_at, header.membership)
}

pub(crate) fn stored_membership_from_wire(
    log_id: Option<wire::LogId>,
    membership: Option<wire::Membership>,
) -> Result<StoredMembership, MalformedMessage> {
    let membership =
        membership_from_wire(&membership.ok_or(MalformedMessage::Missing("membership"))?)?;
    Ok(StoredMembership::new(log_id.map(log_id_from_wire), membership))
}

pub(crate) fn entry_to_wire(entry: Entry) -> wire::Entry {
    let mut encoded = wire::Entry {
        term: entry.log_id.leader_id.term,
        index: entry.log_id.index,
        ..Default::default()
    };
    match entry.payload {
        EntryPayload::Blank => {}
        EntryPayload::Normal(batch) => {
            encoded.set_kind(wire::entry::Kind::Batch);
            encoded.now_ms = batch.stamp.now_ms;
            encoded.seed = batch.stamp.seed;
            encoded.engine_version = batch.stamp.engine_version;
            encoded.payload = batch.payload;
        }
        EntryPayload::Membership(membership) => {
            encoded.set_kind(wire::entry::Kind::Membership);
            encoded.payload = membership_to_wire(&membership).encode_to_vec().into();
        }
    }
    encoded
}

pub(crate) fn entry_from_wire(entry: wire::Entry) -> Result<Entry, MalformedMessage> {
    let kind = wire::entry::Kind::try_from(entry.kind)
        .map_err(|_| MalformedMessage::UnknownKind(entry.kind))?;
    let stamp =
        Stamp { now_ms: entry.now_ms, seed: entry.seed, engine_version: entry.engine_version };
    let payload = match kind {
        wire::entry::Kind::Blank => EntryPayload::Blank,
        wire::entry::Kind::Batch => EntryPayload::Normal(Batch { stamp, payload: entry.payload }),
        wire::entry::Kind::Membership => membership_payload(entry.payload)?,
        wire::entry::Kind::BatchChunked => return Err(MalformedMessage::Missing("payload")),
    };
    Ok(Entry { log_id: LogId::new_term_index(entry.term, entry.index), payload })
}

/// Checks that entries from a peer or from the disk follow `previous` without a gap.
pub(crate) fn check_consecutive<'a>(
    previous: Option<LogId>,
    entries: impl Iterator<Item = &'a Entry>,
) -> Result<(), MalformedMessage> {
    let mut previous = previous.map(|id| id.index);
    let mut indexes = entries.map(|entry| entry.log_id.index);
    let gap = indexes.find(|index| previous.replace(*index) != index.checked_sub(1));
    gap.map_or(Ok(()), |index| Err(MalformedMessage::Gap(index)))
}

pub(crate) fn entry_to_record(entry: Entry) -> Record {
    let (kind, stamp, payload) = match entry.payload {
        EntryPayload::Blank => (RecordKind::Blank, Stamp::default(), Bytes::new()),
        EntryPayload::Normal(batch) => (RecordKind::Batch, batch.stamp, batch.payload),
        EntryPayload::Membership(membership) => {
            let bytes = membership_to_wire(&membership).encode_to_vec();
            (RecordKind::Membership, Stamp::default(), bytes.into())
        }
    };
    Record {
        index: LogIndex(entry.log_id.index),
        term: Term(entry.log_id.leader_id.term),
        kind,
        stamp,
        payload,
    }
}

pub(crate) fn entry_from_record(record: Record) -> Result<Entry, MalformedMessage> {
    let payload = match record.kind {
        RecordKind::Blank => EntryPayload::Blank,
        RecordKind::Batch => {
            EntryPayload::Normal(Batch { stamp: record.stamp, payload: record.payload })
        }
        RecordKind::Membership => membership_payload(record.payload)?,
    };
    Ok(Entry { log_id: LogId::new_term_index(record.term.0, record.index.0), payload })
}

fn membership_payload(bytes: Bytes) -> Result<crate::types::Payload, MalformedMessage> {
    let membership = wire::Membership::decode(bytes)?;
    Ok(EntryPayload::Membership(membership_from_wire(&membership)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries() -> Vec<Entry> {
        let stamp = Stamp { now_ms: 1_700_000_000_000, seed: u64::MAX, engine_version: 3 };
        let batch = Batch { stamp, payload: Bytes::from_static(b"*1\r\n$4\r\nPING\r\n") };
        let joint = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3, 4])];
        let membership = Membership::new_with_defaults(joint, [5]);
        [EntryPayload::Blank, EntryPayload::Normal(batch), EntryPayload::Membership(membership)]
            .into_iter()
            .zip(7..)
            .map(|(payload, index)| Entry { log_id: LogId::new_term_index(4, index), payload })
            .collect()
    }

    #[test]
    fn entries_round_trip_through_wire_and_record() {
        for entry in entries() {
            let bytes = entry_to_wire(entry.clone()).encode_to_vec();
            let decoded = entry_from_wire(wire::Entry::decode(&bytes[..]).unwrap()).unwrap();
            assert_eq!(decoded, entry);
            assert_eq!(entry_from_record(entry_to_record(entry.clone())).unwrap(), entry);
        }
    }

    #[test]
    fn stored_membership_round_trips_even_when_empty() {
        let full = StoredMembership::new(
            Some(LogId::new_term_index(2, 9)),
            Membership::new_with_defaults(vec![BTreeSet::from([1])], [2]),
        );
        for stored in [full, StoredMembership::default()] {
            let bytes = stored_membership_to_bytes(&stored);
            assert_eq!(stored_membership_from_bytes(&bytes).unwrap(), stored);
        }
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let unknown = wire::Entry { kind: 9, ..Default::default() };
        assert!(matches!(entry_from_wire(unknown), Err(MalformedMessage::UnknownKind(9))));
        let mut garbage =
            wire::Entry { payload: Bytes::from_static(b"\xff"), ..Default::default() };
        garbage.set_kind(wire::entry::Kind::Membership);
        assert!(matches!(entry_from_wire(garbage), Err(MalformedMessage::Undecodable(_))));
        let voter_without_node =
            wire::Membership { configs: vec![wire::VoterSet { nodes: vec![1] }], nodes: vec![] };
        assert!(membership_from_wire(&voter_without_node).is_err());
        assert!(matches!(vote_from_wire(None), Err(MalformedMessage::Missing("vote"))));
    }
}
