//! Status replies for slot migrations (*jobs*), available on every node.

use quoris_cluster::{Cluster, MigrationProgress};
use quoris_engine::spec::Traits;
use quoris_engine::{Args, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;
use quoris_topology::format::Field;
use quoris_topology::migration::Phase;
use quoris_topology::{JobId, Migration, SlotRange};

use super::migrate::format_range;
use super::views::write_fields;
use super::{admin_spec, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope};

/// CLUSTER GETSLOTMIGRATIONS
pub(super) const GETSLOTMIGRATIONS: NodeCommand = NodeCommand::new(
    Scope::Refused,
    admin_spec("getslotmigrations", "9.0.0", "Lists migrations, the newest first.")
        .redis_difference("Every node reports all migrations of the cluster, with their progress.")
        .traits(Traits::OBSERVER_POLL),
    get_slot_migrations,
)
.requirement(Requirement::None);

type Fields = Vec<(&'static str, Field)>;

fn text(text: &(impl ToString + ?Sized)) -> Field {
    Field::Text(text.to_string())
}

/// Returns the running and recently finished jobs, newest first.
fn jobs(cluster: &Cluster) -> Vec<Migration> {
    let topology = cluster.view.topology();
    let all = topology.migrations().iter().chain(topology.finished_migrations());
    let mut all: Vec<_> = all.cloned().collect();
    all.sort_by_key(|job| std::cmp::Reverse(job.started_ms));
    all
}

pub(super) fn write_all_statuses(cluster: &Cluster, reply: &mut Writer<'_>) {
    let jobs = jobs(cluster);
    reply.array(jobs.len());
    jobs.iter().for_each(|job| write_fields(&status_fields(cluster, job), reply));
}

pub(super) fn write_status(cluster: &Cluster, id: JobId, reply: &mut Writer<'_>) {
    let job = cluster.view.topology().migration(id).cloned();
    reply.array(usize::from(job.is_some()));
    job.iter().for_each(|job| write_fields(&status_fields(cluster, job), reply));
}

fn join_ranges(slots: &[SlotRange], format: impl Fn(SlotRange) -> String) -> String {
    slots.iter().copied().map(format).collect::<Vec<_>>().join(" ")
}

/// Returns the progress of the job's current attempt, which is not part of the topology.
fn progress(cluster: &Cluster, job: &Migration) -> MigrationProgress {
    let reported =
        cluster.migrations.progress_of(job.id).filter(|reported| reported.attempt == job.attempt);
    let mut progress = reported.unwrap_or_default();
    if job.phase == Phase::Moved {
        (progress.keys_total, progress.keys_sent) = (job.keys, job.keys);
        progress.bytes_sent = job.bytes;
    }
    progress
}

fn state_name(job: &Migration, progress: &MigrationProgress) -> &'static str {
    match job.phase {
        Phase::Moved => "moved",
        Phase::Cancelled => "cancelled",
        Phase::Started if progress.is_sealed => "sealed",
        Phase::Started if job.is_paused => "paused",
        Phase::Started => "streaming",
    }
}

fn last_error(job: &Migration, progress: &MigrationProgress) -> String {
    let has_current_error = !job.is_decided() && !progress.last_error.is_empty();
    if has_current_error { progress.last_error.clone() } else { job.reason.clone() }
}

/// The node IDs of the source and target shard's leaders; empty if unknown.
fn leaders(cluster: &Cluster, job: &Migration) -> [String; 2] {
    [job.from, job.to].map(|shard| {
        cluster.leaders.leader_of(shard).map_or_else(String::new, |leader| leader.to_string())
    })
}

/// Returns the fields of `CLUSTER MIGRATION STATUS`: Redis's, plus the progress.
fn status_fields(cluster: &Cluster, job: &Migration) -> Fields {
    let progress = progress(cluster, job);
    let is_import = job.to == cluster.view.shard_id();
    let [source_node, dest_node] = leaders(cluster, job);
    let mut fields = vec![
        ("id", text(&job.id)),
        ("slots", text(&join_ranges(&job.slots, |range| range.to_string()))),
        ("source", text(&job.from)),
        ("dest", text(&job.to)),
        ("operation", text(&if is_import { "IMPORT" } else { "MIGRATE" })),
        ("state", text(&state_name(job, &progress))),
        ("last_error", text(&last_error(job, &progress))),
        ("retries", Field::Integer(job.attempt.saturating_sub(1).into())),
        ("source_node", text(&source_node)),
        ("dest_node", text(&dest_node)),
    ];
    fields.extend(progress_fields(job, &progress));
    fields
}

fn progress_fields(job: &Migration, progress: &MigrationProgress) -> Fields {
    vec![
        ("attempt", Field::Integer(job.attempt.into())),
        ("keys_total", Field::Integer(progress.keys_total)),
        ("keys_sent", Field::Integer(progress.keys_sent)),
        ("bytes_sent", Field::Integer(progress.bytes_sent)),
        ("bytes_per_second", Field::Integer(progress.bytes_per_second)),
        ("started_ms", Field::Integer(job.started_ms)),
        ("ended_ms", Field::Integer(job.ended_ms)),
    ]
}

fn get_slot_migrations(
    cx: &mut NodeCx<'_>,
    _: Args<'_>,
    reply: &mut Writer<'_>,
) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let jobs = jobs(&cluster);
    reply.array(jobs.len());
    for job in &jobs {
        let progress = progress(&cluster, job);
        let is_import = job.to == cluster.view.shard_id();
        let [source, target] = leaders(&cluster, job);
        let state = match job.phase {
            Phase::Moved => "success",
            Phase::Cancelled => "cancelled",
            Phase::Started => state_name(job, &progress),
        };
        let last_ms = job.ended_ms.max(job.started_ms);
        let mut fields = vec![
            ("name", text(&job.id)),
            ("operation", text(&if is_import { "IMPORT" } else { "EXPORT" })),
            ("slot_ranges", text(&join_ranges(&job.slots, format_range))),
            ("target_node", text(&target)),
            ("source_node", text(&source)),
            ("create_time", Field::Integer(job.started_ms / 1000)),
            ("last_update_time", Field::Integer(last_ms / 1000)),
            ("last_ack_time", Field::Integer(last_ms / 1000)),
            ("state", text(state)),
            ("message", text(&last_error(job, &progress))),
            ("cow_size", Field::Integer(0)),
            ("source", text(&job.from)),
            ("dest", text(&job.to)),
        ];
        fields.extend(progress_fields(job, &progress));
        write_fields(&fields, reply);
    }
    Ok(Outcome::Done)
}
