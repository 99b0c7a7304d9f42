//! `FUNCTION` subcommands whose changes must be agreed on cluster-wide. See
//! [`quoris_shard::functions`].

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::{Args, Result};
use quoris_resp::{Writer, encode_command};
use quoris_shard::functions;
use tokio::time::{Instant, sleep};

use crate::gateway::Gateway;
use crate::registry::{Entry, Handler, NodeCx, Outcome};
use crate::turn::spans_of;

const LOOK: Duration = Duration::from_millis(50);

/// Returns the node handler that replaces an engine command that changes functions when there are
/// several shards.
pub(crate) fn handler(container: Option<&str>, name: &str) -> Option<Handler> {
    let changes = matches!(name, "delete" | "flush" | "load" | "restore");
    (container == Some("function") && changes).then_some(change as Handler)
}

impl Gateway {
    /// Whether this command must go through the topology group instead of only this shard's log.
    pub(crate) fn concerns_all_shards(&self, entry: &Entry) -> bool {
        entry.handler.is_some()
            && entry.command.writes()
            && (!self.is_single_shard.get()
                || self.shard.cluster().topology().function_version() > 0)
    }
}

fn change(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let mut request = Vec::new();
    encode_command(&mut request, args.from(0));
    let (gateway, session) = (Rc::clone(cx.gateway), Rc::clone(cx.session));
    Ok(Outcome::Later(Box::pin(async move {
        let spans = spans_of(&request);
        let args = Args::new(&request, &spans);
        let at_rest = async |deadline| no_script_runs(&gateway, deadline).await;
        let plan = functions::make(&gateway.shard, &args, at_rest).await?;
        gateway.reply(&session, |reply| plan.answer(reply));
        Ok(())
    })))
}

/// Waits until no script is running. A running script holds the interpreter and must see a stable
/// state.
async fn no_script_runs(gateway: &Gateway, deadline: Instant) -> Result {
    while gateway.is_running_script() {
        if let Some(error) = gateway.busy_since(deadline) {
            return Err(error);
        }
        sleep(LOOK).await;
    }
    Ok(())
}
