//! `CLUSTER DRAIN` and `CLUSTER UNDRAIN`: whether a node is eligible for leadership.

use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

use super::{extension_spec, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope, reply_ok};

const SOLE_VOTER: CommandError = CommandError::fixed(
    "ERR This node is the only voter of its shard, so no other node can take over",
);

/// CLUSTER DRAIN
pub(super) const DRAIN: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec(
        "drain",
        "Transfers all leadership away from this node and keeps it from being elected.",
    )
    .redis_difference("Not in Redis. Lasts until `CLUSTER UNDRAIN` or until the node stops."),
    drain,
)
.requirement(Requirement::Lease);

/// CLUSTER UNDRAIN
pub(super) const UNDRAIN: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec("undrain", "Allows this node to become a leader again.")
        .redis_difference("Not in Redis."),
    undrain,
)
.requirement(Requirement::Lease);

fn drain(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    if !cx.server.shard.group().has_other_voters() {
        return Err(SOLE_VOTER);
    }
    cluster.gossip.set_drained(true);
    reply_ok(reply)
}

fn undrain(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    require_cluster(cx)?.gossip.set_drained(false);
    reply_ok(reply)
}
