//! `CLUSTER VERIFY`: the replicas of this shard compare their states; see [`quoris_shard`].

use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::{Outcome, node_error};
use quoris_resp::Writer;

use super::{extension_spec, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Scope, reply_ok};

const NOT_THE_LEADER: CommandError =
    CommandError::fixed("ERR You should send CLUSTER VERIFY to a master");

/// CLUSTER VERIFY
pub(super) const VERIFY: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec(
        "verify",
        "Verifies that the replicas of the node's shard have identical state.",
    )
    .redis_difference("Not in Redis. `CLUSTER INFO` reports the result."),
    start_verification,
);

fn start_verification(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    require_cluster(cx)?;
    if !cx.server.shard.group().is_leader() {
        return Err(NOT_THE_LEADER);
    }
    if !cx.gateway.service.accepts_writes() {
        return Err(node_error::TRY_AGAIN);
    }
    cx.server.shard.propose_verification();
    reply_ok(reply)
}
