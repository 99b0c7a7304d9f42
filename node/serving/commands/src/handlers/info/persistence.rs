//! The `persistence` section of `INFO`.
//!
//! The `aof_*` fields describe the Raft log, and the `rdb_*` fields describe snapshots.

use std::time::Duration;

use quoris_storage::disk::DiskSpace;
use quoris_types::LogIndex;

use super::context::InfoContext;
use super::value::FieldValue;
use super::{Rule, Section, fields};
use crate::saves::SaveKind;

pub(super) const SECTION: Section = Section {
    fields: FIELDS,
    zero_fields: &[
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
    ..Section::new("persistence", "Persistence", Rule::Gateway)
};

fields! { FIELDS:
    "loading" => |cx| cx.loading.is_some(),
    "async_loading" => |_| false,
    "current_fork_perc" => |_| "0.00",
    "current_save_keys_processed" => |cx| snapshot_key_progress(cx).0,
    "current_save_keys_total" => |cx| snapshot_key_progress(cx).1,
    "quoris_current_save_bytes" => |cx| cx.snapshot.started_at.map_or(0, |_| cx.snapshot.bytes),
    "rdb_changes_since_last_save" => |cx| {
        cx.server.shard.stats().changes.get().saturating_sub(cx.server.saves.stats(SaveKind::Save).changes)
    },
    "rdb_bgsave_in_progress" => |cx| in_progress_for(cx, SaveKind::Save).is_some(),
    "rdb_last_save_time" => |cx| cx.server.saves.stats(SaveKind::Save).last_success_ms / 1000,
    "rdb_last_bgsave_status" => |cx| last_save_status(cx, SaveKind::Save),
    "rdb_last_bgsave_time_sec" => |cx| last_duration_s(cx, SaveKind::Save),
    "rdb_current_bgsave_time_sec" => |cx| current_duration_s(cx, SaveKind::Save),
    "rdb_saves" => |cx| cx.server.saves.stats(SaveKind::Save).count,
    "aof_enabled" => |cx| !cx.config.is_in_memory(),
    "aof_rewrite_in_progress" => |cx| in_progress_for(cx, SaveKind::Rewrite).is_some(),
    "aof_rewrite_scheduled" => |cx| cx.server.saves.scheduled() == Some(SaveKind::Rewrite),
    "aof_last_rewrite_time_sec" => |cx| last_duration_s(cx, SaveKind::Rewrite),
    "aof_current_rewrite_time_sec" => |cx| current_duration_s(cx, SaveKind::Rewrite),
    "aof_last_bgrewrite_status" => |cx| last_save_status(cx, SaveKind::Rewrite),
    "aof_rewrites" => |cx| cx.server.saves.stats(SaveKind::Rewrite).count,
    "aof_last_write_status" => |cx| FieldValue::Status { is_ok: cx.status.raft_state.fault.is_none() },
    "quoris_disk_total_bytes" => |cx| disk(cx).map(|disk| disk.total_bytes),
    "quoris_disk_free_bytes" => |cx| disk(cx).map(|disk| disk.free_bytes),
    "quoris_disk_writable_bytes" => |cx| {
        cx.server.shard.try_group().and_then(|group| group.own_disk_writable_bytes())
    },
    "quoris_persistence" => |cx| cx.config.persistence().as_str(),
    "quoris_appendfsync" => |cx| cx.config.appendfsync().as_str(),
    "quoris_snapshot_index" => |cx| cx.status.snapshot.map_or(LogIndex::FIRST, |position| position.index),
    "quoris_purged_index" => |cx| cx.status.purged.map_or(LogIndex::FIRST, |position| position.index),
    "quoris_archive_status" => |cx| {
        cx.archive.map(|archive| FieldValue::Status { is_ok: !archive.is_failing })
    },
    "quoris_archived_index" => |cx| {
        cx.archive.map(|archive| archive.last.unwrap_or(LogIndex::FIRST))
    },
    "quoris_archive_lag" => |cx| cx.archive.map(|archive| {
        let applied = cx.status.applied.map_or(LogIndex::FIRST, |applied| applied.index + 1);
        applied.entries_since(LogIndex::after(archive.last))
    }),
    "quoris_archive_gaps" => |cx| cx.archive.map(|archive| archive.gaps),
    "loading_start_time" => |cx| cx.loading.map(|_| cx.server.shard.started_ms() / 1000),
    "loading_total_bytes" => |cx| cx.loading.map(|status| status.total_bytes),
    "loading_loaded_bytes" => |cx| cx.loading.map(|status| status.loaded_bytes),
    "loading_loaded_perc" => |cx| cx.loading.map(|status| FieldValue::Decimal { value: status.percent(), digits: 2 }),
    "loading_eta_seconds" => |cx| cx.loading.map(|status| status.eta().as_secs()),
}

/// Returns the usage of the file system that holds the data directory.
fn disk(cx: &InfoContext<'_>) -> Option<DiskSpace> {
    cx.server.storage.disk.space(cx.config.dir()).ok()
}

/// Returns how long a snapshot of this kind has been running. Automatic snapshots count as saves.
fn in_progress_for(cx: &InfoContext<'_>, kind: SaveKind) -> Option<Duration> {
    let started_at = match cx.server.saves.job() {
        Some(job) => (job.kind == kind).then_some(job.started_at),
        None => cx.snapshot.started_at.filter(|_| kind == SaveKind::Save),
    };
    Some(started_at?.elapsed())
}

fn last_save_status(cx: &InfoContext<'_>, kind: SaveKind) -> FieldValue {
    let is_failing = kind == SaveKind::Save && cx.snapshot.is_failing;
    FieldValue::Status { is_ok: !is_failing && !cx.server.saves.stats(kind).failed }
}

/// Returns the keys written so far and the total keys of the snapshot in progress.
fn snapshot_key_progress(cx: &InfoContext<'_>) -> (u64, u64) {
    let progress = cx.server.shard.engine_stats().snapshot_progress;
    progress.filter(|_| cx.snapshot.started_at.is_some()).unwrap_or_default()
}

/// Returns the duration of the last snapshot in seconds, or -1.
fn last_duration_s(cx: &InfoContext<'_>, kind: SaveKind) -> i64 {
    seconds_or_minus_one(cx.server.saves.stats(kind).last_duration)
}

/// Returns the duration of the running snapshot in seconds, or -1.
fn current_duration_s(cx: &InfoContext<'_>, kind: SaveKind) -> i64 {
    seconds_or_minus_one(in_progress_for(cx, kind))
}

fn seconds_or_minus_one(duration: Option<Duration>) -> i64 {
    duration.map_or(-1, |duration| duration.as_secs() as i64)
}
