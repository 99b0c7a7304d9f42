//! `CLUSTER DOWNGRADE`: what `cluster-cli export` needs for a target with an older RDB format.

use quoris_engine::spec::string;
use quoris_engine::{Args, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

use super::{extension_spec, failure};
use crate::declare::{NodeCommand, NodeCx, Scope};

/// CLUSTER DOWNGRADE payload
///
/// Replies with the new payload, 1 if a stream's producer IDs were dropped, and an array of hash
/// fields alternating with their expiration times.
pub(super) const DOWNGRADE: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec("downgrade", "Converts a DUMP payload to the format of Redis 7.0.")
        .sub_args(&[string("payload")])
        .redis_difference("Not in Redis: `cluster-cli export` sends it.")
        .complexity("O(N) where N is the number of bytes"),
    downgrade,
);

fn downgrade(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let value = quoris_engine::downgrade(&args[2], cx.gateway.service.request_bytes_max())
        .map_err(failure)?;
    reply.array(3);
    reply.bulk(&value.payload);
    reply.integer(value.had_producers.into());
    reply.array(2 * value.field_ttls.len());
    for (field, at_ms) in &value.field_ttls {
        reply.bulk(field);
        reply.integer(at_ms.cast_signed());
    }
    Ok(Outcome::Done)
}
