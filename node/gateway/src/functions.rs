//! `FUNCTION` subcommands whose changes must be agreed on cluster-wide. See
//! [`quoris_shard::functions`].

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::{Args, Result};
use quoris_resp::{Writer, encode_command};
use quoris_shard::functions;
use quoris_shard_api::parse_spans;
use tokio::time::{Instant, sleep};

use crate::gateway::Gateway;
use crate::registry::{CommandEntry, Handler, NodeCx, Outcome};

const SCRIPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the node handler for a `FUNCTION` subcommand that changes libraries. It replaces the
/// engine's handler if [`Gateway::is_cluster_wide`] holds.
pub(crate) fn cluster_wide_handler(container: Option<&str>, name: &str) -> Option<Handler> {
    let is_mutation = matches!(name, "delete" | "flush" | "load" | "restore");
    (container == Some("function") && is_mutation).then_some(change_functions as Handler)
}

impl Gateway {
    /// Whether this command must go through the topology group instead of only this shard's log.
    pub(crate) fn is_cluster_wide(&self, entry: &CommandEntry) -> bool {
        entry.handler.is_some()
            && entry.command.is_write()
            && (!self.is_single_shard.get()
                || self.shard.cluster().view.topology().function_version() > 0)
    }
}

fn change_functions(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let mut request = Vec::new();
    encode_command(&mut request, args.from(0));
    let (gateway, session) = (Rc::clone(cx.gateway), Rc::clone(cx.session));
    Ok(Outcome::Async(Box::pin(async move {
        let spans = parse_spans(&request);
        let args = Args::new(&request, &spans);
        let wait_until_idle = async |deadline| wait_for_script_end(&gateway, deadline).await;
        let dry_run = functions::change_functions(&gateway.shard, &args, wait_until_idle).await?;
        gateway.reply(&session, |reply| dry_run.write_reply(reply));
        Ok(())
    })))
}

/// Waits until no script is running. A running script holds the interpreter and must see a stable
/// state.
async fn wait_for_script_end(gateway: &Gateway, deadline: Instant) -> Result {
    while gateway.service.is_running_script() {
        if let Some(error) = gateway.busy_or_timed_out(deadline) {
            return Err(error);
        }
        sleep(SCRIPT_POLL_INTERVAL).await;
    }
    Ok(())
}
