//! Stores a group's snapshots: in files for a shard, and in the metadata store for the small
//! topology group. A shard whose log is in memory stores none; see [`crate::snapshot::stream`].
//!
//! A snapshot may be larger than the free memory. It is therefore written and read in chunks, on
//! another thread if there is one, and passed around as an open file.

use std::any::Any;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quoris_env::Offload;
use quoris_proto::raft as wire;
use quoris_storage::{Meta, SnapshotError, SnapshotFile, SnapshotWriter, Snapshots};
use quoris_types::{GroupId, LogIndex, Term};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::snapshot::load_progress::LoadProgress;
use crate::snapshot::stream::{ChunkSender, IncomingSnapshot, LogHold, SnapshotSource};
use crate::types::codec::{self, MalformedMessage};
use crate::types::{LogId, SnapshotMeta};

/// The previous snapshot is kept as a fallback, in case the newest is corrupt and the log still
/// reaches back far enough.
pub(crate) const RETAINED_FILES: usize = 2;

/// Size of one read when a snapshot is sent to a follower.
const CHUNK_BYTES: usize = 1 << 20;

/// Capacity of the writer thread's queue. It applies backpressure when the disk is slower than the
/// node.
const QUEUED_CHUNKS_MAX: usize = 4;

/// A chunk with a long key name or element can exceed this size. It is written before the next is
/// produced, because the memory reserve of a full node does not hold a queue of them.
const QUEUED_CHUNK_BYTES_MAX: usize = 4 << 20;

/// A group's serialized state at one log position.
#[derive(Clone, Debug)]
pub enum SnapshotData {
    Bytes(Bytes),
    /// An open file, which stays readable after it is deleted.
    File(SnapshotFile),
    /// The state is serialized when it is sent.
    OnDemand(SnapshotSource, #[expect(dead_code, reason = "held until it is dropped")] LogHold),
    /// The state is loaded while it is received.
    Incoming(IncomingSnapshot),
}

impl SnapshotData {
    /// The size in bytes, or 0 if it is not known in advance.
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File(file) => file.file_bytes(),
            Self::OnDemand(..) | Self::Incoming(_) => 0,
        }
    }

    /// Distinguishes this snapshot from others at the same log position. Zero for one in memory.
    pub(crate) fn checksum(&self) -> io::Result<u64> {
        match self {
            Self::File(file) => Ok(file.checksum()?),
            _ => Ok(0),
        }
    }

    /// Feeds the state to `loader`. The inner error means that the snapshot is corrupt.
    fn read_into(
        &self,
        loader: &mut dyn SnapshotLoader,
        progress: &LoadProgress,
    ) -> io::Result<anyhow::Result<()>> {
        match self {
            Self::Bytes(bytes) => Ok(loader.feed(bytes)),
            Self::File(file) => {
                let feed = |bytes: &[u8]| {
                    anyhow::ensure!(progress.advance(bytes.len()), "loading was canceled");
                    loader.feed(bytes)
                };
                match file.read_state(feed) {
                    Ok(()) => Ok(Ok(())),
                    Err(corruption @ SnapshotError::Corrupt { .. }) => Ok(Err(corruption.into())),
                    Err(error) => Err(error.into()),
                }
            }
            Self::OnDemand(..) | Self::Incoming(_) => Err(not_stored_error()),
        }
    }

    /// Returns the raw bytes at `offset` for a transfer. Empty at the end.
    pub(crate) fn read_chunk(&self, offset: u64) -> io::Result<Bytes> {
        match self {
            Self::Bytes(bytes) => {
                let start = bytes.len().min(offset as usize);
                Ok(bytes.slice(start..bytes.len().min(start + CHUNK_BYTES)))
            }
            Self::File(file) => Ok(file.read_chunk(offset, CHUNK_BYTES)?),
            Self::OnDemand(..) | Self::Incoming(_) => Err(not_stored_error()),
        }
    }
}

fn not_stored_error() -> io::Error {
    io::Error::other("the snapshot is not stored")
}

