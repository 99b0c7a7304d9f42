//! Receives snapshots from other members.
//!
//! The bytes received before a connection breaks are kept. The leader, or a later leader with an
//! identical file, resumes at that offset.

use std::io;
use std::sync::{Arc, Mutex as SyncMutex, PoisonError};

use futures::stream::{self, Stream, StreamExt as _, TryStreamExt as _};
use quoris_proto::raft as wire;
use quoris_proto::raft::snapshot_chunk::Part;
use quoris_storage::{PartialSnapshot, SnapshotError};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use crate::log::budget::DiskBudget;
use crate::snapshot::store::{SnapshotData, SnapshotStore};
use crate::snapshot::stream::{CHUNK_TIMEOUT, IncomingSnapshot};

/// Size limit for a snapshot that is held in memory.
const IN_MEMORY_BYTES_MAX: u64 = 64 << 20;

/// Size of one write to the disk, in full messages.
const MESSAGES_PER_WRITE: usize = 4;

/// Receives one snapshot at a time. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SnapshotReceiver {
    snapshots: SnapshotStore,
    budget: DiskBudget,
    /// The size of the snapshot messages that this node sends.
    pub(super) message_bytes: usize,
    partial: Arc<Mutex<Option<PartialTransfer>>>,
}

/// A partially received file. A thread may still be writing to it after its connection has closed.
#[derive(Clone)]
struct PartialTransfer {
    id: SnapshotId,
    file: Arc<SyncMutex<Option<PartialSnapshot>>>,
}

impl PartialTransfer {
    /// Calls `f` with the locked file, which is `None` once it has been finished or abandoned.
    fn with_file<T>(
        &self,
        f: impl FnOnce(&mut Option<PartialSnapshot>) -> Result<T, SnapshotError>,
    ) -> Result<T, Status> {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        f(&mut file).map_err(|error| Status::internal(error.to_string()))
    }

    fn received_bytes(&self) -> u64 {
        let received =
            self.with_file(|file| Ok(file.as_ref().map_or(0, PartialSnapshot::received)));
        received.unwrap_or(0)
    }
}

/// Identifies a snapshot, so that only a transfer of the same file is resumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SnapshotId {
    last: Option<wire::LogId>,
    total_bytes: u64,
    checksum: u64,
}

impl SnapshotId {
    fn from_header(header: &wire::SnapshotHeader) -> Self {
        let wire::SnapshotHeader { last, total_bytes, checksum, .. } = *header;
        Self { last, total_bytes, checksum }
    }
}

impl SnapshotReceiver {
    pub(crate) fn new(snapshots: SnapshotStore, budget: DiskBudget, message_bytes: usize) -> Self {
        Self { snapshots, budget, message_bytes, partial: Arc::default() }
    }

    /// Returns how many bytes of this snapshot have been received. Waits for a transfer in progress
    /// to end.
    pub(super) async fn received_bytes(&self, header: &wire::SnapshotHeader) -> u64 {
        let partial = self.partial.lock().await;
        let matching =
            partial.as_ref().filter(|partial| partial.id == SnapshotId::from_header(header));
        matching.map_or(0, PartialTransfer::received_bytes)
    }

    /// Returns a snapshot that reads from `inbound` while it is loaded.
    pub(super) fn stream(&self, inbound: Streaming<wire::SnapshotChunk>) -> SnapshotData {
        let bytes_min = self.message_bytes;
        let chunks = stream::try_unfold(inbound, move |mut inbound| async move {
            let bytes = read_buffered(&mut inbound, bytes_min).await;
            let bytes = bytes.map_err(|status| io::Error::other(status.message().to_owned()))?;
            Ok((!bytes.is_empty()).then_some((bytes, inbound)))
        });
        SnapshotData::Incoming(IncomingSnapshot::new(chunks.boxed()))
    }

