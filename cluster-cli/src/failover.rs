//! `cluster-cli failover`: makes a follower the leader of its shard, and returns
//! only when that node has committed an entry as the leader.

use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::{
    address::Address,
    args::Failover,
    confirm::confirm,
    connection::Connection,
    diagnostics::{NodeReport, fetch_report},
    endpoint::Endpoint,
    error::{CliError, CliResult},
    output::print_line,
    progress::Progress,
    view::{Shard, format_slots},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn run(args: &Failover) -> CliResult {
    let password = args.auth.password.as_deref();
    let report = fetch_report(&args.node, password).await?;
    let target = Endpoint::member(args.node.address().clone(), report.identity());
    let shard = shard_of(&report, &args.node)?;
    // The topology's record of the leader may be out of date.
    let old_leader =
        shard.leader().filter(|leader| leader.id != report.id).map(|leader| leader.address.clone());
    if report.health.as_ref().is_ok_and(|health| health.shard.leader.as_ref() == Some(&report.id)) {
        return Err(CliError::aborted(format!(
            "{} is already the leader of its shard; specify one of its followers",
            args.node
        )));
    }
    if let Some(fault) = report.health.as_ref().ok().and_then(|health| health.fault()) {
        return Err(CliError::aborted(format!(
            "{} cannot lead, because it cannot write its log: {fault}",
            args.node
        )));
    }
    let slots = format_slots(&shard.slots);
    let from = old_leader.as_ref().map_or("(no leader)".into(), Address::to_string);
    if args.confirmation.dry_run {
        if args.output.json {
            print_line(
                json!({ "would_promote": args.node, "leader": old_leader, "slots": shard.slots }),
            );
            return Ok(());
        }
        print_line(format_args!(
            "would transfer leadership of slots {slots} from {from} to {}",
            args.node
        ));
        return Ok(());
    }
    confirm(
        &format!("Transfer leadership of slots {slots} from {from} to {}?", args.node),
        args.confirmation.yes,
    )?;
    let mut progress = Progress::new(args.output.json);
    progress.step(format!("transferring leadership of slots {slots} to {}", args.node));
    let mut node = Connection::open(&target, password).await?;
    node.call_with_timeout(&["CLUSTER", "FAILOVER"], args.timeout).await?;
    wait_until_leader(&target, args).await?;
    progress.finish();
    if args.output.json {
        print_line(
            json!({ "leader": args.node, "previous_leader": old_leader, "slots": shard.slots }),
        );
    } else {
        print_line(format_args!("{} is now the leader for slots {slots}", args.node));
    }
    Ok(())
}

/// Waits until the node's health probe commits an entry, which only a leader can do.
async fn wait_until_leader(target: &Endpoint, args: &Failover) -> CliResult {
    let deadline = Instant::now() + args.timeout;
    loop {
        let report = fetch_report(target, args.auth.password.as_deref()).await?;
        if report.health.is_ok_and(|health| health.shard.probe.is_some()) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(CliError::unfinished(format!(
                "{} is not the leader of its shard after {} s; see `cluster-cli status {}`",
                args.node,
                args.timeout.as_secs(),
                args.node
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn shard_of<'a>(report: &'a NodeReport, node: &Address) -> CliResult<&'a Shard> {
    let contains_node = |shard: &&Shard| shard.members.iter().any(|member| member.id == report.id);
    let found = report.view.shards.iter().find(contains_node);
    found.ok_or_else(|| CliError::aborted(format!("{node} is not a member of any shard yet")))
}