/// Decodes a snapshot incrementally. May run on any thread.
pub trait SnapshotLoader: Any + Send {
    /// Consumes the next bytes of the snapshot.
    ///
    /// # Errors
    /// Returns an error if the bytes are not a valid snapshot.
    fn feed(&mut self, bytes: &[u8]) -> anyhow::Result<()>;

    /// Tells a failure of the node from a damaged snapshot, which would be set aside. The caller
    /// passes the size of all that it has to load.
    ///
    /// # Errors
    /// Returns why [`SnapshotLoader::feed`] has failed, unless its input was the cause.
    fn check(&self, _total_bytes: u64) -> io::Result<()> {
        Ok(())
    }
}

/// Verifies chunk by chunk, on the writer thread, that a snapshot would load. A snapshot that fails
/// is discarded, so the log is not purged.
pub trait SnapshotVerifier: Send {
    /// Consumes the next chunk. `is_inside_record` says that it ends in the middle of a serialized
    /// item. An item that spans several chunks ends at a chunk boundary.
    ///
    /// # Errors
    /// Returns the error that loading the snapshot would give.
    fn feed(&mut self, chunk: &[u8], is_inside_record: bool) -> anyhow::Result<()>;

    /// Ends the verification after the last chunk.
    ///
    /// # Errors
    /// As for [`SnapshotVerifier::feed`].
    fn finish(self: Box<Self>) -> anyhow::Result<()>;
}

/// A loader for small states that buffers the whole snapshot in memory.
#[derive(Debug, Default)]
pub struct BufferLoader(pub Vec<u8>);

