//! A group that does not begin with nothing: its first entry, which says who the members are, is
//! replaced by a snapshot of a state that came from elsewhere.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use quoris_storage::{Disk, SnapshotMeta, SnapshotWriter, Snapshots};

use super::{GroupOptions, LogKind};
use crate::codec;
use crate::types::{LogId, Membership, StoredMembership};

impl GroupOptions {
    /// Whether the disk holds anything of the group that the options are of.
    ///
    /// # Errors
    /// The operating system's.
    pub fn has_past(&self, disk: &dyn Disk) -> io::Result<bool> {
        let LogKind::Segments { log_dir, snapshot_dir, .. } = &self.log else { return Ok(true) };
        if disk.exists(&self.watermark_path())? {
            return Ok(true);
        }
        for dir in [log_dir, snapshot_dir] {
            // What a crash left half written is not the past yet.
            let is_whole = |name: &String| {
                let extension = Path::new(name).extension();
                !extension.is_some_and(|it| it == "tmp" || it == "partial")
            };
            if disk.exists(dir)? && disk.list(dir)?.iter().any(is_whole) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Begins the snapshot that a group of this node alone starts from, if it has no past.
    ///
    /// # Errors
    /// The operating system's.
    ///
    /// # Panics
    /// If the log of the group is none of segments.
    pub fn begin_state(&self, disk: &Arc<dyn Disk>) -> io::Result<SnapshotWriter> {
        let LogKind::Segments { snapshot_dir, .. } = &self.log else {
            panic!("only a shard starts from a state");
        };
        let first = LogId::new_term_index(0, 0);
        let voters = BTreeSet::from([self.raft_id]);
        let membership = Membership::new_with_defaults(vec![voters], []);
        let membership = StoredMembership::new(Some(first), membership);
        let snapshots = Snapshots::open(Arc::clone(disk), snapshot_dir, &self.group.0)?;
        Ok(snapshots.begin(&SnapshotMeta {
            group: self.group.0.clone(),
            index: first.index,
            term: first.leader_id.term,
            membership: codec::stored_membership_to_bytes(&membership).into(),
        })?)
    }
}
