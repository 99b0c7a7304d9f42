//! ACL LOG.

use quoris_engine::options;
use quoris_engine::spec::{integer, one_of, token};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

use super::subcommand_spec;
use crate::declare::{NodeCommand, NodeCx, reply_ok};
use crate::handlers::map::{Value, write_map};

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
            return reply_ok(reply);
        }
        Some(arg) => options::integer(arg)?,
        None => DEFAULT_COUNT,
    };
    let records = cx.gateway.acl.log.latest(usize::try_from(count).unwrap_or(0));
    let now_ms = cx.gateway.clock.unix_ms();
    reply.array(records.len());
    for record in records {
        let age_ms = now_ms.saturating_sub(record.updated_ms);
        let fields = [
            ("count", Value::Unsigned(record.count)),
            ("reason", Value::Text(record.reason.name())),
            ("context", Value::Text(record.context.name())),
            ("object", Value::Bytes(&record.object)),
            ("username", Value::Bytes(&record.user)),
            ("age-seconds", Value::Double(age_ms as f64 / 1000.0)),
            ("client-info", Value::Text(&record.client)),
            ("entry-id", Value::Unsigned(record.id)),
            ("timestamp-created", Value::Unsigned(record.created_ms)),
            ("timestamp-last-updated", Value::Unsigned(record.updated_ms)),
        ];
        write_map(reply, &fields);
    }
    Ok(Outcome::Done)
}
