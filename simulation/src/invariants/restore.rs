//! Backup and archive checker. A backup includes every entry that was applied before it began, and
//! replaying the archived log onto it gives exactly the state of the shard's replicas.
//!
//! The replay is the one that `cluster-cli restore --until` uses.
//!
//! Source: ADR 20 on the log archive.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoris_engine::snapshot::Loader;
use quoris_server::replay::Replay;
use quoris_storage::{Archive, Disk, MemoryDisk, SnapshotFile, Timeline};
use quoris_types::LogIndex;

use super::replica_equality::Replica;
use crate::disk::{ARCHIVE_DIR, write_file};

/// A snapshot of one shard that a client has downloaded.
pub struct Backup {
    /// The shard ID.
    pub shard: String,
    /// The highest index that a replica had applied when the backup began.
    pub required_index: LogIndex,
    pub bytes: Vec<u8>,
}

/// Returns whether the archive on `disk` reaches the applied index of `replica`.
pub fn is_archived(disk: &MemoryDisk, replica: &Replica) -> bool {
    let Some(timeline) = current_timeline(&*disk.mount(), replica) else { return false };
    let archive = Archive::new(disk.mount(), Path::new(ARCHIVE_DIR), &timeline);
    archive.segments().unwrap_or_default().iter().any(|segment| segment.last >= replica.index)
}

fn current_timeline(disk: &dyn Disk, replica: &Replica) -> Option<Timeline> {
    let timelines = Archive::timelines(disk, Path::new(ARCHIVE_DIR)).ok()?;
    timelines.into_iter().rfind(|timeline| timeline.shard == replica.shard)
}

/// Checks each backup. `archived` lists the replicas whose state the archive on `disk` must
/// reproduce, and is empty if there is no archive.
///
/// # Errors
/// Returns a description that names the backup.
pub fn check(disk: &MemoryDisk, backups: &[Backup], archived: &[Replica]) -> Result<(), String> {
    for (number, backup) in backups.iter().enumerate() {
        let dir = PathBuf::from(format!("/backups/{number}"));
        write_file(disk, &dir.join("shard.rdb"), &backup.bytes);
        let replica = archived.iter().find(|replica| replica.shard == backup.shard);
        check_backup(&disk.mount(), &dir, backup, replica)
            .map_err(|error| format!("backup {number} of shard {}: {error}", backup.shard))?;
    }
    Ok(())
}

fn check_backup(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    backup: &Backup,
    replica: Option<&Replica>,
) -> Result<(), Box<dyn Error>> {
    let (index, _) = load(disk, &dir.join("shard.rdb"))?;
    if index < backup.required_index {
        return Err(format!("it ends at index {index}, before {}", backup.required_index).into());
    }
    let Some(replica) = replica else { return Ok(()) };
    // The archive extends a backup only up to the next disaster recovery of its shard.
    let term = SnapshotFile::open(&**disk, &dir.join("shard.rdb"))?.meta().term;
    if current_timeline(&**disk, replica) != Some(Timeline::of(&replica.shard, term)) {
        return Ok(());
    }
    let replay = Replay {
        backup: dir.join("shard.rdb"),
        archive: PathBuf::from(ARCHIVE_DIR),
        until_ms: u64::MAX,
        output_dir: dir.join("restored"),
        new_shard: None,
        last_index: Some(replica.index),
    };
    let report = replay.run(disk)?;
    if let Some(error) = report.error {
        return Err(format!("the replay from index {index} failed: {error}").into());
    }
    let (index, digest) = load(disk, &report.file)?;
    if (index, digest) != (replica.index, replica.digest) {
        return Err(format!("it restores to {digest} at index {index}, unlike {replica:?}").into());
    }
    Ok(())
}

/// Returns the log index and the state digest of a snapshot.
fn load(disk: &Arc<dyn Disk>, path: &Path) -> Result<(LogIndex, u128), Box<dyn Error>> {
    let (file, mut loader) = (SnapshotFile::open(&**disk, path)?, Loader::headerless());
    file.read_state(|chunk| loader.push(chunk))?;
    Ok((file.meta().index, loader.finish()?.digest()))
}