impl SnapshotLoader for BufferLoader {
    fn feed(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Storage for a group's snapshots. Cheap to clone.
#[derive(Clone)]
pub(crate) enum SnapshotStore {
    /// A directory of snapshot files, for a shard.
    Files { snapshots: Snapshots, group: GroupId, offload: Offload },
    /// A single value in the metadata store, for the topology group.
    Meta { meta: Arc<Meta>, key: Vec<u8> },
    /// Nothing is stored.
    Streamed { source: SnapshotSource, offload: Offload },
}

impl SnapshotStore {
    pub(crate) fn in_files(snapshots: Snapshots, group: GroupId, offload: Offload) -> Self {
        Self::Files { snapshots, group, offload }
    }

    pub(crate) fn in_meta(meta: Arc<Meta>, group: &GroupId) -> Self {
        Self::Meta { meta, key: format!("raft/{group}/snapshot").into_bytes() }
    }

    pub(crate) fn offload(&self) -> Offload {
        match self {
            Self::Files { offload, .. } | Self::Streamed { offload, .. } => *offload,
            Self::Meta { .. } => Offload::Inline,
        }
    }

    /// Starts writing a snapshot.
    pub(crate) fn begin_write(
        &self,
        meta: &SnapshotMeta,
        verifier: Option<Box<dyn SnapshotVerifier>>,
    ) -> io::Result<SnapshotSink> {
        let Self::Files { snapshots, group, offload } = self else {
            return Ok(SnapshotSink::Bytes(Vec::new()));
        };
        let last = meta.last_log_id.expect("a snapshot covers at least one entry");
        let meta = quoris_storage::SnapshotMeta {
            group: group.0.clone(),
            index: LogIndex(last.index),
            term: Term(last.leader_id.term),
            membership: codec::stored_membership_to_bytes(&meta.last_membership).into(),
        };
        let (file, offload) = (snapshots.begin_write(&meta)?, *offload);
        let writer = VerifyingWriter { file, verifier, snapshots: snapshots.clone() };
        if offload == Offload::Inline {
            return Ok(SnapshotSink::Inline(Box::new(writer)));
        }
        let (chunks, queue) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let writer_task =
            quoris_env::spawn(async move { offload.run(move || write_all(writer, queue)).await? });
        Ok(SnapshotSink::Thread { chunks, writer_task })
    }

    /// Durably adds a written or received snapshot to the store.
    pub(crate) fn persist(&self, meta: &SnapshotMeta, snapshot: &SnapshotData) -> io::Result<()> {
        match (self, snapshot) {
            (Self::Meta { meta: store, key }, SnapshotData::Bytes(bytes)) => {
                Ok(store.put_durable(key, &encode_for_meta_store(meta, bytes))?)
            }
            (Self::Files { snapshots, .. }, SnapshotData::File(file)) => {
                Ok(snapshots.import(file)?)
            }
            (Self::Streamed { .. }, SnapshotData::Incoming(_)) => Ok(()),
            _ => Err(io::Error::other("snapshot does not match the group's storage kind")),
        }
    }

    /// Opens the newest snapshot without loading its state.
    pub(crate) fn newest(&self) -> io::Result<Option<(SnapshotMeta, SnapshotData)>> {
        match self {
            Self::Files { snapshots, .. } => {
                let Some(file) = snapshots.latest()? else { return Ok(None) };
                let file_meta = file.meta();
                let meta = SnapshotMeta {
                    last_log_id: Some(LogId::new_term_index(file_meta.term.0, file_meta.index.0)),
                    last_membership: codec::stored_membership_from_bytes(&file_meta.membership)?,
                };
                Ok(Some((meta, SnapshotData::File(file))))
            }
            Self::Meta { meta, key } => match meta.get(key) {
                Some(value) => Ok(Some(decode_from_meta_store(value.into())?)),
                None => Ok(None),
            },
            Self::Streamed { .. } => Ok(None),
        }
    }

    pub(crate) fn files(&self) -> Option<&Snapshots> {
        if let Self::Files { snapshots, .. } = self { Some(snapshots) } else { None }
    }

    /// Feeds a snapshot to `loader`, off the node thread if possible. The inner error means that
    /// the snapshot is corrupt.
    pub(crate) async fn load(
        &self,
        snapshot: &SnapshotData,
        mut loader: Box<dyn SnapshotLoader>,
        progress: LoadProgress,
    ) -> io::Result<anyhow::Result<Box<dyn SnapshotLoader>>> {
        if let SnapshotData::Incoming(incoming) = snapshot {
            while let Some(chunk) = incoming.next_chunk().await? {
                let feed = move || loader.feed(&chunk).map(|()| loader);
                match self.offload().run(feed).await? {
                    Ok(returned) => loader = returned,
                    Err(corruption) => return Ok(Err(corruption)),
                }
            }
            return Ok(Ok(loader));
        }
        let snapshot = snapshot.clone();
        let read = move || {
            let result = snapshot.read_into(&mut *loader, &progress)?;
            loader.check(progress.total_bytes().max(snapshot.len()))?;
            Ok(result.map(|()| loader))
        };
        self.offload().run(read).await?
    }
}

/// Destination of a snapshot that is being written.
pub(crate) enum SnapshotSink {
    /// A buffer, for the metadata store.
    Bytes(Vec<u8>),
    /// A file that is written on the calling thread.
    Inline(Box<VerifyingWriter>),
    /// A file that is written by another thread.
    Thread {
        chunks: mpsc::Sender<WriterMessage>,
        writer_task: JoinHandle<io::Result<SnapshotFile>>,
    },
    /// A follower or an export that has requested the snapshot.
    Stream(ChunkSender),
}

pub(crate) enum WriterMessage {
    /// `written` is dropped after `bytes`.
    Bytes {
        bytes: Vec<u8>,
        is_inside_record: bool,
        written: oneshot::Sender<()>,
    },
    End,
}

impl SnapshotSink {
    /// Drains `chunk` into the snapshot. Waits while the writer thread's queue is full.
    pub(crate) async fn write(
        &mut self,
        chunk: &mut Vec<u8>,
        is_inside_record: bool,
    ) -> io::Result<()> {
        match self {
            Self::Bytes(bytes) => bytes.append(chunk),
            Self::Stream(sender) => sender.send(Some(std::mem::take(chunk).into())).await,
            Self::Inline(writer) => {
                writer.write(chunk, is_inside_record)?;
                chunk.clear();
            }
            Self::Thread { chunks, writer_task } => {
                let (bytes, (written, is_written)) = (std::mem::take(chunk), oneshot::channel());
                let is_large = bytes.capacity() > QUEUED_CHUNK_BYTES_MAX;
                let chunk = WriterMessage::Bytes { bytes, is_inside_record, written };
                if chunks.send(chunk).await.is_err() {
                    // The thread ends early only on an error.
                    return Err(writer_task.await?.err().unwrap_or_else(writer_stopped_error));
                }
                if is_large {
                    let _ = is_written.await;
                }
            }
        }
        Ok(())
    }

    /// Completes the snapshot. A file is durable on return. A stream leaves no data.
    pub(crate) async fn finish(self) -> io::Result<SnapshotData> {
        match self {
            Self::Bytes(bytes) => Ok(SnapshotData::Bytes(bytes.into())),
            Self::Stream(mut sender) => {
                sender.send(None).await;
                Ok(SnapshotData::Bytes(Bytes::new()))
            }
            Self::Inline(writer) => Ok(SnapshotData::File(finish_and_prune(*writer)?)),
            Self::Thread { chunks, writer_task } => {
                // If the thread has failed, its result carries the error.
                let _ = chunks.send(WriterMessage::End).await;
                Ok(SnapshotData::File(writer_task.await??))
            }
        }
    }
}

fn writer_stopped_error() -> io::Error {
    io::Error::other("the snapshot writer thread has stopped")
}

/// Writes chunks until `End`. Abandons the file if the channel closes first.
fn write_all(
    mut writer: VerifyingWriter,
    mut queue: mpsc::Receiver<WriterMessage>,
) -> io::Result<SnapshotFile> {
    loop {
        match queue.blocking_recv() {
            Some(WriterMessage::Bytes { bytes, is_inside_record, written }) => {
                if let Err(error) = writer.write(&bytes, is_inside_record) {
                    // A failed write may have removed the file already.
                    let _ = writer.file.abandon();
                    return Err(error);
                }
                drop((bytes, written));
            }
            Some(WriterMessage::End) => break,
            None => {
                writer.file.abandon()?;
                return Err(writer_stopped_error());
            }
        }
    }
    finish_and_prune(writer)
}

/// A snapshot file that is being written, and its verification.
pub(crate) struct VerifyingWriter {
    file: SnapshotWriter,
    snapshots: Snapshots,
    verifier: Option<Box<dyn SnapshotVerifier>>,
}

impl VerifyingWriter {
    fn write(&mut self, chunk: &[u8], is_inside_record: bool) -> io::Result<()> {
        if let Some(verifier) = &mut self.verifier {
            verifier.feed(chunk, is_inside_record).map_err(|error| verification_error(&error))?;
        }
        Ok(self.file.write(chunk)?)
    }
}

fn verification_error(error: &anyhow::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the snapshot would not load: {error:#}"))
}

/// Completes the verification and the file, then deletes old snapshots.
fn finish_and_prune(writer: VerifyingWriter) -> io::Result<SnapshotFile> {
    if let Some(Err(error)) = writer.verifier.map(SnapshotVerifier::finish) {
        writer.file.abandon()?;
        return Err(verification_error(&error));
    }
    let file = writer.file.finish()?;
    writer.snapshots.prune(RETAINED_FILES)?;
    Ok(file)
}

/// Encodes a snapshot for the metadata store: a length-delimited header followed by the state.
fn encode_for_meta_store(meta: &SnapshotMeta, snapshot: &Bytes) -> Vec<u8> {
    let mut header = codec::snapshot_header(meta.last_log_id, &meta.last_membership);
    header.total_bytes = snapshot.len() as u64;
    let mut value = header.encode_length_delimited_to_vec();
    value.extend_from_slice(snapshot);
    value
}

fn decode_from_meta_store(
    mut value: Bytes,
) -> Result<(SnapshotMeta, SnapshotData), MalformedMessage> {
    let header = wire::SnapshotHeader::decode_length_delimited(&mut value)?;
    if header.total_bytes != value.len() as u64 {
        return Err(MalformedMessage::Missing("part of the snapshot"));
    }
    Ok((codec::snapshot_meta(&header)?, SnapshotData::Bytes(value)))
}
