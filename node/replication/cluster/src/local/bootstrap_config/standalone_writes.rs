//! Preserves the writes that a node accepted as a standalone server after losing its data
//! directory, before its cluster recognized it as a missing member.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quoris_storage::{
    DataDir, DiscardedEntries, Disk, Log, LogOptions, LostWrites, Record, RecordKind, Snapshots,
};
use quoris_topology::NodeId;
use quoris_types::LogIndex;

use super::standalone_shard_id;

const READ_BATCH_BYTES: usize = 1 << 20;

const REASON: &str = "This node started without its data directory and accepted these writes as a \
                      standalone server. They never reached the cluster.";

/// Copies the standalone log and snapshot to `lost-writes/`, unless no client has written.
pub(super) fn preserve_writes(
    disk: &Arc<dyn Disk>,
    data: &DataDir,
    node_id: NodeId,
) -> io::Result<Option<PathBuf>> {
    let log = Log::open(Arc::clone(disk), &data.aof_dir(), LogOptions::default())?;
    let read = |from| Ok(log.read(from, LogIndex::MAX, READ_BATCH_BYTES)?);
    let snapshots = Snapshots::open(
        Arc::clone(disk),
        &data.snapshots_dir(),
        &standalone_shard_id(node_id).to_string(),
    );
    let snapshot = snapshots?.latest()?;
    if snapshot.is_none()
        && !DiscardedEntries::any_entry_matches(&read, LogIndex::FIRST, is_client_write)?
    {
        return Ok(None);
    }
    let discarded =
        DiscardedEntries { reason: REASON, first: LogIndex::FIRST, read: &read, snapshot };
    let name = format!("{}standalone-{node_id}", LostWrites::ACKNOWLEDGED_PREFIX);
    let path = LostWrites::new(Arc::clone(disk), data.path()).preserve(&name, &discarded)?;
    tracing::error!(
        path = %path.display(),
        "writes accepted before this node joined never reached the cluster; they are preserved, \
         list them with `cluster-cli log print`"
    );
    Ok(Some(path))
}

/// The entries that a node proposes by itself start with a command named `quoris.*`.
fn is_client_write(record: &Record) -> bool {
    // The name is the third line of a RESP request.
    let name = record.payload.split(|byte| *byte == b'\n').nth(2);
    record.kind == RecordKind::Batch && !name.is_some_and(|name| name.starts_with(b"quoris."))
}
