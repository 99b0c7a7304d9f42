//! `cluster-cli drain`: moves all leadership off a node, so that its machine can be taken down
//! without a failover.

use quoris_diagnostics::health::GroupHealth;
use quoris_types::ReplyCode;
use serde_json::json;
use tokio::time::{Duration, Instant, sleep};

use crate::{
    args::Drain,
    connect::{Connection, Connector, diagnostics::fetch_report},
    endpoint::Endpoint,
    error::{CliError, CliResult},
    terminal::{Progress, confirm},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Drains or undrains the nodes one at a time.
pub async fn run(args: &Drain, connector: &Connector) -> CliResult {
    for node in &args.nodes {
        drain(node, args, connector).await?;
    }
    if !args.confirmation.dry_run {
        sleep(args.wait.unwrap_or_default()).await;
    }
    Ok(())
}

async fn drain(node: &Endpoint, args: &Drain, connector: &Connector) -> CliResult {
    let (verb, question) = if args.undo {
        ("UNDRAIN", format!("Allow {node} to become a leader again?"))
    } else {
        ("DRAIN", format!("Drain {node} until it is undrained or restarted?"))
    };
    if args.confirmation.dry_run {
        let text = format!("would ask: {question}");
        args.output.print(json!({ "node": node, "would_drain": !args.undo }), text);
        return Ok(());
    }
    confirm(&question, args.confirmation.yes)?;
    let mut connection = Connection::open(node, connector).await?;
    let mut result = connection.call_with_timeout(&["CLUSTER", verb], args.timeout).await.map(drop);
    if result.is_ok() && !args.undo {
        result = wait_until_follower(&connection.endpoint(), args, connector).await;
    }
    let state = match result {
        Ok(()) if args.undo => "no longer drained",
        Ok(()) => "drained and will not become a leader until it is undrained or restarted",
        // Checked last, because the node may be removed during the transfer.
        Err(error) => match fetch_report(&connection.endpoint(), connector).await {
            Err(cause) if cause.has_code(ReplyCode::NodeRemoved) => {
                "no longer a member and has nothing to drain"
            }
            _ => return Err(error),
        },
    };
    args.output.print(json!({ "node": node, "drained": !args.undo }), format!("{node} is {state}"));
    Ok(())
}

/// Waits until the node leads neither its shard nor, if another voter can take over, the topology
/// group.
async fn wait_until_follower(node: &Endpoint, args: &Drain, connector: &Connector) -> CliResult {
    let deadline = Instant::now() + args.timeout;
    let mut progress = Progress::new(args.output.json);
    loop {
        let report = fetch_report(node, connector).await?;
        let health = report.health.map_err(|error| {
            CliError::unfinished(format!("cannot verify that {node} has stopped leading: {error}"))
        })?;
        let is_leader_of = |group: &GroupHealth| group.leader.as_ref() == Some(&report.id);
        let topology = &health.topology;
        let can_transfer_topology = topology.has_quorum && topology.voters.len() > 1;
        let is_transfer_pending =
            is_leader_of(&health.shard) || (is_leader_of(topology) && can_transfer_topology);
        if !is_transfer_pending {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(CliError::unfinished(format!(
                "{node} is still a leader; no follower can take over now, see `cluster-cli \
                 doctor`"
            )));
        }
        progress.step(format!("waiting for {node} to transfer leadership"));
        sleep(POLL_INTERVAL).await;
    }
}
