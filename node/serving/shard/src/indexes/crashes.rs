//! Disables an index whose update or upkeep has crashed the node.
//!
//! Every replica builds every index at every start, so a document on which the indexer panics would
//! keep all of them down. The panic hook appends the index to the file `crashed-indexes`. The next
//! process of the same release leaves that index empty, and serves everything else.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoris_storage::{Disk, OpenMode, read_file};

const FILE_NAME: &str = "crashed-indexes";

thread_local! {
    /// The ID of the index that this thread is updating. A panic hook has no other way to find it.
    static UPDATING: RefCell<Option<(Arc<CrashedIndexes>, u64)>> = const { RefCell::new(None) };
}

/// The indexes that have crashed earlier processes of this node.
pub struct CrashedIndexes {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The contents of the file: one [`line()`] per index.
    text: String,
}

fn line(id: u64) -> String {
    format!("{} {id:016x}\n", env!("CARGO_PKG_VERSION"))
}

impl CrashedIndexes {
    /// Reads the file in the data directory, if it exists.
    pub(super) fn open(disk: &Arc<dyn Disk>, dir: &Path) -> io::Result<Arc<Self>> {
        let path = dir.join(FILE_NAME);
        let bytes = if disk.exists(&path)? { read_file(&**disk, &path)? } else { Vec::new() };
        let text = String::from_utf8_lossy(&bytes).into_owned();
        Ok(Arc::new(CrashedIndexes { disk: Arc::clone(disk), path, text }))
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.text.contains(&line(id))
    }

    /// Runs `update`, and blames a panic on the index `id`.
    pub(super) fn watch<T>(self: &Arc<Self>, id: u64, update: impl FnOnce() -> T) -> T {
        UPDATING.set(Some((Arc::clone(self), id)));
        let result = update();
        UPDATING.set(None);
        result
    }

    /// For a panic hook. The record only has to survive the process, so it is not synced.
    pub fn record_panic() {
        let Ok(Some((crashes, id))) = UPDATING.try_with(RefCell::take) else { return };
        let CrashedIndexes { disk, path, text } = &*crashes;
        let file =
            disk.open(path, OpenMode::CreateNew).or_else(|_| disk.open(path, OpenMode::ReadWrite));
        let _ = file.and_then(|file| file.write_all_at(line(id).as_bytes(), text.len() as u64));
    }
}

#[cfg(test)]
mod tests {
    use quoris_storage::MemoryDisk;

    use super::*;

    #[test]
    fn only_a_panic_during_an_update_disables_its_index() {
        let (disk, dir): (Arc<dyn Disk>, _) = (Arc::new(MemoryDisk::default()), Path::new("/data"));
        disk.create_dir_all(dir).expect("the disk works");
        let start = || CrashedIndexes::open(&disk, dir).expect("the disk works");
        start().watch(1, CrashedIndexes::record_panic);
        start().watch(2, || ());
        CrashedIndexes::record_panic();
        start().watch(3, CrashedIndexes::record_panic);
        assert_eq!([1, 2, 3].map(|id| start().contains(id)), [true, false, true]);
    }
}
