//! `CLUSTER RESETTIME`: recovers a shard whose time ran ahead because of wrong clocks.
//!
//! A shard's time is the timestamp of its log entries, which decides when keys expire and otherwise
//! never decreases.

use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::{Outcome, node_error};
use quoris_resp::Writer;
use quoris_shard::ResetTimeError;
use tokio::time::timeout;

use super::extension_spec;
use crate::declare::{NodeCommand, NodeCx, Scope};

const NOT_THE_LEADER: CommandError =
    CommandError::fixed("ERR You should send CLUSTER RESETTIME to a master");
const RESET_NOT_POSSIBLE: CommandError = CommandError::fixed(
    "ERR Shard time cannot be reset during REPLICAOF or another CLUSTER RESETTIME",
);
const UNFINISHED: CommandError =
    CommandError::fixed("TRYAGAIN The reset of shard time did not finish; it is safe to repeat");

/// CLUSTER RESETTIME
pub(super) const RESETTIME: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec("resettime", "Sets the shard's time back to the leader's clock.")
        .redis_difference("Not in Redis. Returns by how many milliseconds the time was set back."),
    reset_time,
);

/// Works with `cluster-enabled no` too: a standalone node has the same problem.
fn reset_time(cx: &mut NodeCx<'_>, _: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let group = cx.server.shard.group();
    if !group.is_leader() {
        return Err(NOT_THE_LEADER);
    }
    if !cx.gateway.service.accepts_writes() {
        return Err(node_error::TRY_AGAIN);
    }
    if cx.gateway.routing.has_master() {
        // Only its master may remove expired keys.
        return Err(RESET_NOT_POSSIBLE);
    }
    cx.defer(async move |cx| {
        let _pause = cx.gateway.parked.pause_writes();
        // Expired keys that were removed by then stay removed, so a repeated command makes
        // progress.
        let reset_timeout = cx.gateway.cluster.peers.timing().quorum_timeout();
        let rewound_ms = match timeout(reset_timeout, cx.server.shard.reset_time()).await {
            Ok(Ok(rewound_ms)) => rewound_ms,
            Ok(Err(ResetTimeError::Busy)) => return Err(RESET_NOT_POSSIBLE),
            Ok(Err(ResetTimeError::LeadershipLost)) | Err(_) => return Err(UNFINISHED),
        };
        cx.reply(|reply| reply.integer(rewound_ms as i64))
    })
}
