//! Stores a group's snapshots: in files for a shard, and in the metadata store for the small
//! topology group.
//!
//! A snapshot may be larger than the free memory. It is therefore written and read in chunks, on
//! another thread if there is one, and passed around as an open file.

use std::any::Any;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quoris_proto::raft as wire;
use quoris_storage::{Meta, SnapshotError, SnapshotFile, SnapshotWriter, Snapshots};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::codec::{self, Malformed};
use crate::recovery::Recovery;
use crate::types::{GroupId, LogId, SnapshotMeta};
use crate::world::Offload;

/// The previous snapshot is kept as a fallback, in case the newest is corrupt and the log still
/// reaches back far enough.
const FILES_KEPT: usize = 2;

/// Size of one read when a snapshot is sent.
const CHUNK_BYTES: usize = 1 << 20;

/// Capacity of the writer thread's queue. It applies backpressure when the disk is slower than the
/// node.
const PIECES_WAITING: usize = 4;

/// A group's serialized state at one log position.
#[derive(Clone, Debug)]
pub enum Image {
    Bytes(Bytes),
    /// An open file, which stays readable after it is deleted.
    File(SnapshotFile),
}

impl Image {
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File(file) => file.file_bytes(),
        }
    }

    /// Distinguishes this snapshot from others at the same log position. Zero for one in memory.
    pub(crate) fn checksum(&self) -> io::Result<u64> {
        match self {
            Self::Bytes(_) => Ok(0),
            Self::File(file) => Ok(file.checksum()?),
        }
    }

    /// Feeds the state to `loader`. The inner error means that the snapshot is corrupt.
    fn read_into(
        &self,
        load: &mut dyn Load,
        recovery: &Recovery,
    ) -> io::Result<anyhow::Result<()>> {
        match self {
            Self::Bytes(bytes) => Ok(load.take(bytes)),
            Self::File(file) => {
                let take = |bytes: &[u8]| {
                    if !recovery.passed(bytes.len()) {
                        return Err("loading was canceled".to_owned());
                    }
                    load.take(bytes).map_err(|error| format!("{error:#}"))
                };
                match file.read_state(take) {
                    Ok(()) => Ok(Ok(())),
                    Err(damage @ SnapshotError::Corrupt { .. }) => Ok(Err(damage.into())),
                    Err(error) => Err(error.into()),
                }
            }
        }
    }

    /// Returns the raw bytes at `offset` for a transfer. Empty at the end.
    pub(crate) fn chunk(&self, offset: u64) -> io::Result<Bytes> {
        match self {
            Self::Bytes(bytes) => {
                let end = bytes.len().min(offset as usize + CHUNK_BYTES);
                Ok(bytes.slice(offset as usize..end))
            }
            Self::File(file) => Ok(file.chunk(offset, CHUNK_BYTES)?),
        }
    }
}

/// Decodes a snapshot incrementally. May run on any thread.
pub trait Load: Any + Send {
    /// Consumes the next bytes of the snapshot.
    ///
    /// # Errors
    /// Returns an error if the bytes are not a valid snapshot.
    fn take(&mut self, bytes: &[u8]) -> anyhow::Result<()>;
}

/// Verifies chunk by chunk, on the writer thread, that a snapshot would load. A snapshot that fails
/// is discarded, so the log is not purged.
pub trait Check: Send {
    /// Consumes the next chunk. A record that spans several chunks ends at a chunk boundary.
    ///
    /// # Errors
    /// Returns the error that loading the snapshot would give.
    fn take(&mut self, piece: &[u8], is_inside_record: bool) -> anyhow::Result<()>;

    /// Ends the verification after the last chunk.
    ///
    /// # Errors
    /// As for [`SnapshotVerifier::feed`].
    fn finish(self: Box<Self>) -> anyhow::Result<()>;
}

/// A loader for small states that buffers the whole snapshot in memory.
#[derive(Debug, Default)]
pub struct Whole(pub Vec<u8>);

