//! The metadata store, for small durable records: votes, memberships and the topology group's log.
//!
//! A [`Meta`] is an ordered map from bytes to bytes. A change is visible at
//! once and durable after [`Meta::flush`]; changes become durable in the order
//! in which they were made.

mod disk;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

pub use disk::{Compaction, Meta};

use crate::disk::Disk;
use crate::identity::{DataDir, REPLACEMENT_ADVICE};

/// Why metadata could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    #[error("{path}: cannot {action}: {source}; check the device and its free space")]
    Io {
        /// The failed operation, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The directory has a node's data, but the metadata file is missing.
    #[error("{path}: missing, although there is a log beside its directory; {REPLACEMENT_ADVICE}")]
    Missing { path: PathBuf },
    /// The file is corrupt or is not a metadata store.
    #[error("{path}: damaged or not a metadata store ({detail}); {REPLACEMENT_ADVICE}")]
    Corrupt { path: PathBuf, detail: String },
    /// An earlier write or sync failed, so what is on disk is unknown.
    #[error("{path}: not written because an earlier attempt failed ({detail})")]
    Failed {
        path: PathBuf,
        /// The kind of the earlier failure.
        kind: io::ErrorKind,
        /// The earlier failure.
        detail: String,
    },
}

impl From<MetaError> for io::Error {
    fn from(error: MetaError) -> io::Error {
        let kind = match &error {
            MetaError::Io { source, .. } => source.kind(),
            MetaError::Missing { .. } => io::ErrorKind::NotFound,
            MetaError::Corrupt { .. } => io::ErrorKind::InvalidData,
            MetaError::Failed { kind, .. } => *kind,
        };
        io::Error::new(kind, error)
    }
}

/// Opens the metadata in `<dir>/meta/`, or creates it if the node is new.
///
/// # Errors
/// [`MetaError::Missing`] if the directory has a node's data but no metadata, and the errors of
/// [`Meta::open`].
pub fn open_meta(
    disk: &Arc<dyn Disk>,
    data: &DataDir,
    compaction: Compaction,
) -> Result<Meta, MetaError> {
    let dir = data.meta_dir();
    let file = dir.join(disk::FILE_NAME);
    let io_error = |source| disk::io_error("inspect the directory", data.path())(source);
    if !disk.exists(&file).map_err(io_error)? && data.has_state(disk.as_ref()).map_err(io_error)? {
        return Err(MetaError::Missing { path: file });
    }
    Meta::open_with_compaction(Arc::clone(disk), &dir, compaction)
}
