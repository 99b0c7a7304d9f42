//! `cluster-cli reshard` and `rebalance`. [`balance`] plans which slots to migrate; the cluster
//! runs the migrations.

pub mod balance;
pub mod measure;
pub mod migrate;

use self::migrate::confirm_and_migrate;
use crate::{
    args::{BalanceMetric, ChangeOptions, Rebalance, Reshard},
    connect::{
        Client, Connector,
        naming::{ResolveName, shard_letter},
    },
    error::{CliError, CliResult},
    slots::jobs::{
        job::{MigrationJob, list_jobs},
        watch::{require_success, watch},
    },
    view::{Owners, View, format_slots, slots_in},
};

/// Runs `reshard`.
pub async fn reshard(args: &Reshard, connector: &Connector) -> CliResult {
    let PlanningState { mut client, view, owners, mut active_jobs } =
        PlanningState::fetch(Client::open(&args.options.node, connector).await?).await?;
    let to = view.resolve_shard(&args.to)?;
    let mut relies_on_jobs = false;
    let moves = if let Some(slots) = &args.slots {
        let moves = balance::move_slots(&owners, &slots.0, to);
        relies_on_jobs = moves != balance::move_slots(&view.owners(), &slots.0, to);
        moves
    } else {
        let count = args.count.expect("clap requires --count or --slots");
        let from = source_shards(&view, &args.from, to)?;
        let available = owners.iter().flatten().filter(|owner| from.contains(owner)).count();
        if usize::from(count) > available {
            return Err(CliError::aborted(format!(
                "cannot migrate {count} slots: the source shards own only {available}"
            )));
        }
        balance::move_count(&owners, view.shards.len(), &from, to, count)
    };
    let nothing_to_do = "the target already owns these slots, or they are migrating to it";
    confirm_and_migrate(&mut client, &view, &moves, &args.options, nothing_to_do).await?;
    active_jobs.retain(|job| relies_on_jobs && job.dest == view.shards[to].id);
    wait_for_jobs(&mut client, &active_jobs, &args.options).await
}

/// Runs `rebalance`.
pub async fn rebalance(args: &Rebalance, connector: &Connector) -> CliResult {
    let PlanningState { mut client, view, owners, active_jobs } =
        PlanningState::fetch(Client::open(&args.options.node, connector).await?).await?;
    let mut weights = vec![1.0; view.shards.len()];
    for weight in &args.weights {
        weights[view.resolve_shard(&weight.shard)?] = weight.weight;
    }
    if weights.iter().all(|weight| *weight == 0.0) {
        return Err(CliError::aborted("at least one shard must have a weight above 0"));
    }
    let costs =
        measure::measure_costs(&view, client.connector(), args.by, args.sample_duration).await?;
    let moves = balance::rebalance(&owners, &weights, &costs, args.threshold / 100.0);
    let balanced_message = match args.by {
        BalanceMetric::Slots => {
            "every shard has its share of the slots, including migrations in progress"
        }
        _ => "no slot migration would improve the balance",
    };
    confirm_and_migrate(&mut client, &view, &moves, &args.options, balanced_message).await?;
    wait_for_jobs(&mut client, &active_jobs, &args.options).await
}

/// Waits for migrations that the plan has counted as done, such as those of an interrupted run.
async fn wait_for_jobs(
    client: &mut Client,
    jobs: &[MigrationJob],
    options: &ChangeOptions,
) -> CliResult {
    if jobs.is_empty() || options.detach || options.confirmation.dry_run {
        return Ok(());
    }
    let ids: Vec<String> = jobs.iter().map(|job| job.id.clone()).collect();
    require_success(&watch(client, &ids, options.output.json).await?)
}

/// A client and the slot ownership on which a plan is based.
pub struct PlanningState {
    pub client: Client,
    pub view: View,
    /// The owner of each slot. A migrating slot counts as owned by its target.
    pub owners: Owners,
    pub active_jobs: Vec<MigrationJob>,
}

impl PlanningState {
    /// Fetches the topology and the active jobs. Fails if any slot has no owner.
    pub async fn fetch(mut client: Client) -> CliResult<Self> {
        // In the other order, a job that ends in between would be missing from both.
        let mut active_jobs = list_jobs(&mut client).await?;
        active_jobs.retain(|job| !job.has_ended());
        let view = client.view().await?;
        let gaps = view.unowned_slots();
        if !gaps.is_empty() {
            let gaps = format_slots(&gaps);
            return Err(CliError::aborted(format!(
                "no shard owns slots {gaps}; see `cluster-cli doctor`"
            )));
        }
        let mut owners = view.owners();
        for job in &active_jobs {
            let target = view.shards.iter().position(|shard| shard.id == job.dest);
            slots_in(&job.slots).for_each(|slot| owners[slot.index()] = target);
        }
        Ok(Self { client, view, owners, active_jobs })
    }
}

/// Resolves the `--from` names to shard indexes. The default is all shards but the target.
fn source_shards(view: &View, names: &[String], to: usize) -> CliResult<Vec<usize>> {
    if names.is_empty() {
        return Ok((0..view.shards.len()).filter(|index| *index != to).collect());
    }
    let indexes: Vec<usize> =
        names.iter().map(|name| view.resolve_shard(name)).collect::<CliResult<_>>()?;
    if indexes.contains(&to) {
        let letter = shard_letter(to);
        return Err(CliError::aborted(format!("shard {letter} cannot be both source and target")));
    }
    Ok(indexes)
}
