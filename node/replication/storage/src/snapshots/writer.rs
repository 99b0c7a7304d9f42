//! Writes a snapshot file incrementally.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoris_types::{CRC64, Crc64Digest};

use super::format::{self};
use super::{SnapshotError, SnapshotFile, SnapshotMeta, Snapshots, io_error};
use crate::disk::{DiskFile, OpenMode};

/// The file is synced each time it has grown by this much. A single sync at the end would stall
/// other writers on the disk for a time proportional to the file size.
const SYNC_INTERVAL_BYTES: u64 = 32 << 20;

/// Writes a snapshot in chunks. If it is dropped before [`SnapshotWriter::finish`], the next start
/// removes the temporary file. After an error the file is removed immediately, because the disk may
/// be full and the log needs the space.
pub struct SnapshotWriter {
    snapshots: Snapshots,
    path: PathBuf,
    file: Box<dyn DiskFile>,
    len: u64,
    digest: Crc64Digest,
}

impl Snapshots {
    /// Starts writing a snapshot. A leftover file for the same position is replaced.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    ///
    /// # Panics
    /// Panics if `meta` names a different group.
    pub fn begin_write(&self, meta: &SnapshotMeta) -> Result<SnapshotWriter, SnapshotError> {
        assert_eq!(meta.group, self.group, "the snapshot must belong to this group");
        let snapshots = self.clone();
        let path = snapshots.dir.join(super::file_name(meta)).with_extension("tmp");
        let file = snapshots.disk.open(&path, OpenMode::Truncate);
        let file = file.map_err(io_error("create the snapshot", &path))?;
        let mut writer = SnapshotWriter { snapshots, path, file, len: 0, digest: CRC64.digest() };
        writer.write(&format::encode_header(meta))?;
        Ok(writer)
    }
}

impl SnapshotWriter {
    /// Appends a chunk of the state.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let fits = self.snapshots.check_space(bytes.len() as u64);
        if let Err(error) =
            fits.and_then(|()| append_with_periodic_sync(&*self.file, bytes, self.len))
        {
            discard(&self.snapshots, &self.path);
            return Err(io_error("write the snapshot", &self.path)(error));
        }
        self.digest.update(bytes);
        self.len += bytes.len() as u64;
        Ok(())
    }

    /// Appends the checksum and durably installs the file as a snapshot.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]; nothing with a final name is left then.
    pub fn finish(self) -> Result<SnapshotFile, SnapshotError> {
        let SnapshotWriter { snapshots, path, file, len, digest } = self;
        let written = file.write_all_at(&digest.finalize().to_le_bytes(), len);
        let written = written.map_err(io_error("write the snapshot", &path));
        let installed = written.and_then(|()| snapshots.install(Arc::from(file), &path));
        installed.inspect_err(|_| discard(&snapshots, &path))
    }

    /// Cancels the snapshot and removes the file.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn abandon(self) -> Result<(), SnapshotError> {
        let removed = self.snapshots.disk.remove_file(&self.path);
        removed.map_err(io_error("remove the file", &self.path))
    }
}

/// Appends to a file of `len` bytes, with a sync every [`SYNC_INTERVAL_BYTES`].
pub(super) fn append_with_periodic_sync(
    file: &dyn DiskFile,
    bytes: &[u8],
    len: u64,
) -> io::Result<()> {
    file.write_all_at(bytes, len)?;
    let is_due = (len + bytes.len() as u64) / SYNC_INTERVAL_BYTES > len / SYNC_INTERVAL_BYTES;
    if is_due { file.sync_data() } else { Ok(()) }
}

/// Removes a failed snapshot. If that fails too, the next start removes it.
fn discard(snapshots: &Snapshots, path: &Path) {
    let _ = snapshots.disk.remove_file(path);
}
