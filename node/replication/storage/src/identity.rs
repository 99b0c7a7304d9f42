//! The node id, the format version and the lock of the data directory.
//!
//! `<dir>/node.id` has two lines: the node id in 40 hexadecimal digits, and `format N`, where N is
//! the cluster version that a release must support to use the directory. The caller generates the id
//! when the directory is new, and it changes only when the node restarts as a new node. `<dir>/lock`
//! is locked while the directory is open, so that a second process cannot use it.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoris_types::version::NEWEST;

use crate::disk::{Disk, DiskLock, read_file, replace_file};
use crate::watermark::GroupWatermark;

const ID_FILE: &str = "node.id";
const VERSION_PREFIX: &str = "format ";
const LOCK_FILE: &str = "lock";
const META_DIR: &str = "meta";

/// Files and directories that only a node with an id creates. `meta` must come first.
const DATA_ENTRIES: [&str; 6] = [
    META_DIR,
    "aof",
    "snapshots",
    "bootstrap.json",
    GroupWatermark::SHARD,
    GroupWatermark::TOPOLOGY,
];

/// The remedy for a data directory that cannot be repaired.
pub const REPLACEMENT_ADVICE: &str = "start the node on an empty directory, and run `cluster-cli \
    replace-node`, or `cluster-cli restore` if it has no replica";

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
        "{path}: not a node id of 40 hexadecimal digits followed by a known format; {REPLACEMENT_ADVICE}"
    )]
    Corrupt { path: PathBuf },
    #[error(
        "{path}: needs cluster version {version}, but this release supports only up to \
         {supported}; start the release that wrote it, or a newer one"
    )]
    NewerVersion { path: PathBuf, version: u32, supported: u32 },
    #[error(
        "{path}: written by a build from before 0.1.0-rc.1, and left unchanged; see \"Data from \
         before 0.1.0-rc.1\" in the manual's page on upgrades"
    )]
    Unversioned { path: PathBuf },
    #[error(
        "{path}: this is a backup, and was left unchanged; start the node on an empty directory, \
         and load the backup with `cluster-cli restore`"
    )]
    Backup { path: PathBuf },
    #[error("{path}: there is data but no {ID_FILE} beside it; {REPLACEMENT_ADVICE}")]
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
    version: Cell<u32>,
    supported_version: u32,
    is_new: bool,
    _lock: Box<dyn DiskLock>,
}

