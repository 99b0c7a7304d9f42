//! Preserves log entries that a node is about to discard although they may have been acknowledged
//! to clients.
//!
//! ```text
//! <dir>/lost-writes/<name>/aof/          the entries, as log segments
//! <dir>/lost-writes/<name>/snapshot.rdb  the newest snapshot, if the log lacks some of the entries
//! <dir>/lost-writes/<name>/README        what happened; written last, so it marks a complete copy
//! ```
//!
//! `cluster-cli log print <dir>/lost-writes/<name>` reads a copy. The node never reads it back.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoris_types::LogIndex;

use crate::disk::{Disk, replace_file};
use crate::log::{Log, LogOptions, Record};
use crate::snapshots::SnapshotFile;

const DIR_NAME: &str = "lost-writes";
const README_FILE: &str = "README";
const SNAPSHOT_FILE: &str = "snapshot.rdb";

/// The `lost-writes` directory of one node.
#[derive(Clone, Debug)]
pub struct LostWrites {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

/// The data that [`LostWrites::preserve`] copies.
pub struct DiscardedEntries<'a> {
    /// One sentence for the README that says why the entries are discarded.
    pub reason: &'a str,
    /// The index of the first entry.
    pub first: LogIndex,
    /// Returns consecutive entries from the given index on; an empty list ends the copy.
    pub read: &'a dyn Fn(LogIndex) -> io::Result<Vec<Record>>,
    /// A snapshot that holds discarded writes which are no longer in the log.
    pub snapshot: Option<SnapshotFile>,
}

impl DiscardedEntries<'_> {
    /// Whether any entry that `read` returns from the index `first` on matches.
    ///
    /// # Errors
    /// Returns the error of `read`.
    pub fn any_entry_matches(
        read: &dyn Fn(LogIndex) -> io::Result<Vec<Record>>,
        mut first: LogIndex,
        matches: impl Fn(&Record) -> bool,
    ) -> io::Result<bool> {
        loop {
            let records = read(first)?;
            let Some(last) = records.last() else { return Ok(false) };
            first = last.index + 1;
            if records.iter().any(&matches) {
                return Ok(true);
            }
        }
    }
}

impl LostWrites {
    /// Name prefix of copies with acknowledged writes. Only an operator removes these.
    pub const ACKNOWLEDGED_PREFIX: &str = "acknowledged-";

    /// For the node whose data directory is `data_dir`. Nothing is created yet.
    pub fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self { disk, dir: data_dir.join(DIR_NAME) }
    }

    /// Writes the copy `name` durably, unless it is already complete, and returns its directory.
    ///
    /// # Errors
    /// Returns the I/O error. The caller must then keep the original; calling again starts over.
    pub fn preserve(&self, name: &str, discarded: &DiscardedEntries<'_>) -> io::Result<PathBuf> {
        let dir = self.dir.join(name);
        if self.disk.exists(&dir.join(README_FILE))? {
            self.disk.sync_dir(&dir)?;
            return Ok(dir);
        }
        let aof = dir.join("aof");
        Log::wipe(&self.disk, &aof)?;
        let options = LogOptions { cache_bytes: 0, ..LogOptions::default() };
        let mut log = Log::open(Arc::clone(&self.disk), &aof, options)?;
        let mut next = discarded.first;
        loop {
            let records = (discarded.read)(next)?;
            let Some(last) = records.last() else { break };
            next = last.index + 1;
            log.append(&records)?;
            log.sync_ticket().run()?;
        }
        let mut readme = format!(
            "{}\n\nList the commands with: cluster-cli log print {}\n",
            discarded.reason,
            dir.display()
        );
        if let Some(snapshot) = &discarded.snapshot {
            snapshot.copy_to(&*self.disk, &dir.join(SNAPSHOT_FILE))?;
            let index = snapshot.meta().index;
            let line =
                format!("{SNAPSHOT_FILE} holds the data as of entry {index}, in RDB format.\n");
            readme += &line;
        }
        readme += "Delete this directory when it is no longer needed.\n";
        replace_file(&*self.disk, &dir.join(README_FILE), readme.as_bytes())?;
        Ok(dir)
    }

    /// The directories of all copies whose name starts with `prefix`, ordered by name.
    ///
    /// # Errors
    /// Returns the I/O error if the directory cannot be listed.
    pub fn list(&self, prefix: &str) -> io::Result<Vec<PathBuf>> {
        if !self.disk.exists(&self.dir)? {
            return Ok(Vec::new());
        }
        let names = self.disk.list(&self.dir)?.into_iter();
        Ok(names.filter(|name| name.starts_with(prefix)).map(|name| self.dir.join(name)).collect())
    }

    /// Removes all but the last `keep` copies whose name starts with `prefix`.
    ///
    /// # Errors
    /// Returns the first I/O error.
    pub fn prune(&self, prefix: &str, keep: usize) -> io::Result<()> {
        let copies = self.list(prefix)?;
        for dir in &copies[..copies.len().saturating_sub(keep)] {
            for dir in [&dir.join("aof"), dir] {
                if !self.disk.exists(dir)? {
                    continue;
                }
                for name in self.disk.list(dir)? {
                    self.disk.remove_file(&dir.join(name))?;
                }
                self.disk.remove_dir(dir)?;
            }
        }
        Ok(())
    }
}
