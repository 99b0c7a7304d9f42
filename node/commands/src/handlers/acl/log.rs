//! ACL LOG.

use quoris_engine::options;
use quoris_engine::spec::{integer, one_of, token};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

use super::subcommand_spec;
use crate::declare::{NodeCommand, NodeCx};

/// `ACL LOG [count | RESET]`
pub(super) const LOG: NodeCommand = NodeCommand::new(
    subcommand_spec(
        "log",
        "Lists recent ACL denials and authentication failures.",
        &[one_of("operation", &[integer("count"), token("reset", "RESET")]).optional()],
    )
    .complexity("O(N) with N being the number of entries shown.")
    .redis_difference("Each node logs only its own clients."),
    log,
);

const DEFAULT_COUNT: i64 = 10;

fn log(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let count = match args.try_get(2) {
        Some(_) if args.len() > 3 => return Err(CommandError::subcommand_syntax("ACL", &args[1])),
        Some(_) if args.is_keyword(2, "reset") => {
            cx.gateway.acl.log.reset();
            reply.ok();
            return Ok(Outcome::Done);
        }
        Some(arg) => options::integer(arg)?,
        None => DEFAULT_COUNT,
    };
    let records = cx.gateway.acl.log.latest(usize::try_from(count).unwrap_or(0));
    let now_ms = cx.gateway.clock.unix_ms();
    reply.array(records.len());
    for record in records {
        let age_ms = now_ms.saturating_sub(record.updated_ms);
        reply.map(10);
        let write_integer = |reply: &mut Writer<'_>, name: &[u8], value: u64| {
            reply.bulk(name);
            reply.integer(value as i64);
        };
        write_integer(reply, b"count", record.count);
        let texts: [(&[u8], &[u8]); 4] = [
            (b"reason", record.reason.name().as_bytes()),
            (b"context", record.context.name().as_bytes()),
            (b"object", &record.object),
            (b"username", &record.user),
        ];
        for (name, text) in texts {
            reply.bulk(name);
            reply.bulk(text);
        }
        reply.bulk(b"age-seconds");
        reply.double(age_ms as f64 / 1000.0);
        reply.bulk(b"client-info");
        reply.bulk(record.client.as_bytes());
        write_integer(reply, b"entry-id", record.id);
        write_integer(reply, b"timestamp-created", record.created_ms);
        write_integer(reply, b"timestamp-last-updated", record.updated_ms);
    }
    Ok(Outcome::Done)
}