impl DataDir {
    /// Locks `dir` and reads the node id. A missing directory, or one without node data, is
    /// initialized with `new_id` and the newest version.
    ///
    /// # Errors
    /// See [`IdentityError`]. The message names the file and the remedy.
    pub fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        new_id: [u8; 20],
    ) -> Result<DataDir, IdentityError> {
        Self::open_as_release(disk, dir, new_id, NEWEST)
    }

    /// Like [`DataDir::open`], for a release that supports the cluster versions up to
    /// `supported_version`. Tests use it to model the next release.
    ///
    /// # Errors
    /// As [`DataDir::open`].
    pub fn open_as_release(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        new_id: [u8; 20],
        supported_version: u32,
    ) -> Result<DataDir, IdentityError> {
        // A directory of another format must not even gain a lock file.
        if Self::is_initialized(disk.as_ref(), dir) {
            read_id(disk.as_ref(), &dir.join(ID_FILE), supported_version)?;
        } else {
            reject_data_without_id(disk.as_ref(), dir)?;
        }
        disk.create_dir_all(dir).map_err(io_error("create the directory", dir))?;
        let lock_path = dir.join(LOCK_FILE);
        let lock = disk.lock(&lock_path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => IdentityError::InUse { path: lock_path.clone() },
            _ => io_error("lock the file", &lock_path)(error),
        })?;
        let id_path = dir.join(ID_FILE);
        let has_id = disk.exists(&id_path).map_err(io_error("look for the file", &id_path))?;
        let (node_id, version) = if has_id {
            read_id(disk.as_ref(), &id_path, supported_version)?
        } else {
            let id = hex::encode(new_id);
            write_id(disk.as_ref(), &id_path, &id, supported_version)?;
            (id, supported_version)
        };
        Ok(DataDir {
            path: dir.to_owned(),
            node_id: RefCell::new(node_id),
            version: Cell::new(version),
            supported_version,
            is_new: !has_id,
            _lock: lock,
        })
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
        let id = hex::encode(new_id);
        write_id(disk, &self.path.join(ID_FILE), &id, self.version())?;
        self.node_id.replace(id);
        Ok(())
    }

    /// The cluster version that a release must support to open the directory.
    pub fn version(&self) -> u32 {
        self.version.get()
    }

    /// The newest cluster version that the running release supports.
    pub fn supported_version(&self) -> u32 {
        self.supported_version
    }

    /// Changes [`DataDir::version`] durably. To lower it, the caller must have removed the node's
    /// data.
    ///
    /// # Errors
    /// Fails if this release does not support `version`, or if the write fails. The file then holds
    /// either the old or the new version.
    pub fn set_version(&self, disk: &dyn Disk, version: u32) -> Result<(), IdentityError> {
        if version != self.version() {
            let path = self.path.join(ID_FILE);
            check_version(&path, version, self.supported_version)?;
            write_id(disk, &path, &self.node_id(), version)?;
            self.version.set(version);
        }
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
        self.path.join(META_DIR)
    }

    pub fn snapshots_dir(&self) -> PathBuf {
        self.path.join("snapshots")
    }
}

/// Returns the node id and the version.
fn read_id(disk: &dyn Disk, path: &Path, supported: u32) -> Result<(String, u32), IdentityError> {
    let bytes = read_file(disk, path).map_err(io_error("read the file", path))?;
    let (text, path) = (String::from_utf8_lossy(&bytes), path.to_owned());
    let is_id =
        |id: &str| id.len() == 40 && id.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
    let lines: Vec<_> = text.lines().collect();
    let version = lines.get(1).and_then(|it| it.strip_prefix(VERSION_PREFIX)?.parse::<u32>().ok());
    match (&lines[..], version) {
        (&[id, ..], Some(version @ 1..)) if is_id(id) => {
            check_version(&path, version, supported)?;
            Ok((id.to_owned(), version))
        }
        (&[id], _) if is_id(id) => Err(IdentityError::Unversioned { path }),
        _ => Err(IdentityError::Corrupt { path }),
    }
}

fn check_version(path: &Path, version: u32, supported: u32) -> Result<(), IdentityError> {
    if version > supported {
        return Err(IdentityError::NewerVersion { path: path.to_owned(), version, supported });
    }
    Ok(())
}

fn write_id(disk: &dyn Disk, path: &Path, id: &str, version: u32) -> Result<(), IdentityError> {
    replace_file(disk, path, format!("{id}\n{VERSION_PREFIX}{version}\n").as_bytes())
        .map_err(io_error("create the file", path))
}

fn reject_data_without_id(disk: &dyn Disk, dir: &Path) -> Result<(), IdentityError> {
    for name in DATA_ENTRIES {
        let path = dir.join(name);
        if disk.exists(&path).map_err(io_error("look for the file", &path))? {
            return Err(IdentityError::MissingId { path });
        }
    }
    // Other files are no reason: like Redis, a node runs in the working directory by default.
    let manifest = dir.join("manifest.json");
    if disk.exists(&manifest).map_err(io_error("look for the file", &manifest))? {
        let names = disk.list(dir).map_err(io_error("list the directory", dir))?;
        if names.iter().any(|name| name.starts_with("shard-") && name.contains(".rdb")) {
            return Err(IdentityError::Backup { path: dir.to_owned() });
        }
    }
    Ok(())
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    move |source| IdentityError::Io { action, path: path.to_owned(), source }
}