    /// Receives the rest of a snapshot. A file is added to this node's snapshots.
    pub(crate) async fn receive(
        &self,
        header: &wire::SnapshotHeader,
        inbound: &mut Streaming<wire::SnapshotChunk>,
    ) -> Result<SnapshotData, Status> {
        let write_bytes = MESSAGES_PER_WRITE * self.message_bytes;
        let SnapshotStore::Files { snapshots, offload, .. } = &self.snapshots else {
            return receive_in_memory(header, inbound).await;
        };
        let mut current = self.partial.lock().await;
        let id = SnapshotId::from_header(header);
        let is_resumable = current.as_ref().is_some_and(|partial| partial.id == id);
        if !is_resumable || header.offset == 0 {
            if let Some(previous) = current.take() {
                previous.with_file(|file| file.take().map_or(Ok(()), PartialSnapshot::abandon))?;
            }
            self.budget.prepare_snapshot(Some(id.total_bytes)).await;
            let fits = snapshots.check_space(id.total_bytes);
            fits.map_err(|error| Status::resource_exhausted(error.to_string()))?;
            let file = snapshots.begin_receive(id.checksum);
            let file = file.map_err(|error| Status::internal(error.to_string()))?;
            *current = Some(PartialTransfer { id, file: Arc::new(SyncMutex::new(Some(file))) });
        }
        let partial = current.clone().expect("a partial file was just set");
        let mut received = header.offset;
        tracing::info!(total_bytes = id.total_bytes, offset = received, "receiving a snapshot");
        loop {
            let data = read_buffered(inbound, write_bytes).await?;
            if data.is_empty() {
                break;
            }
            let (partial, offset) = (partial.clone(), received);
            received += data.len() as u64;
            if received > id.total_bytes {
                return Err(Status::invalid_argument("more bytes than announced"));
            }
            let write = move || {
                partial.with_file(|file| {
                    file.as_mut().map_or(Ok(()), |file| file.write(offset, &data))
                })
            };
            offload.run(write).await??;
        }
        if received != id.total_bytes {
            return Err(Status::aborted("fewer bytes than announced"));
        }
        *current = None;
        let finish = move || {
            partial.with_file(|file| file.take().map(|file| file.finish(id.checksum)).transpose())
        };
        let file = offload.run(finish).await??;
        file.map(SnapshotData::File)
            .ok_or_else(|| Status::aborted("another transfer has finished the snapshot"))
    }
}

/// Reads chunks until at least `bytes_min` have arrived or the stream ends. Empty at the end.
async fn read_buffered(
    inbound: &mut (impl Stream<Item = Result<wire::SnapshotChunk, Status>> + Unpin),
    bytes_min: usize,
) -> Result<Vec<u8>, Status> {
    let timed_out = |_| Status::deadline_exceeded("the snapshot transfer has stalled");
    let mut bytes = Vec::new();
    while bytes.len() < bytes_min
        && let Some(chunk) =
            timeout(CHUNK_TIMEOUT, inbound.try_next()).await.map_err(timed_out)??
    {
        let Some(Part::Data(data)) = chunk.part else {
            return Err(Status::invalid_argument("unexpected second snapshot header"));
        };
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

async fn receive_in_memory(
    header: &wire::SnapshotHeader,
    inbound: &mut Streaming<wire::SnapshotChunk>,
) -> Result<SnapshotData, Status> {
    if header.total_bytes > IN_MEMORY_BYTES_MAX {
        return Err(Status::invalid_argument("the snapshot exceeds the size limit"));
    }
    let bytes = read_buffered(inbound, header.total_bytes as usize + 1).await?;
    if bytes.len() as u64 > header.total_bytes {
        return Err(Status::invalid_argument("more bytes than announced"));
    }
    if bytes.len() as u64 != header.total_bytes {
        return Err(Status::aborted("fewer bytes than announced"));
    }
    Ok(SnapshotData::Bytes(bytes.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn transfer_ends_when_the_sender_stalls() {
        let chunk = wire::SnapshotChunk { part: Some(Part::Data(vec![0].into())) };
        let mut inbound = stream::iter([Ok(chunk)]).chain(stream::pending());
        let result = timeout(2 * CHUNK_TIMEOUT, read_buffered(&mut inbound, 2)).await;
        assert_eq!(result.unwrap().unwrap_err().code(), tonic::Code::DeadlineExceeded);
    }
}
