//! Converts snapshots from builds that did not use the RDB format.
//!
//! ```text
//! offset size
//!  0     8   "QUORSNP\n"
//!  8     4   format version, 1; little-endian, like all that follows
//! 12     4   length of all before the payload, H
//! 16     8   index of the last log entry in it
//! 24     8   term of that entry
//! 32     4   length of the group's name, then the name
//!  ..    4   length of the membership, then the membership
//! H      ..  an RDB file of its own: "REDIS0011", the state, CRC-64
//! then   8   length of the payload
//!        4   CRC32C of all bytes before this field
//! ```
//!
//! Such a file is rewritten in the current format when the directory is opened, and then removed.

use std::path::Path;

use super::format::decode_meta;
use super::{CHUNK_BYTES, SnapshotError, Snapshots, corrupt, io_error};
use crate::disk::{DiskFile, OpenMode};

const MAGIC: &[u8; 8] = b"QUORSNP\n";
const FIXED_BYTES: u64 = 16;
const TRAILER_BYTES: u64 = 12;
/// Bytes of the payload before and after the state.
const RDB_ENVELOPE_BYTES: (u64, u64) = (9, 8);

impl Snapshots {
    /// Converts one legacy snapshot file.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`], [`SnapshotError::Io`]; the file is left as it was.
    pub(super) fn convert_legacy(&self, name: &str) -> Result<(), SnapshotError> {
        let path = self.dir.join(name);
        let file = self.disk.open(&path, OpenMode::Read);
        let file = file.map_err(io_error("open the snapshot", &path))?;
        let (header, state) = read_header(&*file, &path)?;
        let meta = decode_meta(&header[FIXED_BYTES as usize - 4..]);
        let meta = meta.ok_or_else(|| corrupt(&path, "its header is invalid"))?;
        tracing::info!(file = %path.display(), "converting a legacy snapshot");
        let mut writer = self.begin(&meta)?;
        read(&*file, &path, state, |chunk| writer.write(chunk))?;
        writer.finish()?;
        self.remove(name)
    }
}

/// Verifies the file. Returns its header and the byte range of the state.
fn read_header(file: &dyn DiskFile, path: &Path) -> Result<(Vec<u8>, (u64, u64)), SnapshotError> {
    let reading = || io_error("read the snapshot", path);
    let len = file.len().map_err(reading())?;
    let mut fixed = [0; FIXED_BYTES as usize];
    if len < FIXED_BYTES + TRAILER_BYTES + RDB_ENVELOPE_BYTES.0 + RDB_ENVELOPE_BYTES.1 {
        return Err(corrupt(path, "it is too short"));
    }
    file.read_exact_at(&mut fixed, 0).map_err(reading())?;
    let header_len = u32::from_le_bytes(fixed[12..].try_into().expect("four bytes"));
    let header_len = u64::from(header_len);
    let state = (header_len + RDB_ENVELOPE_BYTES.0, len - TRAILER_BYTES - RDB_ENVELOPE_BYTES.1);
    if fixed[..8] != *MAGIC || header_len < FIXED_BYTES || state.0 > state.1 {
        return Err(corrupt(path, "it does not begin like a snapshot"));
    }
    let mut checksum = 0;
    read(file, path, (0, len - 4), |chunk| {
        checksum = crc32c::crc32c_append(checksum, chunk);
        Ok(())
    })?;
    let mut found = [0; 4];
    file.read_exact_at(&mut found, len - 4).map_err(reading())?;
    if checksum != u32::from_le_bytes(found) {
        return Err(corrupt(path, "its checksum does not match"));
    }
    let mut header = vec![0; header_len as usize];
    file.read_exact_at(&mut header, 0).map_err(reading())?;
    Ok((header, state))
}

fn read(
    file: &dyn DiskFile,
    path: &Path,
    (mut at, end): (u64, u64),
    mut consume: impl FnMut(&[u8]) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    let mut chunk = vec![0; CHUNK_BYTES];
    while at < end {
        let len = (end - at).min(CHUNK_BYTES as u64) as usize;
        let read = file.read_exact_at(&mut chunk[..len], at);
        read.map_err(io_error("read the snapshot", path))?;
        consume(&chunk[..len])?;
        at += len as u64;
    }
    Ok(())
}
