//! `cluster-cli log prune`: deletes the archived segments that a given backup makes unnecessary.

use std::sync::Arc;

use quoris_storage::{Archive, RealDisk};
use serde_json::json;

use crate::{
    args::Prune,
    failure::{Failure, Outcome},
    output::say,
    progress::Progress,
    restore_plan::VerifiedBackup,
    table::counted,
};

pub fn run(args: &Prune) -> Outcome {
    let mut removed = 0;
    // The archive may be the only copy of what a damaged backup lacks.
    let backup = VerifiedBackup::open(&args.backup, &mut Progress::new(true))?;
    backup.plan().require_complete()?;
    for shard in backup.manifest.shards {
        let archive = Archive::new(Arc::new(RealDisk), &args.archive, &shard.shard);
        let pruned = archive.prune(shard.index);
        removed += pruned.map_err(|error| Failure::unfinished(error.to_string()))?;
    }
    if args.output.json {
        say(json!({ "removed": removed }));
    } else {
        say(format_args!("removed {}", counted(removed as u64, "file")));
    }
    Ok(())
}
