//! Executes a migration plan: shows it, asks for confirmation, starts the jobs and watches them.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::balance::Move;
use crate::{
    args::ChangeOptions,
    connect::{Client, naming::shard_letter},
    error::{CliError, CliResult},
    slots::jobs::{
        job::{JobState, MigrationJob, list_jobs},
        watch::{require_success, watch},
    },
    table::{format_count, format_table, pluralize},
    terminal::{confirm, eprint_line, print_line},
    view::{Member, Shard, Slot, View, format_slots, slot_count, slots_in},
};

/// More ranges than this are counted, not listed.
const RANGES_LISTED_MAX: usize = 3;

/// Shows the plan, asks for confirmation and migrates the slots.
/// Without moves, only prints `nothing_to_do`.
pub async fn confirm_and_migrate(
    client: &mut Client,
    view: &View,
    moves: &[Move],
    options: &ChangeOptions,
    nothing_to_do: &str,
) -> CliResult {
    if moves.is_empty() {
        options.output.print(plan_json(view, moves), nothing_to_do);
        return Ok(());
    }
    if options.confirmation.dry_run {
        options.output.print(plan_json(view, moves), describe(view, moves));
        return Ok(());
    }
    if !options.output.json {
        eprint_line(describe(view, moves));
    }
    confirm(
        "Migrate these slots? They remain available during the migration.",
        options.confirmation.yes,
    )?;
    migrate(client, view, moves, options).await
}

/// Migrates the slots and waits for completion, unless `--detach` is set.
pub async fn migrate(
    client: &mut Client,
    view: &View,
    moves: &[Move],
    options: &ChangeOptions,
) -> CliResult {
    let ids = start_jobs(client, view, moves).await?;
    let as_json = options.output.json;
    if options.detach {
        let jobs = pluralize(ids.len() as u64, "job");
        let text = format!("{jobs} started; see `cluster-cli jobs watch`");
        options.output.print(json!({ "jobs": ids }), text);
        return Ok(());
    }
    require_success(&watch(client, &ids, as_json).await?)?;
    verify_ownership(&client.view().await?, view, moves)?;
    if !as_json {
        print_line(format_args!("migrated {}", pluralize(total_slots(moves) as u64, "slot")));
    }
    Ok(())
}

/// Starts the jobs and returns their IDs. The reply can be lost, so success is determined by
/// listing the jobs.
async fn start_jobs(client: &mut Client, view: &View, moves: &[Move]) -> CliResult<Vec<String>> {
    let existing_ids: BTreeSet<String> =
        list_jobs(client).await?.into_iter().map(|job| job.id).collect();
    let mut command: Vec<String> = vec!["CLUSTER".into(), "MIGRATESLOTS".into()];
    for migration in moves {
        command.push("SLOTSRANGE".into());
        command.extend(
            migration
                .slots
                .iter()
                .flat_map(|range| [range.start().to_string(), range.end().to_string()]),
        );
        command
            .extend(["NODE".into(), representative_node(&view.shards[migration.to])?.id.clone()]);
    }
    let args: Vec<&str> = command.iter().map(String::as_str).collect();
    let reply = client.call(&args).await;
    let jobs = list_jobs(client).await?;
    let started: Vec<String> = jobs
        .iter()
        .filter(|job| {
            !existing_ids.contains(&job.id)
                && moves.iter().any(|migration| job_matches(job, migration, view))
        })
        .map(|job| job.id.clone())
        .collect();
    if started.len() >= moves.len() {
        return Ok(started);
    }
    reply?;
    Err(CliError::unfinished(
        "the cluster accepted the migrations but does not list all of them; see `cluster-cli \
         jobs`",
    ))
}

fn job_matches(job: &MigrationJob, migration: &Move, view: &View) -> bool {
    job.slots == migration.slots
        && job.dest == view.shards[migration.to].id
        && (job.source.is_empty() || job.source == view.shards[migration.from].id)
        && job.state != JobState::Cancelled
}