impl Load for Whole {
    fn take(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Storage for a group's snapshots. Cheap to clone.
#[derive(Clone)]
pub(crate) enum ImageStore {
    Files { snapshots: Snapshots, group: GroupId, offload: Offload },
    Meta { meta: Arc<dyn Meta>, key: Vec<u8> },
}

impl ImageStore {
    pub(crate) fn in_files(snapshots: Snapshots, group: GroupId, offload: Offload) -> Self {
        Self::Files { snapshots, group, offload }
    }

    pub(crate) fn in_meta(meta: Arc<dyn Meta>, group: &GroupId) -> Self {
        Self::Meta { meta, key: format!("raft/{group}/snapshot").into_bytes() }
    }

    pub(crate) fn offload(&self) -> Offload {
        match self {
            Self::Files { offload, .. } => *offload,
            Self::Meta { .. } => Offload::Inline,
        }
    }

    /// Starts writing a snapshot.
    pub(crate) fn begin(
        &self,
        meta: &SnapshotMeta,
        check: Option<Box<dyn Check>>,
    ) -> io::Result<ImageWriter> {
        let Self::Files { snapshots, group, offload } = self else {
            return Ok(ImageWriter::Bytes(Vec::new()));
        };
        let last = meta.last_log_id.expect("a snapshot covers at least one entry");
        let meta = quoris_storage::SnapshotMeta {
            group: group.0.clone(),
            index: last.index,
            term: last.leader_id.term,
            membership: codec::stored_membership_to_bytes(&meta.last_membership).into(),
        };
        let writer = CheckedWriter { file: snapshots.begin(&meta)?, check };
        if *offload == Offload::Inline {
            let (writer, snapshots) = (Box::new(writer), snapshots.clone());
            return Ok(ImageWriter::Inline { writer, snapshots });
        }
        let (pieces, waiting) = mpsc::channel(PIECES_WAITING);
        let (offload, snapshots) = (*offload, snapshots.clone());
        let written = tokio::spawn(async move {
            offload.run(move || write_all(writer, &snapshots, waiting)).await?
        });
        Ok(ImageWriter::Thread { pieces, written })
    }

    /// Durably adds a written or received snapshot to the store.
    pub(crate) fn keep(&self, meta: &SnapshotMeta, image: &Image) -> io::Result<()> {
        match (self, image) {
            (Self::Meta { meta: store, key }, Image::Bytes(bytes)) => {
                Ok(store.put_durable(key, &encode(meta, bytes))?)
            }
            (Self::Files { snapshots, .. }, Image::File(file)) => Ok(snapshots.adopt(file)?),
            _ => Err(io::Error::other("snapshot does not match the group's storage kind")),
        }
    }

    /// Opens the newest snapshot without loading its state.
    pub(crate) fn newest(&self) -> io::Result<Option<(SnapshotMeta, Image)>> {
        match self {
            Self::Files { snapshots, .. } => {
                let Some(file) = snapshots.latest()? else { return Ok(None) };
                let found = file.meta();
                let meta = SnapshotMeta {
                    last_log_id: Some(LogId::new_term_index(found.term, found.index)),
                    last_membership: codec::stored_membership_from_bytes(&found.membership)?,
                };
                Ok(Some((meta, Image::File(file))))
            }
            Self::Meta { meta, key } => match meta.get(key)? {
                Some(value) => Ok(Some(decode(value.into())?)),
                None => Ok(None),
            },
        }
    }

    /// Returns the index of the snapshot that precedes this one.
    pub(crate) fn before(&self, image: &Image) -> io::Result<Option<u64>> {
        match (self, image) {
            (Self::Files { snapshots, .. }, Image::File(file)) => Ok(snapshots.before(file)?),
            _ => Ok(None),
        }
    }

    /// Lists the files that were quarantined as corrupt.
    pub(crate) fn refused(&self) -> io::Result<Vec<PathBuf>> {
        match self {
            Self::Files { snapshots, .. } => Ok(snapshots.refused()?),
            Self::Meta { .. } => Ok(Vec::new()),
        }
    }

    /// Quarantines a corrupt snapshot. Returns false if the store does not support that.
    pub(crate) fn refuse(&self, image: &Image) -> io::Result<bool> {
        match (self, image) {
            (Self::Files { snapshots, .. }, Image::File(file)) => {
                snapshots.refuse(file)?;
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Feeds a snapshot to `loader`, off the node thread if possible. The inner error means that
    /// the snapshot is corrupt.
    pub(crate) async fn read(
        &self,
        image: &Image,
        mut load: Box<dyn Load>,
        recovery: Recovery,
    ) -> io::Result<anyhow::Result<Box<dyn Load>>> {
        let image = image.clone();
        let read = move || {
            let read = image.read_into(&mut *load, &recovery)?;
            Ok(read.map(|()| load))
        };
        self.offload().run(read).await?
    }
}

/// Destination of a snapshot that is being written.
pub(crate) enum ImageWriter {
    Bytes(Vec<u8>),
    Inline { writer: Box<CheckedWriter>, snapshots: Snapshots },
    Thread { pieces: mpsc::Sender<Piece>, written: JoinHandle<io::Result<SnapshotFile>> },
}

pub(crate) enum Piece {
    Bytes { bytes: Vec<u8>, is_inside_record: bool },
    End,
}

impl ImageWriter {
    /// Drains `chunk` into the snapshot. Waits while the writer thread's queue is full.
    pub(crate) async fn write(
        &mut self,
        piece: &mut Vec<u8>,
        is_inside_record: bool,
    ) -> io::Result<()> {
        match self {
            Self::Bytes(bytes) => bytes.append(piece),
            Self::Inline { writer, .. } => {
                writer.write(piece, is_inside_record)?;
                piece.clear();
            }
            Self::Thread { pieces, written } => {
                let piece = Piece::Bytes { bytes: std::mem::take(piece), is_inside_record };
                if pieces.send(piece).await.is_err() {
                    // The thread ends early only on an error.
                    return Err(written.await?.err().unwrap_or_else(stopped));
                }
            }
        }
        Ok(())
    }

    /// Completes the snapshot. A file is durable on return.
    pub(crate) async fn finish(self) -> io::Result<Image> {
        match self {
            Self::Bytes(bytes) => Ok(Image::Bytes(bytes.into())),
            Self::Inline { writer, snapshots } => Ok(Image::File(finish(*writer, &snapshots)?)),
            Self::Thread { pieces, written } => {
                // If the thread has failed, its result carries the error.
                let _ = pieces.send(Piece::End).await;
                Ok(Image::File(written.await??))
            }
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the snapshot writer thread has stopped")
}

/// Writes chunks until `End`. Abandons the file if the channel closes first.
fn write_all(
    mut writer: CheckedWriter,
    snapshots: &Snapshots,
    mut waiting: mpsc::Receiver<Piece>,
) -> io::Result<SnapshotFile> {
    loop {
        match waiting.blocking_recv() {
            Some(Piece::Bytes { bytes, is_inside_record }) => {
                if let Err(error) = writer.write(&bytes, is_inside_record) {
                    // A failed write may have removed the file already.
                    let _ = writer.file.abandon();
                    return Err(error);
                }
            }
            Some(Piece::End) => break,
            None => {
                writer.file.abandon()?;
                return Err(stopped());
            }
        }
    }
    finish(writer, snapshots)
}

/// A snapshot file that is being written, and its verification.
pub(crate) struct CheckedWriter {
    file: SnapshotWriter,
    check: Option<Box<dyn Check>>,
}

impl CheckedWriter {
    fn write(&mut self, piece: &[u8], is_inside_record: bool) -> io::Result<()> {
        if let Some(check) = &mut self.check {
            check.take(piece, is_inside_record).map_err(|error| unloadable(&error))?;
        }
        Ok(self.file.write(piece)?)
    }
}

fn unloadable(error: &anyhow::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the snapshot would not load: {error:#}"))
}

fn finish(writer: CheckedWriter, snapshots: &Snapshots) -> io::Result<SnapshotFile> {
    if let Some(Err(error)) = writer.check.map(Check::finish) {
        writer.file.abandon()?;
        return Err(unloadable(&error));
    }
    let file = writer.file.finish()?;
    snapshots.prune(FILES_KEPT)?;
    Ok(file)
}

/// Encodes a snapshot for the metadata store: a length-delimited header followed by the state.
fn encode(meta: &SnapshotMeta, image: &Bytes) -> Vec<u8> {
    let header = wire::SnapshotHeader {
        last: meta.last_log_id.map(codec::log_id_to_wire),
        membership_at: meta.last_membership.log_id().map(codec::log_id_to_wire),
        membership: Some(codec::membership_to_wire(meta.last_membership.membership())),
        total_bytes: image.len() as u64,
        ..Default::default()
    };
    let mut value = header.encode_length_delimited_to_vec();
    value.extend_from_slice(image);
    value
}

fn decode(mut value: Bytes) -> Result<(SnapshotMeta, Image), Malformed> {
    let header = wire::SnapshotHeader::decode_length_delimited(&mut value)?;
    if header.total_bytes != value.len() as u64 {
        return Err(Malformed::Missing("part of the snapshot"));
    }
    let meta = SnapshotMeta {
        last_log_id: header.last.map(codec::log_id_from_wire),
        last_membership: codec::stored_membership_from_wire(
            header.membership_at,
            header.membership,
        )?,
    };
    Ok((meta, Image::Bytes(value)))
}
