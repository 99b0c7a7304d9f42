//! Snapshots of a group whose log is in memory. They are never stored.
//!
//! A stored copy would double the memory of a node. To let openraft purge the log, the group only
//! reports the applied position as that of a snapshot. When a follower needs the state, the leader
//! serializes it into the connection, and the follower loads the chunks as they arrive.
//!
//! The streamed state is newer than the position that openraft has asked for. The leader continues
//! with the entries after that older position, and the follower ignores those that it already has.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use crate::types::SnapshotMeta;

const QUEUED_CHUNKS_MAX: usize = 2;

/// A transfer that makes no progress for this long is ended, because it blocks the next one.
pub(crate) const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// Which state a snapshot may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    Committed,
    /// It may include an entry that the leader has executed and cannot commit, which is the case
    /// while a quorum is waiting for this very snapshot. The receiver stays in recovery until a
    /// later entry is committed, and discards the state if that entry is overwritten.
    Appended,
}

pub(crate) struct SnapshotRequest {
    pub(crate) isolation: Isolation,
    reply: oneshot::Sender<OutgoingSnapshot>,
}

impl SnapshotRequest {
    /// Completes when the requester has gone, or after [`CHUNK_TIMEOUT`].
    pub(crate) async fn expired(&mut self) {
        let _ = tokio::time::timeout(CHUNK_TIMEOUT, self.reply.closed()).await;
    }

    /// Tells the requester that the snapshot described by `meta` has begun.
    pub(crate) fn accept(self, meta: SnapshotMeta) -> ChunkSender {
        let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);
        // Without a requester, the chunks are discarded.
        let _ = self.reply.send(OutgoingSnapshot { meta, chunks });
        ChunkSender(Some(sender))
    }
}

/// Requests snapshots from the state machine, which produces one at a time. Cheap to clone.
#[derive(Clone, Debug)]
pub struct SnapshotSource {
    requests: mpsc::UnboundedSender<SnapshotRequest>,
    /// Has one receiver per [`LogHold`].
    holds: watch::Sender<()>,
}

/// Delays purges while it exists, so that a follower can continue with the log after a snapshot.
pub(crate) type LogHold = watch::Receiver<()>;

impl SnapshotSource {
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<SnapshotRequest>) {
        let (requests, receiver) = mpsc::unbounded_channel();
        (Self { requests, holds: watch::Sender::new(()) }, receiver)
    }

    pub(crate) fn hold_log(&self) -> LogHold {
        self.holds.subscribe()
    }

    pub(crate) fn is_log_held(&self) -> bool {
        self.holds.receiver_count() > 0
    }

    /// Waits for the snapshots that were requested earlier, and begins one of the current state.
    ///
    /// # Errors
    /// Fails if the group stops, or if its state is replaced or stays unavailable.
    pub(crate) async fn begin(&self, isolation: Isolation) -> io::Result<OutgoingSnapshot> {
        let (reply, begun) = oneshot::channel();
        // A failure drops `reply`.
        let _ = self.requests.send(SnapshotRequest { isolation, reply });
        begun.await.map_err(|_| abandoned_error())
    }
}

fn abandoned_error() -> io::Error {
    io::Error::other("the snapshot was abandoned")
}

/// A snapshot that is being serialized.
pub(crate) struct OutgoingSnapshot {
    pub(crate) meta: SnapshotMeta,
    /// `None` marks the end of a complete snapshot.
    chunks: mpsc::Receiver<Option<Bytes>>,
}

impl OutgoingSnapshot {
    /// Returns the next chunk, or `None` after the last one.
    ///
    /// # Errors
    /// Fails if the snapshot is incomplete.
    pub(crate) async fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        self.chunks.recv().await.ok_or_else(abandoned_error)
    }
}

/// The producer's end of an [`OutgoingSnapshot`]. Once the consumer has gone or stalled it discards
/// the chunks, because the state machine's traversal must run to its end.
pub(crate) struct ChunkSender(Option<mpsc::Sender<Option<Bytes>>>);

impl ChunkSender {
    /// Sends a chunk, or `None` after the last one.
    pub(crate) async fn send(&mut self, chunk: Option<Bytes>) {
        if let Some(sender) = &self.0
            && sender.send_timeout(chunk, CHUNK_TIMEOUT).await.is_err()
        {
            self.0 = None;
        }
    }
}

/// The chunks of a snapshot that is being received. Clones share the stream.
#[derive(Clone)]
pub struct IncomingSnapshot(Arc<Mutex<BoxStream<'static, io::Result<Vec<u8>>>>>);

impl IncomingSnapshot {
    pub(crate) fn new(chunks: BoxStream<'static, io::Result<Vec<u8>>>) -> Self {
        Self(Arc::new(Mutex::new(chunks)))
    }

    /// Returns `None` at the end of the stream. Only the state machine can tell whether the snapshot
    /// is complete.
    pub(crate) async fn next_chunk(&self) -> io::Result<Option<Vec<u8>>> {
        self.0.lock().await.next().await.transpose()
    }
}

impl fmt::Debug for IncomingSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IncomingSnapshot")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn stalled_consumer_delays_the_producer_once_and_gets_an_incomplete_snapshot() {
        let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let mut sender = ChunkSender(Some(sender));
        let produce = async {
            for _ in 0..QUEUED_CHUNKS_MAX + 5 {
                sender.send(Some(Bytes::new())).await;
            }
            sender.send(None).await;
        };
        tokio::time::timeout(CHUNK_TIMEOUT * 3 / 2, produce).await.unwrap();
        let mut snapshot = OutgoingSnapshot { meta: SnapshotMeta::default(), chunks };
        for _ in 0..QUEUED_CHUNKS_MAX {
            assert!(snapshot.next_chunk().await.unwrap().is_some());
        }
        assert!(snapshot.next_chunk().await.is_err());
    }
}
