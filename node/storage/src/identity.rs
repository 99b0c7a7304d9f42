//! The node id, the format version and the lock of the data directory.
//!
//! `<dir>/node.id` has two lines: the node id in 40 hexadecimal digits, and `format 1`, the version
//! of the whole directory. The caller generates the id when the directory is new, and it changes
//! only when the node restarts as a new node. `<dir>/lock` is locked while the directory is open,
//! so that a second process cannot use it.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskLock, read_file, replace_file};
use crate::watermark::GroupWatermark;

const ID_FILE: &str = "node.id";
const FORMAT_LINE: &str = "format 1";
const LOCK_FILE: &str = "lock";

/// Files and directories that only a node with an id creates. `meta` must come first.
const DATA_ENTRIES: [&str; 6] =
    ["meta", "aof", "snapshots", "bootstrap.json", GroupWatermark::SHARD, GroupWatermark::TOPOLOGY];

/// Why a data directory was refused.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{path}: cannot {action}: {source}; check the directory's permissions and device")]
    Io {
        /// The failed operation, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// Another process runs on this directory.
    #[error("{path}: locked by a running node; stop it or choose another directory")]
    InUse { path: PathBuf },
    #[error(
        "{path}: not a node id of 40 hexadecimal digits; restore it from a backup or choose an empty directory"
    )]
    Corrupt { path: PathBuf },
    /// `node.id` has no format version, so the directory is from before the first release.
    #[error(
        "{path}: written by a development build, and left unchanged; to carry the data over, run \
         SAVE with that build, start this release on an empty directory, and load the newest file \
         in each shard leader's snapshots/ with `cluster-cli restore --replace FILE`"
    )]
    DevelopmentBuild { path: PathBuf },
    /// The directory has another format version.
    #[error("{path}: this release reads only {FORMAT_LINE}; start the release that wrote it")]
    OtherFormat { path: PathBuf },
    #[error(
        "{path}: there is data but no {ID_FILE} beside it; restore {ID_FILE} from a backup or choose an empty directory"
    )]
    MissingId {
        /// The first data file or directory found.
        path: PathBuf,
    },
}

/// A node's data directory, locked until it is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    node_id: RefCell<String>,
    is_new: bool,
    _lock: Box<dyn DiskLock>,
}

