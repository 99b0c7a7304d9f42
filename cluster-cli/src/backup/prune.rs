//! `cluster-cli log prune`: deletes the archived segments that a given backup makes unnecessary.

use std::sync::Arc;

use quoris_storage::{Archive, RealDisk};
use quoris_types::LogIndex;
use serde_json::json;

use crate::{
    args::Prune,
    backup::restore_plan::VerifiedBackup,
    error::{CliError, CliResult},
    system::random_bytes,
    table::pluralize,
    terminal::Progress,
};

/// Removes the segments that hold nothing after `index`, and returns their number.
pub fn prune_timeline(archive: &Archive, index: LogIndex) -> CliResult<usize> {
    let writer = format!("prune-{:016x}", u64::from_le_bytes(random_bytes()?));
    archive.prune(index, &writer).map_err(CliError::unfinished)
}

pub fn run(args: &Prune) -> CliResult {
    let mut removed = 0;
    // The archive may be the only copy of what a damaged backup lacks.
    let backup = VerifiedBackup::open(&args.backup, &mut Progress::new(true))?;
    backup.plan().require_complete()?;
    for shard in backup.manifest.shards {
        let archive = Archive::new(Arc::new(RealDisk), &args.archive, &shard.timeline());
        removed += prune_timeline(&archive, shard.index)?;
    }
    let text = format!("removed {}", pluralize(removed as u64, "file"));
    args.output.print(json!({ "removed": removed }), text);
    Ok(())
}
