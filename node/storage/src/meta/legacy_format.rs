//! Opens the metadata of a data directory, and converts the sled database of earlier builds.
//!
//! ```text
//! meta/db, conf, snap.*, blobs/   the sled database; only a copy of it is opened
//! meta/takeover/                  that copy; discarded after a crash
//! meta/meta.log                   authoritative as soon as it exists
//! ```
//!
//! `meta.log` is renamed into place once it is complete and synced. The database is removed only
//! then, with `db` last, so a start after a crash at any point can resume. `conf` is replaced by a
//! text that earlier builds reject. They would otherwise create an empty database and forget their
//! vote, which can lose acknowledged writes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::disk::{FILE_NAME, compacted};
use super::{Compaction, DiskMeta, MetaError, MetaPairs, sled};
use crate::contain::contained;
use crate::disk::{Disk, replace_file};
use crate::identity::DataDir;

/// The file of a sled database that is always there.
const DATABASE: &str = "db";
const CONFIGURATION: &str = "conf";
const COPY: &str = "takeover";

/// Replaces sled's configuration file.
const NOTICE: &[u8] = b"The metadata of this node is in meta.log. A build that looks for it in a \
sled database is too old for this directory.\n";

/// Opens the metadata in `<dir>/meta/`, converting a sled database first if there is one.
///
/// # Errors
/// [`MetaError::Missing`] if the directory has a node's data but no metadata, and the errors of
/// [`DiskMeta::open`]. Nothing is deleted in that case.
pub fn open_meta(
    disk: &Arc<dyn Disk>,
    data: &DataDir,
    compaction: Compaction,
) -> Result<DiskMeta, MetaError> {
    open(disk, data, compaction, read_contained)
}

fn read_contained(dir: &Path, copy: &Path) -> Result<MetaPairs, MetaError> {
    let (dir, copy) = (dir.to_owned(), copy.to_owned());
    let path = dir.join(DATABASE);
    contained("quoris-takeover", move || sled::read(&dir, &copy))
        .unwrap_or_else(|died| Err(MetaError::Corrupt { path, detail: died.to_string() }))
}

/// [`open_meta`] with a custom database reader, which gets the database's directory and a path for
/// a copy.
fn open(
    disk: &Arc<dyn Disk>,
    data: &DataDir,
    compaction: Compaction,
    read: impl FnOnce(&Path, &Path) -> Result<MetaPairs, MetaError>,
) -> Result<DiskMeta, MetaError> {
    let dir = data.meta();
    let exists = |path: PathBuf| disk.exists(&path).map_err(io_error("look for", &path));
    let has_database = exists(dir.join(DATABASE))?;
    if !exists(dir.join(FILE_NAME))? {
        if has_database {
            convert(disk.as_ref(), &dir, |dir, copy| {
                let pairs = read(dir, copy)?;
                if pairs.is_empty() && exists(data.aof())? {
                    // sled treats a truncated file as an empty database.
                    let detail = "it holds nothing, although there is a log".to_owned();
                    return Err(MetaError::Corrupt { path: dir.join(DATABASE), detail });
                }
                Ok(pairs)
            })?;
        } else if data.has_state(disk.as_ref()).map_err(io_error("list", data.path()))? {
            return Err(MetaError::Missing { path: dir.join(FILE_NAME) });
        }
    }
    let meta = DiskMeta::open_with(Arc::clone(disk), &dir, compaction)?;
    if has_database {
        remove_database(disk.as_ref(), &dir)
            .map_err(io_error("remove the old database in", &dir))?;
        tracing::info!(dir = %dir.display(), "removed the legacy sled database");
    }
    Ok(meta)
}

fn convert(
    disk: &dyn Disk,
    dir: &Path,
    read: impl FnOnce(&Path, &Path) -> Result<MetaPairs, MetaError>,
) -> Result<(), MetaError> {
    let pairs = read(dir, &dir.join(COPY))?;
    let count = pairs.len();
    let path = dir.join(FILE_NAME);
    let bytes = compacted(&pairs.into_iter().collect());
    replace_file(disk, &path, &bytes).map_err(io_error("write the file", &path))?;
    tracing::info!(path = %path.display(), records = count, "converted the legacy sled database");
    Ok(())
}

/// Removes the database, in an order that is safe at any crash point.
fn remove_database(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    replace_file(disk, &dir.join(CONFIGURATION), NOTICE)?;
    for name in disk.list(dir)? {
        let path = dir.join(&name);
        if name == "blobs" {
            for blob in disk.list(&path)? {
                disk.remove_file(&path.join(blob))?;
            }
            disk.remove_dir(&path)?;
        } else if name.starts_with("snap.") {
            disk.remove_file(&path)?;
        }
    }
    disk.sync_dir(dir)?;
    disk.remove_file(&dir.join(DATABASE))?;
    disk.sync_dir(dir)
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> MetaError {
    move |source| MetaError::Io { action, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests;
