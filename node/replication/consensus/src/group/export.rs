//! Exports snapshots to non-members: backups, and full resyncs of Redis replicas.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quoris_env::next_tick;
use quoris_storage::{Disk, SnapshotError, SnapshotFile, Snapshots};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::{GroupHandle, stopped_error};
use crate::snapshot::store::{SnapshotData, SnapshotSink, SnapshotStore};
use crate::snapshot::stream::Isolation;
use crate::types::error::GroupError;
use crate::types::{LogId, SnapshotMeta};

/// The directory of the temporary files.
pub(super) struct ExportDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Held while a file is written, because opening the directory clears it.
    lock: Arc<Mutex<()>>,
}

impl ExportDir {
    pub(super) fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> ExportDir {
        ExportDir { disk, path: data_dir.join("copies"), lock: Arc::default() }
    }

    /// Deletes the files that a crash has left in the directory, if it exists.
    pub(super) fn clear(&self) -> io::Result<()> {
        let Self { disk, path, .. } = self;
        if disk.exists(path)? {
            disk.list(path)?.iter().try_for_each(|name| disk.remove_file(&path.join(name)))?;
        }
        Ok(())
    }
}

/// Writes a temporary snapshot file, separate from the group's own snapshots.
pub struct ExportWriter {
    sink: SnapshotSink,
    /// The export directory.
    exports: Snapshots,
    _lock: OwnedMutexGuard<()>,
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
            _ => unreachable!("a shard's snapshots are files"),
        }
    }
}

impl GroupHandle {
    /// Waits until this node has applied every entry that was committed before the call. Does not
    /// complete without a leader that has a quorum.
    pub async fn apply_committed(&self) {
        let mut states = self.watch();
        while self.renew_lease().await.is_err() {
            let leader = self.leader();
            if leader.is_some_and(|leader| leader != self.0.me) {
                tokio::select! {
                    biased;
                    () = self.0.scope.run(self.0.catch_up.apply_read_index_of(leader)) => return,
                    _ = states.wait_for(|state| state.leader != leader) => {}
                }
            }
            next_tick(self.0.timing.heartbeat).await;
        }
    }

    /// Starts a temporary snapshot file for a shard. Waits until no other is being written.
    ///
    /// # Errors
    /// Returns the I/O error if the export directory cannot be cleared or the file cannot be
    /// created.
    pub async fn begin_export(&self) -> io::Result<ExportWriter> {
        let last_log_id = Some(LogId::new_term_index(0, 0));
        self.open_export(&SnapshotMeta { last_log_id, ..SnapshotMeta::default() }).await
    }

    /// Writes the applied state of a group whose log is in memory to an unlinked file.
    ///
    /// # Errors
    /// Returns an error if the log is not in memory, if the state is unavailable or replaced, or if
    /// the file cannot be written.
    pub async fn export_state(&self) -> io::Result<SnapshotFile> {
        let SnapshotStore::Streamed { source, .. } = &self.0.integrity.snapshots else {
            return Err(io::Error::other("the group stores its snapshots"));
        };
        let mut snapshot = source.begin(Isolation::Committed).await?;
        if snapshot.meta.last_log_id.is_none() {
            return Err(io::Error::other("no entry has been applied"));
        }
        let mut writer = self.open_export(&snapshot.meta).await?;
        while let Some(chunk) = snapshot.next_chunk().await? {
            writer.write(&mut chunk.into()).await?;
        }
        writer.finish().await
    }

    async fn open_export(&self, meta: &SnapshotMeta) -> io::Result<ExportWriter> {
        let ExportDir { disk, path, lock } = &self.0.export_dir;
        let lock = Arc::clone(lock).lock_owned().await;
        let (disk, path, group) = (Arc::clone(disk), path.clone(), self.0.group.0.clone());
        let open = move || {
            let exports = Snapshots::open(disk, &path, &group)?;
            exports.prune(0)?;
            Ok::<_, SnapshotError>(exports)
        };
        let exports = self.0.offload.run(open).await??;
        let store = SnapshotStore::in_files(exports.clone(), self.0.group.clone(), self.0.offload);
        Ok(ExportWriter { sink: store.begin_write(meta, None)?, exports, _lock: lock })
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
            _ => None,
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
