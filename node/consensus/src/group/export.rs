//! Exports snapshots to non-members: backups, and full resyncs of Redis replicas.

use std::io;

use bytes::Bytes;
use quoris_storage::{SnapshotError, SnapshotFile, Snapshots};

use super::{GroupHandle, stopped_error};
use crate::error::GroupError;
use crate::snapshot_store::{SnapshotData, SnapshotSink, SnapshotStore};
use crate::types::{LogId, SnapshotMeta};

/// Writes a temporary snapshot file, separate from the group's own snapshots.
pub struct ExportWriter {
    sink: SnapshotSink,
    /// The export directory.
    exports: Snapshots,
}

impl ExportWriter {
    /// Drains `chunk` into the file. Waits while the disk is lagging.
    ///
    /// # Errors
    /// Returns the I/O error if a write fails.
    pub async fn write(&mut self, chunk: &mut Vec<u8>) -> io::Result<()> {
        self.sink.write(chunk, false).await
    }

    /// Completes the file and unlinks it. Its space is freed when the last handle is dropped.
    ///
    /// # Errors
    /// Returns the I/O error if the file cannot be completed or unlinked.
    pub async fn finish(self) -> io::Result<SnapshotFile> {
        let data = self.sink.finish().await;
        self.exports.prune(0)?;
        match data? {
            SnapshotData::File(file) => Ok(file),
            SnapshotData::Bytes(_) => unreachable!("a shard's snapshots are files"),
        }
    }
}

impl GroupHandle {
    /// Starts a temporary snapshot file for a shard. Only one may be written at a time.
    ///
    /// # Errors
    /// Returns the I/O error if the export directory cannot be cleared or the file cannot be
    /// created.
    pub async fn begin_export(&self) -> io::Result<ExportWriter> {
        let disk_and_dir = self.0.export_dir.clone().expect("a shard's log has a directory");
        let group = self.0.group.0.clone();
        let open = move || {
            let exports = Snapshots::open(disk_and_dir.0, &disk_and_dir.1, &group)?;
            exports.prune(0)?;
            Ok::<_, SnapshotError>(exports)
        };
        let exports = self.0.offload.run(open).await??;
        let store = SnapshotStore::in_files(exports.clone(), self.0.group.clone(), self.0.offload);
        let last_log_id = Some(LogId::new_term_index(0, 0));
        let sink =
            store.begin_write(&SnapshotMeta { last_log_id, ..SnapshotMeta::default() }, None)?;
        Ok(ExportWriter { sink, exports })
    }

    /// Returns the shard's newest snapshot, if any. It stays readable after a newer one replaces
    /// it.
    ///
    /// # Errors
    /// [`GroupError::Stopped`].
    pub async fn newest_snapshot(&self) -> Result<Option<SnapshotFile>, GroupError> {
        let newest = self.0.scope.run(self.0.raft.get_snapshot()).await.map_err(stopped_error)?;
        Ok(newest.and_then(|newest| match newest.snapshot {
            SnapshotData::File(file) => Some(file),
            SnapshotData::Bytes(_) => None,
        }))
    }

    /// Reads up to `len` bytes of a snapshot at `offset`, off the node thread. Empty at the end of
    /// the file.
    ///
    /// # Errors
    /// Returns the I/O error if the read fails.
    pub async fn read_snapshot(
        &self,
        snapshot: SnapshotFile,
        offset: u64,
        len: usize,
    ) -> io::Result<Bytes> {
        Ok(self.0.offload.run(move || snapshot.read_chunk(offset, len)).await??)
    }
}
