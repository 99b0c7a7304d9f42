//! Sends a snapshot as a header followed by chunks, which are read as flow control allows.

use std::io;

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt as _};
use quoris_env::Offload;
use quoris_proto::raft as wire;
use quoris_proto::raft::snapshot_chunk::Part;

use super::Snapshot;
use super::chunking::split_chunks;
use crate::snapshot::store::SnapshotData;
use crate::snapshot::stream::OutgoingSnapshot;
use crate::types::Vote;
use crate::types::codec;

/// Builds the header of a transfer. `vote` is the leader's vote, or `None` if the receiver is
/// fetching the snapshot.
pub(crate) fn build_header(
    route: wire::Route,
    vote: Option<&Vote>,
    snapshot: &Snapshot,
) -> io::Result<wire::SnapshotHeader> {
    Ok(wire::SnapshotHeader {
        route: Some(route),
        vote: vote.map(codec::vote_to_wire),
        total_bytes: snapshot.snapshot.len(),
        checksum: snapshot.snapshot.checksum()?,
        ..codec::snapshot_header(snapshot.meta.last_log_id, &snapshot.meta.last_membership)
    })
}

/// Streams the header and then the snapshot from `header.offset`. A read error ends the stream
/// early, which the receiver detects from the size.
pub(crate) fn chunk_stream(
    header: wire::SnapshotHeader,
    snapshot: SnapshotData,
    offload: Offload,
    message_bytes: usize,
) -> impl Stream<Item = wire::SnapshotChunk> + Send + 'static {
    let reads = stream::unfold((snapshot, header.offset), move |(snapshot, offset)| async move {
        let result = offload.run(move || (snapshot.read_chunk(offset), snapshot)).await;
        match result {
            Ok((Ok(bytes), snapshot)) if !bytes.is_empty() => {
                let offset = offset + bytes.len() as u64;
                Some((split_chunks(bytes, message_bytes), (snapshot, offset)))
            }
            Ok((Ok(_), _)) => None,
            Ok((Err(error), _)) | Err(error) => {
                tracing::warn!(%error, "failed to read a snapshot for sending");
                None
            }
        }
    });
    with_header(header, reads)
}

/// Like [`chunk_stream`], for a snapshot that is being produced. If that fails, the receiver cannot
/// load it.
pub(crate) fn outgoing_stream(
    header: wire::SnapshotHeader,
    snapshot: OutgoingSnapshot,
    message_bytes: usize,
) -> impl Stream<Item = wire::SnapshotChunk> + Send + 'static {
    let reads = stream::unfold(snapshot, move |mut snapshot| async move {
        let bytes = snapshot.next_chunk().await.ok()??;
        Some((split_chunks(bytes, message_bytes), snapshot))
    });
    with_header(header, reads)
}

fn with_header(
    header: wire::SnapshotHeader,
    reads: impl Stream<Item = impl Iterator<Item = Bytes>>,
) -> impl Stream<Item = wire::SnapshotChunk> {
    let data = reads.flat_map(stream::iter).map(Part::Data);
    let parts = stream::once(async move { Part::Header(header) }).chain(data);
    parts.map(|part| wire::SnapshotChunk { part: Some(part) })
}
