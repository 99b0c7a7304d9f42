//! Commands that start and control slot migrations, in the syntax of Valkey 9 and of Redis 8.4. Any
//! node accepts them: the topology group records each job, and the source and target shards carry
//! it out.
//!
//! A *job* migrates slots from one shard to another. It is *decided* once it has completed or been
//! canceled.

use std::time::Duration;

use quoris_cluster::{Cluster, CommitError};
use quoris_engine::spec::{Arg, Traits, block, integer, one_of, string, token};
use quoris_engine::{Args, CommandError, Result, error};
use quoris_gateway::Outcome;
use quoris_resp::{Writer, parse_i64};
use quoris_topology::format::Liveness;
use quoris_topology::migration::{MigrationSpec, Step};
use quoris_topology::{Change, JobId, Migration, NodeId, SLOT_COUNT, ShardId, SlotRange, Topology};
use quoris_types::SlotSet;
use tokio::time::{Instant, sleep, timeout};

use super::{admin_spec, failure, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::server::Server;

const TOPOLOGY_UNAVAILABLE: CommandError =
    CommandError::fixed("CLUSTERDOWN the topology group cannot commit changes at the moment");
const NO_RANGES: CommandError = CommandError::fixed("ERR No slot ranges specified");
const NO_END: CommandError = CommandError::fixed("ERR No end slot for final slot range");
const OVERLAP: CommandError = CommandError::fixed("ERR Slot ranges in migrations overlap");
const NO_MIGRATIONS: CommandError = CommandError::fixed("ERR No migrations ongoing");
const MANY_SOURCES: CommandError =
    CommandError::fixed("ERR slots belong to different source nodes");

const RANGES: &[Arg] = &[integer("start-slot"), integer("end-slot")];
const JOB: &[Arg] = &[string("task-id").after("ID"), token("all", "ALL")];
const ONE_JOB: &[Arg] = &[string("task-id").after("ID")];

/// `CLUSTER MIGRATESLOTS SLOTSRANGE start-slot end-slot [start-slot end-slot …] NODE node-id
/// [SLOTSRANGE …]`
pub(super) const MIGRATESLOTS: NodeCommand = NodeCommand::new(
    Scope::Refused,
    admin_spec("migrateslots", "9.0.0", "Migrates slots to the shard of a node.")
        .sub_args(&[block(
            "migration",
            &[
                block("range", RANGES).after("SLOTSRANGE").multiple(),
                string("node-id").after("NODE"),
            ],
        )
        .multiple()])
        .arity(-4)
        .redis_difference("Can be sent to any node, for slots of any shard."),
    migrate_slots,
);

/// CLUSTER CANCELSLOTMIGRATIONS
pub(super) const CANCELSLOTMIGRATIONS: NodeCommand = NodeCommand::new(
    Scope::Refused,
    admin_spec(
        "cancelslotmigrations",
        "9.0.0",
        "Cancels all migrations whose outcome is not decided yet.",
    )
    .redis_difference("Can be sent to any node, and affects the migrations of all shards."),
    cancel_slot_migrations,
);

/// `CLUSTER MIGRATION IMPORT start-slot end-slot [start-slot end-slot …] | STATUS [ID task-id |
/// ALL] | CANCEL ID task-id | CANCEL ALL | PAUSE ID task-id | RESUME ID task-id`
pub(super) const MIGRATION: NodeCommand = NodeCommand::new(
    Scope::Refused,
    admin_spec(
        "migration",
        "8.4.0",
        "Migrates slots to this node's shard, and monitors or controls migrations.",
    )
    .sub_args(&[one_of(
        "subcommand",
        &[
            block("import", RANGES).after("IMPORT").multiple(),
            one_of("cancel", JOB).after("CANCEL"),
            one_of("status", JOB).after("STATUS").optional(),
            one_of("pause", ONE_JOB).after("PAUSE"),
            one_of("resume", ONE_JOB).after("RESUME"),
        ],
    )])
    .arity(-3)
    .redis_difference("Can be sent to any node, covers all migrations, and can also pause them.")
    .traits(Traits::HAS_STATUS_FORM),
    migration,
);

/// The slots that a client wants migrated, and their target shard.
struct MigrationRequest {
    slots: Vec<SlotRange>,
    target_shard: ShardId,
}

fn migrate_slots(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let topology = cluster.view.topology();
    let (mut parser, mut requests) = (args.options(2), Vec::new());
    while parser.has_more() {
        parser.require("slotsrange")?;
        let (slots, end) = parse_ranges(&args, parser.position())?;
        parser = args.options(end);
        parser.require("node")?;
        let target_shard = shard_of(&topology, parser.value()?)?;
        requests.push(MigrationRequest { slots, target_shard });
    }
    let specs = build_job_specs(cx.server, &topology, &requests)?;
    start_jobs(cx, specs, |reply| reply.simple("OK"))
}

fn cancel_slot_migrations(cx: &mut NodeCx<'_>, _: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let jobs = undecided_jobs(&*require_cluster(cx)?);
    if jobs.is_empty() {
        return Err(NO_MIGRATIONS);
    }
    cancel_jobs(cx, jobs, |reply, _| reply.simple("OK"))
}

fn migration(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    if args.is_keyword(2, "import") {
        return import(cx, &args);
    }
    let is_all = args.len() == 4 && args.is_keyword(3, "all");
    if args.is_keyword(2, "status") && (is_all || args.len() == 3) {
        super::migrations::write_all_statuses(&cluster, reply);
        return Ok(Outcome::Done);
    }
    if args.is_keyword(2, "cancel") && is_all {
        return cancel_jobs(cx, undecided_jobs(&cluster), |reply, count| {
            reply.integer(count as i64)
        });
    }
    if args.len() != 5 || !args.is_keyword(3, "id") {
        return Err(error::SYNTAX);
    }
    let text = quoris_resp::excerpt(&args[4]);
    let topology = cluster.view.topology();
    let known_id = text.parse().ok().filter(|id| topology.migration(*id).is_some());
    let id: JobId = known_id.ok_or_else(|| failure(format!("migration {text} is not known")))?;
    if args.is_keyword(2, "status") {
        super::migrations::write_status(&cluster, id, reply);
        Ok(Outcome::Done)
    } else if args.is_keyword(2, "cancel") {
        cancel_jobs(cx, vec![id], |reply, count| reply.integer(count as i64))
    } else if args.is_keyword(2, "pause") || args.is_keyword(2, "resume") {
        let step = if args.is_keyword(2, "pause") { Step::Pause } else { Step::Resume };
        cx.defer(async move |cx| {
            commit_change(&cluster, &cluster.migrations.migration_step(id, step)).await?;
            cx.reply(|reply| reply.simple("OK"))
        })
    } else {
        Err(error::SYNTAX)
    }
}

fn import(cx: &mut NodeCx<'_>, args: &Args<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let (slots, end) = parse_ranges(args, 3)?;
    if end != args.len() {
        return Err(error::INVALID_SLOT);
    }
    let (topology, target_shard) = (cluster.view.topology(), cluster.view.shard_id());
    for slot in slots.iter().flat_map(|range| range.slots()) {
        let owner = topology.shard_of(slot).map(|shard| shard.id);
        let error = match owner {
            Some(owner) if owner == target_shard => "this node is already the owner of the slot",
            Some(_) => continue,
            None => "slot has no owner",
        };
        return Err(failure(format!("{error}: {slot}")));
    }
    let specs = build_job_specs(cx.server, &topology, &[MigrationRequest { slots, target_shard }])?;
    let [MigrationSpec { id, .. }] = specs[..] else { return Err(MANY_SOURCES) };
    start_jobs(cx, specs, move |reply| reply.bulk(id.to_string().as_bytes()))
}

/// Parses pairs of slot numbers up to the first non-numeric argument, and returns that argument's
/// index.
fn parse_ranges(args: &Args<'_>, first_index: usize) -> Result<(Vec<SlotRange>, usize)> {
    let (mut index, mut ranges) = (first_index, Vec::<SlotRange>::new());
    let number = |index: usize| args.try_get(index).and_then(parse_i64);
    while let Some(start) = number(index) {
        if args.try_get(index + 1).is_none() {
            return Err(NO_END);
        }
        let slots = 0..SLOT_COUNT as i64;
        let end = number(index + 1).filter(|end| slots.contains(end) && slots.contains(&start));
        let end = end.ok_or(error::INVALID_SLOT)?;
        let range = SlotRange::new(start as u16, end as u16).map_err(|_| {
            failure(format!("Start slot number {start} is greater than end slot number {end}"))
        })?;
        let overlaps =
            |other: &&SlotRange| other.start() <= range.end() && range.start() <= other.end();
        if let Some(other) = ranges.iter().find(overlaps) {
            let (other, range) = (format_range(*other), format_range(range));
            return Err(failure(format!(
                "Slot range {range} overlaps with previous range {other}"
            )));
        }
        ranges.push(range);
        index += 2;
    }
    if ranges.is_empty() { Err(NO_RANGES) } else { Ok((ranges, index)) }
}

/// Formats a range as `start-end`, even for a single slot, as Valkey does.
pub(super) fn format_range(range: SlotRange) -> String {
    format!("{}-{}", range.start(), range.end())
}

/// Returns the shard of the node whose ID is `arg`.
fn shard_of(topology: &Topology, arg: &[u8]) -> Result<ShardId> {
    let name = quoris_resp::excerpt(arg);
    let id: NodeId = name.parse().map_err(|_| failure(format!("Invalid node name: {name}")))?;
    let node = topology.node(id);
    node.map(|node| node.shard).ok_or_else(|| failure(format!("Unknown node name: {name}")))
}

/// Splits the requests into one job per request and source shard.
fn build_job_specs(
    server: &Server,
    topology: &Topology,
    requests: &[MigrationRequest],
) -> Result<Vec<MigrationSpec>> {
    let mut seen = vec![false; SLOT_COUNT];
    let mut specs: Vec<MigrationSpec> = Vec::new();
    for MigrationRequest { slots, target_shard } in requests {
        let first_spec = specs.len();
        for slot in slots.iter().flat_map(|range| range.slots()) {
            if std::mem::replace(&mut seen[slot.index()], true) {
                return Err(OVERLAP);
            }
            let slot_error = |error: &str| failure(format!("Slot {slot} {error}"));
            let from = topology.shard_of(slot).ok_or_else(|| slot_error("has no node served"))?.id;
            if from == *target_shard {
                return Err(slot_error("is already served by the target shard"));
            }
            if topology.migration_of(slot).is_some_and(|job| !job.is_decided()) {
                return Err(slot_error("is part of another migration"));
            }
            if !specs[first_spec..].iter().any(|spec| spec.from == from) {
                let id = random_job_id(server);
                specs.push(MigrationSpec { id, slots: Vec::new(), from, to: *target_shard });
            }
            let spec = specs.iter_mut().rfind(|spec| spec.from == from);
            append_slot(&mut spec.expect("the source has a job").slots, slot);
        }
    }
    for spec in &specs {
        check_has_leader(&server.gateway.cluster, spec.from, "source")?;
        check_has_leader(&server.gateway.cluster, spec.to, "target")?;
    }
    Ok(specs)
}

fn append_slot(ranges: &mut Vec<SlotRange>, slot: quoris_topology::Slot) {
    let (mut start, end) = (slot.number(), slot.number());
    if let Some(last) = ranges.pop_if(|last| last.end().number() + 1 == end) {
        start = last.start().number();
    }
    ranges.push(SlotRange::new(start, end).expect("start is at most end"));
}

/// Fails if the shard has no live leader.
fn check_has_leader(cluster: &Cluster, shard: ShardId, side: &str) -> Result {
    let is_alive =
        |leader: &NodeId| cluster.monitor.health_of(*leader).liveness != Liveness::Failed;
    if cluster.leaders.leader_of(shard).is_some_and(|leader| is_alive(&leader)) {
        return Ok(());
    }
    Err(CommandError::text(format!("CLUSTERDOWN the {side}, shard {shard}, has no leader now")))
}

fn random_job_id(server: &Server) -> JobId {
    let mut bytes = [0; 20];
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&server.entropy.next_u64().to_be_bytes()[..chunk.len()]);
    }
    JobId::new(bytes)
}

