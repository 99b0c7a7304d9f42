//! Snapshots for others than the members of the group: backups, and copies for replicas of another kind.

use std::io;

use bytes::Bytes;
use quoris_storage::{SnapshotError, SnapshotFile, Snapshots};

use super::{GroupError, GroupHandle, stopped};
use crate::image::{Image, ImageStore, ImageWriter};
use crate::types::{LogId, SnapshotMeta};

/// A copy of the state on its way to the disk, beside the group's own snapshots.
pub struct CopyWriter {
    writer: ImageWriter,
    copies: Snapshots,
}

impl CopyWriter {
    /// Appends a piece, which is taken out of `piece`. Waits if the disk is behind.
    ///
    /// # Errors
    /// What the disk said.
    pub async fn write(&mut self, piece: &mut Vec<u8>) -> io::Result<()> {
        self.writer.write(piece, false).await
    }

    /// The whole copy. Its room is free again once nobody reads it any more.
    ///
    /// # Errors
    /// What the disk said.
    pub async fn finish(self) -> io::Result<SnapshotFile> {
        let image = self.writer.finish().await;
        self.copies.prune(0)?;
        match image? {
            Image::File(file) => Ok(file),
            Image::Bytes(_) => unreachable!("a shard's images are files"),
        }
    }
}

impl GroupHandle {
    /// Begins to write a copy of a shard's state that is no snapshot of the group's. One is written at a
    /// time.
    ///
    /// # Errors
    /// What the disk said.
    pub async fn begin_copy(&self) -> io::Result<CopyWriter> {
        let place = self.0.copies.clone().expect("a shard's log has a directory");
        let group = self.0.group.0.clone();
        let open = move || {
            let copies = Snapshots::open(place.0, &place.1, &group)?;
            copies.prune(0)?;
            Ok::<_, SnapshotError>(copies)
        };
        let copies = self.0.offload.run(open).await??;
        let store = ImageStore::in_files(copies.clone(), self.0.group.clone(), self.0.offload);
        let last_log_id = Some(LogId::new_term_index(0, 0));
        let writer = store.begin(&SnapshotMeta { last_log_id, ..SnapshotMeta::default() }, None)?;
        Ok(CopyWriter { writer, copies })
    }

    /// The newest snapshot of a shard, if there is one. It stays readable when a newer one has taken
    /// its place.
    ///
    /// # Errors
    /// [`GroupError::Stopped`].
    pub async fn newest_snapshot(&self) -> Result<Option<SnapshotFile>, GroupError> {
        let newest = self.0.scope.run(self.0.raft.get_snapshot()).await.map_err(stopped)?;
        Ok(newest.and_then(|newest| match newest.snapshot {
            Image::File(file) => Some(file),
            Image::Bytes(_) => None,
        }))
    }

    /// Up to `len` bytes of a snapshot from `offset` on, read beside the node thread; none at its end.
    ///
    /// # Errors
    /// What the disk said.
    pub async fn read_snapshot(
        &self,
        snapshot: SnapshotFile,
        offset: u64,
        len: usize,
    ) -> io::Result<Bytes> {
        Ok(self.0.offload.run(move || snapshot.chunk(offset, len)).await??)
    }
}
