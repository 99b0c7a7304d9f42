//! Receives a snapshot file from a peer.

use std::path::PathBuf;
use std::sync::Arc;

use quoris_types::{CRC64, Crc64Digest};

use super::format::CHECKSUM_BYTES;
use super::writer::append_with_periodic_sync;
use super::{SnapshotError, SnapshotFile, Snapshots, io_error};
use crate::disk::{DiskFile, OpenMode};

/// A partially received snapshot file. After a broken connection, the sender resumes at
/// [`PartialSnapshot::received`].
pub struct PartialSnapshot {
    snapshots: Snapshots,
    path: PathBuf,
    file: Box<dyn DiskFile>,
    received: u64,
    /// Checksum of all but the last eight bytes received, which may be the stored checksum.
    digest: Crc64Digest,
    /// The last eight bytes received.
    tail: Vec<u8>,
}

impl Snapshots {
    /// Starts receiving a snapshot from a peer. A leftover file with the same `transfer_id` is
    /// discarded.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn begin_receive(&self, transfer_id: u64) -> Result<PartialSnapshot, SnapshotError> {
        let snapshots = self.clone();
        let path = snapshots.dir.join(format!("{transfer_id:016x}.partial"));
        let file = snapshots.disk.open(&path, OpenMode::Truncate);
        let file = file.map_err(io_error("create the file", &path))?;
        let (digest, tail) = (CRC64.digest(), Vec::new());
        Ok(PartialSnapshot { snapshots, path, file, received: 0, digest, tail })
    }
}

impl PartialSnapshot {
    /// Bytes received so far, which is the offset of the next chunk.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Writes a chunk of the file.
    ///
    /// # Errors
    /// [`SnapshotError::Gap`] if it is not the next chunk. [`SnapshotError::Io`], after which the
    /// transfer must restart at offset 0.
    pub fn write(&mut self, offset: u64, chunk: &[u8]) -> Result<(), SnapshotError> {
        if offset != self.received {
            let (path, expected) = (self.path.clone(), self.received);
            return Err(SnapshotError::Gap { path, offset, expected });
        }
        let fits = self.snapshots.check_space(chunk.len() as u64);
        fits.map_err(io_error("write the file", &self.path))?;
        // After a failed sync, the bytes written earlier cannot be trusted either.
        let written = append_with_periodic_sync(&*self.file, chunk, offset).inspect_err(|_| {
            (self.received, self.digest, self.tail) = (0, CRC64.digest(), Vec::new());
        });
        written.map_err(io_error("write the file", &self.path))?;
        self.received += chunk.len() as u64;
        self.update_checksum(chunk);
        Ok(())
    }

    fn update_checksum(&mut self, chunk: &[u8]) {
        let checksum_len = CHECKSUM_BYTES as usize;
        let (body, tail) = chunk.split_at(chunk.len().saturating_sub(checksum_len));
        if !body.is_empty() {
            self.digest.update(&self.tail);
            self.digest.update(body);
            self.tail.clear();
        }
        self.tail.extend_from_slice(tail);
        let excess = self.tail.len().saturating_sub(checksum_len);
        self.digest.update(&self.tail[..excess]);
        self.tail.drain(..excess);
    }

    /// Verifies the file against its stored checksum and the one that the sender announced, and
    /// durably installs it as a snapshot.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`], [`SnapshotError::WrongGroup`] or [`SnapshotError::Io`]. The
    /// transfer must then be restarted.
    pub fn finish(self, announced_checksum: u64) -> Result<SnapshotFile, SnapshotError> {
        let PartialSnapshot { snapshots, path, file, digest, tail, .. } = self;
        let stored = <[u8; 8]>::try_from(&tail[..]).map_or(0, u64::from_le_bytes);
        let detail = if digest.finalize() != stored {
            "its checksum does not match"
        } else if stored != announced_checksum {
            "it is not the file that the sender announced"
        } else {
            return snapshots.install(Arc::from(file), &path);
        };
        Err(SnapshotError::Corrupt { path, detail: detail.to_owned() })
    }

    /// Cancels the transfer and removes the file.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn abandon(self) -> Result<(), SnapshotError> {
        let removed = self.snapshots.disk.remove_file(&self.path);
        removed.map_err(io_error("remove the file", &self.path))
    }
}