/// Starts all jobs atomically.
fn start_jobs(
    cx: &NodeCx<'_>,
    specs: Vec<MigrationSpec>,
    write_reply: impl Fn(&mut Writer<'_>) + 'static,
) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    cx.defer(async move |cx| {
        wait_until_unlocked(&cluster, &specs).await;
        let last_job_id = specs.last().map(|spec| spec.id);
        let at_ms = cx.gateway.clock.unix_ms();
        commit_change(&cluster, &Change::StartMigrations { specs, at_ms }).await?;
        // Wait for the local topology to catch up, so that the client's next command sees the jobs.
        let deadline = Instant::now() + cluster.peers.timing().quorum_timeout();
        while last_job_id.is_some_and(|id| cluster.view.topology().migration(id).is_none())
            && Instant::now() < deadline
        {
            sleep(Duration::from_millis(1)).await;
        }
        cx.reply(write_reply)
    })
}

/// Waits for at most the quorum timeout until earlier jobs have released the slots of `specs`. A
/// client sees a job end before both shards have cleaned up after it.
async fn wait_until_unlocked(cluster: &Cluster, specs: &[MigrationSpec]) {
    let ranges = specs.iter().flat_map(|spec| &spec.slots);
    let slots: SlotSet = ranges.flat_map(|range| range.slots()).collect();
    let is_unlocked = |(): &()| {
        let topology = cluster.view.topology();
        let locking = topology.migrations().iter().filter(|job| job.locks_slots());
        !locking.flat_map(Migration::slots).any(|slot| slots.contains(slot))
    };
    let mut changes = cluster.view.changes();
    // The topology group rejects the jobs if a slot is still locked.
    let _ = timeout(cluster.peers.timing().quorum_timeout(), changes.wait_for(is_unlocked)).await;
}

