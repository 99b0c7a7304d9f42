//! Restores the definitions of search indexes, and the spelling dictionaries.

use std::time::Duration;

use quoris_diagnostics::status::{BUILDING_INDEXES, FAILED_INDEXES};
use quoris_topology::{Dictionary, IndexRecord};
use tokio::time::sleep;

use crate::{
    connect::{diagnostics::info_number, retry},
    error::{CliError, CliResult, ErrorCode},
    indexes::{IndexServer, Indexes, from_records},
    terminal::Progress,
    view::Shard,
    writer::Writer,
};

/// How long the topology group may be unable to commit.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Creates the indexes, aliases and dictionaries, and waits until every leader can search.
pub async fn restore(
    records: &[IndexRecord],
    dictionaries: &[Dictionary],
    target: &mut Writer,
    progress: &mut Progress,
) -> CliResult {
    if records.is_empty() && dictionaries.is_empty() {
        return Ok(());
    }
    progress.step("building the search indexes");
    create_and_build(&from_records(records, dictionaries), target).await.map_err(|error| {
        CliError::unfinished(format!("the keys are restored, but not all search indexes: {error}"))
    })
}

async fn create_and_build(indexes: &Indexes, target: &mut Writer) -> CliResult {
    let apply = async || {
        let mut server = IndexServer::new(target.connect().await?, /* is_quoris */ true);
        server.apply(indexes, &Indexes::new()).await
    };
    let is_permanent = |error: &CliError| error.code != ErrorCode::Unreachable;
    let refusals = retry::with_backoff(RETRY_TIMEOUT, is_permanent, apply).await?;
    if let Some((name, reason)) = refusals.first_key_value() {
        return Err(CliError::unfinished(format!("{name}: {reason}")));
    }
    while retry::with_backoff(RETRY_TIMEOUT, is_permanent, async || is_building(target).await)
        .await?
    {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn is_building(target: &mut Writer) -> CliResult<bool> {
    let (status, mut is_building) = (target.cluster_status().await?, false);
    for leader in status.view.shards.iter().filter(|it| !it.slots.is_empty()).map(Shard::leader) {
        let (leader, report) = leader
            .and_then(|leader| Some((leader, status.report(&leader.id)?)))
            .ok_or_else(|| CliError::unreachable("a shard has no reachable leader"))?;
        let has_any = |field| info_number(&report.server_info, field) > Some(0_u64);
        if has_any(FAILED_INDEXES) {
            return Err(CliError::unfinished(format!(
                "{} has discarded an index; see `cluster-cli doctor`",
                leader.address
            )));
        }
        is_building |= has_any(BUILDING_INDEXES);
    }
    Ok(is_building)
}
