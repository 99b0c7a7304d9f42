//! Where a group's snapshots lie, and how one is written and read: a shard's in
//! files, the topology's, which is small, in the metadata store.
//!
//! A state may be bigger than what is left of the memory. So it is written and
//! read in pieces, by another thread where there are threads, and handed around
//! as an open file.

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

/// The newest snapshot and the one before, in case the newest turns out to be
/// damaged while the log still reaches back that far.
const FILES_KEPT: usize = 2;

/// Read at once.
const CHUNK_BYTES: usize = 1 << 20;

/// Pieces that wait for the thread that writes them. More would be memory for
/// nothing: if the disk is slower than the node, the node has to wait.
const PIECES_WAITING: usize = 4;

/// A group's state at one position of its log.
#[derive(Clone, Debug)]
pub enum Image {
    /// In memory.
    Bytes(Bytes),
    /// In a file, which stays readable even if it is removed.
    File(SnapshotFile),
}

impl Image {
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File(file) => file.file_bytes(),
        }
    }

    /// Tells this image from others of the same position.
    pub(crate) fn checksum(&self) -> io::Result<u64> {
        match self {
            Self::Bytes(_) => Ok(0),
            Self::File(file) => Ok(file.checksum()?),
        }
    }

    /// Hands the state to `load`. The inner error is that it is damaged.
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
                        return Err("nobody waits for it any more".to_owned());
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

    /// The next bytes from `offset` on, as they are sent; none at the end.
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

/// Takes in an image, on whatever thread.
pub trait Load: Any + Send {
    /// The next bytes.
    ///
    /// # Errors
    /// That they are not those of an image.
    fn take(&mut self, bytes: &[u8]) -> anyhow::Result<()>;
}

/// Verifies that an image would load, piece by piece, on the thread that writes it. An image that fails
/// is discarded, so the log is not purged behind it.
pub trait Check: Send {
    /// The next piece. A record that spans pieces ends with a piece.
    ///
    /// # Errors
    /// The error that loading the image would give.
    fn take(&mut self, piece: &[u8], is_inside_record: bool) -> anyhow::Result<()>;

    /// There are no more pieces.
    ///
    /// # Errors
    /// As [`Check::take`].
    fn finish(self: Box<Self>) -> anyhow::Result<()>;
}

/// For states that are small: the whole image in memory.
#[derive(Debug, Default)]
pub struct Whole(pub Vec<u8>);

impl Load for Whole {
    fn take(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Keeps a group's snapshots. Cheap to clone.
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

    /// Begins to write an image.
    pub(crate) fn begin(
        &self,
        meta: &SnapshotMeta,
        check: Option<Box<dyn Check>>,
    ) -> io::Result<ImageWriter> {
        let Self::Files { snapshots, group, offload } = self else {
            return Ok(ImageWriter::Bytes(Vec::new()));
        };
        let last = meta.last_log_id.expect("there is nothing to save before the first entry");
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

    /// Keeps an image that was written or received; durable on return.
    pub(crate) fn keep(&self, meta: &SnapshotMeta, image: &Image) -> io::Result<()> {
        match (self, image) {
            (Self::Meta { meta: store, key }, Image::Bytes(bytes)) => {
                Ok(store.put_durable(key, &encode(meta, bytes))?)
            }
            (Self::Files { snapshots, .. }, Image::File(file)) => Ok(snapshots.adopt(file)?),
            _ => Err(io::Error::other("an image of another kind of group")),
        }
    }

    /// The newest image, unread.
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

    /// Which index the image before this one stands at.
    pub(crate) fn before(&self, image: &Image) -> io::Result<Option<u64>> {
        match (self, image) {
            (Self::Files { snapshots, .. }, Image::File(file)) => Ok(snapshots.before(file)?),
            _ => Ok(None),
        }
    }

    /// Images that were put away, for a person to find.
    pub(crate) fn refused(&self) -> io::Result<Vec<PathBuf>> {
        match self {
            Self::Files { snapshots, .. } => Ok(snapshots.refused()?),
            Self::Meta { .. } => Ok(Vec::new()),
        }
    }

    /// Puts an image away that turned out to be damaged; false if it cannot be.
    pub(crate) fn refuse(&self, image: &Image) -> io::Result<bool> {
        match (self, image) {
            (Self::Files { snapshots, .. }, Image::File(file)) => {
                snapshots.refuse(file)?;
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Has `load` take in an image, beside the node thread if there are others.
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

/// An image on its way into the store.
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
    /// Appends a piece, which is taken out of `piece`. Waits if the disk is behind.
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
                    // The thread has ended early, which it does only if it has failed.
                    return Err(written.await?.err().unwrap_or_else(stopped));
                }
            }
        }
        Ok(())
    }

    /// The whole image, durable if it is a file.
    pub(crate) async fn finish(self) -> io::Result<Image> {
        match self {
            Self::Bytes(bytes) => Ok(Image::Bytes(bytes.into())),
            Self::Inline { writer, snapshots } => Ok(Image::File(finish(*writer, &snapshots)?)),
            Self::Thread { pieces, written } => {
                // If it has failed, its result says why.
                let _ = pieces.send(Piece::End).await;
                Ok(Image::File(written.await??))
            }
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the thread that writes snapshots has stopped")
}

/// Writes what comes until the end is announced. If it never is, the image is wanted no more.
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

/// A snapshot in the metadata store: its header, preceded by its length, and
/// then the image.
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
