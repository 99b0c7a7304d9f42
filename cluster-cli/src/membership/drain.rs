//! `cluster-cli drain`: moves all leadership off a node, so that its machine can be taken down
//! without a failover.

use quoris_diagnostics::leadership;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    args::Drain,
    connect::{Connection, Connector, diagnostics::ConnectedNodes},
    endpoint::Endpoint,
    error::CliResult,
    terminal::{Progress, confirm},
};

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
    let question = if args.undo {
        format!("Allow {node} to become a leader again?")
    } else {
        format!("Drain {node} until it is undrained or restarted?")
    };
    if args.confirmation.dry_run {
        let text = format!("would ask: {question}");
        args.output.print(json!({ "node": node, "would_drain": !args.undo }), text);
        return Ok(());
    }
    confirm(&question, args.confirmation.yes)?;
    let member = Connection::open(node, connector).await?.endpoint();
    let mut nodes = ConnectedNodes { connector, progress: Progress::new(args.output.json) };
    let text = if args.undo {
        leadership::undrain(&nodes, &member, args.timeout).await?
    } else {
        leadership::drain(&mut nodes, &member, args.timeout).await?
    };
    drop(nodes);
    args.output.print(json!({ "node": node, "drained": !args.undo }), text);
    Ok(())
}
