//! ACL LOG.

use quoris_engine::options;
use quoris_engine::spec::{integer, one_of, token};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_gateway::registry::NodeReply;
use quoris_resp::{Reply, Writer};

use super::subcommand_spec;
use crate::all_nodes::merge;
use crate::declare::{NodeCommand, NodeCx, Scope, reply_ok};
use crate::handlers::map::{Value, write_map};

/// `ACL LOG [count | RESET]`
pub(super) const LOG: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::with(merge_logs)),
    subcommand_spec(
        "log",
        "Lists recent ACL denials and authentication failures.",
        &[one_of("operation", &[integer("count"), token("reset", "RESET")]).optional()],
    )
    .complexity("O(N) with N being the number of entries shown.")
    .redis_difference("On the cluster port, each node reports only its own clients."),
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
        // The time makes the IDs increase across nodes.
        let id =
            if cx.is_merged() { record.created_ms * 1000 + record.id % 1000 } else { record.id };
        let fields = [
            ("count", Value::Unsigned(record.count)),
            ("reason", Value::Text(record.reason.name())),
            ("context", Value::Text(record.context.name())),
            ("object", Value::Bytes(&record.object)),
            ("username", Value::Bytes(&record.user)),
            ("age-seconds", Value::Double(age_ms as f64 / 1000.0)),
            ("client-info", Value::Text(&record.client)),
            ("entry-id", Value::Unsigned(id)),
            ("timestamp-created", Value::Unsigned(record.created_ms)),
            ("timestamp-last-updated", Value::Unsigned(record.updated_ms)),
        ];
        write_map(reply, &fields);
    }
    Ok(Outcome::Done)
}

fn merge_logs(args: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    let Ok(count) = args.try_get(2).map_or(Ok(DEFAULT_COUNT), options::integer) else {
        // `RESET`
        return Reply::Simple("OK".to_owned());
    };
    let mut records: Vec<_> = merge::elements(replies).collect();
    records.sort_by_key(|it| std::cmp::Reverse(merge::integer_field(it, "timestamp-last-updated")));
    records.truncate(usize::try_from(count).unwrap_or(0));
    Reply::Array(records)
}
