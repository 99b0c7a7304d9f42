//! Reads the sled database in which earlier builds kept the metadata.

use std::fs;
use std::io;
use std::path::Path;

use super::{MetaError, MetaPairs};

/// sled's default is a gigabyte.
const CACHE_BYTES: u64 = 4 * 1024 * 1024;

/// Reads all pairs of the database in `dir`, in ascending key order. sled modifies a database when
/// it opens it, so this works on a temporary copy in the directory `copy`.
///
/// # Errors
/// [`MetaError::Corrupt`] or [`MetaError::Io`].
pub(super) fn read(dir: &Path, copy: &Path) -> Result<MetaPairs, MetaError> {
    let io_error = |source| MetaError::Io { action: "copy the database", path: dir.into(), source };
    remove(copy).map_err(io_error)?;
    copy_files(dir, copy).map_err(io_error)?;
    let pairs = open_and_read(copy).map_err(|error| match error {
        sled::Error::Io(source) => {
            MetaError::Io { action: "read the database", path: dir.join("db"), source }
        }
        other => MetaError::Corrupt { path: dir.join("db"), detail: other.to_string() },
    });
    remove(copy).map_err(io_error)?;
    pairs
}

fn open_and_read(dir: &Path) -> sled::Result<MetaPairs> {
    let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES);
    let database = config.flush_every_ms(None).open()?;
    let pairs = database.iter().map(|pair| pair.map(|(key, value)| (key.to_vec(), value.to_vec())));
    pairs.collect()
}

/// Copies the files of a database and of its one subdirectory.
fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name());
        if entry.file_type()?.is_file() {
            fs::copy(path, to.join(name))?;
        } else if name == "blobs" {
            copy_files(&path, &to.join(name))?;
        }
    }
    Ok(())
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