/// Returns a node that identifies the shard, preferably its leader.
fn representative_node(shard: &Shard) -> CliResult<&Member> {
    let member = shard.leader().or(shard.members.first());
    member.ok_or_else(|| CliError::aborted("cannot migrate slots to a shard without nodes"))
}

/// Checks the final slot ownership, because jobs can drop out of the history and other migrations
/// can interfere.
fn verify_ownership(after: &View, before: &View, moves: &[Move]) -> CliResult {
    let owners = after.owners();
    for migration in moves {
        let target = &before.shards[migration.to].id;
        let is_migrated = |slot: Slot| {
            owners[slot.index()].is_some_and(|index| after.shards[index].id == *target)
        };
        if let Some(slot) = slots_in(&migration.slots).find(|slot| !is_migrated(*slot)) {
            return Err(CliError::unfinished(format!(
                "slot {slot} is not owned by its target shard; see `cluster-cli status`, and \
                 run the command again"
            )));
        }
    }
    Ok(())
}

fn total_slots(moves: &[Move]) -> usize {
    moves.iter().map(|migration| slot_count(&migration.slots)).sum()
}

/// Formats the plan as a table.
pub fn describe(view: &View, moves: &[Move]) -> String {
    let name = |index: usize| {
        let shard = &view.shards[index];
        let member = shard.leader().or(shard.members.first());
        let address = member.map_or_else(String::new, |member| member.address.to_string());
        format!("{} {address}", shard_letter(index))
    };
    let row = |migration: &Move| {
        let omitted = migration.slots.len().saturating_sub(RANGES_LISTED_MAX);
        let mut ranges = format_slots(&migration.slots[..migration.slots.len() - omitted]);
        if omitted > 0 {
            ranges.extend([" and ", &omitted.to_string(), " more ranges"]);
        }
        vec![
            name(migration.from),
            name(migration.to),
            format_count(slot_count(&migration.slots) as u64),
            ranges,
        ]
    };
    let rows: Vec<Vec<String>> = moves.iter().map(row).collect();
    let table = format_table(&["FROM SHARD", "TO SHARD", "SLOTS", "RANGES"], &rows, &[2]);
    format!("{table}{} in total", pluralize(total_slots(moves) as u64, "slot"))
}

pub fn plan_json(view: &View, moves: &[Move]) -> Value {
    let migration = |migration: &Move| {
        let (from, to) = (&view.shards[migration.from].id, &view.shards[migration.to].id);
        json!({ "from": from, "to": to, "slots": migration.slots, "slot_count": slot_count(&migration.slots) })
    };
    let moves: Vec<Value> = moves.iter().map(migration).collect();
    json!({ "moves": moves })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::diagnostics::fixture::{healthy_view, slot_ranges};

    fn sample_moves() -> Vec<Move> {
        vec![Move {
            from: 0,
            to: 1,
            slots: slot_ranges(&[(0, 9), (11, 11), (13, 13), (15, 15), (17, 18)]),
        }]
    }

    #[test]
    fn plan_abbreviates_many_ranges() {
        let expected = "\
FROM SHARD        TO SHARD          SLOTS  RANGES
A 127.0.0.1:7000  B 127.0.0.1:7003     15  0-9, 11, 13 and 2 more ranges
15 slots in total";
        assert_eq!(describe(&healthy_view(), &sample_moves()), expected);
    }

    #[test]
    fn verify_detects_slots_that_did_not_move() {
        let (before, mut after) = (healthy_view(), healthy_view());
        assert!(verify_ownership(&after, &before, &sample_moves()).is_err());
        after.shards[1].slots.extend(slot_ranges(&[(0, 18)]));
        after.shards[0].slots = slot_ranges(&[(19, 8191)]);
        assert!(verify_ownership(&after, &before, &sample_moves()).is_ok());
    }
}
