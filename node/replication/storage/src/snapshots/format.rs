//! Encodes and decodes the snapshot header. The parent module documents the layout.

use std::path::Path;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use quoris_types::{LogIndex, Term};

use super::{SnapshotError, SnapshotFile, SnapshotMeta, corrupt, io_error};
use crate::disk::DiskFile;

/// The checksum at the end.
pub(super) const CHECKSUM_BYTES: u64 = 8;

/// The RDB magic and the start of the `quoris-snapshot` auxiliary field, up to the length of its
/// value.
const HEADER_PREFIX: &[u8; 27] = b"REDIS0010\xfa\x0fquoris-snapshot\x80";
const VERSION: u32 = 1;
/// The format version, index and term.
const FIXED_BYTES: usize = 20;

/// Upper bound of the auxiliary field. A larger length indicates corruption.
const FIELD_BYTES_MAX: usize = 16 * 1024 * 1024;

pub(super) fn encode_header(meta: &SnapshotMeta) -> Vec<u8> {
    let len = FIXED_BYTES + 8 + meta.group.len() + meta.membership.len();
    assert!(len <= FIELD_BYTES_MAX, "the snapshot header exceeds its size limit");
    let mut header = Vec::with_capacity(HEADER_PREFIX.len() + 4 + len);
    header.extend_from_slice(HEADER_PREFIX);
    header.extend_from_slice(&(len as u32).to_be_bytes());
    header.extend_from_slice(&VERSION.to_le_bytes());
    header.extend_from_slice(&meta.index.0.to_le_bytes());
    header.extend_from_slice(&meta.term.0.to_le_bytes());
    for part in [meta.group.as_bytes(), &meta.membership] {
        header.extend_from_slice(&(part.len() as u32).to_le_bytes());
        header.extend_from_slice(part);
    }
    header
}

/// Reads the header of the open file at `path`.
pub(super) fn read_header(
    file: Arc<dyn DiskFile>,
    path: &Path,
) -> Result<SnapshotFile, SnapshotError> {
    let read_error = |error| io_error("read the snapshot", path)(error);
    let len = file.len().map_err(read_error)?;
    let mut start = [0; HEADER_PREFIX.len() + 4];
    let field_offset = start.len() as u64;
    if len < field_offset + CHECKSUM_BYTES {
        return Err(corrupt(path, "it is too short"));
    }
    file.read_exact_at(&mut start, 0).map_err(read_error)?;
    let (prefix, mut field_len) = start.split_at(HEADER_PREFIX.len());
    if prefix != HEADER_PREFIX {
        return Err(corrupt(path, "it does not begin like a snapshot of this program"));
    }
    let field_len = field_len.get_u32() as usize;
    if field_len > FIELD_BYTES_MAX || field_offset + field_len as u64 + CHECKSUM_BYTES > len {
        return Err(corrupt(path, "its lengths do not add up"));
    }
    let mut field = vec![0; field_len];
    file.read_exact_at(&mut field, field_offset).map_err(read_error)?;
    if field.get(..4) != Some(&VERSION.to_le_bytes()) {
        return Err(corrupt(path, "its format belongs to another version of this program"));
    }
    let meta = decode_meta(&field).ok_or_else(|| corrupt(path, "its header is invalid"))?;
    let state_offset = field_offset + field_len as u64;
    Ok(SnapshotFile { meta, path: path.to_owned(), file, state_offset, len })
}

/// Decodes the value of the auxiliary field, starting at the version.
fn decode_meta(field: &[u8]) -> Option<SnapshotMeta> {
    let (fixed, rest) = field.split_at_checked(FIXED_BYTES)?;
    let (group, rest) = split_length_prefixed(rest)?;
    let (membership, rest) = split_length_prefixed(rest)?;
    let group = String::from_utf8(group.to_vec()).ok()?;
    let membership = Bytes::copy_from_slice(membership);
    let (index, term) = (LogIndex((&fixed[4..]).get_u64_le()), Term((&fixed[12..]).get_u64_le()));
    rest.is_empty().then_some(SnapshotMeta { group, index, term, membership })
}

fn split_length_prefixed(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk::<4>()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}