impl DataDir {
    /// Locks `dir` and reads the node id. A missing directory, or one without node data, is
    /// initialized with `new_id`.
    ///
    /// # Errors
    /// See [`IdentityError`]. The message names the file and the remedy.
    pub fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        new_id: [u8; 20],
    ) -> Result<DataDir, IdentityError> {
        // A directory of another format must not even gain a lock file.
        if Self::is_initialized(disk.as_ref(), dir) {
            read_id(disk.as_ref(), &dir.join(ID_FILE))?;
        }
        disk.create_dir_all(dir).map_err(io_error("create the directory", dir))?;
        let lock_path = dir.join(LOCK_FILE);
        let lock = disk.lock(&lock_path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => IdentityError::InUse { path: lock_path.clone() },
            _ => io_error("lock the file", &lock_path)(error),
        })?;
        let id_path = dir.join(ID_FILE);
        let has_id = disk.exists(&id_path).map_err(io_error("look for the file", &id_path))?;
        let node_id = if has_id {
            read_id(disk.as_ref(), &id_path)?
        } else {
            reject_data_without_id(disk.as_ref(), dir)?;
            create_id(disk.as_ref(), &id_path, new_id)?
        };
        let node_id = RefCell::new(node_id);
        Ok(DataDir { path: dir.to_owned(), node_id, is_new: !has_id, _lock: lock })
    }

    /// Whether `dir` is known to be a node's data directory.
    pub fn is_initialized(disk: &dyn Disk, dir: &Path) -> bool {
        disk.exists(&dir.join(ID_FILE)).unwrap_or(false)
    }

    /// The node's id: 40 hexadecimal digits in lower case.
    pub fn node_id(&self) -> String {
        self.node_id.borrow().clone()
    }

    /// Replaces the node id with `new_id`. The caller must have removed the old node's data.
    ///
    /// # Errors
    /// Returns an error if the write fails. The file then holds either the old or the new id.
    pub fn replace_node_id(&self, disk: &dyn Disk, new_id: [u8; 20]) -> Result<(), IdentityError> {
        let id = create_id(disk, &self.path.join(ID_FILE), new_id)?;
        self.node_id.replace(id);
        Ok(())
    }

    /// Whether the directory holds anything that a node only creates once it has metadata.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn has_state(&self, disk: &dyn Disk) -> io::Result<bool> {
        for name in &DATA_ENTRIES[1..] {
            if disk.exists(&self.path.join(name))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Gives the node the ID `new_id` if its old ID is all that is left of it. Its peers may still
    /// count on the votes and log entries of the old one.
    ///
    /// # Errors
    /// [`IdentityError::Io`].
    pub fn replace_id_if_emptied(
        &self,
        disk: &dyn Disk,
        new_id: [u8; 20],
    ) -> Result<(), IdentityError> {
        let is_emptied = || {
            let has_meta =
                disk.exists(&self.meta_dir())? && !disk.list(&self.meta_dir())?.is_empty();
            Ok(!self.is_new && !has_meta && !self.has_state(disk)?)
        };
        if is_emptied().map_err(io_error("list the directory", &self.path))? {
            tracing::warn!(old_id = self.node_id(), "only node.id is left; starting as a new node");
            self.replace_node_id(disk, new_id)?;
        }
        Ok(())
    }

    /// The files that record how far the logs of the shard group and the topology group have
    /// advanced.
    pub fn watermark_paths(&self) -> [PathBuf; 2] {
        [GroupWatermark::SHARD, GroupWatermark::TOPOLOGY].map(|name| self.path.join(name))
    }

    /// Whether [`DataDir::open`] created the node id.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of the shard's log.
    pub fn aof_dir(&self) -> PathBuf {
        self.path.join("aof")
    }

    /// The directory of the metadata store.
    pub fn meta_dir(&self) -> PathBuf {
        self.path.join("meta")
    }

    pub fn snapshots_dir(&self) -> PathBuf {
        self.path.join("snapshots")
    }
}

fn read_id(disk: &dyn Disk, path: &Path) -> Result<String, IdentityError> {
    let bytes = read_file(disk, path).map_err(io_error("read the file", path))?;
    let (text, path) = (String::from_utf8_lossy(&bytes), path.to_owned());
    let is_id =
        |id: &str| id.len() == 40 && id.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
    match text.lines().collect::<Vec<_>>()[..] {
        [id, FORMAT_LINE] if is_id(id) => Ok(id.to_owned()),
        [id] if is_id(id) => Err(IdentityError::DevelopmentBuild { path }),
        [id, format, ..] if is_id(id) && format.starts_with("format ") => {
            Err(IdentityError::OtherFormat { path })
        }
        _ => Err(IdentityError::Corrupt { path }),
    }
}

fn create_id(disk: &dyn Disk, path: &Path, new_id: [u8; 20]) -> Result<String, IdentityError> {
    let id = hex::encode(new_id);
    replace_file(disk, path, format!("{id}\n{FORMAT_LINE}\n").as_bytes())
        .map_err(io_error("create the file", path))?;
    Ok(id)
}

fn reject_data_without_id(disk: &dyn Disk, dir: &Path) -> Result<(), IdentityError> {
    for name in DATA_ENTRIES {
        let path = dir.join(name);
        if disk.exists(&path).map_err(io_error("look for the file", &path))? {
            return Err(IdentityError::MissingId { path });
        }
    }
    Ok(())
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    move |source| IdentityError::Io { action, path: path.to_owned(), source }
}