fn undecided_jobs(cluster: &Cluster) -> Vec<JobId> {
    let topology = cluster.view.topology();
    let jobs = topology.migrations().iter().filter(|job| !job.is_decided());
    jobs.map(|job| job.id).collect()
}

/// Cancels jobs. A job that was decided in the meantime is an error only if it is the only one.
fn cancel_jobs(
    cx: &NodeCx<'_>,
    jobs: Vec<JobId>,
    write_reply: impl Fn(&mut Writer<'_>, usize) + 'static,
) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    cx.defer(async move |cx| {
        let (mut count, is_single) = (0, jobs.len() == 1);
        for id in jobs {
            let step = Step::Cancel { reason: String::new() };
            match commit_change(&cluster, &cluster.migrations.migration_step(id, step)).await {
                Ok(()) => count += 1,
                Err(error) if is_single || error.code() == "CLUSTERDOWN" => return Err(error),
                Err(_) => {}
            }
        }
        cx.reply(|reply| write_reply(reply, count))
    })
}

async fn commit_change(cluster: &Cluster, change: &Change) -> Result {
    cluster.proposer.commit_change(change).await.map_err(|error| match error {
        CommitError::Refused(reason) => failure(reason),
        CommitError::Unavailable => TOPOLOGY_UNAVAILABLE,
    })
}
