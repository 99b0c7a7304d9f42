//! `FUNCTION` subcommands whose changes must be agreed on cluster-wide. See
//! `node/serving/shard/src/libraries/`.

use std::time::Duration;

use quoris_bus::Deadline;
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::{Gateway, Outcome, node_error};
use quoris_resp::{Writer, encode_command};
use quoris_shard_api::parse_spans;
use tokio::time::{Instant, sleep};

use crate::declare::NodeCx;

const SCRIPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Replaces the engine's handler of a subcommand that changes libraries, if the change must be
/// cluster-wide.
pub(crate) fn change_functions(
    cx: &mut NodeCx<'_>,
    args: Args<'_>,
    _: &mut Writer<'_>,
) -> Result<Outcome> {
    let mut request = Vec::new();
    encode_command(&mut request, args.from(0));
    cx.defer(async move |cx| {
        let spans = parse_spans(&request);
        let args = Args::new(&request, &spans);
        let admit = async |deadline: &Deadline| {
            wait_for_script_end(cx.gateway, deadline).await?;
            cx.gateway.acl.check_again(cx.session, &request)
        };
        let may_be_broadcast = !cx.session.is_standalone();
        let dry_run = cx.server.shard.change_functions(&args, may_be_broadcast, admit).await?;
        cx.reply(|reply| dry_run.write_reply(reply))
    })
}

/// Waits until no script is running. A running script holds the interpreter and must see a stable
/// state.
async fn wait_for_script_end(gateway: &Gateway, deadline: &Deadline) -> Result {
    while gateway.service.is_running_script() {
        if let Some(error) = busy_or_timed_out(gateway, deadline) {
            return Err(error);
        }
        sleep(SCRIPT_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Like [`Gateway::busy_error`], but also returns the error once `deadline` has passed.
fn busy_or_timed_out(gateway: &Gateway, deadline: &Deadline) -> Option<CommandError> {
    let (now, running) = (Instant::now(), gateway.service.running_script());
    let is_function = running.is_some_and(|running| running.is_function);
    gateway.busy_error(now).or_else(|| deadline.has_passed().then(|| node_error::busy(is_function)))
}
