//! Bootstraps a group from imported state. A snapshot at index 0 takes the place of the initial
//! membership entry.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use quoris_storage::{Disk, SnapshotMeta, SnapshotWriter, Snapshots};
use quoris_types::{LogIndex, Term};

use crate::options::{GroupOptions, LogKind};
use crate::types::codec;
use crate::types::{LogId, Membership, StoredMembership};

/// Whether one of the directories holds a complete file.
///
/// # Errors
/// Returns the I/O error if the directories cannot be read.
pub fn has_log_or_snapshot(
    disk: &dyn Disk,
    log_dir: &Path,
    snapshot_dir: &Path,
) -> io::Result<bool> {
    // Incomplete files left by a crash do not count.
    let is_complete = |name: &String| {
        let extension = Path::new(name).extension();
        !extension.is_some_and(|suffix| suffix == "tmp" || suffix == "partial")
    };
    for dir in [log_dir, snapshot_dir] {
        if disk.exists(dir)? && disk.list(dir)?.iter().any(is_complete) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl GroupOptions {
    /// Whether the disk holds a log, a snapshot or a watermark file (the record of how far the log
    /// had advanced) of this group. Always true for other kinds of log than segments.
    ///
    /// # Errors
    /// Returns the I/O error if the directories cannot be read.
    pub fn has_stored_state(&self, disk: &dyn Disk) -> io::Result<bool> {
        let LogKind::Segments { log_dir, snapshot_dir, .. } = &self.log else { return Ok(true) };
        Ok(disk.exists(&self.watermark_path())?
            || has_log_or_snapshot(disk, log_dir, snapshot_dir)?)
    }

    /// Starts the initial snapshot of a new group in which this node is the sole voter.
    ///
    /// # Errors
    /// Returns the I/O error if the file cannot be created.
    ///
    /// # Panics
    /// Panics unless the log is of kind [`LogKind::Segments`].
    pub fn begin_initial_snapshot(&self, disk: &Arc<dyn Disk>) -> io::Result<SnapshotWriter> {
        let LogKind::Segments { snapshot_dir, .. } = &self.log else {
            panic!("only a shard can be bootstrapped from a snapshot");
        };
        let first = LogId::new_term_index(0, 0);
        let voters = BTreeSet::from([self.raft_id]);
        let membership = Membership::new_with_defaults(vec![voters], []);
        let membership = StoredMembership::new(Some(first), membership);
        let snapshots = Snapshots::open(Arc::clone(disk), snapshot_dir, &self.group.0)?;
        Ok(snapshots.begin_write(&SnapshotMeta {
            group: self.group.0.clone(),
            index: LogIndex(first.index),
            term: Term(first.leader_id.term),
            membership: codec::stored_membership_to_bytes(&membership).into(),
        })?)
    }
}
