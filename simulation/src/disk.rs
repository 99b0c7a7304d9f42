//! The file systems of a machine: its own disk, and a network volume that all machines share.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quoris_storage::disk::DiskSpace;
use quoris_storage::{Disk, DiskFile, DiskLock, MemoryDisk, OpenMode};

/// The data directory, on the machine's own disk.
pub const DATA_DIR: &str = "/data";
/// The mount point of the shared volume, which holds the log archive.
pub const ARCHIVE_DIR: &str = "/archive";

/// Routes each path to the file system that it belongs to.
#[derive(Debug)]
pub struct Mounts {
    pub local: Arc<dyn Disk>,
    pub shared: MemoryDisk,
}

impl Mounts {
    fn disk_of(&self, path: &Path) -> &dyn Disk {
        if path.starts_with(ARCHIVE_DIR) { &self.shared } else { &*self.local }
    }
}

impl Disk for Mounts {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk_of(dir).create_dir_all(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        self.disk_of(path).open(path, mode)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk_of(dir).list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk_of(path).exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk_of(from).rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk_of(path).remove_file(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk_of(dir).remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk_of(dir).sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk_of(path).lock(path)
    }

    fn space(&self, dir: &Path) -> io::Result<DiskSpace> {
        self.disk_of(dir).space(dir)
    }
}

/// Durably creates a file and its directory. Panics if the disk has an injected fault.
pub fn write_file(disk: &MemoryDisk, path: &Path, bytes: &[u8]) {
    let dir = path.parent().expect("a file has a directory");
    let result = disk.create_dir_all(dir).and_then(|()| {
        let file = disk.open(path, OpenMode::CreateNew)?;
        file.write_all_at(bytes, 0)?;
        file.sync_data()?;
        disk.sync_dir(dir)
    });
    result.expect("failed to write the file");
}

/// Visits everything below `dir`, the contents of a directory before the directory itself. The
/// second argument of `visit` is whether the path is a directory.
pub fn walk(disk: &MemoryDisk, dir: &Path, visit: &mut impl FnMut(&Path, bool)) {
    for path in disk.list(dir).unwrap_or_default().into_iter().map(|name| dir.join(name)) {
        walk(disk, &path, visit);
        visit(&path, disk.list(&path).is_ok());
    }
}

/// Empties the data directory durably.
pub fn wipe(disk: &MemoryDisk) {
    walk(disk, Path::new(DATA_DIR), &mut |path, is_dir| {
        let result = if is_dir { disk.remove_dir(path) } else { disk.remove_file(path) };
        result.expect("failed to remove a listed file");
    });
    disk.sync_dir(Path::new(DATA_DIR)).expect("failed to sync the data directory");
}
