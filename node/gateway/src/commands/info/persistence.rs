//! The `persistence` section of `INFO`.
//!
//! The `aof_*` fields describe the Raft log, and the `rdb_*` fields describe snapshots.

use std::time::Duration;

use quoris_shard::SaveKind;

use super::facts::Facts;
use super::{Maybe, Section, fields, no_lines};
use crate::process::DiskUse;

pub(super) const SECTION: Section = Section {
    name: "persistence",
    title: "Persistence",
    by_default: true,
    fields: FIELDS,
    zeros: &[
        "current_cow_peak",
        "current_cow_size",
        "current_cow_size_age",
        "rdb_last_cow_size",
        "rdb_last_load_keys_expired",
        "rdb_last_load_keys_loaded",
        "aof_rewrites_consecutive_failures",
        "aof_last_cow_size",
        "module_fork_in_progress",
        "module_fork_last_cow_size",
    ],
    lines: no_lines,
};

fields! { FIELDS:
    "loading" => |facts| facts.load.is_some(),
    "async_loading" => |_| false,
    "current_fork_perc" => |_| "0.00",
    "current_save_keys_processed" => |facts| keys(facts).0,
    "current_save_keys_total" => |facts| keys(facts).1,
    "quoris_current_save_bytes" => |facts| facts.saving.since.map_or(0, |_| facts.saving.bytes),
    "rdb_changes_since_last_save" => |facts| {
        facts.gateway.shard.counts.changes.get().saturating_sub(facts.gateway.shard.saves.changes_at_save())
    },
    "rdb_bgsave_in_progress" => |facts| in_progress_for(facts, SaveKind::Save).is_some(),
    "rdb_last_save_time" => |facts| facts.gateway.shard.saves.saved_ms() / 1000,
    "rdb_last_bgsave_status" => |facts| status(facts, SaveKind::Save),
    "rdb_last_bgsave_time_sec" => |facts| last(facts, SaveKind::Save),
    "rdb_current_bgsave_time_sec" => |facts| current(facts, SaveKind::Save),
    "rdb_saves" => |facts| facts.gateway.shard.saves.stats(SaveKind::Save).count,
    "aof_enabled" => |_| true,
    "aof_rewrite_in_progress" => |facts| in_progress_for(facts, SaveKind::Rewrite).is_some(),
    "aof_rewrite_scheduled" => |facts| facts.gateway.shard.saves.scheduled() == Some(SaveKind::Rewrite),
    "aof_last_rewrite_time_sec" => |facts| last(facts, SaveKind::Rewrite),
    "aof_current_rewrite_time_sec" => |facts| current(facts, SaveKind::Rewrite),
    "aof_last_bgrewrite_status" => |facts| status(facts, SaveKind::Rewrite),
    "aof_rewrites" => |facts| facts.gateway.shard.saves.stats(SaveKind::Rewrite).count,
    "aof_last_write_status" => |facts| if facts.status.raft_state.fault.is_none() { "ok" } else { "err" },
    "quoris_disk_total_bytes" => |facts| Maybe(disk(facts).map(|disk| disk.total)),
    "quoris_disk_free_bytes" => |facts| Maybe(disk(facts).map(|disk| disk.free)),
    "quoris_appendfsync" => |facts| facts.config.appendfsync().as_str(),
    "quoris_snapshot_index" => |facts| facts.status.snapshot.map_or(0, |position| position.index),
    "quoris_purged_index" => |facts| facts.status.purged.map_or(0, |position| position.index),
    "quoris_archive_status" => |facts| {
        Maybe(facts.archiving.map(|archiving| if archiving.is_failing { "err" } else { "ok" }))
    },
    "quoris_archived_index" => |facts| {
        Maybe(facts.archiving.map(|archiving| archiving.last.unwrap_or(0)))
    },
    "quoris_archive_lag" => |facts| Maybe(facts.archiving.map(|archiving| {
        let applied = facts.status.applied.map_or(0, |applied| applied.index + 1);
        applied.saturating_sub(archiving.last.map_or(0, |last| last + 1))
    })),
    "loading_start_time" => |facts| Maybe(facts.load.map(|_| facts.gateway.shard.started_ms / 1000)),
    "loading_total_bytes" => |facts| Maybe(facts.load.map(|load| load.total)),
    "loading_loaded_bytes" => |facts| Maybe(facts.load.map(|load| load.loaded)),
    "loading_loaded_perc" => |facts| Maybe(facts.load.map(|load| format!("{:.2}", load.percent()))),
    "loading_eta_seconds" => |facts| Maybe(facts.load.map(|load| load.eta().as_secs())),
}

/// Returns the usage of the file system that holds the data directory.
fn disk(facts: &Facts<'_>) -> Option<DiskUse> {
    facts.gateway.instruments.process().disk(facts.config.dir())
}

/// Returns how long a snapshot with this purpose has been running. Automatic snapshots count as
/// saves.
fn in_progress_for(facts: &Facts<'_>, purpose: SaveKind) -> Option<Duration> {
    let since = match facts.gateway.shard.saves.job() {
        Some(job) => (job.kind == purpose).then_some(job.since),
        None => facts.saving.since.filter(|_| purpose == SaveKind::Save),
    };
    Some(since?.elapsed())
}

fn status(facts: &Facts<'_>, purpose: SaveKind) -> &'static str {
    let is_failing = purpose == SaveKind::Save && facts.saving.is_failing;
    if is_failing || facts.gateway.shard.saves.stats(purpose).failed { "err" } else { "ok" }
}

/// Returns the keys written so far and the total keys of the snapshot in progress.
fn keys(facts: &Facts<'_>) -> (u64, u64) {
    let progress = facts.gateway.shard.engine.borrow().snapshot_progress();
    progress.filter(|_| facts.saving.since.is_some()).unwrap_or_default()
}

/// Returns the duration of the last snapshot in seconds, or -1.
fn last(facts: &Facts<'_>, purpose: SaveKind) -> i64 {
    seconds(facts.gateway.shard.saves.stats(purpose).last_duration)
}

/// Returns the duration of the running snapshot in seconds, or -1.
fn current(facts: &Facts<'_>, purpose: SaveKind) -> i64 {
    seconds(in_progress_for(facts, purpose))
}

fn seconds(time: Option<Duration>) -> i64 {
    time.map_or(-1, |time| time.as_secs() as i64)
}
