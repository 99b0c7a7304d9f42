//! `cluster-cli failover`: makes a follower the leader of its shard, and returns
//! only when that node has committed an entry as the leader.

use quoris_diagnostics::leadership::Transfer;
use serde_json::json;

use crate::{
    address::Address,
    args::Failover,
    connect::{Connector, diagnostics::ConnectedNodes},
    error::CliResult,
    terminal::{Progress, confirm},
};

pub async fn run(args: &Failover, connector: &Connector) -> CliResult {
    let mut nodes = ConnectedNodes { connector, progress: Progress::Quiet };
    let transfer = Transfer::plan(&nodes, &args.node).await?;
    let (letter, old_leader, slots) =
        (transfer.letter, transfer.old_leader(), &transfer.shard.slots);
    let from = old_leader.map_or("(no leader)".into(), Address::to_string);
    if args.confirmation.dry_run {
        args.output.print(
            json!({ "would_promote": args.node, "leader": old_leader, "slots": slots }),
            format!("would transfer leadership of shard {letter} from {from} to {}", args.node),
        );
        return Ok(());
    }
    confirm(
        &format!("Transfer leadership of shard {letter} from {from} to {}?", args.node),
        args.confirmation.yes,
    )?;
    nodes.progress = Progress::new(args.output.json);
    let text = transfer.run(&mut nodes, args.timeout).await?;
    nodes.progress.finish();
    args.output
        .print(json!({ "leader": args.node, "previous_leader": old_leader, "slots": slots }), text);
    Ok(())
}
